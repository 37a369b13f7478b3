//! Creates a RuntimeClass for each well-known runtime that a node has, so that Pods can name it as they do in k3s.

use std::sync::Arc;

use anyhow::Context as _;
use client::Objects;
use client::informer::Change;
use json::json;
use k8s_openapi::api::core::v1::Node;
use kube::Client;

use crate::context::{Context, is_code};

pub const NAME: &str = "runtimeclass-controller";
const PATH: &str = "/apis/node.k8s.io/v1/runtimeclasses";
/// The handlers that nodes detect. A node can report any name, and must not get a class for it.
const WELL_KNOWN: [&str; 5] = ["crun", "nvidia", "nvidia-cdi", "nvidia-experimental", "runsc"];

pub fn start(context: &Arc<Context>) {
    let queue = context.queue::<&'static str>();
    let changed = queue.clone();
    context.nodes.on_change(move |change| {
        let added = match change {
            Change::Added(node) => new_handlers(None, node),
            Change::Updated { old, new } => new_handlers(Some(&***old), new),
            Change::Deleted(_) => Vec::new(),
        };
        added.into_iter().for_each(|handler| changed.add(handler));
    });
    let (client, nodes) = (context.client(NAME), context.nodes.clone());
    let ready = async move {
        nodes.synced().await;
    };
    context.spawn(NAME, queue, 1, ready, move |handler| create(client.clone(), handler));
}

/// The well-known handlers that a node has gained.
fn new_handlers(old: Option<&Node>, new: &Node) -> Vec<&'static str> {
    let has = |node: &Node, name: &str| {
        let mut handlers = node.status.iter().flat_map(|status| status.runtime_handlers.iter().flatten());
        handlers.any(|handler| handler.name.as_deref() == Some(name))
    };
    WELL_KNOWN.into_iter().filter(|name| has(new, name) && !old.is_some_and(|old| has(old, name))).collect()
}

/// An existing class stays as it is. If a policy forbids the class, it is left to the administrator.
async fn create(client: Client, handler: &'static str) -> anyhow::Result<()> {
    let class = json!({"metadata": {"name": handler}, "handler": handler});
    match Objects::new(client).create(PATH, &class).await {
        Err(error) if is_code(&error, 403) || is_code(&error, 409) => Ok(()),
        created => created.map(drop).with_context(|| format!("create RuntimeClass {handler}")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn only_new_well_known_handlers_get_a_class() {
        let node = |names: &[&str]| -> Node {
            let handlers: Vec<_> = names.iter().map(|name| json!({"name": name})).collect();
            json::from_value(json!({"metadata": {}, "status": {"runtimeHandlers": handlers}})).unwrap()
        };
        let (before, after) = (node(&["", "crun"]), node(&["", "crun", "kata", "runsc"]));
        assert_eq!(new_handlers(None, &after), ["crun", "runsc"]);
        assert_eq!(new_handlers(Some(&before), &after), ["runsc"]);
        assert!(new_handlers(Some(&after), &after).is_empty());
    }
}
