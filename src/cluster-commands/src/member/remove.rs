//! `cox member remove`: removes a server from the store, and then its Node. A second run finishes an interrupted one.

use anyhow::{Result, anyhow, bail};
use client::Objects;
use config::node_metadata::{REMOVED_ANNOTATION, SERVER_ANNOTATION};
use control_plane::request::Request;
use host::progress::{note, say};
use views::core::v1::Node;

use super::plan::Refusal;
use crate::args::MemberRemoveArgs;
use crate::session::Session;

const NODES: &str = "/api/v1/nodes";

pub async fn run(session: &Session, args: &MemberRemoveArgs) -> Result<()> {
    let observed = super::observe(session).await?;
    let api = Objects::new(session.client.api(&session.url).await?);
    let (name, summary) = match observed.removable(&args.name, args.force) {
        Ok(row) => {
            let name = &row.member.name;
            // A member that was added with etcdctl and never started has no name, and another may have the same one.
            let is_unique = observed.rows.iter().filter(|other| other.member.name == *name).count() == 1;
            let has_node = !name.is_empty() && is_unique && mark(&api, name, &row.id()).await;
            session.call::<()>(&Request::RemoveMember { id: row.member.id }).await?;
            say(&format!("server {name} removed"));
            if has_node {
                delete_node(&api, name).await?;
            }
            (name.clone(), observed.without(row.member.id).summary())
        }
        Err(refusal @ Refusal::NotFound { .. }) if observed.has_quorum() => {
            let is_member = |name: &String| observed.rows.iter().any(|row| row.member.name == *name);
            let Some(name) = find_node(&api, &args.name).await?.filter(|it| !is_member(it)) else { bail!("{refusal}") };
            say(&format!("server {name} was already removed"));
            delete_node(&api, &name).await?;
            (name, observed.summary())
        }
        Err(refusal) => bail!("{refusal}"),
    };
    say(&summary);
    say(&format!(
        "If {name} still exists, `cox member rejoin` there brings it back with its volumes. To retire it, run `cox \
         uninstall` and `cox reset` there, which deletes its containers, keys and volumes."
    ));
    note(&format!(
        "hint: if the machine was lost or stolen, run `sudo cox access revoke node {name}`, and then `sudo cox \
         certificates rotate-ca`, because a server holds the cluster's keys"
    ));
    Ok(())
}

/// Returns whether the Node exists. A refusal, as by a webhook, must not prevent the member's removal.
async fn mark(api: &Objects, name: &str, id: &str) -> bool {
    let patch = json::json!({"metadata": {"annotations": {REMOVED_ANNOTATION: id}}});
    let result = api.merge_patch(&format!("{NODES}/{name}"), &patch).await;
    !result.is_err_and(|error| client::error::has_code(&error, 404))
}

/// The name of the Node of the former member with this name or ID.
async fn find_node(api: &Objects, member: &str) -> Result<Option<String>> {
    let nodes = api.list(NODES).await.map_err(|error| anyhow!("list the Nodes: {}", client::error::message(&error)))?;
    let found = nodes.iter().map(Node::of).find(|node| belongs_to(*node, member));
    Ok(found.map(|node| node.metadata().name().to_owned()))
}

fn belongs_to(node: Node<'_>, member: &str) -> bool {
    let metadata = node.metadata();
    match metadata.annotations().get(REMOVED_ANNOTATION) {
        Some(id) => [id, metadata.name()].contains(&member),
        // The fault that interrupted the removal may also have prevented the mark. A removed server stops.
        None => metadata.name() == member && metadata.annotations().contains_key(SERVER_ANNOTATION) && !node.is_ready(),
    }
}

async fn delete_node(api: &Objects, name: &str) -> Result<()> {
    if let Err(error) = api.delete(&format!("{NODES}/{name}")).await {
        bail!("cannot delete Node {name}: {}\nhint: run `cox delete node {name}`", client::error::message(&error));
    }
    say(&format!("node {name} deleted"));
    Ok(())
}
