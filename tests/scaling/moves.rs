//! Pods that move by starting their replacement first. Each step takes a cluster of three servers.

use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use testkit::kubectl::{PATIENCE as TIMEOUT, condition};
use testkit::scaling::{App, Request, Site};
use testkit::wait_for;

use crate::support::{assert_none_lost, assert_unchanged, deployment, nodes_of, wait_for_event, wait_for_requests};

/// The quota counts only Pods with resource requests.
const DRAIN_OBJECTS: &str = "apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: single}
spec: {minAvailable: 2, selector: {matchLabels: {app: single}}}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: full}
spec: {hard: {pods: '1'}, scopes: [NotBestEffort]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";

/// Drains m2, which has an app that can move, one whose quota is full, and one with a claim.
pub fn a_drain_starts_the_replacement_first(site: &Site) {
    let apps = [
        App::new("single").start_time(Duration::from_secs(2)),
        App::new("capped").container("resources", json!({"requests": {"cpu": "10m"}})),
        App::new("stateful").volume("persistentVolumeClaim", json!({"claimName": "data"})),
    ];
    site.kubectl.apply(DRAIN_OBJECTS).unwrap();
    site.deploy_on(2, &apps).unwrap();
    site.allow(&[1, 3], &apps).unwrap();
    site.kubectl.wait(&["quota", "full"], "its usage", |quota| quota["status"]["used"]["pods"] == "1").unwrap();
    let before = deployment(site, "single");
    let load = site.load("single", &site.nodes(), Duration::from_millis(30)).unwrap();
    wait_for_requests(&load);

    let mut command = site.cox("drain m2 --surge --allow-downtime --timeout=240s").unwrap();
    let drain = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // A budget that needs both Pods keeps the old one. With minAvailable 1, a plain drain would never end.
    let has_two = |budget: &Value| budget["status"]["currentHealthy"] == 2;
    site.kubectl.wait(&["pdb", "single"], "the replacement", has_two).unwrap();
    wait_for_event(site, "single", "MovingPod");
    wait_for_requests(&load);
    assert_eq!(site.pods("single").unwrap().len(), 2, "the old Pod was evicted against its budget");
    site.run_kubectl(r#"patch pdb single --type=merge -p {"spec":{"minAvailable":1}}"#).unwrap();
    let output = drain.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{text}");

    let tally = assert_none_lost(load);
    assert_eq!(tally.heard.len(), 2, "{:?}", tally.heard);
    assert_unchanged(site, &before);
    wait_for_event(site, "single", "MovedPod");

    for (app, is_down) in [("single", false), ("capped", true), ("stateful", true)] {
        assert_eq!(text.contains(&format!("Deployment default/{app} will be down")), is_down, "{app}:\n{text}");
    }
    assert!(text.contains("quota") && text.contains("uses a PersistentVolumeClaim"), "a cause is missing:\n{text}");
    let failure = wait_for_event(site, "capped", "MoveFailed");
    assert!(failure.contains("quota"), "{failure}");
    for app in ["single", "capped"] {
        site.wait_for_rollout(app).unwrap();
        let nodes = nodes_of(site, app);
        assert!(nodes == ["m1"] || nodes == ["m3"], "{app} runs on {nodes:?}");
    }

    site.run_kubectl("uncordon m2").unwrap();
    site.remove(&apps).unwrap();
    site.run_kubectl("delete pdb/single quota/full pvc/data").unwrap();
}

/// Cuts the power of m3, and brings it back.
pub fn pods_leave_a_dead_node_and_spread_when_it_returns(site: &mut Site) {
    let toleration = json!({"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute",
        "tolerationSeconds": 3600});
    let host_path = json!({"path": site.machines.home().join("host-path"), "type": "DirectoryOrCreate"});
    let on_m3 = [
        App::new("only"),
        App::new("tolerant").pod("tolerations", json!([toleration])),
        App::new("opted-out").opt_out_of_moves(),
        App::new("local").volume("hostPath", host_path),
    ];
    site.deploy_on(3, &on_m3).unwrap();
    site.allow(&[1, 2], &on_m3).unwrap();
    let staying = |site: &Site| Vec::from_iter(on_m3[1..].iter().map(|app| site.pods(&app.name).unwrap()));
    let before = staying(site);
    assert_eq!(unreachable_toleration(site, "only"), 300);

    site.cut_power(3).unwrap();
    site.kubectl.wait(&["node", "m3"], "its loss", |node| condition(node, "Ready") == Some("Unknown")).unwrap();
    // The timeouts of these two waits together are shorter than the toleration.
    let request = Request::page("only").timeout(Duration::from_secs(5));
    wait_for("the replacement to respond", TIMEOUT, || site.send(1, &request)?.pod().map(Some)).unwrap();
    wait_for_event(site, "only", "MovingPod");

    // The only other node that these can use is the one that will return.
    let on_m1 = [App::new("crowded").replicas(2), App::new("cached").replicas(2).volume("emptyDir", json!({}))];
    site.deploy_on(1, &on_m1).unwrap();
    site.allow(&[3], &on_m1).unwrap();
    let (crowded, cached) = (deployment(site, "crowded"), site.pods("cached").unwrap());
    assert_eq!(staying(site), before);

    site.machines.boot(3).unwrap();
    site.start_server(3).unwrap();
    wait_for_event(site, "crowded", "MovedPod");
    let is_gone = |pods: &Value| pods["items"].as_array().map(Vec::len) == Some(2);
    site.kubectl.wait(&["pods", "-l", "app=crowded"], "the old Pod to be gone", is_gone).unwrap();
    assert_eq!(nodes_of(site, "crowded"), ["m1", "m3"]);
    assert_unchanged(site, &crowded);
    assert_eq!(site.pods("cached").unwrap(), cached);
    assert_eq!(staying(site), before);
    let nodes = nodes_of(site, "only");
    assert!(nodes == ["m1"] || nodes == ["m2"], "the single replica runs on {nodes:?}");
}

/// The seconds for which an app's only Pod tolerates an unreachable node.
fn unreachable_toleration(site: &Site, app: &str) -> Value {
    let pods = site.kubectl.get(&["pods", "-l", &format!("app={app}")]).unwrap();
    let tolerations = pods["items"][0]["spec"]["tolerations"].as_array().unwrap();
    tolerations.iter().find(|it| it["key"] == "node.kubernetes.io/unreachable").unwrap()["tolerationSeconds"].clone()
}
