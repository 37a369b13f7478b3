//! Performs the actions of steps.

use std::time::Duration;

use anyhow::{Context, Result};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::{Value, json};

use crate::facts::Names;
use crate::kubelet;
use crate::object::{Kind, Object as _};
use crate::step::{Action, BROKEN, NAMESPACE, Placement, PodEvent};
use crate::world::Scope;

/// After this many failures, client-go's backoff exceeds ten minutes.
const PESTER_COUNT: usize = 18;
const PESTER_INTERVAL: Duration = Duration::from_millis(60);
const CONFLICT_ATTEMPTS: usize = 20;
const OK: u16 = 200;
const NOT_FOUND: u16 = 404;

/// Returns the status codes of its requests, which are compared too.
pub async fn perform(scope: &Scope, action: &Action, placement: Placement) -> Result<Vec<u16>> {
    let action: Action = serde_json::from_str(&json!(action).to_string().replace(NAMESPACE, &scope.namespace))?;
    let api = &scope.api;
    let code = match action {
        Action::Create(object) => {
            let kind: Kind = serde_json::from_value(object["kind"].clone()).context("find the object's kind")?;
            api.post(&kind.path(Some(&scope.namespace)), &object).await?.outcome()?
        }
        Action::Patch { kind, name, patch } => api.patch(&scope.path(kind, &name), &patch).await?.outcome()?,
        Action::Own { kind, name, owner, patch } => {
            let uid = scope.state.lock().objects.get(owner.0, &owner.1).map(|owner| owner.uid().to_owned());
            let patch = patch.to_string().replace("$UID", uid.as_deref().unwrap_or("gone"));
            api.patch(&scope.path(kind, &name), &patch.parse()?).await?.outcome()?
        }
        Action::Delete { kind, name, propagation } => {
            if kind == Kind::Node {
                scope.state.lock().nodes.remove(&name);
            }
            api.delete(&scope.path(kind, &name), &json!({"propagationPolicy": propagation})).await?.outcome()?
        }
        Action::Undo(name) => undo(scope, &name).await?,
        Action::Due { name, day } => make_due(scope, &name, day).await?,
        Action::Pods { event, pick } => return on_pods(scope, event, pick, placement).await,
        Action::AddNode(spec) => kubelet::register(scope, &spec).await?,
        Action::NodeHealth { name, health } => kubelet::set_health(scope, &name, health).await?,
        Action::Taints { name, taints } => set_taints(scope, &name, &taints).await?,
        Action::Pester => {
            for _ in 0..PESTER_COUNT {
                nudge(scope).await?;
                tokio::time::sleep(PESTER_INTERVAL).await;
            }
            OK
        }
        Action::OnStart(start) => set(&mut scope.state.lock().on_start, start),
        Action::OnStop(stop) => set(&mut scope.state.lock().on_stop, stop),
        Action::Webhook(rules) => set(&mut scope.state.lock().rules, rules),
        Action::Load(load) => set(&mut scope.state.lock().load, load),
    };
    Ok(vec![code])
}

fn set<T>(setting: &mut T, value: T) -> u16 {
    *setting = value;
    OK
}

/// Makes the controllers reconcile every workload, Service and budget now, whatever their backoff.
pub async fn nudge(scope: &Scope) -> Result<()> {
    let paths: Vec<String> = (scope.state.lock().objects.iter())
        // A Deployment copies its annotations to its ReplicaSet, and its generation changes with them.
        .filter(|(kind, _)| *kind != Kind::Deployment)
        .filter(|(kind, _)| kind.is_workload() || matches!(kind, Kind::Service | Kind::PodDisruptionBudget))
        .map(|(kind, object)| scope.path(kind, object.name()))
        .collect();
    let patch = json!({"metadata": {"annotations": {"nudge": Timestamp::now().to_string()}}});
    let deployments: Vec<String> =
        scope.state.lock().objects.of(Kind::Deployment).map(|each| scope.path(Kind::Deployment, each.name())).collect();
    for path in paths {
        scope.api.patch(&path, &patch).await?.outcome()?;
    }
    for path in deployments {
        let label = json!({"metadata": {"labels": {"nudge": Timestamp::now().as_microsecond().to_string()}}});
        scope.api.patch(&path, &label).await?.outcome()?;
    }
    Ok(())
}

async fn undo(scope: &Scope, name: &str) -> Result<u16> {
    let template = {
        let state = scope.state.lock();
        let uid = state.objects.get(Kind::Deployment, name).map(|deployment| deployment.uid());
        let mut sets: Vec<&Value> =
            state.objects.of(Kind::ReplicaSet).filter(|set| Some(set.controller()) == uid).collect();
        sets.sort_by_key(|set| {
            let revision = set["metadata"]["annotations"]["deployment.kubernetes.io/revision"].as_str();
            revision.and_then(|revision| revision.parse::<u64>().ok())
        });
        sets.iter().nth_back(1).map(|set| set["spec"]["template"].clone())
    };
    let Some(mut template) = template else { return Ok(NOT_FOUND) };
    template["metadata"]["labels"].as_object_mut().and_then(|labels| labels.remove("pod-template-hash"));
    let patch = json!([{"op": "replace", "path": "/spec/template", "value": template}]);
    scope.api.patch(&scope.path(Kind::Deployment, name), &patch).await?.outcome()
}

/// Gives the CronJob a yearly schedule whose last time was half a year ago, and which it has missed.
async fn make_due(scope: &Scope, name: &str, day: u8) -> Result<u16> {
    let (path, now) = (scope.path(Kind::CronJob, name), Timestamp::now());
    let month = (now.to_zoned(TimeZone::UTC).month() + 5) % 12 + 1;
    let patch = json!({"spec": {"schedule": format!("0 0 {day} {month} *")}});
    let response = scope.api.patch(&path, &patch).await?;
    if response.code != OK {
        return response.outcome();
    }
    if response.json()?.text("/status/lastScheduleTime").is_empty() {
        let status = json!({"status": {"lastScheduleTime": format!("{:.0}", now - Duration::from_hours(300 * 24))}});
        return scope.api.patch(&format!("{path}/status"), &status).await?.outcome();
    }
    // Upstream does not reconcile a CronJob at once if only its schedule has changed.
    scope.api.patch(&path, &json!({"metadata": {"labels": {"day": day.to_string()}}})).await?.outcome()
}

async fn set_taints(scope: &Scope, name: &str, taints: &Value) -> Result<u16> {
    let (path, mut code) = (scope.path(Kind::Node, name), 0);
    for _ in 0..CONFLICT_ATTEMPTS {
        let Ok(node) = scope.api.get(&path).await?.json() else { return Ok(NOT_FOUND) };
        let kept =
            node.items("/spec/taints").iter().filter(|taint| taint.text("/key").starts_with("node.kubernetes.io/"));
        let all: Vec<&Value> = kept.chain(taints.items("")).collect();
        let patch = json!({"metadata": {"resourceVersion": node.revision().to_string()}, "spec": {"taints": all}});
        code = scope.api.patch(&path, &patch).await?.outcome()?;
        if code != 409 {
            break;
        }
    }
    Ok(code)
}

fn applies_to(event: PodEvent, pod: &Value) -> bool {
    let is_running = pod.is_active() && pod.text("/status/phase") == "Running";
    match event {
        PodEvent::Ready => is_running && !pod.is_ready() && !pod.version().starts_with(BROKEN),
        PodEvent::Unready => is_running && pod.is_ready(),
        PodEvent::Exit(_) | PodEvent::Restart => is_running,
        PodEvent::Stopped => pod.is_deleting() && !pod.is_terminal(),
        PodEvent::Evict | PodEvent::Delete => pod.is_active(),
        PodEvent::Relabel => pod.is_active() && !pod.controller().is_empty(),
    }
}

async fn on_pods(scope: &Scope, event: PodEvent, pick: Option<usize>, placement: Placement) -> Result<Vec<u16>> {
    let mut pods: Vec<Value> = {
        let state = scope.state.lock();
        let names = Names::new(&state.objects, placement);
        let mut pods: Vec<&Value> = state.objects.of(Kind::Pod).filter(|pod| applies_to(event, pod)).collect();
        // Pods with the same facts are interchangeable, so both sides pick the same one.
        pods.sort_by_cached_key(|pod| (names.pod(pod), names.pod_identity(pod)));
        pods.into_iter().cloned().collect()
    };
    if let Some(pick) = pick.filter(|_| !pods.is_empty()) {
        pods = vec![pods.swap_remove(pick % pods.len())];
    }
    let mut codes = Vec::new();
    for pod in pods {
        let path = scope.path(Kind::Pod, pod.name());
        let response = match event {
            PodEvent::Evict => {
                let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod.name()}});
                scope.api.post(&format!("{path}/eviction"), &eviction).await?
            }
            PodEvent::Delete => scope.api.delete(&path, &json!({})).await?,
            PodEvent::Relabel => scope.api.patch(&path, &json!({"metadata": {"labels": {"app": "debug"}}})).await?,
            _ => {
                change_container(scope, &pod, event);
                continue;
            }
        };
        codes.push(response.outcome()?);
    }
    Ok(codes)
}

fn change_container(scope: &Scope, pod: &Value, event: PodEvent) {
    let mut state = scope.state.lock();
    let Some(container) = state.containers.get_mut(pod.uid()) else { return };
    match event {
        PodEvent::Ready | PodEvent::Unready => container.is_ready = event == PodEvent::Ready,
        PodEvent::Exit(code) => container.exit_code = Some(code),
        PodEvent::Restart => container.restarts += 1,
        PodEvent::Stopped => container.has_stopped = true,
        PodEvent::Evict | PodEvent::Delete | PodEvent::Relabel => {}
    }
}
