//! Clients of a real process over gRPC, which is killed and started again under them: what they were told is given to
//! the checker of histories. The same is asked of ours and of Debian's etcd, which shows that the checker judges as
//! etcd does.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use history::{Keys, Leases};
use recorder::{Load, Recorder, prove};
use store::{Config, Store};
use store_etcd::RemoteConfig;
use store_etcd::server::{Member, Serve, Server};

const KILLS: usize = 3;
/// How long the process lives before and after each, and how much it answers at least.
const LIFE: Duration = Duration::from_millis(1500);
const ANSWERS: u64 = 150;

const DIR: &str = "STORE_HISTORIES_DIR";
const PORT: &str = "STORE_HISTORIES_PORT";

/// Ends its process when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

async fn kill_and_prove(seed: u64, leases: Leases, start: impl Fn(&Path, u16) -> Command) {
    let dir = tempfile::tempdir().unwrap();
    let port = free_port();
    let run = || {
        let mut command = start(dir.path(), port);
        Running(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    };
    let mut running = run();
    let config = RemoteConfig { endpoints: vec![format!("http://127.0.0.1:{port}")], ..Default::default() };
    let recorder = Recorder::start(seed, &config, Load::heavy(leases)).await;
    for _ in 0..KILLS {
        recorder.work(LIFE, ANSWERS).await;
        drop(running);
        recorder.restarts(0);
        running = run();
        recorder.ready(0).await;
        recorder.watch(Keys::one("k01"), 0).await;
    }
    recorder.work(LIFE, ANSWERS).await;
    assert!(prove(&recorder.end().await).unanswered > 0);
    drop(running);
}

fn free_port() -> u16 {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap().port()
}

/// Not a test: our store as a process that can be killed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "manual: the child process of another test"]
async fn child() {
    let (dir, port) = (std::env::var_os(DIR).unwrap(), std::env::var(PORT).unwrap());
    let dir = PathBuf::from(dir);
    let store = Store::open(Config { dir, segment_bytes: 256 << 10, snapshot_bytes: 1 << 20, ..Config::default() });
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port.parse::<u16>().unwrap())).await.unwrap();
    let server = Server::new(store.unwrap(), Member::default(), Default::default()).unwrap();
    server.serve(listener, None, Default::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn our_store_tells_the_truth() {
    let start = |dir: &Path, port: u16| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["child", "--exact", "--ignored"]).env(DIR, dir.join("store")).env(PORT, port.to_string());
        command
    };
    kill_and_prove(1, Leases::Early, start).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long; needs etcd"]
async fn etcd_tells_the_truth() {
    let start = |dir: &Path, port: u16| {
        let (client, peer) = (format!("http://127.0.0.1:{port}"), format!("http://127.0.0.1:{}", free_port()));
        let mut command = Command::new("etcd");
        command.arg("--data-dir").arg(dir.join("etcd"));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &format!("default={peer}")]);
        command
    };
    kill_and_prove(2, Leases::Granted, start).await;
}
