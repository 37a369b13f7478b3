//! The stored policies and bindings of one kind, indexed by the resources that they can match.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use api::{Gvk, Gvr};
use apiserver_admission::Operation;
use apiserver_admission::matching::Criteria;
use apiserver_admission::policy::{self, Binding, Spec};
use arc_swap::ArcSwap;
use json::Value;
use parking_lot::Mutex;
use views::admissionregistration::v1::ValidatingAdmissionPolicyBindingSpec;

use super::metrics::Checks;

/// A policy whose compiled expressions have the type `P`.
pub struct Policy<P> {
    pub name: String,
    pub criteria: Criteria,
    pub param_kind: Option<Gvk>,
    pub ignores_errors: bool,
    spec: Value,
    compiled: OnceLock<P>,
}

impl<P> Policy<P> {
    /// Compiles on first use, so that neither the server's start nor the watch cache waits for the compiler.
    pub fn compiled(&self, compile: fn(Spec<'_>) -> P) -> &P {
        self.compiled.get_or_init(|| compile(Spec::of(&self.spec)))
    }
}

/// A binding with its metrics.
pub struct NamedBinding {
    pub name: String,
    pub spec: Binding,
    pub checks: Checks,
}

/// A policy that has at least one binding.
pub struct Bound<P> {
    pub policy: Arc<Policy<P>>,
    /// Sorted by name.
    pub bindings: Vec<Arc<NamedBinding>>,
}

/// An immutable view for requests. Every list is sorted by the policy's name.
pub struct Index<P> {
    by_resource: HashMap<String, Vec<Arc<Bound<P>>>>,
    /// For the resources that no policy names.
    wildcards: Vec<Arc<Bound<P>>>,
}

impl<P> Index<P> {
    /// The policies that can match a resource.
    pub fn candidates(&self, gvr: &Gvr) -> &[Arc<Bound<P>>] {
        self.by_resource.get(&gvr.resource).unwrap_or(&self.wildcards)
    }

    fn build(stored: &Stored<P>) -> Self {
        let mut bindings: BTreeMap<&str, Vec<Arc<NamedBinding>>> = BTreeMap::new();
        for binding in stored.bindings.values() {
            bindings.entry(&binding.spec.policy).or_default().push(binding.clone());
        }
        let mut index = Self { by_resource: HashMap::new(), wildcards: Vec::new() };
        for (name, bindings) in bindings {
            let Some(policy) = stored.policies.get(name) else { continue };
            let bound = Arc::new(Bound { policy: policy.clone(), bindings });
            if let Some(resources) = policy.criteria.resources() {
                for resource in resources {
                    let list = index.by_resource.entry(resource.to_owned());
                    list.or_insert_with(|| index.wildcards.clone()).push(bound.clone());
                }
            } else {
                index.by_resource.values_mut().for_each(|list| list.push(bound.clone()));
                index.wildcards.push(bound);
            }
        }
        index
    }
}

struct Stored<P> {
    policies: BTreeMap<String, Arc<Policy<P>>>,
    bindings: BTreeMap<String, Arc<NamedBinding>>,
}

/// Follows the stored objects, and publishes a new [`Index`] after each change.
pub struct Registry<P> {
    stored: Mutex<Stored<P>>,
    index: ArcSwap<Index<P>>,
    is_in_use: AtomicBool,
}

impl<P> Default for Registry<P> {
    fn default() -> Self {
        let stored = Stored { policies: BTreeMap::new(), bindings: BTreeMap::new() };
        let index = ArcSwap::from_pointee(Index::build(&stored));
        Self { stored: Mutex::new(stored), index, is_in_use: AtomicBool::new(false) }
    }
}

impl<P> Registry<P> {
    pub fn index(&self) -> Arc<Index<P>> {
        self.index.load_full()
    }

    pub fn bindings(&self) -> Vec<Arc<NamedBinding>> {
        self.stored.lock().bindings.values().cloned().collect()
    }

    pub fn may_match(&self, operation: Operation, gvr: &Gvr, subresource: &str) -> bool {
        let may = |criteria: &Criteria| criteria.may_match(operation, gvr, subresource);
        let applies = |bound: &Arc<Bound<P>>| {
            may(&bound.policy.criteria) && bound.bindings.iter().any(|binding| may(&binding.spec.criteria))
        };
        self.is_in_use.load(Ordering::Acquire) && self.index.load().candidates(gvr).iter().any(applies)
    }

    /// `None` removes the policy. A change of its metadata or status keeps the compiled expressions.
    pub fn set_policy(&self, name: &str, spec: Option<&Value>) {
        let mut stored = self.stored.lock();
        if stored.policies.get(name).map(|known| &known.spec) == spec {
            return;
        }
        let policy = spec.map(Spec::of).map(|spec| Policy {
            name: name.to_owned(),
            criteria: Criteria::of_policy(spec.match_constraints()),
            param_kind: policy::param_kind(spec),
            ignores_errors: policy::ignores_errors(spec),
            spec: spec.json().clone(),
            compiled: OnceLock::new(),
        });
        set(&mut stored.policies, name, policy);
        self.publish(&stored);
    }

    /// `None` removes the binding.
    pub fn set_binding(&self, name: &str, spec: Option<&Value>) {
        let binding = spec.map(|spec| NamedBinding {
            name: name.to_owned(),
            spec: Binding::new(ValidatingAdmissionPolicyBindingSpec::of(spec)),
            checks: Checks::default(),
        });
        let mut stored = self.stored.lock();
        set(&mut stored.bindings, name, binding);
        self.publish(&stored);
    }

    fn publish(&self, stored: &Stored<P>) {
        let index = Index::build(stored);
        let is_in_use = !(index.by_resource.is_empty() && index.wildcards.is_empty());
        self.index.store(Arc::new(index));
        self.is_in_use.store(is_in_use, Ordering::Release);
    }
}

fn set<T>(map: &mut BTreeMap<String, Arc<T>>, name: &str, value: Option<T>) {
    match value {
        Some(value) => map.insert(name.to_owned(), Arc::new(value)),
        None => map.remove(name),
    };
}
