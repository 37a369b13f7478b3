//! Finds the claims that share Pods, and stops those Pods.
//!
//! No workload is scaled or edited, so an App or autoscaler has nothing to undo. The replacements stay Pending until
//! the hold ends.

use anyhow::{Context as _, Result, bail};
use api::labels::Selector;
use client::error::has_code;
use client::objects::{Body, Method, optional};
use json::{Value, json};
use views::apps::v1::StatefulSet;
use views::core::v1::{PersistentVolumeClaim, Pod};
use views::policy::v1::PodDisruptionBudget;
use volume_machine::Manner;
use volume_transfer::objects;

use super::Worker;
use super::view::Seen;

/// The Pods that use one of the claims.
pub(super) fn users<'a>(pods: &'a [Value], claims: &[String]) -> Vec<Pod<'a>> {
    pods.iter().map(Pod::of).filter(|pod| claims.iter().any(|claim| objects::uses(*pod, claim))).collect()
}

fn is_running(pod: &Pod<'_>) -> bool {
    !pod.metadata().is_terminating() && !pod.spec().node_name().is_empty()
}

/// `claim`, and the claims that share a Pod with it, directly or through another one. `is_local` selects those that
/// tie a Pod to a node.
pub(super) fn companions(claim: &str, pods: &[Value], is_local: &dyn Fn(&str) -> bool) -> Vec<String> {
    let (mut found, mut done) = (vec![claim.to_owned()], 0);
    while let Some(next) = found.get(done).cloned() {
        for other in pods.iter().map(Pod::of).filter(|pod| objects::uses(*pod, &next)).flat_map(objects::claims) {
            if is_local(other) && !found.iter().any(|known| known == other) {
                found.push(other.to_owned());
            }
        }
        done += 1;
    }
    found
}

/// The volumes of the Pod that a Deployment or StatefulSet would create, as a Pod for [`companions`]. Of a
/// StatefulSet's members, it is the one that has `claim`.
fn future_pod(workload: &Value, claim: &str) -> Value {
    let set = StatefulSet::of(workload);
    let prefix =
        |template: PersistentVolumeClaim<'_>| format!("{}-{}-", template.metadata().name(), set.metadata().name());
    let prefixes: Vec<String> = set.spec().volume_claim_templates().iter().map(prefix).collect();
    let ordinal = prefixes.iter().find_map(|prefix| claim.strip_prefix(prefix)?.parse::<u32>().ok());
    let own = ordinal.into_iter().flat_map(|ordinal| prefixes.iter().map(move |prefix| format!("{prefix}{ordinal}")));
    let shared = objects::claims(Pod::of(set.spec().template().json())).map(str::to_owned);
    let volumes: Vec<Value> =
        own.chain(shared).map(|name| json!({"persistentVolumeClaim": {"claimName": name}})).collect();
    json!({"spec": {"volumes": volumes}})
}

/// Why the budget does not allow these ready Pods to stop at once.
fn shortfall(budget: PodDisruptionBudget<'_>, pods: &[Pod<'_>]) -> Option<String> {
    let selector = budget.spec().selector();
    let selector = Selector::from_label_selector(selector.is_set().then(|| selector.json())).ok()?;
    let is_selected = |pod: &&Pod<'_>| selector.matches(&pod.metadata().labels().iter().collect::<Vec<_>>()[..]);
    let needed = pods.iter().filter(is_selected).count();
    let allowed = usize::try_from(budget.status().disruptions_allowed().unwrap_or(0)).unwrap_or(0);
    let name = budget.metadata().name();
    (allowed < needed)
        .then(|| format!("{needed} Pods must stop together, and disruption budget {name} allows {allowed}"))
}

impl Worker {
    /// The Pods of the claim's namespace. Those of its workloads' templates stand in if none uses the claim, as when
    /// its app is scaled to zero.
    pub(super) async fn related_pods(&self, seen: &Seen) -> Result<(Vec<Value>, Vec<Value>)> {
        let (api, mut future) = (&self.shared.api, Vec::new());
        let pods = api.list(&seen.path_of("pods")).await.context("list the Pods")?;
        for kind in
            ["deployments", "statefulsets"].iter().filter(|_| users(&pods, &[seen.claim().to_owned()]).is_empty())
        {
            let workloads = api.list(&format!("/apis/apps/v1/namespaces/{}/{kind}", seen.namespace)).await;
            let workloads = workloads.with_context(|| format!("list the {kind}"))?;
            future.extend(workloads.iter().map(|workload| future_pod(workload, seen.claim())));
        }
        Ok((pods, future))
    }

    /// Fails unless a controller would bring each running Pod back, and leave its node to the scheduler or name `node`.
    pub(super) async fn require_controllers(&self, pods: &[Pod<'_>], node: &str) -> Result<()> {
        for pod in pods.iter().filter(|pod| is_running(pod)) {
            let (name, namespace) = (pod.metadata().name(), pod.metadata().namespace());
            let Some(owner) = pod.metadata().controller() else {
                bail!(
                    "Pod {name} uses it, and has no controller that would start it again\nhint: delete the Pod, and \
                     create it again afterwards"
                );
            };
            let (kind, owner) = (owner.kind(), owner.name());
            let group = match kind {
                "ReplicaSet" | "StatefulSet" | "DaemonSet" => "apps",
                "Job" => "batch",
                _ => continue,
            };
            let (plural, encoded) = (kind.to_lowercase() + "s", util::percent::encode(owner));
            let workload =
                self.shared.api.get_opt(&format!("/apis/{group}/v1/namespaces/{namespace}/{plural}/{encoded}")).await;
            let workload = workload.with_context(|| format!("read {kind} {owner}"))?.unwrap_or_default();
            let pinned = Pod::of(&workload["spec"]["template"]).spec().node_name();
            if !pinned.is_empty() && pinned != node {
                bail!("{kind} {owner} puts its Pods on node {pinned}\nhint: remove nodeName from its Pod template");
            }
        }
        Ok(())
    }

    /// Fails with the reason unless the budgets allow the view's Pods to stop now.
    pub(super) async fn require_budgets(&self, seen: &Seen) -> Result<()> {
        let mut running: Vec<Pod<'_>> = seen.pods.iter().map(Pod::of).filter(is_running).collect();
        for &pod in &running {
            self.evict(pod, &["All"]).await?;
        }
        // A dry run spends nothing of a budget, but these Pods stop together.
        running.retain(|pod| pod.is_ready());
        let path = format!("/apis/policy/v1/namespaces/{}/poddisruptionbudgets", seen.namespace);
        let budgets = if running.len() > 1 { self.shared.api.list(&path).await? } else { Vec::new() };
        match budgets.iter().find_map(|budget| shortfall(PodDisruptionBudget::of(budget), &running)) {
            Some(why) => bail!(why),
            None => Ok(()),
        }
    }

    /// `dry_run` is the field of `DeleteOptions`.
    async fn evict(&self, pod: Pod<'_>, dry_run: &[&str]) -> Result<()> {
        let (namespace, name) = (pod.metadata().namespace(), pod.metadata().name());
        let eviction = json!({
            "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name, "namespace": namespace},
            "deleteOptions": {"preconditions": {"uid": pod.metadata().uid()}, "dryRun": dry_run},
        });
        let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction");
        match optional(self.shared.api.create(&path, &eviction).await) {
            Err(error) if has_code(&error, 429) => bail!("a disruption budget protects Pod {name}"),
            // It has been replaced.
            Err(error) if has_code(&error, 409) => Ok(()),
            other => other.map(drop).with_context(|| format!("evict Pod {name}")),
        }
    }

    pub(super) async fn stop(&self, seen: &Seen, manner: Manner) -> Result<()> {
        for pod in seen.pods.iter().map(Pod::of).filter(|pod| !pod.spec().node_name().is_empty()) {
            let (name, is_home) = (pod.metadata().name(), pod.spec().node_name() == seen.view.volume.node);
            let grace = (manner == Manner::Force && is_home).then_some(0);
            if manner == Manner::Evict {
                self.evict(pod, &[]).await?;
            } else if manner != Manner::Strays || !is_home {
                let options = json!({"preconditions": {"uid": pod.metadata().uid()}, "gracePeriodSeconds": grace});
                let path = format!("{}/{name}", seen.path_of("pods"));
                match optional(self.shared.api.send(Method::DELETE, &path, Body::Json(&options)).await) {
                    // It has been replaced.
                    Err(error) if has_code(&error, 409) => {}
                    other => drop(other.with_context(|| format!("delete Pod {name}"))?),
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_that_share_a_pod_move_together() {
        let pod = |phase: &str, claims: [&str; 2]| {
            let volumes = claims.map(|name| json!({"persistentVolumeClaim": {"claimName": name}}));
            json!({"spec": {"volumes": volumes}, "status": {"phase": phase}})
        };
        let pods = [
            pod("Running", ["wal", "logs"]),
            pod("Pending", ["data", "wal"]),
            pod("Running", ["data", "nfs"]),
            pod("Running", ["nfs", "unrelated"]),
            pod("Succeeded", ["data", "dump"]),
        ];
        assert_eq!(companions("data", &pods, &|claim| claim != "nfs"), ["data", "wal", "logs"]);
    }

    #[test]
    fn the_claims_of_an_app_without_a_pod_move_together() {
        let workload = |templates: &[&str], claims: &[&str]| {
            let templates = Vec::from_iter(templates.iter().map(|name| json!({"metadata": {"name": *name}})));
            let volumes = Vec::from_iter(claims.iter().map(|it| json!({"persistentVolumeClaim": {"claimName": *it}})));
            json!({"metadata": {"name": "db"},
                "spec": {"volumeClaimTemplates": templates, "template": {"spec": {"volumes": volumes}}}})
        };
        let workloads = [workload(&["data", "wal"], &[]), workload(&[], &["files", "cache"])];
        for expected in [&["wal-db-1", "data-db-1"][..], &["cache", "files"], &["data-db-old"]] {
            let pods = Vec::from_iter(workloads.iter().map(|workload| future_pod(workload, expected[0])));
            assert_eq!(companions(expected[0], &pods, &|_| true), expected);
        }
    }
}
