//! Six bad commits each end on the last good one.

use std::time::Duration;

use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::load::Connections;
use testkit::{Load, images, wait_for};

use super::{DOCKERFILE, SHOP, Site, assert_has, hook, ready};

const NEVER_READY: &[(&str, &str)] = &[("start", "exec sleep 1000")];

#[test]
#[ignore = "long; needs root, 3 nodes, git, openssl, python3"]
fn six_bad_commits_end_on_the_last_good_one_and_five_lose_no_request() {
    let site = Site::with_nodes(1, &images::shell().unwrap());
    let good = site.repository.push("Open the shop", &SHOP).unwrap();
    site.create(&[]);
    site.wait_response("version 1");
    let check = |changes: &[(&str, &str)], outcome: &str, reason: &str, cause: &str| {
        let files = [&SHOP, &[("index.html", "version 2")][..], changes].concat();
        let commit = site.repository.push("Break the shop", &files).unwrap();
        // Only the commit that never becomes ready is meant to time out.
        let timeout = if changes == NEVER_READY { "20s" } else { "5m" };
        site.cox(&[
            "patch",
            "app/shop",
            "--type=merge",
            "--patch",
            &format!(r#"{{"spec": {{"timeout": "{timeout}"}}}}"#),
        ]);
        site.poll();
        let status = site.wait_run(&commit, outcome);
        assert_eq!([&status["lastAppliedRevision"], &ready(&status)["reason"]], [&good, reason], "{}", site.report());
        assert_has(site.cox(&["app", "status", "shop"]).lines().next().unwrap(), &[&commit[..7], cause]);
    };

    let (network, ingress) = (site.machines.machine(1).network().unwrap(), "172.31.99.1:80".parse().unwrap());
    let load = Load::new().client_in(network, ingress, Connections::New, Duration::from_millis(5)).unwrap();
    check(&[("index.html", "untested")], "Failed", "TestFailed", "grep version");
    check(&[("Dockerfile", &format!("{DOCKERFILE}RUN exit 7\n"))], "Failed", "BuildFailed", "exit 7");
    check(&[("k8s/route.yaml", "kind: [Service\n")], "Failed", "RenderFailed", "route.yaml");
    check(&[("start", "echo \"KeyError: 'DB_URL'\" >&2; exit 1")], "RolledBack", "RolledBack", "KeyError: 'DB_URL'");
    check(NEVER_READY, "RolledBack", "RolledBack", "is not ready after 20s");
    wait_for("2,000 requests", 3 * TIMEOUT, || Ok((load.requests() >= 2000).then_some(()))).unwrap();
    let tally = load.end().unwrap();
    assert_eq!((tally.failed, Vec::from_iter(tally.heard.keys())), (0, vec![&"version 1".to_owned()]), "{tally:?}");

    check(
        &[("k8s/hook.yaml", &hook("PostSync", "echo no checkout; exit 3"))],
        "RolledBack",
        "RolledBack",
        "no checkout",
    );
    site.wait_response("version 1");
    assert_has(&site.cox(&["app", "status", "shop"]), &["a rollback undoes no migration"]);
}
