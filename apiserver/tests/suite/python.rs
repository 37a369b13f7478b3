//! Python's `kubernetes` package as a client: what its users' programs do, in `python/client.py`.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::process::Command;

use crate::support::listening::listening;

/// Where `scripts/install test` puts the package.
const PACKAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools/python");
const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/python/client.py");

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python-clients"]
async fn pythons_client_finds_what_it_expects() {
    assert!(std::path::Path::new(PACKAGES).exists(), "Python's client is not at {PACKAGES}");
    let c = listening().await;
    let kubeconfig = c.dir.path().join("kubeconfig");
    std::fs::write(&kubeconfig, c.kubeconfig()).unwrap();
    let run = move || Command::new("python3").arg(PROGRAM).arg(kubeconfig).env("PYTHONPATH", PACKAGES).output();
    let output = tokio::task::spawn_blocking(run).await.unwrap().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    c.stop.cancel();
    c.serving.await.unwrap();
}
