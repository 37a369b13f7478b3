//! Which certificates Ingresses and Gateways ask for by ACME, and the certificate for hosts that name no Secret.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::NamespacedName;

use super::annotations::SHARE;
use super::model::{Ingress, Tls};
use super::secrets::{Credential, SecretRef, Usage};
use super::{Objects, Planner, SecretUse};

const TLS_ACME: &str = "kubernetes.io/tls-acme";
/// cert-manager creates the certificates of an object that has one of these.
const ISSUERS: [&str; 2] = ["cert-manager.io/issuer", "cert-manager.io/cluster-issuer"];
/// Leaves room for the CA's reasons among those that are reported for one object.
const MAX_PROBLEMS: usize = 5;

/// Whether this module reads an annotation.
pub(super) fn is_relevant(name: &str) -> bool {
    name == TLS_ACME || ISSUERS.contains(&name)
}

/// Whether an object with these annotations asks us for certificates.
pub(super) fn asks(annotations: &[(String, String)]) -> bool {
    // The spellings that cert-manager accepts.
    let is_true = |value: &str| matches!(value, "true" | "True" | "TRUE" | "t" | "T" | "1");
    annotations.iter().any(|(name, value)| name == TLS_ACME && is_true(value))
        && !annotations.iter().any(|(name, _)| ISSUERS.contains(&name.as_str()))
}

/// An Ingress, Gateway or route that asks for certificates.
#[derive(Clone, Debug, PartialEq)]
pub struct Applicant {
    /// `Ingress`, `Gateway`, or the kind of a route.
    pub kind: &'static str,
    pub key: NamespacedName,
    pub uid: String,
    /// The Secrets that are requested for it.
    pub secrets: Vec<NamespacedName>,
    /// Why some of its names are not requested.
    pub problems: Vec<String>,
}

/// The result of [`Planner::certificate_requests`].
#[derive(Debug, Default)]
pub struct Requests {
    pub by_secret: BTreeMap<NamespacedName, acme::Request>,
    pub applicants: Vec<Applicant>,
}

/// An applicant, with the names that it wants in each Secret.
#[derive(Clone)]
pub(super) struct Application {
    applicant: Applicant,
    created: i64,
    is_tenant: bool,
    /// A Secret of the applicant's namespace, and a name for it.
    pub names: Vec<(String, String)>,
}

impl Application {
    pub fn new(kind: &'static str, key: &NamespacedName, uid: &str, created: i64) -> Self {
        let (key, uid) = (key.clone(), uid.to_owned());
        Self {
            applicant: Applicant { kind, key, uid, secrets: Vec::new(), problems: Vec::new() },
            created,
            is_tenant: false,
            names: Vec::new(),
        }
    }

    /// For a route on another namespace's Gateway.
    pub fn of_route(kind: &'static str, key: &NamespacedName, uid: &str, created: i64) -> Self {
        Self { is_tenant: true, ..Self::new(kind, key, uid, created) }
    }

    /// Notes why a name, or a part of the applicant, gets no certificate.
    pub fn refuse(&mut self, subject: &str, why: &str) {
        let problem = format!("cannot get a certificate for {subject}: {why}");
        if self.applicant.problems.len() < MAX_PROBLEMS && !self.applicant.problems.contains(&problem) {
            self.applicant.problems.push(problem);
        }
    }

    fn of_ingress(ingress: &Ingress) -> Self {
        let mut application = Self::new("Ingress", &ingress.key, &ingress.uid, ingress.created);
        let mut is_complete = !ingress.spec.tls.is_empty();
        for Tls { hosts, secret } in &ingress.spec.tls {
            let mut names: Vec<&str> = hosts.iter().map(String::as_str).collect();
            if names.is_empty() {
                names.extend(ingress.spec.rules.iter().map(|rule| &*rule.host).filter(|host| !host.is_empty()));
            }
            is_complete &= secret.is_some() && !names.is_empty();
            if let Some(secret) = secret {
                application.names.extend(names.into_iter().map(|name| (secret.clone(), name.to_owned())));
            }
        }
        if !is_complete {
            let why = format!("{TLS_ACME} needs hosts and a secretName in each entry of spec.tls");
            application.applicant.problems.push(format!("cannot get a certificate: {why}"));
        }
        application
    }
}

impl Planner {
    fn applications(&self) -> Vec<Application> {
        let ingresses = self.ingresses.values().filter(|it| it.canary.is_none() && asks(&it.ingress.spec.annotations));
        let of_ingresses = ingresses.map(|it| Application::of_ingress(&it.ingress));
        of_ingresses.chain(self.gateway_applications().iter().cloned()).collect()
    }

    /// What to order. A name that another namespace owns is left out.
    pub fn certificate_requests(&self) -> Requests {
        let (mut applications, mut requests) = (self.applications(), Requests::default());
        if applications.is_empty() {
            return requests;
        }
        self.with_ownership(&mut |ownership| {
            for mut application in applications.drain(..) {
                let namespace = &application.applicant.key.namespace.clone();
                for (secret, name) in &std::mem::take(&mut application.names) {
                    // A Gateway may name anything, and the name becomes part of a selector and of a URL.
                    if !api::names::dns1123_subdomain(secret).is_empty() {
                        application.refuse(name, &format!("{secret} is not a valid name for a Secret"));
                        continue;
                    }
                    let secret = NamespacedName::new(namespace, secret);
                    // The administrator has chosen the default certificate for all namespaces.
                    let is_default = self.default_certificate.as_ref().is_some_and(|default| default.key == secret);
                    let mut owner = ownership.other_owner(name, namespace).map(|owner| (owner, "it"));
                    if owner.is_none() && name.starts_with("*.") && !is_default {
                        owner = ownership.other_owner_below(name, namespace).map(|owner| (owner, "a host below it"));
                    }
                    if let Some((owner, what)) = owner {
                        let hint = format!("hint: that namespace can allow this with the annotation {SHARE}");
                        application.refuse(name, &format!("namespace {owner} claimed {what} first; {hint}"));
                        continue;
                    }
                    let request = requests.by_secret.entry(secret.clone()).or_default();
                    request.names.insert(name.to_ascii_lowercase());
                    request.created = request.created.max(application.created);
                    request.is_tenant |= application.is_tenant;
                    if !application.applicant.secrets.contains(&secret) {
                        application.applicant.secrets.push(secret);
                    }
                }
                requests.applicants.push(application.applicant);
            }
        });
        requests
    }

    /// Sets the key authorizations that nodes serve for HTTP-01.
    pub fn set_challenges(&mut self, responses: &[String]) {
        if *self.table.challenges != *responses {
            self.table.challenges = responses.into();
            self.is_table_changed = true;
        }
    }

    /// Sets the Secret for hosts that name none.
    pub fn set_default_certificate(&mut self, secret: Option<&NamespacedName>) {
        let new = secret.map(|key| SecretRef::new(&key.namespace, &key.name, Usage::Tls));
        if self.default_certificate == new {
            return;
        }
        // No Ingress has the empty key, which keeps the copy needed.
        let user = Arc::<NamespacedName>::default();
        if let Some(old) = std::mem::replace(&mut self.default_certificate, new.clone()) {
            if self.secrets.get_mut(&old.copy).is_some_and(|used| used.users.remove(&user) && used.users.is_empty()) {
                self.secrets.remove(&old.copy);
            }
            self.update.copies.insert(old.copy);
        }
        if let Some(reference) = new {
            self.update.copies.insert(reference.copy.clone());
            let entry = self.secrets.entry(reference.copy.clone());
            entry.or_insert(SecretUse { reference, users: Default::default() }).users.insert(user);
        }
    }

    /// Puts the current copy of the default certificate into the table.
    pub(super) fn finish_default_certificate(&mut self, objects: &dyn Objects) {
        let copy = self.default_certificate.as_ref().and_then(|secret| objects.credential(&secret.copy));
        let new = match copy.as_deref() {
            Some(Credential::Certificate(key)) => Some(Arc::clone(key)),
            _ => None,
        };
        self.is_table_changed |=
            new.as_ref().map(Arc::as_ptr) != self.table.default_certificate.as_ref().map(Arc::as_ptr);
        self.table.default_certificate = new;
    }
}
