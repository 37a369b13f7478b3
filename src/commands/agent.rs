//! `cox agent`: this machine as a node of a server's cluster.

use std::sync::Arc;
use std::time::Duration;

use ::sharing::service as sharing;
use anyhow::{Context, Result};
use apiserver_auth::pki::Standing;
use client::parts::{Clients, Parts};
use config::args::modes::AgentArgs;
use config::mode::Mode;
use config::node_metadata::NodeMetadata;
use datadir::layout::{Layout, Lock};
use host::logging::start_logging;
use host::privileges::require_root;
use host::progress::Progress;
use host::{block, daemon, netns};
use install::reset;
use jiff::Timestamp;
use join::ca_rotation::Follower;
use join::credentials::{self, Membership};
use join::ownership::{Claim, Evidence};
use join::renewal::Member;
use join::{known, network, registration};
use keys::token::JoinToken;
use kube::Client;
use kubelet::Shutdown;
use node::{components, late_address, moved, problems, ready, restart};
use startup::machine::{Machine, machine};
use startup::{network_plugin, start};
use tokio::runtime::Runtime;

use super::up;

/// How long a start tries its servers before it reports that it is waiting for them.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

pub fn run(mut args: AgentArgs) -> Result<()> {
    let progress = Progress::start();
    super::container::enter(&args.dir, &args.node)?;
    require_root("agent")?;
    // Before any file is synced, which on a busy disk takes longer than the socket holders wait.
    handover::attach(&args.dir.data_dir);
    let token = args.token.as_deref().map(JoinToken::parse).transpose()?;
    let existed = util::fs::exists(&args.dir.data_dir)?;
    let layout = Layout::create(&args.dir.data_dir)?;
    backup::restore::require_none_pending(&layout)?;
    let lock = layout.lock()?;
    lock.write_pid()?;
    authorities::Directory::new(layout.pki()).recover()?;
    let refuse = |lock: Lock, error: anyhow::Error| {
        drop(lock);
        if !existed {
            reset::forget(&layout)?;
        }
        Err(error)
    };
    let (mut machine, metadata) = match describe(&layout, &mut args, &progress) {
        Ok(described) => described,
        Err(error) => return refuse(lock, error),
    };
    let runtime = host::allocator::runtime().context("start the async runtime")?;
    if let Some(token) = &token
        && layout.is_agent()?
    {
        block::on(&runtime, Box::pin(join::left_out::discard_credentials(&layout, &args.server, token, &progress)))?;
    }
    let servers = known::recall(&layout, &args.server)?;
    let network = network::for_agent(&layout, &machine, &args.server, &servers, token.as_ref(), &progress);
    // Together, because each waits for servers that may be down.
    let must_rejoin = join::revoked::must_rejoin(&layout, &machine, &servers, token.as_ref());
    let learned = block::on(&runtime, Box::pin(futures::future::try_join(network, must_rejoin)));
    let is_revoked = matches!(learned, Ok((_, true)));
    let learned = learned.and_then(|(network, _)| machine.set_network(network));
    machine.set_cluster_plugin(network_plugin::is_saved(&layout)?);
    let member = Member { layout: &layout, servers: &servers, token: token.as_ref(), machine: &machine };
    // Before detaching: the person who waits hears at once why it may not be.
    let membership = match learned.and_then(|()| admitted(&runtime, &member, &args.server, is_revoked, &progress)) {
        Ok(membership) => membership,
        Err(error) => return refuse(lock, error),
    };
    if args.node.detach && !daemon::is_child() {
        drop(lock);
        return daemon::detach(&layout);
    }
    netns::remember(&layout)?;
    start_logging()?;
    moved::adapt(&layout, &args.node, &progress)?;
    docker_engine::lifecycle::resume(&layout, args.node.core.registries(), &progress);
    up::serve_on(runtime, Box::pin(serve(&args, &member, membership, &metadata, &lock, &progress)))
}

/// Waits until this machine has its address, and describes it as a node.
fn describe(layout: &Layout, args: &mut AgentArgs, progress: &Progress) -> Result<(Machine, NodeMetadata)> {
    late_address::wait(layout, &mut args.node, None, None, progress)?;
    let mut machine = machine(&startup::machine::named(layout, &args.node)?)?;
    let metadata = machine.configure(&args.start, Mode::Agent)?;
    machine.set_cluster_plugin(network_plugin::is_saved(layout)?);
    Ok((machine, metadata))
}

/// Membership by what an earlier join left, or by the token.
fn admitted(
    runtime: &Runtime,
    member: &Member<'_>,
    server: &str,
    is_revoked: bool,
    progress: &Progress,
) -> Result<Membership> {
    let now = Timestamp::now();
    if is_revoked {
        progress.reached("the node's certificate was revoked; joining again with the token");
        join::revoked::replace_machine_key(member.layout, member.machine)?;
    } else if let Some(stored) = credentials::stored(member.layout, member.token)? {
        // What is due is renewed while the node runs; the server may be away just now.
        if credentials::standings(member.layout, &stored, member.machine, now)?.0 != Standing::Useless {
            return Ok(stored);
        }
        progress.reached(&format!("the node's certificate is damaged or has expired (the clock shows {now:.0})"));
    }
    let Member { layout, token, machine, .. } = member;
    let token = token.ok_or_else(|| credentials::token_needed(server, "cox token create"))?;
    let joined = block::on(runtime, Box::pin(credentials::join(layout, server, token, machine)))?;
    progress.reached(&format!("joined {server}"));
    Ok(joined)
}

async fn serve(
    args: &AgentArgs,
    member: &Member<'_>,
    first: Membership,
    metadata: &NodeMetadata,
    lock: &Lock,
    progress: &Progress,
) -> Result<()> {
    components::check_kubelet(member.layout, member.machine)?;
    let mut machine_problems = check::before_start(member.layout, member.machine, &args.node, progress);
    machine_problems.extend(node::network_plugin::warn(member.layout, member.machine, &args.node, progress));
    let mut membership = first;
    let client = credentials::client_of(member.servers, &membership, member.machine).await?;
    let mut claim = Claim::establish(member.layout, member.machine, &client, Evidence::None, progress).await?;
    drop(client);
    let mut signals = up::Signals::new()?;
    let core = components::runtime(member.layout, member.machine, &args.node).await?;
    let shutdown = Shutdown::default();
    let mut told = false;
    let loaded = authorities::Directory::new(member.layout.pki()).state()?;
    loop {
        let client = credentials::client_of(member.servers, &membership, member.machine).await?;
        let clients: Clients = {
            let client = client.clone();
            Arc::new(move |_| client.clone())
        };
        problems::problems(member.layout, member.machine, &clients).set("machine", machine_problems.clone());
        let mut parts = Parts::new();
        parts.report_to(member.machine.failures.clone());
        let (name, has_external_runtime) = (&member.machine.name, member.machine.has_external_runtime);
        addons::images::start(member.layout, name, has_external_runtime, client.clone(), &mut parts).await?;
        let Member { layout, machine, .. } = member;
        let images = sharing::start_on_agent(layout, name, has_external_runtime, client.clone(), &mut parts);
        components::start_kubelet(layout, machine, &clients, core.clone(), Some(images), &shutdown, &mut parts)?;
        components::start_proxy(member.layout, member.machine, &clients, &mut parts)?;
        components::start_dns(layout, machine, &clients, components::Dns::Served, Some(&core), &mut parts);
        node::network_plugin::start(layout, machine, &args.node, &clients, &mut parts);
        node::ingress::start_agent(member.layout, member.machine, &args.ingress, &clients, &mut parts);
        let (layout, own, known) = (member.layout.clone(), client.clone(), member.servers.clone());
        parts.keep("servers", move |stop| known::follow(layout.clone(), known.clone(), own.clone(), stop));
        let asked = (member.servers.clone(), credentials::kubeconfig_of(&membership, member.machine));
        parts.keep("server health", move |stop| known::listen(asked.0.clone(), asked.1.clone(), stop));
        let rotation = Follower::new(member.layout, member.machine, &client, loaded.clone());
        let (own_node, has_started) = (claim.node(), tokio::sync::Notify::new());
        let rotated = async {
            has_started.notified().await;
            let has_plugin = member.machine.plugin.is_cluster_wide;
            tokio::select! {
                reason = rotation.restart_needed(own_node) => reason,
                reason = join::network_plugin::changed(member.layout, &client, has_plugin) => reason,
            }
        };
        let life = async {
            if !told {
                report_missing_servers(member, &client, progress).await;
            }
            let started = until_started(&client, member.machine, member.machine.plugin.is_awaited(), progress).await;
            if !told {
                ready::agent(&client, &member.machine.name, metadata, progress).await;
                node::kubelet_port::wait(member.machine).await;
                start::succeeded(member.layout);
                node::start_report::warn(member.layout, progress).await;
            }
            let announce = || {
                if !told {
                    let problems = problems::problems(member.layout, member.machine, &clients);
                    let problems = problems.with_reason("WaitingForCNI");
                    node::network_plugin::report(started.clone(), member.layout, machine, &client, problems, progress);
                    told = tell();
                }
                has_started.notify_one();
            };
            member.renewed(&membership, announce).await
        };
        tokio::select! {
            () = signals.told(&shutdown) => {
                parts.end(up::PATIENCE).await;
                return Ok(());
            }
            reason = restart::needed(&mut claim, &client, &args.node, member.machine.ip) => {
                parts.end(up::PATIENCE).await;
                return signals.restart(&reason, lock, None).await;
            }
            reason = rotated => {
                parts.end(up::PATIENCE).await;
                return signals.restart(&reason, lock, Some(start::resume_value(member.layout)?)).await;
            }
            renewed = life => membership = renewed,
        }
        // The parts begin anew with the new certificate; containers do not notice.
        parts.end(up::PATIENCE).await;
    }
}

async fn report_missing_servers(member: &Member<'_>, client: &Client, progress: &Progress) {
    match tokio::time::timeout(PROBE_TIMEOUT, client.apiserver_version()).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => {
            let urls: Vec<String> = member.servers.list().iter().map(|server| format!("https://{server}")).collect();
            let advice = join::left_out::advice(member.layout, &urls).await;
            let why = advice.unwrap_or_else(|| client::error::message(&error));
            progress.waiting(&format!("waiting for a server: {why}"));
        }
        Err(_) => progress.waiting("waiting for a server: none has responded"),
    }
}

/// Returns when the node has started. The server may be away, as after a power cut of both: that is reported too.
async fn until_started(
    client: &Client,
    machine: &Machine,
    may_lack_plugin: bool,
    progress: &Progress,
) -> registration::Started {
    loop {
        match registration::started(client.clone(), &machine.name, may_lack_plugin).await {
            Ok(started) => return started,
            Err(error) => progress.reached(&client::error::message(&*error)),
        }
    }
}

/// Tells whoever waits that the node has started, and returns whether that succeeded.
fn tell() -> bool {
    host::startup_pages::release_soon();
    let result = daemon::say_ready();
    if let Err(error) = &result {
        tracing::error!(error = client::error::message(&**error), "failed to report that the node is Ready");
    }
    result.is_ok()
}
