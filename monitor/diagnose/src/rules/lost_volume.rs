//! A local-path volume that its Pods cannot reach: its node is down or gone or lacks it, or a transfer holds it.
//!
//! The claim's annotations say where the volume is, so that a user who may not read PersistentVolumes learns it too.

use super::pod::has_ended;
use super::{SETTLE, VERY_SLOW, node, standby};
use crate::cause::{Cause, Health, Reason};
use crate::engine::Engine;
use crate::text::shell_word;
use crate::world::Object;

/// The node of a local-path claim.
pub(crate) fn home<'a>(engine: &Engine<'_>, claim: &'a Object) -> Option<&'a str> {
    let class = engine.world.find("StorageClass", "", claim.as_claim().spec().storage_class_name());
    let provisioner = claim.annotation("volume.kubernetes.io/storage-provisioner");
    provisioner
        .or(class.map(|class| class.as_storage_class().provisioner()))
        // A claim that was bound at once may lack the annotation, and not every user may read its class.
        .or(engine.world.standby(&claim.key).map(|_| api::local_path::PROVISIONER))
        .filter(|it| *it == api::local_path::PROVISIONER)?;
    claim.annotation("volume.kubernetes.io/selected-node")
}

/// Whether `cox volume move` can read the volume. That needs its disk, and its node unless the nodes are not known.
pub(super) fn can_move(engine: &Engine<'_>, claim: &Object) -> bool {
    let node = home(engine, claim).and_then(|name| engine.world.find("Node", "", name));
    node.is_none_or(|node| node.as_node().is_ready()) && standby::disk_failure(engine, claim).is_none()
}

pub(crate) fn claims_of<'w>(engine: &Engine<'w>, pod: &Object) -> Vec<&'w Object> {
    let find = |name: String| engine.world.find("PersistentVolumeClaim", pod.namespace(), &name);
    super::storage::claims(pod).filter_map(find).collect()
}

fn with_recovery(engine: &Engine<'_>, claim: &Object, condition: &str, cause: Cause) -> Cause {
    // The app may still run on a node that does not respond, so the restore needs a confirmation.
    let node = home(engine, claim).and_then(|name| engine.world.find("Node", "", name));
    let (off, yes) = match node.is_some_and(|node| !node.as_node().is_ready()) {
        true => (" and its machine is off", " --yes"),
        false => ("", ""),
    };
    let restore = engine.command(claim.namespace(), format!("volume restore {} BACKUP{yes}", claim.name()));
    let abandon = engine.command(claim.namespace(), format!("volume abandon {} --yes", claim.name()));
    cause
        .suggest(format!("if {condition}{off}, bring the volume back from a backup: {restore}"))
        .suggest(format!("or start again without its data: {abandon}"))
}

/// Explains a `FailedMount` event with this message, if the node lacks a local-path volume's directory. That happens
/// when a machine is reinstalled under its old name, or a cluster restore undoes a move.
pub(super) fn of_mount<'w>(engine: &Engine<'w>, pod: &'w Object, message: &str) -> Option<Cause> {
    let is_missing =
        |claim: &&Object| message.contains(&format!("/{}\" does not exist", claim.as_claim().spec().volume_name()));
    let claim = claims_of(engine, pod).into_iter().filter(|claim| home(engine, claim).is_some()).find(is_missing)?;
    let text =
        format!("the data of {} is missing on node {}", engine.title(&claim.key), pod.as_pod().spec().node_name());
    let adopt = engine.command(claim.namespace(), format!("volume move {} NODE", claim.name()));
    let cause = Cause::broken(pod, Reason::VolumeLost, text).detail(message);
    let cause = match standby::failover_step(engine, claim, "if it is lost") {
        Some(step) => cause.suggest(step),
        None => with_recovery(engine, claim, "it is lost", cause),
    };
    Some(if can_move(engine, claim) { cause.suggest(format!("if another node has it: {adopt}")) } else { cause })
}

/// Offers to move a volume that keeps a Pod on one of these cordoned nodes.
pub(super) fn offer_move(engine: &Engine<'_>, pod: &Object, nodes: &[&Object], cause: Cause) -> Cause {
    let is_held = |claim: &&Object| nodes.iter().any(|node| home(engine, claim) == Some(node.name()));
    let Some(claim) = claims_of(engine, pod).into_iter().find(is_held).filter(|it| can_move(engine, it)) else {
        return cause;
    };
    let command = engine.command(claim.namespace(), format!("volume move {} NODE", claim.name()));
    let drain = home(engine, claim).map(|node| drain_step(engine, node));
    let mut cause = cause.suggest(format!("or move its volume to another node: {command}"));
    cause.next.extend(drain);
    cause
}

/// The alternative to uncordoning a node whose volumes keep Pods on it.
pub(super) fn drain_step(engine: &Engine<'_>, node: &str) -> String {
    let drain = engine.command("", format!("drain {} --surge --with-volumes", shell_word(node)));
    format!("or move all of that node's Pods and volumes: {drain}")
}

/// The state of a bound claim, if its volume is out of reach.
pub(super) fn of_claim<'w>(engine: &Engine<'w>, claim: &'w Object) -> Option<Cause> {
    let (title, name, home) = (engine.title(&claim.key), claim.name(), home(engine, claim)?);
    let mut pods: Vec<&Object> = engine.users_of(claim);
    pods.retain(|pod| !has_ended(pod));
    // After the restore of a whole cluster, the annotation may name a former server.
    if pods.iter().any(|pod| !["", home].contains(&pod.as_pod().spec().node_name())) {
        return None;
    }
    let health = if pods.is_empty() { Health::Notice } else { Health::Broken };
    let lost = |state: &str, subject: &str| {
        let text = format!("the data of {title} is on node {home}, {state}");
        let mut cause = Cause::broken(claim, Reason::VolumeLost, text);
        if standby::offer_failover(engine, claim, home, &mut cause) {
            return cause.at_most(health);
        }
        with_recovery(engine, claim, &format!("{subject} is gone for good"), cause).at_most(health)
    };
    if engine.world.lacks("Node", "", home) {
        return Some(lost("which was deleted", home).only_if(engine.has_lasted(claim.created(), SETTLE)));
    }
    // A node that restarts is no reason to think of a restore.
    let down = engine.world.find("Node", "", home).and_then(|it| node::not_ready(engine, it));
    if down.is_some_and(|down| down.health.is_problem()) {
        return Some(lost("which is down", home));
    }
    if let Some(failure) = standby::disk_failure(engine, claim) {
        return Some(lost("which has lost its disk or directory", "that data").detail(failure));
    }
    claim.annotation(api::local_path::TRANSFER)?;
    if standby::is_failing_over(claim) {
        return Some(Cause::progressing(claim, format!("{title} is failing over to its standby copy")));
    }
    let is_long = pods
        .iter()
        .any(|pod| pod.as_pod().spec().node_name().is_empty() && engine.has_lasted(pod.created(), VERY_SLOW));
    let undo = engine.command(claim.namespace(), format!("volume move {name} {home}"));
    let cause = Cause::broken(claim, Reason::InProgress, format!("{title} is being moved or restored"))
        .suggest(format!("the cluster continues that by itself; to undo it: {undo}"));
    Some(cause.only_if(is_long))
}
