//! Describes a HorizontalPodAutoscaler: its metrics, scaling behavior and conditions.

use json::Value;
use views::autoscaling::v2::{
    HPAScalingRules, HorizontalPodAutoscaler, MetricSpec, MetricStatus, MetricTarget, MetricValueStatus,
};

use super::Subject;
use super::parts::{head, labels_and_annotations};
use super::text::{Text, local_time};
use crate::error::Result;

const API_VERSION: &str = "autoscaling/v2";
const NIL: &str = "<nil>";
const UNKNOWN: &str = "<unknown>";

/// Writes the description. An object of another API version is fetched again as v2, which has all the fields.
pub(super) async fn describe(out: &mut Text, subject: &Subject<'_>) -> Result<()> {
    if views::Object::of(subject.object).api_version() == API_VERSION {
        write(out, subject.object);
    } else {
        let Subject { session, namespace, name, .. } = subject;
        let path = format!("/apis/{API_VERSION}/namespaces/{namespace}/horizontalpodautoscalers/{name}");
        write(out, &session.get(&path).await?);
    }
    Ok(())
}

fn write(out: &mut Text, object: &Value) {
    head(out, object);
    labels_and_annotations(out, object);
    let autoscaler = HorizontalPodAutoscaler::of(object);
    out.field(0, "CreationTimestamp", local_time(autoscaler.metadata().creation_timestamp()));
    let (spec, status) = (autoscaler.spec(), autoscaler.status());
    let kind = spec.scale_target_ref().kind();
    out.field(0, "Reference", format!("{kind}/{}", spec.scale_target_ref().name()));
    out.field(0, "Metrics", "( current / target )");
    // The status lists the metrics in the order of the spec.
    let mut statuses = status.current_metrics().iter();
    for spec in spec.metrics() {
        out.line(1, metric(spec, statuses.next().unwrap_or(MetricStatus::of(&Value::Null))));
    }
    out.field(0, "Min replicas", spec.min_replicas().map_or("<unset>".to_owned(), |count| count.to_string()));
    out.field(0, "Max replicas", spec.max_replicas().unwrap_or(0).to_string());
    if spec.behavior().is_set() {
        out.line(0, "Behavior:");
        scaling_rules(out, "Scale Up", spec.behavior().scale_up());
        scaling_rules(out, "Scale Down", spec.behavior().scale_down());
    }
    let (current, desired) = (status.current_replicas().unwrap_or(0), status.desired_replicas().unwrap_or(0));
    out.field(0, &format!("{kind} pods"), format!("{current} current / {desired} desired"));
    if !status.conditions().is_empty() {
        out.line(0, "Conditions:\n  Type\tStatus\tReason\tMessage\n  ----\t------\t------\t-------");
    }
    for condition in status.conditions() {
        let status = condition.status().map_or("", views::ConditionStatus::as_str);
        out.line(1, [condition.type_(), status, condition.reason(), condition.message()].join("\t"));
    }
}

/// The line of one metric: what is measured, then its current and target values.
fn metric(spec: MetricSpec<'_>, status: MetricStatus<'_>) -> String {
    match spec.type_() {
        "Resource" => {
            let source = spec.resource();
            let values = Values { current: status.resource().current(), target: source.target() };
            format!("resource {} on pods{}", source.name(), values.of_resource())
        }
        "ContainerResource" => {
            let source = spec.container_resource();
            let values = Values { current: status.container_resource().current(), target: source.target() };
            format!("resource {} of container {:?} on pods{}", source.name(), source.container(), values.of_resource())
        }
        "Pods" => {
            let values = Values { current: status.pods().current(), target: spec.pods().target() };
            format!("{:?} on pods:\t{}", spec.pods().metric().name(), values.average())
        }
        "Object" => {
            let (source, object) = (spec.object(), spec.object().described_object());
            let values = Values { current: status.object().current(), target: source.target() };
            let values = values.total_or_average(source.target().type_() == "AverageValue");
            format!("{:?} on {}/{} {values}", source.metric().name(), object.kind(), object.name())
        }
        "External" => {
            let source = spec.external();
            let values = Values { current: status.external().current(), target: source.target() };
            let is_average = !source.target().average_value().is_empty();
            format!("{:?} {}", source.metric().name(), values.total_or_average(is_average))
        }
        other => format!("<unknown metric type {other:?}>"),
    }
}

/// A metric's values. The methods format them as `current / target`.
struct Values<'a> {
    current: MetricValueStatus<'a>,
    target: MetricTarget<'a>,
}

impl Values<'_> {
    fn average(&self) -> String {
        format!("{} / {}", or(self.current.average_value(), UNKNOWN), or(self.target.average_value(), NIL))
    }

    fn total_or_average(&self, is_average: bool) -> String {
        if is_average {
            return format!("(target average value):\t{}", self.average());
        }
        format!("(target value):\t{} / {}", or(self.current.value(), UNKNOWN), or(self.target.value(), NIL))
    }

    fn of_resource(&self) -> String {
        if !self.target.average_value().is_empty() {
            return format!(":\t{}", self.average());
        }
        let average = or(self.current.average_value(), NIL);
        let current = self.current.average_utilization().map_or(UNKNOWN.to_owned(), |it| format!("{it}% ({average})"));
        let target = self.target.average_utilization().map_or("<auto>".to_owned(), |it| format!("{it}%"));
        format!("  (as a percentage of request):\t{current} / {target}")
    }
}

fn or<'a>(value: &'a str, placeholder: &'a str) -> &'a str {
    if value.is_empty() { placeholder } else { value }
}

fn scaling_rules(out: &mut Text, title: &str, rules: HPAScalingRules<'_>) {
    if !rules.is_set() {
        return;
    }
    out.line(1, format!("{title}:"));
    if let Some(seconds) = rules.stabilization_window_seconds() {
        out.line(2, format!("Stabilization Window: {seconds} seconds"));
    }
    if !rules.policies().is_empty() {
        out.line(2, format!("Select Policy: {}", or(rules.select_policy(), "Max")));
        out.line(2, "Policies:");
    }
    for policy in rules.policies() {
        let (value, period) = (policy.value().unwrap_or(0), policy.period_seconds().unwrap_or(0));
        out.line(3, format!("- Type: {}\tValue: {value}\tPeriod: {period} seconds", policy.type_()));
    }
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn current_values_match_the_type_of_the_target() {
        let current = json!({"current": {"averageUtilization": 40, "averageValue": "20m", "value": "7"}});
        for (ty, field, target, expected) in [
            ("Resource", "resource", json!({"averageUtilization": 50}), "40% (20m) / 50%"),
            ("ContainerResource", "containerResource", json!({"averageValue": "1"}), "20m / 1"),
            ("Pods", "pods", json!({"averageValue": "1"}), "20m / 1"),
            ("Object", "object", json!({"type": "Value", "value": "9"}), "7 / 9"),
            ("Object", "object", json!({"type": "AverageValue", "averageValue": "9"}), "20m / 9"),
            ("External", "external", json!({"value": "9"}), "7 / 9"),
        ] {
            let (mut spec, mut status) = (json!({"type": ty}), json!({}));
            spec[field] = json!({"target": target});
            status[field] = current.clone();
            let line = metric(MetricSpec::of(&spec), MetricStatus::of(&status));
            assert_eq!(line.rsplit('\t').next(), Some(expected), "{spec}");
        }
    }
}
