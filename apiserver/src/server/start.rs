//! Start: caches warm, rows ready, what every cluster has created.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use apiserver_auth::pki::Pki;
use apiserver_auth::{Transformer, UserInfo};
use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use store::Kv;
use tokio_util::sync::CancellationToken;

use super::access::{Access, Indexes};
use super::tls::certified;
use super::writes::Writes;
use super::{Server, Shared};
use crate::aggregator::{self, Aggregator};
use crate::allocate::Allocator;
use crate::cache::feed::{FeedError, TransformerFor};
use crate::cache::load::MAX_RELOADS;
use crate::cache::{Caches, Forms, Observer};
use crate::config::Config;
use crate::custom::{self, Definitions};
use crate::kept::{self, Kept};
use crate::leases::Leases;
use crate::legacy_tokens;
use crate::metrics::Metrics;
use crate::nonresource::Library;
use crate::pipeline::charge::Ledger;
use crate::proxy::KubeletClient;
use crate::quirks;
use crate::resource_metrics::{self, switch};
use crate::rows::{self, Rows};
use crate::servers;
use crate::standing::{self, Standing};
use crate::subresources::budgets::Budgets;

/// How long the caches may take to hold what the store held at the start.
const WARM: Duration = Duration::from_secs(60);

/// The server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Feed(#[from] FeedError),
    #[error("start API server: {0}")]
    Certificates(#[from] apiserver_auth::authn::x509::CertificateError),
    #[error("start API server: {0}")]
    Tls(#[from] super::tls::TlsError),
    #[error("start API server: {0}")]
    Aggregation(String),
    #[error("start API server: {0}")]
    Audit(String),
    #[error(transparent)]
    Login(#[from] apiserver_login::Error),
    #[error("start API server: read the store's revision: {0}")]
    Store(#[from] store::Error),
    #[error("start API server: read the credentials for admission webhooks: {0}")]
    Admission(apiserver_webhook::Error),
    #[error("start API server: {0}")]
    StaticManifests(String),
    #[error("start API server: the caches did not reach the store's revision {0}")]
    Cold(i64),
    #[error("start API server: create {what}: {status}")]
    Bootstrap { what: String, status: api::Status },
}

impl Server {
    /// Fills the caches and creates what every cluster has. Requests are answered from then on.
    pub fn start(config: Config, kv: Arc<dyn Kv>) -> BoxFuture<'static, Result<Self, StartError>> {
        // Boxed here, so that this crate and not its caller compiles what runs.
        Box::pin(Self::begin(config, kv))
    }

    async fn begin(config: Config, kv: Arc<dyn Kv>) -> Result<Self, StartError> {
        let Config { table, pki, encryption, settings } = config;
        let aggregator = Aggregator::new(&table, &settings.aggregation, &pki);
        let aggregator = Arc::new(aggregator.map_err(StartError::Aggregation)?);
        let serving = server::tls::Certificate::new(certified(&pki.serving)?);
        let kubelets = KubeletClient::new(&pki.kubelet_client, &pki.bundles.cluster)?;
        let seal: Arc<dyn Transformer> = encryption.unwrap_or(Arc::new(pki.seal));
        let transformer: TransformerFor =
            Arc::new(move |prefix: &str| quirks::SEALED.contains(&prefix).then(|| seal.clone()));
        let indexes = Arc::new(Indexes::default());
        let allocator = Allocator::new(&settings);
        let metrics_switch = Arc::new(switch::Switch::default());
        let standing = Arc::new(Standing::default());
        let kept = Arc::new(Kept::default());
        let definitions = Arc::new(Definitions::default());
        let quotas = Arc::new(Ledger::default());
        let budgets = Arc::new(Budgets::default());
        let fairness = crate::fairness::Fairness::new(&settings.limits);
        let auditor = settings.audit.clone().map(apiserver_audit::Auditor::start);
        let auditor = auditor.transpose().map_err(StartError::Audit)?;
        let admission = crate::admission::Dynamic::new(&settings.admission).map_err(StartError::Admission)?;
        let mut observers: Vec<Arc<dyn Observer>> = vec![
            indexes.clone(),
            allocator.clone(),
            // Before the switch, which reads its routes.
            aggregator.clone(),
            metrics_switch.clone(),
            standing.clone(),
            kept.clone(),
            definitions.clone(),
            quotas.clone(),
            budgets.clone(),
            fairness.clone(),
        ];
        observers.extend(admission.observers());
        let custom::Found { table, forms, known, mut unsettled, revisions } = custom::find(&*kv, table).await?;
        let loading = Instant::now();
        let storage = rows::storage_rows(&table).into_iter().map(Forms::from).chain(forms);
        let (caches, feed) = Caches::open(kv.clone(), storage, transformer, observers, settings.limits.history).await?;
        // A compaction can also end the replay that follows, and then the feed reloads.
        let timeout = WARM + loading.elapsed() * MAX_RELOADS;
        unsettled.extend(revisions.differences(&caches));
        // All were told of, and most are as they should be.
        definitions.begin(unsettled);
        let ttl: HashMap<String, u64> = quirks::TIME_TO_LIVE.iter().map(|(p, s)| ((*p).to_owned(), *s)).collect();
        let rows = Rows::new(table, &caches);
        let metrics = Metrics::default();
        let timed = metrics.admissions.clone();
        let mut access = Access::new(&pki.bundles.cluster, pki.keys, &settings, &rows, &indexes, timed)?;
        access.client_verifier = aggregator.client_verifier().unwrap_or(access.client_verifier);
        fairness.load(&rows);
        task::spawn(feed.run());
        let shared = Arc::new(Shared {
            leases: Leases::new(kv.clone(), ttl),
            pod_templates: Default::default(),
            legacy_tokens: legacy_tokens::Tracker::default(),
            rows: ArcSwap::from_pointee(rows),
            metrics,
            library: Library::default(),
            fairness,
            auditor: auditor.map(Arc::new),
            bodies: task::shares::Shares::new(settings.limits.bodies >> 10),
            beside: crate::pipeline::beside::Beside::default(),
            gauge: resource_metrics::Gauge::default(),
            quick_gauge: resource_metrics::Gauge::quick(),
            anonymous: Arc::new(UserInfo::anonymous()),
            is_cut: tokio::sync::watch::Sender::new(false),
            leaving: CancellationToken::new(),
            stopping: CancellationToken::new(),
            access,
            admission,
            aggregator,
            kubelets,
            allocator,
            definitions,
            quotas,
            budgets,
            turns: crate::pipeline::turns::Turns::new(settings.has_others),
            settings,
            serving,
            writes: Writes::default(),
            store_probe: super::store_probe::StoreProbe::default(),
            admin: std::sync::OnceLock::new(),
            hooks: std::sync::OnceLock::new(),
            extension: std::sync::OnceLock::new(),
            write_observer: std::sync::OnceLock::new(),
            refusal_observer: std::sync::OnceLock::new(),
            revocation: super::revocations::Hooks::default(),
            kv,
            caches,
        });
        crate::admission::manifests::start(&shared).await.map_err(StartError::StaticManifests)?;
        let revision = shared.caches.store_revision().await?;
        if !shared.caches.progress.wait(revision, timeout).await {
            return Err(StartError::Cold(revision));
        }
        task::spawn(crate::compact::run(shared.clone()));
        let server = Self { shared };
        server.bootstrap().await?;
        // Together, so that their writes share a sync. `kept` retries and reports a failure of the second.
        _ = tokio::join!(aggregator::start(&server.shared), legacy_tokens::ensure_config_map(&server.shared));
        switch::set(&server.shared).await;
        task::spawn(switch::follow(server.shared.clone(), metrics_switch));
        task::spawn(servers::follow(server.shared.clone()));
        task::spawn(standing::follow(server.shared.clone(), standing));
        task::spawn(kept::follow(server.shared.clone(), kept));
        task::spawn(kept::addresses::follow(server.shared.clone()));
        task::spawn(custom::follow(server.shared.clone(), known));
        Ok(server)
    }

    /// Shows the certificates of `pki` from the next connection on, to clients, kubelets and extension servers.
    ///
    /// # Errors
    /// A certificate cannot be used; the old ones stay.
    pub fn renew_certificates(&self, pki: &Pki) -> Result<(), super::tls::TlsError> {
        self.shared.kubelets.renew(&pki.kubelet_client, &pki.bundles.cluster)?;
        self.shared.serving.replace(certified(&pki.serving)?);
        self.shared.revocation.renewed.notify_one();
        self.shared.aggregator.renew(&self.shared.settings.aggregation, pki);
        Ok(())
    }

    async fn bootstrap(&self) -> Result<(), StartError> {
        let failed = |(what, status)| StartError::Bootstrap { what, status };
        crate::bootstrap::run(&self.shared).await.map_err(failed)
    }
}
