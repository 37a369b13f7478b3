//! Hosts between namespaces, and between routes and Ingresses.

use super::*;
use crate::plan::Reason;

const SHARE: &str = "coxswain/share-with-namespaces";
const CONFLICT: &str = "Accepted=HostnameConflict";

fn shared() -> Value {
    gateway("c/gw", &[""])
}

#[test]
fn a_later_namespace_gets_only_the_paths_that_the_first_leaves() {
    for (first, second, request, expected, faults) in [
        ("h.test/app", "h.test/other", "h.test/other", "b/r", ""),
        ("h.test/app", "h.test/", "h.test/app/x", "a/r", ""),
        ("h.test/app", "h.test/app/x", "h.test/app/x", "a/r", CONFLICT),
        ("h.test/", "h.test/x", "h.test/x", "a/r", CONFLICT),
        ("*.h.test/app", "x.y.h.test/", "x.y.h.test/", "404", CONFLICT),
        ("x.h.test/app", "*.h.test/", "x.h.test/", "404", ""),
        ("h.test/app", "/", "h.test/", "404", ""),
        ("/", "h.test/app", "h.test/app", "b/r", ""),
        ("*.test/", "x.h.test/", "x.h.test/", "b/r", ""),
    ] {
        let mut lab = Lab::with([shared(), simple("a/r", "c/gw", first), simple("b/r", "c/gw", second)]);
        lab.expect(&[(request, expected)]);
        assert_eq!(lab.faults("b/r"), faults, "{first} {second}");
    }
}

#[test]
fn editing_an_older_route_is_a_new_claim_also_after_a_restart() {
    let objects = [shared(), simple("b/r", "c/gw", "b.test/"), simple("a/r", "c/gw", "a.test/")];
    let edited = simple("b/r", "c/gw", "a.test/x");
    let mut lab = Lab::with(objects.clone().into_iter().chain([edited.clone()]));
    lab.expect(&[("a.test/x", "a/r")]);
    let mut restarted = Lab::with([shared(), edited, objects[2].clone()]);
    restarted.cluster.planner.adopt_record(&lab.cluster.planner.record());
    restarted.plan();
    restarted.expect(&[("a.test/x", "a/r")]);
    lab.delete("a/r");
    lab.expect(&[("a.test/x", "b/r")]);
}

#[test]
fn a_listeners_hostname_and_the_annotation_share_a_host() {
    let routes = || [simple("a/r", "c/gw", "h.test/"), simple("b/r", "c/gw", "h.test/store")];
    let delegated = Lab::with([gateway("c/gw", &["hostname: h.test"])].into_iter().chain(routes()));
    let [first, second] = routes();
    for lab in [delegated, Lab::with([shared(), first.annotated(&[(SHARE, "b")]), second])] {
        lab.expect(&[("h.test/", "a/r"), ("h.test/store", "b/r")]);
    }
    // A wildcard listener admits both namespaces, but gives neither the other's host.
    Lab::with([gateway("c/gw", &["hostname: '*.test'"])].into_iter().chain(routes()))
        .expect(&[("h.test/store", "a/r")]);
}

#[test]
fn the_gateways_own_catch_all_gets_the_hosts_of_its_routes() {
    let lab = Lab::with([shared(), simple("a/r", "c/gw", "h.test/app"), simple("c/rest", "c/gw", "/")]);
    lab.expect(&[("h.test/app", "a/r"), ("h.test/", "c/rest")]);
}

#[test]
fn an_alias_takes_no_host_from_a_route() {
    let alias = ingress("a/ing", &["a-long-name.test Prefix / web"]).annotated(&[("server-alias", "h.test")]);
    Lab::with([shared(), simple("b/r", "c/gw", "h.test/app"), alias])
        .expect(&[("h.test/app", "b/r"), ("h.test/", "404")]);
}

#[test]
fn an_ingress_and_a_route_of_two_namespaces_do_not_share_a_host() {
    let old = || ingress("a/ing", &["h.test Prefix /app web"]);
    let mut lab = Lab::with([shared(), old(), simple("b/r", "c/gw", "h.test/app/x"), simple("b/any", "c/gw", "/")]);
    lab.expect(&[("h.test/app/x", "a/ing"), ("h.test/", "404"), ("other.test/", "b/any")]);
    assert_eq!(lab.faults("b/r"), CONFLICT);
    lab.apply(old().annotated(&[(SHARE, "b")]));
    lab.expect(&[("h.test/app/x", "b/r"), ("h.test/app", "a/ing")]);

    let any = ingress("a/any", &["- Prefix / web"]);
    let mut lab = Lab::with([shared(), simple("b/r", "c/gw", "h.test/x"), old().tls(&["h.test"], "tls"), any]);
    lab.cluster.secret("a/tls", Usage::Tls, &certificate("h.test"));
    lab.expect(&[("h.test/x", "b/r"), ("h.test/app", "404"), ("h.test:443/x", "404"), ("other.test/", "a/any")]);
    assert!(lab.cluster.table.load().certificate(Some("h.test")).is_none());
    lab.cluster.expect_problem("a/ing", Reason::Conflict, "namespace b claimed it first");
    lab.delete("b/r");
    lab.expect(&[("h.test/app", "a/ing")]);
}

#[test]
fn a_namespace_moves_from_an_ingress_to_a_route_without_losing_its_host() {
    let old = ingress("a/ing", &["h.test Prefix / web"]);
    let routes =
        [simple("b/r", "c/gw", "h.test/"), simple("a/r", "c/gw", "h.test/"), simple("a/v2", "c/gw", "h.test/v2")];
    let mut lab = Lab::with([shared(), old].into_iter().chain(routes));
    lab.expect(&[("h.test/", "a/ing"), ("h.test/v2", "a/v2")]);
    lab.cluster.delete("a/ing");
    lab.expect(&[("h.test/", "a/r")]);
}

#[test]
fn a_route_does_not_open_what_an_ingress_refuses() {
    let closed =
        ingress("ing", &["h.test Prefix /admin web"]).annotated(&[("auth-type", "basic"), ("auth-secret", "x")]);
    let lab = Lab::with([gateway("gw", &[""]), closed, simple("r", "gw", "h.test/"), simple("wide", "gw", "/admin/x")]);
    lab.expect(&[("h.test/admin/x", "503"), ("h.test/", "a/r")]);
}

#[test]
fn a_listener_or_tls_route_cannot_take_another_namespaces_host() {
    let mut lab = Lab::with([
        ingress("a/ing", &["h.test Prefix /app web"]),
        asking(gateway("b/named", &[&format!("{HTTPS}, hostname: h.test")])),
        gateway("c/raw", &[PASSTHROUGH]),
        of_kind(
            "TLSRoute",
            route("c/named", "c/raw", "hostnames: [h.test], rules: [{backendRefs: [{name: web, port: 80}]}]"),
        ),
        of_kind("TLSRoute", route("c/any", "c/raw", "rules: [{backendRefs: [{name: web, port: 80}]}]")),
    ]);
    assert!(lab.faults("b/named").contains("Conflicted=HostnameConflict"));
    assert_eq!(lab.faults("c/named"), CONFLICT);
    assert_eq!([handshake(&lab, "h.test"), handshake(&lab, "other.test")], ["Ingress", "TLSRoute/any"]);
    assert!(lab.copied().is_empty() && requested(&lab).is_empty());
    lab.cluster.delete("a/ing");
    assert_eq!(lab.copied(), ["b/tls"]);
    assert_eq!(requested(&lab), ["b/tls h.test"]);
}

#[test]
fn a_namespace_that_a_listener_admits_gets_routes_but_not_the_host() {
    let to_web = "rules: [{backendRefs: [{name: web, port: 80}]}]";
    let mut lab = Lab::with([
        gateway("c/gw", &[&format!("{HTTPS}, hostname: h.test"), "", "name: wide, port: 81, hostname: '*.w.test'"]),
        simple("b/r", "c/gw", "h.test/app"),
        gateway("b/named", &[&format!("{HTTPS}, hostname: h.test")]),
        simple("b/lost", "b/named", "/"),
        gateway("b/raw", &[PASSTHROUGH]),
        of_kind("TLSRoute", route("b/tap", "b/raw", &format!("hostnames: [h.test], {to_web}"))),
        ingress("a/ing", &["h.test Prefix /app/x web", "free.w.test Prefix / web"]),
    ]);
    lab.cluster.secret("c/tls", Usage::Tls, &certificate("h.test"));
    lab.expect(&[("h.test/app/x", "b/r"), ("h.test:443/app", "b/r"), ("free.w.test/", "a/ing")]);
    assert_eq!((handshake(&lab, "h.test"), lab.copied()), ("c/gw".to_owned(), vec!["c/tls".to_owned()]));
    assert_eq!([lab.faults("b/tap"), lab.faults("b/lost")], [CONFLICT; 2]);
}

#[test]
fn an_alias_keeps_its_name_from_a_later_route_unless_it_lost_it_before_the_upgrade() {
    let aliased =
        ingress("b/ing", &["a-longer-name.test Prefix / web"]).annotated(&[("server-alias", "h.test,x.w.test")]);
    let mut lab =
        Lab::with([shared(), aliased, simple("a/r", "c/gw", "h.test/app"), simple("a/w", "c/gw", "*.w.test/")]);
    lab.expect(&[("h.test/app", "b/ing"), ("x.w.test/", "b/ing"), ("y.w.test/", "a/w")]);
    assert_eq!(lab.faults("a/r"), CONFLICT);
    let mut record = String::new();
    for _ in 0..2 {
        lab.cluster.planner.adopt_record(&record);
        lab.plan();
        lab.expect(&[("h.test/app", "a/r"), ("h.test/", "404"), ("x.w.test/", "a/w")]);
        record = lab.cluster.planner.record();
    }
}

#[test]
fn an_alias_takes_no_host_from_a_wildcard_listener_that_admits_its_namespaces_routes() {
    let aliased = ingress("b/ing", &["b.test Prefix / web"]).annotated(&[("server-alias", "x.w.test")]);
    Lab::with([gateway("c/gw", &["hostname: '*.w.test'"]), simple("c/r", "c/gw", "/"), aliased])
        .expect(&[("x.w.test/", "c/r")]);
}

#[test]
fn a_wildcard_alias_gets_no_request_for_the_host_of_an_earlier_route() {
    let aliased = ingress("b/ing", &["a-longer-name.test Prefix / web"]).annotated(&[("server-alias", "*.w.test")]);
    Lab::with([shared(), simple("a/r", "c/gw", "x.w.test/app"), aliased.tls(&["*.w.test"], "tls")]).expect(&[
        ("x.w.test/app", "a/r"),
        ("x.w.test/", "404"),
        ("y.w.test/", "b/ing"),
    ]);
}

#[test]
fn editing_an_older_gateway_takes_no_port_also_after_a_restart() {
    let owner = gateway("z/gw", &["port: 8080"]);
    let edited = gateway("b/gw", &["port: 8080, protocol: TLS, tls: {mode: Passthrough}"]);
    let live = Lab::with([gateway("b/gw", &[""]), owner.clone(), edited.clone()]);
    let mut restarted = Lab::with([edited, owner]);
    restarted.cluster.planner.adopt_record(&live.cluster.planner.record());
    restarted.plan();
    for mut lab in [live, restarted] {
        assert!(!lab.cluster.table.load().frontend(8080).unwrap().is_tls);
        assert!(lab.faults("b/gw").contains("ProtocolConflict"));
    }
}

#[test]
fn a_namespace_cannot_open_all_ports() {
    let many: Vec<String> = (9000..9064).map(|port| format!("name: p{port}, port: {port}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let mut lab = Lab::with([gateway("b/gw", &many), gateway("z/gw", &["port: 8080"])]);
    assert!(lab.cluster.planner.ports().contains(&8080));
    assert!(lab.faults("b/gw").contains("PortUnavailable"));
}
