//! The store of a server, which may be one of several: who it is to the others, and who leaves with its Node.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use apiserver_auth::pki::LIFETIME;
use client::{Api, Informer, watch};
use config::network::PEER_PORT;
use controller_manager::NameHolder;
use datadir::layout::Layout;
use host::progress::Progress;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use keys::peer::{AUTHORITY, OWN, identity};
use kube::Client;
use revocation::{Gate, List, Snapshot};
use startup::machine::Machine;
use store::core::membership::Change;
use store::core::ticks::Timing;
use store::{Ending, Error, Question, Store};
use store_etcd::peer::{BeginError, Membership, PeerServer, Reach, Start};
use store_etcd::server::{Serve as _, tls};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::ownership::{self, NameTaken};
use crate::rejoin;

/// How long a member that is to leave must have been silent, and how often it is asked.
const SILENT: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_secs(5);
/// How often a server among several looks whether there is a leader: an election takes less.
const ELECTION: Duration = Duration::from_secs(5);
/// How often a server looks for such members when no Node changes.
const REST: Duration = Duration::from_secs(60);
/// How often a starting server checks whether the others have become a new cluster.
const SUCCESSOR_CHECK: Duration = Duration::from_secs(2);

/// Where the others reach a server's store.
pub fn peer_url(ip: IpAddr) -> String {
    format!("https://{}", SocketAddr::new(ip, PEER_PORT))
}

fn host_of(url: &str) -> Option<String> {
    Some(url.parse::<http::Uri>().ok()?.host()?.trim_matches(['[', ']']).to_owned())
}

/// Returns the peer URLs of the machines that an API server's URL leads to. Does not wait long for DNS.
async fn peer_urls_of(server: Option<&str>) -> Vec<String> {
    let Some(host) = server.and_then(host_of) else { return Vec::new() };
    let found = tokio::time::timeout(Duration::from_secs(1), tokio::net::lookup_host((host, PEER_PORT))).await;
    found.into_iter().flatten().flatten().map(|address| peer_url(address.ip())).collect()
}

fn files(layout: &Layout) -> tls::Files {
    let file = |name: &str, suffix: &str| layout.pki().join(format!("{name}.{suffix}"));
    let trusted_ca_file = Some(file(AUTHORITY, "crt"));
    tls::Files { cert_file: file(OWN, "crt"), key_file: file(OWN, "key"), trusted_ca_file }
}

/// Who shows these certificates.
fn known_by(own: &tls::Files) -> Membership {
    let identity = Some((own.cert_file.clone(), own.key_file.clone()));
    Membership { ca_file: own.trusted_ca_file.clone(), identity, ..Membership::default() }
}

/// A client for the peer ports of the cluster's stores, with this server's certificate.
pub fn reach(layout: &Layout) -> Result<Reach> {
    Ok(known_by(&files(layout)).reach()?)
}

/// The names of all servers of the cluster, as the store on this machine has them.
pub async fn servers(layout: &Layout, ip: IpAddr) -> Result<Vec<String>> {
    let members = known_by(&files(layout)).reach()?.members(&[peer_url(ip)]).await.context("query the store")?;
    Ok(members.into_iter().map(|member| member.name).collect())
}

/// An open store that speaks to others.
pub struct Member {
    pub store: Arc<Store>,
    membership: Arc<Membership>,
    reach: Reach,
    revocations: Arc<Gate>,
    speaking: JoinHandle<()>,
    /// Cancelled when the others need not be answered any more.
    silent: CancellationToken,
}

impl Member {
    /// Opens the server's store; a new one joins those at `others`, if any.
    pub async fn open(layout: &Layout, machine: &Machine, others: Vec<String>, timing: Timing) -> Result<Self> {
        if !others.is_empty() {
            // The certificate of an earlier membership may have been revoked.
            keys::revoked::discard(layout, OWN)?;
        }
        identity(layout, machine, LIFETIME, Timestamp::now()).context("create the store's certificate")?;
        let own = files(layout);
        let tls = TlsAcceptor::from(tls::server_config(&own, &tls::Policy::default())?);
        // The address that others use need not be one of this machine's own.
        let at = machine.listen.on(PEER_PORT);
        let listener = server::listener::bind(at, server::listener::BACKLOG);
        let listener = listener.with_context(|| format!("listen for other servers on {at}"))?;
        // The machine may still have the node's former address, such as that of a bridge.
        let local = host::netif::interfaces()?.into_values().flatten().filter(|_| at.ip().is_unspecified());
        let membership = Arc::new(Membership {
            aliases: local.map(peer_url).collect(),
            name: machine.name.clone(),
            peer_urls: vec![peer_url(machine.ip)],
            client_urls: vec![machine.api_url()],
            start: if others.is_empty() { Start::Alone } else { Start::Joins },
            initial_cluster: others.into_iter().map(|url| (String::new(), url)).collect(),
            addresses: Some(Arc::default()),
            // The caller has checked that the name is this machine's.
            replaces_namesake: true,
            ..known_by(&own)
        });
        let reach = membership.reach()?;
        let config = store::Config { timing, ..startup::embedded_store::config(layout.store()) };
        let opened = membership.clone().open(config).await;
        if let Err(BeginError::NameTaken { name, urls }) = &opened {
            let holder = NameHolder { id: None, address: urls.first().and_then(|url| host_of(url)) };
            return Err(NameTaken(holder.refusal(name)).into());
        }
        let opened = opened.map_err(|error| explain_damage(layout, error));
        let store = opened.with_context(|| format!("open the store in {}", layout.store().display()))?;
        let silent = CancellationToken::new();
        let server = PeerServer::with_addresses(store.clone(), membership.addresses.clone());
        let revocations = Arc::clone(&server.revocations);
        // A damaged copy must not refuse the peers, because reading the store's list takes a quorum.
        let saved = util::fs::read(layout.dir().join(revocation::FILE))?;
        let saved: List = saved.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
        revocations.set(Arc::new(Snapshot::new(saved)));
        let speaking = tokio::spawn(server.serve(listener, Some(tls), silent.clone()));
        Ok(Self { store, membership, reach, revocations, speaking, silent })
    }

    /// Enforces the list of `source` on the store's port, until the store closes.
    pub fn follow_revocations(&self, source: Arc<Gate>) {
        let port = Arc::clone(&self.revocations);
        client::spawn(self.silent.clone().run_until_cancelled_owned(async move {
            loop {
                let current = source.current();
                port.set(Arc::clone(&current));
                source.until(|digest| digest != current.digest).await;
            }
        }));
    }

    /// Returns when this server votes and the cluster has its present address. `server` is the URL of another server,
    /// which helps if that one's address has changed too.
    ///
    /// # Errors
    /// This is a copy of a server that still runs, or the store has ended.
    pub async fn ready(&self, layout: &Layout, server: Option<&str>, progress: &Progress) -> Result<()> {
        let state = self.store.newest()?;
        let listed = state.cluster.members.get(&self.store.ids().member).and_then(|own| own.peer_urls.first());
        if let Some(old) = listed.filter(|url| !self.membership.peer_urls.contains(url)).and_then(|url| host_of(url)) {
            progress.reached(&format!("this server had the address {old}; announcing the new one"));
        }
        drop(state);
        let relocated = async {
            match self.membership.relocate(&self.store, &peer_urls_of(server).await).await {
                Err(BeginError::Duplicate { name, url }) => {
                    Err(ownership::cloned(layout, &name, &host_of(&url).unwrap_or(url)))
                }
                Err(BeginError::Store(Error::Stopped)) => Err(ended(layout, self.store.ended().await)),
                result => result.context("announce this server's address"),
            }
        };
        tokio::select! {
            ready = async { tokio::try_join!(self.votes(layout, progress), relocated) } => ready?,
            never = self.report_left_out(layout, progress) => match never {},
            url = self.successor(server) => bail!(
                "the cluster at {url} went on without this server, as after a restore\nhint: {}",
                rejoin::hint(layout, Some(&url))
            ),
        };
        rejoin::Pending::clear(layout)
    }

    /// Reports if the other servers have replaced the CA. It cannot verify them, so the start keeps waiting.
    async fn report_left_out(&self, layout: &Layout, progress: &Progress) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(SUCCESSOR_CHECK).await;
            let known = self.store.states().borrow().cluster.members.clone();
            let urls: Vec<String> = known.values().flat_map(|member| member.client_urls.clone()).collect();
            if let Some(advice) = crate::left_out::advice(layout, &urls).await {
                progress.waiting(&advice);
                break;
            }
        }
        std::future::pending().await
    }

    /// Waits until a peer, or `server`, has this cluster's keys but none of its members, and returns an API URL of its
    /// cluster. A restored store does not know the former members, so it cannot tell them that they were removed.
    async fn successor(&self, server: Option<&str>) -> String {
        loop {
            tokio::time::sleep(SUCCESSOR_CHECK).await;
            let known = self.store.states().borrow().cluster.members.clone();
            // A joining server does not know the members yet, and one with a leader is about to be ready.
            if !known.contains_key(&self.store.ids().member) || self.store.standing().leader() != 0 {
                continue;
            }
            let peers = known.values().flat_map(|member| member.peer_urls.clone());
            for url in peer_urls_of(server).await.into_iter().chain(peers) {
                let theirs = self.reach.members(&[url]).await.unwrap_or_default();
                if theirs.iter().all(|member| !known.contains_key(&member.id))
                    && let Some(url) = theirs.into_iter().flat_map(|member| member.client_urls).next()
                {
                    return url;
                }
            }
        }
    }

    /// Returns when the store answers: a majority of its members must run, and this one must be one of those who vote.
    async fn votes(&self, layout: &Layout, progress: &Progress) -> Result<()> {
        let mut reported = "";
        // The promotion of a small store takes milliseconds.
        let mut pause = Duration::from_millis(5);
        loop {
            let asked = tokio::select! {
                ending = self.store.ended() => return Err(ended(layout, ending)),
                asked = self.store.latest() => asked,
            };
            let me = self.store.ids().member;
            let why = match asked {
                Ok(state) if state.cluster.roles.voters.contains(&me) => return Ok(()),
                Ok(_) => "copying the store from the other servers",
                // A learner's reads time out until it has the leader's snapshot, or if it cannot reach the leader.
                Err(Error::TimedOut) if self.store.is_learner() && self.store.standing().leader() != 0 => {
                    "waiting for the leader's copy of the store; if this takes more than a few minutes, check that \
                     this server can reach TCP port 2380 of the others"
                }
                Err(Error::NoLeader | Error::TimedOut) if self.store.is_learner() => {
                    "no other server can reach this server's store; check that TCP port 2380 is open"
                }
                Err(Error::NoLeader | Error::TimedOut) => {
                    "waiting for other servers: the store needs a majority of them to be running (if the cluster was \
                     restored elsewhere, see `cox member rejoin --help`)"
                }
                Err(error) => return Err(error).context("query the store"),
            };
            if std::mem::replace(&mut reported, why) != why {
                progress.waiting(why);
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 3 / 2).min(Duration::from_millis(100));
        }
    }

    /// The others are answered for as long as this server's own clients were.
    pub async fn close(self) {
        self.silent.cancel();
        if let Err(error) = self.speaking.await {
            tracing::error!(%error, "the store's peer listener did not shut down cleanly");
        }
        self.store.close().await;
    }

    /// What cares for servers that are gone for good.
    pub fn departures(&self) -> Departures {
        Departures { store: self.store.clone(), reach: self.reach.clone() }
    }
}

/// Adds the next step to the error of a damaged store that could not be copied from the other servers.
fn explain_damage(layout: &Layout, error: BeginError) -> anyhow::Error {
    let is_removed = |error: &BeginError| matches!(error, BeginError::Removed | BeginError::AnotherCluster { .. });
    match &error {
        BeginError::NotMended { damage, source } if is_removed(source) => {
            anyhow::anyhow!("{damage}, and {}", ended(layout, Ending::Removed))
        }
        BeginError::NotMended { .. } | BeginError::Store(Error::Corrupt(_)) => anyhow::anyhow!(
            "{error}\nhint: if other servers have a quorum, {}; if there are none, see `cox backup restore`",
            rejoin::hint(layout, Some("URL"))
        ),
        _ if is_removed(&error) => ended(layout, Ending::Removed),
        _ => error.into(),
    }
}

/// Why a server's store has ended by itself.
pub fn ended(layout: &Layout, ending: Ending) -> anyhow::Error {
    match ending {
        Ending::Removed => {
            anyhow::anyhow!("this server was removed from its cluster\nhint: {}", rejoin::hint(layout, None))
        }
        Ending::Stopped => anyhow::anyhow!("the store stopped; see the log for the cause"),
    }
}

/// Servers that do not answer and whose Node was deleted leave the store's members: so a majority is one of those that
/// are left.
#[derive(Clone)]
pub struct Departures {
    store: Arc<Store>,
    reach: Reach,
}

impl Departures {
    /// Runs until the token is cancelled.
    pub async fn run(self, client: Client, stop: CancellationToken) -> Result<()> {
        let nodes: Informer<()> = Informer::idle();
        let changed = Arc::new(tokio::sync::Notify::new());
        let wake = Arc::clone(&changed);
        nodes.on_change(move |_| wake.notify_one());
        nodes.watch_keeping(Api::<Node>::all(client), watch::Config::default(), stop.clone(), |_| ());
        let mut silent = HashMap::new();
        let looks = async {
            nodes.synced().await;
            loop {
                let gone = self.without_node(&nodes);
                silent.retain(|id, _| gone.iter().any(|(known, _)| known == id));
                for (id, urls) in &gone {
                    let since = *silent.entry(*id).or_insert_with(Instant::now);
                    if self.reach.answers(urls).await {
                        silent.remove(id);
                    } else if since.elapsed() >= SILENT && self.store.standing().leader() == self.store.ids().member {
                        self.remove(*id).await;
                    }
                }
                match gone.is_empty() {
                    // A server that fails while it joins never creates a Node, so no change announces it.
                    true => tokio::select! { () = changed.notified() => {}, () = client::beat::next(REST) => {} },
                    false => tokio::time::sleep(LOOK).await,
                }
            }
        };
        tokio::select! {
            () = looks => Ok(()),
            () = stop.cancelled() => Ok(()),
        }
    }

    /// The other members whose servers have no Node. Followers track them too, so that an election does not restart
    /// the timeout.
    fn without_node(&self, nodes: &Informer<()>) -> Vec<(u64, Vec<String>)> {
        let (state, me) = (self.store.states().borrow().clone(), self.store.ids().member);
        let others = state.cluster.members.values().filter(|member| member.id != me && !member.name.is_empty());
        others
            .filter(|member| nodes.get("", &member.name).is_none())
            .map(|member| (member.id, member.peer_urls.clone()))
            .collect()
    }

    async fn remove(&self, id: u64) {
        match self.store.at_leader(Question::Change(Change::Remove { id })).await {
            Ok(_) => {
                tracing::warn!(
                    member = format_args!("{id:x}"),
                    "removed the store member of an unreachable server that has no Node"
                )
            }
            Err(error) => {
                tracing::warn!(%error, "failed to remove the store member of a server that has no Node; retrying")
            }
        }
    }
}

/// Tells the API server when the store has lost its majority, and when it has it again. Runs until the token is
/// cancelled.
pub async fn watch_majority(store: Arc<Store>, server: apiserver::Server, stop: CancellationToken) -> Result<()> {
    let mut without_leader = 0;
    let is_alone = || store.states().borrow().cluster.is_alone(store.ids().member);
    loop {
        // A lone member leads itself.
        let pause = if is_alone() { REST } else { ELECTION };
        if stop.run_until_cancelled(client::beat::next(pause)).await.is_none() {
            return Ok(());
        }
        // Whose log has failed takes in nothing more, and still knows the last leader.
        let is_deaf = store.standing().leader() == 0 || store.failure().is_some();
        without_leader = if is_deaf && !is_alone() { without_leader + 1 } else { 0 };
        server.cut_off(without_leader > 1);
        if without_leader > 0 {
            // This server's own watches are in process, so none of them fails.
            client::outage::suspect();
        }
    }
}

/// For a store that nobody joins: one that has others must not run without them.
pub fn alone(store: &Store) -> Result<()> {
    if store.newest()?.cluster.is_alone(store.ids().member) {
        return Ok(());
    }
    bail!("this machine is one of several servers\nhint: start it with `cox server`")
}
