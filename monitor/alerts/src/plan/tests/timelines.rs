//! Runs the plan second by second, as the leader does, and compares what receivers get.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::plan::deliver::{self, Failure, Message, Schedule};
use crate::plan::group::{Finding, NODE_DOWN};
use crate::plan::track::{self, MAX_ACTIVE, MAX_ENDED, MAX_FAILURES, MAX_IN_NAMESPACE, Observation};
use crate::receiver::{Kind, Receiver, Receivers};
use crate::settings::{Settings, Silence, Target};
use crate::state::{Alert, Severity, State, Subject};

fn finding(name: &str) -> Finding {
    let (namespace, name) = name.split_once('/').unwrap_or(("n", name));
    let object = Subject::new("Deployment", namespace, name);
    Finding { name: "DeploymentUnhealthy".to_owned(), object, summary: "down".to_owned(), ..Finding::default() }
}

/// A leader with the default grace period of 300 s. Receivers are named after their kind.
#[derive(Default)]
struct Run {
    now: i64,
    state: State,
    settings: Settings,
    receivers: Receivers,
    schedules: BTreeMap<String, Schedule>,
    observation: Observation,
    /// The receivers that fail.
    down: Vec<&'static str>,
    /// Every receiver rejects a message about this object.
    rejected: &'static str,
    /// `TIME RECEIVER +FIRING -RESOLVED`
    log: Vec<String>,
    delivered: Vec<Alert>,
}

impl Run {
    fn new(kinds: &[Kind]) -> Self {
        let mut run = Self::default();
        kinds.iter().for_each(|kind| run.add(*kind));
        run
    }

    fn add(&mut self, kind: Kind) {
        let receiver = Receiver { kind, url: "http://a/b".to_owned(), token: String::new(), ca: String::new() };
        self.receivers.insert(kind.name().to_owned(), Ok(receiver));
    }

    fn problems(&mut self, names: &[&str]) -> &mut Self {
        self.observation.findings = names.iter().map(|name| finding(name)).collect();
        self
    }

    /// The Deployment `web` fails in these ways.
    fn fails(&mut self, causes: &[&str], severity: Severity) -> &mut Self {
        let causes: Vec<String> = causes.iter().map(|cause| (*cause).to_owned()).collect();
        self.observation.findings = vec![Finding { summary: causes.join(","), causes, severity, ..finding("web") }];
        self
    }

    /// The log, with each alert's summary in place of its object.
    fn failures(&self) -> Vec<String> {
        let lines = self.log.iter().zip(&self.delivered);
        lines.map(|(line, alert)| line.replace("webhook ", "").replace("web", &alert.summary)).collect()
    }

    fn until(&mut self, end: i64) -> &mut Self {
        while self.now < end {
            if self.now % 10 == 0 {
                track::observe(&mut self.state, self.observation.clone(), &self.settings, self.now);
            }
            deliver::enqueue(&mut self.state, &self.receivers, &self.settings, self.now);
            for (name, receiver) in self.receivers.clone() {
                self.send(&name, receiver.unwrap().kind);
            }
            self.now += 1;
        }
        self
    }

    fn send(&mut self, name: &str, kind: Kind) {
        let schedule = self.schedules.entry(name.to_owned()).or_default();
        let Some(message) = deliver::next(&self.state, name, kind, schedule, &self.settings, self.now) else { return };
        let (sign, alerts) = match &message {
            Message::Firing(alerts) => ("+", alerts.as_slice()),
            Message::Resolved(alerts) => ("-", alerts.as_slice()),
            Message::Heartbeat => ("ping", &[][..]),
            Message::Test(_) => ("test", &[][..]),
        };
        let is_rejection = !self.rejected.is_empty() && alerts.iter().any(|alert| alert.object.name == self.rejected);
        let mut result = Err(Failure { text: "down".to_owned(), is_rejection });
        if !is_rejection && !self.down.contains(&name) {
            let names: Vec<&str> = alerts.iter().map(|alert| alert.object.name.as_str()).collect();
            self.log.push(format!("{} {name} {sign}{}", self.now, names.join(",")));
            self.delivered.extend(alerts.iter().cloned());
            result = Ok(());
        }
        deliver::record(&mut self.state, name, schedule, &message, &result, self.now);
    }

    /// Nobody leads until `time`. Only the stored state survives.
    fn restart_at(&mut self, time: i64) -> &mut Self {
        self.state = json::from_str(&self.state.encode().unwrap()).unwrap();
        (self.now, self.schedules) = (time, BTreeMap::new());
        track::resume(&mut self.state, &self.settings, time);
        self
    }

    fn silence(&mut self, until: i64) {
        self.settings.silences.insert("a".to_owned(), Silence { target: Target::All, until, comment: String::new() });
    }
}

#[test]
fn a_problem_is_sent_once_when_it_has_lasted_and_once_when_it_is_over() {
    type Row = (&'static [(i64, i64)], &'static [&'static str]);
    let table: [Row; 6] = [
        // A rollout, a drain or a reboot.
        (&[(0, 300)], &[]),
        (&[(0, 200), (280, 500)], &[]),
        (&[(0, 1000)], &["300 webhook +web", "1060 webhook -web"]),
        // A crash loop looks healthy for moments.
        (&[(0, 100), (150, 400), (450, 600), (650, 700)], &["300 webhook +web", "760 webhook -web"]),
        (&[(0, 280), (320, 400)], &["320 webhook +web", "460 webhook -web"]),
        (&[(0, 400), (500, 900)], &["300 webhook +web", "460 webhook -web", "800 webhook +web", "960 webhook -web"]),
    ];
    for (spans, expected) in table {
        let mut run = Run::new(&[Kind::Webhook]);
        for (start, end) in spans {
            run.until(*start).problems(&["web"]).until(*end).problems(&[]);
        }
        assert_eq!(run.until(2000).log, expected, "{spans:?}");
        assert!(run.state.alerts.is_empty());
        assert!(run.delivered.iter().all(|alert| alert.fingerprint() == "ca30dc97d8de8b40"));
    }
}

#[test]
fn a_new_leader_continues_where_the_last_one_stopped() {
    let table: [(Range<i64>, i64, &[&str]); 5] = [
        (100..120, 1000, &["300 webhook +web", "1060 webhook -web"]),
        (400..420, 1000, &["300 webhook +web", "1060 webhook -web"]),
        // The problem ends while nobody leads.
        (400..800, 500, &["300 webhook +web", "860 webhook -web"]),
        // Time without a leader is no evidence: after a boot, Pods are unready for a moment.
        (10..600, 640, &[]),
        (10..600, 1000, &["660 webhook +web", "1060 webhook -web"]),
    ];
    for (outage, end, expected) in table {
        let mut run = Run::new(&[Kind::Webhook]);
        run.problems(&["web"]).until(outage.start).restart_at(outage.end).until(end).problems(&[]).until(2000);
        assert_eq!(run.log, expected, "{outage:?}");
    }
}

#[test]
fn a_receiver_that_was_down_gets_everything_in_order_and_delays_no_other() {
    let mut run = Run::new(&[Kind::Slack, Kind::Webhook]);
    run.down = vec!["webhook"];
    run.problems(&["web"]).until(400).problems(&[]).until(500).problems(&["web"]).until(900);
    let failing = &run.state.receivers["webhook"];
    assert_eq!((failing.error.as_deref(), failing.failing_since), (Some("down"), Some(300)));
    run.down.clear();
    run.restart_at(910).until(1000);
    let late = ["910 webhook +web", "911 webhook -web", "912 webhook +web"];
    assert_eq!(run.log, [["300 slack +web", "460 slack -web", "800 slack +web"], late].concat());
    assert_eq!((run.state.receivers["webhook"].error.clone(), run.state.alerts.len()), (None, 1));
}

#[test]
fn retries_slow_down_to_one_a_minute_and_a_test_skips_the_wait() {
    for (is_tested, expected) in [(false, &["1023 ntfy +a,b"][..]), (true, &["1000 ntfy test", "1001 ntfy +a,b"])] {
        let mut run = Run::new(&[Kind::Ntfy]);
        run.down = vec!["ntfy"];
        run.problems(&["a", "b"]).until(1000).down.clear();
        run.settings.tests.extend(is_tested.then(|| ("ntfy".to_owned(), 1)));
        assert_eq!(run.until(1100).log, expected);
    }
}

#[test]
fn a_rejected_alert_does_not_block_the_others() {
    let mut run = Run::new(&[Kind::Slack]);
    run.rejected = "a";
    run.problems(&["a", "b", "c"]).until(400);
    assert_eq!(run.log, ["301 slack +b", "303 slack +c"]);
    assert!(run.state.receivers["slack"].error.is_some());
}

#[test]
fn alertmanager_gets_repeats_and_time_to_pass_on_a_late_alert() {
    let mut run = Run::new(&[Kind::Alertmanager]);
    run.problems(&["a"]).until(400).problems(&[]).until(600);
    assert_eq!(run.log, ["300 alertmanager +a", "355 alertmanager +a", "410 alertmanager +a", "460 alertmanager -a"]);
    run.down = vec!["alertmanager"];
    run.problems(&["b"]).until(1000).problems(&[]).until(1100).down.clear();
    assert_eq!(run.restart_at(1110).until(1300).log[4..], ["1110 alertmanager +b", "1165 alertmanager -b"]);
}

#[test]
fn a_heartbeat_stops_while_the_cluster_cannot_be_examined() {
    let mut run = Run::new(&[Kind::Heartbeat]);
    run.settings.grace = 0;
    run.problems(&["a"]).until(60).state.error = Some("cannot list Pods".to_owned());
    run.until(500).state.error = None;
    assert_eq!(run.until(510).log, ["0 heartbeat ping", "55 heartbeat ping", "500 heartbeat ping"]);
    assert!(run.state.alerts[0].due.is_empty());
}

#[test]
fn a_silence_holds_back_a_start_but_not_the_end_of_what_was_sent() {
    let table: [(Range<i64>, &[&str]); 3] = [
        (0..2000, &[]),
        (0..500, &["500 webhook +web", "1060 webhook -web"]),
        (400..2000, &["300 webhook +web", "1060 webhook -web"]),
    ];
    for (silence, expected) in table {
        let mut run = Run::new(&[Kind::Webhook]);
        run.problems(&["web"]).until(silence.start).silence(silence.end);
        assert_eq!(run.until(1000).problems(&[]).until(3000).log, expected, "{silence:?}");
    }
}

#[test]
fn each_different_failure_is_sent_once_and_ends_when_the_object_recovers() {
    use Severity::{Critical, Warning};
    type Row = (&'static [(i64, &'static [&'static str], Severity)], &'static [&'static str]);
    let table: [Row; 7] = [
        (&[(400, &["a"], Warning), (2000, &["b"], Warning)], &["300 +a", "700 +b", "2060 -a", "2061 -b"]),
        // The second is too short.
        (&[(400, &["a"], Warning), (600, &["b"], Warning), (2000, &["a"], Warning)], &["300 +a", "2060 -a"]),
        // They take turns.
        (
            &[(400, &["a"], Warning), (800, &["b"], Warning), (1400, &["a"], Warning), (2000, &["b"], Warning)],
            &["300 +a", "700 +b", "2060 -a", "2061 -b"],
        ),
        // None lasts for the grace period, but the problem does.
        (&[(200, &["a"], Warning), (400, &["b"], Warning)], &["300 +b", "460 -b"]),
        (&[(400, &["a", "b"], Warning), (2000, &["b"], Warning)], &["300 +a,b", "2060 -b"]),
        // The last replica fails too.
        (
            &[(400, &["a"], Warning), (800, &["a"], Critical), (1400, &["a"], Warning), (2000, &["a"], Critical)],
            &["300 +a", "700 +a", "2060 -a", "2061 -a"],
        ),
        // A crash loop runs at the moment when its alert fires.
        (&[(290, &["a"], Critical), (310, &["a"], Warning), (2000, &["a"], Critical)], &["300 +a", "2060 -a"]),
    ];
    for (phases, expected) in table {
        let mut run = Run::new(&[Kind::Webhook]);
        for (end, causes, severity) in phases {
            run.fails(causes, *severity).until(*end);
        }
        assert_eq!(run.problems(&[]).until(3000).failures(), expected, "{phases:?}");
    }
}

#[test]
fn the_silence_of_an_alert_covers_only_the_same_failure() {
    for (cause, severity, gap, expected) in [
        ("a", Severity::Warning, 200, &["3000 +a"][..]),
        ("b", Severity::Warning, 200, &["900 +b"]),
        // The first failure is over when its silence ends, so it is never sent.
        ("b", Severity::Warning, 0, &["700 +b"]),
        ("a", Severity::Critical, 200, &["900 +a"]),
    ] {
        let mut run = Run::new(&[Kind::Webhook]);
        let target = Target::Fingerprint(run.fails(&["a"], Severity::Warning).until(100).state.alerts[0].fingerprint());
        run.settings.silences.insert("a".to_owned(), Silence { target, until: 3000, comment: String::new() });
        run.until(400).problems(&[]).until(400 + gap).fails(&[cause], severity).until(4000);
        assert_eq!(run.failures(), expected, "{cause} {severity:?} {gap}");
    }
}

#[test]
fn a_series_of_failures_leaves_few_alerts() {
    let mut run = Run::new(&[Kind::Webhook]);
    for number in 1..=20 {
        run.fails(&[&number.to_string()], Severity::Warning).until(400 * number);
    }
    let left: Vec<&str> = run.state.alerts.iter().map(|alert| alert.summary.as_str()).collect();
    assert_eq!((left.len(), left[0], run.log.len()), (MAX_FAILURES, "16", 35));
}

#[test]
fn a_new_receiver_gets_what_fires_and_a_removed_one_leaves_no_queue() {
    let mut run = Run::new(&[Kind::Webhook]);
    run.down = vec!["webhook"];
    run.problems(&["a", "b"]).until(400).problems(&["b"]).until(500).add(Kind::Slack);
    run.until(510).receivers.remove("webhook");
    assert_eq!(run.until(600).log, ["500 slack +b"]);
    assert_eq!((run.state.alerts.len(), run.state.receivers.len()), (1, 1));
}

#[test]
fn an_alert_does_not_end_while_its_problem_is_out_of_sight() {
    let object = Subject::new("Node", "", "x");
    let of_node = |name: &str| Finding { name: name.to_owned(), object: object.clone(), ..finding("") };
    let dead = Finding { affected: vec![object.clone(), finding("web").object], ..of_node(NODE_DOWN) };
    let expiring = Finding { affected: vec![object.clone()], ..of_node("CertificateExpiring") };
    let table = [
        (finding("web"), vec![dead.clone()], vec![], None),
        (of_node("DiskFilling"), vec![dead], vec![], None),
        (of_node("DiskFilling"), vec![expiring], vec![], Some("460 webhook -x")),
        (finding("web"), vec![], vec![finding("web").object], Some("1000 webhook -web")),
    ];
    for (first, findings, starting, expected) in table {
        let mut run = Run::new(&[Kind::Webhook]);
        run.observation.findings = vec![first];
        run.until(400).observation = Observation { findings, starting };
        assert_eq!(run.until(2000).log.iter().map(String::as_str).find(|line| line.contains('-')), expected);
    }
}

#[test]
fn labels_stay_as_they_were_when_the_alert_fired() {
    let mut run = Run::new(&[Kind::Alertmanager]);
    run.problems(&["web"]).until(310).observation.findings[0].severity = Severity::Critical;
    run.settings.cluster_name = "prod".to_owned();
    run.until(1000).problems(&[]).until(1100);
    assert!(run.delivered.iter().all(|alert| alert.severity == Severity::Warning && alert.cluster.is_empty()));
    assert_eq!(run.delivered.last().unwrap().ended, Some(1000));
}

#[test]
fn a_flood_is_bounded_and_reported() {
    let mut run = Run::new(&[Kind::Slack]);
    (run.settings.grace, run.down) = (0, vec!["slack"]);
    let flood = |namespaces: usize| -> Vec<Finding> {
        let names = (0..namespaces).flat_map(|ns| (0..60).map(move |app| format!("ns{ns}/{app:0>250}")));
        let texts = Finding { summary: "\"".repeat(300), description: "\"".repeat(1500), ..Finding::default() };
        names.map(|name| Finding { name: "X".to_owned(), object: finding(&name).object, ..texts.clone() }).collect()
    };
    run.observation.findings = [flood(1), vec![finding("quiet/web")]].concat();
    assert_eq!(run.until(1).state.alerts.len(), MAX_IN_NAMESPACE + 2);
    assert!(run.state.alerts.last().unwrap().summary.ends_with("10 more"));
    run.observation.findings = flood(14);
    assert_eq!(run.until(11).state.alerts.len(), MAX_ACTIVE);
    run.problems(&[]).until(40).observation.findings = flood(14);
    run.until(50).problems(&[]).until(80).observation.findings = flood(14);
    run.until(81).observation.findings.push(Finding { object: Subject::new("Node", "", "x"), ..finding("") });
    assert_eq!(run.until(91).state.alerts.len(), MAX_ENDED + MAX_ACTIVE + 2);
    assert_eq!(run.state.receivers["slack"].dropped, 151);
    assert!(run.state.encode().unwrap().len() < 1 << 20);
}

#[test]
fn noisy_namespaces_neither_crowd_out_nor_push_out_the_alerts_of_another() {
    let mut run = Run::new(&[Kind::Webhook]);
    (run.settings.grace, run.down) = (0, vec!["webhook"]);
    run.problems(&["quiet/early"]).until(10);
    for round in 1..=4 {
        let names = (0..3).flat_map(|ns| (0..60).map(move |app| format!("noisy{ns}/{round}-{app}")));
        run.observation.findings = names.chain(["quiet/late".to_owned()]).map(|name| finding(&name)).collect();
        run.until(round * 60 - 30).problems(&[]).until(round * 60);
    }
    run.down.clear();
    run.until(1000);
    let count = |end: &str| run.log.iter().filter(|line| line.ends_with(end)).count();
    assert_eq!(["+early", "-early", "+late", "-late"].map(count), [1, 1, 4, 4]);
    assert!(run.state.receivers["webhook"].dropped > 0);
}
