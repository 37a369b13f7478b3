//! Lists the standby copies with the ages that their nodes report now.

use std::collections::BTreeMap;
use std::time::Duration;

use client::Objects;
use extension::{Error, Query};
use futures::future::join_all;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;
use views::core::v1 as view;
use volume_api::operation::STATUS;
use volume_api::standby::{ANNOTATION, Listing, Mode, Phase, Report, Standby};
use volume_transfer::standby::{ask, interval_of, mode_of};

use super::Session;
use crate::deleted::plan::claim_name;
use crate::plan::{is_on, is_ready};
use crate::standby::{metric, state_of};
use crate::transfers;

/// A node that has just lost power is still Ready.
const TIMEOUT: Duration = Duration::from_secs(2);

impl Session<'_> {
    pub(super) async fn standbys(&self) -> Result<Listing, Error> {
        self.caller.authorize(self.on_claims("list")).await?;
        let mut volumes = self.volumes_by_name().await?;
        volumes.retain(|_, volume| {
            let has_former = state_of(volume).is_some_and(|state| !state.former.is_empty());
            (volume.annotations().contains_key(ANNOTATION) || has_former)
                && [claim_name(volume).0, ""].contains(&self.namespace)
                && self.has_claim(volume)
        });
        let mut standbys: Vec<Standby> = volumes.values().map(describe).collect();
        let mut nodes = if standbys.is_empty() { Vec::new() } else { self.nodes().await? };
        let now = jiff::Timestamp::now().as_second();
        let home = |volume| nodes.iter().find(|node| is_on(volume, node)).map(|node| transfers::view::node(node, now));
        let homes: Vec<_> = volumes.values().map(|volume| home(volume).unwrap_or_default()).collect();
        nodes.retain(|node| {
            let mut places = standbys.iter().flat_map(|it| it.state.place.iter().chain(&it.state.earlier));
            is_ready(node) && places.any(|place| place.node == node.name_any())
        });
        let (api, query) = (Objects::new(self.client.clone()).with_timeout(TIMEOUT), Query::default());
        let (names, mut requests): (Vec<String>, _) = (nodes.iter().map(|node| node.name_any()).collect(), Vec::new());
        for name in &names {
            requests.push(ask(&api, name, STATUS, &query));
        }
        let responses = join_all(requests).await;
        let reports = names.iter().zip(responses).filter_map(|(name, report)| Some((name.as_str(), report.ok()?)));
        let reports: BTreeMap<&str, Report> = reports.collect();
        standbys.iter_mut().zip(&homes).for_each(|(standby, home)| add_age(standby, &reports, home, now));
        standbys.sort_unstable_by(|a, b| (&a.namespace, &a.claim).cmp(&(&b.namespace, &b.claim)));
        Ok(Listing { standbys })
    }
}

fn describe(volume: &PersistentVolume) -> Standby {
    let ((namespace, claim), json) =
        (claim_name(volume), json::json!({"metadata": {"annotations": volume.annotations()}}));
    Standby {
        namespace: namespace.to_owned(),
        claim: claim.to_owned(),
        volume: volume.name_any(),
        is_automatic: mode_of(view::PersistentVolume::of(&json)) == Some(Mode::Automatic),
        interval_seconds: interval_of(view::PersistentVolume::of(&json)),
        state: state_of(volume).unwrap_or_default(),
        ..Standby::default()
    }
}

fn add_age(standby: &mut Standby, reports: &BTreeMap<&str, Report>, home: &volume_machine::Node, now: i64) {
    let Standby { state, volume, .. } = &*standby;
    let places = state.place.iter().chain(&state.earlier);
    let whole = places.filter_map(|place| reports.get(&*place.node)?.copy(&place.set)).find(|copy| copy.has(volume));
    let is_reachable = state.place.as_ref().is_some_and(|place| reports.contains_key(&*place.node));
    let remembered = metric::copied(volume).or(state.copied).filter(|_| !is_reachable && state.phase != Phase::Pending);
    let remembered = remembered.map(|copied| now.saturating_sub(copied).max(0).unsigned_abs());
    let is_lost = !home.health.may_respond() || state.disk_failed.is_some();
    standby.loss_seconds = whole.filter(|_| is_lost).map(|copy| volume_machine::loss_seconds(copy, state, home, now));
    (standby.age_seconds, standby.is_reachable) = (whole.map(|copy| copy.age_seconds).or(remembered), is_reachable);
}
