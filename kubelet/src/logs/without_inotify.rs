//! Tests that logs and static Pods are followed when inotify's instances or watches are used up.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::process::Command;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::follow;
use super::options::Options;
use crate::inotify::{AddWatchFlags, Watch};
use crate::static_pods::sources;

const IS_CHILD: &str = "COX_TEST_WITHOUT_INOTIFY";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the calling test again in user namespaces, whose limits are their own. Returns whether this is such a run.
fn is_limited(test: &str) -> bool {
    if std::env::var_os(IS_CHILD).is_some() {
        assert!(Watch::new().and_then(|watch| watch.add("/".as_ref(), AddWatchFlags::IN_CREATE)).is_err());
        return true;
    }
    for limit in ["max_inotify_watches", "max_inotify_instances"] {
        let script = format!("echo 0 > /proc/sys/user/{limit} && exec \"$0\" --include-ignored {test}");
        let mut command = Command::new("unshare");
        command.args(["--user", "--map-root-user", "sh", "-c", &script]).arg(std::env::current_exe().unwrap());
        let output = command.env(IS_CHILD, "1").output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(text.contains("ok. 1 passed"), "{limit}: {text}");
    }
    false
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_log_is_polled_across_a_rotation() {
    if !is_limited("a_log_is_polled_across_a_rotation") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    let write = |text: &str| fs::write(&path, format!("2026-01-01T00:00:00.000000000Z stdout F {text}\n")).unwrap();
    write("one");
    let ((_running, ended), (out, mut lines)) = (watch::channel(false), mpsc::channel(1));
    let (log, options) = (path.clone(), Options { follow: true, ..Options::default() });
    task::spawn(async move { follow::read(&log, &options, out, ended).await });
    assert_eq!(timeout(TIMEOUT, lines.recv()).await.unwrap().unwrap(), "one\n");
    fs::rename(&path, directory.path().join("0.log.1")).unwrap();
    write("two");
    assert_eq!(timeout(TIMEOUT, lines.recv()).await.unwrap().unwrap(), "two\n");
}

#[tokio::test(start_paused = true)]
#[ignore = "needs root"]
async fn static_pods_are_polled() {
    if !is_limited("static_pods_are_polled") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (sender, mut listed) = mpsc::channel(1);
    task::spawn(sources::files(directory.path().to_owned(), "n1".to_owned(), sender, <_>::default()));
    let mut next_count = async || timeout(TIMEOUT, listed.recv()).await.unwrap().unwrap().1.unwrap().pods.len();
    assert_eq!(next_count().await, 0);
    let manifest = "{apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {containers: [{name: c, image: i}]}}";
    fs::write(directory.path().join("a.yaml"), manifest).unwrap();
    assert_eq!(next_count().await, 1);
}
