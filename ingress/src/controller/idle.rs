//! Waits, with a single watch, until the Ingress is in use. If it is not, closes the ports of the previous run.

use std::sync::Arc;

use client::{Api, Backoff, Informer, watch};
use handover::Handover;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::Client;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::json::Json;
use super::state::{NAME, State};
use crate::plan::class::{self, Class};
use crate::plan::model::class_of;

pub(super) fn notifying<T: Send + Sync + 'static>(changed: &Arc<Notify>) -> Informer<T> {
    let (informer, changed) = (Informer::idle(), Arc::clone(changed));
    informer.on_change(move |_| changed.notify_one());
    informer
}

/// For an agent: returns when the leader has published its state.
pub(super) async fn until_published(client: &Client, handover: &Handover) {
    let (changed, stop) = (Arc::new(Notify::new()), CancellationToken::new());
    let _watching = stop.clone().drop_guard();
    let state = notifying(&changed);
    State::watch(&state, client, &stop);
    state.synced().await;
    if state.is_empty() {
        handover.release().await;
    }
    while state.is_empty() {
        changed.notified().await;
    }
}

/// For a server: returns when an Ingress of our classes exists. Classes are watched only while any Ingress does.
///
/// Also returns if the state is left over, because a leader stopped just as the last Ingress was deleted.
pub(super) async fn until_used(client: &Client, handover: &Handover, unserved: &Notify) {
    let mut backoff = Backoff::default();
    loop {
        match State::api(client).get_opt(NAME).await {
            Ok(Some(_)) => return,
            Ok(None) => break,
            Err(error) => tracing::debug!(%error, "cannot read the state of the Ingress; retrying"),
        }
        tokio::time::sleep(backoff.wait()).await;
    }
    handover.release().await;
    let (changed, stop) = (Arc::new(Notify::new()), CancellationToken::new());
    let _watching = stop.clone().drop_guard();
    let ingresses: Informer<Option<String>> = notifying(&changed);
    let keep = |ingress: Json<Ingress>| class_of(&ingress.0);
    ingresses.watch_keeping(Api::all(client.clone()), watch::Config::default(), stop.clone(), keep);
    loop {
        while ingresses.is_empty() {
            changed.notified().await;
        }
        let (classes, stop) = (notifying::<Class>(&changed), stop.child_token());
        let _watching = stop.clone().drop_guard();
        let keep = |class: Json<IngressClass>| Class::from(class.0);
        classes.watch_keeping(Api::all(client.clone()), watch::Config::default(), stop, keep);
        classes.synced().await;
        while !ingresses.is_empty() {
            let classes: Vec<Class> = classes.list().into_iter().map(Arc::unwrap_or_clone).collect();
            if !ingresses.filter(|name| class::select(&classes, name.as_deref()).is_some()).is_empty() {
                return;
            }
            if !ingresses.filter(|name| class::is_missing(&classes, name.as_deref())).is_empty() {
                unserved.notify_one();
            }
            changed.notified().await;
        }
    }
}
