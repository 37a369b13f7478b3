//! The state of a transfer, in an annotation of the PersistentVolume, and the writes that change it.
//!
//! | State | Node affinity | `other` | After an interruption |
//! |---|---|---|---|
//! | Copying | The old node | The new node | It is undone |
//! | Held | The old node, and a term that no node matches | The new node | It is undone |
//! | Committed | The new node | The old node | The old copy is removed |
//! | Undone | The old node | The new node | The new copy is removed |
//!
//! Each write is conditional on the object's version, so a transfer is either committed or undone, never both.
//! Of volumes that move together, the commit of the first decides for all: see [`Prepared`].

use anyhow::{Context as _, Result, bail};
use client::objects::optional;
use extension::Query;
use json::{Value, json};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use views::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use volume_api::standby::STATE_ANNOTATION;

use super::{Event, Session};
use crate::objects::{self, affinity, hostname_of};

/// On the PersistentVolume it holds the [`State`]. On the claim it holds the command, for `cox why`.
const ANNOTATION: &str = api::local_path::TRANSFER;
/// How often a write is tried again because the object has changed.
const ATTEMPTS: usize = 5;
const HOLD_LOST: &str = "another command has taken over the volume, or the cluster has ended the transfer because this \
    command was paused or cut off\nhint: run the command again";

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct State {
    pub id: String,
    /// Whether Pods are kept from the volume.
    pub held: bool,
    /// Whether the command is at work while Pods may still use the volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub copying: bool,
    /// Whether it is held for a failover. Its node then gets no lease from the servers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failover: bool,
    /// The node whose copy goes when the transfer ends as it stands. The annotation has `""` for none.
    #[serde(deserialize_with = "empty_as_none", serialize_with = "none_as_empty")]
    pub other: Option<String>,
    /// Whether that copy is moved aside instead of being deleted.
    pub aside: bool,
    /// How often the command has renewed its hold. Commands of older releases do not renew it, and leave this out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renewals: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prepared: Option<Prepared>,
}

/// A commit that anyone who ends the transfer must apply if the volume `follows` has moved. Otherwise an interruption
/// between two commits would leave a Pod's volumes on different nodes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Prepared {
    follows: String,
    commit: Commit,
}

fn empty_as_none<'de, D: Deserializer<'de>>(input: D) -> Result<Option<String>, D::Error> {
    Ok(Some(String::deserialize(input)?).filter(|name| !name.is_empty()))
}

fn none_as_empty<S: Serializer>(name: &Option<String>, output: S) -> Result<S::Ok, S::Error> {
    output.serialize_str(name.as_deref().unwrap_or_default())
}

/// What a commit changes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Commit {
    pub hostname: String,
    pub path: String,
    /// This and `aside` go into the new [`State`].
    pub other: Option<String>,
    pub aside: bool,
    /// The new value of the standby's annotation, after a failover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<String>,
}

/// Another command has the volume, or has changed it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Contended(pub &'static str);

impl Commit {
    fn patch(&self, id: &str) -> Value {
        let state = State { id: id.to_owned(), other: self.other.clone(), aside: self.aside, ..State::default() };
        let mut patch = patch(Some(&state), &self.hostname);
        patch["spec"]["local"] = json!({"path": self.path.as_str()});
        if let Some(standby) = &self.standby {
            patch["metadata"]["annotations"][STATE_ANNOTATION] = standby.as_str().into();
        }
        patch
    }
}

/// The volume's state, if the transfer with this ID holds it.
fn held_by(volume: PersistentVolume<'_>, id: &str) -> Option<State> {
    of(volume).filter(|state| state.id == id && state.held)
}

/// The volume's state, if the transfer with this ID is neither committed nor undone.
fn owned_by(volume: PersistentVolume<'_>, id: &str) -> Option<State> {
    of(volume).filter(|state| state.id == id && (state.held || state.copying))
}

/// Whether a transfer of the volume is neither committed nor undone.
pub fn is_under_way(volume: PersistentVolume<'_>) -> bool {
    of(volume).is_some_and(|state| state.held || state.copying)
}

/// Whether the servers renew the lease of the node with this hostname: it has the volume, and no failover has begun.
pub fn may_hold_lease(volume: PersistentVolume<'_>, hostname: &str) -> bool {
    // A state that does not parse may be that of a failover.
    let is_idle = volume.metadata().annotations().get(ANNOTATION).is_none();
    hostname_of(volume) == hostname && (is_idle || of(volume).is_some_and(|state| !state.failover))
}

/// The patch that undoes the transfer with this ID, unless it is already committed or undone.
fn undo(volume: PersistentVolume<'_>, id: &str) -> Option<Value> {
    let state = State { held: false, copying: false, failover: false, prepared: None, ..owned_by(volume, id)? };
    Some(patch(Some(&state), hostname_of(volume)))
}

/// Whether a name is safe in a request's path. The API does not validate the names that a PersistentVolume refers to,
/// and the servers follow them with full rights.
fn is_plain_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '.')
}

pub fn of(volume: PersistentVolume<'_>) -> Option<State> {
    json::from_str(volume.metadata().annotations().get(ANNOTATION)?).ok()
}

fn patch(state: Option<&State>, hostname: &str) -> Value {
    json!({
        "metadata": {"annotations": {ANNOTATION: state.map(|state| json!(state).to_string())}},
        "spec": {"nodeAffinity": affinity(hostname, state.is_some_and(|state| state.held))},
    })
}

impl Session<'_> {
    /// Applies the patch that `change` makes for the volume as it is now, if any. Returns the volume after that.
    pub(super) async fn update(
        &self,
        name: &str,
        change: &(dyn Fn(PersistentVolume<'_>) -> Result<Option<Value>> + Sync),
    ) -> Result<Value> {
        let path = format!("/api/v1/persistentvolumes/{name}");
        let gone = || format!("PersistentVolume {name} was deleted");
        for _ in 0..ATTEMPTS {
            let stored = self.volume(name).await?.with_context(gone)?;
            let volume = PersistentVolume::of(&stored);
            let Some(mut patch) = change(volume)? else { return Ok(stored) };
            patch["metadata"]["resourceVersion"] = volume.metadata().resource_version().into();
            let written = optional(self.api.merge_patch(&path, &patch).await);
            match written.as_ref().err().and_then(|error| client::error::status(error)) {
                Some(status) if status.code == 409 => {}
                // Only Kubernetes' wording tells this apart from the denial of an admission policy.
                Some(status) if status.message.contains("immutable") => {
                    bail!("the server cannot move volumes\nhint: upgrade cox on all servers")
                }
                _ => return written.with_context(|| format!("update PersistentVolume {name}"))?.with_context(gone),
            }
        }
        bail!("PersistentVolume {name} keeps changing")
    }

    /// Keeps Pods from the volume, which must still be where `volume` says.
    pub(super) async fn hold(&self, volume: PersistentVolume<'_>, other: Option<&str>) -> Result<()> {
        self.begin(volume, State { held: true, other: other.map(str::to_owned), ..State::default() }).await
    }

    /// As [`Self::hold`]. The volume's standby and lease must also be as `volume` says.
    pub(super) async fn hold_for_failover(&self, volume: PersistentVolume<'_>, other: &str) -> Result<()> {
        self.begin(volume, State { held: true, failover: true, other: Some(other.to_owned()), ..State::default() })
            .await
    }

    /// Starts a transfer without a hold, so that the servers clean up on `other` if the command dies.
    pub(super) async fn announce(&self, volume: PersistentVolume<'_>, other: &str, aside: bool) -> Result<()> {
        self.begin(volume, State { copying: true, other: Some(other.to_owned()), aside, ..State::default() }).await
    }

    async fn begin(&self, volume: PersistentVolume<'_>, state: State) -> Result<()> {
        let state = State { id: self.id.clone(), renewals: Some(0), ..state };
        let fence = |it: PersistentVolume<'_>| crate::standby::state_of(it).map(|it| (it.place, it.lease));
        let change = |now: PersistentVolume<'_>| match of(now) {
            _ if hostname_of(now) != hostname_of(volume) => {
                bail!(Contended("another command has just moved the volume"))
            }
            _ if state.failover && fence(now) != fence(volume) => bail!(Contended("its standby has just changed")),
            Some(own) if own.id == self.id && !own.copying => bail!(HOLD_LOST),
            Some(other) if other.id != self.id && is_under_way(now) => {
                bail!(Contended("another command is transferring the volume"))
            }
            _ => Ok(Some(patch(Some(&state), hostname_of(now)))),
        };
        self.update(volume.metadata().name(), &change).await?;
        if state.held { self.annotate_claim(volume, json!({ANNOTATION: self.command})).await } else { Ok(()) }
    }

    /// Shows the servers that the command is alive. Fails if it no longer holds the volume.
    pub(super) async fn renew(&self, volume: PersistentVolume<'_>) -> Result<()> {
        let count = |state: &mut State| state.renewals = state.renewals.map(|count| count.wrapping_add(1));
        self.change_hold(volume.metadata().name(), &count).await
    }

    /// Makes the volume's commit depend on that of the volume `follows`. Its new copy must be complete.
    async fn prepare(&self, name: &str, commit: &Commit, follows: &str) -> Result<()> {
        let prepared = Prepared { follows: follows.to_owned(), commit: commit.clone() };
        self.change_hold(name, &|state| state.prepared = Some(prepared.clone())).await
    }

    async fn change_hold(&self, name: &str, edit: &(dyn Fn(&mut State) + Sync)) -> Result<()> {
        let change = |now: PersistentVolume<'_>| {
            let mut state = owned_by(now, &self.id).context(HOLD_LOST)?;
            edit(&mut state);
            Ok(Some(patch(Some(&state), hostname_of(now))))
        };
        self.update(name, &change).await.map(drop)
    }

    /// Points the volume at its new copy, and lets Pods have it.
    pub(super) async fn commit(&self, name: &str, commit: &Commit) -> Result<()> {
        let change = |now: PersistentVolume<'_>| {
            held_by(now, &self.id).context(HOLD_LOST)?;
            Ok(Some(commit.patch(&self.id)))
        };
        self.update(name, &change).await.map(drop)
    }

    /// Commits several volumes so that the first decides for all. Their new copies must be complete.
    pub(super) async fn commit_all(&self, commits: &[(&str, Commit)]) -> Result<()> {
        if let [(first, _), others @ ..] = commits {
            for (name, commit) in others {
                self.prepare(name, commit, first).await?;
            }
        }
        (self.observer)(Event::Reached("volume copied"));
        for (name, commit) in commits {
            self.commit(name, commit).await?;
            (self.observer)(Event::Reached("one volume committed"));
        }
        (self.observer)(Event::Reached("volume committed"));
        Ok(())
    }

    /// Ends the hold of the transfer with this ID, if it has one. Returns the volume after that.
    async fn release(&self, name: &str, id: &str) -> Result<Value> {
        let prepared = |volume: PersistentVolume<'_>| held_by(volume, id)?.prepared;
        let stored = self.update(name, &|now| Ok(undo(now, id).filter(|_| prepared(now).is_none()))).await?;
        let Some(Prepared { follows, commit }) = prepared(PersistentVolume::of(&stored)) else { return Ok(stored) };
        if is_plain_name(&follows) && self.volume(&follows).await?.is_some() {
            // After this write the command can no longer commit the first volume, so its node is final.
            let first = self.update(&follows, &|now| Ok(undo(now, id))).await?;
            if hostname_of(PersistentVolume::of(&first)) == commit.hostname {
                return self.update(name, &|now| Ok(held_by(now, id).map(|_| commit.patch(id)))).await;
            }
        }
        self.update(name, &|now| Ok(undo(now, id))).await
    }

    /// Ends the volume's transfer with this ID: undoes it unless it is committed, and removes the copy that lost. A
    /// copy that cannot be removed now only gets a warning, and the servers retry. Concurrent calls are safe.
    pub(super) async fn settle(&self, name: &str, id: &str) -> Result<()> {
        let own = |volume: PersistentVolume<'_>| of(volume).filter(|state| state.id == id);
        let volume = self.release(name, id).await?;
        let volume = PersistentVolume::of(&volume);
        let Some(state) = own(volume) else { return Ok(()) };
        let nodes = self.nodes().await?;
        let home = objects::node_of(volume, &nodes);
        let claim = volume.spec().claim_ref().name();
        if self.has_claim(volume).await? {
            self.annotate_claim(volume, json!({ANNOTATION: null, client::volumes::SELECTED_NODE: home})).await?;
            // The scheduler may have bound a Pod before it saw the hold.
            let pods = self.pods().await?;
            for pod in super::pods::users(&pods, &[claim.to_owned()]) {
                if state.other.as_deref() == Some(pod.spec().node_name()) && !pod.metadata().is_terminating() {
                    self.delete(pod, None).await?;
                }
            }
        }
        if let Err(error) = self.remove_other(name, home, &state, &nodes).await {
            let why = client::error::message(&*error).replace("\nhint: ", "; ");
            let node = state.other.as_deref().unwrap_or(home);
            if state.other.is_some() || objects::node_named(&nodes, home).is_some() {
                self.warn(format!(
                    "node {node} may keep a second copy of claim {claim}: {why}; the cluster will retry"
                ));
                return Ok(());
            }
        }
        (self.observer)(Event::Reached("volume discarded"));
        self.update(name, &|now| Ok(own(now).map(|_| patch(None, hostname_of(now))))).await.map(drop)
    }

    /// Whether the claim that the volume names is bound to it. A released volume still names its former claim, and a
    /// new claim may have that name.
    async fn has_claim(&self, volume: PersistentVolume<'_>) -> Result<bool> {
        let name = volume.spec().claim_ref().name();
        if !is_plain_name(self.namespace) || !is_plain_name(name) {
            return Ok(false);
        }
        let claim = self.claim(name).await?;
        Ok(claim.is_some_and(|it| PersistentVolumeClaim::of(&it).spec().volume_name() == volume.metadata().name()))
    }

    async fn remove_other(&self, name: &str, home: &str, state: &State, nodes: &[Value]) -> Result<()> {
        let query = |id: &str| Query::default().with("volume", &name).with("id", &id).with("aside", &state.aside);
        let keep = query(&state.id).with("alone", &state.other.is_none());
        let kept = self.end_on(home, "keep", &keep, nodes).await;
        let Some(other) = state.other.as_deref().filter(|node| objects::node_named(nodes, node).is_some()) else {
            return kept;
        };
        if kept.is_ok() {
            return self.end_on(other, "discard", &query(&state.id), nodes).await;
        }
        if objects::node_named(nodes, home).is_none() {
            // A complete copy may be the last one. No copy is marked with this ID, so only incomplete ones are removed.
            self.end_on(other, "discard", &query(&uuid::Uuid::nil().to_string()), nodes).await?;
        }
        kept
    }

    async fn end_on(&self, node: &str, operation: &str, query: &Query, nodes: &[Value]) -> Result<()> {
        if !objects::node_named(nodes, node).is_some_and(Node::is_ready) {
            bail!("node {node} is not Ready");
        }
        self.report_aside(node, &self.kubelets.call(node, operation, query).await?);
        Ok(())
    }

    async fn annotate_claim(&self, volume: PersistentVolume<'_>, annotations: Value) -> Result<()> {
        let (claim, patch) = (volume.spec().claim_ref().name(), json!({"metadata": {"annotations": annotations}}));
        let patched = optional(self.api.merge_patch(&self.claim_path(claim), &patch).await);
        patched.map(drop).with_context(|| format!("annotate claim {claim}"))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_name_that_would_change_the_request_path_is_refused() {
        assert!(["default", "data-db-0", "a.b", "0"].into_iter().all(is_plain_name));
        for name in ["", "..", "a/b", "a?b", "a#b", "a%2Fb"] {
            assert!(!is_plain_name(name), "{name}");
        }
    }

    #[test]
    fn the_annotation_has_an_empty_name_for_no_other_node() {
        for (name, other) in [("", None), ("b", Some("b"))] {
            let stored = json!({"id": "1", "held": true, "other": name, "aside": false});
            let state: State = json::from_value(stored.clone()).unwrap();
            assert_eq!((state.other.as_deref(), json!(state)), (other, stored));
        }
    }
}
