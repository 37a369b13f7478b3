//! `cox deploy` from a workstation gets the same results through every server, whichever of them leads.

use std::fs;

use testkit::images;
use testkit::net::run;

use super::{Site, assert_has};
use crate::COX;

#[test]
#[ignore = "long; needs root, 3 nodes, git, openssl, python3"]
fn every_server_reports_a_failed_step_and_a_refused_build() {
    let site = Site::with_nodes(3, &images::shell().unwrap());
    site.repository.write("Dockerfile", "FROM shell:dev\nRUN exit 3\n").unwrap();
    let deploy = |number: usize| {
        let (machine, kubeconfig) = (site.machines.machine(number), site.file("workstation"));
        // Nothing leads from a copy to the node's data directory.
        fs::copy(machine.data().join("kubeconfig"), &kubeconfig).unwrap();
        let mut command = machine.command("timeout").unwrap();
        command.args(["120", COX, "deploy", "--kubeconfig", &kubeconfig]).arg(&site.repository.dir);
        format!("{:#}", run(&mut command).unwrap_err())
    };
    for number in 1..=3 {
        assert_has(&deploy(number), &[&format!("to node m{number}"), "build failed: Dockerfile:2: RUN exit 3"]);
    }
    site.cox(&["create", "quota", "none", "--hard=pods=0"]);
    site.kubectl().wait(&["quota", "none"], "to be counted", |it| it["status"]["used"]["pods"] == "0").unwrap();
    for number in 1..=3 {
        assert_has(&deploy(number), &["build failed: ", "exceeded quota: none"]);
    }
}
