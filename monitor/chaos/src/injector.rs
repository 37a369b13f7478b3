//! The client's side: starting and stopping faults, and evicting Pods.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use client::objects::{self, Objects};
use extension::Query;
use json::json;
use kube::Client;
use parking_lot::Mutex;
use views::core::v1::Pod;

use crate::fault::{Fault, Kind, Subject};
use crate::{START_ROUTE, STOP_ROUTE};

/// Longer than the server waits for a node.
const TIMEOUT: Duration = Duration::from_secs(45);

/// Starts faults and remembers them. If it is dropped, it stops them in the background.
pub struct Injector {
    client: Client,
    /// By ID.
    started: Mutex<Vec<(String, Subject)>>,
}

impl Injector {
    pub fn new(client: &Client) -> Self {
        Self { client: client.clone(), started: Mutex::default() }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Starts a fault on one subject. After a failure or a cancellation, [`Self::stop_all`] still covers it.
    pub async fn start(&self, fault: &Fault, subject: &Subject) -> Result<()> {
        let entry = (fault.id.clone(), subject.clone());
        if fault.kind != Kind::Kill {
            self.started.lock().push(entry.clone());
        }
        let result = post(&self.client, START_ROUTE, &fault.query(subject)).await;
        if result.as_ref().is_err_and(|error| matches!(status_code(error), Some(400..=501))) {
            self.started.lock().retain(|other| *other != entry);
        }
        result.with_context(|| format!("cannot inject a {} into {subject}", fault.kind))
    }

    /// Stops all its faults. Those that it cannot stop end at their deadlines; the error names the first.
    pub async fn stop_all(&self) -> Result<()> {
        let started = self.started.lock().clone();
        let result = stop(&self.client, &started).await;
        self.started.lock().clear();
        result
    }
}

impl Drop for Injector {
    fn drop(&mut self) {
        let (client, started) = (self.client.clone(), std::mem::take(self.started.get_mut()));
        if !started.is_empty() && tokio::runtime::Handle::try_current().is_ok() {
            task::spawn(async move { drop(stop(&client, &started).await) });
        }
    }
}

/// Stops faults, given by ID and subject, all at once. One that has ended is no error.
pub async fn stop(client: &Client, faults: &[(String, Subject)]) -> Result<()> {
    let mut requests = Vec::new();
    for (id, subject) in faults {
        requests.push(stop_one(client, id, subject));
    }
    futures::future::join_all(requests).await.into_iter().collect()
}

async fn stop_one(client: &Client, id: &str, subject: &Subject) -> Result<()> {
    post(client, STOP_ROUTE, &subject.query(id)).await.with_context(|| format!("cannot stop fault {id} on {subject}"))
}

async fn post(client: &Client, route: &str, query: &Query) -> Result<()> {
    let response = tokio::time::timeout(TIMEOUT, monitor_api::post(client, route, query)).await;
    response
        .map_err(|_| monitor_api::Error::Transport("the API server did not respond in time".to_owned()))?
        .map(drop)
        .map_err(explain)
}

/// The HTTP status with which the server refused a request for a fault or an object.
pub(crate) fn status_code(error: &anyhow::Error) -> Option<u16> {
    match error.downcast_ref::<monitor_api::Error>() {
        Some(monitor_api::Error::Status { code, .. }) => Some(*code),
        _ => client::error::status(&**error).map(|status| status.code),
    }
}

pub(crate) fn explain(error: monitor_api::Error) -> anyhow::Error {
    match error {
        monitor_api::Error::Unsupported => anyhow!("the API server does not support faults; it must be Coxswain's"),
        other => other.into(),
    }
}

/// The outcome of a request to evict a Pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eviction {
    /// The Pod is terminating or gone.
    Accepted,
    /// A PodDisruptionBudget does not allow it at the moment.
    Blocked,
}

/// Asks to evict this Pod, and no later one of its name.
pub async fn evict(client: &Client, pod: Pod<'_>) -> Result<Eviction> {
    let (namespace, name) = (pod.metadata().namespace(), pod.metadata().name());
    let eviction = json!({
        "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"namespace": namespace, "name": name},
        "deleteOptions": {"preconditions": {"uid": pod.metadata().uid()}},
    });
    let path = objects::path("v1", Some(namespace), "pods", name) + "/eviction";
    match Objects::new(client.clone()).create(&path, &eviction).await.map_err(anyhow::Error::from) {
        Err(error) if status_code(&error) == Some(429) => Ok(Eviction::Blocked),
        Err(error) if !matches!(status_code(&error), Some(404 | 409)) => {
            Err(error.context(format!("cannot evict Pod {namespace}/{name}")))
        }
        _ => Ok(Eviction::Accepted),
    }
}
