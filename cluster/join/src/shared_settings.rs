//! Keeps the shared settings in the store, and tells a server when it must restart to apply a change.
//!
//! They have a key of their own beside the fixed ones, so that servers of earlier versions neither read nor drop them.
//! A start's changes are stored when its node is Ready, so a start that fails changes nothing.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use config::args::modes::UpArgs;
use config::setting::{Settings, Source};
use config::shared;
use config::shared::local::Local;
use config::shared::plan::{Baseline, ClusterSettings, Plan, Values};
use datadir::layout::Layout;
use host::progress::Progress;
use startup::applied::Applied;
use startup::cluster_record;
use startup::machine::Machine;
use startup::start;
use store::{Compare, CompareResult, CompareTarget, Kv, Op, PutRequest, TxnRequest};
use tokio::time::{sleep, timeout};

use crate::datastore::{Datastore, Embedded};
use crate::server_network;

pub const KEY: &str = "/registry/cox/settings";
/// Holds the name of the server that is restarting. One restarts at a time, so that the store keeps its majority.
pub const RESTART_KEY: &str = "/registry/cox/settings-restart";
/// How long the others wait for a server that does not return from its restart.
const RESTART_TTL_SECONDS: i64 = 90;
/// The period of the node's lease, so that an idle process does not wake more often.
const CHECK_PERIOD: Duration = Duration::from_secs(10);
const TURN_INTERVAL: Duration = Duration::from_secs(1);
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the settings are read again after another server has changed them.
const ATTEMPTS: usize = 5;

/// Checks the server's flags before its store is open, together with its copy of the cluster's settings.
pub fn provisional(layout: &Layout, args: &UpArgs) -> Result<Applied> {
    Applied::predicted(layout, args, &start::settings())
}

/// A running server's view of the shared settings.
pub struct SharedSettings {
    kv: Arc<dyn Kv>,
    layout: Layout,
    node: String,
    /// The server's own arguments, and the settings that they were parsed from.
    args: UpArgs,
    settings: Settings,
    /// False for `cox up`, which no other server can join.
    may_have_peers: bool,
    /// This start's changes, until they are stored.
    pending: Option<Plan>,
    /// The cluster's settings before those changes, and as this server last knew them.
    base: ClusterSettings,
    known: ClusterSettings,
    /// The values that this process runs with.
    running: Values,
    problems: Vec<String>,
}

impl SharedSettings {
    /// Combines the server's own settings with the cluster's, and returns what it is to run with.
    ///
    /// # Errors
    /// The store cannot be read, or a setting that this start changes contradicts one of the cluster's.
    pub async fn open(
        datastore: &Datastore,
        layout: &Layout,
        machine: &Machine,
        args: &UpArgs,
        provisional: Applied,
        progress: &Progress,
    ) -> Result<(Self, Applied)> {
        let (kv, settings, local) = (datastore.kv(), start::settings(), Local::read(layout)?);
        let has_peers = server_network::has_other_servers(datastore, &*kv, machine.ip).await?;
        let stored = read(&*kv).await?.0;
        let baseline = match &local {
            _ if start::is_resumed() => shared::own_values(&settings).into(),
            Some(local) => local.baseline.clone(),
            None => first_baseline(&settings, start::previous_settings(), has_peers),
        };
        // A single server keeps its settings when its store is rolled back.
        let base = local
            .map(|local| local.cluster)
            .filter(|copy| !has_peers && copy.generation > stored.generation)
            .unwrap_or(stored);
        let mut plan = Plan::new(&shared::own_values(&settings), &baseline, &base);
        let mut known = plan.apply(&base, &machine.name);
        let (values, mut problems) = (shared::effective(&known), Vec::new());
        let checked = provisional.values.clone();
        let applied =
            if values == provisional.values { Ok(provisional) } else { Applied::new(args, &settings, values.clone()) };
        let applied = match applied {
            Ok(applied) => applied,
            Err(error) if plan.changes.iter().any(|(name, values)| base.get(name) != values) => {
                bail!("{error:#}\nnote: with this change, the cluster's settings would be {}", list(&values))
            }
            // What another server has set must not keep this one from starting.
            Err(error) => {
                problems.push(unusable(&error));
                (plan, known) = (Plan::default(), base.clone());
                let values = startup::applied::usable(args, &settings, &checked, &shared::effective(&base));
                Applied::new(args, &settings, values)?
            }
        };
        if problems.is_empty() {
            problems = shared::conflicts(&settings, &known);
        }
        problems.iter().for_each(|problem| progress.reached(&format!("warning: {problem}")));
        if applied.values != shared::own_effective(&settings) && !applied.values.is_empty() {
            progress.reached(&format!("using the cluster's settings: {}", list(&applied.values)));
        }
        let changes = differences(&shared::effective(&base), &shared::effective(&known));
        if has_peers && !changes.is_empty() {
            progress.reached(&format!("when this node is Ready, the other servers restart in turn with {changes}"));
        }
        let shared = Self {
            kv,
            layout: layout.clone(),
            node: machine.name.clone(),
            args: args.clone(),
            settings,
            may_have_peers: !matches!(datastore, Datastore::Embedded(Embedded::Alone(_))),
            pending: Some(plan),
            base,
            known,
            running: applied.values.clone(),
            problems,
        };
        Ok((shared, applied))
    }

    /// The cluster's settings without this start's changes.
    pub fn before_start(&self) -> &ClusterSettings {
        &self.base
    }

    /// The lines for `cox status`.
    pub fn problems(&self) -> Vec<String> {
        self.problems.clone()
    }

    /// Stores this start's changes. Call it when the node is Ready. [`Self::changed`] retries after a failure.
    pub async fn commit(&mut self, progress: &Progress) {
        let stored = timeout(STORE_TIMEOUT, self.store_pending()).await;
        if let Err(error) = stored.unwrap_or_else(|_| Err(anyhow!("the store did not respond"))) {
            let message = format!("cannot store the cluster's settings, and will retry: {error:#}");
            tracing::error!("{message}");
            progress.reached(&format!("warning: {message}"));
        }
    }

    /// Returns the reason when another server has changed the settings, and it is this server's turn to restart.
    /// `report` gets the new [`Self::problems`] when they may have changed.
    pub async fn changed(&mut self, report: &(dyn Fn(Vec<String>) + Sync)) -> String {
        while self.may_have_peers || self.pending.is_some() {
            client::beat::next(CHECK_PERIOD).await;
            match self.check(report).await {
                Ok(Some(changes)) => return format!("the cluster's settings changed to {changes}"),
                Ok(None) => {}
                // A store that does not respond is reported by the API server.
                Err(error) => tracing::debug!("cannot check the cluster's settings: {error:#}"),
            }
        }
        std::future::pending().await
    }

    async fn check(&mut self, report: &(dyn Fn(Vec<String>) + Sync)) -> Result<Option<String>> {
        self.store_pending().await?;
        loop {
            let cluster = read(&*self.kv).await?.0;
            if cluster == self.known {
                return Ok(None);
            }
            let mut values = shared::effective(&cluster);
            let error = (values != self.running)
                .then(|| Applied::new(&self.args, &self.settings, values.clone()).err())
                .flatten();
            if error.is_some() {
                values = startup::applied::usable(&self.args, &self.settings, &self.running, &values);
            }
            if values != self.running {
                if self.take_turn().await? {
                    return Ok(Some(differences(&self.running, &values)));
                }
                sleep(TURN_INTERVAL).await;
                continue;
            }
            self.problems =
                error.map_or_else(|| shared::conflicts(&self.settings, &cluster), |error| vec![unusable(&error)]);
            report(self.problems());
            self.known = cluster;
            return self.save(None).map(|()| None);
        }
    }

    async fn store_pending(&mut self) -> Result<()> {
        let Some(plan) = &self.pending else { return Ok(()) };
        for _ in 0..ATTEMPTS {
            let (stored, revision) = read(&*self.kv).await?;
            let latest = if self.base.generation > stored.generation { &self.base } else { &stored };
            let next = plan.apply(latest, &self.node);
            if next != stored {
                let put =
                    PutRequest { key: KEY.into(), value: serde_json::to_vec(&next)?.into(), ..Default::default() };
                if !self.write_if(KEY, revision, Op::Put(put)).await? {
                    continue;
                }
                crate::published::OUTDATED.notify_one();
            }
            // A resumed process has the settings of an earlier start, and `cox settings unset` may have run since.
            self.save((!start::is_resumed()).then(|| shared::own_values(&self.settings).into()))?;
            self.pending = None;
            return self.end_turn().await;
        }
        bail!("other servers keep changing them")
    }

    /// Updates the copy in the data directory, and the baseline if one is given.
    fn save(&self, baseline: Option<Baseline>) -> Result<()> {
        let baseline = match baseline {
            Some(baseline) => baseline,
            None => Local::read(&self.layout)?
                .map_or_else(|| shared::own_values(&self.settings).into(), |local| local.baseline),
        };
        Local { baseline, cluster: self.known.clone() }.write(&self.layout)
    }

    async fn take_turn(&self) -> Result<bool> {
        if cluster_record::get(&*self.kv, RESTART_KEY).await?.is_some() {
            return Ok(false);
        }
        let lease = self.kv.lease_grant(0, RESTART_TTL_SECONDS).await.context("create a lease")?;
        let put = PutRequest { key: RESTART_KEY.into(), value: self.node.clone().into(), lease, ..Default::default() };
        self.write_if(RESTART_KEY, 0, Op::Put(put)).await
    }

    async fn end_turn(&self) -> Result<()> {
        let holder = cluster_record::get(&*self.kv, RESTART_KEY).await?;
        let Some(own) = holder.filter(|holder| holder.value == self.node.as_bytes()) else { return Ok(()) };
        let delete = Op::Delete { start: RESTART_KEY.into(), end: Default::default(), prev_kv: false };
        self.write_if(RESTART_KEY, own.mod_revision, delete).await.map(drop)
    }

    /// Writes unless `key` has changed since `revision`, which is 0 for an absent key. Returns whether it wrote.
    async fn write_if(&self, key: &'static str, revision: i64, write: Op) -> Result<bool> {
        let target = CompareTarget::ModRevision(revision);
        let unchanged = Compare { key: key.into(), end: Default::default(), result: CompareResult::Equal, target };
        let request = TxnRequest { compare: vec![unchanged], success: vec![write], failure: Vec::new() };
        Ok(self.kv.txn(request).await.with_context(|| format!("write the key {key}"))?.succeeded)
    }
}

/// Returns the stored settings and their revision.
pub(crate) async fn read(kv: &dyn Kv) -> Result<(ClusterSettings, i64)> {
    let Some(found) = cluster_record::get(kv, KEY).await? else { return Ok(Default::default()) };
    Ok((serde_json::from_slice(&found.value).with_context(|| format!("parse the key {KEY}"))?, found.mod_revision))
}

/// The baseline of a directory that has none yet. `previous` are the settings of its last successful start.
fn first_baseline(settings: &Settings, previous: Option<&Settings>, has_peers: bool) -> Baseline {
    // Only an agent has the setting `server`.
    let own = match previous.filter(|previous| !previous.contains_key("server")) {
        // An upgrade.
        Some(previous) => shared::own_values(previous),
        // A join changes no value that the cluster has.
        None if has_peers => shared::own_values(settings),
        // A new or restored cluster. The latter remembers the values of the server that saved the backup.
        None => {
            let mut remembered = settings.clone();
            remembered.retain(|_, setting| setting.source == Source::Remembered);
            shared::own_values(&remembered)
        }
    };
    own.into()
}

fn unusable(error: &anyhow::Error) -> String {
    let error = client::error::message(&**error);
    format!("this server cannot apply all of the cluster's settings, so it differs from the others: {error}")
}

fn list(values: &Values) -> String {
    differences(&Values::new(), values)
}

/// The settings of `new` that differ from `old`, for a message. Empty if none does.
fn differences(old: &Values, new: &Values) -> String {
    let removed = old.keys().filter(|name| !new.contains_key(*name)).map(|name| shared::describe(name, &[]));
    let set = new.iter().filter(|(name, values)| old.get(*name) != Some(values));
    set.map(|(name, values)| shared::describe(name, values)).chain(removed).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use config::setting::Setting;

    use super::*;

    fn settings(name: &str, value: &str, source: Source) -> Settings {
        [(name.to_owned(), Setting { values: vec![value.to_owned()], source })].into()
    }

    #[test]
    fn upgrades_joins_and_restores_change_only_what_the_user_has_just_changed() {
        let range = |value, source| settings("load-balancer-range", value, source);
        let (flag, other) = (range("x", Source::Flag), range("y", Source::Flag));
        let agent = settings("server", "https://a:6443", Source::Flag);
        for (own, previous, has_peers, is_change, case) in [
            (&flag, Some(&flag), true, false, "an upgrade"),
            (&flag, Some(&other), true, true, "an upgrade with a changed flag"),
            (&flag, None, true, false, "a join"),
            (&flag, Some(&agent), true, false, "an agent that becomes a server"),
            (&range("x", Source::Remembered), None, false, false, "a restore"),
            (&flag, None, false, true, "a restore with a flag"),
        ] {
            let baseline = first_baseline(own, previous, has_peers);
            let plan = Plan::new(&shared::own_values(own), &baseline, &ClusterSettings::default());
            assert_eq!((plan.changes.len(), plan.offers.len()), (is_change.into(), (!is_change).into()), "{case}");
        }
    }
}
