//! Sends copies of a request to the mirrors of its route. The request itself never waits for them.

use std::future::poll_fn;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::request::Parts;
use task::shares::Pool;
use tokio::sync::oneshot;

use super::backend::{self, Payload};
use super::body::RequestBody;
use super::client::Client;
use super::headers::Outgoing;
use super::origin::Origin;
use crate::table::Route;
use crate::table::mirror::Mirror;

/// A request with a larger body is not mirrored.
const MAX_BODY_BYTES: usize = 256 * 1024;
/// From the start of the request to the end of the mirrors' responses.
const TIMEOUT: Duration = Duration::from_secs(30);
/// One permit for each copy in progress on this node. Without one, a request is not mirrored.
static COPIES: LazyLock<Pool> = LazyLock::new(|| super::shared_by_namespaces(128));

/// Collects a request body as it passes. Dropping it cancels the copies.
pub(super) struct Tap {
    data: BytesMut,
    complete: oneshot::Sender<Bytes>,
}

impl Tap {
    /// Returns `None` if the body has become too large.
    pub fn push(mut self: Box<Self>, data: &[u8]) -> Option<Box<Self>> {
        (self.data.len() + data.len() <= MAX_BODY_BYTES).then(|| {
            self.data.extend_from_slice(data);
            self
        })
    }

    pub fn finish(self) {
        // The copies may have timed out.
        let _ = self.complete.send(self.data.freeze());
    }
}

/// What the copies of a request need after it has ended.
struct Original {
    client: Arc<Client>,
    request: Parts,
    route: Arc<Route>,
    authority: String,
    target: String,
}

/// Sends the copies once `body` has been read to its end.
pub(super) fn start(client: &Arc<Client>, route: &Arc<Route>, outgoing: &Outgoing<'_>, body: Option<&mut RequestBody>) {
    let all = route.options.filters.iter().flat_map(|filters| &filters.mirrors);
    let chosen: Vec<Mirror> = all.filter(|mirror| fastrand::f64() < mirror.share).cloned().collect();
    if chosen.is_empty() || outgoing.upgrade.is_some() {
        return;
    }
    let count = chosen.len().try_into().unwrap_or(u32::MAX);
    let Ok(permits) = COPIES.try_acquire_many(&route.source.namespace, count) else { return };
    let (complete, completed) = oneshot::channel();
    let tap = Tap { data: BytesMut::new(), complete };
    match body {
        Some(body) => body.tap = Some(Box::new(tap)),
        None => tap.finish(),
    }
    let original = Original {
        client: Arc::clone(client),
        request: outgoing.request.clone(),
        route: Arc::clone(route),
        authority: outgoing.authority.to_owned(),
        target: outgoing.target.to_owned(),
    };
    client::spawn(async move {
        let copy = async {
            let Ok(body) = completed.await else { return };
            futures::future::join_all(chosen.iter().map(|mirror| send(&original, mirror, body.clone()))).await;
        };
        let _ = tokio::time::timeout(TIMEOUT, copy).await;
        drop(permits);
    });
}

async fn send(original: &Original, mirror: &Mirror, body: Bytes) {
    let Original { client, request, route, authority, target } = original;
    let changes = route.options.filters.as_ref().map(|filters| &filters.request_headers);
    let route = &Route { options: Arc::clone(&mirror.options), ..Route::clone(route) };
    let origin = &Origin::new(client, request, &client.shared.table.load().settings);
    let outgoing = Outgoing { request, client, origin, route, authority, target, upgrade: None, changes, expiry: None };
    let body = RequestBody::buffered(body, client);
    let Ok(forwarded) = backend::forward(&mirror.backend, None, &outgoing, body, &mut None).await else { return };
    // A connection is reused only after its response has been read.
    if let Payload::Body(mut content) = forwarded.response.into_body() {
        while let Ok(Some(_)) = poll_fn(|cx| content.poll_frame(cx)).await {}
    }
}
