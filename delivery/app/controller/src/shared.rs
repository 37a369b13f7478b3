//! What the workers of all Apps share while this server leads.

use std::time::Duration;

use anyhow::{Context as _, Result};
use app::spec::SecretRef;
use app::{Failure, Fault, Step};
use app_rollout::DriftWatch;
use app_source::{Cluster, Input, SecretData, Secrets};
use client::{Api, EventType, Objects, Recorder};
use k8s_openapi::api::core::v1::{ObjectReference, Secret};
use kube::Client;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::object::{API_VERSION, App};
use crate::runs::MESSAGE_BYTES;
use crate::{Config, settings, words};

/// How long the list of the cluster's addresses is reused.
const ADDRESSES_LIFETIME: Duration = Duration::from_secs(5);

/// The semaphores are FIFO and an App waits for each at most once, so Apps take turns.
pub struct Shared {
    pub config: Config,
    /// Acts as the controller.
    pub client: Client,
    /// The same connection, for objects as JSON.
    pub objects: Objects,
    pub drift: Mutex<DriftWatch>,
    pub reporter: app_forge::status::Reporter,
    /// Held from the fetch to the render.
    pub builds: Semaphore,
    pub polls: Semaphore,
    /// For Apps whose last poll failed, so that servers that hang do not delay the other Apps.
    pub failing_polls: Semaphore,
    pub upkeeps: Semaphore,
    recorder: Recorder,
    addresses: Mutex<Option<(Instant, Vec<String>)>>,
}

impl Shared {
    pub fn new(config: Config, client: Client, drift: DriftWatch) -> Self {
        Self {
            recorder: Recorder::new(client.clone(), "app-controller", ""),
            objects: Objects::new(client.clone()),
            config,
            client,
            drift: Mutex::new(drift),
            reporter: app_forge::status::Reporter::default(),
            builds: Semaphore::new(2),
            polls: Semaphore::new(4),
            failing_polls: Semaphore::new(4),
            upkeeps: Semaphore::new(4),
            addresses: Mutex::default(),
        }
    }

    /// Records an event about `app`.
    pub fn event(&self, app: &App, kind: EventType, reason: &str, message: &str) {
        let about = ObjectReference {
            api_version: Some(API_VERSION.to_owned()),
            kind: Some(app::KIND.to_owned()),
            namespace: Some(app.id.namespace.clone()),
            name: Some(app.id.name.clone()),
            uid: Some(app.uid.clone()),
            ..ObjectReference::default()
        };
        self.recorder.record(about, kind, reason, words::line(message, MESSAGE_BYTES - 3));
    }

    /// The entries of one of the App's Secrets, or none if there is no reference.
    pub async fn secret(&self, app: &App, reference: Option<&SecretRef>) -> Result<SecretData> {
        let Some(SecretRef { name }) = reference else { return Ok(SecretData::new()) };
        let found = Api::<Secret>::namespaced(self.client.clone(), &app.id.namespace).get_opt(name).await;
        let found = found.with_context(|| format!("read the Secret {name}"))?;
        let secret = found.with_context(|| format!("the Secret {name} does not exist"))?;
        Ok(secret.data.into_iter().flatten().map(|(key, value)| (key, value.0)).collect())
    }

    /// What a poll needs.
    pub async fn input(&self, app: &App) -> Result<Input> {
        let source = self.secret(app, app.spec.secret_ref.as_ref()).await?;
        Ok(Input {
            id: app.id.clone(),
            spec: app.spec.clone(),
            secrets: Secrets { source, ..Secrets::default() },
            settings: settings::read(&self.objects).await?,
            data_dir: Some(self.config.data_dir.clone()),
            cluster: Cluster { addresses: self.addresses().await?, ..Cluster::default() },
            hosts: app_source::service_hosts(&self.client, &app.spec).await,
            ..Input::default()
        })
    }

    /// The ranges that an App must not reach.
    pub async fn addresses(&self) -> Result<Vec<String>> {
        let cached = self.addresses.lock().clone();
        if let Some((_, addresses)) = cached.filter(|(at, _)| at.elapsed() < ADDRESSES_LIFETIME) {
            return Ok(addresses);
        }
        let addresses = Cluster::addresses(&self.client).await.map_err(|failure| anyhow::anyhow!(failure.message))?;
        *self.addresses.lock() = Some((Instant::now(), addresses.clone()));
        Ok(addresses)
    }
}

/// The text of an error, for a condition or an event.
pub fn describe(error: &anyhow::Error) -> String {
    client::error::message(&**error)
}

/// A failure that is not the revision's fault.
pub fn environment(step: Step, error: &anyhow::Error) -> Failure {
    Failure { step, fault: Fault::Environment, message: describe(error) }
}
