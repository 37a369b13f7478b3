//! When certificates are ordered, and that failures stay within the rate limits.

#![allow(clippy::unwrap_used)]

use k8s_openapi::api::core::v1::Secret;

use super::history::{Limit, Refusal};
use super::*;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
const START: i64 = 1_800_000_000;

#[derive(Default)]
struct World {
    request: Request,
    current: Option<Current>,
    config: Config,
    history: History,
}

fn list(names: &str) -> Vec<String> {
    names.split_whitespace().map(str::to_owned).collect()
}

impl World {
    fn asking(names: &str) -> Self {
        Self { request: Request { names: list(names).into_iter().collect(), ..Request::default() }, ..Self::default() }
    }

    fn holding(self, names: &str) -> Self {
        let current =
            Current { names: list(names), issued: START, expires: START + 90 * DAY, suggested: None, profile: None };
        Self { current: Some(current), ..self }
    }

    fn plan(&self, elapsed: i64) -> Plan {
        let Self { request, current, config, history } = self;
        plan(&Input { namespace: "web", request, current: current.as_ref(), config, history, now: START + elapsed })
    }

    fn limit(&mut self, names: &str, domain: Option<&str>, elapsed: i64, not_before: i64) {
        let limit = Limit { reason: "too many".to_owned(), not_before, domain: domain.map(str::to_owned) };
        self.history.record_limit(&list(names), &limit, START + elapsed);
    }

    fn choose(&mut self, profile: &str, directory: &str) {
        let (directory, profile) = (directory.to_owned(), Some(profile.to_owned()));
        self.config = Config::default().with_profile(&crate::Settings { email: String::new(), directory, profile });
    }

    fn fail(&mut self, name: &str, elapsed: i64, not_before: i64) {
        let refusal = Refusal { name: name.to_owned(), reason: "NXDOMAIN".to_owned(), not_before };
        self.history.record_order("web", &list(name), START + elapsed);
        self.history.record_refusal(&refusal, &self.config.fingerprint, START + elapsed);
    }
}

#[test]
fn a_certificate_is_ordered_when_it_is_missing_lacks_a_name_or_is_due() {
    assert_eq!(World::asking("b a").plan(0).order, ["a", "b"]);
    assert_eq!(World::asking("a b").holding("a").plan(0).order, ["a", "b"]);
    assert!(World::asking("a.x").holding("*.x b").plan(0).order.is_empty());
    let mut world = World::asking("a").holding("a");
    assert_eq!(world.plan(0).next, Some(START + 60 * DAY));
    assert!(world.plan(60 * DAY - 1).order.is_empty() && world.plan(60 * DAY).order == ["a"]);
    for (suggested, expected) in [(-DAY, HOUR), (DAY, DAY), (70 * DAY, 70 * DAY), (100 * DAY, 81 * DAY)] {
        world.current.as_mut().unwrap().suggested = Some(START + suggested);
        assert_eq!(world.plan(0).next, Some(START + expected));
    }
}

#[test]
fn a_wildcard_needs_a_zone_and_replaces_the_names_below_it() {
    let mut world = World::asking("*.x.test a.x.test x.test");
    let plan = world.plan(0);
    assert!(plan.order == ["a.x.test", "x.test"] && plan.problems[0].contains("a wildcard needs DNS-01"));
    let zones = b"[{zone: x.test, namespaces: [web], cloudflare: {apiToken: t}}]";
    let secret = Secret { data: crate::secrets::data(&[("zones.yaml", zones)]), ..Secret::default() };
    world.config = Config::parse(&secret).unwrap();
    assert_eq!(world.plan(0).order, ["*.x.test", "x.test"]);

    let names = |first: usize| (first..101).map(|number| format!("h{number:03} ")).collect::<String>();
    let many = World::asking(&names(0)).plan(0);
    assert!(many.order.len() == 100 && many.problems[0].contains("h100"));
    let full = World::asking(&names(0)).holding(&names(1)).plan(0);
    assert!(full.order.is_empty() && full.problems[0].contains("h000"));
}

#[test]
fn a_failing_name_delays_no_other_but_is_kept_while_its_certificate_lasts() {
    let mut world = World::asking("a bad");
    world.fail("bad", 0, 0);
    let plan = world.plan(0);
    assert_eq!(plan.order, ["a"]);
    assert_eq!(plan.problems, ["cannot get a certificate for bad: NXDOMAIN; next attempt at 2027-01-15T08:01:00Z"]);
    let mut world = world.holding("a");
    assert!(world.plan(59).order.is_empty() && world.plan(60).order == ["a", "bad"]);
    world.fail("bad", 60 * DAY, 0);
    assert_eq!(world.plan(60 * DAY).order, ["a"]);

    let mut world = world.holding("a bad");
    assert!(world.plan(60 * DAY).order.is_empty());
    world.fail("bad", 81 * DAY, 0);
    assert_eq!(world.plan(81 * DAY).order, ["a"]);
}

#[test]
fn failures_stay_within_the_limits_even_if_the_ingress_is_recreated_each_time() {
    for is_recreated in [false, true] {
        let (mut world, mut elapsed, mut times) = (World::asking("bad"), 0, Vec::new());
        while elapsed < 30 * DAY {
            let plan = world.plan(elapsed);
            if plan.order.is_empty() {
                elapsed = plan.next.unwrap() - START;
                continue;
            }
            world.fail("bad", elapsed, 0);
            times.push(elapsed);
            elapsed += 1;
            world.request.created = if is_recreated { START + elapsed } else { 0 };
        }
        // A bucket of 5 that gains one token in 12 minutes.
        assert!(times.iter().zip(1..).all(|(time, spent)| spent <= 5 + time / 720), "{times:?}");
        assert_eq!(times.iter().filter(|time| **time >= 20 * DAY).count() == 10, !is_recreated);
    }
}

#[test]
fn a_new_configuration_retries_at_once_unless_the_ca_asked_to_wait() {
    for (not_before, expected) in [(0, 1), (START + DAY, 0)] {
        let mut world = World::asking("a");
        world.fail("a", 0, not_before);
        world.config.fingerprint = "new".to_owned();
        assert_eq!(world.plan(1).order.len(), expected);
    }
}

#[test]
fn many_failing_names_leave_orders_for_the_others() {
    let mut world = World::asking("bad0 good");
    (0..175).for_each(|number| world.fail(&format!("bad{}", number % 100), 0, 0));
    assert_eq!(world.plan(HOUR).order, ["good"]);
    // They have used up the account's orders for a moment.
    world.fail("good", 0, START + 36);
    assert_eq!(world.plan(60).order, ["good"]);
    assert_eq!(world.plan(3 * HOUR).order, ["bad0", "good"]);
}

#[test]
fn a_secret_that_keeps_disappearing_is_reissued_five_times_a_week() {
    let mut world = World::asking("a");
    (0..10).for_each(|_| world.history.record_certificate(&list("a"), true, START));
    for _ in 0..5 {
        assert_eq!(world.plan(0).order, ["a"]);
        world.history.record_certificate(&list("a"), false, START);
    }
    assert!(world.plan(0).order.is_empty() && world.plan(0).problems[0].contains("too many certificates for a"));
    assert_eq!(world.plan(7 * DAY).order, ["a"]);
}

#[test]
fn a_namespace_leaves_orders_and_retries_for_the_others() {
    for (busy, is_held_up) in [("other", false), ("web", true)] {
        let mut world = World::asking("a");
        (0..200).for_each(|_| world.history.record_order(busy, &list("b"), START + 60 * DAY));
        let plan = world.plan(60 * DAY);
        assert_eq!(plan.order.is_empty(), is_held_up);
        assert_eq!(plan.problems.concat().contains("namespace web has used its share"), is_held_up);
        assert_eq!(plan.next, is_held_up.then_some(START + 60 * DAY + 3 * HOUR));
        assert_eq!(world.plan(60 * DAY + 3 * HOUR).order, ["a"]);
        assert_eq!(world.holding("a").plan(60 * DAY).order, ["a"]);

        let mut world = World::asking("bad");
        world.fail("bad", 0, 0);
        (0..75).for_each(|_| world.history.record_order(busy, &list("bad"), START));
        assert_eq!(world.plan(HOUR).order.is_empty(), is_held_up);
    }
}

#[test]
fn all_namespaces_together_retry_a_hundred_times() {
    let mut world = World::asking("bad");
    world.fail("bad", 0, 0);
    (0..100).for_each(|number| world.history.record_order(&number.to_string(), &list("bad"), START));
    assert!(world.plan(HOUR).order.is_empty());
}

#[test]
fn a_limit_on_one_set_of_names_holds_back_no_other_set() {
    for (names, expected) in [("a b", ""), ("a", "a"), ("a b c", "a b c")] {
        let mut world = World::asking(names);
        world.limit("a b", None, 0, START + DAY);
        let plan = world.plan(1);
        assert_eq!(plan.order, list(expected));
        assert_eq!(plan.problems.concat().contains("set of 2 names with a: too many; next"), expected.is_empty());
        assert_eq!(plan.next, expected.is_empty().then_some(START + DAY));
        assert_eq!(world.plan(DAY).order, list(names));
    }
    let mut world = World::asking("a");
    for wait in [60, 300, 1200] {
        world.limit("a", None, 0, 0);
        assert_eq!(world.plan(0).next, Some(START + wait));
    }
}

#[test]
fn a_limit_on_a_domain_holds_back_neither_other_domains_nor_a_renewal() {
    let mut world = World::asking("a.x b.x c.y");
    world.limit("a.x b.x c.y", Some("x"), 60 * DAY - 1, START + 61 * DAY);
    assert_eq!(world.plan(60 * DAY).order, ["c.y"]);
    let mut world = world.holding("a.x");
    assert_eq!(world.plan(60 * DAY).order, ["a.x", "c.y"]);
    world.limit("a.x c.y", Some("x"), 60 * DAY - 1, START + 61 * DAY);
    assert!(world.plan(60 * DAY - 1).order.is_empty());
    assert_eq!(world.plan(60 * DAY).order, ["a.x"]);
    world.limit("a.x", None, 60 * DAY, START + 61 * DAY);
    assert!(world.plan(60 * DAY).order.is_empty());
}

#[test]
fn a_new_profile_replaces_a_certificate_unless_that_loses_names() {
    let mut world = World::asking("a").holding("a");
    world.choose("shortlived", crate::LETS_ENCRYPT);
    assert_eq!(world.plan(0).order, ["a"]);
    world.current.as_mut().unwrap().profile = Some("shortlived".to_owned());
    assert!(world.plan(0).order.is_empty());

    let names: String = (0..26).map(|number| format!("h{number:02} ")).collect();
    let mut world = World::asking(&names).holding(&names);
    world.choose("shortlived", crate::LETS_ENCRYPT);
    assert!(world.plan(0).order.is_empty() && world.plan(0).problems[0].contains("at most 25 names"));
    assert_eq!(world.plan(60 * DAY).order.len(), 25);
    world.choose("shortlived", "https://ca.test/dir");
    assert_eq!(world.plan(0).order.len(), 26);
}

#[test]
fn a_short_lived_certificate_is_renewed_at_half_time_and_retried_often() {
    let mut world = World::asking("a").holding("a");
    world.current.as_mut().unwrap().expires = START + 160 * HOUR;
    assert_eq!(world.plan(0).next, Some(START + 80 * HOUR));
    (0..20).for_each(|_| world.fail("a", 100 * HOUR, 0));
    assert_eq!(world.plan(100 * HOUR).next, Some(START + 104 * HOUR));
}

#[test]
fn a_tenant_that_keeps_changing_its_hosts_leaves_certificates_for_the_others_and_still_renews() {
    for (busy, is_tenant, is_held_up) in [("web", true, true), ("web", false, false), ("other", true, false)] {
        let mut world = World::asking("h24 new");
        world.request.is_tenant = is_tenant;
        for number in 0..25 {
            world.history.record_tenant_certificate(busy, &[format!("h{number}")], START + 60 * DAY);
        }
        assert_eq!(world.plan(60 * DAY).order.is_empty(), is_held_up);
        assert_eq!(world.plan(67 * DAY).order, ["h24", "new"]);
        assert_eq!(world.holding("h24").plan(60 * DAY).order, list(if is_held_up { "h24" } else { "h24 new" }));
    }
}
