//! Takes a snapshot of a server's store, whether the server is running or stopped and the store embedded or external.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use config::external_etcd::ExternalEtcd;
use datadir::layout::Layout;
use host::{block, netns};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use startup::external_etcd::connect;
use store::core::change::Change;
use store::core::mvcc::Mvcc;
use store::core::state::{Lease, State};
use store::{Kv, MemberState, RangeResponse, Store};
use util::sort::Sort;
use views::CONTROL_PLANE_LABEL;
use views::core::v1::Node;

use crate::control::{self, Request};
use crate::registry;

/// The length of the SHA-256 that ends a snapshot.
const CHECKSUM_BYTES: u64 = 32;
/// Keys per request to an external etcd.
const PAGE: i64 = 500;
/// The time to live of leases copied from an external etcd, in seconds. The longest are those of Events.
const LEASE_TTL: i64 = 3600;

/// What is known of a snapshot before it is read.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// The length of the snapshot.
    pub bytes: u64,
    pub revision: i64,
    pub keys: usize,
    /// The node names of the cluster's servers. May be empty for `cox up`.
    pub servers: Vec<String>,
    /// Whether other servers may have later writes, because this one was stopped or had no quorum.
    pub may_be_behind: bool,
}

/// One revision of the store, ready to be written in etcd's snapshot format.
pub struct Snapshot {
    pub summary: Summary,
    content: Content,
}

enum Content {
    State(Arc<State>),
    /// The running server sends it.
    Stream(Box<dyn Read + Send>),
}

impl Snapshot {
    /// Takes a snapshot of the server in a data directory. Blocks, so it must not be called in an async task.
    pub fn of_server(layout: &Layout) -> Result<Self> {
        if let Some(etcd) = ExternalEtcd::saved(layout)? {
            return Self::of_external(layout, &etcd).with_context(|| format!("read the cluster's state from {etcd}"));
        }
        if let Some(response) = control::call(layout, &Request::Snapshot)? {
            return Ok(Self { summary: response.value, content: Content::Stream(Box::new(response.rest)) });
        }
        let MemberState { state, may_be_behind } = read_store_files(layout)?;
        let mut snapshot = Self::of_state(Arc::new(state));
        snapshot.summary.may_be_behind = may_be_behind;
        Ok(snapshot)
    }

    /// Includes every acknowledged write if the store has a quorum, and otherwise what this member has applied.
    pub async fn of_open_store(store: &Store) -> Result<Self> {
        match store.latest().await {
            Ok(state) => Ok(Self::of_state(state)),
            Err(store::Error::NoLeader | store::Error::TimedOut) => {
                let mut snapshot = Self::of_state(store.newest()?);
                snapshot.summary.may_be_behind = true;
                Ok(snapshot)
            }
            Err(error) => Err(error).context("read the store"),
        }
    }

    pub fn of_state(state: Arc<State>) -> Self {
        let names = state.cluster.members.values().map(|member| member.name.clone());
        let summary = Summary {
            bytes: store_etcd::backup::file(&state).len() + CHECKSUM_BYTES,
            revision: state.mvcc.revision(),
            keys: state.mvcc.len(),
            servers: names.filter(|name| !name.is_empty()).collect(),
            may_be_behind: false,
        };
        Self { summary, content: Content::State(state) }
    }

    fn of_external(layout: &Layout, etcd: &ExternalEtcd) -> Result<Self> {
        let read = || {
            // This moves only the calling thread, so an upload still leaves from the caller's network namespace.
            netns::enter(layout)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            block::on(&runtime, Box::pin(async { read_registry(&*connect(etcd).await?).await }))
        };
        let state = std::thread::scope(|scope| scope.spawn(read).join()).map_err(|_| anyhow!("a thread crashed"))??;
        let nodes = registry::objects(&state, registry::NODES);
        let servers = nodes.filter(|node| Node::of(&node.value).metadata().labels().contains_key(CONTROL_PLANE_LABEL));
        let servers = servers.map(|node| node.name().to_owned()).collect();
        let mut snapshot = Self::of_state(Arc::new(state));
        snapshot.summary.servers = servers;
        Ok(snapshot)
    }

    /// `None` if a running server streams it.
    pub fn state(&self) -> Option<&State> {
        match &self.content {
            Content::State(state) => Some(state),
            Content::Stream(_) => None,
        }
    }

    /// Writes exactly [`Summary::bytes`] bytes, or fails.
    pub fn write(self, out: &mut dyn Write) -> Result<()> {
        match self.content {
            Content::State(state) => {
                let mut hashing = Hashing { out, hash: Sha256::new() };
                store_etcd::backup::file(&state).write(&mut hashing)?;
                hashing.out.write_all(&hashing.hash.finalize())?;
            }
            Content::Stream(stream) => {
                if io::copy(&mut stream.take(self.summary.bytes), out)? < self.summary.bytes {
                    bail!("the server stopped while it sent its state\nhint: run the command again");
                }
            }
        }
        Ok(())
    }
}

/// Reads the embedded store from its files, without changing them. Needs neither a running server nor a quorum.
pub fn read_store_files(layout: &Layout) -> Result<MemberState> {
    let read_in = |parent: &Path| -> Result<MemberState> {
        Ok(store::look_at_member(&layout.store(), &Scratch::new(parent)?.path)?)
    };
    // The data directory's disk may be full, or have been made read-only.
    read_in(&layout.dir().join("run"))
        .or_else(|error| tempfile::tempdir().ok().and_then(|dir| read_in(dir.path()).ok()).ok_or(error))
}

/// Reads the cluster's keys at one revision. Other clusters' keys in the same etcd, and history, are left out.
async fn read_registry(kv: &dyn Kv) -> Result<State> {
    let RangeResponse { kvs: mut all, revision, .. } = store::read_all(kv, "/registry/", "/registry0", PAGE).await?;
    all.order_by_key(|pair| pair.mod_revision);
    let mut state = State { mvcc: Mvcc::restoring(revision, revision), ..State::default() };
    for (position, pair) in (0..).zip(all) {
        if pair.lease != 0 {
            state.leases.insert(pair.lease, Lease { ttl: LEASE_TTL, remaining: 0 });
        }
        state.mvcc.restore((pair.mod_revision, position), Change::put(pair));
    }
    state.attach_all();
    Ok(state)
}

/// The place for a copy of the store's files. The lock admits one reader, which removes what a killed one left.
struct Scratch {
    path: PathBuf,
    _lock: File,
}

impl Scratch {
    fn new(parent: &Path) -> Result<Self> {
        let path = parent.join("store-copy");
        let prepare = || {
            util::fs::create_dir_all(parent)?;
            let lock = File::create(path.with_extension("lock"))?;
            lock.lock()?;
            kubelet_runtime::remove_tree(&path).map(|()| lock)
        };
        let lock = prepare().with_context(|| format!("prepare {}", path.display()))?;
        Ok(Self { path, _lock: lock })
    }
}

struct Hashing<'a> {
    out: &'a mut dyn Write,
    hash: Sha256,
}

impl Write for Hashing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.hash.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use store::{Op, PutRequest, TxnRequest};

    use super::*;

    #[tokio::test]
    async fn only_the_clusters_keys_are_read_from_an_external_store() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(store::Config { dir: dir.path().join("store"), ..Default::default() }).unwrap();
        let lease = store.lease_grant(0, 600).await.unwrap();
        for batch in 0..6 {
            let put = |key: String| Op::Put(PutRequest { key: key.into(), lease, ..Default::default() });
            let mut success: Vec<Op> = (0..100).map(|n| put(format!("/registry/things/{n}-{batch}"))).collect();
            success.push(put(format!("/other/{batch}")));
            store.txn(TxnRequest { success, ..Default::default() }).await.unwrap();
        }
        let snapshot = Snapshot::of_state(Arc::new(read_registry(&*store).await.unwrap()));
        let (expected, mut bytes) = (snapshot.summary.bytes, Vec::new());
        snapshot.write(&mut bytes).unwrap();
        assert_eq!(bytes.len() as u64, expected);
        let read = store_etcd::backup::state(bytes.into(), false).unwrap();
        assert_eq!((read.mvcc.len(), read.mvcc.revision()), (600, store.revision()));
        assert_eq!(read.keys_of(lease).count(), 600);
        store.close().await;
    }
}
