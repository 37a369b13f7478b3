//! Other projects' servers, such as etcd, that run in a network namespace.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use testkit::Network;

/// Where [`Daemon::etcd`] serves clients.
pub const ETCD_URL: &str = "http://127.0.0.1:2379";
const ETCD_PORT: u16 = 2379;
const ETCD_PEER_URL: &str = "http://127.0.0.1:2380";
/// The most that etcd recommends. Its default of 2 GiB is less than `scale` writes.
const ETCD_QUOTA_BYTES: u64 = 8 << 30;
/// How much of the log an error quotes.
const QUOTED_LINES: usize = 5;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A running server, which is killed when this is dropped.
pub struct Daemon {
    child: Child,
    log: PathBuf,
    pub pid: i32,
}

impl Daemon {
    /// Starts `program` in `network`, with `home` as the directory for its log. It may not be ready yet.
    pub fn start(network: &Network, program: &Path, flags: &[String], home: &Path) -> Result<Self> {
        let name = program.file_name().with_context(|| format!("{} is not a file", program.display()))?;
        let log = home.join(name).with_extension("log");
        let file = File::create(&log).with_context(|| format!("create {}", log.display()))?;
        let mut command = network.command(program);
        command.args(flags).stdin(Stdio::null()).stdout(Stdio::null()).stderr(file);
        let child = command.spawn().with_context(|| format!("start {}", program.display()))?;
        Ok(Self { pid: child.id().cast_signed(), child, log })
    }

    /// Starts a single etcd member on [`ETCD_URL`], with its data in `home`, and returns when it listens.
    pub fn etcd(network: &Network, program: &Path, home: &Path) -> Result<Self> {
        let flags = [
            format!("--data-dir={}", home.join("etcd-data").display()),
            format!("--listen-client-urls={ETCD_URL}"),
            format!("--advertise-client-urls={ETCD_URL}"),
            format!("--listen-peer-urls={ETCD_PEER_URL}"),
            format!("--initial-advertise-peer-urls={ETCD_PEER_URL}"),
            format!("--initial-cluster=default={ETCD_PEER_URL}"),
            format!("--quota-backend-bytes={ETCD_QUOTA_BYTES}"),
        ];
        let mut etcd = Self::start(network, program, &flags, home)?;
        etcd.wait_for_port(network, ETCD_PORT).context("start etcd")?;
        Ok(etcd)
    }

    /// Fails with the end of the log if the server has exited.
    pub fn check_running(&mut self) -> Result<()> {
        let name = self.log.file_stem().unwrap_or_default().display();
        let Some(status) = self.child.try_wait().with_context(|| format!("check on {name}"))? else { return Ok(()) };
        let log = fs::read_to_string(&self.log).with_context(|| format!("read {}", self.log.display()))?;
        let lines: Vec<&str> = log.lines().collect();
        bail!("{name} exited ({status}):\n{}", lines[lines.len().saturating_sub(QUOTED_LINES)..].join("\n"))
    }

    /// Returns when the server accepts connections on a loopback port of `network`.
    fn wait_for_port(&mut self, network: &Network, port: u16) -> Result<()> {
        let (namespace, start) = (network.open()?, Instant::now());
        let wait = || {
            testkit::load::enter(&namespace)?;
            while TcpStream::connect(("127.0.0.1", port)).is_err() {
                self.check_running()?;
                ensure!(start.elapsed() < START_TIMEOUT, "nothing listens on port {port} after {START_TIMEOUT:?}");
                std::thread::sleep(POLL_INTERVAL);
            }
            Ok(())
        };
        // Entering a namespace affects the whole thread.
        std::thread::scope(|scope| scope.spawn(wait).join()).map_err(|_| anyhow!("waiting for port {port} panicked"))?
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
