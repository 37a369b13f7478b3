//! Names that an Ingress serves as a whole, such as aliases, belong to its namespace.

use serde_json::Value;

use super::certificates::requested;
use crate::plan::Reason;
use crate::plan::annotations::SHARE;
use crate::plan::testing::{Cluster, With as _, ingress};

const NAME: &str = "www.h.test";
const RESTRICTED: (&str, &str) = ("allowlist-source-range", "192.0.2.0/24");

fn site(annotation: (&str, &str)) -> Value {
    ingress("z/site", &["h.test Prefix / web"]).annotated(&[annotation])
}

/// Each way to serve [`NAME`] without a rule for it.
fn owners() -> [Value; 6] {
    [
        site(("server-alias", "WWW.h.test")),
        site(("server-alias", NAME)).annotated(&[RESTRICTED]),
        site(("server-alias", "*.h.test")),
        site(("from-to-www-redirect", "true")),
        site(("from-to-www-redirect", "true")).tls(&["h.test", NAME], "tls"),
        ingress("z/site", &["- Prefix / web"]).tls(&[NAME], "tls"),
    ]
}

fn rule() -> Value {
    ingress("b/other", &["www.h.test Prefix /login other"])
}

/// The namespace that serves the login page, however the client spells the host.
#[track_caller]
fn winner(cluster: &Cluster) -> String {
    let route = cluster.route("WWW.h.test.:443/login").unwrap();
    assert!(!route.options.refuse);
    route.source.namespace.to_string()
}

fn restarted(ingresses: impl IntoIterator<Item = Value>, record: &str) -> Cluster {
    let mut cluster = Cluster::with(ingresses);
    cluster.planner.adopt_record(record);
    cluster.finish();
    cluster
}

#[test]
fn an_edited_older_ingress_gets_neither_requests_nor_a_certificate_for_a_served_name() {
    let old = || ingress("b/other", &["b.test Prefix / other"]);
    for owner in owners() {
        for edited in [
            rule(),
            rule().annotated(&[RESTRICTED]),
            rule().tls(&[NAME], "tls").annotated(&[("kubernetes.io/tls-acme", "true")]),
            old().annotated(&[("server-alias", NAME)]),
            old().annotated(&[("server-alias", NAME), RESTRICTED]),
        ] {
            let label = format!("{owner} {edited}");
            let live = Cluster::with([old(), owner.clone(), edited.clone()]);
            for cluster in [restarted([edited, owner.clone()], &live.planner.record()), live] {
                assert_eq!(winner(&cluster), "z", "{label}");
                assert_eq!(requested(&cluster), [""; 0], "{label}");
                cluster.expect_problem("b/other", Reason::Conflict, "namespace z claimed it first");
                assert_eq!(cluster.problems("z/site", Reason::Conflict), [""; 0], "{label}");
            }
        }
    }
}

#[test]
fn an_alias_can_become_a_rule_be_shared_and_be_given_up() {
    let aliased = || site(("server-alias", NAME));
    for (edited, expected) in [
        (ingress("z/site", &["www.h.test Prefix / web"]), "z"),
        (aliased().annotated(&[(SHARE, "b")]), "b"),
        (site(RESTRICTED), "b"),
    ] {
        assert_eq!(winner(&Cluster::with([aliased(), rule(), edited])), expected);
    }
}

#[test]
fn a_conflict_from_before_the_upgrade_keeps_its_winner_and_is_reported() {
    let alias = ingress("b/other", &["b.test Prefix / other"]).annotated(&[("server-alias", NAME)]);
    let wildcard = ingress("b/other", &["*.h.test Prefix / other"]);
    let with_alias = [alias, wildcard].map(|other| [site(("server-alias", NAME)), other]);
    for both in owners().map(|owner| [owner, rule()]).into_iter().chain(with_alias) {
        let upgraded = restarted(both.clone(), "");
        assert_eq!(winner(&upgraded), "b", "{both:?}");
        assert_eq!(winner(&restarted(both.clone(), &upgraded.planner.record())), "b", "{both:?}");
    }
    let upgraded = restarted([site(("server-alias", NAME)), rule()], "");
    upgraded.expect_problem("z/site", Reason::Conflict, "is not served as an alias: namespace b");

    let mut uncontested = restarted([site(("server-alias", NAME))], "");
    uncontested.planner.adopt_record(&uncontested.planner.record());
    uncontested.apply(rule());
    assert_eq!(winner(&uncontested), "z");
}

#[test]
fn a_later_namespace_cannot_turn_passthrough_off() {
    let later = ingress("b/other", &["h.test Prefix /x other"]).annotated(&[RESTRICTED]);
    let cluster = Cluster::with([site(("ssl-passthrough", "true")), later]);
    assert!(cluster.table.load().served_host(Some("h.test")).unwrap().passthrough.is_some());
    cluster.expect(&[("h.test/x", "z/web")]);
    cluster.expect_problem("b/other", Reason::Conflict, "namespace z claimed it first");
}
