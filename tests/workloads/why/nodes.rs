//! A cluster of two machines: normal operation first, and then the faults of nodes.

use serde_json::json;
use testkit::cluster::{PATIENCE, condition};
use testkit::net::run;
use testkit::{Kubectl, Machines, wait_for};

use super::fixtures::{self, Case, apply};
use super::{lifecycle, wait_for_text};
use crate::COX;

fn start() -> (Machines, Kubectl) {
    let machines = Machines::new(COX, 2).unwrap();
    let cox = |number, words: &[&str]| run(&mut machines.cox(number, words).unwrap()).unwrap();
    cox(1, &["server", "--detach"]);
    let token = cox(1, &["token", "create"]);
    cox(2, &["agent", "--server", "https://172.31.99.1:6443", "--token", token.trim(), "--detach"]);
    let file = machines.home().join("web.tar");
    testkit::images::web().unwrap().write(&file).unwrap();
    (1..=2).for_each(|number| drop(cox(number, &["image", "load", file.to_str().unwrap()])));
    let kubectl = machines.kubectl().unwrap();
    (machines, kubectl)
}

#[test]
#[ignore = "long; needs root, 2 nodes"]
fn normal_operation_raises_no_alarm_and_faults_of_nodes_do() {
    let (mut machines, kubectl) = start();
    normal_operation(&machines, &kubectl);
    // The drain has left m1 cordoned, and all Pods on m2.
    kubectl.kubectl(&["taint", "node", "m2", "team=data:NoSchedule"]).unwrap();
    create_unschedulable_pod(&kubectl, "late");
    let kubectl = |line: &str| kubectl.kubectl(&line.split(' ').collect::<Vec<_>>()).unwrap();
    let why = |machines: &Machines, line: &str| {
        let mut command = machines.machine(1).command(COX).unwrap();
        command.arg("why").args(line.split(' ')).arg("--kubeconfig").arg(machines.machine(1).data().join("kubeconfig"));
        command
    };

    let parts =
        ["no node fits\n", "it does not tolerate taint team=data:NoSchedule (1 node)", "node m1 is cordoned (1 node)"];
    wait_for_text(why(&machines, "pod/late"), &parts);

    kubectl(r#"patch pdb/app -n web --type=merge -p {"spec":{"minAvailable":"100%"}}"#);
    kubectl("cordon m2");
    let parts =
        ["Node m2 is cordoned, but cannot be drained", "web/app blocks the drain of node m2", "minAvailable is 100%"];
    wait_for_text(why(&machines, "node/m2"), &parts);

    let status = |machines: &Machines| machines.cox(2, &["status"]).unwrap();
    wait_for_text(status(&machines), &["1 of 1 servers reachable and ready", "problems: none"]);
    run(&mut machines.cox(1, &["down"]).unwrap()).unwrap();
    let unreachable = "problems: server 172.31.99.1:6443 is unreachable";
    wait_for_text(status(&machines), &[unreachable]);
    run(&mut machines.cox(1, &["server", "--detach"]).unwrap()).unwrap();
    assert!(!wait_for_text(status(&machines), &["1 of 1 servers reachable and ready"]).contains(unreachable));

    machines.unplug(2).unwrap();
    machines.cut_power(2);
    wait_for_text(why(&machines, "statefulset/app -n db"), &["its node is down", "└─ Node m2 is not Ready"]);
}

/// Creates the Pod again if the scheduler placed it before it saw the last change of a node.
fn create_unschedulable_pod(kubectl: &Kubectl, name: &str) {
    let attempt = || {
        kubectl.kubectl(&["run", name, "--image=web:dev"])?;
        let pod = kubectl.wait(&["pod", name], "the scheduler", |pod| condition(pod, "PodScheduled").is_some())?;
        if condition(&pod, "PodScheduled") == Some("False") {
            return Ok(Some(()));
        }
        kubectl.kubectl(&["delete", "pod", name, "--force", "--grace-period=0"]).map(|_| None)
    };
    wait_for("an unschedulable Pod", PATIENCE, attempt).unwrap();
}

/// A scale-up, a rollout, a Job, a drain and a scale to zero and back.
fn normal_operation(machines: &Machines, kubectl: &Kubectl) {
    let cases = fixtures::parse(include_str!("healthy.yaml"));
    let run = |line: &str| kubectl.kubectl(&line.split(' ').collect::<Vec<_>>()).unwrap();
    let settle = || run("rollout status -n web deployment/app");
    fixtures::prepare(kubectl, &cases);
    apply(kubectl, cases[..2].iter().flat_map(Case::app));
    settle();
    run("rollout status -n db statefulset/app");
    // The Ingress came before its Service, and the controller's report of that takes a moment to go.
    wait_for_text(machines.cox(1, &["status"]).unwrap(), &["problems: none"]);
    let server = machines.machine(1);
    let alarms = lifecycle::watch(server.network().unwrap(), server.data().join("kubeconfig"));

    apply(kubectl, cases[2].app());
    run("rollout restart -n db statefulset/app");
    run("scale -n web deployment/app --replicas=3");
    settle();
    run("rollout status -n db statefulset/app");
    run("wait -n batch job/app --for=condition=Complete --timeout=120s");
    // Both nodes fit the new Pods, and the cordon puts them all on the one that is drained next.
    run("cordon m2");
    run(r#"patch -n web deployment/app -p {"spec":{"replicas":2,"template":{"spec":{"nodeSelector":null}}}}"#);
    settle();
    run("uncordon m2");
    // kubectl retries an eviction that the budget refuses.
    run("drain m1 --timeout=240s");
    settle();
    run("scale -n web deployment/app --replicas=0");
    run("scale -n web deployment/app --replicas=2");
    settle();

    // The first alarm must be this real one.
    let container = json!({"name": "c", "image": "web:dev", "command": ["false"]});
    let spec = json!({"restartPolicy": "Never", "containers": [container]});
    apply(kubectl, [json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "last"}, "spec": spec})]);
    let alarm = alarms.recv_timeout(PATIENCE).unwrap();
    assert!(alarm.text.starts_with("Pod default/last ") && !alarm.text.contains("\n\n"), "{}", alarm.text);
    assert!(alarm.progressing > 0);
}
