//! A Service's `trafficDistribution`, from the controller's hints to the endpoint that responds.

use std::collections::BTreeSet;

use anyhow::ensure;
use serde_json::json;
use testkit::net::run;
use testkit::topology::AGENT;
use testkit::wait_for;

use super::support::{Lab, TIMEOUT, pod, service};

/// Waits until 30 connections from a machine reach exactly these Pods.
#[track_caller]
fn wait_reaches(lab: &Lab, from: usize, address: &str, pods: &[&str]) {
    let attempt = || {
        let responses = run(&mut lab.curl(from, &format!("-H Connection:close http://{address}/?[1-30]")))?;
        let reached: BTreeSet<&str> = responses.lines().collect();
        ensure!(reached.iter().eq(pods), "it reached {reached:?}");
        Ok(Some(()))
    };
    wait_for(&format!("m{from} to reach {pods:?}"), TIMEOUT, attempt).unwrap();
}

#[test]
#[ignore = "needs root, cluster"]
fn traffic_stays_on_its_node_while_that_has_an_endpoint() {
    let lab = Lab::join();
    let web = |name: &str, node: usize| {
        let mut pod = pod(name, node, "mkdir /www; hostname >/www/index.html; httpd -f -p 8080 -h /www");
        pod["metadata"]["labels"]["app"] = json!("web");
        pod
    };
    lab.create(&[web("agent", AGENT), web("server", 2), service("web")]);
    let created = lab.wait("service/web", "a cluster IP", |it| it["spec"]["clusterIP"].is_string());
    let address = created["spec"]["clusterIP"].as_str().unwrap();
    for from in [2, 3, AGENT] {
        wait_reaches(&lab, from, address, &["agent", "server"]);
    }

    let patch = json!({"spec": {"trafficDistribution": "PreferSameNode"}});
    run(&mut lab.cox(lab.follower, &format!("patch service web -p {patch}"))).unwrap();
    wait_reaches(&lab, 2, address, &["server"]);
    wait_reaches(&lab, AGENT, address, &["agent"]);
    wait_reaches(&lab, 3, address, &["agent", "server"]);

    run(&mut lab.cox(lab.follower, "delete pod agent")).unwrap();
    wait_reaches(&lab, AGENT, address, &["server"]);
}
