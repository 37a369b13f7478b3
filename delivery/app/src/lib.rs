//! The App kind as data, and what the steps of a run pass to each other. No IO. See docs/internals/apps.md.

pub mod checks;
pub mod promotion;
mod right;
mod run;
mod settings;
pub mod spec;
pub mod status;
mod surroundings;

pub use right::Right;
pub use run::{Failure, Fault, Image, Log, Release, Revision, Step};
pub use settings::Settings;
pub use spec::Spec;
pub use status::Status;
pub use surroundings::{ComposeWorkload, Surroundings};

pub const GROUP: &str = "delivery.coxswain.io";
pub const VERSION: &str = "v1";
pub const KIND: &str = "App";
pub const PLURAL: &str = "apps";

/// The user that the controller acts as. It applies manifests as the App's ServiceAccount instead.
pub const CONTROLLER_USER: &str = "system:cox:apps";

/// A new value in this annotation of an App means "poll now". Flux uses the same name.
pub const POLL_ANNOTATION: &str = "reconcile.fluxcd.io/requestedAt";
/// A new value means "deploy the newest revision again, even if it is bad".
pub const RETRY_ANNOTATION: &str = "delivery.coxswain.io/retry";
/// A new value, of the form `REVISION@TIME`, means "deploy that earlier good revision".
pub const ROLLBACK_ANNOTATION: &str = "delivery.coxswain.io/rollback";
/// On each object that an App applied: the App's name and namespace.
pub const NAME_LABEL: &str = "delivery.coxswain.io/name";
pub const NAMESPACE_LABEL: &str = "delivery.coxswain.io/namespace";
/// On a Role or binding that `cox app grant` made: the App's UID.
pub const GRANT_LABEL: &str = "delivery.coxswain.io/granted-to";
/// On an object of a release: an integer. It is applied once the objects with lower ones are ready. The default is 0.
pub const WAVE_ANNOTATION: &str = "delivery.coxswain.io/wave";
/// On the Pods of a Compose service: a digest of the services that it depends on, with their Secrets.
pub const DEPENDENCIES_ANNOTATION: &str = "delivery.coxswain.io/dependencies";
/// On the workload of a Compose service: what the next release must know of this one, as JSON.
pub const COMPOSE_ANNOTATION: &str = "delivery.coxswain.io/compose";
/// `true` on a LoadBalancer Service of a Compose file: the release fails unless its ports are served.
pub const PUBLISHED_ANNOTATION: &str = "delivery.coxswain.io/published";
/// `true` on the workload of a Compose service: later waves wait only until its containers run.
pub const AWAIT_START_ANNOTATION: &str = "delivery.coxswain.io/await-start";
/// A label of a Compose service that says whether it runs to its end: `true` or `false`.
pub const ONE_OFF_LABEL: &str = "delivery.coxswain.io/one-off";
/// `true` on a CRD from a chart's `crds/`. As with Helm, one that something else has installed is left as it is.
pub const INSTALL_ONLY_ANNOTATION: &str = "delivery.coxswain.io/install-only";

/// Names an App, or the same thing deployed by `cox deploy`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Deserialize, serde::Serialize)]
pub struct Id {
    pub namespace: String,
    pub name: String,
}

impl Id {
    /// The ServiceAccount of an App that names none.
    pub fn default_service_account(&self) -> String {
        format!("app-{}", self.name)
    }
}

impl std::fmt::Display for Id {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}
