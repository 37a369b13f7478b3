//! AppAuthor: who creates or changes an App must have the rights that its controller will use for them.

use std::sync::Arc;

use api::{Gvr, Object, Status, object};
use apiserver_auth::rbac::escalation::{Write, check};
use apiserver_auth::{Attributes, Authorizer, Objects, Rbac};
use json::{Value, json};
use views::core::v1::SecretReference;

use crate::{Operation, Plugin, Request};

/// The API group of Apps.
pub const GROUP: &str = "delivery.coxswain.io";
const DEFAULT_ROLE: &str = "edit";

views::view! {
    /// The fields of an App that need rights.
    struct App<'a> {
        spec: AppSpec<'a>,
    }

    struct AppSpec<'a> {
        service_account_name: &'a str = "serviceAccountName",
        role: &'a str,
        checks: Checks<'a>,
        promotion: Promotion<'a>,
    }

    struct Promotion<'a> {
        /// That of the App whose images are promoted.
        namespace: &'a str,
    }

    struct Checks<'a> {
        load: &'a Value,
        drill: &'a Value,
    }
}

/// It cannot be disabled, because the right to create Apps would then be the right to act as any ServiceAccount.
pub struct AppAuthor {
    pub rbac: Arc<Rbac>,
    pub authorizer: Arc<dyn Authorizer>,
}

/// A right in the App's namespace, and the field that needs it.
struct Need<'a> {
    field: String,
    verb: &'static str,
    /// Of the core group, with its subresource after a slash.
    resource: &'static str,
    name: &'a str,
}

impl Plugin for AppAuthor {
    fn name(&self) -> &'static str {
        "AppAuthor"
    }

    fn handles(&self, operation: Operation, gvr: &Gvr, subresource: &str) -> bool {
        matches!(operation, Operation::Create | Operation::Update)
            && gvr.group == GROUP
            && gvr.resource == "apps"
            && subresource.is_empty()
    }

    fn validate(&self, request: &Request<'_>, objects: &dyn Objects) -> Result<(), Status> {
        let Some(app) = &request.object else { return Err(request.forbidden("the request has no App")) };
        let spec = guarded_spec(app);
        if request.old.is_some_and(|old| guarded_spec(old) == spec) {
            return Ok(());
        }
        let (fields, mut needs) = (AppSpec::of(&spec), Vec::new());
        match fields.service_account_name() {
            "" => self.check_default_account(request, fields, object::name(app), objects)?,
            name => needs.push(impersonate("spec.serviceAccountName", name)),
        }
        self.check_promotion(request, fields.promotion(), objects)?;
        add_secrets(&spec, "spec", &mut needs);
        let (load, drill) = (fields.checks().load(), fields.checks().drill());
        for (check, settings, verb, resource) in
            [("load", load, "get", "services/proxy"), ("drill", drill, "delete", "pods")]
        {
            if !settings.is_null() {
                needs.push(Need { field: format!("spec.checks.{check}"), verb, resource, name: "" });
            }
        }
        needs.iter().try_for_each(|need| self.require(request, need, objects))
    }
}

impl AppAuthor {
    /// The controller binds `spec.role` to the default ServiceAccount, so the author must be allowed to do that.
    fn check_default_account(
        &self,
        request: &Request<'_>,
        spec: AppSpec<'_>,
        app: &str,
        objects: &dyn Objects,
    ) -> Result<(), Status> {
        const RBAC: &str = "rbac.authorization.k8s.io";
        let role = Some(spec.role()).filter(|role| !role.is_empty()).unwrap_or(DEFAULT_ROLE);
        let (user, namespace) = (request.user, request.namespace);
        let bind = Attributes { namespace, name: role, ..Attributes::resource(user, "bind", RBAC, "clusterroles") };
        if self.authorizer.authorize(&bind, objects).is_allowed() {
            return Ok(());
        }
        let mut binding = Object::new();
        binding.insert("roleRef", json!({"apiGroup": RBAC, "kind": "ClusterRole", "name": role}));
        let write = Write { user, resource: "rolebindings", namespace, name: "", object: &binding, old: None };
        if check(&write, &self.rbac, &*self.authorizer, objects).is_err() {
            return Err(request.forbidden(&format!(
                "the App would get the ClusterRole {role:?} in namespace {namespace:?}, but user {:?} neither has all \
                 its rights nor may bind it; set spec.serviceAccountName to a ServiceAccount that you may impersonate",
                user.name
            )));
        }
        // The role has no rules until it has been aggregated, and the account may have further bindings.
        self.require(request, &impersonate("the default ServiceAccount", &format!("app-{app}")), objects)
    }

    /// The controller lets the App's namespace use the promoted images, so the author must be able to run them where
    /// they are. A promotion names its images by ID, so one that stays as it is gives nothing more to later authors.
    fn check_promotion(
        &self,
        request: &Request<'_>,
        promotion: Promotion<'_>,
        objects: &dyn Objects,
    ) -> Result<(), Status> {
        let (user, namespace) = (request.user, promotion.namespace());
        let is_unchanged =
            request.old.is_some_and(|old| App::of_map(old).spec().promotion().json() == promotion.json());
        if promotion.json().is_null() || is_unchanged || namespace == request.namespace {
            return Ok(());
        }
        let run = Attributes { namespace, ..Attributes::resource(user, "create", "", "pods") };
        if self.authorizer.authorize(&run, objects).is_allowed() {
            return Ok(());
        }
        Err(request.forbidden(&format!(
            "spec.promotion takes images from namespace {namespace:?}, and so needs the right to create pods there, \
             which user {:?} lacks",
            user.name
        )))
    }

    fn require(&self, request: &Request<'_>, need: &Need<'_>, objects: &dyn Objects) -> Result<(), Status> {
        let (resource, subresource) = need.resource.split_once('/').unwrap_or((need.resource, ""));
        let (user, namespace, name) = (request.user, request.namespace, need.name);
        let attributes =
            Attributes { namespace, name, subresource, ..Attributes::resource(user, need.verb, "", resource) };
        if self.authorizer.authorize(&attributes, objects).is_allowed() {
            return Ok(());
        }
        let name = if name.is_empty() { String::new() } else { format!(" {name:?}") };
        Err(request.forbidden(&format!(
            "{} needs the right to {} {}{name} in namespace {namespace:?}, which user {:?} lacks",
            need.field, need.verb, need.resource, user.name
        )))
    }
}

fn impersonate<'a>(field: &str, name: &'a str) -> Need<'a> {
    Need { field: field.to_owned(), verb: "impersonate", resource: "serviceaccounts", name }
}

/// The spec without `suspend`, which only pauses what its author has asked for.
fn guarded_spec(app: &Object) -> Value {
    let mut spec = App::of_map(app).spec().json().clone();
    if let Value::Object(fields) = &mut spec {
        fields.remove("suspend");
    }
    spec
}

/// Finds every `secretRef`, so that a new field is guarded from the start. A chart's values name nothing that the
/// controller reads.
fn add_secrets<'a>(value: &'a Value, path: &str, needs: &mut Vec<Need<'a>>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| add_secrets(item, path, needs)),
        Value::Object(fields) => {
            for (key, value) in fields.iter() {
                let field = format!("{path}.{key}");
                if field.ends_with(".secretRef") && !value.is_null() {
                    needs.push(Need {
                        field,
                        verb: "get",
                        resource: "secrets",
                        name: SecretReference::of(value).name(),
                    });
                } else if field != "spec.values" {
                    add_secrets(value, &field, needs);
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use apiserver_auth::objects::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES};
    use apiserver_auth::testing::Cluster;
    use apiserver_auth::{Decision, UserInfo};

    use super::*;
    use crate::testing::{Ask, may, refusal};

    const APPS: &str = "delivery.coxswain.io/apps";

    fn app(spec: Value) -> Value {
        json!({"metadata": {"name": "shop"}, "spec": spec})
    }

    fn refused(rights: &'static [&'static str], ask: Ask) -> String {
        refusal(&AppAuthor { rbac: Arc::default(), authorizer: may(rights) }, ask, &Cluster::default())
    }

    #[test]
    fn each_field_needs_its_right() {
        const RIGHTS: &[&str] = &["impersonate serviceaccounts ci", "get secrets own"];
        let secret = |name: &str| json!({"secretRef": {"name": name}});
        for (key, value, expected) in [
            ("secretRef", json!({"name": "own"}), ""),
            ("values", secret("other"), ""),
            ("serviceAccountName", json!("root"), "needs the right to impersonate serviceaccounts \"root\""),
            ("serviceAccountName", json!(""), "would get the ClusterRole \"edit\""),
            ("secretRef", json!({"name": "other"}), "spec.secretRef needs the right to get secrets \"other\""),
            ("push", secret("other"), "spec.push.secretRef needs"),
            ("decryption", secret("other"), "spec.decryption.secretRef needs"),
            ("webhook", secret("other"), "spec.webhook.secretRef needs"),
            ("commitStatus", secret("other"), "spec.commitStatus.secretRef needs"),
            ("checks", json!({"load": {}}), "spec.checks.load needs the right to get services/proxy in"),
            ("checks", json!({"drill": {}}), "spec.checks.drill needs the right to delete pods in"),
        ] {
            let mut spec = Object::new();
            spec.insert("serviceAccountName", json!("ci"));
            spec.insert(key, value);
            let message = refused(RIGHTS, Ask::create(APPS, app(Value::Object(spec))));
            assert!(message.contains(expected) && message.is_empty() == expected.is_empty(), "{key}: {message}");
        }
    }

    #[test]
    fn only_suspending_and_metadata_need_no_rights() {
        let old = || app(json!({"url": "a", "serviceAccountName": "ci"}));
        let suspended = app(json!({"url": "a", "serviceAccountName": "ci", "suspend": true}));
        assert_eq!(refused(&[], Ask::update(APPS, old(), old())), "");
        assert_eq!(refused(&[], Ask::update(APPS, suspended, old())), "");
        let moved = app(json!({"url": "b", "serviceAccountName": "ci"}));
        assert!(refused(&[], Ask::update(APPS, moved, old())).contains("impersonate"));
    }

    #[test]
    fn a_new_promotion_needs_a_right_in_its_sources_namespace() {
        struct InNamespaces(&'static [&'static str]);
        impl Authorizer for InNamespaces {
            fn authorize(&self, attributes: &Attributes<'_>, _: &dyn Objects) -> Decision {
                match self.0.contains(&attributes.namespace) {
                    true => Decision::Allow("test".into()),
                    false => Decision::NoOpinion(String::new()),
                }
            }
        }
        let plugin = AppAuthor { rbac: Arc::default(), authorizer: Arc::new(InNamespaces(&["ns", "staging"])) };
        let promoted = |namespace: &str, image: &str, path: &str| {
            app(json!({"path": path, "promotion": {"namespace": namespace, "images": [{"reference": image}]}}))
        };
        let old = || promoted("other", "a", "k8s");
        for (case, ask, is_refused) in [
            ("own namespace", Ask::create(APPS, promoted("ns", "a", "k8s")), false),
            ("rights in both", Ask::update(APPS, promoted("staging", "a", "k8s"), old()), false),
            ("a copied App", Ask::create(APPS, old()), true),
            ("no namespace", Ask::create(APPS, promoted("", "a", "k8s")), true),
            ("another image", Ask::update(APPS, promoted("other", "b", "k8s"), old()), true),
            ("another field", Ask::update(APPS, promoted("other", "a", "prod"), old()), false),
            ("removed", Ask::update(APPS, app(json!({})), old()), false),
        ] {
            let message = refusal(&plugin, ask, &Cluster::default());
            let expected = if is_refused { "needs the right to create pods there" } else { "" };
            assert!(message.contains(expected) && message.is_empty() != is_refused, "{case}: {message}");
        }
    }

    #[test]
    fn the_default_account_needs_its_roles_rights_or_bind() {
        let role = |name: &str, verbs: &[&str], resources: &[&str]| {
            let rule = json!({"apiGroups": [""], "verbs": verbs, "resources": resources});
            json!({"metadata": {"name": name}, "rules": [rule]})
        };
        let attempt = |held: &[&str], wanted: &str| {
            let binding = json!({
                "metadata": {"name": "jane"},
                "subjects": [{"kind": "User", "name": "jane"}],
                "roleRef": {"kind": "ClusterRole", "name": "held"},
            });
            let cluster = Cluster::default()
                .with(&CLUSTER_ROLES, role("edit", &["*"], &["pods", "serviceaccounts"]))
                .with(&CLUSTER_ROLES, json!({"metadata": {"name": "admin"}}))
                .with(&CLUSTER_ROLES, role("held", &["*"], held))
                .with(&CLUSTER_ROLE_BINDINGS, binding);
            let rbac = Arc::new(Rbac::new(&cluster));
            let ask = Ask::create(APPS, app(json!({"role": wanted}))).by(UserInfo::new("jane", &[]));
            refusal(&AppAuthor { authorizer: rbac.clone(), rbac }, ask, &cluster)
        };
        assert_eq!(attempt(&["pods", "serviceaccounts"], "edit"), "");
        assert!(attempt(&["serviceaccounts"], "edit").contains("neither has all its rights"));
        assert!(attempt(&["*"], "missing").contains("neither has all its rights"));
        assert!(attempt(&["pods"], "admin").contains("impersonate serviceaccounts \"app-shop\""), "not yet aggregated");
        assert_eq!(refused(&["bind clusterroles edit"], Ask::create(APPS, app(json!({})))), "");
    }
}
