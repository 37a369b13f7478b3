//! Written objects and stored records, through a server's history of changes and events.
#![allow(clippy::panic)]

use std::time::Duration;

use extension::Write;
use monitor_api::Limits;
use monitor_archive::{Archive, Options, Record};
use monitor_changes::Recorder;
use serde_json::json;

use super::{Target, seen};

pub const TARGETS: &[Target] =
    &[Target { name: "change-history", words: WORDS, inputs: 60, corpus, run: record_and_read }];

const WORDS: &[&str] = &["\n", "null", "[]", "{}", "\\n", "\"Job\"", "\"Pod\"", "-9223372036854775808"];

/// A record's header, and an object before and after a write, on a line each.
fn corpus() -> Vec<Vec<u8>> {
    let header = r#"{"change": {"time": 1, "revision": 2}, "age": {"created": 1}, "uid": "u", "revision": 2}"#;
    let service = |port: u16| {
        let metadata = json!({"name": "a", "managedFields": [{"time": "2026-01-01T00:00:00Z"}], "finalizers": ["a"]});
        let spec = json!({"ports": [{"name": "web", "port": port}], "text": format!("a\n{port}\n")});
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
    };
    let event = r#"{"metadata": {"uid": "u"}, "involvedObject": {"name": "a"}, "message": "é"}"#;
    vec![format!("{header}\n{}\n{}", service(80), service(81)).into(), format!("{header}\n{event}").into()]
}

fn record_and_read(input: &[u8]) {
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    let (meta, body) = ([b"a\0", parts.next().unwrap_or_default()].concat(), parts.next().unwrap_or_default());
    let Ok(dir) = tempfile::tempdir() else { panic!("cannot create a directory") };
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().build() else { panic!("cannot start a runtime") };
    let limits = Limits { retention: Duration::MAX, max_bytes: 1 << 30 };
    for (name, partition) in [("changes", "people/n/services/u"), ("events", "people/n/events/u")] {
        let archive = Archive::open(&dir.path().join(name), Options::new(limits.retention, limits.max_bytes));
        seen(archive.append(partition, Record { first: 1, last: 1, meta: &meta, body }));
    }
    let Ok(recorder) = Recorder::start(dir.path(), limits) else { panic!("cannot start a recorder") };
    let mut versions = body.split(|byte| *byte == b'\n').map(bytes::Bytes::copy_from_slice);
    let (new, old) = (versions.next(), versions.next());
    let write = Write { namespace: "n".to_owned(), name: "a".to_owned(), old, new, ..Write::default() };
    for resource in ["services", "events"] {
        recorder.observe(Write { resource: resource.to_owned(), ..write.clone() });
    }
    for (wanted, resource) in [("Changes", "services"), ("Neighbors", "services"), ("Events", "events")] {
        let scope = json!({"namespace": "n", "resource": resource});
        let grants = json!([{"scope": scope, "visible": "All"}]);
        let read = json!({"wanted": wanted, "filter": scope, "grants": grants, "to": i64::MAX, "limit": 10});
        let Ok(read) = serde_json::from_value(read) else { panic!("invalid read") };
        assert!(runtime.block_on(recorder.clone().read(read)).is_ok(), "the read failed");
    }
    recorder.close();
}
