//! `/metrics/resource`: what containers, Pods and the node use; what metrics-server reads.

use std::sync::Arc;

use http::StatusCode;
use kubelet_runtime::cgroup::Usage;

use crate::agent::Agent;
use crate::spec;

use super::super::route::{Answer, text};
use super::super::usage;
use super::{Counter, Gauge, Text, respond, seconds};

/// One family: its name after `container_`, `pod_` or `node_`, what it is, what for, and how it is told.
struct Family {
    name: &'static str,
    kind: metrics::Kind,
    /// `{}` stands for whose it is.
    help: &'static str,
    value: fn(&Usage) -> String,
}

const FAMILIES: [Family; 3] = [
    Family {
        name: "cpu_usage_seconds_total",
        kind: Counter,
        help: "Cumulative cpu time consumed by the {} in core-seconds",
        value: |usage| seconds(usage.cpu_nanos),
    },
    Family {
        name: "memory_working_set_bytes",
        kind: Gauge,
        help: "Current working set of the {} in bytes",
        value: |usage| usage.working_set_bytes.to_string(),
    },
    Family {
        name: "swap_usage_bytes",
        kind: Gauge,
        help: "Current swap usage of the {} in bytes. Reported only on non-windows systems",
        value: |usage| usage.swap_bytes.to_string(),
    },
];

pub(in crate::server) async fn resource(agent: &Arc<Agent>) -> Answer {
    let pods = match usage::pods(agent).await {
        Ok(pods) => pods,
        Err(error) => return text(StatusCode::INTERNAL_SERVER_ERROR, error),
    };
    let now = jiff::Timestamp::now().as_millisecond();
    let (mut containers, mut wholes, mut started) = (Vec::new(), Vec::new(), Vec::new());
    for pod in &pods {
        let object = &pod.snapshot.pod;
        let labels = format!("namespace=\"{}\",pod=\"{}\"", spec::namespace(object), spec::name(object));
        for container in &pod.containers {
            let labels = format!("container=\"{}\",{labels}", container.status.name);
            started.push((labels.clone(), u64::try_from(container.status.started_at).unwrap_or(0)));
            containers.push((labels, container.group.usage));
        }
        wholes.push((labels, pod.group.usage));
    }
    let node = vec![(String::new(), usage::node(agent).usage)];
    let mut out = Text::default();
    let name = "container_swap_limit_bytes";
    out.family(name, Gauge, "Swap limit of the container in bytes");
    for (labels, usage) in &containers {
        if let Some(limit) = usage.swap_limit_bytes {
            out.sample(name, labels, format_args!("{limit} {now}"));
        }
    }
    for (whose, all) in [("container", containers), ("node", node), ("pod", wholes)] {
        for family in &FAMILIES {
            let name = format!("{whose}_{}", family.name);
            out.family(&name, family.kind, &family.help.replace("{}", whose));
            for (labels, usage) in &all {
                out.sample(&name, labels, format_args!("{} {now}", (family.value)(usage)));
            }
        }
    }
    let name = "container_start_time_seconds";
    out.family(name, Gauge, "Start time of the container since unix epoch in seconds");
    started.iter().filter(|(_, at)| *at > 0).for_each(|(labels, at)| out.sample(name, labels, seconds(*at)));
    let name = "resource_scrape_error";
    out.family(name, Gauge, "1 if there was an error while getting container metrics, 0 otherwise");
    out.sample(name, "", 0);
    respond(out)
}
