//! Describes a HorizontalPodAutoscaler: its metrics, scaling behavior and conditions.

use json::Value;

use super::Subject;
use super::parts::{head, labels_and_annotations};
use super::text::{Text, number, plain, time};
use crate::error::Result;
use crate::verbs::pods::{items, text};

const API_VERSION: &str = "autoscaling/v2";
const UNKNOWN: &str = "<unknown>";

/// Writes the description. An object of another API version is fetched again as v2, which has all the fields.
pub(super) async fn describe(out: &mut Text, subject: &Subject<'_>) -> Result<()> {
    if text(subject.object, "/apiVersion") == API_VERSION {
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
    out.field(0, "CreationTimestamp", time(object, "/metadata/creationTimestamp"));
    let kind = text(object, "/spec/scaleTargetRef/kind");
    out.field(0, "Reference", format!("{kind}/{}", text(object, "/spec/scaleTargetRef/name")));
    out.field(0, "Metrics", "( current / target )");
    // The status lists the metrics in the order of the spec.
    let mut statuses = items(object, "/status/currentMetrics");
    for spec in items(object, "/spec/metrics") {
        out.line(1, metric(spec, statuses.next().unwrap_or(&Value::Null)));
    }
    out.field(0, "Min replicas", object.pointer("/spec/minReplicas").map_or("<unset>".to_owned(), plain));
    out.field(0, "Max replicas", number(object, "/spec/maxReplicas").to_string());
    if let Some(behavior) = object.pointer("/spec/behavior") {
        out.line(0, "Behavior:");
        for (title, field) in [("Scale Up", "scaleUp"), ("Scale Down", "scaleDown")] {
            if let Some(rules) = behavior.get(field) {
                scaling_rules(out, title, rules);
            }
        }
    }
    let (current, desired) = (number(object, "/status/currentReplicas"), number(object, "/status/desiredReplicas"));
    out.field(0, &format!("{kind} pods"), format!("{current} current / {desired} desired"));
    let mut conditions = items(object, "/status/conditions").peekable();
    if conditions.peek().is_some() {
        out.line(0, "Conditions:\n  Type\tStatus\tReason\tMessage\n  ----\t------\t------\t-------");
    }
    for condition in conditions {
        out.line(1, ["/type", "/status", "/reason", "/message"].map(|field| text(condition, field)).join("\t"));
    }
}

/// The line of one metric: what is measured, then its current and target values.
fn metric(spec: &Value, status: &Value) -> String {
    let field = match text(spec, "/type") {
        "Resource" => "resource",
        "ContainerResource" => "containerResource",
        "Pods" => "pods",
        "Object" => "object",
        "External" => "external",
        other => return format!("<unknown metric type {other:?}>"),
    };
    let (source, status) = (&spec[field], &status[field]);
    let current = |key: &str| status["current"].get(key).map(plain);
    let target = |key: &str| source["target"].get(key).map(plain);
    let values = |key: &str| {
        format!("{} / {}", current(key).as_deref().unwrap_or(UNKNOWN), target(key).as_deref().unwrap_or("<nil>"))
    };
    let total_or_average = |is_average: bool| match is_average {
        true => format!("(target average value):\t{}", values("averageValue")),
        false => format!("(target value):\t{}", values("value")),
    };
    let name = text(source, "/metric/name");
    let subject = match field {
        "pods" => return format!("{name:?} on pods:\t{}", values("averageValue")),
        "external" => return format!("{name:?} {}", total_or_average(target("averageValue").is_some())),
        "object" => {
            let (kind, object) = (text(source, "/describedObject/kind"), text(source, "/describedObject/name"));
            let is_average = text(source, "/target/type") == "AverageValue";
            return format!("{name:?} on {kind}/{object} {}", total_or_average(is_average));
        }
        "resource" => format!("resource {} on pods", text(source, "/name")),
        _ => format!("resource {} of container {:?} on pods", text(source, "/name"), text(source, "/container")),
    };
    if target("averageValue").is_some() {
        return format!("{subject}:\t{}", values("averageValue"));
    }
    let average = current("averageValue").unwrap_or_else(|| "<nil>".to_owned());
    let current = current("averageUtilization").map_or(UNKNOWN.to_owned(), |percent| format!("{percent}% ({average})"));
    let target = target("averageUtilization").map_or("<auto>".to_owned(), |percent| format!("{percent}%"));
    format!("{subject}  (as a percentage of request):\t{current} / {target}")
}

fn scaling_rules(out: &mut Text, title: &str, rules: &Value) {
    out.line(1, format!("{title}:"));
    if let Some(seconds) = rules.get("stabilizationWindowSeconds") {
        out.line(2, format!("Stabilization Window: {seconds} seconds"));
    }
    let mut policies = items(rules, "/policies").peekable();
    if policies.peek().is_some() {
        out.line(2, format!("Select Policy: {}", rules["selectPolicy"].as_str().unwrap_or("Max")));
        out.line(2, "Policies:");
    }
    for policy in policies {
        let (value, period) = (number(policy, "/value"), number(policy, "/periodSeconds"));
        out.line(3, format!("- Type: {}\tValue: {value}\tPeriod: {period} seconds", text(policy, "/type")));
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
            assert_eq!(metric(&spec, &status).rsplit('\t').next(), Some(expected), "{spec}");
        }
    }
}
