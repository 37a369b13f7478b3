//! Finds the mistakes that are plain in an app's objects, without IO and without anything running.
//!
//! The same checks serve files, through `mistakes-files`, and a live cluster, through `diagnose`. They read no
//! `status`, and take an absent field for its default. `extract` reads what objects refer to, and `checks` judges it.

mod checks;
mod context;
mod extract;
mod invalid;
mod mistake;
mod scope;
mod similar;
#[cfg(test)]
mod tests;

pub use checks::data_directory::DATA_OUTSIDE_VOLUME;
pub use checks::writers::AUTOSCALER_SHARES_CLAIM;
pub use context::{Context, Data};
pub use invalid::invalid;
pub use mistake::{Certainty, Effect, Mechanism, Mistake, Step};

use json::Value;

/// The mistakes of one object. `kind` is as in [`Context::list`], and `namespace` is the one that the object is or will
/// be in: the checks never read `metadata.namespace`. A Pod's are found in the Pod or in its workload.
///
/// It returns at most 100, the certain ones first.
pub fn check(context: &dyn Context, kind: &str, namespace: &str, object: &Value) -> Vec<Mistake> {
    let scope = scope::Scope::new(context, kind, namespace, object);
    checks::run(&scope);
    scope.finish()
}

/// Those mistakes of [`check`] that give a claim a second writer. It asks only for workloads, autoscalers and claims.
pub fn second_writers(context: &dyn Context, kind: &str, namespace: &str, object: &Value) -> Vec<Mistake> {
    let scope = scope::Scope::new(context, kind, namespace, object);
    checks::writers::check(&scope);
    scope.finish()
}

/// Those mistakes of [`check`] that are named [`DATA_OUTSIDE_VOLUME`].
pub fn data_outside_volume(context: &dyn Context, kind: &str, namespace: &str, object: &Value) -> Vec<Mistake> {
    let scope = scope::Scope::new(context, kind, namespace, object);
    if let Some(workload) = extract::workloads::Workload::of(kind, object) {
        workload.containers().for_each(|container| checks::data_directory::container(&scope, workload, container));
    }
    scope.finish().into_iter().filter(|mistake| mistake.check == DATA_OUTSIDE_VOLUME).collect()
}
