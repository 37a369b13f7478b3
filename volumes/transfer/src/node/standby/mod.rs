//! A node's part in standby copies and in the mirrors of moves. The servers repeat their assignments, so they
//! are kept only in memory, and the nodes carry on by themselves while the servers are away.

mod source;
mod target;

pub(super) use self::source::{Assigned, send_only};
pub use self::source::{Pace, Source, assign_source, count_sources};
pub(super) use self::target::{Borrowed, Progress};
pub use self::target::{Target, assign_target, revoke, statuses};

use std::sync::Arc;

use anyhow::{Result, ensure};
use extension::Query;
use json::{Value, json};

use super::Host;
use crate::channel::Channel;

/// How many sets a node sends, and how many it receives. Each has a thread and a connection.
const MAX_SETS: usize = 256;

/// Serves a `fetch` with the parameter `set`: the standby's node asks for updates, or the other for its `lease`.
pub(super) async fn serve(host: Host, query: &Query, client: &str, channel: &Arc<Channel>) -> Result<Value> {
    let set = checked(query.text("set"))?;
    match query.text("lease") {
        "" => source::serve(host, set, client, channel).await,
        lease => target::renew(&host, set, lease, client).await.map(|()| json!({})),
    }
}

/// Stops sending and receiving a set, and removes its copy. Blocks.
pub fn remove(host: &Host, set: &str) -> Result<()> {
    source::remove(host, checked(set)?);
    target::remove(host, set)
}

/// Ends the node's part in the mirror of the transfer with this ID. A standby copy that the transfer has used stays,
/// unless `is_kept`: its files are the volumes' then. Blocks.
pub(super) fn end_transfer(host: &Host, id: &str, is_kept: bool) -> Result<()> {
    source::end(host, id);
    target::end(host, id, is_kept)
}

/// The ID of a set or lease, which is also the name of a directory.
pub fn checked(id: &str) -> Result<&str> {
    ensure!(uuid::Uuid::try_parse(id).is_ok_and(|parsed| parsed.to_string() == id), "{id:?} is not a UUID");
    Ok(id)
}

fn user_of(node: &str) -> String {
    format!("system:node:{node}")
}
