//! What was asked of the CA, and when it may be asked again. Times are seconds since 1970.
//!
//! The numbers keep within these limits of Let's Encrypt:
//!
//! | Limit | Burst | Refill |
//! |---|---|---|
//! | Failed validations of a name | 5 | 1 in 12 minutes |
//! | Consecutive ones, before the name is paused | 1,152 | 1 a day |
//! | Certificates for the same set of names | 5 | 1 in 34 hours |
//! | New certificates for a registered domain | 50 | 1 in 202 minutes |
//! | Orders of an account | 300 | 1 in 36 seconds |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
const WEEK: i64 = 7 * DAY;

/// The wait after each consecutive failure of a name. The last one repeats.
const BACKOFF: [i64; 9] = [MINUTE, 5 * MINUTE, 20 * MINUTE, HOUR, 2 * HOUR, 4 * HOUR, 8 * HOUR, 16 * HOUR, DAY];
/// A wait is at most this fraction of the lifetime of the certificate that is renewed.
const WAITS_PER_LIFETIME: i64 = 40;
/// After a change that may have fixed a name, it is retried at once this many times, and then after this wait.
const FREE_RETRIES: usize = 3;
const WAIT_AFTER_CHANGE: i64 = 15 * MINUTE;
/// New certificates for one set of names in a week. Renewals do not count, because some CAs issue for hours only.
const MAX_DUPLICATES: usize = 5;
/// Orders with a name that has failed, in [`RETRY_PERIOD`]. The rest of the account's orders are left to other names.
const MAX_RETRIES: usize = 100;
const RETRY_PERIOD: i64 = 3 * HOUR;
/// One namespace's share of those retries.
const NAMESPACE_RETRIES: usize = 75;
/// Its share of all orders in the same period. Renewals go on for longer, so that new names cannot hold them up. They
/// are not exempt, because a user who writes a Secret can make its certificate look due.
const NAMESPACE_ORDERS: usize = 200;
const NAMESPACE_ORDERS_WITH_RENEWALS: usize = 240;
/// The different sets of names that one tenant of shared Gateways gets certificates for in a week.
const TENANT_SETS: usize = 25;

// These bounds keep the ledger within a Secret's size.
const MAX_FAILURES: usize = 800;
const MAX_LIMITS: usize = 200;
const MAX_TENANT_SETS: usize = 400;
const MAX_ISSUED: usize = 2000;
const MAX_RECENT: usize = 600;
const MAX_REASON_BYTES: usize = 400;

/// Why a name got no certificate.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Refusal {
    pub name: String,
    pub reason: String,
    /// The CA's `Retry-After`, or 0.
    pub not_before: i64,
}

/// A rate limit that is not about single names.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Limit {
    pub reason: String,
    /// The CA's `Retry-After`, or 0.
    pub not_before: i64,
    /// The registered domain that has too many certificates. The names outside it can be ordered on their own.
    pub domain: Option<String>,
}

/// The consecutive rate limits of one exact set of names.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
struct LimitedSet {
    count: usize,
    /// Its `not_before` is always set.
    last: Limit,
}

/// The consecutive failures of a name.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Failure {
    count: usize,
    /// The time of the last one.
    time: i64,
    not_before: i64,
    /// The fingerprint of the configuration that it happened with.
    config: String,
    pub reason: String,
}

impl Failure {
    /// When the name may be ordered again, with this configuration, for an object that was `created` at that time.
    ///
    /// `lifetime` is that of the certificate that has the name now. A short one leaves no time for the longest waits.
    pub fn retry_at(&self, config: &str, created: i64, lifetime: Option<i64>) -> i64 {
        let longest = lifetime.map_or(DAY, |lifetime| (lifetime / WAITS_PER_LIFETIME).max(WAIT_AFTER_CHANGE));
        let usual = backoff(self.count).min(longest);
        let wait = match self.count {
            _ if self.config == config && created <= self.time => usual,
            ..=FREE_RETRIES => 0,
            _ => WAIT_AFTER_CHANGE,
        };
        self.time.saturating_add(wait).max(self.not_before)
    }

    /// Whether the name is likely to fail again. A rate limit says nothing about that, and has cost no order.
    pub fn is_fault_of_name(&self) -> bool {
        self.not_before == 0
    }
}

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct History {
    /// By name.
    pub failures: BTreeMap<String, Failure>,
    /// By the fingerprint of the names. Any other set is tried, because the CA exempts renewals from most limits.
    limits: BTreeMap<String, LimitedSet>,
    /// The time and the fingerprint of the names of each certificate that was no renewal, oldest first.
    issued: Vec<(i64, String)>,
    /// The times of the orders that had a failing name, oldest first.
    retries: Vec<i64>,
    /// The orders of the last [`RETRY_PERIOD`], oldest first.
    recent: Vec<RecentOrder>,
    /// The certificates of tenants in the last week, oldest first, and one for each set of names.
    tenants: Vec<TenantSet>,
}

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
struct TenantSet {
    time: i64,
    namespace: String,
    /// Their fingerprint.
    names: String,
}

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct RecentOrder {
    time: i64,
    namespace: String,
    is_retry: bool,
}

fn set_of(names: &[String]) -> String {
    crate::fingerprint(names.join(" ").as_bytes())
}

/// The wait after this many consecutive failures.
fn backoff(count: usize) -> i64 {
    BACKOFF[count.clamp(1, BACKOFF.len()) - 1]
}

fn shorten(reason: &str) -> String {
    reason[..reason.floor_char_boundary(MAX_REASON_BYTES)].to_owned()
}

impl History {
    /// Whether no order has been refused, and no refusal was cleared, between two readings.
    pub fn has_same_refusals(&self, other: &Self) -> bool {
        self.failures == other.failures && self.limits == other.limits
    }

    /// Holds back exactly these sorted names. Without a `Retry-After`, they back off like a failing name.
    pub fn record_limit(&mut self, names: &[String], limit: &Limit, now: i64) {
        self.limits.retain(|_, set| now - set.last.not_before < WEEK);
        let count = self.limits.remove(&set_of(names)).map_or(0, |set| set.count) + 1;
        if self.limits.len() >= MAX_LIMITS {
            let first = self.limits.iter().min_by_key(|(_, set)| set.last.not_before).map(|(key, _)| key.clone());
            self.limits.retain(|key, _| Some(key) != first.as_ref());
        }
        let wait = if limit.not_before > now { (limit.not_before - now).clamp(MINUTE, WEEK) } else { backoff(count) };
        let last = Limit { reason: shorten(&limit.reason), not_before: now + wait, domain: limit.domain.clone() };
        self.limits.insert(set_of(names), LimitedSet { count, last });
    }

    /// The rate limit that holds back exactly these sorted names.
    pub fn limit(&self, names: &[String], now: i64) -> Option<&Limit> {
        self.limits.get(&set_of(names)).map(|set| &set.last).filter(|limit| limit.not_before > now)
    }

    pub fn record_order(&mut self, namespace: &str, names: &[String], now: i64) {
        self.retries.retain(|time| now - time < RETRY_PERIOD);
        let is_retry = names.iter().filter_map(|name| self.failures.get(name)).any(Failure::is_fault_of_name);
        self.retries.extend(is_retry.then_some(now));
        self.recent.retain(|order| now - order.time < RETRY_PERIOD);
        self.recent.push(RecentOrder { time: now, namespace: namespace.to_owned(), is_retry });
        self.recent.drain(..self.recent.len().saturating_sub(MAX_RECENT));
    }

    pub fn record_refusal(&mut self, refusal: &Refusal, config: &str, now: i64) {
        self.failures.retain(|_, failure| now - failure.time < 2 * WEEK);
        let count = self.failures.remove(&refusal.name).map_or(0, |failure| failure.count) + 1;
        if self.failures.len() >= MAX_FAILURES {
            let oldest = self.failures.values().map(|failure| failure.time).min();
            self.failures.retain(|_, failure| Some(failure.time) != oldest);
        }
        let reason = shorten(&refusal.reason);
        let not_before = refusal.not_before.min(now + WEEK);
        let failure = Failure { count, time: now, not_before, config: config.to_owned(), reason };
        self.failures.insert(refusal.name.clone(), failure);
    }

    /// `names` are sorted.
    pub fn record_certificate(&mut self, names: &[String], is_renewal: bool, now: i64) {
        self.failures.retain(|name, _| !names.contains(name));
        self.limits.remove(&set_of(names));
        self.issued.retain(|(time, _)| now - time < WEEK);
        self.issued.extend((!is_renewal).then(|| (now, set_of(names))));
        self.issued.drain(..self.issued.len().saturating_sub(MAX_ISSUED));
    }

    /// Counts a certificate for these sorted names towards a tenant's share.
    pub fn record_tenant_certificate(&mut self, namespace: &str, names: &[String], now: i64) {
        let new = TenantSet { time: now, namespace: namespace.to_owned(), names: set_of(names) };
        self.tenants.retain(|old| now - old.time < WEEK && (old.namespace != namespace || old.names != new.names));
        self.tenants.push(new);
        self.tenants.drain(..self.tenants.len().saturating_sub(MAX_TENANT_SETS));
    }

    /// Holds back a new set of sorted names while a tenant has used its share.
    pub fn tenant_limit(&self, namespace: &str, names: &[String], now: i64) -> Option<Limit> {
        let (set, mut own) = (set_of(names), self.tenants.iter().rev().filter(|it| it.namespace == namespace));
        let not_before = own.clone().nth(TENANT_SETS - 1)?.time + WEEK;
        (not_before > now && !names.is_empty() && !own.any(|it| it.names == set)).then(|| {
            let reason =
                format!("the routes of namespace {namespace} have had {TENANT_SETS} new certificates in a week");
            Limit { reason, not_before, domain: None }
        })
    }

    /// When the namespace may order any name again that has failed.
    pub fn next_retry(&self, namespace: &str) -> i64 {
        let of_all = self.retries.iter().rev().nth(MAX_RETRIES - 1).copied();
        let own = self.newest_of(namespace).filter(|order| order.is_retry).nth(NAMESPACE_RETRIES - 1);
        of_all.max(own.map(|order| order.time)).map_or(0, |time| time + RETRY_PERIOD)
    }

    /// When the namespace's share of the account allows another order.
    pub fn next_order(&self, namespace: &str, is_renewal: bool) -> i64 {
        let share = if is_renewal { NAMESPACE_ORDERS_WITH_RENEWALS } else { NAMESPACE_ORDERS };
        self.newest_of(namespace).nth(share - 1).map_or(0, |order| order.time + RETRY_PERIOD)
    }

    fn newest_of(&self, namespace: &str) -> impl Iterator<Item = &RecentOrder> {
        self.recent.iter().rev().filter(move |order| order.namespace == namespace)
    }

    /// When another new certificate for exactly these sorted names may be ordered.
    pub fn next_duplicate(&self, names: &[String]) -> i64 {
        let set = set_of(names);
        let mut same = self.issued.iter().rev().filter(|(_, other)| *other == set);
        same.nth(MAX_DUPLICATES - 1).map_or(0, |(time, _)| time + WEEK)
    }
}
