//! `GET /containers/ID/json`, and the parts of it that the container list shares.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{self, Path};
use axum::response::Response;
use jiff::Timestamp;
use kubelet_runtime::cri::{MASKED_PATHS, READONLY_PATHS};
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::{Container, MountKind, Record, State, Status};
use crate::engine::{Engine, blocking};
use crate::error::Result;
use crate::networks::{Connected, EndpointSettings};
use crate::query::{self, Query};

pub(super) async fn handle(
    extract::State(engine): extract::State<Arc<Engine>>,
    Path(name): Path<String>,
    query: Query,
) -> Result<Response> {
    let container = engine.containers.find(&name)?;
    let mut document = describe(&engine, &container);
    if query.flag("size") {
        let sizes = blocking(move || Ok(sizes(&engine, &container))).await?;
        document.0.extend(["SizeRw", "SizeRootFs"].map(|name| (name, raw(&sizes[name]))));
    }
    Ok(query::ok(&document))
}

/// A JSON object that keeps the order of its fields, because the CLI prints it as it is.
struct Ordered(Vec<(&'static str, Option<Box<RawValue>>)>);

impl Serialize for Ordered {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

fn raw(value: impl Serialize) -> Option<Box<RawValue>> {
    serde_json::value::to_raw_value(&value).ok()
}

fn describe(engine: &Engine, container: &Container) -> Ordered {
    let (record, state) = (container.record(), container.current());
    let connected = engine.networks.settings_of(&container.id).unwrap_or_default();
    let command = record.config.command();
    // The paths are only shown.
    let exists = |path: &std::path::PathBuf| util::fs::exists(path).unwrap_or(false);
    let existing = |name: &str| Some(container.directory.join(name)).filter(exists).unwrap_or_default();
    let lower = engine.images.directories(&record.layers);
    let lower: Vec<_> = lower.iter().rev().map(|path| path.to_string_lossy()).collect();
    let [upper, work] = ["upper", "work"].map(|name| container.directory.join(name).to_string_lossy().into_owned());
    let layers = json!({ "LowerDir": lower.join(":"), "UpperDir": upper, "WorkDir": work });
    Ordered(vec![
        ("Id", raw(&record.id)),
        ("Created", raw(record.created)),
        ("Path", raw(command.first())),
        ("Args", raw(command.get(1..))),
        ("State", raw(describe_state(&state))),
        ("Image", raw(&record.image_id)),
        ("ResolvConfPath", raw(existing("resolv.conf"))),
        ("HostnamePath", raw(existing(super::HOSTNAME_FILE))),
        ("HostsPath", raw(existing("hosts"))),
        ("LogPath", raw(existing(super::plan::runtime::LOG_FILE))),
        ("Name", raw(format!("/{}", record.name))),
        ("RestartCount", raw(state.restart_count)),
        ("Driver", raw("overlay2")),
        ("Platform", raw("linux")),
        ("MountLabel", raw("")),
        ("ProcessLabel", raw("")),
        ("AppArmorProfile", raw("")),
        ("ExecIDs", raw(Some(engine.execs.ids_of(&container.id)).filter(|ids| !ids.is_empty()))),
        ("HostConfig", raw(host_config(&record))),
        ("GraphDriver", raw(json!({ "Name": "overlay2", "Data": layers }))),
        ("Mounts", raw(mounts(&record))),
        ("Config", raw(&record.config)),
        ("NetworkSettings", raw(network_settings(engine, &record, &connected))),
    ])
}

fn describe_state(state: &State) -> Ordered {
    let time = |time: Option<Timestamp>| time.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), |at| at.to_string());
    let mut fields = vec![
        ("Status", raw(state.status.name())),
        ("Running", raw(state.is_running())),
        ("Paused", raw(state.status == Status::Paused)),
        ("Restarting", raw(state.status == Status::Restarting)),
        ("OOMKilled", raw(state.oom_killed)),
        ("Dead", raw(state.status == Status::Dead)),
        ("Pid", raw(state.run.as_ref().map_or(0, |run| run.pid))),
        ("ExitCode", raw(if state.run.is_some() { 0 } else { state.exit_code })),
        ("Error", raw(&state.error)),
        ("StartedAt", raw(time(state.started_at))),
        ("FinishedAt", raw(time(state.finished_at))),
    ];
    fields.extend(state.health.as_ref().map(|health| ("Health", raw(health))));
    Ordered(fields)
}

/// The stored configuration, with the zero values of the unsupported fields that clients expect to find.
fn host_config(record: &Record) -> Value {
    let config = &record.host_config;
    let mut document = json!({
        "BlkioWeight": 0, "BlkioWeightDevice": [], "BlkioDeviceReadBps": [], "BlkioDeviceWriteBps": [],
        "BlkioDeviceReadIOps": [], "BlkioDeviceWriteIOps": [], "Cgroup": "", "CpuCount": 0,
        "CpuPercent": 0, "CpuRealtimePeriod": 0, "CpuRealtimeRuntime": 0, "DeviceRequests": null,
        "IOMaximumBandwidth": 0, "IOMaximumIOps": 0,
    });
    extend(&mut document, json!(config));
    if !config.privileged && config.masked_paths.is_none() {
        extend(&mut document, json!({ "MaskedPaths": MASKED_PATHS }));
    }
    if !config.privileged && config.readonly_paths.is_none() {
        extend(&mut document, json!({ "ReadonlyPaths": READONLY_PATHS }));
    }
    document
}

fn network_settings(engine: &Engine, record: &Record, connected: &Connected) -> Value {
    let networks = endpoints(engine, record, connected);
    let mut document = json!({
        "SandboxID": connected.sandbox_id,
        "SandboxKey": connected.sandbox_key,
        "Ports": connected.port_map(record.exposed_ports()),
        "Networks": networks,
    });
    // The top level repeats the endpoint on the default network.
    let bridge = networks.get("bridge").cloned().unwrap_or_default();
    let legacy = json!({
        "Bridge": "", "HairpinMode": false, "LinkLocalIPv6Address": "", "LinkLocalIPv6PrefixLen": 0,
        "SecondaryIPAddresses": null, "SecondaryIPv6Addresses": null, "EndpointID": bridge.endpoint_id,
        "Gateway": bridge.gateway, "GlobalIPv6Address": "", "GlobalIPv6PrefixLen": 0, "IPv6Gateway": "",
        "IPAddress": bridge.ip_address, "IPPrefixLen": bridge.ip_prefix_len, "MacAddress": bridge.mac_address,
    });
    extend(&mut document, legacy);
    document
}

/// The container's endpoints by network name: the live ones while it runs, and otherwise the configured ones.
pub(super) fn endpoints(engine: &Engine, record: &Record, connected: &Connected) -> BTreeMap<String, EndpointSettings> {
    let configured = record.networks.iter().filter(|(name, _)| !connected.networks.contains_key(name));
    let configured = configured.map(|(name, settings)| {
        let network_id = engine.networks.find(name).map(|network| network.id).unwrap_or_default();
        (name.clone(), EndpointSettings { network_id, ..settings.clone() })
    });
    configured.chain(connected.networks.clone()).collect()
}

/// `Mounts`. As in Docker, it leaves out those of `--tmpfs`.
pub(super) fn mounts(record: &Record) -> Vec<Value> {
    let is_listed =
        |destination: &str| !record.host_config.tmpfs.keys().any(|path| dockerfile::path::clean(path) == destination);
    let mounts = record.mounts.iter().filter(|mount| is_listed(&mount.destination)).map(|mount| {
        let mut document = json!({
            "Type": mount.kind, "Source": mount.source, "Destination": mount.destination, "Mode": mount.mode,
            "RW": !mount.read_only, "Propagation": mount.propagation,
        });
        if mount.kind == MountKind::Volume {
            extend(&mut document, json!({ "Name": mount.name, "Driver": "local" }));
        }
        document
    });
    mounts.collect()
}

/// `SizeRw` and `SizeRootFs`. It walks the writable layer, so it blocks.
pub(super) fn sizes(engine: &Engine, container: &Container) -> Value {
    let writable = container.size();
    let image: u64 = container.record().layers.iter().map(|layer| engine.images.layer_size(layer)).sum();
    json!({ "SizeRw": writable, "SizeRootFs": writable + image })
}

/// Adds the fields of one JSON object to another.
pub(super) fn extend(document: &mut Value, fields: Value) {
    if let (Value::Object(document), Value::Object(fields)) = (document, fields) {
        document.extend(fields);
    }
}
