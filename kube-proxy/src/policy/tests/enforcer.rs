//! When the enforcer lets a Pod start. Nothing here reaches the kernel or an API server.

#![allow(clippy::unwrap_used)]

use std::convert::Infallible;
use std::sync::Arc;

use client::FromJson;
use client::watch::Event;
use kube::client::Body;
use serde_json::json;

use super::*;
use crate::Problems;
use crate::policy::Config;
use crate::policy::gate::Snapshot;
use crate::policy::model::Pod;
use crate::policy::objects::Object;
use crate::policy::watches::Watched;

/// Its API server never responds.
fn gate() -> Gate {
    let silent = |_: http::Request<Body>| std::future::pending::<Result<http::Response<Body>, Infallible>>();
    let config = Config {
        cluster_id: "0123abcd".to_owned(),
        node_name: "n1".to_owned(),
        cluster_cidrs: vec!["10.244.0.0/16".parse().unwrap()],
        relays_ipv6: false,
        ipv6_clients: crate::policy::Ipv6Clients::default(),
        dns_port: 10053,
        pod_network: Arc::new(|| PodNetwork::BuiltIn),
        problems: Problems::default(),
    };
    Gate::new(config, client::in_process(tower::service_fn(silent), "default"))
}

/// For a Pod with the label `app=NAME`. All have the same address.
fn request(name: &str, origin: Origin, listed: Listed) -> Request {
    let metadata = json!({"namespace": "default", "name": name, "uid": name, "labels": {"app": name}});
    let pod = serde_json::from_value(json!({"metadata": metadata})).unwrap();
    let pod = Arc::new(Pod::local(&pod, [10, 244, 1, 2].into()));
    Request { pod, secondary: None, origin, listed, reply: oneshot::channel().0 }
}

/// Completes the list of policies with one that selects `app=web`.
fn list_policies(enforcer: &mut Enforcer<'_>) {
    let policy = json!({
        "metadata": {"namespace": "default", "name": "web", "resourceVersion": "10"},
        "spec": {"podSelector": {"matchLabels": {"app": "web"}}, "policyTypes": ["Ingress"]},
    });
    for event in [Event::Init, Event::InitApply(Object::from_json(&policy.to_string()).unwrap()), Event::InitDone] {
        enforcer.watches.take(Watched::Policy(Box::new(event)), &mut enforcer.cluster);
    }
    enforcer.select_watches();
}

#[tokio::test]
async fn after_a_reboot_only_a_static_pod_starts_before_the_policies_are_known() {
    let gate = gate();
    let mut enforcer = Enforcer::new(&gate.0, Table::Absent);
    let cases = [
        (Origin::Recreated, Listed::Unavailable, None),
        (Origin::Static, Listed::Unavailable, Some(Ok(()))),
        (Origin::New, Listed::Policies(Snapshot::default()), Some(Ok(()))),
    ];
    for (origin, listed, expected) in cases {
        let request = request("web", origin, listed);
        assert_eq!(enforcer.outcome(&request), expected, "{request:?}");
    }
    list_policies(&mut enforcer);
    assert_eq!(enforcer.outcome(&request("web", Origin::Recreated, Listed::Unavailable)), None);
    assert_eq!(enforcer.outcome(&request("other", Origin::Recreated, Listed::Unavailable)), Some(Ok(())));
}

#[tokio::test]
async fn an_unreadable_cni_directory_lifts_no_rules_and_admits_only_static_pods() {
    let Gate(known) = gate();
    let pod_network = Arc::new(|| PodNetwork::Unknown("I/O error".to_owned()));
    let gate = Gate::new(Config { pod_network, ..known.config.clone() }, known.client.clone());
    let mut enforcer = Enforcer::new(&gate.0, Table::Inherited);
    list_policies(&mut enforcer);
    assert!(!enforcer.has_work() && !enforcer.has_other_plugin);
    let outcome = |origin| enforcer.outcome(&request("web", origin, Listed::Unavailable)).unwrap();
    assert!(outcome(Origin::Recreated).unwrap_err().ends_with("I/O error"));
    assert_eq!(outcome(Origin::Static), Ok(()));
}

#[tokio::test]
async fn a_reused_address_is_held_back_only_if_outdated_rules_exist() {
    let gate = gate();
    for (table, other_starts) in [(Table::Absent, true), (Table::Inherited, false)] {
        let mut enforcer = Enforcer::new(&gate.0, table);
        list_policies(&mut enforcer);
        enforcer.failure = Some("the kernel lacks a module".to_owned());
        let mut starts = |name| {
            let snapshot = Snapshot { revision: 20, names: ["web".to_owned()].into(), newest: 10 };
            enforcer.take_request(request(name, Origin::New, Listed::Policies(snapshot)));
            enforcer.outcome(enforcer.waiting.last().unwrap()).unwrap().is_ok()
        };
        assert!(!starts("web"));
        assert_eq!(starts("other"), other_starts);
    }
}
