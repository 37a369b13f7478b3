//! Replaces the content of a claim, for `cox volume restore` and `abandon`. The servers stop the Pods and commit; the
//! command sends the data, because only it has the backup and its key.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use client::objects::{Objects, optional};
use client::volumes::{RESTORED, SELECTED_NODE};
use ctl::transfers::{Event, Follower};
use extension::Query;
use json::json;
use views::ClaimPhase;
use views::core::v1::{Node, PersistentVolumeClaim};
use volume_api::operation::WRITE;
use volume_api::transfer::{Goal, Note, Transfer};
use volume_transfer::archive::{Sink, Writer};
use volume_transfer::messages::{self, Changed};
use volume_transfer::remote::{Kubelets, Upload};

/// How long a new claim may take to get its volume.
const BIND_TIMEOUT: Duration = Duration::from_secs(120);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);

/// Passes the entries of a volume, which has the given name, to a sink. It runs in a thread of its own.
pub type Content = Box<dyn FnOnce(&str, &mut dyn Sink) -> Result<()> + Send>;

/// One claim that is to get new content.
pub struct Replacement<'a> {
    pub client: &'a kube::Client,
    pub namespace: &'a str,
    pub claim: &'a str,
    /// By default it stays, unless its node is down or gone.
    pub node: Option<&'a str>,
    /// Whether the user has confirmed that its machine is off, in case that does not respond.
    pub is_confirmed: bool,
    pub observer: &'a dyn Fn(Event<'_>),
}

impl Replacement<'_> {
    /// The former content is set aside if its node is up. `template` is the claim to create if there is none. Returns
    /// the claim's node.
    pub async fn run(&self, template: Option<PersistentVolumeClaim<'_>>, content: Content) -> Result<String> {
        let goal = Goal::Restore { is_confirmed: self.is_confirmed, is_new: self.provision(template).await? };
        let upload: ctl::transfers::Upload<'_> = Box::new(|transfer| Box::pin(self.upload(transfer, content)));
        let follower = Follower::new(self.client.clone(), self.namespace, self.observer);
        follower.run(self.claim, goal, self.node.unwrap_or_default(), Some(upload), super::interrupted()).await
    }

    async fn upload(&self, Transfer { id, to, plan, .. }: Transfer, content: Content) -> Result<Vec<Note>> {
        let volume = plan.members.first().context("the transfer has no volume")?.volume.clone();
        let query = Query::default().with("volume", &volume).with("id", &id);
        let upload: Upload = Box::new(move |out| content(&volume, &mut Writer::new(out)).map(|()| json!({})));
        let (sender, mut progress) = tokio::sync::watch::channel(0);
        let report = |bytes: u64| _ = sender.send_replace(bytes);
        let write =
            async { Kubelets(self.client.clone()).open(&to, WRITE, &query).await?.upload(upload, &report).await };
        let mut write = std::pin::pin!(write);
        let written = loop {
            tokio::select! {
                written = &mut write => break written.with_context(|| format!("copy to node {to}"))?,
                Ok(()) = progress.changed() => (self.observer)(Event::Copied { bytes: *progress.borrow(), total: 0 }),
            }
        };
        Ok(messages::parse::<Changed>(written)?.notes(&to).collect())
    }

    /// Gives a claim that is missing or has no volume yet an empty one, and returns whether it did.
    async fn provision(&self, template: Option<PersistentVolumeClaim<'_>>) -> Result<bool> {
        let (api, claim) = (Objects::new(self.client.clone()).with_timeout(REQUEST_TIMEOUT), self.claim);
        let collection = format!("/api/v1/namespaces/{}/persistentvolumeclaims", self.namespace);
        let path = format!("{collection}/{claim}");
        let found = api.get_opt(&path).await.with_context(|| format!("read claim {claim}"))?;
        let found = found.as_ref().map(PersistentVolumeClaim::of);
        if found.map_or(template.is_none(), |found| !found.spec().volume_name().is_empty()) {
            return Ok(false);
        }
        // The servers then move it to a node that fits its Pods, unless the user has named one.
        let nodes = api.list("/api/v1/nodes").await.context("list the nodes")?;
        let is_open = |node: &Node<'_>| node.is_ready() && node.spec().unschedulable() != Some(true);
        let node = nodes.iter().map(Node::of).filter(is_open).map(|node| node.metadata().name());
        let node = node.into_iter().find(|name| self.node.is_none_or(|chosen| chosen == *name));
        let node = node.with_context(|| {
            format!("{} is Ready and uncordoned", self.node.map_or("no node".to_owned(), |it| format!("no node {it}")))
        })?;
        let mut metadata = json!({"name": claim, "annotations": {SELECTED_NODE: node}});
        if let Some(found) = found {
            // The UID keeps a copy of this claim from skipping its data source.
            metadata["annotations"][RESTORED] = json!(found.metadata().uid());
            let patched = api.merge_patch(&path, &json!({"metadata": metadata})).await;
            patched.with_context(|| format!("annotate claim {claim}"))?;
        } else if let Some(template) = template {
            metadata["labels"] = template.metadata().labels().json().clone();
            let mut new = json!({"metadata": metadata, "spec": {}});
            // They are copied as JSON, because an empty class differs from an absent one.
            for field in ["accessModes", "resources", "storageClassName"] {
                new["spec"][field] = template.spec().json()[field].clone();
            }
            let created = optional(api.create(&collection, &new).await).context("create the claim")?;
            ensure!(created.is_some(), "namespace {} does not exist", self.namespace);
            (self.observer)(Event::Info(&format!("created claim {claim}")));
        }
        let deadline = Instant::now() + BIND_TIMEOUT;
        loop {
            let found = api.get(&path).await.with_context(|| format!("read claim {claim}"))?;
            let found = PersistentVolumeClaim::of(&found);
            if found.status().phase() == Some(ClaimPhase::Bound) {
                return Ok(true);
            }
            // The provisioner removes the annotation if it cannot use the node.
            let has_node = found.metadata().annotations().get(SELECTED_NODE).is_some();
            ensure!(has_node, "the claim's StorageClass cannot use node {node}\nhint: name another with --node");
            let hint = format!("see `cox why pvc/{claim} -n {}`", self.namespace);
            ensure!(Instant::now() < deadline, "the claim has not got a volume\nhint: {hint}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}
