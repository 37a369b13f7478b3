//! Moves a claim's volume, fails it over, or replaces its content. Each holds the volume, stops its Pods, puts a
//! complete copy on the new node, and commits with one write. See [`state`] for what an interruption leaves.

mod draining;
mod failover;
mod moving;
mod plan;
mod pods;
pub mod recovery;
mod state;

use std::convert::Infallible;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use client::objects::{Objects, optional, with_query};
use extension::Query;
use futures::future::{LocalBoxFuture, join_all};
use json::{Value, json};
use views::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use views::{ClaimPhase, VolumePhase};

pub use self::plan::obstacle;
use self::state::Commit;
pub use self::state::{is_under_way, may_hold_lease};
use crate::archive::{Sink, Writer};
use crate::messages::{self, Changed, Inspected};
use crate::objects;
use crate::remote::{Kubelets, Upload};

/// How long a new claim may take to get its volume.
const BIND_TIMEOUT: Duration = Duration::from_secs(120);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);
/// How long a command that has failed tries to undo its work, before it leaves that to the servers.
const UNDO_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a command renews its holds. See [`recovery`].
const RENEW_INTERVAL: Duration = Duration::from_secs(5);

/// What a command reports while it works.
pub enum Event<'a> {
    /// A line for the user.
    Said(&'a str),
    Warning(&'a str),
    /// The bytes that were copied, of a total that is 0 if it is unknown.
    Copied {
        bytes: u64,
        total: u64,
    },
    /// A point at which tests kill the command.
    Reached(&'static str),
}

/// Passes the entries of a volume, which has the given name, to a sink. It runs in a thread of its own.
pub type Content = Box<dyn FnOnce(&str, &mut dyn Sink) -> Result<()> + Send>;

/// One run of a command.
pub struct Session<'a> {
    api: Objects,
    kubelets: Kubelets,
    namespace: &'a str,
    /// The command line that would finish the work.
    command: &'a str,
    observer: &'a (dyn Fn(Event<'_>) + Sync),
    id: String,
    /// Whether Pods are evicted, and not deleted.
    respects_budgets: bool,
}

impl<'a> Session<'a> {
    pub fn new(
        client: kube::Client,
        namespace: &'a str,
        command: &'a str,
        observer: &'a (dyn Fn(Event<'_>) + Sync),
    ) -> Self {
        let (api, kubelets) = (Objects::new(client.clone()).with_timeout(REQUEST_TIMEOUT), Kubelets(client));
        let id = uuid::Uuid::new_v4().to_string();
        Self { api, kubelets, namespace, command, observer, id, respects_budgets: false }
    }

    /// Makes a move wait until the PodDisruptionBudgets allow its Pods to stop.
    pub fn respecting_budgets(self) -> Self {
        Self { respects_budgets: true, ..self }
    }

    /// Replaces the content of the volume of `claim`. It goes to `node`; by default it stays, unless its node is down
    /// or gone. The former content is moved aside if its node is up. `template` is the claim to create if there is
    /// none. Returns the node.
    pub async fn replace(
        &self,
        claim: &str,
        node: Option<&str>,
        template: Option<PersistentVolumeClaim<'_>>,
        content: Content,
    ) -> Result<String> {
        let (pods, nodes) = (self.pods().await?, self.nodes().await?);
        let only = [claim.to_owned()];
        let users = pods::users(&pods, &only);
        let mut homes = Vec::new();
        for other in self.companions(claim, &pods).await? {
            match self.volume_of(&other).await {
                Ok(volume) => homes.push((other, objects::node_of(PersistentVolume::of(&volume), &nodes).to_owned())),
                Err(error) if error.is::<client::error::Error>() => return Err(error),
                // The claim has no volume that could be restored.
                Err(_) => {}
            }
        }
        let target = match node {
            Some(node) => find(&nodes, node)?,
            None => {
                let preferred = homes.iter().filter_map(|(_, home)| find(&nodes, home).ok());
                let fitting = nodes.iter().map(Node::of).filter(|node| plan::obstacle(*node, &users).is_none());
                let found = preferred.filter(|node| node.is_ready()).chain(fitting).next();
                found.context("no node is Ready and fits its Pods\nhint: name one with --node to see why")?
            }
        };
        let node = target.metadata().name();
        let stays = homes.iter().any(|(other, home)| other == claim && home == node) && target.is_ready();
        if let Some(why) = plan::obstacle(target, &users).filter(|_| !stays) {
            bail!("node {node} cannot take it: {why}");
        }
        self.require_replaceable(&users, target).await?;
        self.provision(claim, node, template).await?;
        let volume = self.settled_volume_of(claim).await?;
        let volume = PersistentVolume::of(&volume);
        let home = objects::node_of(volume, &nodes);
        let is_lost = !find(&nodes, home).is_ok_and(Node::is_ready);
        let path = self.inspect(volume, node, false).await?.path;
        let has_data = !is_lost && self.inspect(volume, home, false).await?.exists;
        // The standby would be updated to the new content, and it may be the last copy of the old.
        if !has_data && let Some(standby) = self.usable_standby(claim).await? {
            let command = format!("cox volume failover {claim} -n {}", self.namespace);
            bail!("{standby}, which this would overwrite\nhint: run `{command}`; a restore after that keeps its data");
        }
        let work = async {
            self.hold(volume, (home != node).then_some(node)).await?;
            self.renew(volume).await?;
            self.stop(&only, is_lost.then_some(home)).await?;
            if !is_lost {
                self.renew(volume).await?;
                self.kubelets.call::<Changed>(home, "mark", &self.query(volume)).await?;
            }
            self.renew(volume).await?;
            self.write(volume, node, content).await.with_context(|| format!("copy to node {node}"))?;
            let other = (!is_lost && home != node).then(|| home.to_owned());
            let commit =
                Commit { hostname: objects::hostname(target).to_owned(), path, other, aside: true, standby: None };
            self.commit(volume.metadata().name(), &commit).await
        };
        self.transact(&[volume], Box::pin(work)).await?;
        if is_lost {
            self.say(format!("if node {home} returns, it keeps the former data in {}", volume.spec().local().path()));
        }
        homes.retain(|(other, home)| other != claim && home != node);
        for (other, home) in &homes {
            self.warn(format!("its Pod also needs claim {other}, which is on {home}: move or restore that to {node}"));
        }
        if homes.is_empty() && !users.is_empty() {
            self.await_start(&only, node).await;
        }
        Ok(node.to_owned())
    }

    /// The name of the claim's node, if that is Ready and has the volume's data.
    pub async fn node_with_data(&self, claim: &str) -> Result<Option<String>> {
        let (volume, nodes) = (self.volume_of(claim).await?, self.nodes().await?);
        let volume = PersistentVolume::of(&volume);
        let home = objects::node_of(volume, &nodes);
        let has_data = find(&nodes, home).is_ok_and(Node::is_ready) && self.inspect(volume, home, false).await?.exists;
        Ok(has_data.then(|| home.to_owned()))
    }

    async fn write(&self, volume: PersistentVolume<'_>, node: &str, content: Content) -> Result<()> {
        let name = volume.metadata().name().to_owned();
        let upload: Upload = Box::new(move |out| content(&name, &mut Writer::new(out)).map(|()| json!({})));
        let progress = |bytes: u64| (self.observer)(Event::Copied { bytes, total: 0 });
        let written = self.kubelets.open(node, "write", &self.query(volume)).await?.upload(upload, &progress).await?;
        self.report_copy(node, &messages::parse(written)?);
        Ok(())
    }

    /// Gives a claim that is missing or has no volume yet an empty one on `node`.
    async fn provision(&self, claim: &str, node: &str, template: Option<PersistentVolumeClaim<'_>>) -> Result<()> {
        let mut metadata = json!({"name": claim, "annotations": {client::volumes::SELECTED_NODE: node}});
        match (self.claim(claim).await?, template) {
            (Some(found), _) if !PersistentVolumeClaim::of(&found).spec().volume_name().is_empty() => return Ok(()),
            (Some(found), _) => {
                // The UID keeps a copy of this claim from skipping its data source.
                let uid = PersistentVolumeClaim::of(&found).metadata().uid();
                metadata["annotations"][client::volumes::RESTORED] = json!(uid);
                let patched = self.api.merge_patch(&self.claim_path(claim), &json!({"metadata": metadata})).await;
                patched.with_context(|| format!("annotate claim {claim}"))?;
            }
            (None, None) => return Ok(()),
            (None, Some(template)) => {
                metadata["labels"] = template.metadata().labels().json().clone();
                let mut new = json!({"metadata": metadata, "spec": {}});
                // They are copied as JSON, because an empty class differs from an absent one.
                for field in ["accessModes", "resources", "storageClassName"] {
                    new["spec"][field] = template.spec().json()[field].clone();
                }
                let path = format!("/api/v1/namespaces/{}/persistentvolumeclaims", self.namespace);
                let created = optional(self.api.create(&path, &new).await).context("create the claim")?;
                ensure!(created.is_some(), "namespace {} does not exist", self.namespace);
                self.say(format!("created claim {claim}"));
            }
        }
        let deadline = Instant::now() + BIND_TIMEOUT;
        loop {
            let found = self.claim(claim).await?.context("the claim was deleted")?;
            let found = PersistentVolumeClaim::of(&found);
            if found.status().phase() == Some(ClaimPhase::Bound) {
                return Ok(());
            }
            // The provisioner removes the annotation if it cannot use the node.
            let has_node = found.metadata().annotations().get(client::volumes::SELECTED_NODE).is_some();
            ensure!(has_node, "the claim's StorageClass cannot use node {node}\nhint: name another with --node");
            let hint = format!("see `cox why pvc/{claim} -n {}`", self.namespace);
            ensure!(Instant::now() < deadline, "the claim has not got a volume\nhint: {hint}");
            ensure!(!self.is_down(node).await?, "the claim has not got a volume, and node {node} is not Ready");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Runs `work`, and then ends the transfers of `volumes`: also after a failure or Ctrl-C, which undoes them.
    async fn transact(&self, volumes: &[PersistentVolume<'_>], work: LocalBoxFuture<'_, Result<()>>) -> Result<()> {
        let outcome = tokio::select! {
            outcome = unless_interrupted(work) => outcome,
            never = self.keep_renewing(volumes) => match never {},
        };
        let settle = async {
            let all = join_all(volumes.iter().map(|volume| self.settle(volume.metadata().name(), &self.id)));
            let settled = if outcome.is_ok() { all.await } else { tokio::time::timeout(UNDO_TIMEOUT, all).await? };
            settled.into_iter().collect::<Result<()>>()
        };
        let settled = unless_interrupted(Box::pin(settle)).await;
        let Err(error) = settled else { return outcome };
        let why = client::error::message(&*outcome.err().unwrap_or(error));
        bail!("{why}\nhint: the cluster ends the transfer and starts the Pod by itself; see `cox volume list`")
    }

    async fn keep_renewing(&self, volumes: &[PersistentVolume<'_>]) -> Infallible {
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;
            // Failures are ignored: a copy can outlast a short outage of the API, and each step checks its hold.
            let renewals = join_all(volumes.iter().map(|volume| self.renew(*volume)));
            drop(tokio::time::timeout(RENEW_INTERVAL * 2, renewals).await);
        }
    }

    /// Whether the node exists and is not Ready. It lists, because a user needs no right to get Nodes.
    async fn is_down(&self, node: &str) -> Result<bool> {
        let path = with_query("/api/v1/nodes", "fieldSelector", &format!("metadata.name={node}"));
        let found = self.api.list(&path).await.with_context(|| format!("read node {node}"))?;
        Ok(found.iter().any(|node| !Node::of(node).is_ready()))
    }

    async fn nodes(&self) -> Result<Vec<Value>> {
        self.api.list("/api/v1/nodes").await.context("list the nodes")
    }

    async fn volumes(&self) -> Result<Vec<Value>> {
        self.api.list("/api/v1/persistentvolumes").await.context("list the PersistentVolumes")
    }

    async fn volume(&self, name: &str) -> Result<Option<Value>> {
        let path = format!("/api/v1/persistentvolumes/{name}");
        self.api.get_opt(&path).await.with_context(|| format!("read PersistentVolume {name}"))
    }

    async fn claim(&self, name: &str) -> Result<Option<Value>> {
        self.api.get_opt(&self.claim_path(name)).await.with_context(|| format!("read claim {name}"))
    }

    fn claim_path(&self, claim: &str) -> String {
        format!("/api/v1/namespaces/{}/persistentvolumeclaims/{claim}", self.namespace)
    }

    /// The local-path volume of a claim.
    async fn volume_of(&self, claim: &str) -> Result<Value> {
        let found = self.claim(claim).await?;
        let found = found.with_context(|| format!("there is no claim {claim} in namespace {}", self.namespace))?;
        let found = PersistentVolumeClaim::of(&found);
        ensure!(!found.metadata().is_terminating(), "claim {claim} is being deleted");
        let is_ephemeral = found.metadata().controller().is_some_and(|owner| owner.kind() == "Pod");
        ensure!(!is_ephemeral, "claim {claim} is ephemeral, and would be deleted with its Pod");
        let name = found.spec().volume_name();
        ensure!(!name.is_empty(), "claim {claim} has no volume yet");
        let stored = self.volume(name).await?.with_context(|| format!("PersistentVolume {name} does not exist"))?;
        let volume = PersistentVolume::of(&stored);
        ensure!(objects::is_local_path(volume), "claim {claim} does not have a local-path volume");
        let is_bound = volume.spec().claim_ref().uid() == found.metadata().uid();
        ensure!(is_bound, "PersistentVolume {name} belongs to another claim");
        Ok(stored)
    }

    /// As [`Self::volume_of`], after ending an interrupted transfer.
    async fn settled_volume_of(&self, claim: &str) -> Result<Value> {
        let stored = self.volume_of(claim).await?;
        let volume = PersistentVolume::of(&stored);
        let Some(state) = state::of(volume) else { return Ok(stored) };
        let verb = if state::is_under_way(volume) { "undoing" } else { "cleaning up after" };
        self.say(format!("{verb} an earlier transfer of claim {claim}"));
        self.settle(volume.metadata().name(), &state.id).await?;
        self.volume_of(claim).await
    }

    async fn companions(&self, claim: &str, pods: &[Value]) -> Result<Vec<String>> {
        let volumes = self.volumes().await?;
        let local = volumes.iter().map(PersistentVolume::of).filter(|it| objects::is_local_path(*it));
        let bound = local.filter(|it| it.status().phase() == Some(VolumePhase::Bound));
        let local: Vec<String> = bound.map(objects::claim_of).collect();
        Ok(plan::companions(claim, pods, &|other| local.contains(&format!("{}/{other}", self.namespace))))
    }

    fn query(&self, volume: PersistentVolume<'_>) -> Query {
        Query::default().with("volume", &volume.metadata().name()).with("id", &self.id)
    }

    /// For an operation on several volumes.
    fn query_of_all(&self, volumes: &[PersistentVolume<'_>]) -> Query {
        let names: Vec<&str> = volumes.iter().map(|volume| volume.metadata().name()).collect();
        crate::standby::naming(&names).with("id", &self.id)
    }

    async fn inspect(&self, volume: PersistentVolume<'_>, node: &str, measures: bool) -> Result<Inspected> {
        let found: Inspected =
            self.kubelets.call(node, "inspect", &self.query(volume).with("measure", &measures)).await?;
        // The path goes into the PersistentVolume, from which other nodes could mount it.
        ensure!(found.path.ends_with(&format!("/{}", volume.metadata().name())), "node {node} reports an invalid path");
        Ok(found)
    }

    /// Reports what a new copy lacks, and where the data is that it has replaced.
    fn report_copy(&self, node: &str, message: &Changed) {
        message.packed.warnings().into_iter().for_each(|warning| self.warn(warning));
        self.report_aside(node, message);
    }

    fn report_aside(&self, node: &str, message: &Changed) {
        if let Some(path) = &message.aside {
            self.say(format!("the replaced data is in {path} on {node}; delete it when the app works"));
        }
    }

    fn say(&self, text: String) {
        (self.observer)(Event::Said(&text));
    }

    fn warn(&self, text: String) {
        (self.observer)(Event::Warning(&text));
    }
}

fn find<'a>(nodes: &'a [Value], name: &str) -> Result<Node<'a>> {
    objects::node_named(nodes, name).with_context(|| format!("there is no node {name}"))
}

async fn unless_interrupted(work: LocalBoxFuture<'_, Result<()>>) -> Result<()> {
    tokio::select! {
        outcome = work => outcome,
        Ok(()) = tokio::signal::ctrl_c() => Err(anyhow!("interrupted")),
    }
}
