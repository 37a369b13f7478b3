//! Bad input over TLS: to each request the answer is the reference's, and nothing is changed by it.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::fmt::Write as _;

use crate::support::facts::File;
use crate::support::https::Https;
use crate::support::listening::{Listening, listening};

/// A server with the fixtures in it, and an administrator's client.
async fn fixture() -> (Listening, Https) {
    let server = listening().await;
    let admin = server.admin();
    for case in File::read("fixtures.txt").cases {
        let (code, _, body) = admin.send(case.request()).await;
        assert!(code.is_success(), "{}: {}", case.title, String::from_utf8_lossy(&body));
    }
    (server, admin)
}

/// Sends each case of a file; says all differences at once.
async fn check(name: &str) {
    compare(name, false).await;
}

/// As [`check`]; when `writes`, cases may change something, for those behind them.
async fn compare(name: &str, writes: bool) {
    let (server, admin) = fixture().await;
    server.settled().await;
    // A token is looked at only where no certificate says who it is.
    let unknown = Https::new(server.address, None, None);
    let (mut wrong, mut differences) = (0, String::new());
    let file = File::read(name);
    for case in &file.cases {
        let before = server.store.revision();
        let by_token = case.headers.iter().any(|(name, _)| name == "authorization");
        let client = if by_token { &unknown } else { &admin };
        let (code, headers, body) = client.until(case.awaited(), case.request()).await;
        let got = case.facts(code, &headers, &body);
        let written = server.store.keys_written_after(before);
        let may_write = writes && code.is_success();
        let changed = !written.is_empty() && !may_write;
        if may_write && !written.is_empty() {
            // What the server writes in consequence must not count against a later case.
            server.settled().await;
        }
        let expected = case.expected.as_ref().expect("a recorded answer");
        if got != *expected || changed {
            wrong += 1;
            writeln!(differences, "\n== {}\n{}", case.title, case.lines.join("\n")).unwrap();
            for (part, theirs, ours) in got.differences(expected) {
                writeln!(differences, "{part}\n  reference {theirs}\n  ours      {ours}").unwrap();
            }
            if changed {
                writeln!(differences, "it changed {}", written.join(", ")).unwrap();
            }
        }
    }
    assert!(wrong == 0, "{wrong} of {} answers differ:{differences}", file.cases.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies() {
    check("bodies.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_of_kinds() {
    check("validation.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_of_pods() {
    check("validation-pods.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_of_the_core_group() {
    check("validation-core.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_of_workloads() {
    check("validation-apps.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_of_the_cluster() {
    check("validation-cluster.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_and_options() {
    check("queries.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn patches() {
    check("patches.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn subresources_and_reviews() {
    check("subresources.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_permission() {
    check("access.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_and_forms() {
    check("lists.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_life_of_services() {
    compare("services.txt", true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn admission() {
    compare("admission.txt", true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_life_of_workloads() {
    compare("workloads.txt", true).await;
}
