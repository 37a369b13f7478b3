//! Container logs and search patterns, through a node's log history.
#![allow(clippy::panic)]

use std::fs;
use std::time::Duration;

use extension::Query;
use monitor_api::Limits;
use monitor_logs::Logs;

use super::{Target, seen};

pub const TARGETS: &[Target] =
    &[Target { name: "log-history", words: WORDS, inputs: 150, corpus, run: archive_and_search }];

const WORDS: &[&str] =
    &["\n", " stdout P ", " stderr F ", "1678-01-01T00:00:00Z", "2262-01-01T00:00:00Z", "^", "$", ".*"];

/// The first line is the pattern, and the rest a log file.
fn corpus() -> Vec<Vec<u8>> {
    let log = "2026-01-01T00:00:00.5Z stdout F a\n2026-01-01T00:00:01Z stderr P b\n2026-01-01T00:00:02Z stderr F c\n";
    vec![format!("\n{log}").into(), format!("a|bc\n{log}").into()]
}

fn archive_and_search(input: &[u8]) {
    let (pattern, log) = input.split_at(input.iter().position(|byte| *byte == b'\n').unwrap_or(0));
    let Ok(dir) = tempfile::tempdir() else { panic!("cannot create a directory") };
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_time().build() else {
        panic!("cannot start a runtime")
    };
    let Ok(pod) = serde_json::from_str(r#"{"namespace": "n", "name": "p", "uid": "u"}"#) else { panic!("invalid Pod") };
    let (pod_dir, file) = (dir.path().join("n_p_u"), dir.path().join("n_p_u/main/0.log"));
    assert!(util::fs::create_dir_all(pod_dir.join("main")).and_then(|()| fs::write(&file, log)).is_ok());
    let logs = Logs::open(&dir.path().join("history"), Limits { retention: Duration::MAX, max_bytes: 1 << 20 });
    logs.observe(&pod, pod_dir);
    logs.keep(&file);
    logs.flush();
    let query = Query::default().with("namespace", &"n").with("grep", &String::from_utf8_lossy(pattern));
    for query in [query.clone(), query.with("tail", &2)] {
        runtime.block_on(async {
            if let Ok(response) = logs.clone().serve(&query).await {
                let body = extension::collect(response.body, usize::MAX).await;
                assert!(body.is_ok(), "the search failed");
                seen(body);
            }
        });
        // The second search reads the archive.
        seen(fs::remove_file(&file));
    }
}
