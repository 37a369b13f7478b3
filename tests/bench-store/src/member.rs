//! A server under load: a process of its own, with a fresh data directory.

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use store_etcd::proto::{RangeRequest, RangeResponse};

use crate::crowd::{Target, ask};

/// A server must answer, and end when told to, by then.
const PATIENCE: Duration = Duration::from_secs(120);
/// How much of a log is shown when a server fails.
const SHOWN: usize = 2_000;

/// What is run: ours or etcd.
pub struct Program {
    /// As the table calls it.
    pub side: &'static str,
    pub version: String,
    file: PathBuf,
    /// Words before the flags.
    words: &'static [&'static str],
    /// What the program says of its flags; a flag that is not in it is not given.
    help: String,
}

impl Program {
    pub fn ours(file: PathBuf) -> Result<Self> {
        Self::new("ours", file, &["store"])
    }

    pub fn etcd(file: PathBuf) -> Result<Self> {
        Self::new("etcd", file, &[])
    }

    fn new(side: &'static str, file: PathBuf, words: &'static [&'static str]) -> Result<Self> {
        let said = |words: &[&str]| {
            let output = Command::new(&file).args(words).output();
            let output = output.with_context(|| format!("run {}", file.display()))?;
            Ok::<_, anyhow::Error>(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
        };
        let version = said(&["--version"])?.lines().next().unwrap_or_default().to_owned();
        let help = said(&[words, &["--help"]].concat())?;
        Ok(Self { side, version, file, words, help })
    }

    /// Whether several of it can make a cluster.
    pub fn clusters(&self) -> bool {
        self.knows("initial-cluster")
    }

    fn knows(&self, flag: &str) -> bool {
        self.help.contains(&format!("-{flag}"))
    }
}

pub struct Member {
    port: u16,
    child: Child,
    command: Command,
    /// Holds its data and its log.
    dir: PathBuf,
}

impl Member {
    /// Starts a member alone and waits until it answers.
    pub fn alone(program: &Program, dir: &Path) -> Result<Self> {
        let mut members = Self::cluster(program, dir, 1)?;
        members.pop().context("one member")
    }

    /// Starts members that make a cluster, and waits until each answers.
    pub fn cluster(program: &Program, dir: &Path, count: usize) -> Result<Vec<Self>> {
        let ports = free_ports(2 * count)?;
        let (clients, peers) = ports.split_at(count);
        let names: Vec<_> = (0..count).map(|number| format!("member{number}")).collect();
        let all: Vec<_> = names.iter().zip(peers).map(|(name, port)| format!("{name}={}", url(*port))).collect();
        let mut members = Vec::new();
        for (name, (port, peer)) in names.iter().zip(clients.iter().zip(peers)) {
            let dir = dir.join(format!("{}-{name}-{port}", program.side));
            fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
            let mut command = Command::new(&program.file);
            command.args(program.words);
            let flags = [
                ("name", name.clone()),
                ("data-dir", dir.join("data").display().to_string()),
                ("listen-client-urls", url(*port)),
                ("advertise-client-urls", url(*port)),
                ("listen-peer-urls", url(*peer)),
                ("initial-advertise-peer-urls", url(*peer)),
                ("initial-cluster", all.join(",")),
                ("initial-cluster-state", "new".to_owned()),
                // The most that etcd advises: its default is less than the rows write.
                ("quota-backend-bytes", (8_u64 << 30).to_string()),
            ];
            for (flag, value) in flags.iter().filter(|(flag, _)| program.knows(flag)) {
                command.arg(format!("--{flag}={value}"));
            }
            let child = spawn(&mut command, &dir)?;
            members.push(Self { port: *port, child, command, dir });
        }
        members.iter_mut().try_for_each(|member| member.answers().map(drop))?;
        Ok(members)
    }

    pub fn pid(&self) -> i32 {
        self.child.id() as i32
    }

    pub fn target(&self) -> Target {
        Target { port: self.port, pid: self.pid() }
    }

    /// Waits until the member answers a read that a leader must agree to, and says when it did.
    pub fn answers(&mut self) -> Result<Instant> {
        let start = Instant::now();
        let question = RangeRequest { key: "/first".into(), ..Default::default() };
        loop {
            let answer = ask::<RangeResponse>(self.target(), "/etcdserverpb.KV/Range", &question);
            match answer {
                Ok(_) => return Ok(Instant::now()),
                Err(error) if start.elapsed() > PATIENCE => {
                    return Err(error.context(format!("no answer within {PATIENCE:?}: {}", self.log())));
                }
                Err(_) => {}
            }
            if let Some(status) = self.child.try_wait().context("look after the server")? {
                bail!("the server ended, {status}: {}", self.log());
            }
            sleep(Duration::from_millis(1));
        }
    }

    /// Ends the member in order.
    pub fn stop(&mut self) -> Result<()> {
        kill(Pid::from_raw(self.pid()), Signal::SIGTERM).context("end the server")?;
        let start = Instant::now();
        while self.child.try_wait().context("wait for the server's end")?.is_none() {
            ensure!(start.elapsed() < PATIENCE, "the server has not ended after {PATIENCE:?}");
            sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Kills the member, as a power cut would.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill().context("kill the server")?;
        self.child.wait().context("wait for the server's end")?;
        Ok(())
    }

    /// Starts a member that ended, with the data it had.
    pub fn start(&mut self) -> Result<()> {
        self.child = spawn(&mut self.command, &self.dir)?;
        Ok(())
    }

    /// The end of what the server wrote.
    fn log(&self) -> String {
        let text = fs::read(self.dir.join("log")).unwrap_or_default();
        String::from_utf8_lossy(&text[text.len().saturating_sub(SHOWN)..]).into_owned()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // An instrumented server writes its profile only when it exits by itself. One that does not is killed below.
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = self.stop();
        }
        let ended = self.kill().and_then(|()| fs::remove_dir_all(&self.dir).context("remove the server's data"));
        if let Err(error) = ended {
            eprintln!("{}: {error:#}", self.dir.display());
        }
    }
}

fn spawn(command: &mut Command, dir: &Path) -> Result<Child> {
    let log = File::options().create(true).append(true).open(dir.join("log")).context("open the server's log")?;
    let errors = log.try_clone().context("open the server's log")?;
    command.stdin(Stdio::null()).stdout(log).stderr(errors);
    command.spawn().with_context(|| format!("run {}", command.get_program().display()))
}

fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// Ports that nobody listens on.
fn free_ports(count: usize) -> Result<Vec<u16>> {
    let held = (0..count).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect::<Result<Vec<_>, _>>();
    let ports = held.and_then(|held| held.iter().map(|listener| Ok(listener.local_addr()?.port())).collect());
    ports.context("find free ports")
}
