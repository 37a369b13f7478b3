//! Reports which workloads a drain is about to take down, and afterwards which of them cannot come back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use util::terminal::escape_line;
use views::core::v1::{Pod, Service};

use super::downtime::{self, Cause, Downtime, Impact, Loss, Recovery};
use super::forecast::Drain;
use super::plan::{Owners, Workload};
use crate::output::DryRun;
use crate::session::{Query, Session};
use crate::verbs::pods::items;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Controllers and the scheduler have 5 s to replace the evicted Pods.
const MAX_POLLS: u32 = 10;

/// What a drain does to each workload that suffers.
pub(super) type Outlook = BTreeMap<Workload, Downtime>;

/// What `losses` do to the Pods that exist now. It warns of the namespaces that it cannot read.
pub(super) async fn assess(session: &Session, owners: &Owners, losses: &[Loss], warn: &dyn Fn(&str)) -> Outlook {
    let mut outlook = Outlook::new();
    for namespace in super::namespaces(&losses.iter().map(Loss::pod).collect::<Vec<_>>()) {
        let pods = match session.list(&format!("/api/v1/namespaces/{namespace}/pods"), &Query::new()).await {
            Ok(pods) => pods,
            Err(error) => {
                warn(&format!("cannot find out which apps in namespace {namespace} will be down: {error:#}"));
                continue;
            }
        };
        // Without the Services, each workload is judged by its own Pods, which errs towards a warning.
        let services = session.list(&format!("/api/v1/namespaces/{namespace}/services"), &Query::new()).await;
        let services = services.unwrap_or_default();
        outlook.extend(downtime::of(
            owners,
            &items(&pods, "/items").map(Pod::of).collect::<Vec<_>>(),
            &items(&services, "/items").map(Service::of).collect::<Vec<_>>(),
            &losses.iter().filter(|loss| loss.pod().metadata().namespace() == namespace).collect::<Vec<_>>(),
        ));
    }
    outlook
}

/// The error of a drain that would leave apps down.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Refusal(String);

impl Refusal {
    /// `None` if no app that serves stays down.
    pub(super) fn of(drain: &Drain<'_>, outlook: &Outlook, dry: DryRun) -> Option<Self> {
        let blocking: Vec<(&Workload, &Downtime)> = outlook.iter().filter(|(_, it)| it.blocks()).collect();
        let apps = match blocking.len() {
            0 => return None,
            1 => "an app".to_owned(),
            count => format!("{count} apps"),
        };
        let mut lines = vec![format!("cannot drain {}: {apps} would stay down", drain.nodes.join(", "))];
        lines.extend(blocking.iter().map(|(workload, it)| format!("  {}", it.warning(workload))));
        let has_claim = blocking.iter().any(|(_, it)| drain.claims.keeping(it.loss.pod()).is_some());
        let remedy = if has_claim { "pass --with-volumes to move the claims too" } else { "make room on another node" };
        lines.push(format!("hint: {remedy}, or pass --allow-downtime to drain anyway"));
        if dry == DryRun::No {
            let nodes = drain.nodes.join(" ");
            lines.push(format!("hint: no Pod was evicted. The node stays cordoned until `cox uncordon {nodes}`"));
        }
        Some(Self(lines.join("\n")))
    }
}

/// The workloads that have been warned of.
#[derive(Default)]
pub(super) struct Report(Outlook);

impl Report {
    /// Warns of each workload, unless it has warned of as much before.
    pub(super) fn warn(&mut self, outlook: Outlook) {
        let earlier = std::mem::replace(&mut self.0, outlook);
        for (workload, downtime) in &self.0 {
            if earlier.get(workload).is_none_or(|earlier| earlier.impact < downtime.impact) {
                eprintln!("Warning: {}", downtime.warning(workload));
            }
        }
    }

    /// After the evictions, names the workloads that are down and have no replacement on a node.
    pub(super) async fn conclude(self, session: &Session, owners: &Owners, nodes: &[&str]) {
        let (lines, nodes) = (self.still_down(session, owners).await, nodes.join(" "));
        for line in &lines {
            eprintln!("Warning: {}", escape_line(line));
        }
        if !lines.is_empty() {
            eprintln!("hint: to bring them back, run `cox uncordon {nodes}`; `cox why` shows the other ways out");
        }
    }

    /// A sentence for each workload that does not recover.
    async fn still_down(mut self, session: &Session, owners: &Owners) -> Vec<String> {
        // Nothing recreates a Pod without a controller, as the drain has said.
        self.0.retain(|_, it| it.impact >= Impact::Down && it.loss.pod().metadata().controller().is_some());
        let mut states = BTreeMap::new();
        for _ in 0..MAX_POLLS {
            for namespace in self.0.keys().map(|workload| workload.namespace.as_str()).collect::<BTreeSet<_>>() {
                let path = format!("/api/v1/namespaces/{namespace}/pods");
                let Ok(list) = session.list(&path, &Query::new()).await else { continue };
                let pods: Vec<Pod<'_>> = items(&list, "/items").map(Pod::of).collect();
                for workload in self.0.keys().filter(|workload| workload.namespace == namespace) {
                    states.insert(workload.clone(), downtime::recovery(owners, workload, &pods));
                }
            }
            self.0.retain(|workload, _| states.get(workload) != Some(&Recovery::Scheduled));
            // A Pod that was expected to fit may be unschedulable for a moment, as while its claim is created.
            let is_as_predicted = |(workload, it): (&Workload, &Downtime)| match states.get(workload) {
                Some(Recovery::Unschedulable(_)) => it.impact == Impact::StaysDown,
                _ => it.loss.cause == Cause::Asleep,
            };
            if self.0.iter().all(is_as_predicted) {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let describe = |(workload, downtime): (&Workload, &Downtime)| {
            let predicted = downtime.loss.unschedulable.as_ref().filter(|_| downtime.impact == Impact::StaysDown);
            match (states.get(workload), predicted) {
                (Some(_), Some(reason)) | (Some(Recovery::Unschedulable(reason)), None) => {
                    format!("{workload} is down until the node is uncordoned, or another node fits it: {reason}")
                }
                (Some(_), None) => format!("{workload} is down, and no new Pod has been scheduled yet"),
                (None, _) => format!("{workload} may be down: its Pods cannot be listed"),
            }
        };
        self.0.iter().map(describe).collect()
    }
}
