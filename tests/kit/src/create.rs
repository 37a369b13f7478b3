//! Creates new objects as `kubectl apply` does, without starting kubectl, which would first download and parse the
//! OpenAPI documents. Anything else, such as an update or a refusal, is left to kubectl.

use anyhow::{Result, anyhow};
use serde_json::Value;

use crate::Kubectl;
use crate::reader::Reader;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const QUERY: &str = "fieldManager=kubectl-client-side-apply&fieldValidation=Strict";

/// Returns what kubectl would print. After `None`, the caller applies the whole manifest with kubectl.
pub(crate) fn all(kubectl: &Kubectl, manifest: &str) -> Option<Result<String>> {
    // YAML parsers disagree on octal numbers.
    if manifest.split(": 0").skip(1).any(|rest| rest.starts_with(|next: char| next.is_ascii_digit())) {
        return None;
    }
    let objects: Vec<Value> = serde_saphyr::from_multiple(manifest).ok()?;
    let kinds = objects.iter().map(qualified_kind).collect::<Option<Vec<String>>>()?;
    let mut readers = Vec::new();
    for (object, kind) in objects.iter().zip(&kinds) {
        let mut words = vec![kind, object["metadata"]["name"].as_str()?];
        words.extend(object["metadata"]["namespace"].as_str().into_iter().flat_map(|namespace| ["-n", namespace]));
        let reader = Reader::new(kubectl, &words)?;
        // The only error is that of a missing object.
        reader.get()?.err()?;
        readers.push(reader);
    }
    let mut output = String::new();
    for ((object, kind), reader) in objects.iter().zip(&kinds).zip(readers) {
        let name = format!("{kind}/{}", object["metadata"]["name"].as_str()?);
        match reader.create(&with_last_applied(object.clone(), reader.namespace())?, QUERY) {
            Some((201, _)) => output += &format!("{name} created\n"),
            Some((400..500, _)) => return None,
            // kubectl would retry these.
            Some((_, status)) if !status["details"]["retryAfterSeconds"].is_null() => return None,
            // A second attempt would hide a fault of the server.
            Some((code, status)) => {
                return Some(Err(anyhow!("create {name}: {code} {}", status["message"].as_str().unwrap_or_default())));
            }
            None => return Some(Err(anyhow!("create {name}: no response"))),
        }
    }
    (!output.is_empty()).then_some(Ok(output))
}

/// Such as `pod` or `deployment.apps`.
fn qualified_kind(object: &Value) -> Option<String> {
    let kind = object["kind"].as_str()?.to_lowercase();
    Some(match object["apiVersion"].as_str()?.split_once('/') {
        Some((group, _)) => format!("{kind}.{group}"),
        None => kind,
    })
}

fn with_last_applied(mut object: Value, namespace: Option<&str>) -> Option<Value> {
    let metadata = object["metadata"].as_object_mut()?;
    metadata.remove("namespace");
    metadata.extend(namespace.map(|namespace| ("namespace".to_owned(), namespace.into())));
    metadata.entry("annotations").or_insert(Value::Object(Default::default())).as_object_mut()?.remove(LAST_APPLIED);
    object.sort_all_objects();
    // Go's encoder escapes these characters, and a later `kubectl apply` compares the text.
    let text = format!("{object}\n").replace('&', r"\u0026").replace('<', r"\u003c").replace('>', r"\u003e");
    object["metadata"]["annotations"][LAST_APPLIED] = text.into();
    Some(object)
}
