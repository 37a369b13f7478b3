//! Amounts by resource name (`ResourceList`), and what a Pod's containers ask for together (upstream's
//! `component-helpers/resource`).

use std::collections::BTreeMap;

use json::Value;

use crate::Object;
use crate::quantity::Quantity;

/// Amounts by resource name.
pub type Amounts = BTreeMap<String, Quantity>;

/// Reads a map of quantities; what is none is left to validation.
pub fn read(value: Option<&Value>) -> Amounts {
    let entries = value.and_then(Value::as_object).into_iter().flatten();
    entries.filter_map(|(name, value)| Some((name.to_string(), Quantity::from_value(value).ok()?))).collect()
}

/// The map as it stands in an object.
pub fn write(amounts: &Amounts) -> Value {
    Value::Object(amounts.iter().map(|(name, amount)| (name.clone(), Value::from(amount.to_string()))).collect())
}

/// Adds amount by amount.
pub fn add(total: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        total.entry(name.clone()).and_modify(|sum| sum.add(amount)).or_insert_with(|| amount.clone());
    }
}

/// Takes the larger of each two amounts.
pub fn raise(total: &mut Amounts, other: &Amounts) {
    for (name, amount) in other {
        let most = total.entry(name.clone()).or_insert_with(|| amount.clone());
        if amount > most {
            *most = amount.clone();
        }
    }
}

/// A container's `requests` or `limits`.
pub fn of_container(container: &Value, kind: &str) -> Amounts {
    read(container.get("resources").and_then(|resources| resources.get(kind)))
}

/// How a container runs beside the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Main,
    /// An init container that goes on running.
    Sidecar,
    Init,
}

/// What the containers of a Pod's `spec` need together, or more if an init container does. `of` says what one counts
/// with.
pub fn of_containers(spec: &Object, of: impl Fn(&Value, Role) -> Amounts) -> Amounts {
    let containers = |key: &str| spec.get(key).and_then(Value::as_array).into_iter().flatten();
    let is_sidecar = |container: &Value| container.get("restartPolicy").and_then(Value::as_str) == Some("Always");
    let main = containers("containers").map(|container| (Role::Main, container));
    let init = containers("initContainers").map(|container| (Role::of_init(is_sidecar(container)), container));
    pod_total(main.chain(init), of)
}

impl Role {
    /// The role of an entry of `initContainers`.
    pub fn of_init(is_sidecar: bool) -> Self {
        if is_sidecar { Self::Sidecar } else { Self::Init }
    }
}

/// An amount of one or several resources, in the representation that a component computes with.
pub trait Sum: Default {
    /// Adds `other`, resource by resource.
    fn add(&mut self, other: &Self);
    /// Takes the larger amount of each resource.
    fn raise(&mut self, other: &Self);
}

impl Sum for Amounts {
    fn add(&mut self, other: &Self) {
        add(self, other);
    }

    fn raise(&mut self, other: &Self) {
        raise(self, other);
    }
}

impl Sum for i64 {
    fn add(&mut self, other: &Self) {
        *self = self.saturating_add(*other);
    }

    fn raise(&mut self, other: &Self) {
        *self = (*self).max(*other);
    }
}

/// The most that a Pod's containers need at one time (KEP-753): the main containers plus the sidecars, or one init
/// container plus the sidecars that start before it. Init containers must come in the order of the spec.
///
/// Overhead and Pod-level resources are not included.
pub fn pod_total<C, T: Sum>(containers: impl Iterator<Item = (Role, C)>, of: impl Fn(C, Role) -> T) -> T {
    let (mut total, mut sidecars, mut init_peak) = (T::default(), T::default(), T::default());
    for (role, container) in containers {
        let mut needed = of(container, role);
        match role {
            Role::Main => total.add(&needed),
            Role::Sidecar => {
                total.add(&needed);
                sidecars.add(&needed);
                init_peak.raise(&sidecars);
            }
            Role::Init => {
                needed.add(&sidecars);
                init_peak.raise(&needed);
            }
        }
    }
    total.raise(&init_peak);
    total
}
