//! Faults around an App each have one clear outcome, and the running version stays.

use testkit::images;
use testkit::net::run;

use super::{SHOP, Site, assert_has, ready};

#[track_caller]
fn wait_reason(site: &Site, reason: &str) -> String {
    let status = site.wait_status(reason, |status| ready(status)["reason"] == reason);
    ready(&status)["message"].as_str().unwrap().to_owned()
}

fn set_token(site: &Site, token: &str) {
    let patch = format!(r#"{{"stringData": {{"password": "{token}"}}}}"#);
    site.cox(&["patch", "secret", "app-shop-source", "--type=merge", "--patch", &patch]);
    site.poll();
}

#[test]
#[ignore = "long; needs root, 3 nodes, git, openssl, python3"]
fn outages_and_rewritten_history_leave_the_running_version() {
    let mut site = Site::with_nodes(1, &images::shell().unwrap());
    let shell = |site: &Site, script: &str| {
        let machine = site.machines.machine(1);
        run(machine.command("sh").unwrap().args(["-c", script]).arg(machine.data().join("apps"))).unwrap();
    };
    // The checkouts get a disk of their own, so that filling it does not stop the store or evict Pods.
    shell(&site, "mkdir -p $0 && mount -t tmpfs -o size=16m,mode=0700 apps $0");
    let first = site.repository.push("Open the shop", &SHOP).unwrap();
    site.create(&[]);
    let pods = |site: &Site| site.cox(&["get", "pods", "-o", "name"]);
    let before = pods(&site);

    site.git.stop();
    site.poll();
    assert_has(&wait_reason(&site, "PollFailed"), &[&site.git.ip]);
    site.git.start().unwrap();
    wait_reason(&site, "Deployed");

    set_token(&site, "wrong-token-0123456789");
    let message = wait_reason(&site, "PollFailed");
    assert!(message.contains("credentials") && !message.contains("wrong-token"), "{message}");
    assert_has(&site.cox(&["app", "status", "shop"]), &[&format!("problem: {message}")]);
    set_token(&site, testkit::git::TOKEN);
    wait_reason(&site, "Deployed");

    shell(&site, "cat /dev/zero > $0/filler || true");
    let commit = site.push(&[("notes", "Changes no image.")]);
    site.wait_status("the full disk", |status| ready(status)["message"].as_str().unwrap().contains("disk is full"));
    shell(&site, "rm $0/filler");
    assert_eq!(site.wait_run(&commit, "Live")["runs"][0]["number"], 2);

    let commits: Vec<String> = (0..10).map(|number| site.push(&[("notes", &number.to_string())])).collect();
    site.wait_run(&commits[9], "Live");

    site.repository.git(&["reset", "--hard", &first]).unwrap();
    site.repository.git(&["push", "--force", "origin", "HEAD"]).unwrap();
    site.poll();
    site.wait_run(&first, "Live");
    assert_eq!(pods(&site), before);

    let rewritten = site.push(&[("index.html", "version 2")]);
    site.wait_run(&rewritten, "Live");
    site.wait_response("version 2");
}
