//! Reviews and saves an object that was edited as YAML.
//!
//! Only the fields that the user changed are written, so a controller's update of the status is no conflict.

use axum::extract::State;
use bytes::Bytes;
use client::error::has_code;
use http::{StatusCode, Uri};
use json::{Map, Value, json};
use views::Object;
use views::core::v1::Secret;

use crate::error::{Error, Json, Result};
use crate::request::{Params, parse_body};
use crate::resources::HIDDEN;
use crate::routes::Shared;

/// Each attempt fails only if the object is written between a read and a patch.
const MAX_ATTEMPTS: usize = 5;

views::view! {
    /// The body of the page's request.
    struct Texts<'a> {
        base: &'a str,
        edited: &'a str,
    }
}

/// `POST /api/edit`, with the texts `base`, as the editor loaded it, and `edited`.
///
/// Without `save` it is a dry run. That returns the object `before` and `after`, the `conflicts` that saving would
/// overwrite, and the changes that the server would ignore. To save exactly that, send `before` and `merged` back.
pub async fn run(State(dashboard): Shared, uri: Uri, body: Bytes) -> Result<Json> {
    let (params, body) = (Params::of(&uri), parse_body(&body)?);
    let body = Texts::of(&body);
    let (base, edited) = (parse(body.base())?, parse(body.edited())?);
    check_identity(&base, &edited)?;
    if params.get("resource") == "secrets" {
        check_revealed(&params, &edited)?;
    }
    let (path, is_saved) = (params.object()?, params.flag("save"));
    let dry_run = if is_saved { "" } else { "&dryRun=All" };
    let target = format!("{path}?fieldManager=cox-dashboard&fieldValidation=Strict{dry_run}");
    for _ in 0..MAX_ATTEMPTS {
        let stored = dashboard.objects().get(&path).await?;
        if Object::of(&stored).metadata().uid() != Object::of(&base).metadata().uid() {
            return Err(Error::replaced(params.get("name")));
        }
        let version = Object::of(&stored).metadata().resource_version().to_owned();
        let current = without_bookkeeping(stored);
        let Edit { patch, conflicts, changed } = Edit::of(&base, &edited, &current);
        if is_saved && !conflicts.is_empty() {
            let message = format!("{} changed since this review: go back and review again", conflicts.join(", "));
            return Err(Error::new(StatusCode::CONFLICT, message));
        }
        let guarded = api::patch::merge::apply(patch.clone(), &json!({"metadata": {"resourceVersion": version}}));
        let after = match dashboard.objects().merge_patch(&target, &guarded).await {
            Err(error) if has_code(&error, 409) => continue,
            result => without_bookkeeping(result?),
        };
        // A Secret's `stringData` is stored as `data`.
        let is_ignored = |field: &&Vec<String>| field[0] != "stringData" && at(&current, field) == at(&after, field);
        let ignored: Vec<String> = changed.iter().filter(is_ignored).map(|field| field.join(".")).collect();
        return Ok(Json(json!({
            "before": api::yaml::to_string(&current),
            "after": api::yaml::to_string(&after),
            "merged": api::yaml::to_string(&api::patch::merge::apply(current.clone(), &patch)),
            "conflicts": conflicts,
            "ignored": ignored,
        })));
    }
    Err(Error::new(StatusCode::CONFLICT, "the object is being changed continuously: try again"))
}

fn parse(yaml: &str) -> Result<Value> {
    let document = api::yaml::parse(yaml.as_bytes()).map_err(|error| Error::bad_request(error.to_string()))?;
    if let Some(duplicate) = document.duplicates.first() {
        return Err(Error::bad_request(format!("yaml: {duplicate}")));
    }
    if !Object::of(&document.value).metadata().json().is_object() {
        return Err(Error::bad_request("the text is not an object with metadata"));
    }
    Ok(without_bookkeeping(document.value))
}

/// Drops the fields that every write changes.
fn without_bookkeeping(mut object: Value) -> Value {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|name, _| !matches!(name.as_str(), "managedFields" | "resourceVersion" | "generation"));
    }
    object
}

fn check_identity(base: &Value, edited: &Value) -> Result<()> {
    let [base, edited] = [base, edited].map(Object::of).map(|object| {
        let metadata = object.metadata();
        [
            ("apiVersion", object.api_version()),
            ("kind", object.kind()),
            ("metadata.name", metadata.name()),
            ("metadata.namespace", metadata.namespace()),
            ("metadata.uid", metadata.uid()),
        ]
    });
    match base.into_iter().find(|field| !edited.contains(field)) {
        Some((field, _)) => Err(Error::bad_request(format!("{field} cannot be changed"))),
        None => Ok(()),
    }
}

/// The response has the Secret's values, and a mask must never replace one.
fn check_revealed(params: &Params, secret: &Value) -> Result<()> {
    let secret = Secret::of(secret);
    let maps = [secret.data(), secret.string_data(), secret.metadata().annotations()];
    let masked = maps.into_iter().flat_map(views::Map::iter).find(|(_, value)| *value == HIDDEN);
    match masked {
        Some((name, _)) => Err(Error::bad_request(format!("the value of {name} is the mask {HIDDEN}"))),
        None if params.flag("reveal") => Ok(()),
        None => Err(Error::bad_request("reveal the Secret's values to edit it")),
    }
}

fn at<'v>(object: &'v Value, field: &[String]) -> &'v Value {
    field.iter().fold(object, |value, name| &value[name.as_str()])
}

/// The user's changes, relative to the object as it is now. A list counts as one field.
#[derive(Default)]
struct Edit {
    /// A JSON merge patch.
    patch: Value,
    /// The fields that the patch sets or removes.
    changed: Vec<Vec<String>>,
    /// Those that somebody else has changed too.
    conflicts: Vec<String>,
}

impl Edit {
    fn of(base: &Value, edited: &Value, current: &Value) -> Self {
        let mut edit = Self::default();
        edit.patch = Value::Object(edit.compare(&[], [base, edited, current]));
        edit
    }

    fn compare(&mut self, parent: &[String], [base, edited, current]: [&Value; 3]) -> Map {
        let added = edited.as_object().into_iter().flat_map(Map::keys).filter(|name| base.get(name.as_str()).is_none());
        let mut patch = Map::new();
        for name in base.as_object().into_iter().flat_map(Map::keys).chain(added) {
            let name = name.as_str();
            let (base, edited, current) = (&base[name], &edited[name], &current[name]);
            if edited == base || edited == current {
                continue;
            }
            let field = [parent, &[name.to_owned()]].concat();
            if edited.is_object() && current.is_object() {
                let inner = self.compare(&field, [base, edited, current]);
                if !inner.is_empty() {
                    patch.insert(name, Value::Object(inner));
                }
                continue;
            }
            if current != base {
                self.conflicts.push(field.join("."));
            }
            self.changed.push(field);
            patch.insert(name, edited.clone());
        }
        patch
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_the_users_changes_are_written() {
        let base = json!({"spec": {"a": 1, "b": 1, "c": 1, "list": [1]}, "status": {"n": 1}});
        let edited = json!({"spec": {"a": 2, "b": 1, "list": [1, 2]}, "status": {"n": 1}, "new": {"x": 1}});
        let current = json!({"spec": {"a": 1, "b": 7, "c": 1, "list": [1]}, "status": {"n": 2}, "new": {"y": 1}});
        let edit = Edit::of(&base, &edited, &current);
        assert_eq!(edit.patch, json!({"spec": {"a": 2, "c": null, "list": [1, 2]}, "new": {"x": 1}}));
        assert_eq!(edit.conflicts, [""; 0]);
    }

    #[test]
    fn a_field_that_both_changed_differently_is_a_conflict() {
        let base = json!({"spec": {"a": 1, "same": 1, "gone": {"x": 1}, "removed": 1}});
        let edited = json!({"spec": {"a": 2, "same": 2, "gone": {"x": 2}}});
        let current = json!({"spec": {"a": 3, "same": 2, "removed": 2}});
        assert_eq!(Edit::of(&base, &edited, &current).conflicts, ["spec.a", "spec.gone", "spec.removed"]);
    }

    #[test]
    fn a_mask_is_never_saved() {
        let revealed = Params::parse("reveal=true");
        for secret in [
            json!({"data": {"a": HIDDEN}}),
            json!({"stringData": {"a": HIDDEN}}),
            json!({"metadata": {"annotations": {"a": HIDDEN}}}),
        ] {
            assert!(check_revealed(&revealed, &secret).is_err(), "{secret}");
        }
        assert!(check_revealed(&revealed, &json!({"data": {"a": "eA=="}})).is_ok());
        assert!(check_revealed(&Params::parse(""), &json!({"data": {"a": "eA=="}})).is_err());
    }

    #[test]
    fn a_text_that_is_not_the_same_object_is_refused() {
        for text in ["", "[1]", "metadata: 1", "metadata: {", "metadata: {a: 1, a: 2}", "metadata: {}\n---\nb: 1"] {
            assert!(parse(text).is_err(), "{text}");
        }
        let error = check_identity(&parse("metadata: {name: a}").unwrap(), &parse("metadata: {name: b}").unwrap());
        assert_eq!(error.unwrap_err().message, "metadata.name cannot be changed");
    }
}
