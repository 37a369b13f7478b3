//! Finds join tokens and the sudo password in command lines, logs, settings and output.

use std::process::Command;

use testkit::hosts::{Hosts, PASSWORD};
use testkit::net::run;

use crate::support::write;

const COMMANDS: &str = "/var/log/commands.txt";

/// Makes the hosts and the workstation log all command lines.
pub fn record_commands(hosts: &Hosts) {
    let library = hosts.shared().join("record_commands.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/setup/record_commands.c");
    run(Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&library)).unwrap();
    let script = format!("install -m 666 /dev/null {COMMANDS}; echo {} >/etc/ld.so.preload", library.display());
    for number in 1..=hosts.workstation() {
        hosts.sh(number, &script).unwrap();
    }
}

/// The lines that have a secret, of a machine's logs, its settings, and the files that the user keeps.
fn leaks(hosts: &Hosts, number: usize) -> String {
    // Quoting would change the password, but not its words.
    let password = PASSWORD.split(|c: char| !c.is_alphabetic()).filter(|word| !word.is_empty());
    let pattern = format!(r"\b[a-z0-9]{{6}}\.[a-z0-9]{{16}}|{}", password.collect::<Vec<_>>().join(".*"));
    let places = ["/var/log", "/etc/cox", "/tmp", "/home/ubuntu/cluster.yaml", "/home/ubuntu/output"];
    let found = Command::new("grep").args(["-rsaE", &pattern]).args(places.map(|it| hosts.file(number, it))).output();
    String::from_utf8_lossy(&found.unwrap().stdout).into_owned()
}

/// Asserts that no secret has leaked since [`record_commands`], nor into `output`. The first host must be a server.
pub fn assert_none_leaked(hosts: &Hosts, output: &str) {
    write(hosts, "output", output);
    for number in 1..=hosts.workstation() {
        assert_eq!(leaks(hosts, number), "", "on m{number}");
    }
    let commands = |number| std::fs::read_to_string(hosts.file(number, COMMANDS)).unwrap();
    assert!(commands(1).contains("cox token create") && commands(hosts.workstation()).contains("ssh "));
    hosts.sh(1, "/bin/true $(cox token create)").unwrap();
    assert!(leaks(hosts, 1).contains("/bin/true"), "the search does not find a real token");
}
