//! kube-rs as a client: what its users' programs do, in `../kube_rs/`, which is built as an example.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::process::{Command, Output};

use crate::support::listening::listening_with;

/// Runs what may take long, and returns what it said; a failure shows what it complained of.
async fn run(mut command: Command) -> String {
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    let Output { status, stdout, stderr } = output;
    assert!(status.success(), "{}", String::from_utf8_lossy(&stderr));
    String::from_utf8_lossy(&stdout).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn kube_rs_finds_what_it_expects() {
    // History is short, so that the watcher that was away finds its place forgotten.
    let c = listening_with(|config| config.settings.limits.history = 1 << 20).await;
    let kubeconfig = c.dir.path().join("kubeconfig");
    std::fs::write(&kubeconfig, c.kubeconfig()).unwrap();
    let mut program = Command::new(testkit::tools::example("kube-rs-client").unwrap());
    program.arg(kubeconfig);
    let said = run(program).await;
    assert_eq!(said, "410 Expired\n", "one watcher was away for too long");
    c.stop.cancel();
    c.serving.await.unwrap();
}
