//! The table of what is measured: names, the goals, and the function of each row.

mod admission;
mod agents;
pub mod api;
mod clients;
mod csi;
mod custom;
mod dashboard;
mod deployment;
mod large;
mod pod;
mod pull;
mod remote;
mod runtime;
mod schedule;
mod service;
mod signature;
mod start;
mod why;
mod workloads;

use std::future::Future;
use std::pin::Pin;

use anyhow::{Result, bail};

use crate::http2::Encoding;
use crate::meter::Figure;
use crate::side::Target;

/// Measures one row on a cluster: the figure, in the row's unit.
pub type Measure = for<'a> fn(&'a Target) -> Pin<Box<dyn Future<Output = Result<Figure>> + 'a>>;

/// What is to be reached.
#[derive(Clone, Copy, Debug)]
pub enum Goal {
    /// At least this many times the reference's rate. Where the client is the limit, CPU time can stand in for it.
    Times(f64),
    /// At most this much, in the row's unit (time, memory, CPU).
    AtMost(f64),
    /// At least this much, in the row's unit.
    AtLeast(f64),
    /// At most this part of the reference's figure (time, memory, CPU).
    Part(f64),
    /// No goal is set: the figure is to be known.
    Shown,
}

/// What a row needs of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// One that answers, whoever made it.
    Any,
    /// The same, with the feature `WatchList`.
    WatchList,
    /// One that runs Pods, which the reference does not.
    Pods,
    /// One whose processes are known: ours, or the reference.
    Processes,
    /// Ours or the reference, not started.
    Unstarted,
    /// One that was started for the row: its processes are looked at.
    Own,
    /// One that was made for the row and is not started.
    Prepared,
    /// A node whose agents are processes of their own: ours, or those of another cluster on this machine.
    Node,
    /// The same, of ours alone.
    OwnNode,
}

/// One thing that is measured.
pub struct Row {
    pub name: &'static str,
    pub what: &'static str,
    pub unit: &'static str,
    pub goal: Goal,
    pub needs: Needs,
    pub measure: Measure,
}

/// Makes a row's function of an async one.
macro_rules! measure {
    ($function:path $(, $argument:expr)*) => {
        |target| Box::pin(async move { $function(target $(, $argument)*).await.map(Figure::from) })
    };
}

pub const ROWS: &[Row] = &[
    Row {
        name: "start/api",
        what: "start to API ready",
        unit: "s",
        goal: Goal::AtMost(0.3),
        needs: Needs::Unstarted,
        measure: measure!(start::api_ready),
    },
    Row {
        name: "start/node",
        what: "start to node Ready",
        unit: "s",
        goal: Goal::AtMost(1.0),
        needs: Needs::Prepared,
        measure: measure!(start::node_ready),
    },
    Row {
        name: "idle/memory",
        what: "idle memory (PSS), all processes",
        unit: "MB",
        goal: Goal::AtMost(50.0),
        needs: Needs::Processes,
        measure: measure!(start::idle_memory),
    },
    Row {
        name: "idle/cpu",
        what: "idle CPU, all together",
        unit: "% of a core",
        goal: Goal::AtMost(0.5),
        needs: Needs::Processes,
        measure: measure!(start::idle_cpu),
    },
    Row {
        name: "create/configmap",
        what: "create ConfigMap, 32 clients over TLS, synced",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(api::create, "configmaps"),
    },
    Row {
        name: "create/pod",
        what: "create Pod, 32 clients over TLS, synced",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(api::create, "pods"),
    },
    Row {
        name: "create/pod-webhook",
        what: "create Pod through a mutating webhook",
        unit: "/s",
        goal: Goal::Times(4.0),
        needs: Needs::Any,
        measure: measure!(admission::webhook),
    },
    Row {
        name: "create/pod-policies",
        what: "create Pod through ten CEL policies",
        unit: "/s",
        goal: Goal::Times(4.0),
        needs: Needs::Any,
        measure: measure!(admission::policies),
    },
    Row {
        name: "get/configmap",
        what: "GET ConfigMap, 32 clients",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(api::get, "configmaps"),
    },
    Row {
        name: "get/pod",
        what: "GET Pod, 32 clients",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(api::get, "pods"),
    },
    Row {
        name: "list/configmap",
        what: "LIST 3,000 ConfigMaps",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(api::list, "configmaps"),
    },
    Row {
        name: "list/pod",
        what: "LIST 3,000 Pods",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(api::list, "pods"),
    },
    Row {
        name: "patch/configmap",
        what: "merge patch of ConfigMaps, 32 clients, synced",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(api::patch, "configmaps"),
    },
    Row {
        name: "patch/pod",
        what: "merge patch of Pods, 32 clients, synced",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(api::patch, "pods"),
    },
    Row {
        name: "apply/configmap",
        what: "server-side apply of ConfigMaps, 32 clients",
        unit: "/s",
        goal: Goal::Times(5.0),
        needs: Needs::Any,
        measure: measure!(api::apply, "configmaps"),
    },
    Row {
        name: "apply/pod",
        what: "server-side apply of Pods, 32 clients",
        unit: "/s",
        goal: Goal::Times(5.0),
        needs: Needs::Any,
        measure: measure!(api::apply, "pods"),
    },
    Row {
        name: "delete/configmap",
        what: "delete ConfigMap, 32 clients, synced",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(api::delete, "configmaps"),
    },
    Row {
        name: "delete/pod",
        what: "delete Pod, 32 clients, synced",
        unit: "/s",
        goal: Goal::Times(15.0),
        needs: Needs::Any,
        measure: measure!(api::delete, "pods"),
    },
    Row {
        name: "table/pod",
        what: "Table of 3,000 Pods",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(api::table, "pods"),
    },
    Row {
        name: "custom/create",
        what: "create custom resources, beside ConfigMaps",
        unit: "×",
        goal: Goal::AtLeast(0.9),
        needs: Needs::Any,
        measure: measure!(custom::beside, |target, resource| Box::pin(api::create(target, resource))),
    },
    Row {
        name: "custom/get",
        what: "get custom resources, beside ConfigMaps",
        unit: "×",
        goal: Goal::AtLeast(0.9),
        needs: Needs::Any,
        measure: measure!(custom::beside, |target, resource| Box::pin(api::get(target, resource))),
    },
    Row {
        name: "custom/list",
        what: "list custom resources, beside ConfigMaps",
        unit: "×",
        goal: Goal::AtLeast(0.9),
        needs: Needs::Any,
        measure: measure!(custom::beside, |target, resource| Box::pin(api::list(target, resource))),
    },
    Row {
        name: "custom/patch",
        what: "patch custom resources, beside ConfigMaps",
        unit: "×",
        goal: Goal::AtLeast(0.9),
        needs: Needs::Any,
        measure: measure!(custom::beside, |target, resource| Box::pin(api::patch(target, resource))),
    },
    Row {
        name: "memory/load",
        what: "peak memory, each verb on 11,000 ConfigMaps and 4,000 Pods",
        unit: "MB",
        goal: Goal::AtMost(120.0),
        needs: Needs::Processes,
        measure: measure!(large::peak),
    },
    Row {
        name: "memory/definitions",
        what: "500 kinds: memory for each byte of data",
        unit: "×",
        goal: Goal::Shown,
        needs: Needs::Own,
        measure: measure!(large::definitions),
    },
    Row {
        name: "memory/instances",
        what: "100 kinds of 1,000 objects: memory for each byte of data",
        unit: "×",
        goal: Goal::Shown,
        needs: Needs::Own,
        measure: measure!(large::instances),
    },
    Row {
        name: "memory/objects",
        what: "100,000 ConfigMaps: memory for each byte of data",
        unit: "×",
        goal: Goal::Shown,
        needs: Needs::Own,
        measure: measure!(large::objects),
    },
    Row {
        name: "documents",
        what: "discovery and OpenAPI from memory, slowest p50",
        unit: "ms",
        goal: Goal::AtMost(5.0),
        needs: Needs::Any,
        measure: measure!(large::documents),
    },
    Row {
        name: "watch/configmap",
        what: "watch of ConfigMaps, 500 watchers",
        unit: "events/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(api::watch, "configmaps", 500),
    },
    Row {
        name: "watch/pod",
        what: "watch of Pods, 500 watchers",
        unit: "events/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(api::watch, "pods", 500),
    },
    Row {
        name: "client/get",
        what: "GET Pod in protobuf, 32 clients",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(clients::get),
    },
    Row {
        name: "client/create",
        what: "create Pod in protobuf, 32 clients, synced",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(clients::create),
    },
    Row {
        name: "client/list",
        what: "LIST 3,000 Pods in protobuf",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(clients::list, Encoding::Protobuf),
    },
    Row {
        name: "client/list-gzip",
        what: "LIST 3,000 Pods in JSON with gzip",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(clients::list, Encoding::Gzip),
    },
    Row {
        name: "client/paged",
        what: "LIST 3,000 Pods in protobuf, in pages of 500",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(clients::paged_list, Encoding::Protobuf),
    },
    Row {
        name: "client/paged-json",
        what: "LIST 3,000 Pods in JSON, in pages of 500",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(clients::paged_list, Encoding::Json),
    },
    Row {
        name: "client/watch-list",
        what: "watch list of 3,000 Pods in protobuf, to the bookmark",
        unit: "/s",
        goal: Goal::Times(10.0),
        needs: Needs::WatchList,
        measure: measure!(clients::watch_list),
    },
    Row {
        name: "client/watch",
        what: "watch of Pods in protobuf, 500 watchers",
        unit: "events/s",
        goal: Goal::Times(10.0),
        needs: Needs::Any,
        measure: measure!(clients::watch, 500),
    },
    Row {
        name: "schedule/deployment",
        what: "2,000-Pod Deployment over 1,000 fake nodes, all bound",
        unit: "Pods/s",
        goal: Goal::Times(20.0),
        needs: Needs::Any,
        measure: measure!(schedule::deployment),
    },
    Row {
        name: "workload/jobs",
        what: "1,000 Jobs to completion, 100 simulated nodes",
        unit: "Jobs/s",
        goal: Goal::Times(5.0),
        needs: Needs::Any,
        measure: measure!(workloads::jobs),
    },
    Row {
        name: "workload/daemonset",
        what: "DaemonSet available on 1,000 simulated nodes",
        unit: "Pods/s",
        goal: Goal::Times(5.0),
        needs: Needs::Any,
        measure: measure!(workloads::daemon_set),
    },
    Row {
        name: "why/everything",
        what: "cox why with 1,000 Pods, p50",
        unit: "ms",
        goal: Goal::AtMost(200.0),
        needs: Needs::Own,
        measure: measure!(why::everything),
    },
    Row {
        name: "dashboard/first-page",
        what: "the dashboard's first page with 5,000 Pods, p50",
        unit: "ms",
        goal: Goal::AtMost(1000.0),
        needs: Needs::Own,
        measure: measure!(dashboard::first_page),
    },
    Row {
        name: "service/first-answer",
        what: "Service create to its first answer, p50",
        unit: "ms",
        goal: Goal::AtMost(50.0),
        needs: Needs::Own,
        measure: measure!(service::first_answer),
    },
    Row {
        name: "node/start-p50",
        what: "Pod create to Running, image present, p50",
        unit: "ms",
        goal: Goal::AtMost(15.0),
        needs: Needs::Pods,
        measure: measure!(pod::start, 50),
    },
    Row {
        name: "node/start-dual-stack",
        what: "Pod create to Running, with IPv4 and IPv6, p50",
        unit: "ms",
        goal: Goal::AtMost(40.0),
        needs: Needs::Prepared,
        measure: measure!(pod::start_dual_stack),
    },
    Row {
        name: "node/start-p99",
        what: "Pod create to Running, image present, p99",
        unit: "ms",
        goal: Goal::AtMost(120.0),
        needs: Needs::Pods,
        measure: measure!(pod::start, 99),
    },
    Row {
        name: "node/csi",
        what: "Pod with a bound CSI claim to Running, less the driver's time, p50",
        unit: "ms",
        goal: Goal::AtMost(100.0),
        needs: Needs::Own,
        measure: measure!(csi::start),
    },
    Row {
        name: "node/many",
        what: "60 Pods at once, all Running",
        unit: "/s",
        goal: Goal::AtLeast(30.0),
        needs: Needs::Pods,
        measure: measure!(pod::many),
    },
    Row {
        name: "node/scale-up",
        what: "Deployment from 1 to 50 Pods, all Ready",
        unit: "s",
        goal: Goal::AtMost(2.0),
        needs: Needs::Pods,
        measure: measure!(deployment::grow),
    },
    Row {
        name: "node/scale-down",
        what: "Deployment from 50 Pods to none, all gone",
        unit: "s",
        goal: Goal::AtMost(2.0),
        needs: Needs::Pods,
        measure: measure!(deployment::shrink),
    },
    Row {
        name: "node/delete-p50",
        what: "Pod delete to gone, ends on SIGTERM, p50",
        unit: "ms",
        goal: Goal::AtMost(100.0),
        needs: Needs::Pods,
        measure: measure!(pod::delete, 50),
    },
    Row {
        name: "node/runtime",
        what: "runtime alone, sandbox and container to started",
        unit: "ms",
        goal: Goal::AtMost(25.0),
        needs: Needs::Prepared,
        measure: measure!(runtime::create_to_started),
    },
    Row {
        name: "node/shim",
        what: "memory per running Pod outside the container",
        unit: "MB",
        goal: Goal::AtMost(1.5),
        needs: Needs::Own,
        measure: measure!(pod::memory),
    },
    Row {
        name: "node/memory",
        what: "memory of the node's agents, no Pods",
        unit: "MB",
        goal: Goal::AtMost(30.0),
        needs: Needs::Node,
        measure: measure!(agents::memory, 0),
    },
    Row {
        name: "node/memory-20",
        what: "memory of the node's agents, 20 Pods",
        unit: "MB",
        goal: Goal::AtMost(65.0),
        needs: Needs::Node,
        measure: measure!(agents::memory, 20),
    },
    Row {
        name: "node/restart",
        what: "container's end to its first restart",
        unit: "ms",
        goal: Goal::Part(0.25),
        needs: Needs::Pods,
        measure: measure!(pod::restart),
    },
    Row {
        name: "node/probes",
        what: "CPU of the agents, 50 Pods probed every 10 s",
        unit: "% of a core",
        goal: Goal::Part(0.2),
        needs: Needs::Node,
        measure: measure!(agents::probing),
    },
    Row {
        name: "node/exec",
        what: "exec, from request to status",
        unit: "ms",
        goal: Goal::Part(0.34),
        needs: Needs::Pods,
        measure: measure!(remote::exec),
    },
    Row {
        name: "node/log",
        what: "a log line, from process to a follower",
        unit: "ms",
        goal: Goal::Part(0.34),
        needs: Needs::Pods,
        measure: measure!(remote::log),
    },
    Row {
        name: "node/signature",
        what: "time that an image policy adds to a Pod's start",
        unit: "ms",
        goal: Goal::AtMost(1.0),
        needs: Needs::Own,
        measure: measure!(signature::added_to_start),
    },
    Row {
        name: "node/pull",
        what: "pull of 500 MB in 8 layers from loopback",
        unit: "s",
        goal: Goal::Part(0.5),
        needs: Needs::Pods,
        measure: measure!(pull::create_to_running),
    },
    Row {
        name: "node/full",
        what: "110 Pods at once, until all Ready",
        unit: "s",
        goal: Goal::Part(0.25),
        needs: Needs::Pods,
        measure: measure!(deployment::fill),
    },
    Row {
        name: "node/full-memory",
        what: "memory of the agents with 110 Pods",
        unit: "MB",
        goal: Goal::Part(0.2),
        needs: Needs::Node,
        measure: measure!(agents::memory, 110),
    },
    Row {
        name: "node/churn",
        what: "memory growth after 5,000 Pods, one at a time",
        unit: "MB",
        goal: Goal::AtMost(2.0),
        needs: Needs::OwnNode,
        measure: measure!(agents::churn),
    },
];

/// The rows whose names begin with one of the words; all without words.
pub fn chosen(words: &[String]) -> Result<Vec<&'static Row>> {
    if words.is_empty() {
        return Ok(ROWS.iter().collect());
    }
    if let Some(word) = words.iter().find(|word| !ROWS.iter().any(|row| row.name.starts_with(word.as_str()))) {
        let names: Vec<_> = ROWS.iter().map(|row| row.name).collect();
        bail!("no row begins with {word}; there are {}", names.join(", "));
    }
    Ok(ROWS.iter().filter(|row| words.iter().any(|word| row.name.starts_with(word.as_str()))).collect())
}
