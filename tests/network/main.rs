//! End-to-end tests of cloud networks, address ranges, ports, DNS, CNI plugins, certificate names and external etcd.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::disallowed_methods)]

mod api_address;
mod chained_plugins;
mod cloud;
mod custom_dns;
mod external_etcd;
mod ipv6;
mod plugin;
mod ports;
mod ranges;

use testkit::Machines;
use testkit::net::run;

const COX: &str = env!("CARGO_BIN_EXE_cox");

/// Runs `cox LINE` on a machine and returns its output.
#[track_caller]
fn cox(machines: &Machines, number: usize, line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    run(&mut machines.cox(number, &words).unwrap()).unwrap()
}

/// Runs `cox LINE`, which must fail with `reason` in its error message.
#[track_caller]
fn refused(machines: &Machines, number: usize, line: &str, reason: &str) {
    let words: Vec<&str> = line.split_whitespace().collect();
    // A missing address or interface is refused only after this timeout.
    let output = machines.cox(number, &words).unwrap().env("COX_READY_TIMEOUT", "1s").output().unwrap();
    assert!(!output.status.success(), "`cox {line}` succeeded");
    assert_contains(&String::from_utf8_lossy(&output.stderr), reason);
}

#[track_caller]
fn shell(machines: &Machines, number: usize, script: &str) -> String {
    run(machines.machine(number).command("sh").unwrap().args(["-ec", script])).unwrap()
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "expected {part:?} in:\n{text}");
}
