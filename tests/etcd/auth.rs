//! Users and roles: etcdctl with wrong, missing and right credentials, against `cox store` and a real etcd.

use std::path::Path;
use std::process::{Command, Stdio};

use testkit::Service;

use crate::etcdctl::{Side, both, compare, watch};
use crate::service::{Authority, COX, cox_store, etcdctl, free_port, wait_healthy};

/// Before anybody is asked who they are.
const PREPARE: &[&str] = &[
    "put a 1",
    "put w/0 1",
    "auth enable",
    "user list",
    "user add root:secret",
    "user add root:secret",
    "user add ann:pass",
    "user add bob:pass",
    "user add cert --no-password",
    "user add :pass",
    "role add reader",
    "role add reader",
    "role add writer",
    "role add ",
    "role grant-permission reader read a b",
    "role grant-permission reader read c",
    "role grant-permission writer readwrite w/ --prefix",
    "role grant-permission writer write x --from-key",
    "role grant-permission none read a",
    "role grant-permission reader sing a",
    "role get reader",
    "role get writer",
    "role get none",
    "role list",
    "user grant-role ann reader",
    "user grant-role ann reader",
    "user grant-role ann none",
    "user grant-role none reader",
    "user grant-role bob writer",
    "user get ann",
    "user get ann --detail",
    "user get none",
    "user list",
    "user list -w json",
    "role list -w json",
    "role get writer -w json",
    "get a --user ann:pass",
    "auth enable",
];

const ENABLED: &[&str] = &[
    "auth enable",
    "get a",
    "put a 1",
    "del a",
    "watch a",
    "user list",
    "role get reader",
    "get a --user ann:wrong",
    "get a --user none:wrong",
    "get a --user cert:wrong",
    "get a --user ann:pass",
    "get a b --user ann:pass -w json",
    "get a z --user ann:pass",
    "get c --user ann:pass",
    "get a --user bob:pass",
    "get --prefix a --user ann:pass",
    "get --from-key a --user ann:pass",
    "get --prefix w/ --user bob:pass",
    "get b a --user ann:pass",
    "put a 2 --user ann:pass",
    "put w/1 2 --user bob:pass",
    "put w/1 3 --prev-kv --user bob:pass",
    "put x 3 --user bob:pass",
    "put x 3 --prev-kv --user bob:pass",
    "put y 3 --user bob:pass -w json",
    "put v 3 --user bob:pass",
    "put a 3 --user root:secret",
    "del w/1 --prev-kv --user bob:pass",
    "del x --prev-kv --user bob:pass",
    "del x --user bob:pass",
    "del a --user bob:pass",
    "watch c --user bob:pass",
    "watch a z --user ann:pass",
    "user list --user ann:pass",
    "user list --user root:secret",
    "user get ann --user ann:pass",
    "user get bob --user ann:pass",
    "user get ann --detail --user ann:pass",
    "role get reader --user ann:pass",
    "role get writer --user ann:pass",
    "role list --user ann:pass",
    "role add more --user ann:pass",
    "role add more --user root:secret",
    "role grant-permission more read a --user ann:pass",
    "role revoke-permission reader a b --user root:secret",
    "role revoke-permission reader a b --user root:secret",
    "role revoke-permission reader c --user ann:pass",
    "role revoke-permission none c --user root:secret",
    "role revoke-permission writer x --from-key --user root:secret",
    "put y 3 --user bob:pass",
    "get a --user ann:pass",
    "get c --user ann:pass",
    "user revoke-role ann reader --user root:secret",
    "user revoke-role ann reader --user root:secret",
    "user revoke-role none reader --user root:secret",
    "user revoke-role root root --user root:secret",
    "user delete root --user root:secret",
    "user delete none --user root:secret",
    "role delete root --user root:secret",
    "role delete none --user root:secret",
    "role delete writer --user root:secret",
    "user get bob --user root:secret",
    "put w/1 2 --user bob:pass",
    "user delete bob --user root:secret",
    "put w/1 2 --user bob:pass",
    "user grant-role ann root --user root:secret",
    "user list --user ann:pass",
    "compact 2 --user root:secret",
    "auth disable",
    "auth disable --user root:secret",
    "auth disable",
    "get a",
    "role delete root",
    "user delete root",
    "auth enable",
];

fn compare_all(sides: &[Side; 2], lines: &[&str]) {
    for line in lines {
        compare(sides, &line.split(' ').collect::<Vec<_>>(), "");
    }
}

#[test]
#[ignore = "needs etcd"]
fn everybody_is_told_what_etcd_tells_them() {
    let dir = tempfile::tempdir().unwrap();
    let sides = both(dir.path());
    compare_all(&sides, PREPARE);
    compare_all(&sides, ENABLED);
}

/// Two users beside root: ann reads a to b, bob writes behind w/.
const USERS: &[&str] = &[
    "user add root:secret",
    "user add ann:pass",
    "user add bob:pass",
    "role add reader",
    "role add writer",
    "role grant-permission reader read a b",
    "role grant-permission writer readwrite w/ --prefix",
    "user grant-role ann reader",
    "user grant-role bob writer",
    "auth enable",
];

/// Comparisons, success, failure; and who asks.
const TXNS: &[(&str, &str)] = &[
    ("ann:pass", "version(\"a\") = \"0\"\n\nget a\n\nget a1\n\n"),
    ("ann:pass", "version(\"a\") = \"0\"\n\nget a\n\nget b\n\n"),
    ("ann:pass", "version(\"w/1\") = \"0\"\n\nget a\n\n\n"),
    ("bob:pass", "version(\"w/1\") = \"0\"\n\nput w/1 1\ndel w/2\n\nget w/1\n\n"),
    ("bob:pass", "\nput w/1 1\nput a 1\n\n\n"),
    ("bob:pass", "\nput --prev-kv w/1 2\n\n\n"),
    ("root:secret", "\nput a 1\n\n\n"),
];

#[test]
#[ignore = "needs etcd"]
fn transactions_leases_and_passwords() {
    let dir = tempfile::tempdir().unwrap();
    let sides = both(dir.path());
    compare_all(&sides, USERS);
    for (user, txn) in TXNS {
        compare(&sides, &["txn", "--user", user, "-w", "json"], txn);
    }
    compare(&sides, &["txn"], "\nget a\n\n\n");

    let leased = sides.each_ref().map(|side| {
        let granted = side.ask(&["lease", "grant", "600", "--user", "ann:pass"], "");
        let lease = granted.split(' ').nth(1).unwrap().to_owned();
        let said = [
            &["put", "w/9", "1", "--lease", &lease, "--user", "bob:pass"][..],
            &["put", "w/8", "1", "--lease", &lease, "--user", "bob:pass"],
            &["put", "a", "1", "--lease", &lease, "--user", "root:secret"],
            &["put", "w/7", "1", "--lease", &lease, "--user", "bob:pass"],
            &["lease", "revoke", &lease, "--user", "ann:pass"],
            &["lease", "revoke", &lease, "--user", "bob:pass"],
            &["lease", "revoke", &lease, "--user", "root:secret"],
            &["get", "w/9", "--user", "bob:pass"],
        ];
        said.map(|words| side.ask(words, "").replace(&lease, "LEASE"))
    });
    assert_eq!(leased[0], leased[1]);
    assert!(leased[0][3].contains("permission denied"), "{leased:?}");

    let root = ["--interactive=false", "--user", "root:secret"];
    compare(&sides, &[&["user", "passwd", "ann"], &root[..]].concat(), "changed\n");
    compare(&sides, &[&["user", "add", "carl"], &root[..]].concat(), "pass\n");
    for user in ["ann:pass", "ann:changed", "carl:pass"] {
        compare(&sides, &["get", "a", "--user", user], "");
    }
    let seen = sides.each_ref().map(|side| {
        watch(side, &["--user", "bob:pass", "--prefix", "w/"], 3, || {
            // It may begin only after the first of them.
            for _ in 0..20 {
                side.ask(&["put", "w/seen", "x", "--user", "bob:pass"], "");
            }
        })
    });
    assert_eq!(seen[0], seen[1]);
}

/// What etcd asks for since its 3.4 that Debian has, or has had since.
#[test]
#[ignore = "needs etcd"]
fn what_is_newer_than_debians_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let side = Side::start(cox_store, dir.path(), "cox");
    for line in USERS {
        side.ask(&line.split(' ').collect::<Vec<_>>(), "");
    }
    let (unknown, denied) = ("user name is empty", "permission denied");
    let table = [
        ("member list", unknown),
        ("member list --user ann:pass", "default"),
        ("lease grant 60", unknown),
        ("alarm list", unknown),
        ("compact 2 --user ann:pass", denied),
        ("defrag --user ann:pass", denied),
        ("endpoint hashkv --user ann:pass", denied),
        ("role grant-permission reader read b a --user root:secret", "invalid auth management"),
    ];
    for (line, expected) in table {
        let said = side.ask(&line.split(' ').collect::<Vec<_>>(), "");
        assert!(said.contains(expected), "{line}: {said}");
    }
    let granted = side.ask(&["lease", "grant", "600", "--user", "ann:pass"], "");
    let lease = granted.split(' ').nth(1).unwrap();
    side.ask(&["put", "w/1", "1", "--lease", lease, "--user", "bob:pass"], "");
    let keys = |user: &str| side.ask(&["lease", "timetolive", lease, "--keys", "--user", user], "");
    assert!(keys("ann:pass").contains(denied) && keys("bob:pass").contains("attached keys([w/1])"));
    let file = dir.path().join("saved");
    let save = |user: &str| side.ask(&["snapshot", "save", file.to_str().unwrap(), "--user", user], "");
    assert!(save("ann:pass").contains(denied));
    // Without credentials etcdctl calls no server healthy that asks for them: the restored one begins without.
    side.ask(&["auth", "disable", "--user", "root:secret"], "");
    assert!(save("root:secret").contains("saved"));
    let restored = dir.path().join("restored");
    let restore = Command::new(COX).args(["snapshot", "restore"]).arg(&file).arg("--data-dir").arg(&restored).status();
    assert!(restore.unwrap().success());
    let side = Side::start(cox_store, dir.path(), "restored");
    assert!(side.ask(&["auth", "enable"], "").contains("Authentication Enabled"));
    assert!(side.ask(&["get", "a"], "").contains(unknown));
    assert!(side.ask(&["user", "list", "--user", "root:secret"], "").starts_with("ann\nbob\nroot\n"));
    assert!(side.ask(&["get", "w/1", "--user", "ann:pass"], "").contains(denied));
}

/// `cox store` with certificates, and tokens that are signed.
fn secure(dir: &Path, authority: &Authority, endpoint: &str, options: &[&str]) -> Command {
    let server = authority.pair("server");
    let mut command = Command::new(COX);
    command.args(["store", "--client-cert-auth", "--listen-client-urls", endpoint]).args(options);
    command.arg("--data-dir").arg(dir.join("data")).arg("--trusted-ca-file").arg(&authority.file);
    command.arg("--cert-file").arg(&server.certificate).arg("--key-file").arg(&server.key);
    command
}

#[test]
#[ignore = "needs etcd"]
fn certificates_name_users_and_tokens_are_signed() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ca");
    let (ann, log) = (authority.pair("ann"), dir.path().join("log"));
    let endpoint = format!("https://127.0.0.1:{}", free_port());
    let token = format!("jwt,sign-method=ES256,priv-key={},ttl=10m", ann.key.display());
    let mut command = secure(dir.path(), &authority, &endpoint, &["--auth-token", &token]);
    let _service = Service::start(&mut command, &log).unwrap();
    let ask = |line: &str| {
        let mut command = etcdctl(&endpoint);
        command.arg("--cacert").arg(&authority.file).arg("--cert").arg(&ann.certificate).arg("--key").arg(&ann.key);
        command.args(line.split(' ')).stdin(Stdio::null());
        command
    };
    wait_healthy(|| ask("endpoint health"), &log);
    for line in USERS {
        assert!(ask(line).output().unwrap().status.success(), "{line}");
    }
    for (line, allowed) in [
        ("get a", true),
        ("get w/1", false),
        ("get w/1 --user bob:pass", true),
        ("put a 1", false),
        ("put a 1 --user root:secret", true),
    ] {
        let output = ask(line).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(
            (output.status.success(), said.contains("permission denied")),
            (allowed, !allowed),
            "{line}: {said}"
        );
    }
}
