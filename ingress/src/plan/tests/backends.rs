//! From Services and EndpointSlices to endpoints. Nothing here connects.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};

use crate::plan::testing::{Cluster, ingress};
use crate::plan::{BackendKind, Reason};
use crate::table::rollout::Version;

fn addresses(cluster: &Cluster, url: &str) -> Vec<String> {
    cluster.route(url).unwrap().backend.endpoints.load().iter().map(|endpoint| endpoint.address.to_string()).collect()
}

#[test]
fn ports_are_found_by_number_or_name_and_only_ready_endpoints_are_used() {
    let mut cluster = Cluster::with([ingress("i", &["number Prefix / web:81", "name Prefix / web:admin"])]);
    assert_eq!(cluster.problems("i", Reason::InvalidBackend).len(), 2);
    let spec = json!({"ports": [
        {"name": "quic", "port": 81, "protocol": "UDP"}, {"name": "web", "port": 81}, {"name": "admin", "port": 82},
    ]});
    let ports = json!([{"name": "admin", "port": 9000}, {"name": "web", "port": 8080}]);
    let ready = json!({"addresses": ["10.244.0.2"]});
    let unready = json!({"addresses": ["10.244.0.3"], "conditions": {"ready": false}});
    let conditions = json!({"ready": false, "serving": true, "terminating": true});
    let terminating = json!({"addresses": ["10.244.0.4"], "conditions": conditions});
    let update = cluster.service("web", spec.clone(), ports.clone(), json!([ready, unready, terminating]));
    assert_eq!((update.ingresses.len(), cluster.problems("i", Reason::InvalidBackend).len()), (1, 0));
    assert_eq!(addresses(&cluster, "number/"), ["10.244.0.2:8080"]);
    assert_eq!(addresses(&cluster, "name/"), ["10.244.0.2:9000"]);
    cluster.service("web", spec, ports.clone(), json!([unready, terminating]));
    assert_eq!(addresses(&cluster, "number/"), ["10.244.0.4:8080"]);
    cluster.service("web", json!({"ports": [{"name": "web", "port": 81}]}), ports, json!([ready]));
    cluster.expect_problem("i", Reason::InvalidBackend, "port admin of Service web: the Service has no such TCP port");
}

#[test]
fn endpoints_on_a_node_that_is_down_are_left_out() {
    let mut cluster = Cluster::with([ingress("i", &["h Prefix / web"])]);
    let both: [SocketAddr; 2] = ["10.244.0.2:80", "10.244.1.2:80"].map(|address| address.parse().unwrap());
    cluster.store.down.unresponsive.hosts.insert(both[1].ip());
    cluster.endpoints("web", &both);
    assert_eq!(addresses(&cluster, "h/"), ["10.244.0.2:80"]);
    // The last endpoint stays unless the API confirms that it is down.
    cluster.store.down.declared.hosts.insert(both[0].ip());
    cluster.endpoints("web", &both);
    assert_eq!(addresses(&cluster, "h/"), ["10.244.1.2:80"]);
}

#[test]
fn a_canary_is_compared_while_both_versions_are_ready_and_counted_while_it_is_marked() {
    let mut cluster = Cluster::with([ingress("i", &["h Prefix / web"])]);
    let mut roles = |marks, is_ready: [bool; 2]| {
        let endpoint = |ip: &str, is_ready: bool| json!({"addresses": [ip], "conditions": {"ready": is_ready}});
        let endpoints = json!([endpoint("10.244.0.2", is_ready[0]), endpoint("10.244.0.3", is_ready[1])]);
        cluster.store.marks = marks;
        cluster.service("web", json!({"ports": [{"port": 80}]}), json!([{"port": 80}]), endpoints);
        let endpoints = cluster.route("h/").unwrap().backend.endpoints.load_full();
        let versions = Vec::from_iter(endpoints.iter().map(|it| it.state.role.load_full().map(|role| role.version)));
        cluster.store.tallies.of("a", "a1").count(Version::New, Duration::ZERO, false);
        (versions, cluster.store.tallies.read("a").get("a1").map(|counts| counts.new.requests()))
    };
    let (marks, both) = (Some("10.244.0.3=a1"), vec![Some(Version::Old), Some(Version::New)]);
    assert_eq!(roles(marks, [true, true]), (both.clone(), Some(1)));
    assert_eq!(roles(marks, [true, false]), (vec![None], Some(2)));
    assert_eq!(roles(marks, [false, true]), (vec![None], Some(3)));
    assert_eq!(roles(marks, [true, true]), (both, Some(4)));
    assert_eq!(roles(None, [true, true]), (vec![None, None], None));
}

#[test]
fn loopback_and_link_local_endpoints_are_refused_unless_allowed() {
    for (ip, kind) in [
        ("127.0.0.2", BackendKind::Loopback),
        ("0.0.0.0", BackendKind::Loopback),
        ("::1", BackendKind::Loopback),
        ("::ffff:127.0.0.1", BackendKind::Loopback),
        ("169.254.1.1", BackendKind::LinkLocal),
        ("100.100.100.200", BackendKind::LinkLocal),
        ("fe80::1", BackendKind::LinkLocal),
    ] {
        let mut cluster = Cluster::with([ingress("i", &["h Prefix / web"])]);
        cluster.allow(&[BackendKind::ExternalName]);
        cluster.endpoints("web", &[SocketAddr::new(ip.parse().unwrap(), 80)]);
        assert!(addresses(&cluster, "h/").is_empty(), "{ip}");
        cluster.expect_problem("i", Reason::InvalidBackend, &format!("--ingress-allow-backends {kind}"));
        cluster.allow(&[kind]);
        assert_eq!(addresses(&cluster, "h/").len(), 1, "{ip}");
    }
}

#[test]
fn external_names_are_refused_unless_allowed_and_their_addresses_are_checked() {
    let mut cluster = Cluster::with([ingress("i", &["h Prefix / web:8443"])]);
    let external = |cluster: &mut Cluster, name: &str| {
        cluster.service("web", json!({"type": "ExternalName", "externalName": name}), Value::Null, json!([]));
        addresses(cluster, "h/")
    };
    assert!(external(&mut cluster, "192.0.2.1").is_empty());
    cluster.expect_problem("i", Reason::InvalidBackend, "--ingress-allow-backends external-name");
    cluster.allow(&[BackendKind::ExternalName]);
    assert_eq!(addresses(&cluster, "h/"), ["192.0.2.1:8443"]);
    assert!(external(&mut cluster, "127.0.0.1").is_empty());
    cluster.expect_problem("i", Reason::InvalidBackend, "loopback backends are refused");
}

#[test]
fn a_resource_backend_is_reported() {
    let mut object = ingress("i", &[]);
    object["spec"]["defaultBackend"] = json!({"resource": {"kind": "Bucket", "name": "files"}});
    let cluster = Cluster::with([object]);
    assert!(addresses(&cluster, "h/").is_empty());
    cluster.expect_problem("i", Reason::InvalidBackend, "cannot use a Bucket");
}
