//! Keeps two machines from running as one node.
//!
//! The cluster gives a name's certificate to one machine only. But a cloned machine has that certificate too, and so
//! has one that was replaced while it was away. So a machine records its ID and address on its Node, checks them before
//! its kubelet starts, and watches them while it runs.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use apiserver_auth::pki::machine_key::{ADDRESS_ANNOTATION, ID_ANNOTATION};
use client::nodes::is_unreachable;
use client::{Api, Informer, watch};
use config::data_dir::place;
use controller_manager::NameHolder;
use datadir::layout::Layout;
use host::identity::Identity;
use host::progress::Progress;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use kube::Client;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use startup::machine::Machine;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::same_volume;

/// How long a start waits for the API before it goes ahead without the check. Static Pods and DNS need no server.
const API_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(500);
const DEFAULT_LEASE_SECONDS: i32 = 40;

/// The cluster refused this machine's node name. Holds the cluster's explanation.
#[derive(Debug)]
pub struct NameTaken(pub String);

impl fmt::Display for NameTaken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for NameTaken {}

/// Turns a [`NameTaken`] into the message for a refused join. Other errors pass.
pub fn explain(server: &str, machine: &Machine, error: anyhow::Error) -> anyhow::Error {
    let Some(why) = error.downcast_ref::<NameTaken>() else { return error };
    anyhow!("cannot join {server}: {why}\nhint: {}", refusal_hint(why, &machine.name, machine.ip))
}

fn refusal_hint(why: &NameTaken, name: &str, ip: IpAddr) -> String {
    let at_this_address = NameHolder { id: None, address: Some(ip.to_string()) };
    if why.0 == at_this_address.refusal(name) {
        return format!(
            "that is this machine's address; if it was reset or reinstalled, run `kubectl delete node {name}` and \
             join again"
        );
    }
    format!("pass --node-name, or run `kubectl delete node {name}` if that machine is gone")
}

/// The error for a machine whose original still runs at `address`.
pub fn cloned(layout: &Layout, name: &str, address: &str) -> anyhow::Error {
    anyhow!(
        "cannot start: node {name:?} is already running on another machine ({address}), and {} is a copy of its data \
         directory\nhint: to replace the other machine, stop it first; to add this one as a new node, run `cox \
         reset{}`, which deletes its volumes, and join with another --node-name",
        layout.dir().display(),
        place(layout)
    )
}

/// What is already known about other machines with this name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// This machine has the only copy of the store, so the name is its own even if the store came from a backup.
    OnlyServer,
    /// The store has checked that no copy of this server runs at its former address.
    StoreMember,
    None,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Own,
    /// This machine's address has changed, or the machine is a clone.
    Elsewhere,
    Foreign,
}

/// This machine's claim to its node name.
pub struct Claim {
    layout: Layout,
    name: String,
    id: String,
    address: String,
    /// What the Node said before this machine took it. A cache or a failed write may still show it.
    replaced: Option<NameHolder>,
    node: tokio::sync::watch::Sender<Option<Arc<Node>>>,
}

impl Claim {
    /// Takes the Node for this machine and saves the machine's identity. Call it before the kubelet starts, with the
    /// node's own client.
    ///
    /// If the API cannot be reached, it waits only if the address has changed. Otherwise [`Claim::watch`] checks later.
    ///
    /// # Errors
    /// Another machine has the name.
    pub async fn establish(
        layout: &Layout,
        machine: &Machine,
        client: &Client,
        evidence: Evidence,
        progress: &Progress,
    ) -> Result<Self> {
        let identity = Identity::load_or_new(layout, &machine.name)?;
        let (name, address) = (machine.name.clone(), machine.ip.to_string());
        let mut claim = Self {
            layout: layout.clone(),
            name,
            id: identity.key()?.id(),
            address,
            replaced: None,
            node: Default::default(),
        };
        // Saved first, so that the Node never has the ID of a key that was lost.
        identity.save(layout)?;
        let is_new_address = identity.address.is_some_and(|last| last != machine.ip);
        let mut has_reported = false;
        loop {
            let why = match timeout(API_TIMEOUT, nodes(client).get_opt(&claim.name)).await {
                Ok(Ok(None)) => break,
                Ok(Ok(Some(node))) => match claim.take(client, node, evidence, progress).await? {
                    Attempt::Done => break,
                    Attempt::Retry => None,
                },
                _ if !is_new_address => {
                    same_volume::record(layout, &claim.address);
                    return Ok(claim);
                }
                Ok(Err(error)) => Some(error.to_string()),
                Err(elapsed) => Some(elapsed.to_string()),
            };
            if let Some(why) = why.filter(|_| !has_reported) {
                progress.waiting(&format!("waiting for a server to confirm this node's address: {why}"));
                has_reported = true;
            }
            sleep(RETRY).await;
        }
        Identity { address: Some(machine.ip), ..identity }.save(layout)?;
        same_volume::record(layout, &claim.address);
        Ok(claim)
    }

    async fn take(&mut self, client: &Client, node: Node, evidence: Evidence, progress: &Progress) -> Result<Attempt> {
        let holder = NameHolder::of(&node).unwrap_or_default();
        let has_stopped = |former| same_volume::last_ran_at(&self.layout, &node, former);
        let node = match (judge(&holder, &self.id, &self.address), evidence) {
            (Verdict::Own, _) | (_, Evidence::OnlyServer) | (Verdict::Elsewhere, Evidence::StoreMember) => node,
            (Verdict::Elsewhere, Evidence::None) if holder.address.as_deref().is_some_and(has_stopped) => node,
            (Verdict::Elsewhere, Evidence::None) => {
                let (name, former) = (&self.name, holder.address.as_deref().unwrap_or_default());
                progress.reached(&format!("node {name} had the address {former}; checking that it has stopped there"));
                match observe(client, name).await {
                    Ok(Observed::Running) => return Err(cloned(&self.layout, name, former)),
                    Ok(Observed::Stopped(node)) if NameHolder::of(&node).as_ref() == Some(&holder) => *node,
                    Ok(Observed::Stopped(_)) | Err(_) => return Ok(Attempt::Retry),
                }
            }
            (Verdict::Foreign, _) => bail!(
                "cannot start: {}\nhint: run `kubectl delete node {}` if that machine is gone; otherwise run `cox \
                 reset{}`, which deletes this machine's volumes, and join with another --node-name",
                holder.refusal(&self.name),
                self.name,
                place(&self.layout)
            ),
        };
        self.replaced = Some(holder);
        Ok(match self.record(client, &node).await {
            Err(client::Error::Api(status)) if status.code == 409 => Attempt::Retry,
            // A cluster must start when its store is full. `watch` repeats the write.
            _ => Attempt::Done,
        })
    }

    /// Records this machine on a Node that its kubelet has just registered. Without that, a machine that stops right
    /// after its first start could not prove the name again. Gives up soon, because [`Claim::watch`] writes it too.
    pub async fn record_on_new_node(&self, client: &Client) {
        let attempts = async {
            while let Ok(node) = nodes(client).get(&self.name).await {
                let has_id = NameHolder::of(&node).is_some_and(|holder| holder.id.is_some());
                let result = if has_id { Ok(()) } else { self.record(client, &node).await };
                if !matches!(result, Err(client::Error::Api(status)) if status.code == 409) {
                    break;
                }
            }
        };
        if timeout(API_TIMEOUT, attempts).await.is_err() {
            tracing::debug!("timed out recording this machine on its new Node");
        }
    }

    /// Yields this machine's Node as [`Claim::watch`] sees it, which saves others a watch of their own.
    pub fn node(&self) -> tokio::sync::watch::Receiver<Option<Arc<Node>>> {
        self.node.subscribe()
    }

    /// Keeps this machine recorded on its Node. Returns a description when another machine appears there instead; the
    /// caller then restarts, so that [`Claim::establish`] decides.
    pub async fn watch(&mut self, client: &Client) -> String {
        let stop = CancellationToken::new();
        let _watching = stop.clone().drop_guard();
        let changed = Arc::new(tokio::sync::Notify::new());
        let (informer, wake) = (Informer::<Node>::idle(), Arc::clone(&changed));
        informer.on_change(move |_| wake.notify_one());
        informer.watch(nodes(client), watch::Config::default().fields(&format!("metadata.name={}", self.name)), stop);
        let mut backoff = client::Backoff::default();
        let mut was_reported = false;
        loop {
            changed.notified().await;
            let Some(node) = informer.get("", &self.name) else { continue };
            let holder = NameHolder::of(&node).unwrap_or_default();
            if holder.id.is_some() && judge(&holder, &self.id, &self.address) == Verdict::Own {
                self.replaced = None;
                self.node.send_replace(Some(Arc::clone(&node)));
                let is_reported = reports(&node, &self.address);
                if std::mem::replace(&mut was_reported, is_reported) && !is_reported {
                    self.restore_address(client).await;
                }
            } else if holder.id.is_some() && self.replaced.as_ref() != Some(&holder) {
                return holder.refusal(&self.name);
            } else if let Err(error) = self.record(client, &node).await {
                tracing::debug!(%error, "failed to record this machine on its Node; retrying");
                sleep(backoff.wait()).await;
                changed.notify_one();
            }
        }
    }

    /// A machine that returns after it was replaced may write its status once before it stops. This kubelet would not
    /// write again for minutes.
    async fn restore_address(&self, client: &Client) {
        let patch = json!({"status": {"addresses": [{"type": "InternalIP", "address": self.address}]}});
        if let Err(error) =
            nodes(client).patch_status(&self.name, &PatchParams::default(), &Patch::Strategic(&patch)).await
        {
            tracing::warn!(%error, "failed to restore this node's address in its status");
        }
    }

    /// Fails with a conflict if the Node has changed since it was read, so that only one of two clones succeeds.
    async fn record(&self, client: &Client, node: &Node) -> client::Result<()> {
        let own = NameHolder { id: Some(self.id.clone()), address: Some(self.address.clone()) };
        if NameHolder::of(node) == Some(own) {
            return Ok(());
        }
        let annotations = json!({ID_ANNOTATION: self.id, ADDRESS_ANNOTATION: self.address});
        let patch =
            json!({"metadata": {"resourceVersion": node.metadata.resource_version, "annotations": annotations}});
        nodes(client).patch(&self.name, &PatchParams::default(), &Patch::Merge(&patch)).await
    }
}

enum Attempt {
    Done,
    Retry,
}

enum Observed {
    Running,
    /// With the Node as it is now.
    Stopped(Box<Node>),
}

/// Watches a node's lease until it is clear whether a kubelet renews it. Times are not compared, as clocks may differ.
async fn observe(client: &Client, name: &str) -> client::Result<Observed> {
    let leases: Api<Lease> = Api::namespaced(client.clone(), "kube-node-lease");
    let spec = |lease: Option<Lease>| lease.and_then(|lease| lease.spec).unwrap_or_default();
    let first = spec(leases.get_opt(name).await?);
    // A kubelet renews four times in the lease's duration, so this is one and a half periods.
    let seconds = first.lease_duration_seconds.unwrap_or(DEFAULT_LEASE_SECONDS).unsigned_abs();
    let deadline = Instant::now() + Duration::from_secs(seconds.into()) * 3 / 8;
    loop {
        let node = nodes(client).get(name).await?;
        if spec(leases.get_opt(name).await?).renew_time != first.renew_time {
            return Ok(Observed::Running);
        }
        if is_unreachable(&node) || Instant::now() >= deadline {
            return Ok(Observed::Stopped(Box::new(node)));
        }
        sleep(RETRY).await;
    }
}

fn nodes(client: &Client) -> Api<Node> {
    Api::all(client.clone())
}

/// Fails with [`NameTaken`] if the Node is registered and `is_own` rejects its holder. If the Node cannot be read,
/// [`Claim::establish`] checks later.
pub async fn refuse_unless(client: &Client, name: &str, is_own: impl Fn(&NameHolder) -> bool) -> Result<()> {
    let node = nodes(client).get_opt(name).await.ok().flatten();
    match node.as_ref().and_then(NameHolder::of).filter(|holder| !is_own(holder)) {
        Some(holder) => Err(NameTaken(holder.refusal(name)).into()),
        None => Ok(()),
    }
}

/// Two machines cannot have one address, so the address decides first.
fn judge(holder: &NameHolder, id: &str, address: &str) -> Verdict {
    if holder.address.as_deref().is_none_or(|theirs| theirs == address) {
        Verdict::Own
    } else if holder.id.as_deref().is_none_or(|theirs| theirs == id) {
        Verdict::Elsewhere
    } else {
        Verdict::Foreign
    }
}

fn reports(node: &Node, address: &str) -> bool {
    node.status.iter().flat_map(|status| status.addresses.iter().flatten()).any(|it| it.address == address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_judged_by_its_address_and_then_by_its_machine() {
        for (id, address, expected) in [
            (None, None, Verdict::Own),
            (None, Some("here"), Verdict::Own),
            (Some("me"), Some("here"), Verdict::Own),
            (Some("lost key"), Some("here"), Verdict::Own),
            (None, Some("there"), Verdict::Elsewhere),
            (Some("me"), Some("there"), Verdict::Elsewhere),
            (Some("other"), Some("there"), Verdict::Foreign),
        ] {
            let holder = NameHolder { id: id.map(str::to_owned), address: address.map(str::to_owned) };
            assert_eq!(judge(&holder, "me", "here"), expected, "{holder:?}");
        }
    }
}
