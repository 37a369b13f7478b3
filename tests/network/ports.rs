//! A port that is taken is reported before anything starts.

use testkit::Machines;

use crate::{COX, refused, shell};

#[test]
#[ignore = "needs root, 1 node"]
fn a_taken_port_is_reported_by_number_and_process() {
    let machines = Machines::new(COX, 1).unwrap();
    let agent = format!("agent --server https://127.0.0.1:1 --token abcdef.0123456789abcdef.{}", "0".repeat(64));
    refused(&machines, 1, "up --detach --bind-address 172.31.99.77", "172.31.99.77: it is not an address of this");
    refused(&machines, 1, "up --detach --https-port 10250", "cannot both use port 10250");
    for (port, user, line) in [
        (6443, "the API server", "up"),
        (2380, "the store", "server --detach"),
        (10250, "the kubelet", "up --detach"),
        (10053, "cluster DNS", &agent),
    ] {
        // The server listens before it goes to the background.
        shell(&machines, 1, &format!("busybox httpd -p {port} -h /run >/dev/null 2>&1"));
        let reason = format!("TCP port {port}, which {user} needs, is already in use by busybox (process ");
        refused(&machines, 1, line, &reason);
    }
    assert!(!machines.machine(1).data().join("pki/ca.crt").exists());
}
