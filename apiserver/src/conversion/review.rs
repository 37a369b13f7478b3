//! Writes a ConversionReview request and checks the response, with upstream's messages. Pure.

use std::fmt::Display;

use api::validate::labels;
use api::{ErrorList, Object, Path, object};
use json::Value;
use views::meta::v1::Status;

const GROUP: &str = "apiextensions.k8s.io";
const KIND: &str = "ConversionReview";

views::view! {
    struct ConversionReview<'a> {
        api_version: &'a str = "apiVersion",
        kind: &'a str,
        response: ConversionResponse<'a>,
    }

    struct ConversionResponse<'a> {
        uid: &'a str,
        result: Status<'a>,
    }
}

/// The `failure_type` label of the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureType {
    Call,
    MalformedResponse,
    PartialResponse,
    InvalidObject,
}

impl FailureType {
    pub fn label(self) -> &'static str {
        match self {
            Self::Call => "conversion_webhook_call_failure",
            Self::MalformedResponse => "conversion_webhook_malformed_response_failure",
            Self::PartialResponse => "conversion_webhook_partial_response_failure",
            Self::InvalidObject => "conversion_webhook_invalid_converted_object_failure",
        }
    }
}

#[derive(Debug)]
pub struct Failure {
    pub failure_type: FailureType,
    /// Follows "conversion webhook for KIND".
    pub text: String,
}

impl Failure {
    pub fn failed(failure_type: FailureType, cause: impl Display) -> Self {
        Self { failure_type, text: format!("failed: {cause}") }
    }
}

/// One request to a webhook.
pub struct Review<'a> {
    /// `v1` or `v1beta1`.
    pub version: &'a str,
    pub uid: &'a str,
    pub desired_api_version: &'a str,
    pub objects: &'a [Object],
}

impl Review<'_> {
    pub fn request(&self) -> Vec<u8> {
        let (version, uid, to) = (self.version, Value::from(self.uid), Value::from(self.desired_api_version));
        let mut body = format!(
            r#"{{"kind":"{KIND}","apiVersion":"{GROUP}/{version}","request":{{"uid":{uid},"desiredAPIVersion":{to},"#
        )
        .into_bytes();
        body.extend_from_slice(br#""objects":"#);
        json::to_writer(&mut body, self.objects).unwrap_or_else(|_| unreachable!("JSON values serialize"));
        // Upstream sends an empty response along, and webhooks that fill it in place crash without one.
        body.extend_from_slice(br#"},"response":{"uid":"","convertedObjects":null,"result":{"metadata":{}}}}"#);
        body
    }

    /// The converted objects of a response, in the request's order. Each has the original's metadata, except for its
    /// labels and annotations.
    pub fn converted(&self, body: &[u8]) -> Result<Vec<Object>, Failure> {
        let review: Value = json::from_slice(body)
            .map_err(|error| Failure::failed(FailureType::Call, format_args!("json parse error: {error}")))?;
        let returned = self.unwrap(review).map_err(|cause| Failure::failed(FailureType::MalformedResponse, cause))?;
        if returned.len() != self.objects.len() {
            let text = format!("returned {} objects, expected {}", returned.len(), self.objects.len());
            return Err(Failure { failure_type: FailureType::PartialResponse, text });
        }
        let invalid = |text| Failure { failure_type: FailureType::InvalidObject, text };
        let mut converted = Vec::with_capacity(returned.len());
        for (index, (original, returned)) in self.objects.iter().zip(returned).enumerate() {
            let Value::Object(mut object) = returned else {
                return Err(invalid(format!("returned invalid object at index {index}: it is not a JSON object")));
            };
            let at = if self.objects.len() > 1 { format!(" at index {index}") } else { String::new() };
            self.check_type(original, &object)
                .map_err(|cause| invalid(format!("returned invalid object at index {index}: {cause}")))?;
            check_identity(original, &object)
                .map_err(|cause| invalid(format!("returned invalid object{at}: {cause}")))?;
            restore_metadata(original, &mut object)
                .map_err(|cause| invalid(format!("returned invalid metadata{at}: {cause}")))?;
            converted.push(object);
        }
        Ok(converted)
    }

    fn unwrap(&self, mut review: Value) -> Result<Vec<Value>, String> {
        // Responses to v1beta1 were never required to have a type or a UID.
        let is_strict = self.version == "v1";
        let view = ConversionReview::of(&review);
        let (api_version, kind, response) = (view.api_version(), view.kind(), view.response());
        if is_strict && (api_version.split_once('/') != Some((GROUP, "v1")) || kind != KIND) {
            let slash = if api_version.contains('/') { "" } else { "/" };
            return Err(format!(
                "expected webhook response of {GROUP}/v1, Kind={KIND}, got {slash}{api_version}, Kind={kind}"
            ));
        }
        if !response.json().is_object() {
            return Err("no response provided".to_owned());
        }
        if is_strict && response.uid() != self.uid {
            return Err(format!("expected response.uid={:?}, got {:?}", self.uid, response.uid()));
        }
        match (response.result().status(), response.result().message()) {
            ("Success", _) => {}
            (status, "") => return Err(format!("response.result.status was '{status}', not 'Success'")),
            (_, message) => return Err(message.to_owned()),
        }
        // The objects are moved out, which a view cannot do.
        match review["response"].get_mut("convertedObjects").map(Value::take).unwrap_or_default() {
            Value::Array(objects) => Ok(objects),
            Value::Null => Ok(Vec::new()),
            _ => Err("response.convertedObjects is not a list".to_owned()),
        }
    }

    fn check_type(&self, original: &Object, converted: &Object) -> Result<(), String> {
        let (original, converted) = (views::Object::of_map(original), views::Object::of_map(converted));
        for (what, expected, received) in [
            ("groupVersion", self.desired_api_version, converted.api_version()),
            ("kind", original.kind(), converted.kind()),
        ] {
            if received != expected {
                return Err(format!("invalid {what} (expected {expected}, received {received})"));
            }
        }
        Ok(())
    }
}

fn check_identity(original: &Object, converted: &Object) -> Result<(), String> {
    let [old, new] = [original, converted].map(|object| views::Object::of_map(object).metadata());
    for (what, expected, received) in [
        ("name", old.name(), new.name()),
        ("namespace", old.namespace(), new.namespace()),
        ("UID", old.uid(), new.uid()),
    ] {
        if expected != received {
            return Err(format!("must have the same {what}: {expected} != {received}"));
        }
    }
    Ok(())
}

fn restore_metadata(original: &Object, converted: &mut Object) -> Result<(), String> {
    let mut returned = match converted.remove("metadata") {
        Some(Value::Object(metadata)) => metadata,
        Some(other) => return Err(format!("invalid metadata of type {} in converted object", go_type(&other))),
        None => return Err("missing metadata in converted object".to_owned()),
    };
    let mut metadata = object::metadata(original).cloned().unwrap_or_default();
    for field in ["labels", "annotations"] {
        let before = metadata.remove(field);
        let Some(after) = returned.remove(field).filter(|after| !after.is_null()) else { continue };
        if before.as_ref() != Some(&after) {
            check_map(field, &after)?;
        }
        if after.as_object().is_some_and(|map| !map.is_empty()) {
            metadata.insert(field, after);
        }
    }
    converted.insert("metadata", Value::Object(metadata));
    Ok(())
}

/// Validates labels or annotations.
fn check_map(field: &str, value: &Value) -> Result<(), String> {
    let not_a_map = || format!("invalid metadata.{field} of type {} in converted object", go_type(value));
    let map = value.as_object().ok_or_else(not_a_map)?;
    if let Some((key, value)) = map.iter().find(|(_, value)| !value.is_string()) {
        return Err(format!("metadata.{field}[{key}] must be a string, but is {} in converted object", go_type(value)));
    }
    let mut errors = ErrorList::new();
    let validate = if field == "labels" { labels::labels } else { labels::annotations };
    validate(Some(map), &Path::new("metadata").child(field), &mut errors);
    errors.first().map_or(Ok(()), |error| Err(error.to_string()))
}

fn go_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(_) if value.is_i64() => "int64",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}

/// Reads arbitrary bytes as the response to a request for one object.
pub fn fuzz(body: &[u8]) {
    let original = json::json!({"apiVersion": "example.com/v1", "kind": "Foo", "metadata": {"name": "a", "uid": "u"}});
    let objects = [original.as_object().cloned().unwrap_or_default()];
    for version in ["v1", "v1beta1"] {
        let review = Review { version, uid: "1", desired_api_version: "example.com/v2", objects: &objects };
        for converted in review.converted(body).unwrap_or_default() {
            assert_eq!((object::name(&converted), object::uid(&converted)), ("a", "u"));
            assert!(crate::storage::layout(&crate::storage::encode(&converted)).is_some());
        }
    }
}
