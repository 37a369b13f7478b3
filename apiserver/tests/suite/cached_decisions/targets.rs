//! Requests that act on the Pod, Node or resource that a name stands at present.
//!
//! Each request for a connection ends in an error or an empty log, so none is made.

use extension::Access;
use json::{Value, json};

use super::link::State;
use super::watched::deny;
use super::{PODS, Servers, TEAM, assert_refused, create, delete, named, patch, pod, post, with};
use crate::support::Answer;
use crate::support::custom::{definition, version};

#[tokio::test]
async fn connections_go_to_the_current_pod_and_node() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    let web = format!("{PODS}/web");
    for subresource in ["log", "exec?command=true", "attach", "portforward", "proxy/"] {
        create(a, PODS, pod("web", json!({}))).await;
        let path = format!("{web}/{subresource}");
        servers.needs_the_store(b.get(&path)).await;
        assert_refused(&servers.race(delete(a, &web), b.get(&path)).await, 404, "pods \"web\" not found");
    }

    let log = format!("{web}/log");
    create(a, PODS, pod("web", json!({}))).await;
    let binding = with("web", json!({"target": {"name": "n1"}}));
    let bound = servers.race(create(a, &format!("{web}/binding"), binding), b.get(&log)).await;
    assert_refused(&bound, 404, "nodes \"n1\" not found");
    let registered = servers.race(create(a, "/api/v1/nodes", named("n1")), b.get(&log)).await;
    assert_refused(&registered, 500, "no preferred addresses");
    let removed = servers.race(delete(a, "/api/v1/nodes/n1"), b.get("/api/v1/nodes/n1/proxy/healthz")).await;
    assert_refused(&removed, 404, "nodes \"n1\" not found");
}

#[tokio::test]
async fn a_service_proxy_uses_the_current_ports() {
    let servers = Servers::start().await;
    let spec = |port: u16| json!({"spec": {"ports": [{"port": port}]}});
    create(&servers.a, &format!("{TEAM}/services"), with("web", spec(80))).await;
    let (service, proxy) = (format!("{TEAM}/services/web"), format!("{TEAM}/services/web:80/proxy/"));
    let response = servers.race(patch(&servers.a, &service, spec(81)), servers.b.get(&proxy)).await;
    assert_refused(&response, 503, "no service port 80");
}

#[tokio::test]
async fn an_eviction_obeys_the_current_budget() {
    const BUDGETS: &str = "/apis/policy/v1/namespaces/team/poddisruptionbudgets";
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    let ready = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
    for name in ["first", "second"] {
        create(a, PODS, pod(name, json!({"nodeName": "n1"}))).await;
        patch(a, &format!("{PODS}/{name}/status"), ready.clone()).await;
    }
    let evict = async |name: &str, query: &str| post(b, &format!("{PODS}/{name}/eviction{query}"), named(name)).await;
    let allow = async |disruptions: u32| {
        let status = json!({"observedGeneration": 1, "disruptionsAllowed": disruptions});
        patch(a, &format!("{BUDGETS}/all/status"), json!({"status": status})).await
    };
    let budget = with("all", json!({"spec": {"minAvailable": 1, "selector": {}}}));
    assert_refused(&servers.race(create(a, BUDGETS, budget), evict("first", "")).await, 429, "disruption budget");
    servers.race(allow(1), evict("first", "?dryRun=All")).await.expect(201);
    servers.needs_the_store(evict("first", "?dryRun=All")).await;
    servers.race(allow(0), evict("first", "?dryRun=All")).await.expect(429);
    servers.needs_the_store(evict("first", "")).await;
    servers.race(allow(1), evict("first", "")).await.expect(201);

    allow(1).await;
    let spend = async { create(a, &format!("{PODS}/third/eviction"), named("third")).await };
    create(a, PODS, pod("third", json!({"nodeName": "n1"}))).await;
    patch(a, &format!("{PODS}/third/status"), ready).await;
    servers.race(spend, evict("second", "")).await.expect(429);
    servers.race(delete(a, &format!("{BUDGETS}/all")), evict("second", "")).await.expect(201);
}

#[tokio::test]
async fn an_established_custom_resource_is_served_and_discovered_on_every_server() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    let versions = json!([version("v1", true, &json!({}))]);
    let define = async |plural: &str, kind: &str| a.define(&definition(plural, kind, &versions)).await;
    let names = |discovery: Answer| -> Vec<Value> {
        discovery.expect(200)["resources"].as_array().unwrap().iter().map(|resource| resource["name"].clone()).collect()
    };
    let group = "/apis/example.com/v1";
    assert_eq!(names(servers.race(define("widgets", "Widget"), b.get(group)).await), ["widgets"]);
    let gadgets = format!("{group}/namespaces/team/gadgets");
    servers.race(define("gadgets", "Gadget"), b.get(&gadgets)).await.expect(200);

    servers.needs_the_store(b.get(&format!("{group}/namespaces/team/unknowns"))).await;
    servers.link.set(State::Cut);
    assert_eq!(names(b.get(group).await).len(), 2);
}

#[tokio::test]
async fn our_own_routes_admit_the_current_object() {
    let servers = Servers::start().await;
    servers.b.server.set_extension(Box::new(|caller, _| {
        Box::pin(async move {
            let access =
                Access { verb: "delete", resource: "pods", namespace: "team", name: "web", ..Access::default() };
            caller.authorize(access).await?;
            Err(extension::Error::unavailable("the deletion was admitted".to_owned()))
        })
    }));
    deny(&servers.a, "DELETE", "pods", "false").await;
    let start = servers.b.post("/cox/monitor/chaos/start", "");
    let response = servers.race(create(&servers.a, PODS, pod("web", json!({}))), start).await;
    assert_refused(&response, 422, "ValidatingAdmissionPolicy");
}
