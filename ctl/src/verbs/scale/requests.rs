//! `autoscale --concurrency` and `--rps`: the built-in request metrics, for the Services in front of a workload.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail};
use api::quantity::{Format, Quantity};
use json::{Value, json};
use semantics::autoscaling::{REQUESTS_IN_FLIGHT, REQUESTS_PER_SECOND};
use semantics::selectors::map_selects;
use views::ServiceType;
use views::apps::v1::Deployment;
use views::core::v1::Service;
use views::gateway::{self, Route};
use views::networking::v1::Ingress;

use crate::error::{Result, has_reason};
use crate::flags::Args;
use crate::session::{Query, Session};
use crate::target::Target;
use crate::verbs::pods::items;

/// The target value of a metric for each replica.
pub(super) struct Goal {
    metric: &'static str,
    average: Quantity,
}

/// The goals that the flags set.
pub(super) fn goals(args: &Args) -> Result<Vec<Goal>> {
    let mut goals = Vec::new();
    for (flag, metric) in [("concurrency", REQUESTS_IN_FLIGHT), ("rps", REQUESTS_PER_SECOND)] {
        let Some(text) = args.get(flag) else { continue };
        // The autoscaler computes in thousandths.
        let number = text.trim().parse::<f64>().ok().filter(|number| (0.001..=1e9).contains(number));
        let number = number.with_context(|| format!("--{flag} must be a number from 0.001 to 1e9, not {text:?}"))?;
        goals.push(Goal { metric, average: Quantity::milli((number * 1000.0).round() as i64, Format::DecimalSi) });
    }
    Ok(goals)
}

/// The names of the Services to measure: those that select the workload's Pods and have a route, or else all of them.
///
/// `object` is the workload from the server, or from a file. `may_sleep` warns of Services that cannot wake it.
///
/// # Errors
/// No Service selects its Pods.
pub(super) async fn services(
    session: &Session,
    workload: &Target,
    object: &Value,
    may_sleep: bool,
) -> Result<Vec<String>> {
    let (namespace, shown) = (workload.namespace.as_str(), workload.shown());
    let live;
    let mut labels = template_labels(object);
    // A file may have little more than the name.
    if labels.is_none() && workload.source.is_some() {
        live = workload.get(session).await?;
        labels = template_labels(&live);
    }
    let labels = labels.with_context(|| format!("cannot find the Services of {shown}: it has no Pod template"))?;
    let path = format!("/api/v1/namespaces/{}/services", util::percent::encode(namespace));
    let list = session.list(&path, &Query::new()).await;
    let list = list.with_context(|| format!("cannot find the Services of {shown}"))?;
    let selecting = items(&list, "/items").map(Service::of).filter(|service| selects(*service, labels));
    let names: Vec<String> = selecting.map(|service| service.metadata().name().to_owned()).collect();
    if names.is_empty() {
        bail!(
            "cannot scale {shown} on requests: no Service selects its Pods\n\
             hint: create one with `cox expose`, and an Ingress for it with `cox create ingress`"
        );
    }
    let routed = match routed_services(session, namespace).await {
        Ok(routed) => routed,
        Err(error) => {
            eprintln!("Warning: measuring every Service of {shown}, because its routes are unknown: {error:#}");
            return Ok(names);
        }
    };
    let (with_route, without): (Vec<String>, Vec<String>) = names.into_iter().partition(|name| routed.contains(name));
    let others = without.join(", ");
    if with_route.is_empty() {
        eprintln!("Warning: found no Ingress or route for Service {others}; only requests through one are counted");
        return Ok(without);
    }
    if may_sleep && !without.is_empty() {
        eprintln!("Warning: Service {others} has no route and is not measured, so its clients do not wake {shown}");
    }
    Ok(with_route)
}

/// One `Object` metric for each Service and goal.
pub(super) fn metrics(services: &[String], goals: &[Goal]) -> Vec<Value> {
    let metric = |service: &str, goal: &Goal| {
        json!({"type": "Object", "object": {
            "describedObject": {"apiVersion": "v1", "kind": "Service", "name": service},
            "metric": {"name": goal.metric},
            "target": {"type": "AverageValue", "averageValue": goal.average.to_string()},
        }})
    };
    services.iter().flat_map(|service| goals.iter().map(move |goal| metric(service, goal))).collect()
}

/// All built-in workloads have their template where a Deployment has it.
fn template_labels(workload: &Value) -> Option<&json::Map> {
    Deployment::of(workload).spec().template().metadata().labels().json().as_object()
}

fn selects(service: Service<'_>, labels: &json::Map) -> bool {
    service.spec().type_() != Some(ServiceType::ExternalName) && map_selects(service.spec().selector().iter(), labels)
}

/// The names of the namespace's Services that an Ingress or a Gateway route sends requests to.
async fn routed_services(session: &Session, namespace: &str) -> Result<BTreeSet<String>> {
    let (discovery, query) = (session.discovery().await?, Query::new());
    let mut names = BTreeSet::new();
    if let Some(resource) = discovery.of_group_kind("networking.k8s.io", "Ingress") {
        let list = session.list(&resource.path(namespace), &query).await?;
        names.extend(items(&list, "/items").map(Ingress::of).flat_map(ingress_backends));
    }
    for kind in ["HTTPRoute", "GRPCRoute"] {
        let Some(resource) = discovery.of_group_kind(gateway::GROUP, kind) else { continue };
        // A route can name a Service of another namespace.
        let list = match session.list(&resource.path(""), &query).await {
            Err(error) if has_reason(&error, "Forbidden") => session.list(&resource.path(namespace), &query).await,
            result => result,
        };
        match list {
            Ok(list) => names.extend(items(&list, "/items").flat_map(|it| route_backends(Route::of(it), namespace))),
            // A user whose namespace has Ingresses may have no rights for the Gateway API.
            Err(error) if has_reason(&error, "Forbidden") && !names.is_empty() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(names)
}

fn ingress_backends(ingress: Ingress<'_>) -> Vec<String> {
    let paths = ingress.spec().rules().iter().flat_map(|rule| rule.http().paths());
    let backends = paths.map(|path| path.backend()).chain([ingress.spec().default_backend()]);
    backends.map(|backend| backend.service().name()).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// The route's backends that are Services in `namespace`.
fn route_backends(route: Route<'_>, namespace: &str) -> Vec<String> {
    let backends = route.spec().rules().iter().flat_map(|rule| rule.backend_refs());
    let services = backends.filter(|backend| {
        backend.group().unwrap_or_default().is_empty()
            && backend.kind().is_none_or(|kind| kind == "Service")
            && backend.namespace().unwrap_or(route.metadata().namespace()) == namespace
    });
    services.map(|backend| backend.name().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::Resource;
    use crate::testing::fake_session;
    use crate::verbs::scale::AUTOSCALE_FLAGS;

    fn parse(line: &str) -> Result<Vec<Goal>> {
        goals(&Args::parse("autoscale", &[AUTOSCALE_FLAGS], line.split(' ').map(str::to_owned).collect()).unwrap())
    }

    #[test]
    fn each_service_gets_a_metric_for_each_flag() {
        let metrics = metrics(&["a".to_owned(), "b".to_owned()], &parse("--concurrency 10 --rps 0.5").unwrap());
        let expected = |service: &str, metric: &str, value: &str| {
            json!({"type": "Object", "object": {
                "describedObject": {"apiVersion": "v1", "kind": "Service", "name": service},
                "metric": {"name": metric}, "target": {"type": "AverageValue", "averageValue": value},
            }})
        };
        assert_eq!(metrics.len(), 4);
        assert_eq!(metrics[0], expected("a", "cox_requests_in_flight", "10"));
        assert_eq!(metrics[3], expected("b", "cox_requests_per_second", "500m"));
    }

    #[test]
    fn a_goal_is_a_positive_number() {
        for text in ["", "0", "-1", "0.0001", "1e10", "NaN", "inf", "ten", "10%", "5Mi"] {
            assert!(parse(&format!("--rps={text}")).is_err(), "{text}");
        }
    }

    #[test]
    fn routes_name_services_of_their_own_or_another_namespace() {
        let backends = json!([
            {"name": "own"}, {"name": "foreign", "namespace": "shop", "kind": "Service", "group": ""},
            {"name": "bucket", "namespace": "shop", "kind": "Bucket"},
        ]);
        let route = json!({"metadata": {"namespace": "edge"}, "spec": {"rules": [{"backendRefs": backends}]}});
        assert_eq!(route_backends(Route::of(&route), "edge"), ["own"]);
        assert_eq!(route_backends(Route::of(&route), "shop"), ["foreign"]);
    }

    /// The Services of a workload with the label `app`, if an Ingress names `routed`. `None` forbids to list Ingresses.
    async fn find(app: &str, routed: Option<&'static str>) -> Result<Vec<String>> {
        let (session, _) = fake_session(move |request| {
            let service = |name: &str, spec: Value| json!({"metadata": {"name": name}, "spec": spec});
            let items = match (request.path.rsplit('/').next().unwrap(), routed) {
                ("apis", _) => json!([{"metadata": {"name": "networking.k8s.io"}, "versions": [
                    {"version": "v1", "resources": [{"resource": "ingresses", "responseKind": {"kind": "Ingress"}}]},
                ]}]),
                ("services", _) => json!([
                    service("web", json!({"selector": {"app": "web"}})),
                    service("admin", json!({"selector": {"app": "web", "tier": "front"}})),
                    service("canary", json!({"selector": {"app": "web", "track": "canary"}})),
                    service("alias", json!({"selector": {"app": "web"}, "type": "ExternalName"})),
                    service("manual", json!({"selector": {}})),
                ]),
                ("ingresses", None) => return (403, json!({})),
                ("ingresses", Some(name)) => {
                    json!([{"spec": {"rules": [{"http": {"paths": [{"backend": {"service": {"name": name}}}]}}]}}])
                }
                _ => json!([]),
            };
            (200, json!({"items": items}))
        });
        let object = json!({
            "metadata": {"namespace": "shop", "name": app},
            "spec": {"template": {"metadata": {"labels": {"app": app, "tier": "front"}}}},
        });
        services(&session, &Target::of(&Resource::default(), object.clone()), &object, true).await
    }

    #[tokio::test]
    async fn services_with_a_route_are_preferred() {
        assert_eq!(find("web", Some("web")).await.unwrap(), ["web"]);
        assert_eq!(find("web", Some("canary")).await.unwrap(), ["web", "admin"]);
        assert_eq!(find("web", None).await.unwrap(), ["web", "admin"]);
        assert!(find("worker", Some("web")).await.unwrap_err().to_string().contains("no Service selects its Pods"));
    }
}
