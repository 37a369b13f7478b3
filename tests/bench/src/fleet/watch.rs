//! A simulated node's watch, which resumes as an informer's does.

use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use memchr::memmem;

use super::Shared;
use super::objects::node_name;
use super::outage::Recovery;
use crate::http::Lines;

/// A server may end the watch of a slow client. More often than this, and the run has failed.
const MAX_RECONNECTS: u32 = 20;
/// The version with which a watch starts with all objects.
const ANY_VERSION: &str = "0";
const VERSION_FIELD: &[u8] = br#""resourceVersion":""#;

/// The events of one collection, across connections.
pub struct Watch {
    shared: Arc<Shared>,
    node: String,
    /// With a query.
    path: String,
    /// Of the last event.
    version: String,
    lines: Option<Lines>,
    reconnects: u32,
    recovery: Recovery,
}

impl Watch {
    /// Opens the watch as the node with this number.
    pub async fn open(shared: Arc<Shared>, node: u32, path: String) -> Result<Self> {
        let (version, recovery) = (ANY_VERSION.to_owned(), Recovery::new(node));
        let mut watch = Self { shared, node: node_name(node), path, version, lines: None, reconnects: 0, recovery };
        watch.connect().await?;
        Ok(watch)
    }

    async fn connect(&mut self) -> Result<()> {
        let query = "watch=true&allowWatchBookmarks=true&timeoutSeconds=7200";
        let path = format!("{}&{query}&resourceVersion={}", self.path, self.version);
        let attempt = || async {
            let mut connection = self.shared.access.connect().await?;
            connection.impersonate_node(Some(&self.node));
            connection.lines(&path).await
        };
        self.lines = Some(self.recovery.retry(&self.shared.outages, attempt).await?);
        Ok(())
    }

    /// The next event. If its version has expired, the watch starts over with all objects.
    pub async fn next(&mut self) -> Result<Vec<u8>> {
        loop {
            let Some(lines) = &mut self.lines else {
                self.reconnects += 1;
                ensure!(self.reconnects <= MAX_RECONNECTS, "the watch ended {MAX_RECONNECTS} times");
                self.connect().await?;
                continue;
            };
            match lines.next().await {
                Ok(Some(line)) if line.starts_with(br#"{"type":"ERROR""#) => {
                    if memmem::find(&line, br#""code":410"#).is_none() {
                        bail!("{}", String::from_utf8_lossy(&line).trim_end());
                    }
                    self.shared.expired_watches.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    ANY_VERSION.clone_into(&mut self.version);
                }
                Ok(Some(line)) => {
                    self.note_version(&line);
                    return Ok(line);
                }
                Err(error) if self.shared.outages.count() == 0 => return Err(error),
                Ok(None) | Err(_) => {}
            }
            self.lines = None;
        }
    }

    /// Pods and Services have no other field of this name.
    fn note_version(&mut self, event: &[u8]) {
        if let Some(start) = memmem::find(event, VERSION_FIELD) {
            let digits = event[start + VERSION_FIELD.len()..].iter().take_while(|byte| byte.is_ascii_digit());
            self.version.clear();
            self.version.extend(digits.map(|digit| char::from(*digit)));
        }
    }
}
