//! The steps of `cox volume move`.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use json::Value;
use util::size;
use views::core::v1::{Node, PersistentVolume};
use volume_api::standby::Phase;

use super::state::{self, Commit};
use super::{Event, Session, find, plan, pods};
use crate::between::Route;
use crate::messages::{self, Changed, Inspected, Mirrored};
use crate::remote::Call;
use crate::{objects, standby};

/// A node follows about a million files.
const MAX_MIRRORED_ENTRIES: u64 = 800_000;
/// How long a move waits for a budget that has changed during the first copy.
const BUDGET_TIMEOUT: Duration = Duration::from_secs(120);

/// One volume that is to be moved.
struct Move<'a> {
    volume: PersistentVolume<'a>,
    claim: &'a str,
    /// The node that its PersistentVolume names.
    home: &'a str,
    /// The Node to copy it from. `None` if only the target has the data, as after a cluster restore undid a move.
    source: Option<Node<'a>>,
    bytes: u64,
    entries: u64,
    /// Whether both nodes can copy it while it is in use.
    can_mirror: bool,
    /// Its path on the target, and the usable bytes there.
    path: String,
    free: u64,
}

/// Why a volume cannot be copied from the node that its PersistentVolume names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unavailable {
    NodeDown,
    NodeDeleted,
    NoDirectory,
}

/// The set of the whole standby copy that the volumes share on `node`.
fn standby_on(moves: &[Move<'_>], node: &str) -> Option<String> {
    let place_of = |it: &Move<'_>| standby::state_of(it.volume).filter(|state| state.phase != Phase::Pending)?.place;
    let place = place_of(moves.first()?).filter(|place| place.node == node)?;
    moves.iter().all(|it| place_of(it).as_ref() == Some(&place)).then_some(place.set)
}

/// Fails while the standby's node has what an undone move built there. That shares its files with the standby, which
/// gets no update until it is removed, and a new transfer would replace the only record of it.
fn require_clean_standby(volume: PersistentVolume<'_>, nodes: &[Value]) -> Result<()> {
    let standby = standby::state_of(volume).and_then(|state| state.place).map(|place| place.node);
    let other = state::of(volume).and_then(|state| state.other).filter(|other| standby.as_ref() == Some(other));
    let Some(node) = other.filter(|node| find(nodes, node).is_ok_and(Node::is_ready)) else { return Ok(()) };
    bail!("node {node} has not cleaned up after the last transfer yet\nhint: run the command again")
}

impl Session<'_> {
    /// Moves the volume of `claim` to `node`, together with the other local-path volumes of its Pods. It first ends an
    /// interrupted transfer of any of them.
    pub async fn move_claim(&self, claim: &str, node: &str) -> Result<()> {
        self.volume_of(claim).await?;
        let (pods, mut volumes) = (self.pods().await?, Vec::new());
        let has_pod = !pods::users(&pods, &[claim.to_owned()]).is_empty();
        let future = if has_pod { None } else { Some(self.future_pods(claim).await?) };
        let claims = self.companions(claim, future.as_ref().unwrap_or(&pods)).await?;
        for claim in &claims {
            volumes.push(self.settled_volume_of(claim).await?);
        }
        let (nodes, users) = (self.nodes().await?, pods::users(&pods, &claims));
        let target = find(&nodes, node)?;
        let mut volumes: Vec<_> = volumes.iter().map(PersistentVolume::of).collect();
        volumes.retain(|volume| objects::node_of(*volume, &nodes) != node);
        if volumes.is_empty() {
            self.say(format!("claim {claim} is on {node}"));
            return Ok(());
        }
        if let Some(why) = plan::obstacle(target, &users) {
            bail!("node {node} cannot take it: {why}");
        }
        self.require_replaceable(&users, target).await?;
        let mut moves = Vec::new();
        for &volume in &volumes {
            moves.push(self.prepare_move(volume, &nodes, node).await?);
        }
        let needed = moves.iter().fold(0, |sum: u64, it| sum.saturating_add(it.bytes));
        if let Some(free) =
            moves.first().map(|it| it.free).filter(|free| *free < needed && standby_on(&moves, node).is_none())
        {
            let (needed, free) = (size::display(needed), size::display(free));
            bail!("it needs {needed}, and node {node} has {free} free above its eviction threshold");
        }
        self.transact(&volumes, Box::pin(self.move_all(&moves, &claims, target, &nodes))).await?;
        for Move { claim, home, source, bytes, .. } in &moves {
            self.say(match source {
                Some(_) => format!("moved claim {claim} ({}) from {home} to {node}", size::display(*bytes)),
                None => format!("claim {claim} now uses the data that {node} already had"),
            });
        }
        if !users.is_empty() {
            self.await_start(&claims, node).await;
        }
        Ok(())
    }

    async fn prepare_move<'v>(&self, volume: PersistentVolume<'v>, nodes: &'v [Value], node: &str) -> Result<Move<'v>> {
        let (home, claim) = (objects::node_of(volume, nodes), volume.spec().claim_ref().name());
        let Inspected { path, free, exists: is_on_target, mirrors, .. } = self.inspect(volume, node, false).await?;
        let prepared = Move { volume, claim, home, source: None, bytes: 0, entries: 0, can_mirror: false, path, free };
        let source = find(nodes, home).ok();
        let cause = match source {
            Some(source) if !source.is_ready() => Unavailable::NodeDown,
            Some(_) => match self.inspect(volume, home, true).await? {
                Inspected { exists: true, bytes, entries, mirrors: can_send, .. } => {
                    require_clean_standby(volume, nodes)?;
                    return Ok(Move { source, bytes, entries, can_mirror: mirrors && can_send, ..prepared });
                }
                _ => Unavailable::NoDirectory,
            },
            None => Unavailable::NodeDeleted,
        };
        // A node that is down may have the newer copy, and may come back.
        let is_down = cause == Unavailable::NodeDown;
        if is_on_target && !is_down {
            return Ok(prepared);
        }
        let namespace = self.namespace;
        let hint = match self.holder(volume, nodes).await {
            Some(holder) => {
                let first = if is_down { format!("`kubectl delete node {home}` and ") } else { String::new() };
                format!("{holder} has a copy; to use it, run {first}`cox volume move {claim} {holder} -n {namespace}`")
            }
            None if standby::state_of(volume).is_some_and(|state| state.phase != Phase::Pending) => {
                format!("`cox volume failover {claim} -n {namespace}` switches to its standby copy")
            }
            None => format!("if the data is lost, run `cox volume restore {claim} BACKUP -n {namespace}`"),
        };
        let problem = match cause {
            Unavailable::NodeDown => format!("is down\nhint: start the node; {hint}"),
            Unavailable::NodeDeleted => format!("was deleted\nhint: {hint}"),
            Unavailable::NoDirectory => format!("does not have its directory\nhint: {hint}"),
        };
        bail!("claim {claim} is on node {home}, which {problem}")
    }

    /// A Ready node that has the volume's directory.
    async fn holder<'v>(&self, volume: PersistentVolume<'_>, nodes: &'v [Value]) -> Option<&'v str> {
        for node in nodes.iter().map(Node::of).filter(|node| node.is_ready()).map(|node| node.metadata().name()) {
            if self.inspect(volume, node, false).await.is_ok_and(|found| found.exists) {
                return Some(node);
            }
        }
        None
    }

    async fn move_all(&self, moves: &[Move<'_>], claims: &[String], target: Node<'_>, nodes: &[Value]) -> Result<()> {
        let to = target.metadata().name();
        self.await_budgets(claims).await?;
        let mirror = self.copy_first(moves, to).await.with_context(|| format!("copy to {to}"))?;
        // Meanwhile the volumes cannot fail over, and their standby gets no update.
        let allowed = tokio::time::timeout(BUDGET_TIMEOUT, self.await_budgets(claims)).await;
        allowed.ok().context("a disruption budget no longer allows its Pod to stop\nhint: run the command again")??;
        for it in moves {
            self.hold(it.volume, it.source.map(|_| to)).await?;
        }
        (self.observer)(Event::Reached("volume held"));
        for it in moves {
            self.renew(it.volume).await?;
        }
        self.stop(claims, moves.iter().map(|it| it.home).find(|home| find(nodes, home).is_err())).await?;
        for it in moves {
            self.renew(it.volume).await?;
            // Data that only the target has may bear the mark of an undone transfer, whose clean-up would remove it.
            let node = if it.source.is_some() { it.home } else { to };
            self.kubelets.call::<Changed>(node, "mark", &self.query(it.volume)).await?;
        }
        (self.observer)(Event::Reached("volume marked"));
        let mut mirrored = match mirror {
            Some(mirror) => {
                let rest = async { messages::parse::<Mirrored>(mirror.0.receive(&|_| ()).await?) };
                rest.await.with_context(|| format!("copy the rest to {to}"))?.volumes.into_iter()
            }
            None => Vec::new().into_iter(),
        };
        let mut commits = Vec::new();
        for it in moves {
            let (hostname, path) = (objects::hostname(target).to_owned(), it.path.clone());
            let mut commit = Commit { hostname, path, other: Some(it.home.to_owned()), aside: false, standby: None };
            if let Some(source) = it.source {
                let copied = match mirrored.next() {
                    Some(copied) => copied,
                    None => {
                        self.copy(it, source, to).await.with_context(|| format!("copy from {} to {to}", it.home))?
                    }
                };
                self.report_copy(to, &copied);
                // The original is not deleted if it has something that the copy lacks.
                commit.aside = copied.packed.is_lossy();
            }
            commits.push((it.volume.metadata().name(), commit));
        }
        self.commit_all(&commits).await
    }

    /// Copies the volumes while their Pods run, until little is left. The returned operation sends the rest once they
    /// are marked. `None` if they must be copied after the Pods have stopped.
    async fn copy_first(&self, moves: &[Move<'_>], to: &str) -> Result<Option<Call>> {
        let Some((Move { home, .. }, source)) = moves.first().and_then(|first| Some((first, first.source?))) else {
            return Ok(None);
        };
        if moves.iter().any(|it| it.home != *home || it.source.is_none()) {
            return Ok(None);
        }
        let entries = moves.iter().fold(0, |sum: u64, it| sum.saturating_add(it.entries));
        let obstacle = match moves.iter().all(|it| it.can_mirror) {
            true => (entries > MAX_MIRRORED_ENTRIES).then_some("it has too many files to follow while they change"),
            false => Some("a node runs an older version of cox"),
        };
        if let Some(obstacle) = obstacle {
            self.say(format!("the app is stopped for the whole copy, because {obstacle}"));
            return Ok(None);
        }
        let volumes: Vec<_> = moves.iter().map(|it| it.volume).collect();
        for &volume in &volumes {
            self.announce(volume, to, false).await?;
        }
        let (standby, read) = (standby_on(moves, to), &self.query_of_all(&volumes));
        let total = if standby.is_some() { 0 } else { moves.iter().map(|it| it.bytes).sum() };
        let progress = &|bytes: u64| {
            (self.observer)(Event::Copied { bytes, total: if total == 0 { 0 } else { bytes.max(total) } })
        };
        let what = if standby.is_some() { "what the standby copy lacks of claim" } else { "claim" };
        moves.iter().for_each(|it| self.say(format!("copying {what} {} from {home} to {to}", it.claim)));
        let write = &read.clone().with("set", &standby.unwrap_or_default());
        let (mirror, _offer) =
            Route { kubelets: &self.kubelets, source, read, target: to, write, progress }.start("mirror").await?;
        let Mirrored { unreachable, .. } = messages::parse(mirror.0.receive(progress).await?)?;
        if unreachable.is_some() {
            self.say(format!("the app is stopped for the whole copy, because {to} cannot reach {home}"));
            return Ok(None);
        }
        (self.observer)(Event::Reached("volume caught up"));
        Ok(Some(mirror))
    }

    /// The target fetches from the source. Only if it cannot connect does the data pass through this process.
    async fn copy(&self, it: &Move<'_>, source_node: Node<'_>, target: &str) -> Result<Changed> {
        let (source, query) = (it.home, self.query(it.volume));
        self.say(format!("copying claim {} from {source} to {target}", it.claim));
        let progress = |bytes: u64| (self.observer)(Event::Copied { bytes, total: it.bytes });
        let (read, write, progress) = (&query, &query, &progress);
        let route = Route { kubelets: &self.kubelets, source: source_node, read, target, write, progress };
        self.renew(it.volume).await?;
        let pulled = route.pull().await?;
        let Some(why) = &pulled.unreachable else { return Ok(pulled) };
        self.say(format!("{target} cannot reach {source} ({why}), so the data goes through this machine"));
        self.renew(it.volume).await?;
        route.relay().await
    }
}
