//! Address changes, clones and replacements among three servers.

use std::process::Stdio;

use testkit::Machines;

use crate::support::{COX, SERVER, assert_refused, cox, node_names, on_clone, readdress, sh, token, wait_node_at};

#[test]
#[ignore = "long; needs root, 4 nodes"]
fn servers_may_change_their_addresses_but_not_be_cloned() {
    let mut machines = Machines::new(COX, 4).unwrap();
    cox(&machines, 1, &["server", "--detach"]).unwrap();
    let token = token(&machines, &["--server"]);
    for number in [2, 3] {
        cox(&machines, number, &["server", "--join", SERVER, "--token", &token, "--detach"]).unwrap();
    }
    let kubectl = machines.kubectl().unwrap();

    let clone = on_clone(&machines, 3, 4, &["server", "--detach"]);
    assert_refused(clone, "node \"m3\" is already running on another machine (172.31.99.3)");

    // One of three, with a new host name too.
    cox(&machines, 3, &["down"]).unwrap();
    let address = readdress(&machines, 3, 103);
    sh(&machines, 3, "hostname changed");
    cox(&machines, 3, &["server", "--detach"]).unwrap();
    wait_node_at(&kubectl, "m3", &address);

    // Another machine replaces a server, under its name.
    machines.cut_power(2);
    let replace = ["server", "--join", SERVER, "--token", &token, "--node-name", "m2", "--detach"];
    assert_refused(cox(&machines, 4, &replace), "node name \"m2\" belongs to another machine (172.31.99.2)");
    kubectl.kubectl(&["delete", "node", "m2"]).unwrap();
    cox(&machines, 4, &replace).unwrap();

    // All at once, so that there is no leader to record the new addresses.
    restart_all_at(&mut machines, [201, 203, 204]);
    // Each gets another's address, as containers do that start in another order.
    restart_all_at(&mut machines, [203, 204, 201]);
}

/// Cuts the power of the three servers, and starts them at these addresses of 172.31.99.0/24.
fn restart_all_at(machines: &mut Machines, hosts: [usize; 3]) {
    let servers = [(1, "m1", hosts[0]), (3, "m3", hosts[1]), (4, "m2", hosts[2])];
    let first = format!("https://172.31.99.{}:6443", hosts[0]);
    for (number, ..) in servers {
        machines.cut_power(number);
    }
    let starts = servers.map(|(number, _, host)| {
        machines.boot(number).unwrap();
        readdress(machines, number, host);
        let hint: &[&str] = if number == 1 { &[] } else { &["--join", &first] };
        let mut command = machines.cox(number, &[&["server", "--detach"], hint].concat()).unwrap();
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    });
    for start in starts {
        let output = start.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    let kubectl = machines.kubectl().unwrap();
    for (_, name, host) in servers {
        wait_node_at(&kubectl, name, &format!("172.31.99.{host}"));
    }
    assert_eq!(node_names(&kubectl), "m1 m2 m3");
}
