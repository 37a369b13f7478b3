//! The one process that a lab has in the host's namespaces. It forwards DNS queries, relays the Ingress, restores the
//! firewall rules, stops the nodes when the host shuts down, and removes a lab whose creator died before keeping it.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, bail};
use datadir::state_file;
use docker_network::resolver;
use host::progress::say;
use kube_proxy::dns::Listener;
use namespaces::Process;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::cgroups::{self, Group};
use crate::files::{self, Files, Record};
use crate::plan::Network;
use crate::{relay, router, teardown, uplink};

/// The line that a supervisor prints once it serves. Any other line is the reason why it does not.
const READY: &str = "ready";
const INGRESS_PORTS: [u16; 2] = [80, 443];
const DNS_PORT: u16 = 53;

/// A supervisor that this process has started. Dropping it closes the supervisor's input.
pub struct Supervisor(Child);

fn process_file(files: &Files) -> PathBuf {
    files.dir.join("supervisor.json")
}

pub fn is_running(files: &Files) -> Result<bool> {
    Ok(files::running(&process_file(files))?.is_some())
}

impl Supervisor {
    /// The caller holds the lab's lock. The supervisor starts to serve when that is released.
    pub fn spawn(files: &Files) -> Result<Self> {
        let path = files.dir.join("supervisor.log");
        let log = File::create(&path).with_context(|| format!("create {}", path.display()))?;
        let mut command = Command::new(std::env::current_exe().context("find the cox executable")?);
        // With the flag first, a plugin named `lab` does not run in its place.
        command.arg("--data-dir").arg(&files.data_dir).args(["lab", "supervise", "--name", &files.name]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        Group::of_lab(&files.id)?.child("supervisor").create()?.apply(cgroups::detach(&mut command));
        let child = command.spawn().context("start the lab's supervisor")?;
        state_file::write(&process_file(files), &Process::find(child.id().cast_signed()))?;
        Ok(Self(child))
    }

    pub fn wait_until_ready(&mut self) -> Result<()> {
        let (output, mut line) = (self.0.stdout.take().context("the supervisor's output is missing")?, String::new());
        BufReader::new(output).read_line(&mut line).context("wait for the lab's supervisor")?;
        match line.trim() {
            READY => Ok(()),
            "" => bail!("the lab's supervisor exited while starting"),
            reason => bail!("the lab's supervisor did not start: {reason}"),
        }
    }
}

/// The supervisor's main function, for `cox lab supervise`. It returns when the lab is gone, or after SIGTERM.
pub fn supervise(data_dir: &Path, name: &str) -> Result<()> {
    host::logging::start_logging()?;
    host::limits::allow_files();
    let files = Files::at(data_dir, name)?;
    drop(files.lock()?);
    let Some(record) = files.read()? else { return Ok(()) };
    let runtime = serve(&files, &record);
    say(&runtime.as_ref().map_or_else(|error| format!("{error:#}"), |_| READY.to_owned()));

    io::copy(&mut io::stdin(), &mut io::sink()).context("wait for the command that started the lab")?;
    let lock = files.lock()?;
    if files.read()?.is_some_and(|record| record.owner.is_some()) {
        drop(runtime);
        Group::root()?.open()?.join().context("leave the lab's cgroup")?;
        return teardown::destroy(&files);
    }
    drop(lock);
    let (runtime, mut terminate) = runtime?;
    runtime.block_on(terminate.recv());
    // A node's PID 1 ignores SIGTERM, so systemd would delay the host's shutdown by 90 s.
    let _lock = files::lock(&files.dir)?;
    Group::root()?.open()?.join().context("leave the lab's cgroup")?;
    Group::of_lab(&files.id)?.remove()
}

/// Listens in the router's namespace and connects from the host's, so a resolver on the host's loopback works, and no
/// port of the host is taken. Returns the runtime that serves, and the receiver of SIGTERM.
fn serve(files: &Files, record: &Record) -> Result<(Runtime, Signal)> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.context("start the async runtime")?;
    let address = record.subnet.router();
    router::namespace(files)?.enter(|| {
        let _context = runtime.enter();
        for port in INGRESS_PORTS {
            let listener = server::listener::bind((address, port).into(), server::listener::BACKLOG);
            let listener = listener.with_context(|| format!("listen on {address}:{port}"))?;
            let nodes = (1..).take(record.nodes.len()).map(|number| (record.subnet.node(number), port).into());
            task::spawn(relay::serve(listener, nodes.collect()));
        }
        if record.network == Network::Connected {
            let listener = Listener::bind((address, DNS_PORT).into())?;
            task::spawn(async move {
                if let Err(error) = listener.serve(resolver::forward_all("/etc/resolv.conf".into())).await {
                    tracing::error!("the lab's DNS forwarder failed: {error:#}");
                }
            });
        }
        Ok(())
    })?;
    let context = runtime.enter();
    task::spawn(uplink::maintain(files, record)?);
    let terminate = signal(SignalKind::terminate()).context("handle SIGTERM")?;
    drop(context);
    Ok((runtime, terminate))
}
