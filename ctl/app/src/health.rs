//! Examines Apps as `cox why` does, with the user's own rights.

use std::sync::Arc;
use std::time::Duration;

use diagnose::{APP, Change, Key, Object, Style};
use diagnose_fetch::{AppHealth, AppState, Question, Verdicts};
use json::Value;
use tokio::time::timeout;

/// For the lists of objects, and again for the nodes' reports. It is longer than a server waits for a silent node,
/// twice, so that the other nodes' reports still count.
const TIMEOUT: Duration = Duration::from_secs(12);

/// The health of some Apps.
pub struct Examined {
    /// In the order of the Apps.
    pub healths: Vec<AppHealth>,
    /// Why the health of an App is unknown. Empty if none is.
    pub notes: Vec<String>,
    /// An App seems healthy, but none of its objects was seen.
    has_unseen: bool,
}

/// Reads the objects in one namespace, or in all, once for all `apps`. It never fails: their health is then unknown.
/// A user who may not list Pods in all namespaces gets those of `fallback`.
pub async fn examine(client: &kube::Client, apps: &[Value], namespace: Option<&str>, fallback: &str) -> Examined {
    let examined = Box::pin(examine_in(client, apps, namespace, fallback)).await;
    // An App may deploy to another namespace than its own.
    if examined.has_unseen && namespace.is_some() {
        return Box::pin(examine_in(client, apps, None, fallback)).await;
    }
    examined
}

async fn examine_in(client: &kube::Client, apps: &[Value], namespace: Option<&str>, fallback: &str) -> Examined {
    let unknown =
        |why: String| Examined { healths: vec![AppHealth::default(); apps.len()], notes: vec![why], has_unseen: false };
    let mut snapshot = match timeout(TIMEOUT, Box::pin(diagnose_fetch::snapshot(client, namespace, fallback))).await {
        Ok(Ok(snapshot)) => snapshot,
        Ok(Err(error)) => return unknown(format!("cannot read the objects: {error}")),
        Err(_) => return unknown(format!("reading the objects took over {} s", TIMEOUT.as_secs())),
    };
    let (world, now) = (&mut snapshot.world, jiff::Timestamp::now().as_second());
    let mut keys: Vec<Key> = Vec::new();
    for app in apps.iter().map(|app| Object::new(APP, app.clone())) {
        keys.push(app.key.clone());
        world.apply(Change::Upsert(Arc::new(app)));
    }
    // This adds the nodes' reports to the world, and reads no log.
    let (question, style) = (Question::Status, Style { namespace: namespace.map(str::to_owned), ..Style::default() });
    if timeout(TIMEOUT, Box::pin(diagnose_fetch::explain(client, world, &question, &style, now))).await.is_err() {
        snapshot.notes.push(format!("a node did not report within {} s", TIMEOUT.as_secs()));
    }
    let verdicts = Verdicts::new(world, now).with_style(&style);
    let healths: Vec<AppHealth> = keys.iter().map(|key| verdicts.app_health(key)).collect();
    let has_unknown = healths.iter().any(|health| health.state == AppState::Unknown);
    let notes = snapshot.notes.iter().chain(world.notes()).filter(|_| has_unknown).cloned().collect();
    let is_unseen = |(key, health): (&Key, &AppHealth)| {
        health.state == AppState::Healthy && verdicts.engine().deployed_by(key).is_empty()
    };
    let has_unseen = keys.iter().zip(&healths).any(is_unseen);
    Examined { healths, notes, has_unseen }
}
