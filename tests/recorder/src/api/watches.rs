//! A watch that resumes on the next server when it breaks, and every few events.

use std::sync::Arc;

use futures::{AsyncBufReadExt as _, StreamExt as _};
use history::api::{Change, Event, Key, Watch};
use serde_json::Value;

use super::{LAST_NAME, Recording, objects};
use crate::LOOK_AGAIN;

/// A watch moves on after this many events, so that it resumes at revisions that the next server may not have yet.
const EVENTS_PER_CONNECTION: usize = 25;

/// Collects the events after `revision`, beginning on `server`, until the recording's last object appears.
pub async fn follow(recording: Arc<Recording>, mut watch: Watch, mut server: usize, mut revision: i64) -> Watch {
    let (collection, selector) =
        (objects::collection(&recording.namespace, watch.kind), objects::selector(watch.value));
    loop {
        let path = format!("{collection}?{selector}watch=true&allowWatchBookmarks=true&resourceVersion={revision}");
        let request = http::Request::get(path).body(Vec::new()).unwrap();
        if let Ok(stream) = recording.servers[server].request_stream(request).await {
            let mut lines = std::pin::pin!(stream.lines().take(EVENTS_PER_CONNECTION));
            // A killed server can leave half a line.
            while let Some(event) = lines.next().await.and_then(|line| serde_json::from_str::<Value>(&line.ok()?).ok())
            {
                let object = &event["object"];
                let change = match event["type"].as_str() {
                    Some("ADDED") => Some(Change::Added),
                    Some("MODIFIED") => Some(Change::Modified),
                    Some("DELETED") => Some(Change::Deleted),
                    Some("BOOKMARK") => None,
                    _ => break,
                };
                revision = objects::revision(object);
                let Some(change) = change else { continue };
                let key = Key { kind: watch.kind, name: objects::number(object) };
                watch.events.push(Event { change, key, stored: objects::stored(object) });
                if key.name == LAST_NAME {
                    return watch;
                }
            }
        }
        server = (server + 1) % recording.servers.len();
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}
