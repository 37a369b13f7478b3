//! The state of a transfer, in an annotation of the PersistentVolume, and the writes that change it.
//!
//! | State | Node affinity | `other` | After an interruption |
//! |---|---|---|---|
//! | Held | The old node, and a term that no node matches | The new node | It is undone |
//! | Committed | The new node | The old node | The old copy is removed |
//! | Undone | The old node | The new node | The new copy is removed |
//!
//! Each write is conditional on the object's version, so a transfer is either committed or undone, never both.

use anyhow::{Context as _, Result, bail};
use client::objects::optional;
use extension::Query;
use json::{Value, json};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use views::core::v1::{Node, PersistentVolume, Pod};

use super::{Event, Session};
use crate::objects::{self, affinity, hostname_of};

/// On the PersistentVolume it holds the [`State`]. On the claim it holds the command, for `cox why`.
const ANNOTATION: &str = "coxswain/transfer";
/// How often a write is tried again because the object has changed.
const ATTEMPTS: usize = 5;

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct State {
    pub id: String,
    /// Whether Pods are kept from the volume.
    pub held: bool,
    /// The node whose copy goes when the transfer ends as it stands. The annotation has `""` for none.
    #[serde(deserialize_with = "empty_as_none", serialize_with = "none_as_empty")]
    pub other: Option<String>,
    /// Whether that copy is moved aside instead of being deleted.
    pub aside: bool,
}

fn empty_as_none<'de, D: Deserializer<'de>>(input: D) -> Result<Option<String>, D::Error> {
    Ok(Some(String::deserialize(input)?).filter(|name| !name.is_empty()))
}

fn none_as_empty<S: Serializer>(name: &Option<String>, output: S) -> Result<S::Ok, S::Error> {
    output.serialize_str(name.as_deref().unwrap_or_default())
}

/// What a commit changes.
pub struct Commit<'a> {
    pub hostname: &'a str,
    pub path: &'a str,
    pub state: State,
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
    async fn update(
        &self,
        name: &str,
        change: &dyn Fn(PersistentVolume<'_>) -> Result<Option<Value>>,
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
        let state = State { id: self.id.clone(), held: true, other: other.map(str::to_owned), aside: false };
        let change = |now: PersistentVolume<'_>| match of(now) {
            _ if hostname_of(now) != hostname_of(volume) => bail!("another command has just moved the volume"),
            Some(State { held: true, .. }) => bail!("another command is transferring the volume"),
            _ => Ok(Some(patch(Some(&state), hostname_of(now)))),
        };
        self.update(volume.metadata().name(), &change).await?;
        self.annotate_claim(volume, json!({ANNOTATION: self.command})).await
    }

    /// Points the volume at its new copy, and lets Pods have it.
    pub(super) async fn commit(&self, name: &str, commit: &Commit<'_>) -> Result<()> {
        let change = |now: PersistentVolume<'_>| {
            if of(now).is_none_or(|state| state.id != self.id || !state.held) {
                bail!("another command has taken over the volume");
            }
            let mut patch = patch(Some(&commit.state), commit.hostname);
            patch["spec"]["local"] = json!({"path": commit.path});
            Ok(Some(patch))
        };
        self.update(name, &change).await.map(drop)
    }

    /// Ends the volume's transfer with this ID: undoes it unless it is committed, and removes the copy that lost. A
    /// copy that cannot be removed now only gets a warning, and the next command tries again.
    pub(super) async fn settle(&self, name: &str, id: &str) -> Result<()> {
        let own = |volume: PersistentVolume<'_>| of(volume).filter(|state| state.id == id);
        let release = |now: PersistentVolume<'_>| {
            let released = own(now).filter(|state| state.held).map(|state| State { held: false, ..state });
            Ok(released.map(|state| patch(Some(&state), hostname_of(now))))
        };
        let volume = self.update(name, &release).await?;
        let volume = PersistentVolume::of(&volume);
        let Some(state) = own(volume) else { return Ok(()) };
        let nodes = self.nodes().await?;
        let home = objects::node_of(volume, &nodes);
        self.annotate_claim(volume, json!({ANNOTATION: null, client::volumes::SELECTED_NODE: home})).await?;
        // The scheduler may have bound a Pod before it saw the hold.
        let claim = volume.spec().claim_ref().name();
        for pod in self.pods().await?.iter().map(Pod::of).filter(|pod| objects::uses(*pod, claim)) {
            if state.other.as_deref() == Some(pod.spec().node_name()) && !pod.metadata().is_terminating() {
                self.delete(pod, None).await?;
            }
        }
        if let Err(error) = self.remove_other(name, home, &state, &nodes).await {
            let why = client::error::message(&*error).replace("\nhint: ", "; ");
            if let Some(other) = &state.other {
                self.warn(format!("node {other} may keep a second copy of claim {claim}: {why}"));
                self.say(format!("to remove it later: cox volume move {claim} {home} -n {}", self.namespace));
                return Ok(());
            }
        }
        (self.observer)(Event::Reached("volume discarded"));
        self.update(name, &|now| Ok(own(now).map(|_| patch(None, hostname_of(now))))).await.map(drop)
    }

    async fn remove_other(&self, name: &str, home: &str, state: &State, nodes: &[Value]) -> Result<()> {
        let find = |node: &str| objects::node_named(nodes, node);
        let query = Query::default().with("volume", &name).with("id", &state.id).with("aside", &state.aside);
        let other = state.other.as_deref().filter(|node| find(node).is_some());
        for (node, operation) in std::iter::once((home, "keep")).chain(other.map(|node| (node, "discard"))) {
            if !find(node).is_some_and(Node::is_ready) {
                bail!("node {node} is not Ready");
            }
            self.report_aside(node, &self.kubelets.call(node, operation, &query).await?);
        }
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
    fn the_annotation_has_an_empty_name_for_no_other_node() {
        for (name, other) in [("", None), ("b", Some("b"))] {
            let stored = json!({"id": "1", "held": true, "other": name, "aside": false});
            let state: State = json::from_value(stored.clone()).unwrap();
            assert_eq!((state.other.as_deref(), json!(state)), (other, stored));
        }
    }
}
