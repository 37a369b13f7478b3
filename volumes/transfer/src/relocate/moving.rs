//! The steps of `cox volume move`.

use anyhow::{Context as _, Result, bail};
use json::Value;
use util::size;
use views::core::v1::{Node, PersistentVolume};

use super::state::Commit;
use super::{Event, Session, find, plan, pods};
use crate::between::Route;
use crate::messages::{Changed, Inspected};
use crate::objects;

/// One volume that is to be moved.
struct Move<'a> {
    volume: PersistentVolume<'a>,
    claim: &'a str,
    /// The node that its PersistentVolume names.
    home: &'a str,
    /// The Node to copy it from. `None` if only the target has the data, as after a cluster restore undid a move.
    source: Option<Node<'a>>,
    bytes: u64,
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

impl Session<'_> {
    /// Moves the volume of `claim` to `node`, together with the other local-path volumes of its Pods. It first ends an
    /// interrupted transfer of any of them.
    pub async fn move_claim(&self, claim: &str, node: &str) -> Result<()> {
        self.volume_of(claim).await?;
        let (pods, mut volumes) = (self.pods().await?, Vec::new());
        let claims = self.companions(claim, &pods).await?;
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
        if let Some(free) = moves.first().map(|it| it.free).filter(|free| *free < needed) {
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
        let Inspected { path, free, exists: is_on_target, .. } = self.inspect(volume, node, false).await?;
        let prepared = Move { volume, claim, home, source: None, bytes: 0, path, free };
        let source = find(nodes, home).ok();
        let cause = match source {
            Some(source) if !source.is_ready() => Unavailable::NodeDown,
            Some(_) => match self.inspect(volume, home, true).await? {
                original if original.exists => return Ok(Move { source, bytes: original.bytes, ..prepared }),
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
        for it in moves {
            self.hold(it.volume, it.source.map(|_| to)).await?;
        }
        (self.observer)(Event::Reached("volume held"));
        for it in moves {
            self.renew(it.volume).await?;
        }
        self.stop(claims, moves.iter().map(|it| it.home).find(|home| find(nodes, home).is_err())).await?;
        let mut commits = Vec::new();
        for it in moves {
            let (hostname, path) = (objects::hostname(target).to_owned(), it.path.clone());
            let mut commit = Commit { hostname, path, other: Some(it.home.to_owned()), aside: false };
            self.renew(it.volume).await?;
            if let Some(source) = it.source {
                self.kubelets.call::<Changed>(it.home, "mark", &self.query(it.volume)).await?;
                (self.observer)(Event::Reached("volume marked"));
                self.say(format!("copying claim {} from {} to {to}", it.claim, it.home));
                let copied = self.copy(it, source, to).await;
                let copied = copied.with_context(|| format!("copy from {} to {to}", it.home))?;
                self.report_copy(to, &copied);
                // The original is not deleted if it has something that the copy lacks.
                commit.aside = copied.packed.is_lossy();
            } else {
                // The data may have the mark of an undone transfer, whose late clean-up would remove it.
                self.kubelets.call::<Changed>(to, "mark", &self.query(it.volume)).await?;
            }
            commits.push((it.volume.metadata().name(), commit));
        }
        if let [(first, _), others @ ..] = &commits[..] {
            for (name, commit) in others {
                self.prepare(name, commit, first).await?;
            }
        }
        (self.observer)(Event::Reached("volume copied"));
        for (name, commit) in &commits {
            self.commit(name, commit).await?;
            (self.observer)(Event::Reached("one volume committed"));
        }
        (self.observer)(Event::Reached("volume committed"));
        Ok(())
    }

    /// The target fetches from the source. Only if it cannot connect does the data pass through this process.
    async fn copy(&self, it: &Move<'_>, source_node: Node<'_>, target: &str) -> Result<Changed> {
        let (source, query) = (it.home, self.query(it.volume));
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
