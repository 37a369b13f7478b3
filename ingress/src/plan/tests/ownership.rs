//! One namespace cannot take requests from another.

use serde_json::Value;

use crate::plan::Reason;
use crate::plan::annotations::SHARE;
use crate::plan::claims::HEADER;
use crate::plan::secrets::Usage;
use crate::plan::testing::{Cluster, With as _, certificate, ingress};

fn regex(name: &str, rule: &str) -> Value {
    ingress(name, &[&format!("{rule} web")]).annotated(&[("use-regex", "true")])
}

#[test]
fn a_later_namespace_cannot_take_requests() {
    let prefix = || ingress("z/first", &["h.example Prefix /app web"]);
    let pattern = || regex("z/first", "h.example Any /ap+/");
    let default = || ingress("z/first", &["h.example Prefix /other x"]).default_backend("web");
    let wildcard = || ingress("z/first", &["*.example Prefix / web"]);
    let any = || ingress("z/first", &[]).default_backend("web");
    let later = |rule: &str| ingress("b/later", &[rule]);
    let canary = [("canary", "true"), ("canary-weight", "100")];
    // The last column says whether a rule is refused outright, with an event.
    for (first, later, is_refused) in [
        (prefix(), later("h.example Prefix /app thief"), true),
        (prefix(), later("h.example Prefix /app/x thief"), true),
        (prefix(), later("h.example Prefix /%61pp/x thief"), true),
        (prefix(), later("h.example Exact /app/x thief"), true),
        (prefix(), later("h.example Any /app/x thief"), true),
        (prefix(), regex("b/later", "h.example Any /app/(.*)"), true),
        (prefix(), regex("b/later", "h.example Any /[a]pp/x(.*)"), false),
        (prefix(), regex("b/later", "h.example Any /z)|(.*x"), false),
        (prefix(), later("*.example Prefix /app/x thief"), false),
        (prefix(), later("- Prefix /app/x thief"), false),
        (prefix(), later("h.example Prefix /app thief").annotated(&canary), true),
        (pattern(), later("h.example Exact /app/x thief"), true),
        (pattern(), later("h.example Prefix /app/x thief"), true),
        (pattern(), regex("b/later", "h.example Any /[a]pp/x(.*)"), false),
        (default(), later("h.example Prefix /app thief"), true),
        (default(), later("h.example Prefix /other2 x").default_backend("thief"), true),
        (wildcard(), later("h.example Prefix /app thief"), true),
        (wildcard(), later("other.test Prefix / thief").tls(&["h.example"], "tls"), true),
        (any(), ingress("b/later", &[]).default_backend("thief"), true),
    ] {
        let label = later.to_string();
        let cluster = Cluster::with([first, later]);
        let route = cluster.route("h.example/app/x").unwrap();
        assert!(route.backend.name == "z/web:80" && route.canary.is_none(), "{label}");
        assert_eq!(!cluster.problems("b/later", Reason::Conflict).is_empty(), is_refused, "{label}");
        assert_eq!(cluster.problems("z/first", Reason::Conflict), [""; 0], "{label}");
    }
}

#[test]
fn free_and_shared_paths_can_be_used() {
    let mut cluster = Cluster::with([
        ingress("a/app", &["h Prefix /app app", "*.example Prefix / wild"]).annotated(&[(SHARE, "c, b")]),
        ingress("b/sub", &["h Prefix /app/sub sub", "b.example Prefix / own"]),
        ingress("d/root", &["h Prefix / root"]),
        ingress("e/any", &["- Prefix / any"]),
        ingress("f/named", &["f.test Prefix /f f"]),
    ]);
    cluster.expect(&[("h/app", "a/app"), ("h/app/sub", "b/sub"), ("h/x", "d/root"), ("b.example/", "b/own")]);
    cluster.expect(&[("unknown/", "e/any"), ("f.test/f", "f/f"), ("f.test/x", "404")]);
    // The first namespace on a host cannot take a path from a later one either.
    cluster.apply(ingress("a/app", &["h Prefix /app app", "h Prefix /x x", "*.example Prefix / wild"]));
    cluster.expect(&[("h/x", "d/root"), ("h/app/sub", "a/app"), ("b.example/", "a/wild")]);
    cluster.expect_problem("a/app", Reason::Conflict, "path /x of host h is not served: namespace d claimed it first");
}

#[test]
fn editing_an_older_ingress_takes_nothing_even_after_a_restart() {
    let (old, victim) = (ingress("a/old", &["h Prefix / thief"]), ingress("z/victim", &["h Prefix / web"]));
    let mut cluster = Cluster::with([ingress("a/old", &["other Prefix / x"]), victim.clone()]);
    assert_eq!(cluster.planner.record(), HEADER);
    assert!(cluster.apply(old.clone()).record_changed);
    cluster.expect(&[("h/", "z/web")]);

    let mut restarted = Cluster::with([old, victim]);
    restarted.planner.adopt_record(&cluster.planner.record());
    restarted.finish();
    restarted.expect(&[("h/", "z/web")]);
    assert_eq!(restarted.planner.record(), cluster.planner.record());

    // The claim outlives the Ingress that made it, while the namespace has another.
    cluster.apply(ingress("z/successor", &["h Prefix / next"]));
    cluster.delete("z/victim");
    cluster.expect(&[("h/", "z/next")]);
    let update = cluster.delete("z/successor");
    cluster.expect(&[("h/", "a/thief")]);
    assert!(update.ingresses.iter().any(|key| key.name == "old") && cluster.planner.record() == HEADER);
}

#[test]
fn only_the_owner_of_a_host_provides_its_certificate() {
    let mut cluster = Cluster::with([
        ingress("a/owner", &["h Prefix /a a"]),
        ingress("b/guest", &["h Prefix /b b"]).tls(&["h"], "tls"),
    ]);
    cluster.secret("b/tls", Usage::Tls, &certificate("h"));
    assert!(cluster.table.load().certificate(Some("h")).is_none());
    assert!(!cluster.table.load().lookup("h", "/a").unwrap().redirects_to_https("/a"));
    cluster.expect_problem("b/guest", Reason::Conflict, "the TLS entry for host h is not used");
    cluster.apply(ingress("a/owner", &["h Prefix /a a"]).annotated(&[(SHARE, "*")]));
    assert!(cluster.table.load().certificate(Some("h")).is_some());
}
