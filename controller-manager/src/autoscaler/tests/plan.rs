//! Whole reconciles: behavior over time, conditions, status and events.

use api::labels::Selector;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;

use super::*;
use crate::autoscaler::behavior::History;
use crate::autoscaler::plan::{Observed, Plan, is_observed, needs_announcement, plan};
use crate::sleep::Template;

/// An autoscaler for 1 to 100 replicas at 50% CPU, with `changes` merged into its spec.
fn autoscaler(changes: Value) -> HorizontalPodAutoscaler {
    let mut spec = json!({"scaleTargetRef": {"kind": "Deployment", "name": "web"}, "maxReplicas": 100,
        "metrics": [utilization("cpu", 50)]});
    merge(&mut spec, changes);
    serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap()
}

/// Ready Pods that each use `usage` millicores.
fn observed(replicas: i32, usage: i64) -> Observed {
    let indexes = 0..replicas as usize;
    Observed {
        replicas,
        running: replicas,
        selector: "app=web".to_owned(),
        pods: indexes.clone().map(|index| pod(index, json!({}))).collect(),
        autoscalers: vec![("ns/web".to_owned(), Selector::parse("app=web").unwrap())],
        samples: vec![Ok(indexes.map(|index| sample(index, usage)).collect())],
        ..Observed::default()
    }
}

/// A first reconcile whose rescale succeeds.
fn reconcile(autoscaler: &HorizontalPodAutoscaler, observed: &Observed) -> Plan {
    let mut history = History::default();
    let mut plan = plan(autoscaler, Ok(observed), &mut history, at(0));
    plan.rescaled(Ok(()), &mut history);
    plan
}

fn conditions(plan: &Plan) -> String {
    let all = plan.status.conditions.iter().flatten();
    all.map(|it| format!("{}={}", it.reason.as_deref().unwrap(), it.status)).collect::<Vec<_>>().join(" ")
}

fn events(plan: &Plan) -> String {
    plan.events.iter().map(|event| event.reason).collect::<Vec<_>>().join(" ")
}

/// A `behavior` with the API's defaults, except for no scale-down window.
fn behavior(up: Value, down: Value) -> Value {
    let rules = |policies: Value| json!({"stabilizationWindowSeconds": 0, "policies": policies});
    let mut spec = json!({"behavior": {
        "scaleUp": rules(json!([policy("Pods", 4, 15), policy("Percent", 100, 15)])),
        "scaleDown": rules(json!([policy("Percent", 100, 15)]))}});
    merge(&mut spec, json!({"behavior": {"scaleUp": up, "scaleDown": down}}));
    spec
}

fn policy(type_: &str, value: i32, period: i32) -> Value {
    json!({"type": type_, "value": value, "periodSeconds": period})
}

/// The time, the replica count that the metric asks for, the resulting count, and a reason among the conditions.
type Step = (i64, i64, i32, &'static str);

#[test]
fn behavior_over_time() {
    let up = |rules| behavior(rules, json!({}));
    let down = |rules| behavior(json!({}), rules);
    let both = json!([policy("Pods", 4, 60), policy("Percent", 10, 60)]);
    let cases: [(&str, Value, i32, &[Step]); 14] = [
        (
            "without behavior, double or reach 4",
            json!({}),
            1,
            &[(0, 10, 4, "ScaleUpLimit"), (15, 10, 8, "ScaleUpLimit"), (30, 10, 10, "DesiredWithinRange")],
        ),
        (
            "without behavior, wait 5 minutes, also after a restart",
            json!({}),
            8,
            &[(0, 2, 8, "ScaleDownStabilized"), (200, 5, 8, ""), (300, 2, 5, ""), (500, 2, 2, "SucceededRescale")],
        ),
        ("default policies", up(json!({})), 1, &[(0, 50, 5, "ScaleUpLimit"), (5, 50, 5, ""), (15, 50, 10, "")]),
        ("the maximum", json!({"maxReplicas": 3}), 2, &[(0, 9, 3, "TooManyReplicas")]),
        ("the minimum", down(json!({})), 9, &[(0, 0, 1, "TooFewReplicas")]),
        (
            "the default window with behavior",
            down(json!({"stabilizationWindowSeconds": null})),
            4,
            &[(0, 1, 4, ""), (299, 1, 4, "ScaleDownStabilized"), (300, 1, 1, "")],
        ),
        (
            "a scale-up window takes the lowest recommendation",
            up(json!({"stabilizationWindowSeconds": 60})),
            2,
            &[(0, 6, 2, "ScaleUpStabilized"), (30, 4, 2, ""), (60, 6, 4, ""), (90, 6, 6, "")],
        ),
        (
            "Max takes the larger change",
            down(json!({"policies": both})),
            80,
            &[(0, 10, 72, "ScaleDownLimit"), (30, 10, 72, "ScaleDownLimit"), (60, 10, 64, "")],
        ),
        ("Min on the way down", down(json!({"policies": both, "selectPolicy": "Min"})), 80, &[(0, 10, 76, "")]),
        ("Min on the way up", up(json!({"policies": both, "selectPolicy": "Min"})), 3, &[(0, 50, 4, "")]),
        ("disabled scale-down", down(json!({"selectPolicy": "Disabled"})), 5, &[(0, 1, 5, "ScaleDownLimit")]),
        ("disabled scale-up", up(json!({"selectPolicy": "Disabled"})), 5, &[(0, 9, 5, "ScaleUpLimit")]),
        (
            "a period starts from the count before both kinds of change",
            up(json!({"policies": [policy("Pods", 1, 60)]})),
            10,
            &[(0, 4, 4, ""), (15, 20, 11, "ScaleUpLimit"), (30, 20, 11, "")],
        ),
        (
            "each direction has its tolerance",
            behavior(json!({"tolerance": "10m"}), json!({"tolerance": "0.5"})),
            50,
            &[(0, 26, 50, "ReadyForNewScale"), (15, 51, 51, ""), (30, 25, 25, "")],
        ),
    ];
    for (case, mut spec, mut replicas, steps) in cases {
        spec["metrics"] = json!([external_metric(average("1"))]);
        let (autoscaler, mut history) = (autoscaler(spec), History::default());
        for &(time, asked, expected, reason) in steps {
            let observed = Observed { samples: vec![Ok(vec![sample(0, asked * 1000)])], ..observed(replicas, 0) };
            let mut plan = plan(&autoscaler, Ok(&observed), &mut history, at(time));
            plan.rescaled(Ok(()), &mut history);
            replicas = plan.status.desired_replicas;
            assert_eq!(replicas, expected, "{case}, at {time} s");
            assert!(conditions(&plan).contains(reason), "{case}, at {time} s: {}", conditions(&plan));
        }
    }
}

#[test]
fn conditions_and_events() {
    let selecting = |selector: &str| Observed { selector: selector.to_owned(), ..observed(2, 100) };
    let beside = |selector: &str| {
        let mut observed = observed(2, 100);
        observed.autoscalers.push(("ns/other".to_owned(), Selector::parse(selector).unwrap()));
        observed
    };
    let second_fails = |usage| {
        let mut observed = observed(2, usage);
        observed.samples.push(Err("no adapter".to_owned()));
        observed
    };
    let (one, two) = (json!({}), json!({"metrics": [utilization("cpu", 50), pods_metric(average("1"))]}));
    let range = json!({"minReplicas": 3, "maxReplicas": 5});
    let steady = "ReadyForNewScale=True ValidMetricFound=True DesiredWithinRange=False";
    let scaled = "SucceededRescale=True ValidMetricFound=True DesiredWithinRange=False NotScaledToZero=False";
    let inactive = |reason: &str| format!("SucceededGetScale=True {reason}=False");
    let failed = |reason: &str| format!("{reason} FailedComputeMetricsReplicas");
    let rescaled = || "SuccessfulRescale".to_owned();
    for (spec, observed, desired, expected_conditions, expected_events) in [
        (&one, observed(2, 50), 2, steady.to_owned(), String::new()),
        (&one, observed(2, 100), 4, scaled.to_owned(), rescaled()),
        (&range, observed(0, 0), 0, inactive("ScalingDisabled"), String::new()),
        (&range, observed(1, 0), 3, "SucceededRescale=True NotScaledToZero=False".to_owned(), rescaled()),
        (&range, observed(9, 900), 5, "SucceededRescale=True NotScaledToZero=False".to_owned(), rescaled()),
        (&one, selecting(""), 0, inactive("InvalidSelector"), failed("SelectorRequired")),
        (&one, selecting("a in ("), 0, inactive("InvalidSelector"), failed("InvalidSelector")),
        (&one, beside("app"), 0, inactive("AmbiguousSelector"), failed("AmbiguousSelector")),
        (&one, beside("app=db"), 4, scaled.to_owned(), rescaled()),
        (&two, second_fails(100), 4, scaled.to_owned(), "FailedGetPodsMetric SuccessfulRescale".to_owned()),
        (&two, second_fails(50), 2, steady.to_owned(), "FailedGetPodsMetric".to_owned()),
        (&two, second_fails(10), 0, inactive("FailedGetPodsMetric"), failed("FailedGetPodsMetric")),
    ] {
        let plan = reconcile(&autoscaler(spec.clone()), &observed);
        let actual = (plan.status.desired_replicas, conditions(&plan), events(&plan));
        assert_eq!(actual, (desired, expected_conditions, expected_events));
    }
}

#[test]
fn the_highest_metric_wins_and_each_has_its_place_in_the_status() {
    let metrics = [utilization("cpu", 50), pods_metric(average("1")), utilization("memory", 50)];
    let mut observed = observed(1, 60);
    observed.samples.extend([Err("no adapter".to_owned()), Ok(vec![sample(0, (150 << 20) * 1000)])]);
    let plan = reconcile(&autoscaler(json!({"metrics": metrics})), &observed);
    let resource = |name: &str, percent: i32, average: &str| {
        json!({"type": "Resource",
            "resource": {"name": name, "current": {"averageUtilization": percent, "averageValue": average}}})
    };
    let expected = json!([resource("cpu", 60, "60m"), {"type": ""}, resource("memory", 150, "150Mi")]);
    assert_eq!(json!(plan.status.current_metrics), expected);
    assert_eq!((plan.status.current_replicas, plan.status.last_scale_time.unwrap().0), (Some(1), at(0)));
    assert_eq!(plan.events[0].message, "failed to get pods metric rps: no adapter");
    let expected = "New size: 3; reason: memory resource utilization (percentage of request) above target";
    assert_eq!(plan.events[1].message, expected);
}

#[test]
fn a_steady_autoscaler_keeps_its_status() {
    for observed in [observed(2, 50), observed(0, 0), Observed { samples: vec![Err("down".into())], ..observed(2, 0) }]
    {
        let mut autoscaler = autoscaler(json!({}));
        autoscaler.status = Some(reconcile(&autoscaler, &observed).status);
        assert_eq!(Some(plan(&autoscaler, Ok(&observed), &mut History::default(), at(15)).status), autoscaler.status);
    }
}

#[test]
fn failed_scale_requests_are_reported_and_use_no_allowance() {
    let (autoscaler, mut history) = (autoscaler(behavior(json!({}), json!({}))), History::default());
    let unread = plan(&autoscaler, Err("not found"), &mut history, at(0));
    assert_eq!((&*conditions(&unread), &*events(&unread)), ("FailedGetScale=False", "FailedGetScale"));

    let mut refused = plan(&autoscaler, Ok(&observed(1, 900)), &mut history, at(0));
    refused.rescaled(Err("forbidden".to_owned()), &mut history);
    assert!(conditions(&refused).starts_with("FailedUpdateScale=False"));
    assert_eq!((&*events(&refused), refused.status.last_scale_time), ("FailedRescale", None));
    assert_eq!(plan(&autoscaler, Ok(&observed(1, 900)), &mut history, at(1)).rescale.unwrap().to, 5);
}

#[test]
fn the_next_leader_dates_a_rescale_that_was_announced_and_made() {
    let mut autoscaler = autoscaler(json!({}));
    let steady = reconcile(&autoscaler, &observed(2, 50)).status;
    let first = plan(&autoscaler, Ok(&observed(2, 100)), &mut History::default(), at(0));
    assert_eq!(first.announcement().desired_replicas, 2);
    for (status, replicas, expected) in
        [(first.announcement(), 4, Some(at(9))), (first.announcement(), 2, None), (steady, 4, None)]
    {
        autoscaler.status = Some(status);
        let next = plan(&autoscaler, Ok(&observed(replicas, 50)), &mut History::default(), at(9));
        assert!(conditions(&next).starts_with("ReadyForNewScale=True"), "{}", conditions(&next));
        assert_eq!(next.status.last_scale_time.map(|time| time.0), expected, "{replicas}");
    }
}

#[test]
fn the_retry_of_a_refused_rescale_is_not_announced() {
    let (mut autoscaler, mut history) = (autoscaler(json!({})), History::default());
    for expected in [true, false] {
        let mut refused = plan(&autoscaler, Ok(&observed(2, 100)), &mut history, at(0));
        assert_eq!(needs_announcement(&autoscaler, refused.rescale.as_ref().unwrap()), expected);
        refused.rescaled(Err("forbidden".to_owned()), &mut history);
        autoscaler.status = Some(refused.status);
    }
}

#[test]
fn only_a_template_that_works_sleeps() {
    let metric = json!({"type": "Object", "object": {"metric": {"name": "cox_requests_in_flight"},
        "target": average("10"), "describedObject": {"apiVersion": "v1", "kind": "Service", "name": "web"}}});
    let mut spec = behavior(json!({}), json!({}));
    merge(&mut spec, json!({"minReplicas": 0, "metrics": [metric]}));
    let mut autoscaler = autoscaler(spec);
    let status = json!({"desiredReplicas": 0, "conditions": [{"type": "ScaledToZero", "status": "True"}]});
    autoscaler.status = serde_json::from_value(status).unwrap();
    for (replicas, template, expected) in [
        (0, Template::Works, 0),
        (0, Template::Untried, 1),
        (1, Template::Works, 0),
        (1, Template::Unproven, 1),
        (3, Template::Unproven, 1),
    ] {
        let observed = Observed { samples: vec![Ok(vec![sample(0, 0)])], template, ..observed(replicas, 0) };
        assert_eq!(reconcile(&autoscaler, &observed).status.desired_replicas, expected, "{replicas}, {template:?}");
    }
}

/// An autoscaler with these metrics and scale-up rules that has put its target to sleep, with the status that the last
/// release stores.
fn sleeping(metrics: Value, scale_up: Value) -> HorizontalPodAutoscaler {
    let mut spec = behavior(scale_up, json!({}));
    merge(&mut spec, json!({"minReplicas": 0, "metrics": metrics}));
    let asleep = json!({"type": "ScaledToZero", "status": "True", "reason": "ScaledToZero"});
    let status = serde_json::from_value(json!({"desiredReplicas": 0, "conditions": [asleep]})).unwrap();
    HorizontalPodAutoscaler { status, ..autoscaler(spec) }
}

/// A target with this many replicas, whose one metric has this value.
fn measured(replicas: i32, value: i64) -> Observed {
    Observed { samples: vec![Ok(vec![sample(0, value * 1000)])], ..observed(replicas, 0) }
}

#[test]
fn only_a_request_wakes_a_target_before_its_scale_up_window_has_passed() {
    let requests = |kind: &str| {
        let mut metric = object_metric("v1", kind, average("1"));
        metric["object"]["metric"]["name"] = json!("cox_requests_in_flight");
        metric
    };
    for (metric, window, expected) in [
        (external_metric(average("1")), 0, 3),
        (external_metric(average("1")), 60, 0),
        (requests("Service"), 60, 1),
        (requests("service"), 60, 1),
    ] {
        let autoscaler = sleeping(json!([metric]), json!({"stabilizationWindowSeconds": window}));
        let plan = reconcile(&autoscaler, &measured(0, 3));
        assert_eq!(plan.status.desired_replicas, expected, "{metric} {window}");
        assert_eq!(conditions(&plan).starts_with("NotScaledToZero=False"), expected > 0, "{metric} {window}");
    }
}

#[test]
fn the_status_and_its_conditions_name_the_generation() {
    let mut autoscaler = sleeping(json!([external_metric(average("1"))]), json!({}));
    for generation in [None, Some(1), Some(2)] {
        autoscaler.metadata.generation = generation;
        assert!(!is_observed(&autoscaler), "{generation:?}");
        let plan = reconcile(&autoscaler, &measured(0, 0));
        assert!(conditions(&plan).starts_with("ScaledToZero=True"), "{generation:?}");
        assert_eq!(plan.status.observed_generation, generation);
        assert!(plan.status.conditions.iter().flatten().all(|it| it.observed_generation == generation));
        autoscaler.status = Some(plan.status);
        assert!(is_observed(&autoscaler), "{generation:?}");
    }
}

#[test]
fn a_changed_behavior_limits_from_the_current_replicas() {
    let one_a_minute = behavior(json!({"policies": [policy("Pods", 1, 60)]}), json!({}));
    // Each step has its spec, the replicas that the metric asks for, and the result.
    for (mut replicas, steps) in
        [(1, [(json!({}), 4, 4), (one_a_minute.clone(), 9, 5)]), (20, [(one_a_minute, 2, 2), (json!({}), 30, 4)])]
    {
        let mut history = History::default();
        for ((mut spec, asked, expected), time) in steps.into_iter().zip(0..) {
            spec["metrics"] = json!([external_metric(average("1"))]);
            let mut plan = plan(&autoscaler(spec), Ok(&measured(replicas, asked)), &mut history, at(time));
            plan.rescaled(Ok(()), &mut history);
            replicas = plan.status.desired_replicas;
            assert_eq!(replicas, expected, "{asked}");
        }
    }
}

#[test]
fn of_metrics_that_all_ask_for_no_replica_the_last_is_named() {
    let autoscaler =
        sleeping(json!([object_metric("v1", "Service", value("1")), external_metric(value("1"))]), json!({}));
    let observed = Observed { samples: vec![Ok(vec![sample(0, 0)]); 2], ..observed(0, 0) };
    let conditions = reconcile(&autoscaler, &observed).status.conditions.unwrap();
    let active = conditions.into_iter().find(|condition| condition.type_ == "ScalingActive").unwrap();
    assert!(active.message.unwrap().ends_with("from external metric queue"));
}
