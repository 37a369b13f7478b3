//! Runs the cases of `cases.yaml`: each has a mistake, and a small edit that cures it.

#![allow(clippy::unwrap_used)]

use json::Value;

use crate::extract::name_of;
use crate::{Certainty, Context, Data, Mistake, Step, check, invalid};

struct Objects {
    all: Vec<Value>,
    is_complete: bool,
}

fn kind_of(object: &Value) -> &str {
    object["kind"].as_str().unwrap_or_default()
}

fn namespace_of(object: &Value) -> &str {
    let kind = kind_of(object);
    let is_global = kind.starts_with("Cluster") || kind.ends_with("Class");
    match is_global || matches!(kind, "Node" | "Namespace" | "PersistentVolume") {
        true => "",
        false => object["metadata"]["namespace"].as_str().unwrap_or("here"),
    }
}

impl Context for Objects {
    fn list(&self, kind: &str, namespace: &str) -> Vec<&Value> {
        self.all.iter().filter(|one| kind_of(one) == kind && namespace_of(one) == namespace).collect()
    }

    fn get(&self, kind: &str, namespace: &str, name: &str) -> Option<&Value> {
        self.list(kind, namespace).into_iter().find(|one| name_of(one) == name)
    }

    fn is_complete(&self, _: &str, _: &str) -> bool {
        self.is_complete
    }

    fn elsewhere(&self, kind: &str, namespace: &str, name: &str) -> Vec<&str> {
        let namesakes = self.all.iter().filter(|one| kind_of(one) == kind && name_of(one) == name);
        namesakes.map(namespace_of).filter(|other| *other != namespace).collect()
    }

    fn data(&self, kind: &str, namespace: &str, name: &str) -> Data<'_> {
        self.get(kind, namespace, name).map_or(Data::Unknown, Data::Known)
    }
}

impl Objects {
    fn mistakes(&self) -> Vec<Mistake> {
        self.all.iter().flat_map(|one| check(self, kind_of(one), namespace_of(one), one)).collect()
    }
}

fn parse(yaml: &str) -> Value {
    api::yaml::parse(yaml.as_bytes()).unwrap().value
}

/// Expands a case's shorthand: `container`, `pod` and `spec` are parts of a workload `app`. `Kind/name` is an object.
fn mistakes_of(yaml: &str) -> Vec<Mistake> {
    let case = parse(yaml);
    let mut all = Vec::new();
    if !case["container"].is_null() || !case["pod"].is_null() {
        let mut pod = case.get("pod").cloned().unwrap_or(parse("{}"));
        let mut container = parse("{name: c, image: app}");
        container.as_object_mut().unwrap().extend(case["container"].as_object().cloned().unwrap_or_default());
        let others = pod["containers"].as_array().cloned().unwrap_or_default();
        pod["containers"] = Value::Array([container].into_iter().chain(others).collect());
        let mut workload =
            parse("{kind: Deployment, metadata: {name: app}, spec: {template: {metadata: {labels: {app: shop}}}}}");
        workload["spec"]["template"]["spec"] = pod;
        workload["spec"]["replicas"] = case["replicas"].clone();
        workload["kind"] = case["kind"].as_str().unwrap_or("Deployment").into();
        workload["spec"].as_object_mut().unwrap().extend(case["spec"].as_object().cloned().unwrap_or_default());
        all.push(workload);
    }
    for (key, object) in case.as_object().unwrap() {
        let Some((kind, name)) = key.split_once('/') else { continue };
        let mut object = object.clone();
        let mut metadata = object.get("metadata").cloned().unwrap_or(parse("{}"));
        metadata["name"] = name.into();
        (object["kind"], object["metadata"]) = (kind.into(), metadata);
        all.push(object);
    }
    match case["invalid"].as_bool() {
        Some(true) => all.iter().flat_map(invalid).collect(),
        _ => Objects { all, is_complete: case["complete"].as_bool() == Some(true) }.mistakes(),
    }
}

/// The text with each `«wrong¦right»` replaced by one side.
fn variant(text: &str, side: usize) -> String {
    let choose = |(index, part)| if index % 2 == 0 { part } else { str::split(part, '¦').nth(side).unwrap() };
    text.split(['«', '»']).enumerate().map(choose).collect()
}

const CASES: &str = include_str!("cases.yaml");

#[test]
fn each_mistake_is_found_and_its_cure_is_accepted() {
    let mut failures = Vec::new();
    for case in CASES.split("\n--- # ").skip(1) {
        let (title, body) = case.split_once('\n').unwrap();
        let name = title.trim_end_matches('?');
        let certainty = if name == title { Certainty::Certain } else { Certainty::Possible };
        let (broken, cured) = (mistakes_of(&variant(body, 0)), mistakes_of(&variant(body, 1)));
        let is_found = broken.iter().any(|one| one.check == name && one.certainty == certainty && !one.path.is_empty());
        let is_cured = cured.iter().all(|one| one.check != name && one.certainty == Certainty::Possible);
        if !is_found || !is_cured || format!("{broken:?}").contains("hunter2") {
            failures.push(format!("{title}\n  broken: {broken:?}\n  cured: {cured:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn the_reference_lists_the_checks_that_have_cases() {
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/mistakes.md")).unwrap();
    let mut listed: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
    let mut tested: Vec<&str> =
        CASES.lines().filter_map(|line| line.strip_prefix("--- # ")?.split('?').next()).collect();
    listed.sort_unstable();
    tested.sort_unstable();
    tested.dedup();
    assert_eq!(listed, tested);
}

#[test]
fn a_mistake_has_its_path_and_container() {
    let found = mistakes_of("container: {resources: {limits: {memory: 512m}}}");
    let field = |name: &str| Step::Field(name.to_owned());
    let tail = [field("containers"), Step::Index(0), field("resources"), field("limits"), field("memory")];
    assert!(found[0].path.ends_with(&tail), "{found:?}");
    assert_eq!((found[0].container.as_deref(), found[0].fix.as_str()), (Some("c"), "write 512Mi"));
}

#[test]
fn a_label_without_quotes_is_not_reported_as_a_wrong_selector() {
    let found = mistakes_of(
        "Deployment/web: {spec: {template: {metadata: {labels: {version: 1}}, spec: {containers: [{name: c}]}}}}\n\
         Service/web: {spec: {selector: {version: 1}}}",
    );
    assert!(found.iter().all(|one| one.check != "selector-misses-pods"), "{found:?}");
}

#[test]
fn a_huge_object_gives_a_bounded_result() {
    let env: Vec<String> = (0..5000).map(|n| format!("{{name: V{n}, value: 'é$(V{})é'}}", n + 1)).collect();
    assert_eq!(mistakes_of(&format!("container: {{env: [{}]}}", env.join(","))).len(), 100);
}
