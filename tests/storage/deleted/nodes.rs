//! Deleted volumes on an agent: while it is down, after power cuts, and after a restore of the cluster.

use testkit::kubectl::{PATIENCE as TIMEOUT, condition};
use testkit::net::run;
use testkit::{Machines, images, wait_for};

use super::User;
use crate::COX;

fn start_agent(machines: &Machines) {
    let token = run(&mut machines.cox(1, &["token", "create"]).unwrap()).unwrap();
    let url = format!("https://{}:6443", machines.machine(1).ip);
    run(&mut machines.cox(2, &["agent", "--server", &url, "--token", token.trim(), "--detach"]).unwrap()).unwrap();
}

/// Runs steps as a user of the server.
fn on(machines: &Machines, steps: impl FnOnce(&User<'_>)) {
    let (kubectl, cox) = (machines.kubectl().unwrap(), |words: &[&str]| machines.cox(1, words).unwrap());
    steps(&User { kubectl: &kubectl, cox: &cox, namespace: "default" });
}

#[test]
#[ignore = "needs root, 2 nodes"]
fn files_outlast_a_node_that_is_down_and_a_restore_of_the_cluster() {
    let mut machines = Machines::new(COX, 2).unwrap();
    let server = |machines: &Machines, words: &[&str]| run(&mut machines.cox(1, words).unwrap()).unwrap();
    server(&machines, &["server", "--detach"]);
    start_agent(&machines);
    let [archive, backup] = ["shell.tar", "backup"].map(|name| machines.home().join(name).display().to_string());
    images::shell().unwrap().write(archive.as_ref()).unwrap();
    server(&machines, &["image", "load", &archive]);
    let mut idle = String::new();
    on(&machines, |user| {
        user.kubectl("cordon m1");
        for claim in ["before", "during", "idle"] {
            idle = user.fill(claim, "local-path");
            user.kubectl(&format!("delete pod/{claim}"));
        }
        user.delete("before");
    });

    machines.cut_power(2);
    on(&machines, |user| {
        user.wait("node/m2", "its failure", |node| condition(node, "Ready") != Some("True"));
        user.kubectl("delete pvc/during");
        user.run("volume list", true, &["default/during m2 - Deleting", "do not respond, and may hold"]);
        user.run("undo pvc/before", false, &["a node that does not respond: m2"]);
        user.run("undo pvc/during", false, &["gets them by itself when the node returns"]);
    });
    // The request also outlasts the leader.
    machines.cut_power(1);
    (1..=2).for_each(|number| machines.boot(number).unwrap());
    server(&machines, &["server", "--detach"]);
    start_agent(&machines);
    on(&machines, |user| {
        user.assert_files("during");
        user.undo("before");
        user.delete("before");
        let saved = server(&machines, &["backup", "save", &backup, "--all-volumes"]);
        assert!(saved.contains("2 volumes"), "{saved}");
        user.delete("idle");
    });

    server(&machines, &["down"]);
    server(&machines, &["backup", "restore", &backup, "--yes"]);
    server(&machines, &["server", "--detach"]);
    let file = machines.machine(2).data().join("storage").join(idle).join("file");
    wait_for("the files to return without a Pod", TIMEOUT, || Ok(file.exists().then_some(()))).unwrap();
    on(&machines, |user| user.assert_files("idle"));
}
