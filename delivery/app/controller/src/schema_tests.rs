//! Tests that the App's CRD has exactly the fields that the controller reads and writes.

#![allow(clippy::unwrap_used)]

use app::status::{Run, StepTime};
use app::{Failure, Fault, Right, Spec, Status, Step};
use json::{Value, json};
use views::Object;

use crate::conditions;
use crate::install::{NAME, objects};

fn assert_same_fields(path: &str, value: &Value, schema: &Value) {
    if let Some(item) = value.get(0) {
        return assert_same_fields(path, item, &schema["items"]);
    }
    let Some(properties) = schema["properties"].as_object() else {
        let is_map = schema["additionalProperties"].is_object();
        return assert_eq!(value.is_object(), is_map, "{path} has no properties");
    };
    let fields = value.as_object().unwrap();
    assert_eq!(Vec::from_iter(fields.keys()), Vec::from_iter(properties.keys()), "{path}");
    for (name, field) in fields.iter() {
        assert_same_fields(&format!("{path}.{name}"), field, &schema["properties"][name.as_str()]);
    }
}

#[test]
fn the_schema_has_exactly_the_fields_of_the_types() {
    let secret = json!({"secretRef": {"name": ""}});
    let spec = json!({
        "ref": {}, "secretRef": {"name": ""}, "chart": secret, "artifacts": [{}], "push": secret, "decryption": {},
        "webhook": {}, "commitStatus": {}, "checks": {"scan": {}, "load": {}, "drill": {}},
        "variables": {"A": ""}, "secretVariables": {}, "replicas": {"web": 1}, "hosts": [{}],
        "buildArgs": {"A": ""}, "buildSecrets": {}, "pull": {}, "promoteOnly": true,
        "promotion": {"images": [{"name": "", "reference": "", "id": "", "recipe": {}}]},
    });
    let spec: Spec = json::from_str(&spec.to_string()).unwrap();
    let failure = Failure::new(Step::Fetch, Fault::Revision, "");
    let failure = Some(Failure { missing_rights: vec![Right::default()], ..failure });
    let steps = vec![StepTime { step: Step::Fetch, milliseconds: None }];
    let run = Run {
        failure,
        steps,
        warnings: vec![String::new()],
        unchanged: true,
        promoted_from: Some(String::new()),
        ..Run::default()
    };
    let run = Run { canary: Some(String::new()), ..run };
    let promotion = Some(app::promotion::State { overrides: Some(String::new()), ..Default::default() });
    let mut status = Status { runs: vec![run], promotion, ..Status::default() };
    conditions::update(&mut status, &Default::default(), Default::default(), "");
    let definition = objects().unwrap().pop().unwrap();
    assert_eq!(Object::of(&definition).metadata().name(), NAME);
    let schema = &definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"];
    assert_same_fields("spec", &json::to_value(spec).unwrap(), &schema["spec"]);
    assert_same_fields("status", &json::to_value(status).unwrap(), &schema["status"]);
    let run = &schema["status"]["properties"]["runs"]["items"]["properties"];
    assert_eq!(run["warnings"]["maxItems"], json!(app::status::MAX_WARNINGS));
    assert_eq!(run["failure"]["properties"]["missingRights"]["maxItems"], json!(Right::MAX_LISTED));
}
