//! The token controller: fills Secrets of type `kubernetes.io/service-account-token`, and deletes them with their
//! ServiceAccount. As upstream's, it acts as the controller manager itself and has no service account.

pub mod cleaner;
mod plan;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use api::NamespacedName;
use client::informer::{Change, key_of};
use client::{Api, EventType, Recorder, WorkQueue};
use credentials::Keys;
use credentials::legacy::{self, Subject};
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use kube::api::{DeleteParams, PostParams, Preconditions};
use kube::{Client, ResourceExt as _};
use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::plan::account_name;
use crate::context::{Context, is_code, synced};

const NAME: &str = "serviceaccount-token-controller";
const WORKERS: usize = 2;
/// How long a new Secret waits for its ServiceAccount, which a manifest may list after it. Upstream does not wait, so
/// there the outcome depends on how busy the controller is.
const ACCOUNT_GRACE: Duration = Duration::from_secs(10);
/// How long a Secret outlasts its ServiceAccount. `kubectl delete -f` deletes it next, and fails if it is gone. The
/// token is already invalid.
const DELETION_GRACE: Duration = Duration::from_millis(200);

/// The settings of the token controller and of the cleaner. Not `Debug`: it holds a private key.
#[derive(Clone)]
pub struct TokenSettings {
    /// The PEM of the signing key, or why it is unavailable.
    signing_key: Result<String, String>,
    clean_up_period: Duration,
}

impl TokenSettings {
    /// Reads `sa.key` in the directory `pki`. Without it the other controllers still run, and each Secret that needs
    /// a token gets an event. `clean_up_period` is upstream's `--legacy-service-account-token-clean-up-period`.
    pub fn read(pki: &Path, clean_up_period: Duration) -> Self {
        let path = pki.join("sa.key");
        let signing_key = util::text::read(&path).map_err(|error| {
            format!("read {}: {error}; copy it from the API server, and restart the controllers", path.display())
        });
        Self { signing_key, clean_up_period }
    }

    fn sign(&self, subject: &Subject) -> anyhow::Result<String> {
        let pem = self.signing_key.as_ref().map_err(|cause| anyhow!("{cause}"))?;
        Ok(legacy::issue(subject, &Keys::from_pem(pem.as_bytes(), &[])?)?)
    }
}

struct Controller {
    context: Arc<Context>,
    client: Client,
    recorder: Recorder,
    queue: WorkQueue<NamespacedName>,
    /// Deleted Secrets that their ServiceAccount may still list in `secrets`.
    deleted: Mutex<HashMap<NamespacedName, Arc<Secret>>>,
    /// When each Secret was first seen without its ServiceAccount.
    waiting: Mutex<HashMap<NamespacedName, Instant>>,
}

/// Starts the controller. It runs until the context is closed.
pub fn start(context: &Arc<Context>) {
    let queue = context.queue();
    let controller = Arc::new(Controller {
        context: Arc::clone(context),
        client: context.reader(),
        recorder: Recorder::new(context.reader(), NAME, ""),
        queue: queue.clone(),
        deleted: Mutex::default(),
        waiting: Mutex::default(),
    });
    // Weak, because the controller holds the informer that holds this handler.
    let weak = Arc::downgrade(&controller);
    context.account_tokens.on_change(move |change| {
        if let Some(controller) = weak.upgrade() {
            controller.secret_changed(change);
        }
    });
    let (secrets, changed) = (context.account_tokens.clone(), queue.clone());
    context.service_accounts.on_change(move |change| {
        let account = key_of(&**change.object());
        for secret in secrets.indexed(&account.namespace, &account.name) {
            changed.add(key_of(&*secret));
        }
    });
    let ready = synced!(context.account_tokens, context.service_accounts);
    context.spawn(NAME, queue, WORKERS, ready, move |key| {
        let controller = Arc::clone(&controller);
        async move { controller.reconcile(&key).await }
    });
}

impl Controller {
    fn secret_changed(&self, change: &Change<'_, Secret>) {
        let key = key_of(&**change.object());
        let gone = match change {
            Change::Deleted(secret) => Some(*secret),
            // After a relist, a Secret that was replaced arrives as an update.
            Change::Updated { old, new } if old.metadata.uid != new.metadata.uid => Some(*old),
            _ => None,
        };
        if let Some(secret) = gone {
            self.waiting.lock().remove(&key);
            self.deleted.lock().insert(key.clone(), Arc::clone(secret));
        }
        self.queue.add(key);
    }

    async fn reconcile(&self, key: &NamespacedName) -> anyhow::Result<()> {
        let synced = self.sync_secret(key).await;
        let deleted = self.deleted.lock().remove(key);
        if let Some(secret) = deleted
            && let Err(error) = self.remove_reference(key, &secret).await
        {
            self.deleted.lock().entry(key.clone()).or_insert(secret);
            return Err(error);
        }
        synced
    }

    async fn sync_secret(&self, key: &NamespacedName) -> anyhow::Result<()> {
        let secret = self.context.account_tokens.get(&key.namespace, &key.name);
        let Some(secret) = secret.filter(|secret| secret.metadata.deletion_timestamp.is_none()) else {
            self.waiting.lock().remove(key);
            return Ok(());
        };
        let name = account_name(&secret).unwrap_or_default();
        let cached = self.context.service_accounts.get(&key.namespace, name);
        let is_owned = cached.as_ref().is_some_and(|account| plan::belongs_to(&secret, account));
        if is_owned && plan::is_complete(&secret, &self.context.config.ca_pem) {
            self.waiting.lock().remove(key);
            return Ok(());
        }
        // The cache may lack a new account, or still hold one that was replaced. Either would cost the user the Secret.
        if let Some(account) = self.read_account(key, &secret).await? {
            self.waiting.lock().remove(key);
            return self.populate(key, &secret, &account).await;
        }
        let is_new = plan::is_new(&secret);
        let is_replaced = cached.is_some() && !is_owned;
        let grace = if is_new { ACCOUNT_GRACE } else { DELETION_GRACE };
        let since = *self.waiting.lock().entry(key.clone()).or_insert_with(Instant::now);
        if let Some(remaining) = grace.checked_sub(since.elapsed()).filter(|_| !is_replaced) {
            self.queue.add_after(key.clone(), remaining);
            return Ok(());
        }
        if is_new {
            let message = format!("Deleting the Secret: ServiceAccount {name:?} does not exist; create it first");
            self.recorder.about(&*secret, EventType::Warning, "ServiceAccountNotFound", message);
        }
        delete(&self.client, &secret).await
    }

    /// The Secret's ServiceAccount, from the API server. `None` if it is missing or has another UID.
    async fn read_account(&self, key: &NamespacedName, secret: &Secret) -> anyhow::Result<Option<ServiceAccount>> {
        // The annotation is free text, and becomes part of a URL.
        let Some(name) = account_name(secret).filter(|name| plan::is_account_name(name)) else { return Ok(None) };
        let api: Api<ServiceAccount> = Api::namespaced(self.client.clone(), &key.namespace);
        let found = api.get_opt(name).await.with_context(|| format!("read the ServiceAccount of Secret {key}"))?;
        Ok(found.filter(|account| plan::belongs_to(secret, account)))
    }

    async fn populate(&self, key: &NamespacedName, secret: &Secret, account: &ServiceAccount) -> anyhow::Result<()> {
        let config = &self.context.config;
        if plan::is_complete(secret, &config.ca_pem) {
            return Ok(());
        }
        let api: Api<Secret> = Api::namespaced(self.client.clone(), &key.namespace);
        let error = match plan::populated(secret, account, &config.ca_pem, |subject| config.tokens.sign(subject)) {
            Ok(populated) => match api.replace(&key.name, &PostParams::default(), &populated).await {
                Ok(_) => return Ok(()),
                // The cached Secret is stale, and the event that updates it causes another reconcile.
                Err(error) if is_code(&error, 404) || is_code(&error, 409) => return Ok(()),
                Err(error) => error.into(),
            },
            Err(error) => error,
        };
        let message = format!("Cannot populate the Secret: {}", client::error::message(&*error));
        self.recorder.about(secret, EventType::Warning, "FailedPopulateToken", message);
        if secret.immutable == Some(true) {
            return Ok(());
        }
        Err(error.context(format!("populate Secret {key}")))
    }

    /// Takes a deleted Secret out of its ServiceAccount's `secrets`.
    async fn remove_reference(&self, key: &NamespacedName, secret: &Secret) -> anyhow::Result<()> {
        let account = self.read_account(key, secret).await?;
        let Some(mut account) = account.filter(|account| plan::is_listed(secret, account)) else { return Ok(()) };
        account.secrets.get_or_insert_default().retain(|listed| listed.name != secret.metadata.name);
        let api: Api<ServiceAccount> = Api::namespaced(self.client.clone(), &key.namespace);
        match api.replace(&account.name_any(), &PostParams::default(), &account).await {
            Err(error) if is_code(&error, 404) => Ok(()),
            result => result.map(drop).with_context(|| format!("remove Secret {key} from its ServiceAccount")),
        }
    }
}

/// Deletes a Secret, unless it is gone or has changed since it was cached.
async fn delete(client: &Client, secret: &Secret) -> anyhow::Result<()> {
    let key = key_of(secret);
    let preconditions = Preconditions { uid: secret.uid(), resource_version: secret.resource_version() };
    let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
    match Api::<Secret>::namespaced(client.clone(), &key.namespace).delete(&key.name, &params).await {
        Err(error) if is_code(&error, 404) || is_code(&error, 409) => Ok(()),
        result => result.with_context(|| format!("delete Secret {key}")),
    }
}
