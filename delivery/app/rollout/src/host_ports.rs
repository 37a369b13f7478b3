//! The ports of a node that Pods hold by `hostPort`, and those that a release would find taken on every node.

use std::collections::BTreeMap;
use std::net::IpAddr;

use app::Id;
use client::objects::{collection, with_query};
use json::Value;
use views::core::v1::Pod;

use crate::workload::metadata;

/// A port of a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    pub protocol: String,
    pub number: i64,
    /// `None` is every address.
    pub address: Option<IpAddr>,
}

impl HostPort {
    fn overlaps(&self, other: &Self) -> bool {
        (&self.protocol, self.number) == (&other.protocol, other.number)
            && self.address.zip(other.address).is_none_or(|(own, theirs)| own == theirs)
    }
}

/// Those of a Pod's spec.
pub fn of(spec: &Value) -> Vec<HostPort> {
    let containers = spec["containers"].as_array().into_iter().flatten();
    let ports = containers.filter_map(|container| container["ports"].as_array()).flatten();
    let convert = |port: &Value| {
        let address = port["hostIP"].as_str().and_then(|ip| ip.parse::<IpAddr>().ok());
        Some(HostPort {
            protocol: port["protocol"].as_str().unwrap_or("TCP").to_owned(),
            number: port["hostPort"].as_i64().filter(|number| *number != 0)?,
            address: address.filter(|ip| !ip.is_unspecified()),
        })
    };
    ports.filter_map(convert).collect()
}

/// Of `wanted`, the ports that other Pods hold on every node, each with one such Pod. What cannot be read is free.
pub async fn taken(client: &client::Objects, id: &Id, wanted: Vec<HostPort>) -> BTreeMap<HostPort, String> {
    let nodes = client.list(&collection("v1", None, "nodes")).await.unwrap_or_default();
    let (mut wanted, mut taken) = (wanted, BTreeMap::new());
    for node in &nodes {
        if wanted.is_empty() {
            break;
        }
        let selector = format!("spec.nodeName={}", metadata(node).name());
        let path = with_query(&collection("v1", None, "pods"), "fieldSelector", &selector);
        taken = held(&client.list(&path).await.unwrap_or_default(), id, &wanted);
        wanted = taken.keys().cloned().collect();
    }
    taken
}

fn held(pods: &[Value], id: &Id, wanted: &[HostPort]) -> BTreeMap<HostPort, String> {
    let mut held = BTreeMap::new();
    for pod in pods {
        let meta = metadata(pod);
        let is_own =
            meta.namespace() == id.namespace && meta.labels().get("app.kubernetes.io/instance") == Some(&*id.name);
        if is_own || meta.is_terminating() || Pod::of(pod).is_finished() {
            continue;
        }
        let ports = of(&pod["spec"]);
        for port in wanted.iter().filter(|port| ports.iter().any(|other| other.overlaps(port))) {
            held.insert(port.clone(), format!("Pod {}/{}", meta.namespace(), meta.name()));
        }
    }
    held
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn only_a_running_pod_of_another_app_holds_a_port() {
        let spec = |ip: &str| json!({"containers": [{"ports": [{"hostPort": 5432, "hostIP": ip}]}]});
        let (id, wanted) = (Id { namespace: "a".into(), name: "shop".into() }, of(&spec("127.0.0.1")));
        for (app, ip, phase, expected) in [
            ("blog", "127.0.0.1", "Running", true),
            ("blog", "0.0.0.0", "Running", true),
            ("blog", "127.0.0.2", "Running", false),
            ("blog", "127.0.0.1", "Failed", false),
            ("shop", "127.0.0.1", "Running", false),
        ] {
            let meta = json!({"namespace": "a", "name": "db", "labels": {"app.kubernetes.io/instance": app}});
            let pod = json!({"metadata": meta, "spec": spec(ip), "status": {"phase": phase}});
            assert_eq!(!held(&[pod], &id, &wanted).is_empty(), expected, "{app} {ip} {phase}");
        }
    }
}
