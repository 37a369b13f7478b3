//! An App's health in a word and a line, as `cox app` and the dashboard list it. No IO.

use diagnose::{Cause, Health, Idle, Key, ROUTES};

use crate::verdict::{Verdict, Verdicts};

/// The [`Verdict`] on an App, in which an App without replicas is not simply healthy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AppState {
    #[default]
    Unknown,
    Healthy,
    /// See [`Idle`].
    Asleep,
    Stopped,
    Progressing,
    Degraded,
    Broken,
}

impl AppState {
    pub fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Healthy => "healthy",
            Self::Asleep => "asleep",
            Self::Stopped => "stopped",
            Self::Progressing => "progressing",
            Self::Degraded => "degraded",
            Self::Broken => "broken",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppHealth {
    pub state: AppState,
    /// The worst problem of its objects. The failure of a run is in the App's own status.
    pub problem: Option<String>,
}

impl Verdicts<'_> {
    /// The health of an App, which is unknown if it is not in the world.
    pub fn app_health(&self, app: &Key) -> AppHealth {
        let Some(chain) = self.explain(app) else { return AppHealth::default() };
        let state = match (self.verdict(app), self.engine().idleness(app)) {
            (Verdict::Known(Health::Broken), _) => AppState::Broken,
            (Verdict::Known(Health::Degraded), _) => AppState::Degraded,
            (Verdict::Known(Health::Progressing), _) => AppState::Progressing,
            (Verdict::Unknown, _) => AppState::Unknown,
            (_, Some(Idle::Asleep)) => AppState::Asleep,
            (_, Some(Idle::Stopped)) => AppState::Stopped,
            (_, None) => return self.health_of_routes(app),
        };
        let problem = chain.causes.iter().find(|cause| cause.object != *app && cause.health.is_problem());
        AppHealth { state, problem: problem.map(Cause::summary) }
    }

    /// A workload without replicas has no problem. But if a route leads to it, the site is down.
    fn health_of_routes(&self, app: &Key) -> AppHealth {
        let engine = self.engine();
        let is_route = |key: &&Key| key.kind == "Ingress" || ROUTES.contains(&key.kind.as_str());
        let routes = engine.deployed_by(app).into_iter().filter(is_route);
        let services: Vec<Key> = routes.flat_map(|route| engine.links(route)).collect();
        let stopped_backend = |service: &Key| {
            let backends = engine.links(service);
            if !engine.pods_of(service).is_empty() || backends.iter().any(|backend| engine.is_asleep(backend)) {
                return None;
            }
            backends.iter().filter_map(|backend| engine.explain(backend)).find(|it| it.health == Health::Notice)
        };
        let stopped: Vec<Cause> = services.iter().filter_map(stopped_backend).collect();
        let state = match stopped.len() {
            0 => AppState::Healthy,
            count if count == services.len() => AppState::Stopped,
            _ => AppState::Degraded,
        };
        AppHealth { state, problem: stopped.first().map(|cause| cause.text.clone()) }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use diagnose::{APP, Change, Object, Observations, SOURCES, World};
    use json::{Value, json};

    use super::*;

    const NOW: i64 = 2_000_000_000;

    /// `hidden` is a kind that the user may not list.
    fn health(objects: &[(&str, Value)], is_suspended: bool, hidden: &str) -> AppHealth {
        let mut world = World::default();
        for source in SOURCES.iter().filter(|source| source.kind != hidden) {
            world.apply(Change::Replace { kind: source.kind.to_owned(), namespace: None, objects: Vec::new() });
        }
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}], "lastAppliedRevision": "1"});
        let app = json!({"spec": {"suspend": is_suspended}, "status": status});
        for (kind, mut value) in objects.iter().cloned().chain([(APP, app)]).filter(|(kind, _)| *kind != hidden) {
            let labels = json!({"delivery.coxswain.io/name": "shop", "delivery.coxswain.io/namespace": "team"});
            let own = value["metadata"].take();
            value["metadata"] = json!({"namespace": "team", "name": "shop", "generation": 1, "labels": labels});
            for (field, own) in own.as_object().into_iter().flatten() {
                value["metadata"][field] = own.clone();
            }
            world.apply(Change::Upsert(Arc::new(Object::new(kind, value))));
        }
        world.observe(Observations { time: NOW, is_supported: true, ..Observations::default() });
        Verdicts::new(&world, NOW).app_health(&Key::new(APP, "team", "shop"))
    }

    #[test]
    fn an_app_is_healthy_only_if_its_objects_were_seen_to_be() {
        let deployment = |replicas: i64| {
            ("Deployment", json!({"spec": {"replicas": replicas}, "status": {"observedGeneration": 1}}))
        };
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "shop"});
        let asleep = json!({"spec": {"scaleTargetRef": target, "minReplicas": 0, "metrics": [{"type": "Object"}]},
            "status": {"conditions": [{"type": "ScaledToZero", "status": "True"}]}});
        let service = ("Service", json!({"spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}}));
        let route = ("Ingress", json!({"spec": {"defaultBackend": {"service": {"name": "none"}}}}));
        for (objects, hidden, expected) in [
            (vec![], "", AppState::Healthy),
            (vec![], "Pod", AppState::Unknown),
            (vec![deployment(1)], "Deployment", AppState::Unknown),
            (vec![deployment(1)], "", AppState::Progressing),
            (vec![deployment(0)], "", AppState::Stopped),
            (vec![deployment(0), ("HorizontalPodAutoscaler", asleep)], "", AppState::Asleep),
            (vec![service], "", AppState::Broken),
            (vec![route], "", AppState::Broken),
        ] {
            for is_suspended in [false, true] {
                let found = health(&objects, is_suspended, hidden);
                assert_eq!(found.state, expected, "{objects:?} {hidden} {is_suspended}");
                assert_eq!(found.problem.is_some(), expected == AppState::Broken, "{found:?}");
            }
        }
    }

    #[test]
    fn a_site_without_replicas_is_not_healthy_because_its_database_runs() {
        let template = json!({"metadata": {"labels": {"app": "web"}}});
        let seen = json!({"observedGeneration": 1});
        let web = ("Deployment", json!({"spec": {"replicas": 0, "template": template}, "status": seen}));
        let database =
            ("StatefulSet", json!({"metadata": {"name": "db", "uid": "db"}, "spec": {"replicas": 1}, "status": seen}));
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "db", "controller": true});
        let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
        let pod =
            ("Pod", json!({"metadata": {"ownerReferences": [owner]}, "spec": {"nodeName": "a"}, "status": status}));
        let service = ("Service", json!({"spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}}));
        let backend = json!({"service": {"name": "shop", "port": {"number": 80}}});
        let address = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
        let route = ("Ingress", json!({"spec": {"defaultBackend": backend}, "status": address}));
        let objects = [web, database, pod, service, route];
        assert_eq!(health(&objects[..4], false, ""), AppHealth { state: AppState::Healthy, problem: None });
        let problem = Some("Deployment team/shop is scaled to 0".to_owned());
        assert_eq!(health(&objects, false, ""), AppHealth { state: AppState::Stopped, problem });
    }
}
