//! Mutating and validating admission webhooks. Configurations are compiled when the watch cache reports a change.

mod dispatch;
mod essential;
mod health;
mod hook;
mod invocation;
pub mod review;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use api::{Gvr, Object, Resource, object};
use apiserver_admission::{Config, Operation, Pass};
use apiserver_webhook::Kubeconfig;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use views::admissionregistration::v1::MutatingWebhookConfiguration;

use self::hook::{Configuration, Hook};
use crate::cache::Observer;

/// The webhooks in force.
pub struct Webhooks {
    mutating: Registry,
    validating: Registry,
}

#[derive(Default)]
struct Registry {
    by_configuration: Mutex<BTreeMap<String, Vec<Arc<Hook>>>>,
    /// In the order of calling: by configuration name, then as listed.
    hooks: ArcSwap<Vec<Arc<Hook>>>,
    /// Client credentials by webhook host.
    credentials: Option<Kubeconfig>,
}

impl Webhooks {
    pub fn new(config: &Config) -> Result<Self, apiserver_webhook::Error> {
        let registry = |kubeconfig: Option<&Path>| {
            let credentials = kubeconfig.map(Kubeconfig::load).transpose()?;
            Ok(Registry { credentials, ..Registry::default() })
        };
        Ok(Self {
            mutating: registry(config.mutating_kubeconfig.as_deref())?,
            validating: registry(config.validating_kubeconfig.as_deref())?,
        })
    }

    fn registry(&self, pass: Pass) -> &Registry {
        if pass == Pass::Admit { &self.mutating } else { &self.validating }
    }

    /// False if no webhook can match such a request. Does not allocate.
    pub fn may_match(&self, pass: Pass, operation: Operation, gvr: &Gvr, subresource: &str) -> bool {
        self.registry(pass).hooks.load().iter().any(|hook| hook.criteria.may_match(operation, gvr, subresource))
    }
}

fn pass_of(resource: &Resource) -> Option<Pass> {
    match (resource.group.as_str(), resource.plural.as_str()) {
        ("admissionregistration.k8s.io", "mutatingwebhookconfigurations") => Some(Pass::Admit),
        ("admissionregistration.k8s.io", "validatingwebhookconfigurations") => Some(Pass::Validate),
        _ => None,
    }
}

impl Observer for Webhooks {
    fn wants(&self, resource: &Resource) -> bool {
        pass_of(resource).is_some()
    }

    fn changed(&self, resource: &Resource, _: &str, name: &str, object: Option<&Object>) {
        let Some(pass) = pass_of(resource) else { return };
        let registry = self.registry(pass);
        let mut all = registry.by_configuration.lock();
        let before = all.remove(name).unwrap_or_default();
        if let Some(object) = object {
            let configuration = Configuration { pass, name: name.to_owned(), uid: object::uid(object).to_owned() };
            let specs = MutatingWebhookConfiguration::of_map(object).webhooks().iter();
            // An unchanged webhook keeps its connections and compiled conditions.
            let compile = |spec| match before.iter().find(|hook| hook.is(&configuration, spec)) {
                Some(unchanged) => unchanged.clone(),
                None => Arc::new(Hook::new(configuration.clone(), spec)),
            };
            all.insert(name.to_owned(), specs.map(compile).collect());
        }
        registry.hooks.store(Arc::new(all.values().flatten().cloned().collect()));
    }
}
