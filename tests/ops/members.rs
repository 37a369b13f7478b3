//! `cox member`, and `/readyz` without quorum.

use testkit::Machines;

use crate::support::{COX, Http, assert_contains, cox, eventually, refused, report, start_three};

/// Each member as `NAME=HEALTH`.
fn health(machines: &Machines, number: usize) -> String {
    let list = report(machines, number, "member list");
    let members = list["members"].as_array().unwrap().iter();
    members
        .map(|member| format!("{}={}", member["name"], member["health"]))
        .collect::<Vec<_>>()
        .join(" ")
        .replace('"', "")
}

#[test]
#[ignore = "needs root, 3 nodes"]
fn a_dead_server_is_removed_but_the_quorum_is_not_risked() {
    let mut machines = Machines::new(COX, 3).unwrap();
    start_three(&machines);
    let http = Http::new(&machines);
    eventually("all to be healthy", || health(&machines, 2) == "m1=Healthy m2=Healthy m3=Healthy");
    let table = cox(&machines, 2, "member list");
    assert_eq!((table.matches(" leader ").count(), table.matches(" follower ").count()), (1, 2), "{table}");
    refused(&machines, 1, "member remove m3", "it is running");
    refused(&machines, 1, "member remove m9", "the members are m1, m2, m3");

    machines.cut_power(3);
    eventually("m3 to be down", || health(&machines, 1) == "m1=Healthy m2=Healthy m3=Unreachable");
    let status = || cox(&machines, 1, "status");
    eventually("the quorum's line", || status().contains("quorum    2 of 3 servers reachable, 2 needed; leader m"));
    refused(&machines, 1, "member remove m2 --force", "would lose quorum");
    refused(&machines, 1, "secrets rotate-key", "server m3 is unreachable");

    cox(&machines, 2, "down");
    eventually("/readyz to fail", || http.get(&machines, 1, "/readyz").body.contains("[-]etcd failed"));
    // A server closes its connections once, when it notices the loss.
    eventually("/livez to pass", || http.get(&machines, 1, "/livez").code == 200);
    refused(&machines, 1, "member remove m3", "no quorum: 1 of 3 servers reachable, 2 needed");
    refused(&machines, 2, "member list", "no server is running");

    cox(&machines, 2, "server --detach");
    eventually("/readyz to pass", || http.get(&machines, 1, "/readyz").code == 200);
    interrupt_removal(&machines);
    assert_contains(&cox(&machines, 2, "member remove m3"), "2 of 2 servers reachable");
    assert_eq!(http.get(&machines, 1, "/api/v1/nodes/m3").code, 404);
    finish_unmarked_removal(&machines);
    machines.boot(3).unwrap();
    refused(&machines, 3, "server --detach", "this server was removed from its cluster");

    // One of two can only be removed while it runs.
    cox(&machines, 2, "member remove m1 --force");
    eventually("m1 to stop", || machines.machine(1).log().contains("this server was removed from its cluster"));
    assert_eq!(report(&machines, 2, "member list")["leader"], "m2");
    http.write_secret(&machines, 2, "alone", "good");
}

/// A partition can leave a removed server's Node without the mark. An agent's Node must not be taken for one.
fn finish_unmarked_removal(machines: &Machines) {
    let kubectl = machines.kubectl_on(2).unwrap();
    let run = |line: &str| kubectl.kubectl(&Vec::from_iter(line.split(' '))).unwrap();
    let set_ready = |status: &str| {
        let patch = serde_json::json!({"status": {"conditions": [{"type": "Ready", "status": status}]}});
        run(&format!("patch node m9 --subresource=status --patch={patch}"));
    };
    kubectl.apply("apiVersion: v1\nkind: Node\nmetadata: {name: m9}").unwrap();
    refused(machines, 2, "member remove m9", "it is not a member");
    run("label node m9 node-role.kubernetes.io/control-plane=true");
    set_ready("Unknown");
    refused(machines, 2, "member remove m9", "it is not a member");
    // A server marks its own Node like this.
    assert_eq!(kubectl.get(&["node", "m2"]).unwrap()["metadata"]["annotations"]["coxswain/server"], "true");
    run("annotate node m9 coxswain/server=true");
    set_ready("True");
    refused(machines, 2, "member remove m9", "it is not a member");
    set_ready("Unknown");
    assert_contains(&cox(machines, 2, "member remove m9"), "node m9 deleted");
}

/// Makes a removal of m3 fail after the store's member is gone, and before the Node is.
fn interrupt_removal(machines: &Machines) {
    let policy = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: keep-nodes}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [DELETE], resources: [nodes]}]}
  validations: [{expression: 'false'}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: keep-nodes}
spec: {policyName: keep-nodes, validationActions: [Deny]}";
    let kubectl = machines.kubectl_on(2).unwrap();
    let may_delete = || kubectl.kubectl(&["delete", "node", "m3", "--dry-run=server"]).is_ok();
    kubectl.apply(policy).unwrap();
    eventually("the policy to apply", || !may_delete());
    refused(machines, 2, "member remove m3", "cannot delete Node m3");
    kubectl.kubectl(&["delete", "validatingadmissionpolicybinding", "keep-nodes"]).unwrap();
    eventually("the policy to end", may_delete);
}
