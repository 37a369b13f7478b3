//! Typed, read-only views of API objects that are held as JSON.
//!
//! A view is a reference to a [`Value`] with a method for each field, so a misspelled field does not compile. It copies
//! nothing, and only the methods that a feature calls reach the binary. The views of Kubernetes' own types are
//! generated from the published schemas, as `GROUP::VERSION::Type`:
//!
//! ```text
//! let pod = views::core::v1::Pod::of(&value);
//! let images = pod.spec().containers().iter().map(|container| container.image());
//! pod.status().phase() == Some(PodPhase::Running) && pod.status().conditions().is_true(ConditionType::Ready)
//! ```
//!
//! As in Go, an absent string, list, map or object reads as an empty one, and so does a value of another type. Numbers,
//! booleans and enums are `Option`s, because their defaults differ. Times and quantities are strings. [`view!`] and
//! [`names!`] declare views and enums for other formats.

pub mod apidiscovery;
mod conditions;
mod declare;
mod field;
pub mod gateway;
mod object;
mod states;

pub use conditions::{Condition, ConditionStatus, ConditionType, Conditions};
pub use field::{Field, Fields, IntOrString, List, Map, Scalar};
pub use json::{Map as JsonMap, Value};
pub use object::{Object, ObjectList, node_readiness};
pub use states::{ClaimPhase, NamespacePhase, PodPhase, RestartPolicy, ServiceType, VolumePhase};

/// The label of a server's Node.
pub const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// The `spec.controller` of the built-in Ingress's classes. The admission plugin DefaultIngressClass knows it too.
pub const INGRESS_CONTROLLER: &str = "coxswain/ingress";
/// The name and the namespace of the ConfigMap in which the built-in Ingress's leader records its state.
pub const INGRESS_STATE: &str = "cox-ingress";
/// The key of that ConfigMap that has a line for each problem.
pub const INGRESS_PROBLEMS: &str = "problems";
/// The API server's path that has a line for each failing audit backend.
pub const AUDIT_STATUS_PATH: &str = "/debug/audit";
/// The annotation that makes an IngressClass the default.
pub const DEFAULT_INGRESS_CLASS_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";

include!(concat!(env!("OUT_DIR"), "/published.rs"));

#[cfg(test)]
mod tests;
