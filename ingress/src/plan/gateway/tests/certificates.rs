//! The certificates that Gateways ask for.

use super::*;
use crate::plan::secrets::SecretRef;
use crate::plan::testing::key;
use crate::plan::tests::certificates::problems;

#[test]
fn a_listener_without_a_hostname_gets_the_hosts_of_its_namespaces_routes() {
    let named =
        format!("{HTTPS}, hostname: named.test").replace("https", "named").replace("{name: tls}", "{name: own}");
    let mut lab =
        Lab::with([ingress("c/first", &["taken.test Prefix / web"]), asking(gateway("gw", &[HTTPS, &named]))]);
    assert!(problems(&lab.cluster).contains("listener https: neither it nor a route on it has a hostname"));
    for (name, host) in [("one", "one.test"), ("named", "named.test"), ("taken", "taken.test"), ("b/r", "b.test")] {
        lab.apply(simple(name, "gw", &format!("{host}/")));
    }
    assert_eq!(requested(&lab), ["a/own named.test", "a/tls one.test", &format!("b/{TENANT_SECRET} b.test")]);
    assert!(problems(&lab.cluster).contains("namespace c claimed it"));
}

/// For the Gateway `a/gw`. A change would order every tenant's certificate again.
const TENANT_SECRET: &str = "cox-gateway-8e2a6c3e";

/// The namespace whose certificate a host gets on port 443.
fn provider(lab: &Lab, host: &str) -> String {
    match lab.cluster.table.load().handshake(443, host) {
        Handshake::Https(listener) => listener.provider.to_string(),
        _ => "none".to_owned(),
    }
}

fn issue(lab: &mut Lab, namespace: &str, host: &str) {
    lab.cluster.secret(&format!("{namespace}/{TENANT_SECRET}"), Usage::Tls, &certificate(host));
}

#[test]
fn a_tenants_certificate_is_ordered_in_its_namespace_and_served_only_for_its_hosts() {
    let routes = [simple("b/r", "gw", "b.test/app"), simple("c/r", "gw", "c.test/"), simple("c/rest", "gw", "b.test/")];
    let mut lab = Lab::with([asking(gateway("gw", &[HTTPS]))].into_iter().chain(routes));
    assert_eq!(requested(&lab), [format!("b/{TENANT_SECRET} b.test"), format!("c/{TENANT_SECRET} c.test")]);
    let requests = lab.cluster.planner.certificate_requests();
    assert!(requests.by_secret.values().all(|request| request.is_tenant));
    assert!(requests.applicants.iter().any(|it| it.kind == "HTTPRoute" && it.key == key("b/r")));
    assert!(problems(&lab.cluster).is_empty() && lab.cluster.planner.ports().contains(&80));

    // A tenant can put any certificate into its Secret.
    issue(&mut lab, "c", "b.test");
    assert_eq!(["b.test", "c.test", "free.test"].map(|host| provider(&lab, host)), ["none", "c", "none"]);
    issue(&mut lab, "b", "b.test");
    assert_eq!(provider(&lab, "b.test"), "b");
    lab.expect(&[("b.test:443/app", "b/r"), ("b.test:443/", "c/rest")]);

    lab.apply(gateway("gw", &[HTTPS]));
    assert!(requested(&lab).is_empty() && lab.copied() == ["a/tls"]);
}

#[test]
fn a_tenant_gets_no_certificate_for_a_host_that_is_taken_or_that_the_listener_covers() {
    let taken = ingress("c/first", &["taken.y.test Prefix / web"]);
    let mut lab = Lab::with([taken, asking(gateway("gw", &[HTTPS]))]);
    lab.cluster.secret("a/tls", Usage::Tls, &certificate("*.x.test"));
    for (name, host) in [("b/covered", "b.x.test"), ("b/taken", "taken.y.test"), ("b/wide", "*.y.test")] {
        lab.apply(simple(name, "gw", &format!("{host}/")));
    }
    assert!(requested(&lab).is_empty() && problems(&lab.cluster).contains("namespace c claimed it first"));
    issue(&mut lab, "b", "*.y.test");
    assert_eq!(["b.x.test", "taken.y.test"].map(|host| provider(&lab, host)), ["a", "none"]);
}

#[test]
fn a_listener_that_serves_only_tenants_needs_no_secret_but_reports_a_broken_one() {
    let reference = SecretRef::new("a", "tls", Usage::Tls);
    for (original, expected) in [(None, ""), (Some(&[].into()), "ResolvedRefs=InvalidCertificateRef")] {
        let mut lab = Lab::with([asking(gateway("gw", &[HTTPS]))]);
        let cause = reference.extract(original).unwrap_err().cause().to_owned();
        lab.findings.copy_problems.insert(reference.copy.clone(), cause);
        lab.apply(simple("b/r", "gw", "b.test/"));
        assert_eq!(lab.faults("gw"), expected);
    }
}

#[test]
fn a_gateway_that_can_get_no_certificate_is_told_why() {
    let named = format!("{HTTPS}, hostname: h.test");
    for (listener, expected) in [
        (named.replace("{name: tls}", "{namespace: b, name: tls}"), "Secret b/tls is in another namespace"),
        (named.replace("{name: tls}", "{name: '../b/tls'}"), "not a valid name for a Secret"),
        (PASSTHROUGH.to_owned(), "no listener ends TLS"),
    ] {
        let lab = Lab::with([asking(gateway("gw", &[&listener]))]);
        assert!(requested(&lab).is_empty() && problems(&lab.cluster).contains(expected), "{listener}");
    }
}
