//! A start reports that the kernel refuses the node's nftables rules, and the node recovers without a restart.

use std::io::Write as _;
use std::process::Stdio;

use testkit::{Machines, systemd};

use crate::support::{COX, assert_contains, cox, eventually, output};

const SERVICES: &str = "cannot set up Services on this node: nf_tables refused";
const DNS: &str = "cannot write the nftables rules that keep DNS lookups on this node";

#[test]
#[ignore = "needs root, 1 node, nft"]
fn a_start_reports_refused_rules_and_the_node_retries_them() {
    let machines = Machines::new(COX, 1).unwrap();
    let machine = machines.machine(1);
    systemd::simulate(machine).unwrap();
    let shell = |script: &str, succeeds: bool| {
        let script = format!("PATH={}:$PATH; {script} 2>&1", systemd::PROGRAMS);
        let done = machine.command("sh").unwrap().args(["-ec", &script]).output().unwrap();
        let text = String::from_utf8(done.stdout).unwrap();
        assert_eq!(done.status.success(), succeeds, "{script}: {text}");
        text
    };
    assert!(!cox(&machines, 1, "up --detach").contains("Services"));
    let tables = || output(machine.command("nft").unwrap().args(["list", "tables"]), true);
    eventually("DNS has its table", || tables().contains("-dns\n"));
    let table = tables().lines().find_map(|line| line.strip_suffix("-dns")).unwrap().to_owned();
    cox(&machines, 1, "down");

    // The kernel refuses changes to a table that another process owns, as it refuses rules whose module is missing.
    let mut nft = machine.command("nft").unwrap();
    let mut owner = nft.arg("--interactive").stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let take = format!("delete {table}; add {table} {{ flags owner; }}; add {table}-dns {{ flags owner; }}");
    writeln!(owner.stdin.as_ref().unwrap(), "{take}").unwrap();
    eventually("nft owns the tables", || tables().contains("-dns\n"));

    let data = machine.data();
    let flags = format!("--data-dir {} --kubelet-arg resolv-conf=/dev/null", data.display());
    let installed = shell(&format!("{COX} install up {flags}"), false);
    for part in ["error: the service is running, but", SERVICES, "warning: cannot read /dev/null"] {
        assert_contains(&installed, part);
    }
    // The stand-in for systemd runs `cox up --detach`.
    assert_contains(&shell("journalctl", true), &format!("warning: {SERVICES}"));
    let reported = || {
        let status = cox(&machines, 1, "status");
        [SERVICES, DNS].map(|problem| status.contains(problem))
    };
    eventually("`cox status` shows both problems", || reported() == [true, true]);

    // This closes its input, so it exits.
    owner.wait().unwrap();
    eventually("both problems end", || reported() == [false, false]);
    assert_contains(&shell(&format!("nft list {table}-dns"), true), "dnat");
}
