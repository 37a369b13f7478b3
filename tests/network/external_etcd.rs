//! Several servers on a real etcd, with TLS and a key prefix.

use apiserver_auth::pki::{Authority, LIFETIME, Profile};
use jiff::Timestamp;
use testkit::kubectl::PATIENCE;
use testkit::{Machines, Service, tools, wait_for};

use crate::{COX, assert_contains, cox, refused, shell};

/// etcd runs on the third machine.
const ETCD: &str = "https://172.31.99.3:2379";

/// Starts etcd, and returns the flags that lead a server to it.
fn start_etcd(machines: &Machines) -> (Service, String) {
    let now = Timestamp::now();
    let ca = Authority::generate("etcd-ca", LIFETIME, now).unwrap();
    let profile = Profile { client: true, ..Profile::server("etcd", &["172.31.99.3".to_owned()]) };
    let pair = Authority::from_pem(&ca.certificate, &ca.key).unwrap().issue(&profile, LIFETIME, now).unwrap();
    let [ca, cert, key] = [("ca", ca.certificate), ("cert", pair.certificate), ("key", pair.key)].map(|(name, pem)| {
        let path = machines.home().join(format!("{name}.pem"));
        std::fs::write(&path, pem).unwrap();
        path.display().to_string()
    });
    let mut command = machines.machine(3).command(tools::program("etcd")).unwrap();
    command.arg("--data-dir").arg(machines.home().join("etcd"));
    command.args(["--listen-client-urls", ETCD, "--advertise-client-urls", ETCD, "--client-cert-auth"]);
    command.args(["--listen-peer-urls", "http://127.0.0.1:2390"]);
    command.args(["--trusted-ca-file", &ca, "--cert-file", &cert, "--key-file", &key]);
    let etcd = Service::start(&mut command, &machines.home().join("etcd.log")).unwrap();
    let listening = || Ok(shell(machines, 3, "ss -Htln").contains(":2379").then_some(()));
    wait_for("etcd to listen", PATIENCE, listening).unwrap();
    (etcd, format!("--etcd-servers {ETCD} --etcd-cafile {ca} --etcd-certfile {cert} --etcd-keyfile {key}"))
}

#[test]
#[ignore = "needs root, 3 nodes, etcd"]
fn servers_share_an_external_etcd_and_others_are_kept_out() {
    let mut machines = Machines::new(COX, 3).unwrap();
    let (_etcd, without_prefix) = start_etcd(&machines);
    let etcd = format!("{without_prefix} --etcd-prefix /one");
    cox(&machines, 1, &format!("server --detach {etcd} --service-cidr 10.43.0.0/16 --api-address 172.31.99.100"));
    machines.kubectl().unwrap().kubectl(&["create", "secret", "generic", "s", "--from-literal=k=v"]).unwrap();

    let token = cox(&machines, 1, "token create --server");
    let join = format!("server --detach --join https://172.31.99.1:6443 --token {token}");
    refused(&machines, 2, &join, "its cluster is stored in an external etcd");
    refused(&machines, 2, &format!("server --detach {etcd}"), "holds a cluster whose keys this machine does not have");
    refused(&machines, 2, &format!("{join} {without_prefix}"), "it is empty, but this machine belongs to an existing");
    cox(&machines, 2, &format!("{join} {etcd}"));
    let status = || Ok(Some(cox(&machines, 2, "status")).filter(|status| status.contains("servers   m1, m2\n")));
    let status = wait_for("both servers in the status", PATIENCE, status).unwrap();
    assert_contains(&status, &format!("store     external etcd at {ETCD} (prefix /one)"));
    assert_contains(&status, "Service range 10.43.0.0/16");
    assert_contains(&status, "https://172.31.99.100:6443, held by m");
    assert!(!shell(&machines, 2, "ss -Htln").contains(":2380"));

    // A second cluster shares the etcd under its own prefix, and its keys do not open the first one.
    cox(&machines, 3, &format!("server --detach {without_prefix} --etcd-prefix /two"));
    cox(&machines, 3, "down");
    refused(&machines, 3, &format!("server --detach {etcd}"), "holds a cluster with other keys");
    refused(&machines, 3, &format!("apiserver {etcd}"), "holds a cluster with other keys");

    machines.cut_power(1);
    let second = machines.kubectl_on(2).unwrap();
    assert_eq!(second.get(&["secret", "s"]).unwrap()["data"]["k"], "dg==");
    second.kubectl(&["create", "configmap", "without-m1"]).unwrap();
    let is_moved = || Ok(shell(&machines, 2, "ip neighbour show proxy").contains("172.31.99.100").then_some(()));
    wait_for("m2 to take the API address", PATIENCE, is_moved).unwrap();
    machines.boot(1).unwrap();
    refused(&machines, 1, "up --detach", "this cluster is stored in etcd at");
    refused(&machines, 1, "server --detach --https-port 7443", "must use the same port");
    cox(&machines, 1, "server --detach");
    machines.kubectl().unwrap().kubectl(&["get", "configmap", "without-m1"]).unwrap();
}
