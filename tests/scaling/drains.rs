//! What `drain --surge` predicts and reports when other nodes lack room, and what becomes of a drained, deleted Node.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use testkit::net::run;
use testkit::scaling::{App, Site};

use crate::COX;

const KEPT_CORDON: &str = "coxswain/cordoned-until-restart";
/// The quota counts only Pods with CPU requests. The user `operator` may drain, but not list volumes.
const OBJECTS: &str = "apiVersion: v1
kind: ResourceQuota
metadata: {name: full}
spec: {hard: {pods: '1'}, scopes: [NotBestEffort]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: high}
value: 100
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: operator}
rules:
- {apiGroups: ['', apps], resources: [nodes, pods, replicasets, deployments], verbs: [get, list, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: operator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: operator}
subjects: [{kind: User, name: operator}]
";

#[test]
#[ignore = "long; needs root, 2 nodes"]
fn a_drain_names_what_goes_down_and_a_deleted_node_stays_cordoned() {
    let site = &Site::start_with_spares(COX, 1, 1).unwrap();
    site.join(2).unwrap();
    deploy(site);

    let down = BTreeSet::from(["capped", "pinned", "port", "sleeper", "victim"]);
    let versions = || {
        site.run_kubectl("get pods,quota -o jsonpath={.items[*].metadata.resourceVersion}").unwrap()
            + &site.run_kubectl("get nodes -o jsonpath={.items[*].spec}").unwrap()
    };
    let before = versions();
    for mode in ["client", "server"] {
        let warnings = drain(site, &format!("m2 --dry-run={mode}"));
        assert_eq!(named(&warnings, "will be down"), down, "{warnings}");
        assert_eq!(named(&warnings, "will have fewer replicas"), ["several"].into(), "{warnings}");
        assert_eq!(named(&warnings, "will have no ready replica"), ["partner"].into(), "{warnings}");
        for cause in ["exceeded quota", "nodeName", "free ports", "PersistentVolume's node affinity", "preempts"] {
            assert!(warnings.contains(cause), "{cause}: {warnings}");
        }
    }
    let both = drain(site, "m1 m2 --dry-run=client --force");
    assert!(named(&both, "will be down while").is_superset(&["single", "free", "shared", "partner"].into()), "{both}");
    let limited = drain(site, "m2 --dry-run=client --as=operator");
    assert_eq!(limited.matches("it is unknown").count(), 1, "{limited}");
    assert_eq!(named(&limited, "will be down"), ["partner", "pinned"].into(), "{limited}");
    assert_eq!(versions(), before, "a dry run has changed an object");

    a_drain_refuses_to_leave_apps_down(site);
    let warnings = drain(site, "m2 --timeout=120s");
    assert_eq!(named(&warnings, "will be down"), down, "{warnings}");
    assert_eq!(named(&warnings, "is down"), ["port", "sleeper", "victim"].into(), "{warnings}");
    assert!(warnings.lines().last().unwrap().contains("cox uncordon m2"), "{warnings}");

    a_deleted_node_stays_cordoned(site);
    ["port", "victim", "several"].into_iter().for_each(|app| site.wait_for_rollout(app).unwrap());
}

fn a_drain_refuses_to_leave_apps_down(site: &Site) {
    let pods = || site.run_kubectl("get pods -o jsonpath={.items[*].metadata.resourceVersion}").unwrap();
    let before = pods();
    for (flag, is_cordoned) in [("--dry-run=client", false), ("--timeout=120s", true)] {
        let output = site.cox(&format!("drain m2 --surge --ignore-daemonsets {flag}")).unwrap().output().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        for part in ["3 apps would stay down", "default/port", "--with-volumes", "--allow-downtime"] {
            assert!(stderr.contains(part), "{part}: {stderr}");
        }
        assert_eq!(stderr.contains("stays cordoned"), is_cordoned, "{stderr}");
        assert_eq!(site.kubectl.get(&["node", "m2"]).unwrap()["spec"]["unschedulable"] == true, is_cordoned);
    }
    assert_eq!(pods(), before, "a refused drain has changed a Pod");
}

/// m2 is cordoned at first, and takes Pods at the end.
fn a_deleted_node_stays_cordoned(site: &Site) {
    let wait = |what: &str, holds: &dyn Fn(&Value) -> bool| site.kubectl.wait(&["node", "m2"], what, holds).unwrap();
    let is_marked = |node: &Value| node["metadata"]["annotations"][KEPT_CORDON].is_string();
    let delete = || {
        let old = site.kubectl.get(&["node", "m2"]).unwrap();
        site.run_kubectl("delete node m2 --wait=false").unwrap();
        let is_back = || {
            let node = site.kubectl.get(&["node", "m2"]).ok();
            Ok(node.filter(|node| node["metadata"]["uid"] != old["metadata"]["uid"]))
        };
        let new = testkit::wait_for("the node to register again", testkit::kubectl::PATIENCE, is_back).unwrap();
        assert!(new["spec"]["unschedulable"] == true && is_marked(&new), "{new}");
    };
    let restart = || {
        run(&mut site.machines.cox(2, &["down"]).unwrap()).unwrap();
        run(&mut site.machines.cox(2, &["agent", "--detach"]).unwrap()).unwrap();
    };
    delete();
    site.run_kubectl("uncordon m2").unwrap();
    wait("the annotation to go", &|node| !is_marked(node));
    site.run_kubectl("cordon m2").unwrap();
    restart();
    assert_eq!(site.kubectl.get(&["node", "m2"]).unwrap()["spec"]["unschedulable"], true);

    delete();
    restart();
    wait("the cordon to end", &|node| node["spec"]["unschedulable"].is_null() && !is_marked(node));
    offer_slots(site, "m2", 3);
}

/// m1 has two slots, for three Pods that need one, and holds the host ports of `port` and `urgent`.
fn deploy(site: &Site) {
    let on_port =
        |name: &str, port: u16| App::new(name).container("ports", json!([{"containerPort": 8080, "hostPort": port}]));
    let in_slot = |name: &str| App::new(name).container("resources", json!({"limits": {"example.com/slot": 1}}));
    site.kubectl.apply(OBJECTS).unwrap();
    offer_slots(site, "m1", 2);
    offer_slots(site, "m2", 3);
    site.run_kubectl("cordon m2").unwrap();
    site.deploy(&[on_port("holder", 8098), on_port("victim", 8099)]).unwrap();
    site.run_kubectl("uncordon m2").unwrap();
    site.run_kubectl("cordon m1").unwrap();
    site.deploy(&[
        in_slot("several").replicas(2),
        in_slot("single"),
        on_port("port", 8098),
        on_port("urgent", 8099).pod("priorityClassName", json!("high")),
        App::new("pinned").pod("nodeName", json!("m2")),
        App::new("capped").container("resources", json!({"requests": {"cpu": "10m"}})),
        App::new("shared").part_of("shared"),
    ])
    .unwrap();
    let partner = App::new("partner").part_of("shared").spec("strategy", json!({"type": "Recreate"}));
    site.kubectl.apply(&partner.workload().to_string()).unwrap();
    site.wait_for_rollout("partner").unwrap();
    let sleeper = App::new("sleeper").volume("persistentVolumeClaim", json!({"claimName": "data"}));
    site.deploy_asleep(&[sleeper, App::new("free")]).unwrap();
    site.kubectl.wait(&["quota", "full"], "its usage", |quota| quota["status"]["used"]["pods"] == "1").unwrap();
    site.run_kubectl("uncordon m1").unwrap();
    site.wait_for_node(1).unwrap();
}

fn offer_slots(site: &Site, node: &str, count: u32) {
    let slots = json!({"example.com/slot": count.to_string()});
    let patch = json!({"status": {"capacity": slots, "allocatable": slots}});
    site.run_kubectl(&format!("patch node {node} --subresource=status --type=merge -p {patch}")).unwrap();
}

/// Standard error of a drain that succeeds.
fn drain(site: &Site, arguments: &str) -> String {
    let output =
        site.cox(&format!("drain --surge --allow-downtime --ignore-daemonsets {arguments}")).unwrap().output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{stderr}");
    eprintln!("$ cox drain {arguments}\n{stderr}");
    stderr
}

/// The Deployments of which a warning says `phrase`.
fn named<'a>(warnings: &'a str, phrase: &str) -> BTreeSet<&'a str> {
    let lines = warnings.lines().filter_map(|line| line.strip_prefix("Warning: Deployment default/")?.split_once(' '));
    lines.filter(|(_, rest)| rest.starts_with(phrase)).map(|(name, _)| name).collect()
}
