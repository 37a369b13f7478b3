//! Fields that the server copies from others. When a manifest drops the source, `apply` must remove the copy too.

use json::Value;

/// Two names of one field. The server fills in each from the other.
const ACCOUNT_FIELDS: [&str; 2] = ["serviceAccountName", "serviceAccount"];
const POD_TEMPLATES: [&str; 3] = ["/spec/template/spec", "/spec/jobTemplate/spec/template/spec", "/template/spec"];

/// Adds deletions to the patch of a built-in kind, for the copies of what `original` states and `wanted` does not.
pub(super) fn remove(patch: &mut Value, original: &Value, wanted: &Value, current: &Value) {
    if wanted["kind"] == "Secret" {
        remove_secret_keys(patch, original, wanted, current);
    }
    for path in POD_TEMPLATES {
        let states_account = |object: &Value| {
            object.pointer(path).is_some_and(|spec| ACCOUNT_FIELDS.iter().any(|field| !spec[*field].is_null()))
        };
        if states_account(original)
            && !states_account(wanted)
            && let Some(Value::Object(spec)) = patch.pointer_mut(path)
        {
            for field in ACCOUNT_FIELDS {
                spec.insert(field, Value::Null);
            }
        }
    }
}

/// The keys of `stringData` are stored in `data`. A manifest with neither field removes none, as with kubectl: its
/// values may have been taken out only to keep them out of a repository.
fn remove_secret_keys(patch: &mut Value, original: &Value, wanted: &Value, current: &Value) {
    let stated: Vec<&Value> =
        [&wanted["stringData"], &wanted["data"]].into_iter().filter(|it| it.is_object()).collect();
    if stated.is_empty() || patch.get("data").is_some_and(|data| !data.is_object()) {
        return;
    }
    for key in original["stringData"].as_object().into_iter().flat_map(json::Map::keys).map(json::Key::as_str) {
        if stated.iter().all(|keys| keys.get(key).is_none()) && !current["data"][key].is_null() {
            patch["data"][key] = Value::Null;
        }
    }
}
