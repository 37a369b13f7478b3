//! Which machine gets a node name.

use anyhow::Result;
use base64::Engine as _;
use serde_json::json;
use testkit::{Kubectl, Machines};

use crate::support::{
    COX, SERVER, assert_refused, cox, faketime, node_names, on_clone, readdress, sh, token, wait_node_at,
};

fn join(machines: &Machines, number: usize, name: &str, token: &str) -> Result<String> {
    cox(machines, number, &["agent", "--server", SERVER, "--token", token, "--node-name", name, "--detach"])
}

fn join_as_server(machines: &Machines, number: usize, name: &str, token: &str) -> Result<String> {
    cox(machines, number, &["server", "--join", SERVER, "--token", token, "--node-name", name, "--detach"])
}

fn taken(machines: &Machines, name: &str, holder: usize) -> String {
    format!(
        "cannot join {SERVER}: node name \"{name}\" belongs to another machine ({})\nhint: pass --node-name, or run \
         `kubectl delete node {name}` if that machine is gone",
        machines.machine(holder).ip
    )
}

/// Requests a certificate as upstream's kubelet does, and returns the cluster's decision.
fn decision_for_kubelet(machines: &Machines, kubectl: &Kubectl, name: &str) -> String {
    let request = format!(
        "openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout /dev/null \
         -subj /O=system:nodes/CN=system:node:{name}"
    );
    let request = base64::engine::general_purpose::STANDARD.encode(sh(machines, 1, &request));
    let object = json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": name},
        "spec": {"request": request, "signerName": "kubernetes.io/kube-apiserver-client-kubelet",
            "usages": ["digital signature", "client auth"]},
    });
    let file = machines.home().join("request.json");
    std::fs::write(&file, object.to_string()).unwrap();
    let (user, group) = ("--as=system:bootstrap:abcdef", "--as-group=system:bootstrappers");
    let nodes = format!("{group}:kubeadm:default-node-token");
    kubectl.kubectl(&["create", "--validate=false", user, group, &nodes, "-f", file.to_str().unwrap()]).unwrap();
    let decided = kubectl.wait(&["csr", name], "a decision", |csr| csr["status"]["conditions"][0].is_object()).unwrap();
    decided["status"]["conditions"][0]["type"].as_str().unwrap().to_owned()
}

/// Replaces an agent's client certificate with an expired one for the same key.
fn expire(machines: &Machines, number: usize) {
    let (ca, library) = (machines.machine(1).data().join("pki/ca"), faketime());
    let script = format!(
        "mount -t tmpfs shm /dev/shm; cd $DATA/pki
         LD_PRELOAD={library} FAKETIME=-3d openssl req -x509 -key kubelet-client.key -days 1 -out kubelet-client.crt \
           -subj /O=system:nodes/CN=system:node:w -CA {0}.crt -CAkey {0}.key -addext basicConstraints=CA:FALSE",
        ca.display()
    );
    sh(machines, number, &script);
}

#[test]
#[ignore = "needs root, 3 nodes, faketime, openssl"]
fn a_name_belongs_to_one_machine() {
    let machines = Machines::new(COX, 3).unwrap();
    cox(&machines, 1, &["server", "--detach"]).unwrap();
    let (kubectl, token) = (machines.kubectl().unwrap(), token(&machines, &["--server"]));

    // A server's name. Nothing is left, even in a directory that existed.
    assert_refused(join(&machines, 2, "m1", &token), &taken(&machines, "m1", 1));
    assert!(!machines.machine(2).data().exists());
    std::fs::create_dir(machines.machine(2).data()).unwrap();
    assert_refused(join_as_server(&machines, 2, "m1", &token), &taken(&machines, "m1", 1));
    assert_eq!(sh(&machines, 2, "grep -rl -e '-----BEGIN' $DATA || true"), "");
    assert_eq!(decision_for_kubelet(&machines, &kubectl, "m1"), "Denied");
    assert_eq!(decision_for_kubelet(&machines, &kubectl, "free"), "Approved");

    // Two machines at once.
    let words = ["agent", "--server", SERVER, "--token", &token, "--node-name", "w", "--detach"];
    let commands = [2, 3].map(|number| machines.cox(number, &words).unwrap());
    let joins = commands.map(|mut command| std::thread::spawn(move || testkit::net::run(&mut command)));
    let (owner, other, refused) = match joins.map(|join| join.join().unwrap()) {
        [Ok(_), refused] => (2, 3, refused),
        [refused, accepted] => (3, 2, accepted.and(refused)),
    };
    assert_refused(refused, &taken(&machines, "w", owner));

    // A stopped node's name.
    cox(&machines, owner, &["down"]).unwrap();
    assert_refused(join_as_server(&machines, other, "w", &token), &taken(&machines, "w", owner));
    assert_refused(join(&machines, owner, "renamed", &token), "belongs to node \"w\", and a node cannot be renamed");

    // A node of a version without identities, with a new host name and an expired certificate.
    kubectl.kubectl(&["annotate", "node", "w", "coxswain/machine-id-", "coxswain/machine-address-"]).unwrap();
    sh(&machines, owner, "rm $DATA/identity.json; hostname changed");
    expire(&machines, owner);
    assert_refused(join(&machines, other, "w", &token), &taken(&machines, "w", owner));
    let output = cox(&machines, owner, &["agent", "--server", SERVER, "--token", &token, "--detach"]).unwrap();
    assert!(output.contains("has expired") && output.contains("keeping the node name w;"), "{output}");

    // A join that was killed before it saved its certificate.
    cox(&machines, owner, &["down"]).unwrap();
    sh(&machines, owner, "rm $DATA/pki/*");
    join(&machines, owner, "w", &token).unwrap();

    // A reinstalled machine.
    cox(&machines, owner, &["reset", "--yes"]).unwrap();
    assert_refused(join(&machines, owner, "w", &token), "if it was reset or reinstalled, run `kubectl delete node w`");
    kubectl.kubectl(&["delete", "node", "w"]).unwrap();
    join(&machines, owner, "w", &token).unwrap();

    // A machine that was replaced while it was stopped.
    cox(&machines, owner, &["down"]).unwrap();
    kubectl.kubectl(&["delete", "node", "w"]).unwrap();
    join(&machines, other, "w", &token).unwrap();
    let holder = &machines.machine(other).ip;
    kubectl.wait(&["node", "w"], "its machine", |node| node["metadata"].to_string().contains(holder)).unwrap();
    assert_refused(join(&machines, owner, "w", &token), &format!("\"w\" belongs to another machine ({holder})"));

    // An agent becomes a server.
    cox(&machines, other, &["down"]).unwrap();
    join_as_server(&machines, other, "w", &token).unwrap();
    wait_node_at(&kubectl, "w", holder);
    let certificates = cox(&machines, other, &["certificates"]).unwrap();
    assert!(certificates.contains("kubelet-server") && !certificates.contains("pki/kubelet-client"), "{certificates}");
    assert_eq!(node_names(&kubectl), "m1 w");
}

#[test]
#[ignore = "needs root, 3 nodes"]
fn an_agent_may_change_its_address_but_not_be_cloned() {
    let machines = Machines::new(COX, 3).unwrap();
    cox(&machines, 1, &["server", "--detach"]).unwrap();
    let kubectl = machines.kubectl().unwrap();
    join(&machines, 2, "w", &token(&machines, &[])).unwrap();

    let clone = on_clone(&machines, 2, 3, &["agent", "--server", SERVER, "--detach"]);
    assert_refused(clone, "node \"w\" is already running on another machine (172.31.99.2)");
    wait_node_at(&kubectl, "w", "172.31.99.2");

    // While it runs.
    wait_node_at(&kubectl, "w", &readdress(&machines, 2, 102));
    assert_eq!(node_names(&kubectl), "m1 w");
}
