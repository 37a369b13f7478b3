//! Validation of Jobs and CronJobs.

use json::Value;

use super::{indexes, job_status};
use crate::field::{ErrorList, FieldError, Path};
use crate::kinds::check::{IMMUTABLE, domain_path, immutable, internal, non_negative, one_of, optional_one_of};
use crate::kinds::json::{each_mut, get, int, is_true, list, object, object_mut, objects, same, text};
use crate::kinds::pod::validate as pod;
use crate::kinds::seen::Seen;
use crate::labels::Selector;
use crate::validate::labels;
use crate::{Object, names, object as meta};

/// Labels of a Job's Pods: its UID and its name, each in the old and in the new spelling.
const LABELS: [(&str, bool); 4] = [
    ("controller-uid", true),
    ("job-name", false),
    ("batch.kubernetes.io/controller-uid", true),
    ("batch.kubernetes.io/job-name", false),
];
/// Longest name of a CronJob: its Jobs' names have 11 more characters.
const CRON_NAME_MAX: usize = 52;
const MAX_PARALLELISM: i64 = 100_000;
const MAX_FAILED: i64 = 100_000;
/// Above this many completions, backoff by index allows less of other numbers.
const MANY_COMPLETIONS: i64 = 100_000;
const LIMIT_OF_MANY: i64 = 10_000;
const MANAGER_MAX: usize = 63;
const MAX_INDEXES: usize = 64 * 1024;

pub fn job(new: &Object, old: Option<&Object>, subresource: &str, errors: &mut ErrorList) {
    if let (Some(old), "status") = (old, subresource) {
        return job_status::check(new, old, errors);
    }
    let (empty, path) = (Object::new(), Path::new("spec"));
    let spec = object(new, "spec").unwrap_or(&empty);
    generated_selector(new, spec, old, errors);
    let stored = old.and_then(|old| object(old, "spec"));
    job_spec(spec, stored, &path, errors);
    selector(spec, &path, errors);
    if let Some(last) = int(spec, "completions").filter(|c| *c > 0 && text(spec, "completionMode") == "Indexed") {
        let host = format!("{}-{}", meta::name(new), last - 1);
        if !names::dns1123_label(&host).is_empty() {
            let detail = format!("will not able to create pod with invalid DNS label: {host}");
            errors.push(FieldError::invalid(&Path::new("metadata").child("name"), meta::name(new), detail));
        }
    }
    if let Some(old) = old {
        job_update(spec, old, &path, errors);
    }
}

/// The selector that the server makes must select this Job's Pods only.
fn generated_selector(job: &Object, spec: &Object, old: Option<&Object>, errors: &mut ErrorList) {
    if is_true(spec, "manualSelector") || get(spec, "selector").is_none() {
        return;
    }
    let labels_of = |job| meta::at(job, &["spec", "template", "metadata", "labels"]).and_then(Value::as_object);
    let labels = labels_of(job);
    // Jobs of old servers have the old labels only.
    let has_new = old.is_none_or(|old| {
        labels_of(old).is_some_and(|labels| LABELS[2..].iter().all(|(label, _)| labels.contains_key(*label)))
    });
    let mut expected = Object::new();
    for (label, is_uid) in &LABELS[..if has_new { 4 } else { 2 }] {
        let wanted = if *is_uid { meta::uid(job) } else { meta::name(job) };
        expected.insert((*label).to_owned(), wanted.into());
        let path = || Path::new("spec").child("template").child("metadata").child("labels").key(label);
        let detail = || format!("must be '{wanted}'");
        match labels.and_then(|labels| labels.get(*label)) {
            None => errors.push(FieldError::required(&path(), detail())),
            Some(value) if value != wanted => {
                errors.push(FieldError::invalid(&path(), labels.cloned().unwrap_or_default(), detail()));
            }
            Some(_) => {}
        }
    }
    let selector = get(spec, "selector");
    if Selector::from_label_selector(selector).is_ok_and(|selector| !selector.matches(&expected)) {
        let path = Path::new("spec").child("selector");
        errors.push(FieldError::invalid(&path, selector.cloned(), "`selector` not auto-generated"));
    }
}

fn selector(spec: &Object, path: &Path, errors: &mut ErrorList) {
    let path_ = path.child("selector");
    let value = get(spec, "selector");
    if value.is_none() {
        errors.push(FieldError::required(&path_, ""));
    }
    labels::selector(value, &path_, errors);
    if let Ok(selector) = Selector::from_label_selector(value) {
        let labels = object(spec, "template").and_then(|t| object(t, "metadata")).and_then(|m| object(m, "labels"));
        if !selector.matches(&labels) {
            let shown = labels.map_or(Value::Null, |labels| labels.clone().into());
            let path = path.child("template").child("metadata").child("labels");
            errors.push(FieldError::invalid(&path, shown, "`selector` does not match template `labels`"));
        }
    }
}

/// What may not change; while a Job is held back, where its Pods run and what they ask for may.
fn job_update(spec: &Object, old: &Object, path: &Path, errors: &mut ErrorList) {
    let (empty, job) = (Object::new(), old);
    let old = object(job, "spec").unwrap_or(&empty);
    if text(spec, "completionMode") != "Indexed" {
        immutable(spec, old, "completions", path, errors);
    } else if let Some(completions) = int(spec, "completions").filter(|_| !same(spec, old, "completions"))
        && int(spec, "parallelism") != Some(completions)
    {
        let detail = format!("can only be modified in tandem with {}", path.child("parallelism"));
        errors.push(FieldError::invalid(&path.child("completions"), completions, detail));
    }
    immutable(spec, old, "selector", path, errors);
    if is_held(job) {
        held_template(spec, old, path, errors);
    } else {
        immutable(spec, old, "template", path, errors);
    }
    for key in ["completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"] {
        let mut found = ErrorList::new();
        immutable(spec, old, key, path, &mut found);
        errors.extend(found.into_iter().map(|error| match object(spec, key) {
            Some(policy) => error.shown_as(policy_text(policy)),
            None => error,
        }));
    }
}

/// A policy as upstream shows it: with all fields of its rules.
fn policy_text(policy: &Object) -> String {
    const OF_SUCCESS: [&str; 2] = ["succeededIndexes", "succeededCount"];
    const OF_CODES: [&str; 3] = ["containerName", "operator", "values"];
    let rules = objects(policy, "rules").map(|(_, rule)| {
        if get(rule, "action").is_none() {
            return internal(rule, &OF_SUCCESS);
        }
        let codes = object(rule, "onExitCodes").map_or("null".to_owned(), |codes| internal(codes, &OF_CODES));
        let patterns: Vec<String> =
            objects(rule, "onPodConditions").map(|(_, pattern)| internal(pattern, &["type", "status"])).collect();
        let patterns = if patterns.is_empty() { "null".to_owned() } else { format!("[{}]", patterns.join(",")) };
        format!("{{\"Action\":{:?},\"OnExitCodes\":{codes},\"OnPodConditions\":{patterns}}}", text(rule, "action"))
    });
    let rules: Vec<String> = rules.collect();
    if get(policy, "rules").is_none() {
        "{\"Rules\":null}".to_owned()
    } else {
        format!("{{\"Rules\":[{}]}}", rules.join(","))
    }
}

/// Whether a Job is suspended, and no Pod of it runs.
fn is_held(job: &Object) -> bool {
    let status = object(job, "status");
    let is_suspended = |status| {
        objects(status, "conditions").any(|(_, c)| text(c, "type") == "Suspended" && text(c, "status") == "True")
    };
    object(job, "spec").is_some_and(|spec| is_true(spec, "suspend"))
        && status.is_none_or(|status| {
            (get(status, "startTime").is_none() || is_suspended(status)) && int(status, "active").unwrap_or(0) == 0
        })
}

fn held_template(spec: &Object, old: &Object, path: &Path, errors: &mut ErrorList) {
    let fixed = |spec: &Object| {
        let mut pod = meta::at(spec, &["template", "spec"]).and_then(Value::as_object).cloned().unwrap_or_default();
        for key in ["nodeSelector", "tolerations", "schedulingGates"] {
            pod.remove(key);
        }
        if let Some(affinity) = object_mut(&mut pod, "affinity") {
            affinity.remove("nodeAffinity");
            if affinity.is_empty() {
                pod.remove("affinity");
            }
        }
        for key in ["containers", "initContainers"] {
            each_mut(&mut pod, key, |container| {
                container.remove("resources");
            });
        }
        pod
    };
    if fixed(spec) != fixed(old) {
        let value = meta::at(spec, &["template", "spec"]).cloned().unwrap_or(Value::Null);
        errors.push(FieldError::invalid(&path.child("template").child("spec"), value, IMMUTABLE));
    }
}

fn job_spec(spec: &Object, stored: Option<&Object>, path: &Path, errors: &mut ErrorList) {
    for key in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ] {
        non_negative(spec, key, path, errors);
    }
    if get(spec, "maxFailedIndexes").is_some() && get(spec, "backoffLimitPerIndex").is_none() {
        let detail = "when maxFailedIndexes is specified";
        errors.push(FieldError::required(&path.child("backoffLimitPerIndex"), detail));
    }
    if let Some(manager) = get(spec, "managedBy").and_then(Value::as_str) {
        domain_path(manager, &path.child("managedBy"), errors);
        if manager.len() > MANAGER_MAX {
            errors.push(FieldError::too_long(&path.child("managedBy"), MANAGER_MAX));
        }
    }
    completion_mode(spec, path, errors);
    if let Some(policy) = object(spec, "podFailurePolicy") {
        failure_policy(spec, policy, &path.child("podFailurePolicy"), errors);
    }
    if let Some(policy) = object(spec, "successPolicy") {
        success_policy(spec, policy, &path.child("successPolicy"), errors);
    }
    if get(spec, "podReplacementPolicy").is_some() {
        let allowed: &[&str] = match get(spec, "podFailurePolicy") {
            Some(_) => &["Failed"],
            None => &["Failed", "TerminatingOrFailed"],
        };
        optional_one_of(spec, "podReplacementPolicy", allowed, path, errors);
    }
    let empty = Object::new();
    let template = object(spec, "template").unwrap_or(&empty);
    let old = stored.and_then(|stored| object(stored, "template"));
    pod::template(template, old, &path.child("template"), errors);
    restart_policy(spec, template, path, errors);
}

fn restart_policy(spec: &Object, template: &Object, path: &Path, errors: &mut ErrorList) {
    let policy = object(template, "spec").map_or("", |pod| text(pod, "restartPolicy"));
    let path = path.child("template").child("spec").child("restartPolicy");
    match policy {
        "" | "Always" => {
            errors.push(FieldError::required(&path, "valid values: \"OnFailure\", \"Never\""));
        }
        "OnFailure" if get(spec, "podFailurePolicy").is_some() => {
            let detail = "only \"Never\" is supported when podFailurePolicy is specified";
            errors.push(FieldError::invalid(&path, policy, detail));
        }
        "OnFailure" | "Never" => {}
        _ => errors.push(FieldError::not_supported(&path, policy, &["OnFailure", "Never"])),
    }
}

fn completion_mode(spec: &Object, path: &Path, errors: &mut ErrorList) {
    let number = |key: &str| int(spec, key);
    match get(spec, "completionMode").and_then(Value::as_str) {
        None | Some("NonIndexed") => {
            for key in ["backoffLimitPerIndex", "maxFailedIndexes"] {
                if let Some(value) = number(key) {
                    errors.push(FieldError::invalid(&path.child(key), value, "requires indexed completion mode"));
                }
            }
        }
        Some("Indexed") => {
            if number("completions").is_none() {
                let detail = "when completion mode is Indexed";
                errors.push(FieldError::required(&path.child("completions"), detail));
            }
            if let Some(value) = number("parallelism").filter(|p| *p > MAX_PARALLELISM) {
                let detail = format!("must be less than or equal to {MAX_PARALLELISM} when completion mode is Indexed");
                errors.push(FieldError::invalid(&path.child("parallelism"), value, detail));
            }
            let (failed, completions) = (number("maxFailedIndexes"), number("completions"));
            if let (Some(failed), Some(_)) = (failed, completions.filter(|c| failed.is_some_and(|f| f > *c))) {
                let detail = "must be less than or equal to completions";
                errors.push(FieldError::invalid(&path.child("maxFailedIndexes"), failed, detail));
            }
            many_completions(spec, path, errors);
        }
        Some(other) => {
            let path = path.child("completionMode");
            errors.push(FieldError::not_supported(&path, other, &["NonIndexed", "Indexed"]));
        }
    }
}

fn many_completions(spec: &Object, path: &Path, errors: &mut ErrorList) {
    let failed = int(spec, "maxFailedIndexes");
    if let Some(failed) = failed.filter(|failed| *failed > MAX_FAILED) {
        let detail = format!("must be less than or equal to {MAX_FAILED}");
        errors.push(FieldError::invalid(&path.child("maxFailedIndexes"), failed, detail));
    }
    let many = int(spec, "completions").is_some_and(|completions| completions > MANY_COMPLETIONS);
    if !many || get(spec, "backoffLimitPerIndex").is_none() {
        return;
    }
    if failed.is_none() {
        let detail = format!("must be specified when completions is above {MANY_COMPLETIONS}");
        errors.push(FieldError::required(&path.child("maxFailedIndexes"), detail));
    }
    for key in ["parallelism", "maxFailedIndexes"] {
        if let Some(number) = int(spec, key).filter(|number| *number > LIMIT_OF_MANY) {
            let detail = format!(
                "must be less than or equal to {LIMIT_OF_MANY} when completions are above {MANY_COMPLETIONS} and used \
                 with backoff limit per index"
            );
            errors.push(FieldError::invalid(&path.child(key), number, detail));
        }
    }
}

fn failure_policy(spec: &Object, policy: &Object, path: &Path, errors: &mut ErrorList) {
    const ACTIONS: [&str; 4] = ["Count", "FailIndex", "FailJob", "Ignore"];
    let path = path.child("rules");
    let count = list(policy, "rules").len();
    if count > 20 {
        errors.push(FieldError::too_many(&path, count, 20));
    }
    for (i, rule) in objects(policy, "rules") {
        let path = path.index(i);
        match text(rule, "action") {
            "" => {
                let detail = "valid values: [\"Count\" \"FailIndex\" \"FailJob\" \"Ignore\"]";
                errors.push(FieldError::required(&path.child("action"), detail));
            }
            "FailIndex" if get(spec, "backoffLimitPerIndex").is_none() => {
                let detail = "requires the backoffLimitPerIndex to be set";
                errors.push(FieldError::invalid(&path.child("action"), "FailIndex", detail));
            }
            action if !ACTIONS.contains(&action) => {
                errors.push(FieldError::not_supported(&path.child("action"), action, &ACTIONS));
            }
            _ => {}
        }
        let codes = object(rule, "onExitCodes");
        if let Some(codes) = codes {
            exit_codes(spec, codes, &path.child("onExitCodes"), errors);
        }
        let patterns = list(rule, "onPodConditions").len();
        if patterns > 20 {
            errors.push(FieldError::too_many(&path.child("onPodConditions"), patterns, 20));
        }
        for (j, pattern) in objects(rule, "onPodConditions") {
            let path = path.child("onPodConditions").index(j);
            let kind = text(pattern, "type");
            crate::kinds::check::messages(kind, &path.child("type"), names::qualified_name(kind), errors);
            one_of(pattern, "status", &["False", "True", "Unknown"], &path, errors);
        }
        let detail = match (codes.is_some(), list(rule, "onPodConditions").is_empty()) {
            (true, false) => "specifying both OnExitCodes and OnPodConditions is not supported",
            (false, true) => "specifying one of OnExitCodes and OnPodConditions is required",
            _ => continue,
        };
        errors.push(FieldError::invalid_without_value(&path, detail));
    }
}

fn exit_codes(spec: &Object, codes: &Object, path: &Path, errors: &mut ErrorList) {
    match text(codes, "operator") {
        "" => {
            errors.push(FieldError::required(&path.child("operator"), "valid values: [\"In\" \"NotIn\"]"));
        }
        "In" | "NotIn" => {}
        other => errors.push(FieldError::not_supported(&path.child("operator"), other, &["In", "NotIn"])),
    }
    let pod = object(spec, "template").and_then(|t| object(t, "spec"));
    let has = |name: &str| {
        let lists = ["containers", "initContainers"].into_iter();
        lists.flat_map(|key| pod.into_iter().flat_map(move |p| objects(p, key))).any(|(_, c)| text(c, "name") == name)
    };
    if let Some(name) = get(codes, "containerName").and_then(Value::as_str).filter(|name| !has(name)) {
        let detail = "must be one of the container or initContainer names in the pod template";
        errors.push(FieldError::invalid(&path.child("containerName"), name, detail));
    }
    let path = path.child("values");
    let values: Vec<i64> = list(codes, "values").iter().filter_map(Value::as_i64).collect();
    if values.is_empty() {
        let shown = get(codes, "values").cloned();
        errors.push(FieldError::invalid(&path, shown, "at least one value is required"));
    } else if values.len() > 255 {
        errors.push(FieldError::too_many(&path, values.len(), 255));
    }
    let mut seen = Seen::new();
    for (i, value) in values.iter().enumerate() {
        if *value == 0 && text(codes, "operator") == "In" {
            errors.push(FieldError::invalid(&path.index(i), 0, "must not be 0 for the In operator"));
        }
        if seen.contains(value) {
            errors.push(FieldError::duplicate(&path.index(i), *value));
        }
        seen.push(*value);
    }
    if !values.is_sorted() {
        errors.push(FieldError::invalid(&path, values, "must be ordered"));
    }
}

fn success_policy(spec: &Object, policy: &Object, path: &Path, errors: &mut ErrorList) {
    if text(spec, "completionMode") != "Indexed" {
        let error = FieldError::invalid(path, policy.clone(), "requires indexed completion mode");
        errors.push(error.shown_as(policy_text(policy)));
        return;
    }
    let path = path.child("rules");
    let count = list(policy, "rules").len();
    if count == 0 {
        let detail = "at least one rules must be specified when the successPolicy is specified";
        errors.push(FieldError::required(&path, detail));
    } else if count > 20 {
        errors.push(FieldError::too_many(&path, count, 20));
    }
    for (i, rule) in objects(policy, "rules") {
        let path = path.index(i);
        let succeeded = int(rule, "succeededCount");
        if succeeded.is_none() && get(rule, "succeededIndexes").is_none() {
            let detail = "at least one of succeededCount or succeededIndexes must be specified";
            errors.push(FieldError::required(&path, detail));
        }
        non_negative(rule, "succeededCount", &path, errors);
        // That there is no number of completions is said already.
        let Some(completions) = int(spec, "completions") else { continue };
        let listed = succeeded_indexes(rule, completions, &path.child("succeededIndexes"), errors);
        let bounds =
            [(Some(completions), "specified completions"), (listed, "indexes in the specified succeededIndexes field")];
        for (bound, what) in bounds.into_iter().filter_map(|(bound, what)| Some((bound?, what))) {
            if let Some(count) = succeeded.filter(|count| *count > bound) {
                let detail = format!("must be less than or equal to {bound} (the number of {what})");
                errors.push(FieldError::invalid(&path.child("succeededCount"), count, detail));
            }
        }
    }
}

/// How many indexes a rule lists, if it does.
fn succeeded_indexes(rule: &Object, completions: i64, path: &Path, errors: &mut ErrorList) -> Option<i64> {
    let listed = get(rule, "succeededIndexes").and_then(Value::as_str)?;
    if listed.len() > MAX_INDEXES {
        errors.push(FieldError::too_long(path, MAX_INDEXES));
    }
    match indexes::parse(listed, completions) {
        Ok(intervals) => Some(indexes::count(&intervals)),
        Err(why) => {
            errors.push(FieldError::invalid(path, listed, format!("error parsing succeededIndexes: {why}")));
            Some(0)
        }
    }
}

/// The spec of the Jobs that a CronJob makes.
fn job_of(spec: &Object) -> Option<&Object> {
    object(spec, "jobTemplate").and_then(|job| object(job, "spec"))
}

pub fn cron_job(new: &Object, old: Option<&Object>, subresource: &str, errors: &mut ErrorList) {
    if subresource == "status" {
        return;
    }
    let empty = Object::new();
    let spec = object(new, "spec").unwrap_or(&empty);
    let path = Path::new("spec");
    let schedule = text(spec, "schedule");
    if schedule.is_empty() {
        errors.push(FieldError::required(&path.child("schedule"), ""));
    } else {
        let mut wrong = |why: String| errors.push(FieldError::invalid(&path.child("schedule"), schedule, why));
        // Earlier releases stored `@every` with any duration. Such a CronJob must still accept other updates.
        let unchanged = old.and_then(|old| object(old, "spec")).is_some_and(|old| same(spec, old, "schedule"));
        if !unchanged && let Err(error) = crate::cron::Schedule::parse(schedule) {
            wrong(error.to_string());
        }
        // What was stored with a time zone in its schedule may stay so.
        let stored = old.and_then(|old| object(old, "spec")).is_some_and(|old| text(old, "schedule").contains("TZ"));
        if schedule.contains("TZ") && !stored {
            wrong("cannot use TZ or CRON_TZ in schedule, use timeZone field instead".to_owned());
        } else if schedule.contains("TZ") && get(spec, "timeZone").is_some() {
            wrong("cannot use both timeZone field and TZ or CRON_TZ in schedule".to_owned());
        }
    }
    non_negative(spec, "startingDeadlineSeconds", &path, errors);
    one_of(spec, "concurrencyPolicy", &["Allow", "Forbid", "Replace"], &path, errors);
    time_zone(spec, old, &path, errors);
    let job = job_of(spec).unwrap_or(&empty);
    let template = path.child("jobTemplate").child("spec");
    if is_true(job, "manualSelector") {
        errors.push(FieldError::not_supported(&template.child("manualSelector"), true, &["nil", "false"]));
    }
    if let Some(selector) = get(job, "selector") {
        let detail = "`selector` will be auto-generated";
        errors.push(FieldError::invalid(&template.child("selector"), selector.clone(), detail));
    }
    let stored = old.and_then(|old| object(old, "spec")).and_then(job_of);
    job_spec(job, stored, &template, errors);
    for key in ["successfulJobsHistoryLimit", "failedJobsHistoryLimit"] {
        non_negative(spec, key, &path, errors);
    }
    let name = meta::name(new);
    if old.is_none() && name.len() > CRON_NAME_MAX {
        let detail = format!("must be no more than {CRON_NAME_MAX} characters");
        errors.push(FieldError::invalid(&Path::new("metadata").child("name"), name, detail));
    }
}

fn time_zone(spec: &Object, old: Option<&Object>, path: &Path, errors: &mut ErrorList) {
    let Some(zone) = get(spec, "timeZone").and_then(Value::as_str) else { return };
    if old.and_then(|old| object(old, "spec")).is_some_and(|old| same(spec, old, "timeZone")) {
        return;
    }
    let is_part = |part: &str| {
        (1..=14).contains(&part.len())
            && !matches!(part, "." | "..")
            && !part.starts_with('-')
            && part.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-+".contains(&b))
    };
    let detail = if zone.is_empty() {
        "timeZone must be nil or non-empty string".to_owned()
    } else if zone.split('/').all(is_part) && zone.eq_ignore_ascii_case("local") {
        let detail = "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones";
        errors.push(FieldError::invalid(&path.child("timeZone"), zone, detail));
        // Go knows one spelling of it.
        if zone == "Local" {
            return;
        }
        format!("unknown time zone {zone}")
    } else if !zone.split('/').all(is_part) || !crate::time_zones::is_known(zone) {
        format!("unknown time zone {zone}")
    } else {
        return;
    };
    errors.push(FieldError::invalid(&path.child("timeZone"), zone, detail));
}
