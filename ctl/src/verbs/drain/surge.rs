//! `drain --surge`: moves claims, then the Pods whose replacement can start first, and then evicts the other Pods.

mod claims;
mod downtime;
mod forecast;
mod moves;
mod plan;
pub mod preview;
mod report;
mod templates;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use anyhow::{Context as _, anyhow, ensure};
use json::{Value, json};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use views::core::v1::Pod;

pub(super) use self::claims::Standby;
use self::claims::{ClaimPlan, Claims, Scope};
use self::downtime::{Cause, Loss};
use self::forecast::Drain;
use self::plan::Owners;
use self::report::{Refusal, Report};
use super::simulation::Simulator;
use super::{evict_all, pods_to_evict};
use crate::Target;
use crate::error::{Exit, Result, has_reason};
use crate::flags::Args;
use crate::interrupt::Interrupt;
use crate::output::DryRun;
use crate::session::{Query, Session};
use crate::verbs::pods::items;

const TIMED_OUT: &str = "timed out; raise --timeout to wait longer";
const RIGHTS: &str = "--surge needs the rights to patch Pods, and to list ReplicaSets and Deployments";

/// A kind of controller, and the resources of `apps/v1` that describe its Pods' workloads.
#[derive(Clone, Copy)]
struct OwnerKind {
    controller: &'static str,
    resources: &'static [&'static str],
}

const DEPLOYMENTS: OwnerKind = OwnerKind { controller: "ReplicaSet", resources: &["replicasets", "deployments"] };
const STATEFUL_SETS: OwnerKind = OwnerKind { controller: "StatefulSet", resources: &["statefulsets"] };

/// Drains cordoned nodes, and passes each node that fails to `report`.
///
/// Nothing is evicted until the moves from all nodes have ended, because a replacement may need a Pod that cannot move,
/// such as its database. If the moves time out or cannot be requested, nothing is evicted at all.
///
/// # Errors
/// An app would stay down, and `--allow-downtime` is not given. Nothing has been moved or evicted then.
pub(super) async fn drain(
    session: &Session,
    args: &Args,
    nodes: &[Target],
    simulator: Option<Simulator>,
    mut report: impl FnMut(&Target, &anyhow::Error),
) -> Result<()> {
    let dry = DryRun::of(args)?;
    let deadline = args.timeout("timeout")?.map(|timeout| Instant::now() + timeout);
    let mut selected: Vec<(&Target, Vec<Target>)> = Vec::new();
    for node in nodes {
        match pods_to_evict(session, args, node).await {
            Ok(pods) => selected.push((node, pods)),
            Err(error) => report(node, &error),
        }
    }
    let scope = match (args.on("with-volumes"), args.has("pod-selector")) {
        (true, _) => Scope::All,
        (false, false) => Scope::Standbys,
        (false, true) => Scope::StandbysOfPods,
    };
    let allows_downtime = args.on("allow-downtime");
    let (mut interrupt, mut cancel) = (None, CancellationToken::new());
    let pods: Vec<Pod<'_>> = selected.iter().flat_map(|(_, pods)| pods).filter_map(view).collect();
    let nodes: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
    let (mut owners, mut downtime) = (Owners::default(), Report::default());
    let moved = async {
        // A node that has refused to be drained keeps its claims.
        let homes: Vec<&str> = selected.iter().map(|(node, _)| node.name.as_str()).collect();
        let (claims, warn) = (&ClaimPlan::default(), &print_warning);
        let drain = Drain { session, simulator, nodes: &nodes, pods: &pods, claims, surges: true, warn };
        let planning = claims::plan(&drain, &homes, scope);
        let claims = &match deadline {
            Some(deadline) => timeout_at(deadline, planning).await.map_err(|_| anyhow!(TIMED_OUT))?,
            None => planning.await,
        }?;
        let (mut moved, rest) = (claims.moved_pods(), claims.others(&pods));
        let drain = Drain { pods: &rest, claims, ..drain };
        let plan = plan_moves(&drain, &mut owners, dry).await?;
        let outlook = report::assess(session, &owners, &plan.losses, warn).await;
        if let Some(refusal) = Refusal::of(&drain, &outlook, dry).filter(|_| !allows_downtime) {
            return Err(refusal.into());
        }
        downtime.warn(outlook);
        if dry == DryRun::No && !claims.relocations.is_empty() {
            // A claim's move must be undone before the command ends.
            cancel = interrupt.insert(Interrupt::listen()?).cancel.clone();
        }
        Claims { session, args, deadline, interrupt: cancel.clone() }.run(&claims.relocations, dry).await?;
        let surged = unless_cancelled(&cancel, move_pods(session, plan, &owners, &mut downtime, dry, deadline)).await?;
        moved.extend(surged.into_iter().map(str::to_owned));
        anyhow::Ok(moved)
    };
    let moved = moved.await;
    let exit = || interrupt.as_ref().and_then(|it| it.exit_code()).map_or(Ok(()), |code| Err(Exit(code).into()));
    let moved = match moved {
        Ok(moved) => moved,
        Err(error) if error.is::<Refusal>() => return Err(error),
        Err(error) => {
            for (node, _) in &selected {
                report(node, &error);
            }
            return exit();
        }
    };
    // As in a plain drain, the timeout applies to each node. The moves count for all of them.
    let time_left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
    for (node, pods) in &selected {
        let stays = |pod: &&Target| view(pod).is_none_or(|pod| !moved.contains(pod.metadata().uid()));
        let rest: Vec<Target> = pods.iter().filter(stays).cloned().collect();
        let deadline = time_left.map(|left| Instant::now() + left);
        if let Err(error) = unless_cancelled(&cancel, evict_all(session, args, node, &rest, dry, deadline)).await {
            report(node, &error);
        }
    }
    if dry == DryRun::No {
        cancel.run_until_cancelled(downtime.conclude(session, &owners, &nodes)).await;
    }
    exit()
}

/// `cox cluster` passes on the lines of a drain that start like this.
fn print_warning(text: &str) {
    eprintln!("Warning: {text}");
}

async fn unless_cancelled<T>(cancel: &CancellationToken, work: impl Future<Output = Result<T>>) -> Result<T> {
    cancel.run_until_cancelled(work).await.context("interrupted")?
}

fn view(pod: &Target) -> Option<Pod<'_>> {
    pod.object.as_ref().map(Pod::of)
}

/// The Pods whose replacement may start first, and the forecast.
struct MovePlan<'p> {
    movable: Vec<Pod<'p>>,
    losses: Vec<Loss>,
}

/// Finds the Pods that can move, and predicts the losses of the others.
async fn plan_moves<'p>(drain: &Drain<'p>, owners: &mut Owners, dry: DryRun) -> Result<MovePlan<'p>> {
    let session = drain.session;
    // A Pod that does not serve has nothing to lose, and its replacement may never become ready either.
    let mut movable: Vec<Pod<'p>> = drain.pods.iter().copied().filter(|pod| plan::is_serving(*pod)).collect();
    read_owners(session, owners, &movable, DEPLOYMENTS)
        .await
        .map_err(|error| if has_reason(&error, "Forbidden") { anyhow!("{error:#}; {RIGHTS}") } else { error })?;
    movable.retain(|pod| owners.obstacle(*pod).is_none());
    if dry != DryRun::Client {
        check_right_to_patch(session, &movable).await?;
    }
    let losses = forecast::predict(drain, owners).await;
    Ok(MovePlan { movable, losses })
}

/// Moves the Pods, and warns of the downtime that failed moves will cause. Returns the UIDs of those that have moved.
async fn move_pods<'p>(
    session: &Session,
    MovePlan { movable, mut losses }: MovePlan<'p>,
    owners: &Owners,
    report: &mut Report,
    dry: DryRun,
    deadline: Option<Instant>,
) -> Result<BTreeSet<&'p str>> {
    let blocked = losses.iter().filter(|loss| loss.is_blocked_move());
    let blocked: BTreeSet<&str> = blocked.map(|loss| loss.pod().metadata().uid()).collect();
    let (unlikely, likely): (Vec<Pod<'p>>, Vec<Pod<'p>>) =
        movable.iter().partition(|pod| blocked.contains(pod.metadata().uid()));
    let mut moved = moves::run(session, &likely, dry, deadline).await?;
    // The forecast can be wrong, as when a node is about to be added. These go last, so that they take no room from
    // the Pods that it has promised some.
    if dry == DryRun::No {
        moved.extend(moves::run(session, &unlikely, dry, deadline).await?);
    }
    if !movable.is_empty() {
        losses.retain(|loss| !(loss.is_blocked_move() && moved.contains(loss.pod().metadata().uid())));
        let failed = likely.iter().filter(|pod| !moved.contains(pod.metadata().uid()));
        losses.extend(failed.map(|pod| Loss::new(*pod, Cause::MoveFailed)));
        report.warn(report::assess(session, owners, &losses, &print_warning).await);
    }
    Ok(moved)
}

fn namespaces<'p>(pods: &[Pod<'p>]) -> BTreeSet<&'p str> {
    pods.iter().map(|pod| pod.metadata().namespace()).collect()
}

/// Adds the owners of this kind that `owners` lacks for these Pods.
async fn read_owners(session: &Session, owners: &mut Owners, pods: &[Pod<'_>], kind: OwnerKind) -> Result<()> {
    let is_of_kind = |pod: &Pod<'_>| pod.metadata().controller().is_some_and(|it| it.kind() == kind.controller);
    let unknown: Vec<Pod<'_>> =
        pods.iter().copied().filter(is_of_kind).filter(|it| owners.set(*it).is_none()).collect();
    for namespace in namespaces(&unknown) {
        for resource in kind.resources {
            let list = session.list(&format!("/apis/apps/v1/namespaces/{namespace}/{resource}"), &Query::new()).await;
            let list = list.with_context(|| format!("cannot list {resource} in namespace {namespace}"))?;
            owners.add(items(&list, "/items"));
        }
    }
    Ok(())
}

/// `group` is a path such as `/api/v1`, for all namespaces, or `/api/v1/namespaces/shop`.
async fn list_all(session: &Session, group: &str, resource: &str) -> Result<Vec<Value>> {
    let list = session.list(&format!("{group}/{resource}"), &Query::new()).await;
    Ok(items(&list.with_context(|| format!("cannot list {resource}"))?, "/items").cloned().collect())
}

/// A move that the server refuses ends in an eviction. A user who can never request one must learn that beforehand.
async fn check_right_to_patch(session: &Session, pods: &[Pod<'_>]) -> Result<()> {
    for namespace in namespaces(pods) {
        let is_allowed = is_allowed(session, namespace, "patch").await?;
        ensure!(is_allowed, "you may not patch Pods in namespace {namespace}; {RIGHTS}");
    }
    Ok(())
}

/// Whether the user may do this to the Pods of a namespace.
async fn is_allowed(session: &Session, namespace: &str, verb: &str) -> Result<bool> {
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": {"namespace": namespace, "verb": verb, "resource": "pods"}},
    });
    let review = session.post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await;
    let review = review.map_err(|error| anyhow!("cannot check the right to {verb} Pods: {error:#}"))?;
    Ok(review["status"]["allowed"].as_bool() == Some(true))
}
