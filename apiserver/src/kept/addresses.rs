//! An IPAddress for each address that a Service has, which `kubectl get ipaddresses` shows (upstream's repair).
//! Services are written with theirs (`allocate::claims`): here is put in order what a user, another kind of server or
//! an earlier version left otherwise. What is to be written `allocate::records` knows.

use std::sync::Arc;
use std::time::Duration;

use api::Status;
use bytes::Bytes;
use client::Backoff;
use futures::StreamExt as _;
use json::Value;

use super::writer::Writer;
use super::{AFTER_START, TOGETHER};
use crate::allocate::pool::address_of;
use crate::allocate::records::{Step, object};
use crate::bootstrap::Failure;
use crate::pipeline::along::Along;
use crate::pipeline::{commit, prepare};
use crate::rows::Row;
use crate::server::Shared;

/// The caches take a Service in a moment before its IPAddress; then there is nothing to do.
const SOON: Duration = Duration::from_millis(50);

/// Puts them in order as Services come and go, until the server stops.
pub async fn follow(server: Arc<Shared>) {
    let mut backoff = Backoff::default();
    let mut wait = AFTER_START;
    loop {
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = server.stopping.cancelled() => return,
        }
        wait = SOON;
        let changed: Vec<u128> = std::iter::from_fn(|| server.allocator.next_record()).collect();
        if changed.is_empty() {
            backoff = Backoff::default();
            tokio::select! {
                () = server.allocator.changed() => continue,
                () = server.stopping.cancelled() => return,
            }
        }
        for (address, (what, status)) in settle_all(&server, changed).await {
            tracing::warn!(what, %status, "failed to reconcile the IPAddress of a Service");
            server.allocator.look_again(address);
            wait = backoff.wait();
        }
    }
}

/// Returns the addresses whose objects could not be put in order.
async fn settle_all(server: &Arc<Shared>, changed: Vec<u128>) -> Vec<(u128, Failure)> {
    // What was half taken in is whole then.
    if let Err(status) = server.fresh().await {
        let failed = |address| (address, ("read IPAddresses".to_owned(), status.clone()));
        return changed.into_iter().map(failed).collect();
    }
    let settle = |address| async move { settle(server, address).await.err().map(|failure| (address, failure)) };
    futures::stream::iter(changed).map(settle).buffer_unordered(TOGETHER).filter_map(std::future::ready).collect().await
}

async fn settle(server: &Arc<Shared>, address: u128) -> Result<(), Failure> {
    let rows = server.rows.load_full();
    let Some(row) = rows.find("networking.k8s.io", "v1", "ipaddresses") else { return Ok(()) };
    let (writer, name) = (Writer::new(server, row, "kube-apiserver"), address_of(address).to_string());
    match server.allocator.record_step(address) {
        Step::Nothing => return Ok(()),
        Step::Delete(revision, after) => {
            let wait = u64::try_from(after - prepare::now()).unwrap_or(0);
            if wait == 0 {
                return writer.delete_at(&name, revision).await;
            }
            let allocator = server.allocator.clone();
            task::spawn(async move {
                tokio::time::sleep(Duration::from_secs(wait)).await;
                allocator.look_again(address);
            });
            return Ok(());
        }
        Step::Replace(_, revision) => writer.delete_at(&name, revision).await?,
        Step::Create(_) => {}
    }
    let Some(services) = rows.find("", "v1", "services") else { return Ok(()) };
    create(&writer, services, address, &name).await.map_err(|status| (format!("create IPAddress {name}"), status))
}

/// Writes the object if its Service is still as the caches have it. If not, the address comes up again with the change.
async fn create(writer: &Writer<'_>, services: &Row, address: u128, name: &str) -> Result<(), Status> {
    let server = writer.server;
    let Step::Create(service) = server.allocator.record_step(address) else { return Ok(()) };
    let Some(cached) = services.cache.get(&service) else { return Ok(()) };
    // Looked at again, for the Service may have changed in between.
    if server.allocator.record_step(address) != Step::Create(service.clone()) {
        return Ok(());
    }
    let Value::Object(object) = object(name, &service) else { unreachable!("written as an object") };
    let mut along = Along::default();
    let (namespace, of) = service.split_once('/').unwrap_or(("", &service));
    along.expect(Bytes::from(services.storage_key(namespace, of)), cached.revision);
    commit::put_along(server, writer.row, writer.ready(object)?, 0, &mut along).await.map(drop)
}
