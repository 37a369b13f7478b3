//! Matching of a Job's Pod failure policy and success policy.

use k8s_openapi::api::batch::v1::{PodFailurePolicy, PodFailurePolicyRule, SuccessPolicy};
use views::ConditionStatus;

use super::indexes::Indexes;
use crate::pods::Pod;

/// What a Pod's failure means for its Job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Count,
    Ignore,
    FailIndex,
    /// With the message for the Job's condition.
    FailJob(String),
}

/// The action of the first rule that matches a failed Pod; [`Action::Count`] if none does.
pub fn on_failure(policy: Option<&PodFailurePolicy>, pod: &Pod) -> Action {
    let mut rules = policy.iter().flat_map(|policy| &policy.rules).enumerate();
    let action = rules.find_map(|(position, rule)| {
        let cause = matching_exit(rule, pod).or_else(|| matching_condition(rule, pod))?;
        match rule.action.as_str() {
            "Count" => Some(Action::Count),
            "Ignore" => Some(Action::Ignore),
            "FailIndex" => Some(Action::FailIndex),
            "FailJob" => Some(Action::FailJob(format!("{cause} matching FailJob rule at index {position}"))),
            _ => None,
        }
    });
    action.unwrap_or(Action::Count)
}

fn matching_exit(rule: &PodFailurePolicyRule, pod: &Pod) -> Option<String> {
    let codes = rule.on_exit_codes.as_ref()?;
    let exit = pod.job.as_ref()?.exits.iter().find(|exit| {
        codes.container_name.as_ref().is_none_or(|name| exit.container == name)
            && codes.values.contains(&exit.code) == (codes.operator == "In")
    })?;
    let (container, code) = (&exit.container, exit.code);
    Some(format!("Container {container} for pod {}/{} failed with exit code {code}", pod.namespace, pod.name))
}

fn matching_condition(rule: &PodFailurePolicyRule, pod: &Pod) -> Option<String> {
    let patterns = rule.on_pod_conditions.as_ref()?;
    let condition = pod.job.as_ref()?.conditions.iter().find(|condition| {
        patterns.iter().any(|pattern| {
            condition.type_ == pattern.type_
                && condition.status == pattern.status.as_deref().unwrap_or(ConditionStatus::True.as_str())
        })
    })?;
    Some(format!("Pod {}/{} has condition {}", pod.namespace, pod.name, condition.type_))
}

/// The position of the first success rule that the succeeded indexes satisfy.
pub fn success_rule(policy: &SuccessPolicy, completions: i32, succeeded: &Indexes) -> Option<usize> {
    policy.rules.iter().position(|rule| {
        let is_enough = |count: i32| rule.succeeded_count.is_some_and(|needed| count >= needed);
        let Some(text) = &rule.succeeded_indexes else { return is_enough(succeeded.count()) };
        let required = Indexes::parse(Some(text), completions);
        let common = required.count_common(succeeded);
        common > 0 && (common == required.count() || is_enough(common))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_first_matching_failure_rule_decides() {
        let exit = |name: &str, code: i32| json!({"name": name, "state": {"terminated": {"exitCode": code}}});
        let pod: Pod = from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "finalizers": [crate::job::pod::TRACKING_FINALIZER]},
            "status": {"phase": "Failed", "conditions": [{"type": "DisruptionTarget", "status": "True"}],
                "containerStatuses": [exit("ok", 0), exit("main", 3)], "initContainerStatuses": [exit("side", 4)]},
        }))
        .unwrap();
        let codes = |action: &str, container: Option<&str>, operator: &str, code: i32| {
            let codes = json!({"containerName": container, "operator": operator, "values": [code]});
            json!({"action": action, "onExitCodes": codes})
        };
        let disrupted = |action: &str, status: &str| {
            let patterns = json!([{"type": "DisruptionTarget", "status": status}]);
            json!({"action": action, "onPodConditions": patterns})
        };
        let fail = |message: &str| Action::FailJob(message.to_owned());
        let cases = [
            (json!([codes("Ignore", None, "In", 4)]), Action::Ignore),
            (json!([codes("Ignore", Some("main"), "In", 4)]), Action::Count),
            (json!([codes("Ignore", Some("ok"), "NotIn", 4)]), Action::Count),
            (json!([codes("FailIndex", Some("main"), "NotIn", 4)]), Action::FailIndex),
            (json!([codes("Count", None, "In", 3), disrupted("Ignore", "True")]), Action::Count),
            (
                json!([disrupted("Ignore", "False"), codes("FailJob", None, "In", 3)]),
                fail("Container main for pod n/p failed with exit code 3 matching FailJob rule at index 1"),
            ),
            (
                json!([disrupted("FailJob", "True")]),
                fail("Pod n/p has condition DisruptionTarget matching FailJob rule at index 0"),
            ),
        ];
        for (rules, expected) in cases {
            assert_eq!(on_failure(Some(&from_value(json!({"rules": rules})).unwrap()), &pod), expected, "{rules}");
        }
    }

    #[test]
    fn success_rules() {
        let cases = [
            (json!([{"succeededCount": 4}, {"succeededCount": 3}]), Some(1)),
            (json!([{"succeededIndexes": "0,2"}]), Some(0)),
            (json!([{"succeededIndexes": "0-2"}]), None),
            (json!([{"succeededIndexes": "0-2", "succeededCount": 2}]), Some(0)),
            (json!([{"succeededIndexes": "1,2,4", "succeededCount": 2}]), None),
            (json!([{"succeededIndexes": "7"}]), None),
        ];
        for (rules, expected) in cases {
            let policy = from_value(json!({"rules": rules})).unwrap();
            assert_eq!(success_rule(&policy, 5, &Indexes::parse(Some("0,2,3"), 5)), expected, "{rules}");
        }
    }
}
