//! What a server collects from other machines, and the faults that it injects there.

use serde_json::{Value, json};
use testkit::Service;
use testkit::net::run;
use testkit::topology::{AGENT, NODES, ROUTES, Route, SERVERS};

use super::support::{Lab, eventually_fails, eventually_prints, pod, service};

#[test]
#[ignore = "needs root, cluster"]
fn every_server_has_the_usage_logs_and_changes_of_all_machines() {
    let lab = Lab::join();
    lab.start_web(&NODES);
    for server in SERVERS {
        run(&mut lab.cox(server, &format!("create configmap through-m{server}"))).unwrap();
    }
    // A machine that does not respond causes only a warning.
    let check = |line: &str, expected: &[&str]| {
        for server in SERVERS {
            eventually_prints(lab.cox(server, line).arg("--warnings-as-errors"), expected);
        }
    };
    let (nodes, pods) = (["m1 ", "m2 ", "m3 ", "m4 "], ["web-1", "web-2", "web-3", "web-4"]);
    check("changes configmaps", &["through-m1", "through-m2", "through-m3"]);
    check("top nodes", &nodes);
    check("top pods", &pods);
    check("top nodes --since=1h", &nodes);
    check("top pods --since=1h", &pods);
    run(&mut lab.cox(lab.follower, "delete pods --all")).unwrap();
    check("logs -l app --history --grep started", &pods);
    check("events --history --since=1h", &pods);
}

#[test]
#[ignore = "needs root, cluster"]
fn why_uses_the_evidence_of_every_role() {
    let lab = Lab::join();
    for Route { to, .. } in ROUTES {
        // Only the Pod's node can know the port, since no object names it.
        let name = format!("web-{to}");
        lab.create(&[pod(&name, to, &format!("exec httpd -f -p $((9000 + {to}))")), service(&name)]);
    }
    for Route { from, to } in ROUTES {
        lab.wait_ready(&format!("web-{to}"));
        let expected = format!("the app listens on port {}", 9000 + to);
        eventually_prints(&mut lab.cox(from, &format!("why service/web-{to}")), &[&expected]);
        let mut nodes = lab.cox(from, "get --raw /cox/monitor/evidence/nodes");
        eventually_prints(&mut nodes, &[r#""m1""#, r#""m2""#, r#""m3""#, r#""m4""#]);
        let mut servers = lab.cox(from, "get --raw /cox/monitor/evidence/servers");
        let quorum = r#""voters":3,"reachable":3,"needed":2,"leader":"m"#;
        eventually_prints(&mut servers, &[quorum, r#""server":"m1""#, r#""server":"m3""#, r#""warnings":[]"#]);
    }
}

#[test]
#[ignore = "needs root, cluster"]
fn the_advice_of_why_makes_apps_recover() {
    crate::advice::run_selection(Lab::join().machines());
}

#[test]
#[ignore = "needs root, cluster"]
fn a_change_is_undone_and_a_refusal_is_seen_through_another_server() {
    let lab = Lab::join();
    for (server, other) in SERVERS.into_iter().zip(SERVERS.into_iter().cycle().skip(1)) {
        let name = format!("through-m{server}");
        run(&mut lab.cox(server, &format!("create configmap {name}"))).unwrap();
        run(&mut lab.cox(server, &format!("label configmap/{name} added=by-mistake"))).unwrap();
        eventually_prints(&mut lab.cox(other, &format!("changes configmap/{name}")), &["by-mistake"]);
        run(&mut lab.cox(other, &format!("undo configmap/{name}"))).unwrap();
        assert!(!run(&mut lab.cox(server, &format!("get configmap/{name} -o yaml"))).unwrap().contains("by-mistake"));

        let extra = "--as-user-extra=authentication.kubernetes.io";
        let account = format!("--as=system:serviceaccount:{}:default", lab.namespace());
        let request = format!("get pods {account} {extra}/pod-name={name} {extra}/pod-uid={server}");
        eventually_fails(&mut lab.cox(server, &request), "Forbidden");
        eventually_prints(&mut lab.cox(other, "get events --field-selector=reason=RequestForbidden"), &[&name]);
    }
}

#[test]
#[ignore = "needs root, cluster"]
fn faults_reach_every_role_and_another_server_stops_them() {
    let lab = Lab::join();
    lab.start_targets();
    for Route { from, to } in ROUTES {
        let name = format!("web-{to}");
        let url = format!("http://{}:8080/", lab.wait_ready(&name)["status"]["podIP"].as_str().unwrap());
        let mut partition = lab.cox(from, &format!("chaos partition pod/{name} --duration=20m"));
        let _command = Service::start(&mut partition, lab.file("chaos.log").as_ref()).unwrap();
        let other = SERVERS.into_iter().find(|server| ![from, to].contains(server)).unwrap();
        eventually_prints(&mut lab.cox(other, "chaos list"), &[&name, "partition"]);
        eventually_fails(&mut lab.curl(from, &format!("--connect-timeout 2 {url}")), "curl: (28)");
        run(&mut lab.cox(other, "chaos stop --all")).unwrap();
        eventually_prints(&mut lab.curl(from, &url), &[&name]);

        run(&mut lab.cox(from, &format!("chaos kill pod/{name}"))).unwrap();
        let exit_code = |pod: &Value| pod.pointer("/status/containerStatuses/0/lastState/terminated/exitCode").cloned();
        lab.wait(&format!("pod/{name}"), "the kill", |pod| exit_code(pod) == Some(json!(137)));
    }
}

#[test]
#[ignore = "needs root, cluster"]
fn a_test_alert_is_requested_on_every_server_and_reaches_a_pod_on_the_agent() {
    let lab = Lab::join();
    let script = r"mkdir /cgi-bin; printf '#!/bin/sh\ncat >>/received; echo\n' >/cgi-bin/hook; chmod +x /cgi-bin/hook
        exec httpd -f -p 8080";
    lab.create(&[pod("receiver", AGENT, script)]);
    let url = format!("http://{}:8080/cgi-bin/hook", lab.wait_ready("receiver")["status"]["podIP"].as_str().unwrap());
    let name = lab.namespace();
    run(&mut lab.cox(AGENT, &format!("alerts add webhook {url} --name={name}"))).unwrap();
    for server in SERVERS {
        eventually_prints(&mut lab.curl(server, &format!("-d ready {url}")), &[]);
        run(&mut lab.exec("receiver", "rm /received")).unwrap();
        run(&mut lab.cox(server, &format!("alerts test {name}"))).unwrap();
        eventually_prints(&mut lab.exec("receiver", "cat /received"), &["alertname"]);
    }
    run(&mut lab.cox(AGENT, &format!("alerts remove {name}"))).unwrap();
}
