//! The `/networks` endpoints.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::record::{BRIDGE, CreateRequest, Network};
use super::state;
use super::types::{EndpointSettings, nullable};
use crate::containers;
use crate::engine::Engine;
use crate::error::{Error, Result};
use crate::events::Kind;
use crate::filters::Filters;
use crate::query::{self, Query};

pub(crate) fn routes() -> Router<Arc<Engine>> {
    // `create` and `prune` are also valid names of networks, so they share the route with the names.
    Router::new()
        .route("/networks", get(list))
        .route("/networks/", get(list))
        .route("/networks/{id}", get(inspect).delete(remove).post(act))
        .route("/networks/{id}/connect", post(connect))
        .route("/networks/{id}/disconnect", post(disconnect))
}

/// A network in the API's format, without its containers.
fn describe(engine: &Engine, network: &Network) -> Value {
    let pools = network.addressings().map(|addressing| {
        let mut pool = json!({ "Subnet": addressing.subnet, "Gateway": addressing.gateway });
        if let Some(range) = addressing.range {
            pool["IPRange"] = json!(range);
        }
        if !addressing.auxiliary.is_empty() {
            pool["AuxiliaryAddresses"] = json!(addressing.auxiliary);
        }
        pool
    });
    let pools = Some(pools.collect::<Vec<_>>()).filter(|pools| !pools.is_empty());
    let mut options = network.options.clone();
    if network.name == BRIDGE {
        let name = engine.settings.network.bridge_name(network.slot);
        let yes = || "true".to_owned();
        let own = [("name", name), ("default_bridge", yes()), ("enable_icc", yes()), ("enable_ip_masquerade", yes())];
        options.extend(own.map(|(key, value)| (format!("com.docker.network.bridge.{key}"), value)));
    }
    json!({
        "Name": network.name,
        "Id": network.id,
        "Created": network.created().to_string(),
        "Scope": "local",
        "Driver": network.driver(),
        "EnableIPv4": true,
        "EnableIPv6": network.has_ipv6,
        "IPAM": { "Driver": "default", "Options": null, "Config": pools },
        "Internal": network.is_internal,
        "Attachable": network.is_attachable,
        "Ingress": false,
        "ConfigFrom": { "Network": "" },
        "ConfigOnly": false,
        "Containers": {},
        "Options": options,
        "Labels": network.labels,
    })
}

fn is_dangling(state: &state::State, network: &Network) -> bool {
    !network.is_predefined() && state.members(&network.name).next().is_none()
}

async fn list(State(engine): State<Arc<Engine>>, query: Query) -> Result<Response> {
    let filters = Filters::parse(&query, &["dangling", "driver", "id", "label", "name", "scope", "type"])?;
    let dangling = filters.boolean("dangling")?;
    if let Some(kind) = filters.values("type").iter().find(|kind| !["builtin", "custom"].contains(&kind.as_str())) {
        return Err(Error::invalid(format!("invalid filter: 'type'='{kind}'")));
    }
    let state = engine.networks.state.read();
    let matching = state.networks.values().filter(|network| {
        dangling.is_none_or(|dangling| dangling == is_dangling(&state, network))
            && filters.matches_exact("driver", network.driver())
            && filters.matches_regex("id", &network.id)
            && filters.matches_regex("name", &network.name)
            && filters.matches_exact("scope", "local")
            && filters.matches_exact("type", if network.is_predefined() { "builtin" } else { "custom" })
            && filters.matches_labels(&network.labels)
    });
    Ok(query::ok(&matching.map(|network| describe(&engine, network)).collect::<Vec<_>>()))
}

async fn inspect(State(engine): State<Arc<Engine>>, Path(term): Path<String>, query: Query) -> Result<Response> {
    if query.get("scope").is_some_and(|scope| scope != "local") {
        return Err(Error::not_found(format!("network {term} not found")));
    }
    let state = engine.networks.state.read();
    let network = state.find(&term)?;
    let mut description = describe(&engine, network);
    for (sandbox, endpoint) in state.members(&network.name) {
        let settings = &endpoint.settings;
        let address = endpoint.address.map(|address| format!("{address}/{}", settings.ip_prefix_len));
        let ipv6 = endpoint.ipv6.map(|address| format!("{address}/{}", settings.global_ipv6_prefix_len));
        description["Containers"][&sandbox.request.container_id] = json!({
            "Name": sandbox.request.container_name,
            "EndpointID": settings.endpoint_id,
            "MacAddress": settings.mac_address,
            "IPv4Address": address.unwrap_or_default(),
            "IPv6Address": ipv6.unwrap_or_default(),
        });
    }
    Ok(query::ok(&description))
}

async fn act(
    State(engine): State<Arc<Engine>>,
    Path(action): Path<String>,
    query: Query,
    body: Body,
) -> Result<Response> {
    match action.as_str() {
        "create" => {
            let network = query::read_json::<CreateRequest>(body).await?.validate()?;
            let network = engine.networks.change(|manager| manager.create(network)).await?;
            Ok(query::json(StatusCode::CREATED, &json!({ "Id": network.id, "Warning": "" })))
        }
        "prune" => prune(&engine, &query).await,
        _ => Err(Error::not_found("page not found")),
    }
}

async fn prune(engine: &Engine, query: &Query) -> Result<Response> {
    let filters = Filters::parse(query, &["label", "label!", "until"])?;
    let until = filters.until()?;
    let removed = engine.networks.change(move |manager| {
        let state = manager.state.read();
        let unused = state.networks.values().filter(|network| {
            is_dangling(&state, network)
                && filters.matches_labels(&network.labels)
                && until.is_none_or(|until| network.created() <= until)
        });
        let unused: Vec<_> = unused.map(Network::reference).collect();
        drop(state);
        unused.into_iter().map(|network| manager.remove(&network.id).map(|()| network.name)).collect()
    });
    let names: Vec<String> = removed.await?;
    engine.events.emit(Kind::Network, "prune", "", BTreeMap::from([("reclaimed".to_owned(), "0".to_owned())]));
    Ok(query::ok(&json!({ "NetworksDeleted": names })))
}

async fn remove(State(engine): State<Arc<Engine>>, Path(term): Path<String>) -> Result<Response> {
    engine.networks.change(move |manager| manager.remove(&term)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct MemberBody {
    #[serde(deserialize_with = "nullable")]
    container: String,
    #[serde(deserialize_with = "nullable")]
    endpoint_config: EndpointSettings,
    #[serde(deserialize_with = "nullable")]
    force: bool,
}

async fn connect(State(engine): State<Arc<Engine>>, Path(network): Path<String>, body: Body) -> Result<Response> {
    let body: MemberBody = query::read_json(body).await?;
    containers::connect_network(&engine, &body.container, &network, body.endpoint_config).await?;
    Ok(StatusCode::OK.into_response())
}

async fn disconnect(State(engine): State<Arc<Engine>>, Path(network): Path<String>, body: Body) -> Result<Response> {
    let body: MemberBody = query::read_json(body).await?;
    containers::disconnect_network(&engine, &body.container, &network, body.force).await?;
    Ok(StatusCode::OK.into_response())
}
