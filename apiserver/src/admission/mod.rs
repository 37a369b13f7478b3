//! Admission of every write, delete and connection: the built-in plugins, then policies, then webhooks.
//!
//! The built-in plugins are synchronous. Policies and webhooks are the *dynamic* part. It runs in a boxed future, and
//! only if a configuration may match, so other requests pay one atomic load for each kind of configuration.

pub mod builtin;
mod connect;
mod dynamic;
mod live_reads;
pub mod manifests;
mod reinvocation;
mod version;
pub mod webhook;

use std::sync::Arc;
use std::time::Instant;

use api::{Object, Status};
use apiserver_admission::matching::is_review;
use apiserver_admission::{Config, Operation, Pass};

use self::dynamic::{Plugin, Selected};
use self::manifests::Manifests;
use self::webhook::Webhooks;
use crate::cache::Observer;
use crate::pipeline::Call;
use crate::pipeline::options::{self, DeleteOptions};
use crate::policy::Policies;

pub use connect::connect;
pub use live_reads::LiveReads;
pub use reinvocation::Reinvocation;
pub use version::Version;

/// The policies and webhooks in force.
pub struct Dynamic {
    pub policies: Arc<Policies>,
    pub webhooks: Arc<Webhooks>,
    pub manifests: Manifests,
    disabled: Vec<Plugin>,
}

impl Dynamic {
    /// Fails if a kubeconfig file with webhook credentials cannot be read.
    pub fn new(config: &Config) -> Result<Self, apiserver_webhook::Error> {
        let is_disabled = |plugin: &Plugin| config.disabled.iter().any(|name| name == plugin.name());
        Ok(Self {
            policies: Arc::default(),
            webhooks: Arc::new(Webhooks::new(config)?),
            manifests: Manifests::new(config),
            disabled: Plugin::ALL.into_iter().filter(is_disabled).collect(),
        })
    }

    /// Register these with the caches before they are filled, so that no request misses a stored configuration.
    pub fn observers(&self) -> [Arc<dyn Observer>; 2] {
        [self.policies.clone(), self.webhooks.clone()]
    }
}

/// What admission needs to know of a request, besides the [`Call`] and the new object.
#[derive(Clone, Copy)]
pub struct Write<'a> {
    pub operation: Operation,
    pub old: Option<&'a Object>,
    pub options: &'a Object,
}

impl<'a> Write<'a> {
    pub fn create(options: &'a Object) -> Self {
        Self { operation: Operation::Create, old: None, options }
    }

    pub fn update(old: &'a Object, options: &'a Object) -> Self {
        Self { operation: Operation::Update, old: Some(old), options }
    }
}

/// The dynamic plugins of a pass that may match a request; `None` if there are none.
fn select(call: &Call<'_>, pass: Pass, operation: Operation) -> Option<Selected> {
    let (server, gvr) = (&**call.server, &call.row.gvr);
    let Dynamic { policies, webhooks, disabled, .. } = &server.admission;
    let selected = Selected {
        policies: policies.may_match(server, pass, operation, gvr, call.subresource)
            && !is_review(&gvr.group, &gvr.resource)
            && !disabled.contains(&Plugin::policy(pass)),
        webhooks: webhooks.may_match(pass, operation, gvr, call.subresource)
            && (server.settings.admission.webhooks_see_reviews || !is_review(&gvr.group, &gvr.resource))
            && !disabled.contains(&Plugin::webhook(pass)),
    };
    let applies = (selected.policies || selected.webhooks) && !call.is_internal();
    applies.then_some(selected)
}

fn is_dynamic(call: &Call<'_>, operation: Operation) -> bool {
    [Pass::Admit, Pass::Validate].into_iter().any(|pass| select(call, pass, operation).is_some())
}

/// The mutating pass over a decoded and defaulted object. Afterwards the caches are as current as validation needs.
pub async fn mutate(call: &Call<'_>, write: Write<'_>, object: Object) -> Result<Object, Status> {
    live_reads::before_mutation(call, write.operation).await?;
    let select = || select(call, Pass::Admit, write.operation);
    let mut selected = select();
    let began = selected.map(|_| Instant::now());
    let known = call.server.caches.progress.applied();
    let admitted = match builtin::mutate(call, write, object, selected.is_none()) {
        Ok(object) => Ok(object),
        Err(refused) => {
            let admitted = Box::pin(live_reads::retry(call, write, refused, known, selected.is_none())).await;
            // The caches may have received policies and webhooks meanwhile.
            selected = select().or(selected);
            admitted
        }
    };
    let object = match selected {
        None => admitted?,
        Some(selected) => {
            Box::pin(dynamic::mutate(call, write, selected, began.unwrap_or_else(Instant::now), admitted)).await?
        }
    };
    live_reads::before_validation(call, &object, write.old).await?;
    Ok(object)
}

/// The validating pass over an object as it will be stored, which it returns. Quota is charged later, in the commit.
pub async fn validate(call: &Call<'_>, write: Write<'_>, object: Object) -> Result<Object, Status> {
    match select(call, Pass::Validate, write.operation) {
        None => builtin::validate(call, write, object, true),
        Some(selected) => Box::pin(dynamic::validate(call, write, selected, object)).await,
    }
}

/// Both passes over an object that is created but not stored, such as a Binding.
pub async fn both(call: &Call<'_>, object: Object) -> Result<Object, Status> {
    let options = options::of(call, "CreateOptions");
    let object = mutate(call, Write::create(&options), object).await?;
    validate(call, Write::create(&options), object).await
}

/// Both passes over a review. No built-in plugin handles reviews, so there is usually nothing to do.
pub async fn review(call: &Call<'_>, object: Object) -> Result<Object, Status> {
    if is_dynamic(call, Operation::Create) { Box::pin(both(call, object)).await } else { Ok(object) }
}

/// Both passes over the deletion of `old`.
pub async fn delete(call: &Call<'_>, asked: &DeleteOptions, old: &Object) -> Result<(), Status> {
    live_reads::note_deletion(call);
    if is_dynamic(call, Operation::Delete) {
        Box::pin(dynamic::delete(call, asked, old)).await
    } else {
        builtin::delete(call, old)
    }
}
