//! cert-manager's HTTP-01 solver is reachable on a protected host, and the app behind the login is not.

use crate::plan::secrets::Usage;
use crate::plan::testing::{Cluster, With as _, certificate, data, ingress};
use crate::table::{Options, Route};

const TOKEN: &str = "h/.well-known/acme-challenge/a-B_9";
const SOLVER: &str = "h Any /.well-known/acme-challenge/a-B_9 cm-acme-http-solver-x7k2p:8089";
const APP: &str = "h Prefix / web";

const RESTRICTIONS: [&[(&str, &str)]; 7] = [
    &[("auth-type", "basic"), ("auth-secret", "users")],
    &[("auth-type", "basic"), ("auth-secret", "absent")],
    &[("auth-url", "http://login/check"), ("rewrite-target", "/x"), ("backend-protocol", "HTTPS")],
    &[("allowlist-source-range", "10.0.0.0/8"), ("use-regex", "true")],
    &[("auth-tls-secret", "ca")],
    &[("auth-tls-secret", "absent")],
    &[("enable-modsecurity", "true")],
];

fn cluster(ingresses: impl IntoIterator<Item = serde_json::Value>) -> Cluster {
    let mut cluster = Cluster::with(ingresses);
    cluster.secret("users", Usage::PasswordFile, &data(&[("auth", "ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=")]));
    let authority = certificate("ca").remove("tls.crt").unwrap();
    cluster.secret("ca", Usage::ClientCa, &[("ca.crt".to_owned(), authority)].into());
    cluster
}

fn is_open(route: &Route) -> bool {
    route.auth.is_none() && *route.options == Options::default()
}

#[test]
fn only_the_solvers_own_path_is_exempt_from_the_apps_restrictions() {
    for annotations in RESTRICTIONS {
        let in_place = vec![ingress("app", &[SOLVER, APP]).annotated(annotations)];
        let separate = vec![ingress("app", &[APP]).annotated(annotations), ingress("solver", &[SOLVER])];
        for cluster in [in_place, separate].map(cluster) {
            cluster.expect(&[(TOKEN, "a/cm-acme-http-solver-x7k2p")]);
            assert!(is_open(&cluster.route(TOKEN).unwrap()), "{annotations:?}");
            for suffix in ["x", "/x", "/../other", "/../../../admin", ";x"] {
                assert!(!is_open(&cluster.route(&format!("{TOKEN}{suffix}")).unwrap()), "{annotations:?} {suffix}");
            }
        }
    }
}

#[test]
fn a_rule_that_only_resembles_a_solver_keeps_its_restrictions() {
    for rule in [
        "h Any /.well-known/acme-challenge/a-B_9 web:8089",
        "h Any /.well-known/acme-challenge/a-B_9 cm-acme-http-solver-x:80",
        "h Any /.well-known/acme-challenge/ cm-acme-http-solver-x:8089",
    ] {
        let cluster = cluster([ingress("app", &[rule, APP]).annotated(RESTRICTIONS[0])]);
        assert!(cluster.route(TOKEN).unwrap().auth.is_some(), "{rule}");
    }
}

#[test]
fn a_solver_keeps_the_annotations_of_its_own_ingress_and_leaves_the_apps_alone() {
    let own = cluster([ingress("solver", &[SOLVER]).annotated(&[("allowlist-source-range", "10.0.0.0/8")])]);
    assert!(!own.route(TOKEN).unwrap().options.allow.is_empty());
    let app = cluster([ingress("app", &[SOLVER, "h Prefix /app web"]).annotated(&[("app-root", "/app")])]);
    assert!(app.route("h/").unwrap().options.redirect_for("/").is_some());
}
