//! The two Node annotations of a rotation: the order that moves a machine to a phase, and the machine's report.
//!
//! An order is signed, so that the right to edit Nodes is not enough to make a machine trust a CA.

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use crate::names::CA;
use crate::{Phase, Staged, State, bundle};

/// Holds the result of [`sign`]. The machine removes it when it is done.
pub const ORDER_ANNOTATION: &str = "coxswain/ca-order";
/// Holds a [`Report`] as JSON. A node without it cannot take part.
pub const REPORT_ANNOTATION: &str = "coxswain/ca-status";

/// What a machine reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Report {
    pub server: bool,
    /// The ID of the last rotation that it took part in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotation: Option<String>,
    /// The last phase that it has finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phase: Option<Phase>,
    /// Why it cannot carry out its order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

fn signed_text(node_uid: &str, state: &str) -> String {
    format!("coxswain: order for node {node_uid}: {state}")
}

/// Returns an order that is valid only for the Node with this UID.
pub fn sign(staged: &Staged, phase: Phase, node_uid: &str) -> Result<String> {
    let mut rotation = staged.rotation.clone();
    // Agents need only the cluster CA, and servers have their own copy of the rest.
    rotation.old.0.retain(|name, _| name == CA);
    rotation.new.0.retain(|name, _| name == CA);
    let state = serde_json::to_string(&State { rotation, phase })?;
    let signature = staged.authority()?.sign_message(&signed_text(node_uid, &state))?;
    Ok(format!("{} {state}", STANDARD.encode(signature)))
}

/// Returns the state that an order asks for. Fails unless it comes from one of the `trusted` CAs, or its successor.
pub fn verify(order: &str, node_uid: &str, trusted: &str) -> Result<State> {
    let parse = || {
        let (signature, text) = order.split_once(' ')?;
        Some((STANDARD.decode(signature).ok()?, text, serde_json::from_str::<State>(text).ok()?))
    };
    let (signature, text, state) =
        parse().with_context(|| format!("the annotation {ORDER_ANNOTATION} is malformed"))?;
    ensure!(
        state.rotation.is_endorsed_by(trusted)
            && bundle::has_signed(state.rotation.new.get(CA), &signed_text(node_uid, text), &signature),
        "the annotation {ORDER_ANNOTATION} was not signed by a CA that this node trusts"
    );
    Ok(state)
}
