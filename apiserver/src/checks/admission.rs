//! Checks of policies, bindings and webhook configurations that apply only to the API, not to static manifests.

use api::object::{at, str_at};
use api::{ErrorList, FieldError, Gvk, Gvr, Object, Path, meta};
use apiserver_admission::matching::is_review;
use apiserver_admission::static_manifests::{NAME_SUFFIX, reserved_name_message};
use apiserver_auth::{Attributes, Objects as _, UserInfo};
use json::Value;
use views::admissionregistration::v1::MutatingWebhookConfiguration;

use super::may;
use crate::pipeline::Call;

/// The group, version and resource of a policy's parameters; `*` stands for what is not known.
fn resource(call: &Call<'_>, kind: &Value) -> [String; 3] {
    let text = |key: &str| kind.get(key).and_then(Value::as_str).unwrap_or("");
    let Some((group, version)) = meta::split_api_version(text("apiVersion")) else {
        return ["*"; 3].map(str::to_owned);
    };
    let rows = call.server.rows.load();
    let row = rows.table.by_kind(&Gvk::new(group, version, text("kind")));
    let resource = row.map_or("*", |row| row.plural.as_str());
    [group, version, resource].map(str::to_owned)
}

/// The user as Go prints the type.
fn shown(user: &UserInfo) -> String {
    let extra = user.extra.iter().map(|(key, values)| format!("{key}:[{}]", values.join(" ")));
    let extra = extra.collect::<Vec<_>>().join(" ");
    format!("&{{{} {} [{}] map[{extra}]}}", user.name, user.uid, user.groups.join(" "))
}

pub fn check(call: &Call<'_>, new: &Object, old: Option<&Object>, errors: &mut ErrorList) {
    let name = api::object::name(new);
    if name.ends_with(NAME_SUFFIX) {
        let why = reserved_name_message();
        match old {
            None => errors.push(FieldError::invalid(&Path::new("metadata").child("name"), name, why)),
            // An earlier version stored it.
            Some(_) => call.warn([format!("metadata.name: {why}")]),
        }
    }
    if errors.is_empty() && !call.server.settings.admission.webhooks_see_reviews {
        call.warn(ineffective_rules(new));
    }
    authorize_params(call, new, old, errors);
}

/// A warning for each review that a webhook's rule names. A rule with a wildcard may not be meant for reviews.
fn ineffective_rules(configuration: &Object) -> Vec<String> {
    let mut warnings = Vec::new();
    for (i, webhook) in MutatingWebhookConfiguration::of_map(configuration).webhooks().iter().enumerate() {
        for (j, rule) in webhook.rules().iter().enumerate() {
            if rule.api_groups().iter().chain(rule.resources().iter()).any(|name| name == "*") {
                continue;
            }
            // Repeated groups would multiply the work.
            let groups = ["authentication.k8s.io", "authorization.k8s.io"].into_iter();
            for group in groups.filter(|group| rule.api_groups().iter().any(|listed| listed == *group)) {
                let reviews = rule.resources().iter().filter(|resource| is_review(group, resource));
                warnings.extend(reviews.map(|resource| {
                    format!(
                        "webhooks[{i}].rules[{j}]: {resource}.{group} is excluded from admission webhooks; this rule \
                         will have no effect"
                    )
                }));
            }
        }
    }
    warnings
}

/// A user who makes a policy read parameters must be allowed to read them.
fn authorize_params(call: &Call<'_>, new: &Object, old: Option<&Object>, errors: &mut ErrorList) {
    let is_free = !call.subresource.is_empty() || call.user.in_group(apiserver_auth::user::GROUP_MASTERS);
    if is_free || !errors.is_empty() {
        return;
    }
    let refused = match call.row.gvr.resource.as_str() {
        "validatingadmissionpolicies" | "mutatingadmissionpolicies" => {
            policy(call, new, old).map(|why| ("paramKind", why))
        }
        "validatingadmissionpolicybindings" => {
            binding(call, new, old, "validatingadmissionpolicies").map(|why| ("paramRef", why))
        }
        "mutatingadmissionpolicybindings" => {
            binding(call, new, old, "mutatingadmissionpolicies").map(|why| ("paramRef", why))
        }
        _ => None,
    };
    errors.extend(refused.map(|(key, why)| FieldError::forbidden(&Path::new("spec").child(key), why)));
}

/// What is set at a path, unless the stored object has the same.
fn changed<'a>(new: &'a Object, old: Option<&Object>, paths: &[&[&str]]) -> Option<&'a Value> {
    let value = at(new, paths[0]).filter(|value| !value.is_null())?;
    let is_same = old.is_some_and(|old| paths.iter().all(|path| at(old, path) == at(new, path)));
    (!is_same).then_some(value)
}

fn policy(call: &Call<'_>, new: &Object, old: Option<&Object>) -> Option<String> {
    let kind = changed(new, old, &[&["spec", "paramKind"]])?;
    let [group, version, resource] = resource(call, kind);
    let asked = Attributes {
        version: &version,
        name: "*",
        namespace: "*",
        ..Attributes::resource(call.user, "get", &group, &resource)
    };
    let text = |key: &str| kind.get(key).and_then(Value::as_str).unwrap_or("");
    (!may(call, &asked).is_allowed()).then(|| {
        format!(
            "user {} must have \"get\" permission on all objects of the referenced paramKind (kind={}, apiVersion={})",
            shown(call.user),
            text("kind"),
            text("apiVersion")
        )
    })
}

/// A binding's `paramRef`, if it or the policy's name has changed.
fn changed_reference<'a>(new: &'a Object, old: Option<&Object>) -> Option<&'a Value> {
    changed(new, old, &[&["spec", "paramRef"], &["spec", "policyName"]])
}

/// Whether [`check`] looks up a binding's policy.
pub fn reads_policy(call: &Call<'_>, new: &Object, old: Option<&Object>) -> bool {
    !call.user.in_group(apiserver_auth::user::GROUP_MASTERS) && changed_reference(new, old).is_some()
}

fn binding(call: &Call<'_>, new: &Object, old: Option<&Object>, policies: &str) -> Option<String> {
    let reference = changed_reference(new, old)?;
    let text = |key: &str| reference.get(key).and_then(Value::as_str).unwrap_or("");
    let name = str_at(new, &["spec", "policyName"]);
    let policy = call.server.get(&Gvr::new(&call.row.gvr.group, &call.row.gvr.version, policies), "", name);
    let kind = policy.as_ref().and_then(|policy| at(policy, &["spec", "paramKind"])).filter(|kind| !kind.is_null());
    let [group, version, resource] = kind.map_or_else(|| ["*"; 3].map(str::to_owned), |kind| resource(call, kind));
    let verb = if text("name").is_empty() { "list" } else { "get" };
    let asked = Attributes {
        version: &version,
        name: text("name"),
        namespace: text("namespace"),
        ..Attributes::resource(call.user, verb, &group, &resource)
    };
    if may(call, &asked).is_allowed() {
        return None;
    }
    let user = shown(call.user);
    let everything = format!(
        "to determine minimum required permissions and user {user} does not have \"{verb}\" permission for all groups, \
         versions and resources"
    );
    Some(match kind {
        _ if policy.is_none() => format!("unable to get policy {name} {everything}"),
        Some(kind) if resource == "*" => {
            let part = |key: &str| kind.get(key).and_then(Value::as_str).unwrap_or("");
            format!("unable to resolve paramKind &{{{} {}}} {everything}", part("apiVersion"), part("kind"))
        }
        // Upstream takes the one for the other in one of the two kinds.
        _ if policies.starts_with("mutating") => {
            format!("user {verb} does not have \"{user}\" permission on the object referenced by paramRef")
        }
        _ => format!("user {user} does not have \"{verb}\" permission on the object referenced by paramRef"),
    })
}
