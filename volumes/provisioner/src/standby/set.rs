//! Reconciles the volumes that share one standby copy. The state is written before the nodes are told, so a node never
//! acts on a lease that a failover would not find.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use client::{EventType, volumes};
use extension::Query;
use json::Value;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;
use views::core::v1 as view;
use volume_api::operation::{RECEIVE, SEND, STATUS};
use volume_api::standby::{Lease, Mode, Phase, Place, Report, State};
use volume_transfer::between::addresses;
use volume_transfer::objects;
use volume_transfer::standby::{ask, interval_of, mode_of, naming};

use super::placement::{Verdict, unready_seconds};
use super::plan::{self, Demand, Observation};
use super::{Controller, FAST_POLL, Key, POLL, REFRESH, is_in_transfer, metric, settings, state_of, to_json};
use crate::plan::is_ready;
use crate::transfers;

/// One volume of the set, as it was last read or written.
struct Member {
    volume: PersistentVolume,
    state: State,
}

/// What the nodes are told.
struct Assignment<'a> {
    place: &'a Place,
    home: Option<view::Node<'a>>,
    standby: view::Node<'a>,
    volumes: &'a [&'a str],
    interval: u64,
    lease: Option<&'a Lease>,
}

impl Controller {
    /// The first volume of a set does the work for all.
    pub(super) async fn sync_set(&self, volume: &Value) -> Result<()> {
        let volume = view::PersistentVolume::of(volume);
        let (namespace, hostname) = (volume.spec().claim_ref().namespace(), objects::hostname_of(volume));
        let mut all: Vec<Value> = Vec::new();
        for other in self.volumes().iter().filter(|other| crate::deleted::plan::claim_name(other).0 == namespace) {
            all.push(to_json(&**other)?);
        }
        let (neighbours, elsewhere): (Vec<_>, Vec<_>) = (all.iter().map(view::PersistentVolume::of))
            .filter(|other| mode_of(*other).is_some())
            .partition(|other| objects::hostname_of(*other) == hostname);
        let is_placed = volume_transfer::standby::state_of(volume).is_some_and(|state| state.place.is_some());
        let mut pods = self.pods(namespace, if is_placed { REFRESH } else { FAST_POLL }).await?;
        // Until a new Pod is known, its claims have copies of different instants. Sleeping apps share one list.
        if !pods.iter().any(|pod| objects::uses(view::Pod::of(pod), volume.spec().claim_ref().name())) {
            pods = self.pods(namespace, POLL / 2).await?;
        }
        let views = plan::members(volume, &neighbours, &pods);
        let names: Vec<&str> = views.iter().map(|volume| volume.metadata().name()).collect();
        if names[0] != volume.metadata().name() {
            self.queue.add(Key::Volume(names[0].to_owned()));
            return Ok(());
        }
        let mut members = Vec::new();
        for view in &views {
            let volume: PersistentVolume = client::FromJson::from_json(&view.json().to_string())?;
            members.push(Member { state: state_of(&volume).unwrap_or_default(), volume });
        }
        if members.iter().any(|member| is_in_transfer(&member.volume)) {
            return Ok(());
        }
        // A volume that has moved away alone still names the set. The one whose name comes first keeps it, unless
        // the other's node is lost.
        let is_lost = |name: &str| {
            let home = self.context.volumes.get("", name).and_then(|other| self.home_of(&other));
            !home.is_some_and(|home| is_ready(&home))
        };
        let is_taken = |place: &&Place| {
            let mut earlier =
                elsewhere.iter().filter(|other| other.metadata().name() < names[0] || is_lost(other.metadata().name()));
            earlier.any(|other| {
                volume_transfer::standby::state_of(*other).is_some_and(|it| it.place.as_ref() == Some(place))
            })
        };
        let place = members.iter().filter_map(|it| it.state.place.as_ref()).find(|place| !is_taken(place)).cloned();
        let home = self.home_of(&members[0].volume);
        let home = home.map(|node| to_json(&*node)).transpose()?;
        let home = home.as_ref().map(view::Node::of);
        // Without the volume's node or disk the copy may be all that is left, so it stays as it is.
        if let Some(home) = home.filter(|home| home.is_ready() && members[0].state.disk_failed.is_none()) {
            let is_used =
                |pod: &view::Pod<'_>| views.iter().any(|it| objects::uses(*pod, it.spec().claim_ref().name()));
            let demand = Demand {
                home,
                users: pods.iter().map(view::Pod::of).filter(is_used).collect(),
                pods: &pods,
                is_automatic: views.iter().all(|volume| mode_of(*volume) == Some(Mode::Automatic)),
                servers: self.context.nodes.filter(|node| node.labels().contains_key(views::CONTROL_PLANE_LABEL)).len(),
            };
            // The nodes need their assignments also while the scheduler cannot be asked.
            match self.decide(&mut members, &views, &demand, place).await {
                Ok(()) => self.save(&mut members).await?,
                Err(error) => {
                    tracing::warn!(volume = names[0], error = client::error::message(&*error), "cannot place a standby")
                }
            }
        }
        self.exchange(&mut members, &views, home).await?;
        let owned: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        for member in &mut members {
            self.remove_obsolete(&member.volume, &mut member.state, &owned).await;
        }
        if members.iter().any(|it| it.state.phase == Phase::Pending && it.state.problem.is_none()) {
            self.queue.add_after(Key::Volume(names[0].to_owned()), FAST_POLL);
        }
        self.save(&mut members).await
    }

    /// Gives all members the same place and lease.
    async fn decide(
        &self,
        members: &mut [Member],
        views: &[view::PersistentVolume<'_>],
        demand: &Demand<'_>,
        mut place: Option<Place>,
    ) -> Result<()> {
        let (home, now) = (demand.home.metadata().name(), jiff::Timestamp::now().as_second());
        let node_of = |place: &Place| self.context.nodes.get("", &place.node).filter(|_| place.node != home);
        place = place.filter(|place| node_of(place).is_some());
        let is_welcome = |node: &Arc<Node>| {
            demand.objection(&transfers::view::node(node, now), unready_seconds(node, now)).is_none()
        };
        let (mut problem, mut fit) = (None, None);
        let verdict = match place.as_ref().and_then(node_of).filter(is_welcome) {
            Some(node) => self.verdict(demand, view::Node::of(&to_json(&*node)?), &mut fit).await?,
            None => Verdict::Never(String::new()),
        };
        if verdict != Verdict::Fits {
            let class = members[0].volume.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
            let class = self.context.storage_classes.get("", class.unwrap_or_default());
            let names: Vec<&str> = views.iter().map(|volume| volume.metadata().name()).collect();
            match self.find_place(demand, &names, class.as_deref(), matches!(verdict, Verdict::Crowded(_))).await? {
                Ok(found) => place = Some(found),
                Err(why) => problem = Some(why),
            }
        }
        let standby = place.as_ref().and_then(node_of).map(|node| to_json(&*node)).transpose()?;
        let stranded = self.stranded_claim(demand, views);
        let mut obstacle = standby.as_ref().and_then(|node| demand.obstacle(view::Node::of(node), stranded.as_deref()));
        if let Some(node) = standby.as_ref().map(view::Node::of).filter(|_| obstacle.is_none())
            && let Verdict::Crowded(why) | Verdict::Never(why) = self.verdict(demand, node, &mut fit).await?
        {
            obstacle = Some(format!("node {} cannot run its Pod: {why}", node.metadata().name()));
        }
        if !demand.is_automatic && views.iter().any(|volume| mode_of(*volume) == Some(Mode::Automatic)) {
            obstacle =
                obstacle.or_else(|| Some("another claim of its Pod does not ask for automatic failover".to_owned()));
        }
        for Member { state, .. } in &mut *members {
            let stays_usable = state.place.as_ref().is_some_and(|old| node_of(old).is_some());
            plan::relocate(state, place.as_ref(), stays_usable);
            let (usable, unusable) =
                std::mem::take(&mut state.earlier).into_iter().partition(|it| node_of(it).is_some());
            state.earlier = usable;
            state.obsolete.extend::<Vec<Place>>(unusable);
        }
        let shared = members[0].state.lease.clone().filter(|lease| lease.holder == home);
        let shared =
            shared.filter(|lease| members.iter().all(|it| it.state.lease.as_ref().is_some_and(|it| it.id == lease.id)));
        let new = || Lease { id: uuid::Uuid::new_v4().to_string(), holder: home.to_owned(), is_enforced: false };
        let lease = (place.is_some() && demand.is_automatic && obstacle.is_none()).then(|| shared.unwrap_or_else(new));
        for Member { state, .. } in members {
            (state.lease, state.obstacle) = (lease.clone(), obstacle.clone());
            if place.is_none() {
                state.problem.clone_from(&problem);
            }
        }
        Ok(())
    }

    /// A local-path claim of the set's Pods that is not in the set.
    fn stranded_claim(&self, demand: &Demand<'_>, views: &[view::PersistentVolume<'_>]) -> Option<String> {
        let is_stranded = |claim: &&str| {
            let found = self.context.claims.get(views[0].spec().claim_ref().namespace(), claim);
            let asks = |claim: &PersistentVolumeClaim| {
                let class = self.context.storage_classes.get("", &volumes::class_of_claim(claim));
                matches!(settings::of(claim, class.as_deref()), Ok(Some(_)))
            };
            // One that asks for a standby is about to join the set.
            let volume = found
                .filter(|claim| !asks(claim))
                .and_then(|claim| self.context.volumes.get("", volumes::volume_name(&claim)));
            volume.is_some_and(|it| {
                volumes::is_local_path(&it) && !views.iter().any(|own| own.metadata().name() == it.name_any())
            })
        };
        demand.users.iter().flat_map(|pod| objects::claims(*pod)).filter(is_stranded).min().map(str::to_owned)
    }

    /// Repeats the nodes' assignments, and takes what they report into the members' state.
    async fn exchange(
        &self,
        members: &mut [Member],
        views: &[view::PersistentVolume<'_>],
        home: Option<view::Node<'_>>,
    ) -> Result<()> {
        let State { place, lease, .. } = members[0].state.clone();
        let standby = place.as_ref().and_then(|place| self.context.nodes.get("", &place.node));
        let (Some(place), Some(standby)) = (place, standby.map(|node| to_json(&*node)).transpose()?) else {
            views.iter().for_each(|volume| metric::record(*volume, None));
            return Ok(());
        };
        let volumes: Vec<&str> = views.iter().map(|volume| volume.metadata().name()).collect();
        let interval = views.iter().map(|volume| interval_of(*volume)).min().unwrap_or(1);
        let (standby, lease) = (view::Node::of(&standby), lease.as_ref());
        let assignment = Assignment { place: &place, home, standby, volumes: &volumes, interval, lease };
        let message = |error: anyhow::Error| client::error::message(&*error);
        let failure = self.assign_source(&assignment).await.map_err(message);
        let sent = failure.clone().and_then(|failure| failure.map_or(Ok(()), Err));
        // The standby's node goes on renewing the old lease until the volume's node knows of the change.
        let is_known = sent.is_ok() || lease.is_some_and(|lease| lease.is_enforced);
        let report =
            self.assign_target(&Assignment { home: home.filter(|_| is_known), ..assignment }).await.map_err(message);
        // A copy that cannot be read must not pass for an incomplete one, which may be removed.
        let report = report.and_then(|report| match report.copy(&place.set).filter(|copy| copy.is_unreadable) {
            Some(copy) => Err(copy.error.clone().unwrap_or_default()),
            None => Ok(report),
        });
        let (copy, now) = (report.as_ref().ok().and_then(|it| it.copy(&place.set)), jiff::Timestamp::now().as_second());
        for (Member { state, .. }, &volume) in members.iter_mut().zip(views) {
            let name = volume.metadata().name();
            let (observation, copied) = match &report {
                Ok(_) => {
                    let copied = copy.filter(|it| it.has(name)).map(|it| now.saturating_sub_unsigned(it.age_seconds));
                    (Observation::Reported(copy, sent.as_ref().err().map(String::as_str)), copied)
                }
                Err(why) => {
                    let copied = metric::copied(name).or(state.copied).filter(|_| state.phase != Phase::Pending);
                    (Observation::Unknown(why, copied), copied)
                }
            };
            plan::observe(state, name, &observation, interval, now);
            metric::record(volume, copied);
            if let Ok(failure) = &failure {
                state.disk_failed = failure.as_ref().and(state.disk_failed.or(Some(now)));
                state.problem = failure.clone().or(state.problem.take());
            }
            // The standby's node counts the time without a renewal from its assignment.
            if let Some(lease) = state.lease.as_mut().filter(|_| sent.is_ok() && report.is_ok()) {
                lease.is_enforced = true;
                // A failover was undone. The next pass issues another lease.
                if copy.is_some_and(|copy| copy.is_revoked) {
                    *lease = Lease { id: uuid::Uuid::new_v4().to_string(), is_enforced: false, ..lease.clone() };
                }
            }
        }
        Ok(())
    }

    /// Returns [`Report::failure`].
    async fn assign_source(&self, it: &Assignment<'_>) -> Result<Option<String>> {
        let home = it.home.filter(|home| home.is_ready()).context("the volume's node is not Ready")?;
        let query = naming(it.volumes).with("set", &it.place.set).with("reader", &it.place.node);
        let query = query.with("interval", &it.interval).with("hostname", &objects::hostname(home));
        let query = query.with("peer", &addresses(it.standby)?).with("lease", &it.lease.map_or("", |lease| &lease.id));
        ask(&self.api, home.metadata().name(), SEND, &query).await.map(|report| report.failure)
    }

    async fn assign_target(&self, it: &Assignment<'_>) -> Result<Report> {
        anyhow::ensure!(it.standby.is_ready(), "node {} is not Ready", it.place.node);
        let Some(home) = it.home else { return ask(&self.api, &it.place.node, STATUS, &Query::default()).await };
        let query = Query::default().with("set", &it.place.set).with("holder", &home.metadata().name());
        let query = query.with("peer", &addresses(home)?).with("lease", &it.lease.map_or("", |lease| &lease.id));
        ask(&self.api, &it.place.node, RECEIVE, &query).await
    }

    /// Writes the states that have changed, and reports the changes on the claims.
    async fn save(&self, members: &mut [Member]) -> Result<()> {
        for Member { volume, state } in members {
            let before = state_of(volume).unwrap_or_default();
            *volume = self.write_state(volume, state).await?;
            let Some(claim) = self.claim_of(volume) else { continue };
            if let Some(place) = state.place.as_ref().filter(|_| state.place != before.place) {
                let message = format!("Keeping a standby copy on node {}", place.node);
                self.recorder.about(&*claim, EventType::Normal, "StandbyPlaced", message);
            }
            for (now, before) in [(&state.problem, before.problem), (&state.obstacle, before.obstacle)] {
                now.iter().filter(|_| *now != before).for_each(|why| self.warn(&claim, why));
            }
        }
        Ok(())
    }
}
