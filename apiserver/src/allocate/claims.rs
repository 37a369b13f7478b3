//! What a Service's write takes and gives up in the same transaction: for each address its IPAddress, for each node
//! port a key of our own. Servers choose by their caches, each by its own, and the store refuses whoever comes second:
//! then the write begins anew with caches that know of the first.
//!
//! A key may be left from a Service that has the number no more, by a crash or by a server of another kind. Who takes
//! the number writes over it, but only over just what its caches knew when they said that the number is free.

use std::sync::Arc;

use api::{Object, Status, object};
use bytes::Bytes;
use json::Value;

use super::pool::address_of;
use super::records;
use super::{ADDRESSES, Allocator, Taken, is_service, service};
use crate::kept::writer::Writer;
use crate::pipeline::Call;
use crate::pipeline::along::{Along, Unchanged};
use crate::rows::Row;

/// How often a write begins anew because another server was faster with an address or a node port.
pub const ATTEMPTS: usize = 12;

/// Here lies for each node port the `NAMESPACE/NAME` of the Service that has it. Other servers pass over such keys.
const NODE_PORTS: &str = "/registry/cox/nodeports/";
const NODE_PORTS_END: &str = "/registry/cox/nodeports0";
/// Written with each Service that takes more node ports than a transaction has keys for.
const OVERFLOW: &str = "/registry/cox/nodeports/overflow";

fn port_key(port: u128) -> Bytes {
    format!("{NODE_PORTS}{port}").into()
}

/// A number that a write takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    pub number: u128,
    /// When the key of who had it before was written last; 0 when there is none.
    pub left: i64,
}

/// Holds what a write takes, until the write is visible or has failed: this server gives it to nobody else meanwhile.
pub struct Reservation {
    allocator: Option<Arc<Allocator>>,
    addresses: Vec<Claim>,
    ports: Vec<Claim>,
    /// The revision up to which the caches had every Service when these were chosen.
    known: i64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some(allocator) = self.allocator.take() {
            allocator.free(&self.addresses, &self.ports);
        }
    }
}

/// Whether a new object of this kind is given anything.
pub fn gives(call: &Call<'_>) -> bool {
    is_service(&call.row.resource) && call.subresource.is_empty()
}

/// Gives a new object what its kind gets, and a changed one what it lacks now: a Service its addresses and ports. What
/// is refused may have been given back through another server a moment ago, so it is tried again when the caches know
/// more.
pub async fn reserve(call: &Call<'_>, new: &mut Object, old: Option<&Object>) -> Result<Reservation, Status> {
    if !gives(call) {
        return Ok(Reservation { allocator: None, addresses: Vec::new(), ports: Vec::new(), known: 0 });
    }
    let (asked, known) = (new.clone(), call.server.caches.progress.applied());
    match attempt(call, new, old, known) {
        Err(refused) => {
            call.server.fresh_for_write().await?;
            let newer = call.server.caches.progress.applied();
            if newer == known {
                return Err(refused);
            }
            *new = asked;
            attempt(call, new, old, newer)
        }
        reserved => reserved,
    }
}

/// `known` is a revision up to which the caches have all; the index may know more.
fn attempt(call: &Call<'_>, new: &mut Object, old: Option<&Object>, known: i64) -> Result<Reservation, Status> {
    let allocator = call.server.allocator.clone();
    let (given, reservation) = allocator.with(|state| {
        let mut held = Taken::default();
        let given = service::give(state, new, old, call.params.dry_run, &mut held);
        // Of very many the same ones have room when the Service goes.
        held.ports.sort_unstable();
        let (addresses, ports) = state.claims(&held, known);
        (given, Reservation { allocator: Some(allocator.clone()), addresses, ports, known })
    });
    // Dropping it frees what was taken before the failure.
    given.map(|()| reservation)
}

impl Reservation {
    /// What goes along with the write of `new`: it takes what is reserved, and gives up what it has no more.
    pub async fn along(&self, call: &Call<'_>, new: &Object, old: Option<&Object>) -> Result<Along, Status> {
        let mut along = Along::default();
        if self.allocator.is_none() {
            return Ok(along);
        }
        let service = key_of(new);
        if !self.addresses.is_empty()
            && let Some(row) = addresses_row(call)
        {
            let writer = Writer::new(call.server, &row, "kube-apiserver");
            for address in &self.addresses {
                let Value::Object(object) = records::object(&address_of(address.number).to_string(), &service) else {
                    unreachable!("written as an object")
                };
                along.put_object(writer.ready(object)?, address.left);
            }
        }
        self.claim_ports(&service, &mut along);
        if let Some(old) = old {
            release(call, old, Some(new), &mut along).await;
        }
        Ok(along)
    }

    /// Gives each node port its key while the transaction has room. Only the caches know of the further ones. So such a
    /// write fails if anyone took a port after `known`, and any other fails if such a write came after `known`.
    fn claim_ports(&self, service: &str, along: &mut Along) {
        if self.ports.is_empty() {
            return;
        }
        let (mut start, mut end) = (OVERFLOW, "");
        for port in &self.ports {
            if !along.has_room() {
                along.touch(OVERFLOW.into());
                (start, end) = (NODE_PORTS, NODE_PORTS_END);
                break;
            }
            along.put(port_key(port.number), service.to_owned().into(), port.left);
        }
        along.expect_unchanged(Unchanged { start: start.into(), end: end.into(), revision: self.known });
    }

    /// The write was answered: what it found in its way is what the next attempt goes by. Of IPAddresses the caches
    /// tell.
    pub fn settle(self, along: &Along) {
        let Some(allocator) = &self.allocator else { return };
        for (key, revision) in along.overtaken() {
            let port = key.strip_prefix(NODE_PORTS.as_bytes()).and_then(|port| std::str::from_utf8(port).ok());
            if let Some(port) = port.and_then(|port| port.parse().ok()) {
                allocator.with(|state| state.found(port, *revision));
            }
        }
    }
}

/// What goes along with a deletion: a Service's own IPAddresses and node ports.
pub async fn released(call: &Call<'_>, old: &Object) -> Along {
    let mut along = Along::default();
    if is_service(&call.row.resource) {
        release(call, old, None, &mut along).await;
    }
    along
}

/// Deletes the keys of what a Service had and has no more. An IPAddress that somebody else changed or holds stays for
/// `kept::addresses`.
async fn release(call: &Call<'_>, old: &Object, new: Option<&Object>, along: &mut Along) {
    let (mut gone, kept) = (Taken::of(old), new.map(Taken::of).unwrap_or_default());
    gone.addresses.retain(|address| !kept.addresses.contains(address));
    gone.ports.retain(|port| kept.ports.binary_search(port).is_err());
    if !gone.addresses.is_empty()
        && let Some(row) = addresses_row(call)
    {
        // The caches take a Service in a moment before its IPAddresses.
        call.server.visible(object::resource_version(old).parse().unwrap_or(0)).await;
        let service = key_of(old);
        for address in gone.addresses {
            if let Some(revision) = call.server.allocator.with(|state| state.records.own(address, &service)) {
                let key = Bytes::from(row.storage_key("", &address_of(address).to_string()));
                along.expect(key.clone(), revision);
                along.delete(key);
            }
        }
    }
    for port in gone.ports {
        if along.has_room() {
            along.delete(port_key(port));
        }
    }
}

fn addresses_row(call: &Call<'_>) -> Option<Arc<Row>> {
    let (group, plural) = ADDRESSES;
    call.server.rows.load().find(group, "v1", plural).cloned()
}

fn key_of(service: &Object) -> String {
    format!("{}/{}", object::namespace(service), object::name(service))
}
