//! The server: what requests share, its start, and the ways into it.

pub mod access;
pub mod admin;
pub mod connection;
pub mod extension;
pub mod hooks;
pub mod in_process;
pub mod listener;
pub mod objects;
mod rest;
pub mod revocations;
pub mod start;
pub mod store_probe;
pub mod tls;
pub mod tls_policy;
pub mod writes;

use std::sync::Arc;
use std::time::Duration;

use api::{Reason, Status};
use arc_swap::ArcSwap;
use store::Kv;
use tokio_util::sync::CancellationToken;

use crate::cache::Caches;
use crate::config::Settings;
use crate::metrics::Metrics;
use crate::rows::Rows;

pub use in_process::InProcess;
pub use start::StartError;

/// How long a read waits for the caches to reach a revision (upstream's `blockTimeout`).
const PATIENCE: Duration = Duration::from_secs(3);

/// How long a write waits for the caches before an attempt. Upstream's writes read the store, so a lagging cache only
/// has to delay them.
const WRITE_CACHE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a writer waits for its own write to be in the caches before it is answered all the same.
const WRITE_PATIENCE: Duration = Duration::from_secs(5);

/// What every request has at hand.
pub struct Shared {
    pub settings: Settings,
    /// The certificate that clients see.
    pub serving: Arc<server::tls::Certificate>,
    /// Whether the store takes writes.
    pub writes: writes::Writes,
    /// Whether the store serves linearizable reads.
    pub store_probe: store_probe::StoreProbe,
    /// Serves [`admin::ADMIN_PATH`].
    pub admin: std::sync::OnceLock<admin::AdminHandler>,
    /// Serves the paths below [`::extension::SERVER_PREFIX`].
    pub extension: std::sync::OnceLock<extension::Extension>,
    /// Serves the webhooks of Git forges.
    pub hooks: std::sync::OnceLock<hooks::HookHandler>,
    /// Receives committed writes.
    pub write_observer: std::sync::OnceLock<::extension::WriteObserver>,
    pub refusal_observer: std::sync::OnceLock<crate::pipeline::refusals::RefusalObserver>,
    pub revocation: revocations::Hooks,
    pub access: access::Access,
    /// Admission policies and webhooks.
    pub admission: crate::admission::Dynamic,
    /// The extension API servers.
    pub aggregator: Arc<crate::aggregator::Aggregator>,
    pub kv: Arc<dyn Kv>,
    pub caches: Arc<Caches>,
    pub rows: ArcSwap<Rows>,
    pub metrics: Metrics,
    /// OpenAPI documents that were asked for.
    pub library: crate::nonresource::Library,
    /// Priority and fairness, for requests that come over connections.
    pub fairness: Arc<crate::fairness::Fairness>,
    /// `None` if auditing is off.
    pub auditor: Option<Arc<apiserver_audit::Auditor>>,
    /// Room for bodies that come piece by piece, in KiB.
    pub bodies: task::shares::Shares,
    /// Turns of requests that compute for long.
    pub beside: crate::pipeline::beside::Beside,
    /// The queues of writers that compete for one object.
    pub turns: crate::pipeline::turns::Turns,
    /// How kubelets are reached.
    pub kubelets: crate::proxy::KubeletClient,
    /// What nodes and Pods use, asked of kubelets.
    pub gauge: crate::resource_metrics::Gauge,
    /// For clients that want the use of the last seconds. It is separate so that they do not shorten others' windows.
    pub quick_gauge: crate::resource_metrics::Gauge,
    pub leases: crate::leases::Leases,
    pub pod_templates: crate::pipeline::templates::Templates,
    /// The use of service account tokens that are stored in Secrets.
    pub legacy_tokens: crate::legacy_tokens::Tracker,
    pub allocator: Arc<crate::allocate::Allocator>,
    /// What is told of CustomResourceDefinitions.
    pub definitions: Arc<crate::custom::Definitions>,
    /// Which namespaces have quotas, and how far writes under way have used them.
    pub quotas: Arc<crate::pipeline::charge::Ledger>,
    /// The disruption budgets by selector, for evictions.
    pub budgets: Arc<crate::subresources::budgets::Budgets>,
    /// Whether the store has lost its majority.
    pub is_cut: tokio::sync::watch::Sender<bool>,
    /// Cancelled when the server is told to stop: it is no longer ready, and does all else as before.
    pub leaving: CancellationToken,
    /// Cancelled when the server stops: watches end.
    pub stopping: CancellationToken,
    /// Who a request without credentials is.
    pub anonymous: Arc<apiserver_auth::UserInfo>,
}

impl Shared {
    /// Returns when the caches hold everything that was committed before the call.
    pub async fn fresh(&self) -> Result<(), Status> {
        let revision = self.caches.store_revision().await.map_err(crate::pipeline::commit::unavailable)?;
        self.reached(revision).await
    }

    /// As [`Self::fresh`], for a write that has not been committed yet. It waits longer than a read.
    pub async fn fresh_for_write(&self) -> Result<(), Status> {
        let revision = self.caches.store_revision().await.map_err(crate::pipeline::commit::unavailable)?;
        if self.caches.progress.wait(revision, WRITE_CACHE_TIMEOUT).await {
            return Ok(());
        }
        let seconds = WRITE_CACHE_TIMEOUT.as_secs();
        let message = format!("Timeout: the API server's watch cache is more than {seconds} s behind the store");
        let mut status = Status::failure(Reason::Timeout, message);
        status.details.get_or_insert_default().retry_after_seconds = 1;
        Err(status)
    }

    /// Returns when the caches hold everything up to `revision`; 504 when that takes too long.
    pub async fn reached(&self, revision: i64) -> Result<(), Status> {
        if self.caches.progress.wait(revision, PATIENCE).await {
            return Ok(());
        }
        let current = self.caches.progress.applied();
        let message = format!("Timeout: Too large resource version: {revision}, current: {current}");
        let mut status = Status::failure(Reason::Timeout, message);
        let details = status.details.get_or_insert_default();
        details.retry_after_seconds = 1;
        details.causes.push(api::status::Cause {
            reason: "ResourceVersionTooLarge".to_owned(),
            message: "Too large resource version".to_owned(),
            field: String::new(),
        });
        Err(status)
    }

    /// Returns when a write of this server is visible to its readers.
    pub async fn visible(&self, revision: i64) {
        if !self.caches.progress.wait(revision, WRITE_PATIENCE).await {
            tracing::warn!(
                revision,
                "the watch cache is lagging; acknowledging a committed write before it is visible"
            );
        }
    }
}

/// A running API server. Dropping it does not stop it; cancel the token given to [`Server::serve`] for that.
#[derive(Clone)]
pub struct Server {
    pub(crate) shared: Arc<Shared>,
}

impl Server {
    /// The current problems of OIDC issuers, authentication and authorization webhooks, their files, and static
    /// admission manifests.
    pub fn login_problems(&self) -> &apiserver_login::Problems {
        self.shared.access.login.problems()
    }
}
