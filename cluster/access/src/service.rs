//! Runs in each server: keeps its API server's list current, records what it issues, and carries out `cox access`.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use apiserver::Issuance;
use apiserver_auth::pki::csr::SIGNER_KUBELET_SERVING;
use apiserver_auth::user::NODE_PREFIX;
use client::parts::Parts;
use datadir::layout::Layout;
use datadir::state_file;
use futures::StreamExt as _;
use jiff::Timestamp;
use revocation::{Gate, List, RevokedCertificate, RevokedName, Snapshot};
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};
use store::Kv;
use tokio::sync::{Mutex, Notify};

use crate::record::without_former_issuers;
use crate::{Record, Source, ledger, own, pending, plan};

/// How often the times of last use are saved, and expired records are deleted.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(900);
/// Short, because a revocation may be waiting behind the failure.
const WATCH_RETRY: Duration = Duration::from_millis(500);
const SAVE_RETRY: Duration = Duration::from_secs(5);
const USES_FILE: &str = "last-used.json";

/// What `cox access` asks of a server. Servers of different versions exchange these, so only add to them.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Catches up with the store, records what the machine has issued, and returns a [`Synced`].
    Sync,
    /// Returns those of [`ledger::certificates`] whose CA is still trusted.
    Certificates,
    /// Revokes certificates by ID, and stores `records` for those that had none.
    RevokeCertificates {
        by_id: BTreeMap<String, RevokedCertificate>,
        records: Vec<Record>,
    },
    RevokeName {
        user: String,
        name: RevokedName,
    },
    /// Records an administrator's certificate that is exempt from the revocation of this generation, and writes it to
    /// the kubeconfig.
    ReplaceAdmin {
        generation: u64,
    },
}

/// The response of a server that enforces every earlier revocation.
#[derive(Debug, Deserialize, Serialize)]
pub struct Synced {
    pub node: String,
    /// When each certificate last authenticated a request to this server, in Unix seconds by ID.
    pub uses: BTreeMap<String, i64>,
    /// Why its records or its kubeconfig could not be written.
    pub problem: Option<String>,
}

pub struct Service {
    layout: Layout,
    node: String,
    kv: Arc<dyn Kv>,
    gate: Arc<Gate>,
    /// The revision of the list in force. Held from reading a list to enforcing it, so that an older list never
    /// replaces a newer one.
    revision: Mutex<i64>,
    /// The IDs of the server's own certificates that are recorded. Held while its files are examined or replaced.
    recorded: Mutex<HashSet<String>>,
    uses: Mutex<BTreeMap<String, i64>>,
    /// Notified when the list or the server's certificates have changed.
    changed: Arc<Notify>,
    /// Notified when the list could not be saved.
    unsaved: Notify,
}

impl Service {
    pub(crate) fn new(layout: &Layout, node: &str, kv: Arc<dyn Kv>, gate: Arc<Gate>, changed: Arc<Notify>) -> Self {
        // The times are only informative, so a damaged file starts them again.
        let uses = state_file::read(&layout.dir().join(crate::DIR).join(USES_FILE)).ok().flatten().unwrap_or_default();
        let (layout, node, uses) = (layout.clone(), node.to_owned(), Mutex::new(uses));
        let unsaved = Notify::new();
        Self { layout, node, kv, gate, revision: Mutex::default(), recorded: Mutex::default(), uses, changed, unsaved }
    }

    /// Call this before `server` listens. On return, it enforces all revocations.
    pub async fn start(
        layout: &Layout,
        node: &str,
        kv: Arc<dyn Kv>,
        server: &apiserver::Server,
        parts: &mut Parts,
    ) -> Result<Arc<Self>> {
        let service = Arc::new(Self::new(layout, node, kv, server.revocations(), server.renewals()));
        service.refresh().await?;
        // The kubeconfig is new at each start, and needs its record at once if the name was ever revoked.
        if !service.gate.current().list.is_empty() {
            log_failure(service.record_own().await);
        }
        let recorder = Arc::clone(&service);
        server.set_issuance_handler(Box::new(move |issuance| {
            let recorder = Arc::clone(&recorder);
            Box::pin(async move { recorder.issue(&issuance).await.map_err(|error| util::error::chain(&*error)) })
        }));
        let reader = Arc::clone(&service);
        server.set_revocation_catch_up(Box::new(move |revision| {
            let reader = Arc::clone(&reader);
            // A cancelled request must not release the lock while the list is being saved.
            let task = tokio::spawn(async move { reader.catch_up(revision).await });
            Box::pin(async { task.await.map_err(|it| it.to_string())?.map_err(|it| util::error::chain(&*it)) })
        }));
        let running = Arc::clone(&service);
        parts.keep("access", move |stop| {
            let service = Arc::clone(&running);
            async move {
                let work = futures::future::join3(service.follow(), service.maintain(), service.retry_saves());
                stop.run_until_cancelled(work).await;
                log_failure(service.save_uses(None).await);
                Ok(())
            }
        });
        Ok(service)
    }

    /// Returns the JSON of the type that the action names.
    pub async fn handle(&self, action: Action) -> Result<Value> {
        let kv = &*self.kv;
        match action {
            Action::Sync => {
                self.refresh().await?;
                let problem = self.record_own().await.err().map(|error| util::error::chain(&*error));
                let mut uses = self.uses.lock().await;
                uses.extend(self.gate.take_uses());
                return Ok(to_value(Synced { node: self.node.clone(), uses: uses.clone(), problem })?);
            }
            Action::Certificates => {
                return Ok(to_value(without_former_issuers(&self.layout, ledger::certificates(kv).await?)?)?);
            }
            Action::RevokeCertificates { by_id, records } => {
                ledger::revoke_certificates(kv, &by_id).await?;
                for record in &records {
                    ledger::add(kv, record).await?;
                }
            }
            Action::RevokeName { user, name } => ledger::revoke_name(kv, &user, &name).await?,
            Action::ReplaceAdmin { generation } => {
                let _files = self.recorded.lock().await;
                return self.replace_admin(generation).await.map(|()| Value::Null);
            }
        }
        log_failure(ledger::prune_list(kv, &self.gate.current().list, Timestamp::now()).await);
        self.refresh().await.map(|_| Value::Null)
    }

    /// Enforces a list that is at least as new as `revision`. Callers that wait at the same time share one read.
    pub(crate) async fn catch_up(&self, revision: i64) -> Result<()> {
        let mut enforced = self.revision.lock().await;
        if *enforced < revision {
            *enforced = self.enforce_stored_list().await?;
        }
        Ok(())
    }

    /// Enforces the store's list, and returns the revision at which it was read.
    async fn refresh(&self) -> Result<i64> {
        let mut enforced = self.revision.lock().await;
        *enforced = self.enforce_stored_list().await?;
        Ok(*enforced)
    }

    /// The caller holds `self.revision`.
    async fn enforce_stored_list(&self) -> Result<i64> {
        let (list, revision) = ledger::list(&*self.kv).await?;
        if list != self.gate.current().list {
            self.gate.set(Arc::new(Snapshot::new(list)));
            self.changed.notify_one();
        }
        self.save_list().await;
        Ok(revision)
    }

    /// The caller holds `self.revision`.
    async fn save_list(&self) {
        let (current, path) = (self.gate.current(), self.layout.dir().join(revocation::FILE));
        let save = move || current.list.save(&path).with_context(|| format!("write {}", path.display()));
        let saved = tokio::task::spawn_blocking(save).await.unwrap_or_else(|error| Err(error.into()));
        log_failure(saved.inspect_err(|_| self.unsaved.notify_one()));
    }

    /// The kubelet and the store enforce the saved list after a restart, so it must not stay behind.
    async fn retry_saves(&self) {
        loop {
            self.unsaved.notified().await;
            tokio::time::sleep(SAVE_RETRY).await;
            let _revision = self.revision.lock().await;
            self.save_list().await;
        }
    }

    async fn follow(&self) {
        loop {
            if let Err(error) = self.watch().await {
                // `cox status` reports an unavailable store.
                tracing::debug!(error = util::error::chain(&*error), "the watch of revocations ended");
            }
            tokio::time::sleep(WATCH_RETRY).await;
        }
    }

    async fn watch(&self) -> Result<()> {
        let mut revision = self.refresh().await?;
        let mut changes = ledger::watch(&*self.kv, revision).await?;
        while let Some(batch) = changes.next().await {
            if batch?.events.last().is_some_and(|event| event.kv.mod_revision > revision) {
                revision = self.refresh().await?;
            }
        }
        Ok(())
    }

    async fn maintain(&self) {
        let mut due = tokio::time::Instant::now() + MAINTENANCE_INTERVAL;
        loop {
            let mut backoff = client::Backoff::default();
            while let Err(error) = self.record_own().await {
                if backoff.failures() == 0 {
                    log_failure(Err(error));
                }
                tokio::time::sleep(backoff.wait()).await;
            }
            if tokio::time::timeout_at(due, self.changed.notified()).await.is_err() {
                due = tokio::time::Instant::now() + MAINTENANCE_INTERVAL;
                log_failure(match ledger::prune_records(&*self.kv, Timestamp::now()).await {
                    Ok(records) => self.save_uses(Some(&records)).await,
                    Err(error) => Err(error),
                });
            }
        }
    }

    /// Saves the times of last use. With `records`, it drops those of all other certificates.
    async fn save_uses(&self, records: Option<&[Record]>) -> Result<()> {
        let mut uses = self.uses.lock().await;
        uses.extend(self.gate.take_uses());
        if let Some(records) = records {
            let known: HashSet<&String> = records.iter().map(|record| &record.id).collect();
            uses.retain(|id, _| known.contains(id));
        }
        let (uses, dir) = (uses.clone(), self.layout.dir().join(crate::DIR));
        let save = move || {
            let saved: Option<BTreeMap<String, i64>> = state_file::read(&dir.join(USES_FILE)).ok().flatten();
            if saved.as_ref() == Some(&uses) {
                return Ok(());
            }
            util::fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
            state_file::write(&dir.join(USES_FILE), &uses)
        };
        tokio::task::spawn_blocking(save).await?
    }

    /// Records the certificates in the server's files, and replaces the administrator's if it is revoked.
    async fn record_own(&self) -> Result<()> {
        let mut recorded = self.recorded.lock().await;
        let (kv, current) = (&*self.kv, self.gate.current());
        let (list, mut records) = (&current.list, own::components(&self.layout)?);
        match own::admin(&self.layout)? {
            Some(admin) if list.refuses(&admin.id, &admin.user) => {
                self.replace_admin(list.generation(&admin.user)).await?
            }
            admin => records.extend(admin),
        }
        for record in records {
            // A certificate that is revoked by its ID is about to be replaced.
            if recorded.contains(&record.id) || list.certificates.contains_key(&record.id) {
                continue;
            }
            // A removed server has rejoined under its revoked name. It has the CA's key again in any case.
            if list.refuses(&record.id, &record.user) {
                ledger::remove(kv, &record.id).await?;
            }
            let record =
                Record { generation: list.generation(&record.user), requested_by: self.node.clone(), ..record };
            ledger::add(kv, &record).await?;
            recorded.insert(record.id);
        }
        pending::import(&self.layout, kv, list, &self.node).await?;
        if list.names.is_empty() { Ok(()) } else { self.refresh().await.map(drop) }
    }

    /// The server accepts the new certificate before any client can read it.
    async fn replace_admin(&self, generation: u64) -> Result<()> {
        let pair = own::issue_admin(&self.layout)?;
        let record = Record::new(&self.layout, pair.certificate.as_bytes(), Source::Server)?;
        let record = Record { generation, requested_by: self.node.clone(), ..record };
        ledger::add(&*self.kv, &record).await?;
        let written = self.refresh().await.and_then(|_| own::write_admin(&self.layout, &pair));
        if written.is_err() {
            ledger::remove(&*self.kv, &record.id).await?;
        }
        written
    }

    /// Records the certificate of a request, or returns why it must be withheld.
    pub(crate) async fn issue(&self, issuance: &Issuance) -> Result<Option<String>> {
        let mut record = Record::new(&self.layout, &issuance.pem, Source::Request)?;
        let (list, _) = ledger::list(&*self.kv).await?;
        let refusal = self.refusal(&list, issuance, &record.user).await?;
        if refusal.is_some() || issuance.signer == SIGNER_KUBELET_SERVING || record.user.is_empty() {
            return Ok(refusal);
        }
        (record.generation, record.requested_by) = (list.generation(&record.user), issuance.requester.clone());
        let is_new = ledger::add(&*self.kv, &record).await?;
        // Checked again after the write: a concurrent revocation either stops the certificate, or finds its record.
        self.refresh().await?;
        let refusal = self.refusal(&self.gate.current().list, issuance, &record.user).await?;
        if refusal.is_some() && is_new {
            ledger::remove(&*self.kv, &record.id).await?;
        } else if is_new && record.user.starts_with(NODE_PREFIX) {
            ledger::limit_node(&*self.kv, &record, plan::fingerprint(issuance).unwrap_or_default()).await?;
        }
        Ok(refusal)
    }

    async fn refusal(&self, list: &List, issuance: &Issuance, subject: &str) -> Result<Option<String>> {
        let needs_records = plan::suspect_fingerprint(list, issuance).is_some();
        let records = if needs_records { ledger::records(&*self.kv).await? } else { Vec::new() };
        Ok(plan::refusal(list, &records, issuance, subject))
    }
}

/// For work that is retried later, and must not stop a server on a full disk.
fn log_failure(result: Result<()>) {
    if let Err(error) = result {
        tracing::warn!(error = util::error::chain(&*error), "failed to update the certificate records");
    }
}
