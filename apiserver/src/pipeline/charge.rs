//! Charges writes to their namespace's ResourceQuotas: the quota's `status.used` and the object change in one
//! transaction, so that both happen or neither, whoever else writes through whichever server.
//!
//! Writes under way do not wait for each other: each goes by the quota as the one before it will leave it, and its
//! transaction compares the quota with just that. When one of them fails, those behind it fail too and begin anew.

use std::collections::{BTreeSet, HashMap};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use api::{Object, Resource, Status};
use apiserver_admission::resource_quota::{Demand, NAME};
use apiserver_auth::objects::RESOURCE_QUOTAS;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use store::{Compare, CompareResult, CompareTarget, TxnRequest};

use super::along::{self, Along};
use super::commit::{self, Prepared};
use super::{Call, prepare};
use crate::cache::{Cached, Observer};
use crate::rows::Row;

/// How often a write begins anew because its quotas changed under it.
const ATTEMPTS: u32 = 24;
/// After this attempt it waits before each, longer and longer: some seconds in all.
const PATIENT: u32 = 3;
const PAUSE: Duration = Duration::from_millis(2);

/// The namespaces that have quotas.
#[derive(Default)]
pub struct Ledger(RwLock<HashMap<Box<str>, Arc<Shared>>>);

/// An account, and the turn of those who must begin anew: if they all did at once, most would again be overtaken.
#[derive(Default)]
struct Shared {
    account: Mutex<Account>,
    turn: tokio::sync::Mutex<()>,
}

/// Quotas about to be written, by name.
type Quotas = HashMap<String, Arc<Prepared>>;

/// The quotas of one namespace.
#[derive(Default)]
struct Account {
    names: BTreeSet<String>,
    /// Quotas as the writes under way leave them; the others are as the cache has them.
    ahead: Quotas,
    under_way: usize,
    /// Counts how often what is ahead was given up.
    epoch: u64,
}

impl Observer for Ledger {
    fn wants(&self, resource: &Resource) -> bool {
        resource.group.is_empty() && resource.plural == RESOURCE_QUOTAS.resource
    }

    fn changed(&self, _: &Resource, namespace: &str, name: &str, quota: Option<&Object>) {
        let mut all = self.0.write();
        if quota.is_some() {
            all.entry(namespace.into()).or_default().account.lock().names.insert(name.to_owned());
        } else if let Some(shared) = all.get(namespace).cloned() {
            let mut account = shared.account.lock();
            account.names.remove(name);
            if account.names.is_empty() {
                all.remove(namespace);
            }
        }
    }
}

impl Ledger {
    fn account(&self, namespace: &str) -> Option<Arc<Shared>> {
        if namespace.is_empty() {
            return None;
        }
        self.0.read().get(namespace).cloned()
    }
}

/// A demand and the account that it goes to.
pub struct Charge<'c> {
    demand: Demand<'c>,
    shared: Arc<Shared>,
    quotas: Arc<Row>,
}

/// What a write takes of its namespace's quotas; `None` when there are none or it takes nothing.
pub fn demand<'c>(call: &'c Call<'_>, new: &Object, old: Option<&Object>) -> Option<Charge<'c>> {
    let shared = call.server.quotas.account(call.namespace)?;
    if !call.server.access.admission.has(NAME) {
        return None;
    }
    let demand = Demand::of(&call.row.gvr, call.subresource, new, old, prepare::now())?;
    let quotas = call.server.rows.load().by_gvr(&RESOURCE_QUOTAS)?.clone();
    Some(Charge { demand, shared, quotas })
}

/// Whether the quotas have enough left; nothing is charged.
pub fn check(call: &Call<'_>, charge: Option<&Charge<'_>>) -> Result<(), Status> {
    let Some(charge) = charge else { return Ok(()) };
    let known = charge.known(call.namespace, &charge.shared.account.lock().names, &HashMap::new())?;
    charge.decide(&known).map(drop)
}

/// As [`commit::put_along`], with what the write takes charged to the quotas.
pub async fn put(
    call: &Call<'_>,
    prepared: Prepared,
    expected: i64,
    charge: Option<Charge<'_>>,
    along: &mut Along,
) -> Result<Option<Arc<Cached>>, Status> {
    let Some(charge) = charge else {
        return commit::put_along(call.server, call.row, prepared, expected, along).await;
    };
    let done = charge.put(call, &prepared, expected, along).await;
    if !matches!(done, Ok(Some(_))) {
        commit::give_up(call.server, &prepared, along);
    }
    done
}

/// A quota as the next write finds it, and the condition that it still is so.
struct Known {
    name: String,
    object: Arc<Object>,
    target: CompareTarget,
}

/// How an attempt ended.
enum Outcome {
    Written(i64),
    /// The object, or a key along with it, is not at the expected revision.
    Stale,
    /// A name that is to be new is in use already, as far as the cache knows.
    Exists,
    /// A quota changed first, or has too little left only if all writes under way succeed.
    Overtaken,
    /// A quota has too little left, as far as the cache knows.
    Refused(Status),
}

impl Charge<'_> {
    async fn put(
        &self,
        call: &Call<'_>,
        prepared: &Prepared,
        expected: i64,
        along: &mut Along,
    ) -> Result<Option<Arc<Cached>>, Status> {
        // Refusals count when the caches have all that was committed before.
        let mut certain = false;
        let mut turn = None;
        for attempt in 0..ATTEMPTS {
            match self.attempt(call, prepared, expected, along).await? {
                (Outcome::Written(revision), _under_way) => {
                    return commit::committed(call.server, call.row, prepared, revision).await.map(Some);
                }
                (Outcome::Stale, _) => return Ok(None),
                (Outcome::Exists, _) if certain => return Ok(None),
                (Outcome::Refused(status), _) if certain => return Err(status),
                (Outcome::Exists | Outcome::Refused(_), _) => certain = true,
                (Outcome::Overtaken, _) => {
                    certain = false;
                    if turn.is_none() {
                        turn = Some(self.shared.turn.lock().await);
                    }
                }
            }
            if let Some(more) = attempt.checked_sub(PATIENT) {
                tokio::time::sleep(PAUSE * more * more).await;
            }
            call.server.fresh_for_write().await?;
        }
        let quota = self.shared.account.lock().names.first().cloned().unwrap_or_default();
        Err(Status::modified("", &RESOURCE_QUOTAS.resource, &quota))
    }

    /// One transaction. It is handed to the store while the account is locked: so the store gets charges in the order
    /// in which they build on each other.
    async fn attempt(
        &self,
        call: &Call<'_>,
        prepared: &Prepared,
        expected: i64,
        along: &mut Along,
    ) -> Result<(Outcome, Option<UnderWay>), Status> {
        let server = call.server;
        let lease = server.leases.lease_for(&call.row.storage.storage_prefix).await.map_err(commit::unavailable)?;
        let mut under_way = None;
        let mut sent = None;
        let answer = poll_fn(|context| {
            if sent.is_none() {
                let mut account = self.shared.account.lock();
                let charged = match self.charge(call, &account) {
                    Ok(charged) => charged,
                    Err(status) => return Poll::Ready(Err(self.refusal(call, &account, status))),
                };
                // It would fail, and with it those behind.
                if expected == 0 && call.row.cache.get(&prepared.short).is_some() {
                    return Poll::Ready(Err(Outcome::Exists));
                }
                let txn = transaction(prepared, expected, lease, along, &charged);
                under_way = Some(UnderWay::begin(&self.shared, &mut account, charged));
                let sent = sent.insert(Box::pin(server.commit(txn)));
                return sent.as_mut().poll(context).map(Ok);
            }
            sent.as_mut().map_or(Poll::Pending, |sent| sent.as_mut().poll(context).map(Ok))
        })
        .await;
        let outcome = match answer {
            Err(outcome) => return Ok((outcome, None)),
            Ok(Ok(done)) if done.succeeded => return Ok((Outcome::Written(done.revision), under_way)),
            Ok(Ok(done)) => {
                let (found, others) = along::failed(&done);
                let is_stale = found != expected || along.is_overtaken(others);
                Ok(if is_stale { Outcome::Stale } else { Outcome::Overtaken })
            }
            Ok(Err(error)) => Err(commit::unavailable(error)),
        };
        if let Some(under_way) = &under_way {
            under_way.fail();
        }
        outcome.map(|outcome| (outcome, None))
    }

    /// What a refusal comes to: a write under way may fail, and then there is room.
    fn refusal(&self, call: &Call<'_>, account: &Account, status: Status) -> Outcome {
        if account.ahead.is_empty() {
            return Outcome::Refused(status);
        }
        let settled = self.known(call.namespace, &account.names, &HashMap::new());
        settled.and_then(|known| self.decide(&known)).map_or_else(Outcome::Refused, |_| Outcome::Overtaken)
    }

    /// The namespace's quotas: as `ahead` has them, or else the cache.
    fn known(&self, namespace: &str, names: &BTreeSet<String>, ahead: &Quotas) -> Result<Vec<Known>, Status> {
        let mut known = Vec::with_capacity(names.len());
        for name in names {
            if let Some(ahead) = ahead.get(name) {
                let (object, target) = (ahead.object.clone(), CompareTarget::Value(ahead.value.clone()));
                known.push(Known { name: name.clone(), object, target });
            } else if let Some(cached) = self.quotas.cache.get(&self.quotas.key(namespace, name)) {
                let object = cached.decoded().map_err(Status::internal)?.clone();
                known.push(Known { name: name.clone(), object, target: CompareTarget::ModRevision(cached.revision) });
            }
        }
        Ok(known)
    }

    fn decide(&self, known: &[Known]) -> Result<Vec<(usize, Object)>, Status> {
        self.demand.charge(&known.iter().map(|quota| &*quota.object).collect::<Vec<_>>())
    }

    /// The quotas that the write changes, as it leaves them, each with what it must be before.
    fn charge(&self, call: &Call<'_>, account: &Account) -> Result<Vec<Charged>, Status> {
        let known = self.known(call.namespace, &account.names, &account.ahead)?;
        let write = |(index, quota): (usize, Object)| {
            let Known { name, target, .. } = &known[index];
            let after = Arc::new(Prepared::new(call.server, &self.quotas, quota)?);
            let (key, target) = (after.key.clone(), target.clone());
            let before = Compare { key, end: Bytes::new(), result: CompareResult::Equal, target };
            Ok(Charged { name: name.clone(), before, after })
        };
        self.decide(&known)?.into_iter().map(write).collect()
    }
}

/// One quota that a write changes.
struct Charged {
    name: String,
    before: Compare,
    after: Arc<Prepared>,
}

/// Writes the object, what goes along with it, and the quotas. When it does not, it tells at which revisions the object
/// and the keys along with it are.
fn transaction(prepared: &Prepared, expected: i64, lease: i64, along: &Along, charged: &[Charged]) -> TxnRequest {
    let mut txn = TxnRequest {
        compare: vec![commit::compare(&prepared.key, expected)],
        success: vec![prepared.put(lease)],
        failure: vec![along::look(&prepared.key)],
    };
    along.join(&mut txn);
    txn.compare.extend(charged.iter().map(|quota| quota.before.clone()));
    txn.success.extend(charged.iter().map(|quota| quota.after.put(0)));
    txn
}

/// A write whose charges others build on. Ends when it is dropped, which is when the cache has what it wrote.
struct UnderWay {
    shared: Arc<Shared>,
    epoch: u64,
}

impl UnderWay {
    fn begin(shared: &Arc<Shared>, account: &mut Account, charged: Vec<Charged>) -> Self {
        account.under_way += 1;
        account.ahead.extend(charged.into_iter().map(|quota| (quota.name, quota.after)));
        Self { shared: shared.clone(), epoch: account.epoch }
    }

    /// Nothing that was built on this one can be written; the next begins with what the cache has.
    fn fail(&self) {
        let mut account = self.shared.account.lock();
        if account.epoch == self.epoch {
            account.epoch += 1;
            account.ahead.clear();
        }
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        let mut account = self.shared.account.lock();
        account.under_way -= 1;
        if account.under_way == 0 {
            account.ahead.clear();
        }
    }
}
