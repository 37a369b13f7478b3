//! Runs `cox cluster` on the workstation, and observes the hosts.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use testkit::hosts::{Hosts, ip};
use testkit::kubectl::{PATIENCE as TIMEOUT, condition};
use testkit::net::run;
use testkit::{Kubectl, wait_for};

pub const COX: &str = env!("CARGO_BIN_EXE_cox");

/// `cox cluster LINE` on the workstation, with both outputs on standard output. It writes its process ID to `~/pid`.
pub fn command(hosts: &Hosts, line: &str) -> Command {
    eprintln!("$ cox cluster {line}");
    let mut command = hosts.as_user("sh").unwrap();
    command.args(["-c", &format!("echo $$ >pid; exec {}/cox cluster {line} 2>&1", hosts.shared().display())]);
    command
}

#[track_caller]
pub fn succeeds(hosts: &Hosts, line: &str) -> String {
    let output = run(&mut command(hosts, line)).unwrap();
    eprint!("{output}");
    output
}

#[track_caller]
pub fn fails(hosts: &Hosts, line: &str, expected: &[&str]) -> String {
    let output = command(hosts, line).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    eprint!("{text}");
    assert!(!output.status.success() && expected.iter().all(|part| text.contains(part)), "expected {expected:?}");
    text
}

/// Kills the command once it has printed `progress`, and `until` holds.
#[track_caller]
pub fn interrupt(hosts: &Hosts, line: &str, progress: &str, until: impl Fn() -> bool) {
    let mut child = command(hosts, line).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    if lines.inspect(|line| eprintln!("{line}")).any(|line| line.contains(progress)) {
        wait_for("the moment to interrupt", TIMEOUT, || Ok(until().then_some(()))).unwrap();
        hosts.sh(hosts.workstation(), "kill -9 $(cat /home/ubuntu/pid)").unwrap();
    }
    assert!(!matches!(child.wait().unwrap().code(), Some(0 | 1)), "the command ended by itself");
}

/// The addresses of these hosts, separated by commas.
pub fn addresses(numbers: &[usize]) -> String {
    numbers.iter().copied().map(ip).collect::<Vec<_>>().join(",")
}

/// Reads a file in the workstation user's home directory.
pub fn read(hosts: &Hosts, name: &str) -> String {
    std::fs::read_to_string(hosts.home().join(name)).unwrap()
}

/// Writes a file in the home directory, as the workstation's user.
pub fn write(hosts: &Hosts, name: &str, text: &str) {
    let path = hosts.home().join(name);
    let create = r#"umask 077; mkdir -p "$(dirname "$0")"; : >"$0""#;
    run(hosts.as_user("sh").unwrap().args(["-ec", create, name])).unwrap();
    std::fs::write(path, text).unwrap();
}

/// Asserts that `text` has these parts in this order.
#[track_caller]
pub fn assert_in_order(text: &str, parts: &[&str]) {
    let rest = parts.iter().try_fold(text, |rest, part| Some(rest.split_once(part)?.1));
    assert!(rest.is_some(), "expected {parts:?} in:\n{text}");
}

/// Asserts that the cluster has exactly these nodes, and that they take Pods now.
#[track_caller]
pub fn assert_nodes(kubectl: &Kubectl, names: &[&str]) {
    let list = kubectl.get(&["nodes"]).unwrap();
    let nodes = list["items"].as_array().unwrap();
    assert_eq!(nodes.iter().map(|node| node["metadata"]["name"].as_str().unwrap()).collect::<Vec<_>>(), names);
    for node in nodes {
        assert!(condition(node, "Ready") == Some("True") && node["spec"]["unschedulable"] != true, "{node}");
    }
}

/// Asserts that the commands for a host's own cluster tell a user without a kubeconfig to use sudo.
#[track_caller]
pub fn assert_needs_root(hosts: &Hosts, number: usize) {
    let as_guest = "setpriv --reuid=guest --regid=guest --clear-groups env --chdir=/ HOME=/home/guest";
    for line in ["status", "token list", "member list", "certificates", "backup list", "snapshot save /tmp/file"] {
        let output = hosts.sh(number, &format!("! {as_guest} cox {line} 2>&1")).unwrap();
        assert!(output.contains("needs root") && output.contains("sudo cox"), "{line}: {output}");
    }
}

/// What a change to a host would show in: its service's process and history, and its files outside the data directory.
fn snapshot(hosts: &Hosts, number: usize) -> String {
    let list = r"find etc usr opt home root tmp var/tmp ! -type d -printf '%p %T@\n' | sort; ls var/lib";
    let files = run(Command::new("sh").args(["-ec", list]).current_dir(hosts.file(number, "/"))).unwrap();
    let process = hosts.sh(number, "systemctl show --property=MainPID cox").unwrap();
    format!("{files}{process}{}", hosts.systemctl_calls(number).join(" "))
}

/// Asserts that `action` changes none of these hosts.
#[track_caller]
pub fn unchanged<T>(hosts: &Hosts, numbers: &[usize], action: impl FnOnce() -> T) -> T {
    let before: Vec<String> = numbers.iter().map(|number| snapshot(hosts, *number)).collect();
    let result = action();
    for (number, before) in numbers.iter().zip(before) {
        assert_eq!(snapshot(hosts, *number), before, "m{number} has changed");
    }
    result
}

/// Asserts that the command fails with these messages, changes no host, and says so. All hosts must be on.
#[track_caller]
pub fn refuses(hosts: &Hosts, line: &str, expected: &[&str]) -> String {
    let all: Vec<usize> = (1..hosts.workstation()).collect();
    unchanged(hosts, &all, || fails(hosts, line, &[expected, &["nothing was changed"]].concat()))
}

/// Makes a host's firewall reject the incoming packets that match one of these nftables expressions.
pub fn block(hosts: &Hosts, number: usize, matches: &[&str]) {
    let rules: String = matches.iter().map(|packets| format!("{packets} reject; ")).collect();
    let table = format!("table ip test {{ chain input {{ type filter hook input priority 0; {rules}}}; }}");
    run(hosts.command(number, "nft").unwrap().arg(table)).unwrap();
}
