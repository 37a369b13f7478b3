//! Finds the running containers that fail an image policy, and reports them on the Node. It stops none.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{Either, join_all, select};
use k8s_openapi::api::core::v1::Pod;
use kubelet_runtime::cri::ContainerState;
use kubelet_runtime::images::is_digest;
use signatures::cluster::annotate_node;
use signatures::cluster::report::{ANNOTATION, Report};
use signatures::gate::Policies;
use tokio::time::timeout;
use util::sort::Sort;

use super::policies::State;
use super::signatures::violations;
use crate::agent::Agent;
use crate::spec;

/// How often the list follows containers that start and stop.
const PERIOD: Duration = Duration::from_secs(10);
/// How often an image that fails is checked again, in case it was signed since.
const RECHECK_PERIOD: Duration = Duration::from_secs(300);
/// `cox trust` waits for the report, so a slow registry delays only the list of containers.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// By container ID: when it was checked, and its line if it fails.
type Checked = BTreeMap<String, (Instant, Option<String>)>;

/// Runs until it is dropped. Without a policy it sets no timer.
pub(super) async fn run(agent: &Agent) {
    let mut states = agent.image_policies.state.subscribe();
    let (mut checked, mut revision) = (Checked::new(), String::new());
    loop {
        let state = states.borrow_and_update().clone();
        if revision != state.policies.revision {
            (checked, revision) = (Checked::new(), state.policies.revision.clone());
        }
        let round = async {
            let is_published = report(agent, &state, &mut checked).await;
            if is_published && state.policies.all.is_empty() {
                std::future::pending::<()>().await;
            }
            client::beat::next(PERIOD).await;
        };
        if let Either::Left((Err(_), _)) = select(pin!(states.changed()), Box::pin(round)).await {
            return;
        }
    }
}

/// Returns whether the Node is up to date.
async fn report(agent: &Agent, state: &State, checked: &mut Checked) -> bool {
    if state.is_installed != Some(true) {
        return state.is_installed.is_none() || publish(agent, None).await;
    }
    let text = |checked: &Checked| {
        let mut violations: Vec<String> = checked.values().filter_map(|(_, line)| line.clone()).collect();
        violations.sort_unstable();
        Report { revision: state.policies.revision.clone(), violations, error: state.error.clone() }.encode()
    };
    if !state.policies.all.is_empty() {
        let known = text(checked);
        let mut audit = Box::pin(audit(agent, &state.policies, checked));
        if timeout(REPORT_DELAY, &mut audit).await.is_err() {
            futures::join!(publish(agent, Some(&known)), audit);
        }
    }
    publish(agent, Some(&text(checked))).await
}

/// A running container that is due for a check.
struct Due {
    pod: Arc<Pod>,
    id: String,
    name: String,
    image_id: String,
    last_check: Option<Instant>,
}

/// Namespaces are checked concurrently, so the slow registry of one does not hide the violations of the others.
async fn audit(agent: &Agent, policies: &Policies, checked: &mut Checked) {
    let (mut running, mut by_namespace) = (Vec::new(), BTreeMap::<String, Vec<Due>>::new());
    for entry in agent.pods.all() {
        let snapshot = entry.snapshot();
        for container in snapshot.containers.iter().filter(|container| container.state == ContainerState::Running) {
            running.push(container.id.clone());
            let last = checked.get(&container.id);
            if last.is_some_and(|(at, line)| line.is_none() || at.elapsed() < RECHECK_PERIOD) {
                continue;
            }
            let image_id = if is_digest(&container.image) { &container.image } else { &container.image_ref };
            by_namespace.entry(spec::namespace(&snapshot.pod).to_owned()).or_default().push(Due {
                pod: Arc::clone(&snapshot.pod),
                id: container.id.clone(),
                name: container.name.clone(),
                image_id: image_id.clone(),
                last_check: last.map(|(at, _)| *at),
            });
        }
    }
    let audits = join_all(by_namespace.into_values().map(|due| audit_namespace(agent, policies, due)));
    checked.extend(audits.await.into_iter().flatten());
    checked.retain(|id, _| running.contains(id));
}

/// Starts checks for one [`PERIOD`], the most overdue first, and leaves the rest to the next round.
async fn audit_namespace(agent: &Agent, policies: &Policies, mut all: Vec<Due>) -> Checked {
    all.order_by_key(|due| due.last_check);
    let (started, mut checked) = (Instant::now(), Checked::new());
    // So that replicas cause one search of a registry, by name and image.
    let mut results = BTreeMap::new();
    for due in all {
        let pod = &*due.pod;
        let declared = spec::slot_of(pod, &due.name).and_then(|slot| spec::container(pod, slot));
        let requested = declared.and_then(|declared| declared.image).unwrap_or_default();
        let key = (requested.clone(), due.image_id.clone());
        let failure = match results.get(&key) {
            Some(failure) => Option::clone(failure),
            None if started.elapsed() > PERIOD => continue,
            None => match violations(agent, policies, pod, &requested, &due.image_id).await {
                Ok(found) => found.first().map(|violation| violation.forecast(&requested)),
                Err(_) if !policies.cover(&requested) => None,
                Err(error) => Some(format!("image {requested} cannot be checked against its policy: {error}")),
            },
        };
        let (namespace, name) = (spec::namespace(pod), pod.metadata.name.as_deref().unwrap_or_default());
        let line = |failure| format!("container {} of Pod {namespace}/{name} runs, but {failure}", due.name);
        checked.insert(due.id.clone(), (Instant::now(), failure.as_ref().map(line)));
        results.insert(key, failure);
    }
    checked
}

/// Sets or removes the annotation, unless the Node has that. Returns whether it succeeded.
async fn publish(agent: &Agent, report: Option<&str>) -> bool {
    let node = agent.node.borrow().clone();
    let annotations = node.as_ref().and_then(|node| node.metadata.annotations.as_ref());
    if annotations.and_then(|all| all.get(ANNOTATION)).map(String::as_str) == report {
        return true;
    }
    // The first report comes before the Node is registered.
    drop(agent.node.subscribe().wait_for(Option::is_some).await);
    if let Err(error) = annotate_node(&agent.client, &agent.config.node_name, ANNOTATION, report).await {
        tracing::debug!(error = client::error::message(&*error), "reporting on the image policies failed");
        return false;
    }
    true
}
