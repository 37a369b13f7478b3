//! Finds all the rights that an account lacks for a release, so that they can be granted at once.

use std::collections::{BTreeMap, BTreeSet};

use app::Right;
use futures::{FutureExt as _, StreamExt as _};
use json::{Value, json};
use views::apiextensions::v1::CustomResourceDefinition;
use views::authorization::v1::SelfSubjectAccessReview;
use views::rbac::v1::{ClusterRole, PolicyRule, RoleBinding};

use crate::Context;
use crate::error::{Error, Result};
use crate::objects::{Objects, defines, no_such_kind};
use crate::plan::Object;
use crate::progress::WORKLOADS;

const RBAC: &str = "rbac.authorization.k8s.io";
const REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
const MAX_REVIEWS: usize = 5000;
/// For a name, a group or a verb in a rule.
const MAX_TEXT: usize = 253;
const MAX_CONCURRENT: usize = 8;
/// How many rights a failure's message names. Its list and the log have the rest.
const MAX_NAMED: usize = 4;

/// Rights with one verb each, by when the lack of one shows.
#[derive(Default)]
struct Needs {
    in_dry_run: BTreeSet<Right>,
    /// Only once a part of the release is applied.
    in_rollout: BTreeSet<Right>,
    /// In a prune, a rollback or the report of a failure.
    later: BTreeSet<Right>,
}

/// Returns the result of the dry run of `all`, unless missing rights explain it or would fail the rollout.
pub async fn review<T>(cx: Context<'_>, objects: &Objects<'_>, all: &[&Object], dry_run: Result<T>) -> Result<T> {
    let refused = match &dry_run {
        Ok(_) => None,
        Err(Error { forbidden: Some(key), .. }) => Some(key),
        Err(_) => return dry_run,
    };
    // No right helps a release that cannot be applied anyway.
    for object in all.iter().filter(|object| refused.is_some() && !all.iter().any(|other| defines(other, object))) {
        if matches!(objects.cluster.resource(&object.key, &object.version).await, Ok(None)) {
            return Err(Error::revision(format!("cannot apply {}: {}", object.title, no_such_kind(object))));
        }
    }
    let (mut telling, mut every) = (BTreeSet::new(), BTreeSet::new());
    for object in all {
        let needs = needs(cx, objects, all, object).await;
        // Admission refuses with 403 too.
        match refused {
            Some(key) if **key == object.key => telling.extend(needs.in_dry_run.iter().cloned()),
            Some(_) => {}
            None => telling.extend(needs.in_rollout.iter().cloned()),
        }
        let room = MAX_REVIEWS.saturating_sub(every.len());
        every.extend([needs.in_dry_run, needs.in_rollout, needs.later].into_iter().flatten().take(room));
    }
    if missing(objects, telling).await.is_empty() {
        return dry_run;
    }
    let mut rights = merge(missing(objects, every).await);
    let mut names: Vec<String> = rights.iter().take(MAX_NAMED).map(Right::to_string).collect();
    names.extend((rights.len() > MAX_NAMED).then(|| format!("and {} more", rights.len() - MAX_NAMED)));
    rights.truncate(Right::MAX_LISTED);
    rights.iter().for_each(|right| cx.line(&format!("missing right: {right}")));
    let message = format!("the release is forbidden, and nothing was changed; missing rights: {}", names.join("; "));
    Err(Error { missing_rights: rights, ..Error::revision(message) })
}

async fn needs(cx: Context<'_>, objects: &Objects<'_>, all: &[&Object], object: &Object) -> Needs {
    let (key, mut needs) = (&object.key, Needs::default());
    let served = objects.cluster.resource(key, &object.version).await.ok().flatten();
    let defined =
        all.iter().find(|other| defines(other, object)).map(|it| CustomResourceDefinition::of(&it.body).spec());
    let (plural, is_namespaced) = match (&served, defined) {
        _ if objects.is_installed_elsewhere(object).await.unwrap_or(false) => return needs,
        (Some(resource), _) => (resource.api.plural.as_str(), resource.is_namespaced),
        (None, Some(spec)) => (spec.names().plural(), spec.scope() == "Namespaced"),
        (None, None) => return needs,
    };
    let namespace = if is_namespaced { key.namespace.as_str() } else { "" };
    let right = |verb: &str, group: &str, resource: &str, name: &str| {
        let [namespace, group, resource, name] = [namespace, group, resource, name].map(str::to_owned);
        Right { namespace, group, resource, name, verbs: vec![verb.to_owned()] }
    };
    // In a namespace that is not its own or part of its release, an App gets no right to other objects.
    let is_own =
        namespace == cx.id.namespace || all.iter().any(|it| it.is("", "Namespace") && it.key.name == namespace);
    let name = if is_own { "" } else { key.name.as_str() };
    let to_apply = if served.is_some() { &mut needs.in_dry_run } else { &mut needs.in_rollout };
    to_apply.extend(["get", "create", "patch"].map(|verb| right(verb, &key.group, plural, name)));
    needs.later.extend((!key.holds_data()).then(|| right("delete", &key.group, plural, name)));

    if key.rank() == 2 && WORKLOADS.contains(&&*key.kind) {
        needs.in_rollout.extend([right("list", &key.group, plural, ""), right("list", "", "pods", "")]);
        needs.later.extend([right("watch", &key.group, plural, ""), right("watch", "", "pods", "")]);
        needs.later.insert(right("get", "", "pods/log", ""));
        let versions = [("Deployment", "replicasets"), ("DaemonSet", "controllerrevisions")];
        for (_, resource) in versions.into_iter().filter(|(kind, _)| *kind == key.kind) {
            needs.later.extend(["list", "watch"].map(|verb| right(verb, "apps", resource, "")));
        }
    }
    // RBAC lets nobody hand out a right that they do not have.
    let is_aggregated = |role: &Object| ClusterRole::of(&role.body).aggregation_rule().is_set();
    if object.is(RBAC, "Role") || object.is(RBAC, "ClusterRole") {
        let escalate = right("escalate", RBAC, plural, &key.name);
        if is_aggregated(object) {
            needs.in_dry_run.insert(escalate);
        } else if is_denied(objects, &escalate).await {
            needs.in_dry_run.extend(rules(ClusterRole::of(&object.body), namespace).take(MAX_REVIEWS));
        }
    } else if object.is(RBAC, "RoleBinding") || object.is(RBAC, "ClusterRoleBinding") {
        let role = RoleBinding::of(&object.body).role_ref();
        if !all.iter().any(|it| it.is(RBAC, role.kind()) && it.key.name == role.name() && !is_aggregated(it)) {
            let roles = if role.kind() == "Role" { "roles" } else { "clusterroles" };
            needs.in_dry_run.insert(right("bind", RBAC, roles, role.name()));
        }
    }
    needs
}

/// What a Role or ClusterRole allows, with one verb in each right.
fn rules<'a>(role: ClusterRole<'a>, namespace: &'a str) -> impl Iterator<Item = Right> + 'a {
    // With these, each step of the loops below gives a small right, so the caller's limit bounds time and memory.
    let is_sane = |rule: &PolicyRule<'_>| {
        let lists =
            [rule.verbs(), rule.api_groups(), rule.resources(), rule.resource_names(), rule.non_resource_urls()];
        !rule.verbs().is_empty() && lists.into_iter().flatten().all(|text| text.len() <= MAX_TEXT)
    };
    role.rules().iter().filter(is_sane).flat_map(move |rule| {
        let names = move || rule.resource_names().iter().chain(rule.resource_names().is_empty().then_some(""));
        let resources = rule.api_groups().iter().flat_map(move |group| {
            rule.resources().iter().flat_map(move |resource| names().map(move |name| [group, resource, name]))
        });
        let paths = rule.non_resource_urls().iter().map(|path| ["", if path == "*" { "/*" } else { path }, ""]);
        resources.chain(paths).flat_map(move |[group, resource, name]| {
            rule.verbs().iter().map(move |verb| {
                let [namespace, group, resource, name] = [namespace, group, resource, name].map(str::to_owned);
                Right { namespace, group, resource, name, verbs: vec![verb.to_owned()] }
            })
        })
    })
}

async fn missing(objects: &Objects<'_>, rights: BTreeSet<Right>) -> Vec<Right> {
    let mut reviews = Vec::new();
    for right in rights.into_iter().take(MAX_REVIEWS) {
        reviews.push(async move { is_denied(objects, &right).await.then_some(right) }.boxed());
    }
    let results: Vec<Option<Right>> = futures::stream::iter(reviews).buffered(MAX_CONCURRENT).collect().await;
    results.into_iter().flatten().collect()
}

/// False also if the server does not respond, so that the dry run's own result stands.
async fn is_denied(objects: &Objects<'_>, right: &Right) -> bool {
    let (resource, subresource) = right.resource.split_once('/').unwrap_or((&right.resource, ""));
    let verb = right.verbs.first();
    let spec = if resource.is_empty() {
        json!({"nonResourceAttributes": {"verb": verb, "path": right.resource}})
    } else {
        json!({"resourceAttributes": {
            "verb": verb, "namespace": right.namespace, "group": right.group, "resource": resource,
            "subresource": subresource, "name": right.name,
        }})
    };
    let review: Option<Value> = objects.cluster.objects().create(REVIEWS, &json!({"spec": spec})).await.ok();
    review.is_some_and(|review| SelfSubjectAccessReview::of(&review).status().allowed() != Some(true))
}

/// Joins the verbs of rights that have the same subject.
fn merge(rights: Vec<Right>) -> Vec<Right> {
    let mut verbs: BTreeMap<Right, Vec<String>> = BTreeMap::new();
    for mut right in rights {
        let more = std::mem::take(&mut right.verbs);
        verbs.entry(right).or_default().extend(more);
    }
    verbs.into_iter().map(|(right, verbs)| Right { verbs, ..right }).collect()
}
