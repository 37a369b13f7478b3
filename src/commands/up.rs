//! `cox up` and `cox server`: a whole cluster in this process, in the foreground or detached.

mod phases;

use std::time::Duration;

use anyhow::{Context, Result};
use authorities::Directory;
use backup::restore;
use client::parts::Parts;
use config::args::modes::UpArgs;
use config::external_etcd::ExternalEtcd;
use config::setting::Source;
use datadir::layout::{Layout, Lock};
use futures::future::LocalBoxFuture;
use host::logging::start_logging;
use host::privileges::require_root;
use host::progress::{Progress, say};
use host::{block, daemon, netns};
use install::reset;
use join::datastore::{Datastore, Embedded};
use join::member::Member;
use join::{enlist, rejoin, server_network};
use kubelet::Shutdown;
use nix::sys::signal::{self as nix_signal, SigHandler};
use node::{late_address, moved, restart};
use startup::machine::{self, Machine};
use startup::ports::{self, ControlPlane};
use startup::start;
use store::core::ticks::Timing;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::next_steps;

/// How the command was called: a server says how others join it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    Up,
    /// `join` is the URL of another server. A server that has joined needs neither that nor a token.
    Server {
        join: Option<String>,
        token: Option<String>,
    },
}

impl Role {
    fn command(&self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Server { .. } => "server",
        }
    }

    /// Continues a `cox member rejoin`, unless `--join` was typed. A configured server and token date from the first
    /// join, and may be gone.
    fn or_rejoining(self, layout: &Layout) -> Result<Self> {
        let is_typed = start::setting("join").is_some_and(|join| join.source == Source::Flag);
        Ok(match rejoin::Pending::read(layout)? {
            Some(pending) if self != Self::Up && !is_typed => Self::Server { join: Some(pending.server), token: None },
            _ => self,
        })
    }

    /// Checks that this machine's ports are free, then opens the embedded store or connects to the external one.
    async fn datastore(
        &self,
        args: &UpArgs,
        layout: &Layout,
        machine: &Machine,
        progress: &Progress,
    ) -> Result<Datastore> {
        let timing = startup::embedded_store::timing(&args.store)?;
        let etcd = match self {
            Self::Up => startup::external_etcd::require_embedded(layout).map(|()| None)?,
            Self::Server { .. } => startup::external_etcd::select(layout, &args.etcd, &args.snapshots)?,
        };
        let control_plane = if *self == Self::Up { ControlPlane::Api } else { ControlPlane::of_server(etcd.as_ref()) };
        if let Some(warning) = ports::check(machine, control_plane)? {
            progress.reached(&warning);
        }
        match etcd {
            Some(etcd) => Datastore::external(etcd, layout, machine).await,
            None => self.open(layout, machine, timing, progress).await.map(Datastore::Embedded),
        }
    }

    /// Opens the store. One that joins others first gets what they have.
    async fn open(&self, layout: &Layout, machine: &Machine, timing: Timing, progress: &Progress) -> Result<Embedded> {
        let joins = matches!(self, Self::Server { join: Some(_), .. });
        if !joins && !store::has_data(&layout.store())? {
            enlist::may_begin(layout)?;
        }
        let Self::Server { join, .. } = self else { return Embedded::alone(layout) };
        let member = match join {
            Some(server) if !store::has_data(&layout.store())? => {
                let failed = |error| enlist::failed(layout, machine, server, error);
                let others = enlist::others(layout, server, machine).await.map_err(failed)?;
                Member::open(layout, machine, others, timing).await.map_err(failed)?
            }
            _ => Member::open(layout, machine, Vec::new(), timing).await?,
        };
        member.ready(layout, join.as_deref(), progress).await?;
        Ok(Embedded::Member(member))
    }
}

/// Tells a process with a kubelet to end its Pods, and then itself.
const END_PODS: SignalKind = SignalKind::user_defined1();

/// Time for the async runtime to pass on a signal that its handler has just received.
const SIGNAL_DELIVERY: Duration = Duration::from_millis(50);

/// How long parts may take to end.
pub const PATIENCE: Duration = Duration::from_secs(5);

/// How long the exit waits for blocking calls once the components have ended.
const BLOCKING_CALL_TIMEOUT: Duration = Duration::from_secs(2);

pub fn run(mut args: UpArgs, role: Role) -> Result<()> {
    let progress = Progress::start();
    super::container::enter(&args.dir, &args.node)?;
    require_root(role.command())?;
    // Before any file is synced, which on a busy disk takes longer than the socket holders wait.
    handover::attach(&args.dir.data_dir);
    let existed = util::fs::exists(&args.dir.data_dir)?;
    let layout = Layout::create(&args.dir.data_dir)?;
    restore::require_none_pending(&layout)?;
    let lock = layout.lock()?;
    lock.write_pid()?;
    Directory::new(layout.pki()).recover()?;
    let role = role.or_rejoining(&layout)?;
    let bound = args.network.listen.single_address();
    let has_cluster = matches!(role, Role::Server { join: Some(_), .. }) || store::has_data(&layout.store())?;
    let founding = (!has_cluster).then(|| config::ranges::with_flags(&args.network.ranges).cluster_cidr);
    late_address::wait(&layout, &mut args.node, bound, founding, &progress)?;
    // A bound address is fixed like --node-ip: the node must not follow the default route to another.
    args.node.node_ip = args.node.node_ip.or(bound.map(Into::into));
    let given = args.node.clone();
    args.node = machine::named(&layout, &given)?;
    if let Role::Server { join: Some(server), token } = &role
        && !daemon::is_child()
    {
        let joins = !store::has_data(&layout.store())? && ExternalEtcd::saved(&layout)?.is_none();
        // Before detaching: the person who waits hears at once why it may not be.
        if let Err(error) = admitted(&layout, &args, server, token.as_deref(), &progress) {
            drop(lock);
            if !existed {
                reset::forget(&layout)?;
            }
            return Err(error);
        }
        if joins {
            progress.reached(&format!("{server} accepted this machine as a server"));
        }
    }
    if args.node.detach && !daemon::is_child() {
        drop(lock);
        daemon::detach(&layout)?;
        say(&next_steps(&layout));
        return Ok(());
    }
    restore::clean_up(&layout)?;
    netns::remember(&layout)?;
    start_logging()?;
    moved::adapt(&layout, &given, &progress)?;
    docker_engine::lifecycle::resume(&layout, args.node.core.registries(), &progress);
    let runtime = host::allocator::runtime().context("start the async runtime")?;
    let server = phases::Server { role: &role, layout: &layout, lock: &lock, progress: &progress };
    serve_on(runtime, Box::pin(server.serve(&args)))
}

/// Runs a process's components until they end. Dropping the runtime instead would wait for every blocking call, and one
/// on a hung mount never returns.
pub fn serve_on(runtime: Runtime, components: LocalBoxFuture<'_, Result<()>>) -> Result<()> {
    let result = block::on(&runtime, components);
    runtime.shutdown_timeout(BLOCKING_CALL_TIMEOUT);
    result
}

/// Gets the keys of the cluster that this machine is to be a server of.
fn admitted(layout: &Layout, args: &UpArgs, server: &str, token: Option<&str>, progress: &Progress) -> Result<()> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the async runtime")?;
    if let Some(token) = token.map(keys::token::JoinToken::parse).transpose()? {
        block::on(&runtime, Box::pin(join::left_out::discard_credentials(layout, server, &token, progress)))?;
    }
    let network = join::network::for_server(layout, args, server, token, progress);
    let network = block::on(&runtime, Box::pin(network))?;
    let mut machine = block::on(&runtime, Box::pin(server_network::machine(&args.node, &args.network.listen)))?;
    if let Some(network) = network.clone().or(config::network::ClusterNetwork::saved(layout)?) {
        // The flags may be adding the family of a second --node-ip.
        machine.set_network(config::ranges::extend(&args.network.ranges, &network, &[])?)?;
    }
    block::on(&runtime, Box::pin(enlist::admitted(layout, &machine, server, token, progress)))?;
    network.map_or(Ok(()), |network| network.save(layout))
}

/// What tells a process to end.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// `cox down --pods`: the Pods are to end first.
    end_pods: Signal,
}

impl Signals {
    /// From here on, signals are kept until they are asked for.
    pub fn new() -> Result<Self> {
        let terminate = signal(SignalKind::terminate()).context("install the SIGTERM handler")?;
        let interrupt = signal(SignalKind::interrupt()).context("install the SIGINT handler")?;
        let end_pods = signal(END_PODS).context("install the SIGUSR1 handler")?;
        Ok(Self { terminate, interrupt, end_pods })
    }

    /// Restarts the process as [`restart::now`] does, unless a signal has arrived: the new process would not get it.
    pub async fn restart(&mut self, reason: &str, lock: &Lock, resume: Option<String>) -> Result<()> {
        for kind in [nix_signal::SIGTERM, nix_signal::SIGINT, nix_signal::SIGUSR1] {
            // SAFETY: the default action runs no code of this process.
            unsafe { nix_signal::signal(kind, SigHandler::SigDfl) }.context("restore a signal's default action")?;
        }
        tokio::select! {
            biased;
            _ = self.terminate.recv() => Ok(()),
            _ = self.interrupt.recv() => Ok(()),
            _ = self.end_pods.recv() => Ok(()),
            () = tokio::time::sleep(SIGNAL_DELIVERY) => Err(restart::now(reason, lock, resume)),
        }
    }

    /// Returns when the process is to end now, the Pods before it if that was asked for.
    pub async fn told(&mut self, shutdown: &Shutdown) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return,
                _ = self.interrupt.recv() => return,
                _ = self.end_pods.recv() => {
                    tracing::info!("stopping the Pods");
                    shutdown.ask();
                }
                () = shutdown.ended() => return,
            }
        }
    }
}

/// Returns when the process is told to end, or a part that it cannot be without has ended.
pub async fn stop_signal(parts: &Parts) -> Result<()> {
    end_signal(parts, &Shutdown::default()).await
}

/// As [`stop_signal`], for a process with a kubelet, which may be told to end its Pods first.
pub async fn end_signal(parts: &Parts, shutdown: &Shutdown) -> Result<()> {
    until_end(&mut Signals::new()?, parts, shutdown).await
}

async fn until_end(signals: &mut Signals, parts: &Parts, shutdown: &Shutdown) -> Result<()> {
    tokio::select! {
        () = signals.told(shutdown) => Ok(()),
        () = parts.stop.cancelled() => anyhow::bail!("the API server stopped; see the log for the cause"),
    }
}
