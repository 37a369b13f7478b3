//! etcd's clients for other languages: `cox store` and a real etcd tell them the same, word for word.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use testkit::Service;
use testkit::net::run;

use crate::etcdctl::both;
use crate::service::{Authority, COX, etcdctl, free_port, wait_healthy};

const TOOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/tools");

/// Fails at the first line where the two differ.
fn same([ours, theirs]: [String; 2]) {
    for (line, (ours, theirs)) in ours.lines().zip(theirs.lines()).enumerate() {
        assert_eq!(ours, theirs, "line {line}: ours, etcd's");
    }
    assert_eq!(ours.lines().count(), theirs.lines().count());
}

#[test]
#[ignore = "needs etcd, python-etcd"]
fn pythons_client_is_told_the_same() {
    let dir = tempfile::tempdir().unwrap();
    let told = both(dir.path()).map(|side| {
        let mut python = Command::new("python3");
        python.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/python/etcd.py")).arg(&side.endpoint);
        run(python.env("PYTHONPATH", format!("{TOOLS}/python-etcd"))).unwrap()
    });
    assert!(told[0].contains("disarmed -> [1] 0"), "{}", told[0]);
    same(told);
}

/// A store that asks for certificates: the flags are the same for both.
fn secure(mut command: Command, dir: &Path, name: &str, authority: &Authority) -> (String, Service) {
    let (server, client) = (authority.pair("server"), authority.pair("client"));
    let endpoint = format!("https://127.0.0.1:{}", free_port());
    command.args(["--listen-client-urls", &endpoint, "--advertise-client-urls", &endpoint, "--client-cert-auth"]);
    command.arg("--data-dir").arg(dir.join(name)).arg("--trusted-ca-file").arg(&authority.file);
    command.arg("--cert-file").arg(&server.certificate).arg("--key-file").arg(&server.key);
    let log = dir.join(format!("{name}.log"));
    let service = Service::start(&mut command, &log).unwrap();
    let health = || {
        let mut command = etcdctl(&endpoint);
        command.arg("--cacert").arg(&authority.file).arg("--cert").arg(&client.certificate);
        command.arg("--key").arg(&client.key).args(["endpoint", "health"]);
        command
    };
    wait_healthy(health, &log);
    (endpoint, service)
}

/// The workspace's build leaves this program out, because it needs `protoc`.
fn build_rust_client() -> PathBuf {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("etcd-client");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--locked", "--jobs=1", "--package=etcd-rust-client", "--features=etcd-client"]);
    run(cargo.arg("--target-dir").arg(&target)).unwrap();
    target.join("debug/etcd-rust-client")
}

#[test]
#[ignore = "long; needs etcd, openssl, protoc"]
fn rusts_client_is_told_the_same_with_and_without_tls() {
    let program = build_rust_client();
    let dir = tempfile::tempdir().unwrap();
    let told =
        both(dir.path()).map(|side| run(Command::new(&program).arg(format!("http://{}", side.endpoint))).unwrap());
    assert!(told[0].contains("enable -> AuthEnableResponse"), "{}", told[0]);
    same(told);

    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ca");
    let client = authority.pair("ann");
    let mut ours = Command::new(COX);
    ours.arg("store");
    let peer = format!("http://127.0.0.1:{}", free_port());
    let mut theirs = Command::new("etcd");
    theirs.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    theirs.args(["--initial-cluster", &format!("default={peer}")]);
    let told = [(ours, "cox"), (theirs, "etcd")].map(|(command, name)| {
        let (endpoint, _service) = secure(command, dir.path(), name, &authority);
        let mut program = Command::new(&program);
        program.arg(endpoint).arg(&authority.file).arg(&client.certificate).arg(&client.key).stderr(Stdio::inherit());
        run(&mut program).unwrap()
    });
    same(told);
}
