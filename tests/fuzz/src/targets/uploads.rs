//! The messages with which a client has a server build an image: the request, and the list of files.

use std::path::{Component, Path};

use app_source::delegate::Order;
use upload::build::{FLAGS, Request};
use upload::files::{Checked, Kind, disk_bytes, parse_list, total_bytes};

use super::{JSON, Target, seen};
use crate::corpus::texts;

pub const TARGETS: &[Target] = &[
    Target { name: "upload-files", words: JSON, inputs: 2000, corpus: lists, run: list },
    Target { name: "upload-request", words: JSON, inputs: 2000, corpus: requests, run: request },
];

const MAX_BYTES: u64 = 1 << 20;

fn lists() -> Vec<Vec<u8>> {
    texts(&[
        r#"[{"path": "a", "kind": {"Directory": {"mode": 493}}}, {"path": "a/b", "kind": {"Link": {"target": ".."}}},
            {"path": "a/c", "kind": {"File": {"mode": 420, "bytes": 5, "modified": 1}}}]"#,
        r#"[{"path": "a", "kind": {"Link": {"target": "/"}}}, {"path": "a/b", "kind": {"Directory": {"mode": 0}}}]"#,
        r#"[{"path": "a", "kind": {"Directory": {"mode": 0}}}, {"path": "a/..", "kind": {"Directory": {"mode": 0}}}]"#,
    ])
}

/// In an accepted list, every entry is inside the root, and is reached through directories alone.
fn list(input: &[u8]) {
    let Ok(entries) = parse_list(input) else { return };
    assert!(disk_bytes(&entries) >= total_bytes(&entries));
    if Checked::new(entries.clone(), MAX_BYTES).is_err() {
        return;
    }
    assert!(total_bytes(&entries) <= MAX_BYTES);
    for (index, entry) in entries.iter().enumerate() {
        let (path, earlier) = (Path::new(&entry.path), &entries[..index]);
        let kind_of = |path: &Path| earlier.iter().find(|other| Path::new(&other.path) == path).map(|it| &it.kind);
        assert!(path.components().all(|part| matches!(part, Component::Normal(_))) && kind_of(path).is_none());
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        assert!(parent.is_none_or(|parent| matches!(kind_of(parent), Some(Kind::Directory { .. }))));
    }
}

fn requests() -> Vec<Vec<u8>> {
    texts(&[
        r#"{"flags": [{"name": "build-arg", "value": "A=1"}, {"name": "pull", "value": null}],
            "dockerfile_name": "Dockerfile", "dockerfile": [70], "secrets": {"token": [1]}}"#,
        r#"{"artifacts": [{"context": ".", "dockerfile": "Dockerfile"}], "build_args": {"A": "1"},
            "build_secrets": {"token": [1]}, "pull": null}"#,
    ])
}

fn request(input: &[u8]) {
    if let Ok(order) = upload::parse::<Order>(input) {
        seen(order.into_request(app_source::Input::default(), Path::new("files")));
    }
    let Some(request) = upload::parse::<Request>(input).ok().filter(|request| request.check().is_ok()) else { return };
    assert!(request.flags.iter().all(|flag| FLAGS.contains(&flag.name.as_str())));
    assert!(Path::new(&request.dockerfile_name).file_name().is_some_and(|name| *name == *request.dockerfile_name));
}
