//! Quotas, Service addresses and node ports.

use json::{Value, json};

use super::{Servers, TEAM, assert_refused, create, delete, named, patch, post, with};
use crate::support::Cluster;

const SERVICES: &str = "/api/v1/namespaces/team/services";

/// Sets what the quota controller would report for the quota `maps`.
pub async fn set_quota(server: &Cluster, used: u32, hard: u32) {
    let [used, hard] = [used, hard].map(|count| json!({"configmaps": count.to_string()}));
    let status = json!({"status": {"hard": hard, "used": used}});
    patch(server, &format!("{TEAM}/resourcequotas/maps/status"), status).await;
}

#[tokio::test]
async fn a_write_is_charged_to_the_current_quota() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    let maps = format!("{TEAM}/configmaps");
    let add = |name: &str| post(b, &maps, named(name));
    create(a, &format!("{TEAM}/resourcequotas"), named("maps")).await;
    set_quota(a, 0, 1).await;
    assert_refused(&servers.race(create(a, &maps, named("first")), add("second")).await, 403, "exceeded quota");
    servers.needs_the_store(add("second")).await;
    servers.race(set_quota(a, 1, 5), add("second")).await.expect(201);
    assert_refused(&servers.race(set_quota(a, 2, 2), add("third")).await, 403, "exceeded quota");
    servers.race(delete(a, &format!("{TEAM}/resourcequotas/maps")), add("third")).await.expect(201);
}

/// A Service that asks for these node ports.
fn node_ports(name: &str, ports: impl IntoIterator<Item = u32>) -> Value {
    let port = |number: u32| json!({"name": format!("p{number}"), "port": number, "nodePort": number});
    with(name, json!({"spec": {"type": "NodePort", "ports": ports.into_iter().map(port).collect::<Vec<_>>()}}))
}

#[tokio::test]
async fn an_address_or_port_is_refused_exactly_while_it_is_in_use() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    let address = |name: &str| with(name, json!({"spec": {"clusterIP": "10.96.0.77", "ports": [{"port": 80}]}}));
    let port = |name: &str| node_ports(name, [30077]);
    for (first, second) in [(address("first"), address("second")), (port("first"), port("second"))] {
        let add = || post(b, SERVICES, second.clone());
        assert_refused(&servers.race(create(a, SERVICES, first), add()).await, 422, "already allocated");
        servers.needs_the_store(add()).await;
        servers.race(delete(a, &format!("{SERVICES}/first")), add()).await.expect(201);
        delete(a, &format!("{SERVICES}/second")).await;
    }
}

#[tokio::test]
async fn more_node_ports_than_fit_in_a_transaction_are_not_allocated_twice() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    // Only the first hundred ports of a Service get a key of their own.
    for (first, second) in [(30000..30150, 30149..30150), (30149..30150, 30000..30150), (30000..30150, 30100..30250)] {
        let add = || post(b, SERVICES, node_ports("second", second.clone()));
        let refused = servers.race(create(a, SERVICES, node_ports("first", first)), add()).await;
        assert_refused(&refused, 422, "already allocated");
        servers.race(delete(a, &format!("{SERVICES}/first")), add()).await.expect(201);
        delete(a, &format!("{SERVICES}/second")).await;
    }
    let disjoint = post(b, SERVICES, node_ports("second", 30200..30350));
    servers.race(create(a, SERVICES, node_ports("first", 30000..30150)), disjoint).await.expect(201);
}

#[tokio::test]
async fn a_dry_run_finds_a_port_that_was_just_taken() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    let dry_run = format!("{SERVICES}?dryRun=All");
    let take = create(a, SERVICES, node_ports("first", [30080]));
    servers.race(take, post(b, &dry_run, node_ports("second", [30080]))).await.expect(422);

    let (dry_run, change) = (format!("{SERVICES}/first?dryRun=All"), node_ports("first", [30081]).to_string());
    let take = create(a, SERVICES, node_ports("second", [30081]));
    servers.race(take, b.patch(&dry_run, "application/merge-patch+json", &change)).await.expect(422);
}
