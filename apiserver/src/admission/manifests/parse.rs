//! Turns the files of one directory into objects, with the API's defaults and validation and upstream's restrictions.

use std::collections::BTreeMap;

use api::codec::{self, FieldValidation};
use api::{ErrorList, Gvk, Object, Resource, Status, Table, object, validate, yaml};
use apiserver_admission::static_manifests::NAME_SUFFIX;
use json::Value;
use sha2::{Digest as _, Sha256};
use views::admissionregistration::v1::MutatingWebhookConfiguration;

use super::files::File;
use crate::admission::dynamic::Plugin;

const GROUP: &str = "admissionregistration.k8s.io";
const API_VERSION: &str = "admissionregistration.k8s.io/v1";
const MAX_OBJECTS: usize = 1000;

/// The kinds that a plugin's directory may hold.
fn kinds(plugin: Plugin) -> &'static [&'static str] {
    match plugin {
        Plugin::MutatingPolicy => &["MutatingAdmissionPolicy", "MutatingAdmissionPolicyBinding"],
        Plugin::MutatingWebhook => &["MutatingWebhookConfiguration"],
        Plugin::ValidatingPolicy => &["ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding"],
        Plugin::ValidatingWebhook => &["ValidatingWebhookConfiguration"],
    }
}

struct Parser<'f> {
    kinds: &'static [&'static str],
    /// All built-in kinds, since `--runtime-config` does not affect static manifests.
    table: Table,
    /// By kind and name.
    found: BTreeMap<(&'static str, String), Found<'f>>,
}

struct Found<'f> {
    file: &'f str,
    object: Object,
}

/// The objects of all files, sorted by kind and name.
///
/// # Errors
/// The first fault, with the name of its file.
pub fn objects(plugin: Plugin, files: &[File]) -> Result<Vec<Object>, String> {
    let mut parser = Parser { kinds: kinds(plugin), table: api::builtin(), found: BTreeMap::new() };
    for file in files {
        parser.add_file(file).map_err(|why| format!("{}: {why}", file.name))?;
    }
    for ((kind, name), Found { file, object }) in &parser.found {
        let Some(policy_kind) = kind.strip_suffix("Binding") else { continue };
        let policy = object::str_at(object, &["spec", "policyName"]);
        if !parser.found.keys().any(|(kind, name)| *kind == policy_kind && name == policy) {
            return Err(format!("{file}: {kind} {name:?}: the policy {policy:?} is not in this directory"));
        }
    }
    Ok(parser.found.into_values().map(|found| found.object).collect())
}

impl<'f> Parser<'f> {
    fn add_file(&mut self, file: &'f File) -> Result<(), String> {
        for document in yaml::parse_all(&file.content).map_err(|error| error.to_string())? {
            if let Some(duplicate) = document.duplicates.first() {
                return Err(duplicate.clone());
            }
            self.add_document(&file.name, document.value)?;
        }
        Ok(())
    }

    fn add_document(&mut self, file: &'f str, value: Value) -> Result<(), String> {
        let text = |key: &str| value.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
        let (api_version, kind) = (text("apiVersion"), text("kind"));
        if api_version.is_empty() || kind.is_empty() {
            return Err("a document has no apiVersion or no kind".to_owned());
        }
        if api_version == "v1" && kind == "List" {
            return items(value)?.into_iter().try_for_each(|item| self.add_document(file, item));
        }
        let item_kind = kind.strip_suffix("List").unwrap_or(&kind);
        let known = self.kinds.iter().copied().find(|known| api_version == API_VERSION && *known == item_kind);
        let Some(known) = known else {
            let expected = self.kinds.join(" or ");
            return Err(format!("{api_version} {kind} is not allowed here; expected {API_VERSION} {expected}"));
        };
        let values = if kind == known { vec![value] } else { items(value)? };
        values.into_iter().try_for_each(|value| self.add_object(file, known, value))
    }

    fn add_object(&mut self, file: &'f str, kind: &'static str, value: Value) -> Result<(), String> {
        if self.found.len() == MAX_OBJECTS {
            return Err(format!("the directory has more than {MAX_OBJECTS} objects"));
        }
        let resource = self.table.by_kind(&Gvk::new(GROUP, "v1", kind));
        let resource = resource.ok_or_else(|| format!("{kind} is not a built-in kind"))?;
        let object = decode(resource, value)?;
        let name = object::name(&object).to_owned();
        check_restrictions(&object).map_err(|why| format!("{kind} {name:?}: {why}"))?;
        match self.found.insert((kind, name.clone()), Found { file, object }) {
            Some(first) => Err(format!("{kind} {name:?} is already defined in {}", first.file)),
            None => Ok(()),
        }
    }
}

fn items(list: Value) -> Result<Vec<Value>, String> {
    let Value::Object(mut list) = list else { return Err("a list must be an object".to_owned()) };
    let items = list.remove("items");
    for field in ["apiVersion", "kind", "metadata"] {
        list.remove(field);
    }
    if let Some(unknown) = list.keys().next() {
        return Err(format!("unknown field {:?} in a list", unknown.as_str()));
    }
    match items {
        Some(Value::Array(items)) => Ok(items),
        None | Some(Value::Null) => Ok(Vec::new()),
        Some(_) => Err("items must be a list".to_owned()),
    }
}

/// Decodes strictly, and then defaults and validates as a create does.
fn decode(resource: &Resource, value: Value) -> Result<Object, String> {
    let gvk = resource.gvk();
    let decoded = codec::decode_value(value, &gvk, &resource.schema, FieldValidation::Strict);
    let mut object = decoded.map_err(|status| status.message)?.object;
    api::defaults::apply(&mut object, &resource.schema);
    if let Some(default) = resource.hooks.default {
        default(&mut object);
    }
    let mut errors = ErrorList::new();
    validate::meta::create(&object, resource.namespaced, api::kinds::name_rule(GROUP, &resource.kind), &mut errors);
    if let Some(check) = resource.hooks.validate {
        check(&object, None, "", &mut errors);
    }
    if errors.is_empty() { Ok(object) } else { Err(Status::invalid(&gvk, object::name(&object), &errors).message) }
}

/// A static object must be recognizable by its name, and must not depend on anything in the API.
fn check_restrictions(manifest: &Object) -> Result<(), String> {
    if !object::name(manifest).ends_with(NAME_SUFFIX) {
        return Err(format!("the name must end with {NAME_SUFFIX:?}"));
    }
    for field in ["paramKind", "paramRef"] {
        if object::at(manifest, &["spec", field]).is_some_and(|value| !value.is_null()) {
            return Err(format!("spec.{field} is not supported for static manifests"));
        }
    }
    for webhook in MutatingWebhookConfiguration::of_map(manifest).webhooks().iter() {
        if webhook.client_config().service().is_set() {
            return Err(format!(
                "webhook {:?}: clientConfig.service is not supported for static manifests; use clientConfig.url",
                webhook.name()
            ));
        }
    }
    Ok(())
}

/// A digest for comparing servers, which is empty for no objects. It ignores the layout of the files, and the
/// `clientConfig` of webhooks, because each server may call its own instance.
pub fn rules_digest(objects: &[Object]) -> String {
    if objects.is_empty() {
        return String::new();
    }
    let mut hasher = Sha256::new();
    for manifest in objects {
        let mut rules = manifest.clone();
        rules.insert("metadata", Value::from(object::name(manifest)));
        rules.remove("status");
        let webhooks = rules.get_mut("webhooks").and_then(Value::as_array_mut).into_iter().flatten();
        for webhook in webhooks.filter_map(Value::as_object_mut) {
            webhook.remove("clientConfig");
        }
        hasher.update(Value::Object(rules).to_string());
    }
    hex::encode(hasher.finalize())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const POLICY: &str = "\
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy, metadata: {name: p.static.k8s.io},
 spec: {validations: [{expression: 'true'}], matchConstraints: {resourceRules: [
   {operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [pods]}]}}}";
    const BINDING: &str = "\
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding,
 metadata: {name: p.static.k8s.io}, spec: {policyName: p.static.k8s.io, validationActions: [Deny]}}";
    const WEBHOOK: &str = "\
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: w.static.k8s.io},
 webhooks: [{name: w.example.com, sideEffects: None, admissionReviewVersions: [v1],
   clientConfig: {url: 'https://w.example.com'}}]}";

    /// Parses one file for each text, named `0.yaml`, `1.yaml` and so on.
    fn parse(plugin: Plugin, texts: &[&str]) -> Result<Vec<Object>, String> {
        let file = |(index, text): (usize, &&str)| File { name: format!("{index}.yaml"), content: (*text).into() };
        objects(plugin, &texts.iter().enumerate().map(file).collect::<Vec<_>>())
    }

    #[test]
    fn files_documents_and_lists_give_the_same_defaulted_objects() {
        let expected = parse(Plugin::ValidatingPolicy, &[POLICY, BINDING]).unwrap();
        assert_eq!(expected.len(), 2);
        assert_eq!(object::str_at(&expected[0], &["spec", "failurePolicy"]), "Fail");
        let item = POLICY.replace("apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy,", "");
        for text in [
            format!("# a comment\n---\n{BINDING}\n---\n---\n{POLICY}"),
            format!("{{apiVersion: v1, kind: List, items: [{POLICY}, {BINDING}]}}"),
            format!(
                "{{apiVersion: {API_VERSION}, kind: ValidatingAdmissionPolicyList, items: [{item}]}}\n---\n{BINDING}"
            ),
        ] {
            assert_eq!(parse(Plugin::ValidatingPolicy, &[text.as_str()]).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn a_fault_is_reported_with_its_file() {
        let param_kind = "spec: {paramKind: {apiVersion: v1, kind: ConfigMap}, ";
        let param_ref = "spec: {paramRef: {name: x, parameterNotFoundAction: Deny}, ";
        let other = POLICY.replace("p.static", "q.static");
        for (text, expected) in [
            ("{".to_owned(), "yaml: "),
            ("just text".to_owned(), "no apiVersion or no kind"),
            (WEBHOOK.to_owned(), "ValidatingWebhookConfiguration is not allowed here"),
            (other.replace("k8s.io/v1", "k8s.io/v1beta1"), "v1beta1 ValidatingAdmissionPolicy is not allowed here"),
            ("{apiVersion: v1, kind: List, item: []}".to_owned(), "unknown field \"item\""),
            ("{apiVersion: v1, kind: List, items: 1}".to_owned(), "items must be a list"),
            (other.replace("spec: {", "spec: {typo: 1, "), "unknown field \"spec.typo\""),
            (other.replace("spec: {", "spec: {validations: [], "), "key \"validations\" already set"),
            (other.replace("'true'", "'1 +'"), "spec.validations[0].expression"),
            (other.replace("metadata: {", "metadata: {namespace: x, "), "metadata.namespace"),
            (other.replace("q.static.k8s.io", "q"), "\"q\": the name must end with \".static.k8s.io\""),
            (POLICY.to_owned(), "is already defined in 0.yaml"),
            (other.replace("spec: {", param_kind), "spec.paramKind is not supported"),
            (BINDING.replace("spec: {", param_ref), "spec.paramRef is not supported"),
            (BINDING.replace("policyName: p", "policyName: q"), "\"q.static.k8s.io\" is not in this directory"),
        ] {
            let error = parse(Plugin::ValidatingPolicy, &[POLICY, text.as_str()]).unwrap_err();
            assert!(error.starts_with("1.yaml: ") && error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn webhooks_need_a_url_and_objects_are_limited() {
        let error = |text: String| parse(Plugin::ValidatingWebhook, &[text.as_str()]).unwrap_err();
        let service = WEBHOOK.replace("url: 'https://w.example.com'", "service: {namespace: a, name: b}");
        assert!(error(service).contains("clientConfig.service is not supported"));
        let many = (0..=MAX_OBJECTS).map(|index| WEBHOOK.replace("w.static", &format!("w{index}.static")));
        assert_eq!(error(many.collect::<Vec<_>>().join("\n---\n")), "0.yaml: the directory has more than 1000 objects");
    }

    #[test]
    fn the_digest_depends_on_rules_but_not_on_layout_or_addresses() {
        let digest = |text: &str| rules_digest(&parse(Plugin::ValidatingWebhook, &[text]).unwrap());
        assert_eq!(digest("# nothing"), "");
        assert_eq!(digest(&format!("# a comment\n{WEBHOOK}")), digest(WEBHOOK));
        assert_eq!(digest(&WEBHOOK.replace("https://w", "https://other")), digest(WEBHOOK));
        assert_ne!(digest(&WEBHOOK.replace("None,", "None, failurePolicy: Ignore,")), digest(WEBHOOK));
    }
}
