//! A cluster under a company's intermediate CA, with certificates that OpenSSL made.

use std::fs;
use std::process::Command;

use testkit::Machines;

use crate::ca_rotation::{pki, status};
use crate::support::{COX, assert_contains, cox, output, refused, url};

/// Creates a root, and below it `NAME.key` and the chain `NAME.crt` for several CAs and one employee.
const COMPANY: &str = r#"
set -e
openssl req -x509 -newkey rsa:2048 -nodes -keyout root.key -out root.crt -subj /CN=root -days 900
issue() {
    [ -e $1.key ] || openssl ecparam -genkey -name secp384r1 -out $1.key
    printf "$3" >extensions
    openssl req -new -key $1.key -subj $2 |
        openssl x509 -req -CA root.crt -CAkey root.key -days 500 -extfile extensions >$1.crt
    cat root.crt >>$1.crt
}
ca='basicConstraints=critical,CA:TRUE,pathlen:0\nkeyUsage=keyCertSign\n'
openssl genrsa -traditional -out first.key 2048
issue first /CN=cluster $ca
issue second /CN=cluster $ca
issue limited /CN=limited "${ca}nameConstraints=permitted;DNS:example.com"
issue servers /CN=servers "${ca}extendedKeyUsage=serverAuth"
issue employee /O=system:masters/CN=employee extendedKeyUsage=clientAuth
"#;

fn path(machines: &Machines, file: &str) -> String {
    machines.home().join(file).display().to_string()
}

/// Checks that the root verifies the API server, and that its other certificates authenticate nowhere.
#[track_caller]
fn assert_under_root(machines: &Machines) {
    let [root, certificate, key] = ["root.crt", "employee.crt", "employee.key"].map(|file| path(machines, file));
    let employee = ["--insecure", "--cert", &certificate, "--key", &key];
    assert_eq!(status(machines, 1, "6443/api", &employee), 401);
    for number in [1, 2] {
        assert_eq!(status(machines, number, "10250/pods", &employee), 0, "the kubelet of m{number}");
    }
    assert_eq!(status(machines, 1, "6443/version", &["--cacert", &root]), 200);
    let kubectl = machines.kubectl_on(1).unwrap();
    kubectl.kubectl(&["get", "--raw", "/api/v1/nodes/m2/proxy/pods"]).unwrap();
    let root = fs::read_to_string(root).unwrap();
    let published = pki(machines, 1, "ca.crt") + &root;
    kubectl.wait(&["configmap", "kube-root-ca.crt"], "the chain", |map| map["data"]["ca.crt"] == published).unwrap();
}

#[test]
#[ignore = "needs root, 2 nodes, openssl"]
fn a_cluster_runs_under_an_intermediate_ca_and_rotates_to_the_next() {
    let machines = Machines::new(COX, 2).unwrap();
    output(Command::new("sh").args(["-c", COMPANY]).current_dir(machines.home()), true);
    let (path, dir) = (|file: &str| path(&machines, file), machines.machine(1).data().join("pki"));
    let supply = |certificate: &str, key: &str| {
        fs::create_dir_all(&dir).unwrap();
        fs::copy(path(&format!("{certificate}.crt")), dir.join("ca.crt")).unwrap();
        fs::copy(path(&format!("{key}.key")), dir.join("ca.key")).unwrap();
    };
    for (certificate, key, reason) in [
        ("first", "second", "does not belong to the first certificate"),
        ("employee", "employee", "it is not a CA"),
        ("limited", "limited", "not authorized to sign for this name"),
        ("servers", "servers", "must include clientAuth"),
    ] {
        supply(certificate, key);
        refused(&machines, 1, "server --detach", reason);
    }
    supply("first", "first");
    cox(&machines, 1, "server --detach");
    let merge = format!("kubeconfig merge --kubeconfig {}", path("config"));
    let kubectl = machines.kubectl_on(1).unwrap();
    let list_nodes = || kubectl.kubectl(&["--kubeconfig", &path("config"), "get", "nodes"]);
    cox(&machines, 1, &merge);

    let rotate = |name| format!("certificates rotate-ca --ca-cert {0}.crt --ca-key {0}.key", path(name));
    refused(&machines, 1, "certificates rotate-ca", "--ca-cert");
    refused(&machines, 1, "certificates rotate-ca --self-signed", "the old CA cannot certify the new one");
    refused(&machines, 1, &rotate("first"), "has used this CA's key before");
    refused(&machines, 1, &rotate("second"), "stopped before the last phase");
    let token = cox(&machines, 1, "token create");
    cox(&machines, 2, &format!("agent --detach --server {} --token {token}", url(&machines, 1)));
    assert_under_root(&machines);
    assert_eq!(status(&machines, 1, "6443/version", &["--cacert", &path("first.crt")]), 200);
    list_nodes().unwrap();

    cox(&machines, 1, "certificates rotate-ca --resume --yes");
    assert!(fs::read_to_string(path("second.crt")).unwrap().starts_with(&pki(&machines, 2, "ca.crt")));
    assert_under_root(&machines);
    assert!(list_nodes().is_err());
    assert_contains(&cox(&machines, 1, &merge), "The current context is kubernetes-admin@cox.");
    list_nodes().unwrap();
}
