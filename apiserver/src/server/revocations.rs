//! The API server's part in revocation: it refuses revoked certificates, serves the list to kubelets, and reports
//! signed CertificateSigningRequests to the embedding program, which keeps the records and sets the list.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::{Object, Reason, Status};
use apiserver_auth::authn::node_uid;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Method, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use json::{Value, json};
use revocation::Gate;
use rustls_pki_types::CertificateDer;
use tokio::sync::Notify;
use views::certificates::v1::CertificateSigningRequest;

use super::{Server, Shared};
use crate::http::{BoxError, Response, response};
use crate::pipeline::Call;
use crate::pipeline::commit::unavailable;

/// How long a request for the list waits for a change.
const POLL_TIMEOUT: Duration = Duration::from_secs(300);

/// A certificate that one of the `kubernetes.io` signers is about to store in a request's status.
pub struct Issuance {
    pub pem: Vec<u8>,
    pub signer: String,
    /// The name and the `extra` of the user who created the request.
    pub requester: String,
    pub extra: BTreeMap<String, Vec<String>>,
    pub node_uid: NodeUid,
}

/// Looks up a Node's UID by its name.
pub type NodeUid = Box<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// Records an issuance, or returns why the requester must not get the certificate. After an error, the signer retries.
pub type IssuanceHandler = Box<dyn Fn(Issuance) -> BoxFuture<'static, Result<Option<String>, String>> + Send + Sync>;

/// Returns when the server enforces every revocation up to a revision of the store.
pub type CatchUpHandler = Box<dyn Fn(i64) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

#[derive(Default)]
pub struct Hooks {
    issuance: OnceLock<IssuanceHandler>,
    catch_up: OnceLock<CatchUpHandler>,
    pub renewed: Arc<Notify>,
}

impl Server {
    /// The revocations that this server enforces.
    pub fn revocations(&self) -> Arc<Gate> {
        Arc::clone(self.shared.access.authenticator.revocations())
    }

    /// Only the first call has an effect.
    pub fn set_issuance_handler(&self, handler: IssuanceHandler) {
        self.shared.revocation.issuance.get_or_init(|| handler);
    }

    /// Only the first call has an effect.
    pub fn set_revocation_catch_up(&self, handler: CatchUpHandler) {
        self.shared.revocation.catch_up.get_or_init(|| handler);
    }

    /// Notifies one waiter after each [`Self::renew_certificates`].
    pub fn renewals(&self) -> Arc<Notify> {
        Arc::clone(&self.shared.revocation.renewed)
    }
}

/// The 401 for a revoked connection. Only a genuine certificate gets the reason, so that nobody can probe for names.
pub fn refusal(server: &Shared, chain: &[CertificateDer<'_>]) -> Status {
    let (mut status, verifier) = (Status::unauthorized(), server.access.authenticator.certificates());
    if chain.split_first().is_some_and(|(leaf, rest)| verifier.verify(leaf, rest, jiff::Timestamp::now()).is_ok()) {
        status.message = revocation::MESSAGE.to_owned();
        let (reason, message) = (revocation::CAUSE.to_owned(), status.message.clone());
        status.details.get_or_insert_default().causes.push(api::status::Cause {
            reason,
            message,
            field: String::new(),
        });
    }
    status
}

/// Handles an authorized request for [`revocation::PATH`].
pub async fn serve(server: &Shared, parts: &Parts) -> Result<Response, Status> {
    if parts.method != Method::GET {
        return Err(Status::no_such_method());
    }
    if server.stopping.is_cancelled() {
        return Err(Status::failure(Reason::ServiceUnavailable, "the server is stopping"));
    }
    let gate = Arc::clone(server.access.authenticator.revocations());
    let known = parts.uri.query().and_then(|query| query.strip_prefix("known=")).unwrap_or_default().to_owned();
    if known != gate.current().digest {
        // A server that lags or has no quorum must not replace a kubelet's list with an older one.
        let revision = server.caches.store_revision().await.map_err(unavailable)?;
        if let Some(catch_up) = server.revocation.catch_up.get() {
            catch_up(revision).await.map_err(Status::internal)?;
        }
        return Ok(response::full(StatusCode::OK, "application/json", gate.current().json.clone()));
    }
    let stopping = server.stopping.clone();
    let end = async move {
        let changed = tokio::time::timeout(POLL_TIMEOUT, gate.until(|digest| digest != known));
        stopping.run_until_cancelled(changed).await;
        Ok::<_, BoxError>(Frame::data(Bytes::new()))
    };
    Ok(response::stream("application/json", StreamBody::new(futures::stream::once(Box::pin(end)))))
}

/// Whether a write may store a request's certificate.
pub fn may_issue(call: &Call<'_>) -> bool {
    let gvr = &call.row.gvr;
    call.subresource == "status" && gvr.resource == "certificatesigningrequests" && gvr.group == "certificates.k8s.io"
}

/// Reports the certificate that a write adds to a request. If it is refused, the request fails instead.
pub async fn issue(call: &Call<'_>, old: &Object, mut new: Object) -> Result<Object, Status> {
    let (old, request) = (CertificateSigningRequest::of_map(old), CertificateSigningRequest::of_map(&new));
    let (spec, certificate) = (request.spec(), request.status().certificate());
    // Other signers do not have the CA's key, and could only present an earlier certificate as a new one.
    let is_issued = certificate != old.status().certificate() && spec.signer_name().starts_with("kubernetes.io/");
    let Some(handler) = call.server.revocation.issuance.get().filter(|_| is_issued) else { return Ok(new) };
    let server = Arc::clone(call.server);
    let issuance = Issuance {
        pem: STANDARD.decode(certificate).map_err(Status::internal)?,
        signer: spec.signer_name().to_owned(),
        requester: spec.username().to_owned(),
        extra: spec
            .extra()
            .iter()
            .map(|(key, all)| (key.to_owned(), all.iter().map(str::to_owned).collect()))
            .collect(),
        node_uid: Box::new(move |name| node_uid(&*server, name)),
    };
    let mut conditions = request.status().conditions().as_slice().to_vec();
    if let Some(why) = handler(issuance).await.map_err(Status::internal)? {
        let now = format!("{:.0}", jiff::Timestamp::now());
        conditions.push(json!({
            "type": "Failed", "status": "True", "reason": "Revoked", "message": why,
            "lastUpdateTime": now.as_str(), "lastTransitionTime": now.as_str(),
        }));
        new.insert("status", json!({"conditions": Value::Array(conditions)}));
    }
    Ok(new)
}
