//! What the certificate of a deleted node can still do.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};

use testkit::net::run;
use testkit::{Kubectl, Machines};

use crate::support::{COX, SERVER, cox, token, wait_node_at};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const UNREGISTERED: &str = "is not registered";

/// A request with the agent's certificate.
fn curl(machines: &Machines, url: &str) -> Command {
    let (mut command, pki) = (machines.machine(2).command("curl").unwrap(), machines.machine(2).data().join("pki"));
    command.args(["-sSN", "--noproxy", "*", "--max-time", "60", url]).stdout(Stdio::piped());
    for (flag, file) in [("--cacert", "ca.crt"), ("--cert", "kubelet-client.crt"), ("--key", "kubelet-client.key")] {
        command.arg(flag).arg(pki.join(file));
    }
    command
}

fn kubectl(admin: &Kubectl, line: &str) -> String {
    admin.kubectl(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

#[test]
#[ignore = "needs root, 2 nodes"]
fn a_deleted_node_may_only_register_again() {
    let machines = Machines::new(COX, 2).unwrap();
    cox(&machines, 1, &["server", "--detach"]).unwrap();
    let (admin, token) = (machines.kubectl().unwrap(), token(&machines, &[]));
    let start = || cox(&machines, 2, &["agent", "--server", SERVER, "--token", &token, "--detach"]).unwrap();
    start();
    kubectl(&admin, "create role keys --verb=list,watch --resource=secrets");
    kubectl(&admin, "create rolebinding keys --role=keys --group=system:nodes");
    kubectl(&admin, "create secret generic earlier");
    let peer = format!("https://{}:10250", machines.machine(1).ip);
    let image = format!("{peer}/sharedImages/a/b");
    assert!(run(&mut curl(&machines, &image)).unwrap().contains("no such blob"));
    cox(&machines, 2, &["down"]).unwrap();

    let mut watch = curl(&machines, &format!("{SERVER}{SECRETS}?watch=true")).spawn().unwrap();
    let (mut stream, mut events) = (BufReader::new(watch.stdout.take().unwrap()), String::new());
    stream.read_line(&mut events).unwrap();
    let deletion = machines.cox(1, &["delete", "node", "m2"]).unwrap().output().unwrap();
    kubectl(&admin, "create secret generic later");
    stream.read_to_string(&mut events).unwrap();
    assert!(watch.wait().unwrap().success() && events.contains("earlier") && !events.contains("later"), "{events}");
    assert_eq!(deletion.stdout, b"node \"m2\" deleted\n");
    assert!(String::from_utf8_lossy(&deletion.stderr).contains("cox access revoke node m2"), "{deletion:?}");

    // In parallel, because each waits for the Node before it is refused.
    let requests = [
        ("GET", format!("{SERVER}{SECRETS}")),
        ("GET", format!("{SERVER}/api/v1/pods?fieldSelector=spec.nodeName=m2")),
        ("POST", format!("{SERVER}/apis/certificates.k8s.io/v1/certificatesigningrequests")),
        ("GET", format!("{SERVER}/cox/monitor/changes")),
        ("GET", image),
        ("POST", format!("{peer}/transfer/fetch")),
    ];
    for (request, url) in requests.map(|(method, url)| (curl(&machines, &url).args(["-X", method]).spawn(), url)) {
        let response = String::from_utf8(request.unwrap().wait_with_output().unwrap().stdout).unwrap();
        assert!(response.contains(UNREGISTERED), "{url}: {response}");
    }

    // It registers at its next start, and also when its Node is deleted while it runs.
    start();
    kubectl(&admin, "delete node m2 --wait=false");
    wait_node_at(&admin, "m2", &machines.machine(2).ip);
    assert!(run(&mut curl(&machines, &format!("{SERVER}{SECRETS}"))).unwrap().contains("later"));
    let log = || std::fs::read_to_string(machines.machine(2).data().join("log/cox.log")).unwrap();
    assert!(!log().contains(UNREGISTERED), "{}", log());

    // It retries if that fails.
    let webhook = "{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration,
        metadata: {name: dead}, webhooks: [{name: dead.example.com, sideEffects: None, admissionReviewVersions: [v1],
        rules: [{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [nodes]}],
        clientConfig: {service: {namespace: default, name: missing}}}]}";
    admin.feed(&["create", "-f", "-"], &format!("---\n{webhook}")).unwrap();
    kubectl(&admin, "delete node m2 --wait=false");
    let has_failed = || Ok(log().contains("dead.example.com").then_some(()));
    testkit::wait_for("a failed registration", testkit::kubectl::PATIENCE, has_failed).unwrap();
    kubectl(&admin, "delete validatingwebhookconfiguration dead");
    wait_node_at(&admin, "m2", &machines.machine(2).ip);
}
