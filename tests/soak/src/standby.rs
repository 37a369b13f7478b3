//! The app `guarded`, whose claim has a standby with automatic failover. It exists in a round that drains a machine or
//! cuts the power of one, and starts on that machine.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use client::objects::{collection, path};
use json::{Value, json};
use testkit::wait_for;
use views::core::v1::{PersistentVolume, PersistentVolumeClaim};

use crate::cluster::{Cluster, retry};
use crate::ledger::Check;
use crate::{hosts, workload};

const NAME: &str = "guarded";
/// From a power cut to a write on another machine. It allows for new leaders, and for the lease to expire.
const FAILOVER_TIME: Duration = Duration::from_secs(90);
/// Each start has an ID, which it reports after each synced write.
const WRITER: &str = "run=`cat /proc/sys/kernel/random/uuid`; while sleep 0.5; do \
    echo $run | dd of=/data/writer conv=fsync status=none && report writer/$run; done";

/// Creates the app in the round's namespace, and returns when it writes on the machine and would fail over.
pub fn deploy(cluster: &Cluster, generation: u64, number: usize) -> Result<()> {
    let (namespace, node) = (workload::namespace(generation), hosts::name(number));
    let annotations = json!({"coxswain/standby": "automatic", "coxswain/standby-interval": "5s",
        "volume.kubernetes.io/selected-node": node.as_str()});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    let claim = json!({"metadata": {"name": NAME, "annotations": annotations}, "spec": spec});
    cluster.create(&collection("v1", Some(&namespace), "persistentvolumeclaims"), &claim)?;
    let container = json!({"name": "main", "image": "soak:dev", "args": [WRITER],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": NAME}});
    let template =
        json!({"metadata": {"labels": {"app": NAME}}, "spec": {"containers": [container], "volumes": [volume]}});
    let spec = json!({"selector": {"matchLabels": {"app": NAME}}, "template": template});
    let started = Instant::now();
    let set = json!({"metadata": {"name": NAME}, "spec": spec});
    cluster.create(&collection("apps/v1", Some(&namespace), "statefulsets"), &set)?;
    cluster.until("the app with a standby to write", |ledger| ledger.last_guarded_write > Some(started))?;
    retry("an automatic failover to be possible", || {
        let claim = cluster.get(&path("v1", Some(&namespace), "persistentvolumeclaims", NAME))?;
        let name = PersistentVolumeClaim::of(&claim).spec().volume_name();
        let volume = cluster.get(&path("v1", None, "persistentvolumes", name))?;
        let state = PersistentVolume::of(&volume).metadata().annotations().get("coxswain/standby-state");
        let state: Value = json::from_str(state.context("the volume has no standby")?)?;
        let is_armed = state["lease"]["isEnforced"].as_bool() == Some(true) && state["obstacle"].is_null();
        ensure!(is_armed && state["phase"].as_str() == Some("Current"), "its state is {state}");
        Ok(())
    })
}

/// The app must write again without the return of its machine, which lost power at `cut`.
pub fn check_failover(cluster: &Cluster, cut: Instant) {
    let since = Instant::now();
    let has_written = || Ok((cluster.ledger.lock().last_guarded_write > Some(since)).then_some(()));
    if wait_for("the failover", FAILOVER_TIME.saturating_sub(cut.elapsed()), has_written).is_err() {
        let detail = format!("the app with a standby was still down {} s after the power cut", cut.elapsed().as_secs());
        cluster.ledger.lock().violate(Check::Converged, detail);
    }
}

/// If the round has the app, it has written since the faults ended.
pub fn writes(cluster: &Cluster, since: Instant) -> Result<()> {
    let namespace = workload::namespace(cluster.ledger.lock().generation);
    let exists = !cluster.list(&collection("apps/v1", Some(&namespace), "statefulsets"))?.is_empty();
    ensure!(!exists || cluster.ledger.lock().last_guarded_write > Some(since), "the app with a standby does not write");
    Ok(())
}
