//! The plan and the forecast of `drain --surge` as data, for the dashboard. It changes nothing.
//!
//! The dashboard moves claims as the command does, but then evicts all other Pods, and starts no replacement first.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashSet};

use anyhow::Result;
use json::Value;
use views::core::v1::Pod;

pub use super::claims::Turn;
use super::claims::{self, ClaimPlan, Relocation, Scope};
use super::forecast::{self, Drain};
pub use super::plan::Workload;
use super::plan::{Owners, is_serving};
use super::{DEPLOYMENTS, list_all, read_owners, report};
use crate::forward::Connection;
use crate::session::Session;
use crate::verbs::drain::simulation::{Simulator, simulator};

/// What the drain of a node would do.
#[derive(Debug)]
pub struct Preview {
    /// In the order in which they must be made.
    pub moves: Vec<Move>,
    pub outages: Vec<Outage>,
    /// The workloads to pass to [`down`] afterwards: those that lose a ready Pod, or sleep and could not wake.
    pub serving: Vec<Workload>,
    /// What could not be planned or predicted.
    pub warnings: Vec<String>,
}

/// Claims that move together.
#[derive(Debug)]
pub struct Move {
    pub namespace: String,
    pub claims: Vec<String>,
    pub node: String,
    /// The UIDs of the Pods that stop for it.
    pub pods: Vec<String>,
    /// The UIDs of those that no controller recreates. They must be evicted first.
    pub unmanaged: Vec<String>,
    /// What it must wait for.
    pub turns: Vec<Turn>,
}

/// A workload that loses replicas, for a moment or while the node is cordoned.
#[derive(Debug)]
pub struct Outage {
    pub workload: Workload,
    /// The command's warning, which names the workload and the cause.
    pub text: String,
    /// Whether the command would refuse without `--allow-downtime`.
    pub blocks: bool,
    /// The UIDs of its Pods that leave the node. A workload that sleeps, or is preempted elsewhere, has none.
    pub pods: Vec<String>,
}

/// Predicts a drain that removes `pods` from the node. Claims with a standby move, and all others `with_volumes`.
///
/// # Errors
/// A claim cannot move, and `with_volumes` is set.
pub async fn of(connection: &Connection, node: &str, pods: &[Value], with_volumes: bool) -> Result<Preview> {
    let scope = if with_volumes { Scope::All } else { Scope::Standbys };
    predict(&Session::of(connection), simulator(), node, pods, scope).await
}

pub(super) async fn predict(
    session: &Session,
    simulator: Option<Simulator>,
    node: &str,
    pods: &[Value],
    scope: Scope,
) -> Result<Preview> {
    let (pods, warnings) = (Vec::from_iter(pods.iter().map(Pod::of)), RefCell::new(Vec::new()));
    let warn = &|text: &str| warnings.borrow_mut().push(text.to_owned());
    let claims = &ClaimPlan::default();
    let drain = Drain { session, simulator, nodes: &[node], pods: &pods, claims, surges: false, warn };
    let claims = &claims::plan(&drain, &[node], scope).await?;
    let mut owners = Owners::default();
    if let Err(error) = read_owners(session, &mut owners, &pods, DEPLOYMENTS).await {
        warn(&format!("{error:#}"));
    }
    let losses = forecast::predict(&Drain { pods: &claims.others(&pods), claims, ..drain }, &mut owners).await;
    let outlook = report::assess(session, &owners, &losses, warn).await;
    let outages = outlook.into_iter().map(|(workload, downtime)| Outage {
        text: downtime.warning(&workload),
        blocks: downtime.blocks(),
        pods: uids(pods.iter().copied().filter(|pod| owners.workload(*pod).as_ref() == Some(&workload))),
        workload,
    });
    let stopped = pods.iter().copied().chain(losses.iter().map(|loss| loss.pod()));
    let mut serving: Vec<Workload> =
        stopped.filter(|it| is_serving(*it)).filter_map(|it| owners.workload(it)).collect();
    let outages: Vec<Outage> = outages.collect();
    serving.extend(outages.iter().filter(|it| it.blocks).map(|it| it.workload.clone()));
    serving.sort();
    serving.dedup();
    Ok(Preview { moves: moves(&claims.relocations), outages, serving, warnings: warnings.take() })
}

fn moves(plan: &[Relocation]) -> Vec<Move> {
    let describe = |(index, it): (usize, &Relocation)| Move {
        namespace: it.group.namespace.clone(),
        claims: it.group.names().map(str::to_owned).collect(),
        node: it.node.clone(),
        pods: uids(it.group.pods()),
        unmanaged: uids(it.group.unmanaged_pods()),
        turns: it.turns(&plan[..index]),
    };
    plan.iter().enumerate().map(describe).collect()
}

fn uids<'p>(pods: impl Iterator<Item = Pod<'p>>) -> Vec<String> {
    pods.map(|pod| pod.metadata().uid().to_owned()).collect()
}

/// Those of the workloads that have no ready Pod now. Their namespaces must be safe in a path.
///
/// # Errors
/// The Pods of a namespace or their owners cannot be listed.
pub async fn down(connection: &Connection, mut workloads: Vec<Workload>) -> Result<Vec<Workload>> {
    let (session, mut owners) = (&Session::of(connection), Owners::default());
    let namespaces = BTreeSet::from_iter(workloads.iter().map(|it| it.namespace.clone()));
    for namespace in namespaces {
        let pods = list_all(session, &format!("/api/v1/namespaces/{namespace}"), "pods").await?;
        let ready: Vec<Pod<'_>> = pods.iter().map(Pod::of).filter(|pod| is_serving(*pod)).collect();
        read_owners(session, &mut owners, &ready, DEPLOYMENTS).await?;
        let up: HashSet<Workload> = ready.iter().filter_map(|pod| owners.workload(*pod)).collect();
        workloads.retain(|workload| !up.contains(workload));
    }
    Ok(workloads)
}
