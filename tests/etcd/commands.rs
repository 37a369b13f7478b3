//! etcdctl's commands that go on until they are ended, and those that look at a store as a whole.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Stdio};
use std::sync::mpsc::Receiver;

use testkit::wait_for;

use crate::etcdctl::{Side, both, compare};
use crate::service::{PATIENCE, etcdctl};

/// A command that goes on, and the lines that it says.
struct Running {
    child: Child,
    lines: Receiver<String>,
}

impl Running {
    fn start(side: &Side, line: &str, input: &str) -> Running {
        let mut command = etcdctl(&side.endpoint);
        command.args(line.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().unwrap();
        // Its input stays open: etcdctl ends with it.
        child.stdin.as_mut().unwrap().write_all(input.as_bytes()).unwrap();
        let (send, lines) = std::sync::mpsc::channel();
        let out = BufReader::new(child.stdout.take().unwrap());
        std::thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|line| send.send(line)));
        Running { child, lines }
    }

    fn hear(&self, count: usize) -> Vec<String> {
        (0..count).map(|_| self.lines.recv_timeout(PATIENCE).expect("another line")).collect()
    }

    /// Ends it as a terminal does, so that it gives back what it holds.
    fn interrupt(mut self) {
        testkit::net::run(std::process::Command::new("kill").args(["-INT", &self.child.id().to_string()])).unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
#[ignore = "needs etcd"]
fn watches_and_transactions_are_typed_in() {
    let dir = tempfile::tempdir().unwrap();
    let sides = both(dir.path());
    compare(&sides, &["txn", "-i"], "version(\"a\") = \"0\"\n\nput w/1 a\nput w/2 b\n\nget a\n\n");
    let typed = "watch w/1 --rev 1\nwatch --prefix w/ --rev 1 --prev-kv\n";
    let told = sides.each_ref().map(|side| {
        // Two watches take turns as they like.
        let mut past = Running::start(side, "watch -i", typed).hear(9);
        past.sort();
        past
    });
    assert_eq!(told[0], told[1], "ours, etcd's");
    let executed = sides.each_ref().map(|side| Running::start(side, "watch w/2 --rev 1 -- echo heard", "").hear(4));
    assert_eq!(executed[0], executed[1], "ours, etcd's");
    assert_eq!(executed[0][3], "heard");
}

#[test]
#[ignore = "needs etcd, procps"]
fn candidates_take_turns() {
    let dir = tempfile::tempdir().unwrap();
    let sides = both(dir.path());
    for side in &sides {
        let first = Running::start(side, "elect seat one", "");
        let won = first.hear(2);
        assert!(won[0].starts_with("seat/") && won[1] == "one", "{won:?}");
        let listener = Running::start(side, "elect -l seat", "");
        assert_eq!(listener.hear(2), won);
        let second = Running::start(side, "elect seat two", "");
        wait_for("the second to stand in line", PATIENCE, || {
            Ok((side.ask(&["get", "--prefix", "seat/", "--keys-only"], "").matches("seat/").count() == 2).then_some(()))
        })
        .unwrap();
        first.interrupt();
        let next = second.hear(2);
        assert_eq!(next[1], "two");
        assert_eq!(listener.hear(2), next);
        let lock = Running::start(side, "lock door", "");
        assert!(lock.hear(1)[0].starts_with("door/"));
        lock.interrupt();
    }
    compare(&sides, &["get", "--prefix", "door/"], "");
}

#[test]
#[ignore = "needs etcd"]
fn leases_are_kept_alive() {
    let dir = tempfile::tempdir().unwrap();
    for side in &both(dir.path()) {
        let granted = side.ask(&["lease", "grant", "5"], "");
        let lease = granted.split(' ').nth(1).unwrap();
        let kept = Running::start(side, &format!("lease keep-alive {lease}"), "").hear(5);
        // Five answers take longer than the lease would have lived.
        assert!(kept.iter().all(|line| *line == format!("lease {lease} keepalived with TTL(5)")), "{kept:?}");
    }
}

/// Keys go from ours to etcd and from etcd to ours.
#[test]
#[ignore = "needs etcd"]
fn a_store_mirrors_the_other() {
    let dir = tempfile::tempdir().unwrap();
    let sides = both(dir.path());
    for (from, to, prefix) in [(&sides[0], &sides[1], "ours/"), (&sides[1], &sides[0], "etcds/")] {
        let key = |name: &str| format!("{prefix}{name}");
        from.ask(&["put", &key("old"), "1"], "");
        from.ask(&["put", &key("gone"), "1"], "");
        let _mirror = Running::start(from, &format!("make-mirror --prefix {prefix} {}", to.endpoint), "");
        let arrives = |expected: &str| {
            wait_for(expected, PATIENCE, || Ok((to.ask(&["get", "--prefix", prefix], "") == expected).then_some(())))
        };
        arrives(&from.ask(&["get", "--prefix", prefix], "")).unwrap();
        from.ask(&["put", &key("new"), "2"], "");
        from.ask(&["del", &key("gone")], "");
        arrives(&from.ask(&["get", "--prefix", prefix], "")).unwrap();
    }
}

/// `check perf` measures for a minute, and says more of the machine than of the store.
#[test]
#[ignore = "long; needs etcd"]
fn a_store_is_checked_for_its_size() {
    let dir = tempfile::tempdir().unwrap();
    for side in &both(dir.path()) {
        let said = side.ask(&["check", "datascale"], "");
        assert!(said.contains("PASS: Approximate system memory used") && said.ends_with("(exit Some(0))"), "{said}");
        assert_eq!(side.ask(&["get", "--prefix", "", "--keys-only"], ""), "\n(exit Some(0))");
        let table = side.ask(&["endpoint", "status", "-w", "table"], "");
        assert!(table.contains("| ENDPOINT |") && table.contains(" true |"), "{table}");
    }
}
