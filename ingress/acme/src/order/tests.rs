//! Orders against a scripted CA.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use json::json;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::*;

/// A CA that offers two profiles, and whose order stays `processing`.
#[derive(Clone, Default)]
struct Slow {
    retry_after: &'static str,
    /// When the order was read.
    polls: Arc<Mutex<Vec<Instant>>>,
}

impl HttpClient for Slow {
    fn request(&self, request: http::Request<BodyWrapper<Bytes>>) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let meta = json!({"profiles": {"short": "", "classic": ""}});
        let body = match request.uri().path() {
            "/dir" => json!({"newNonce": "https://ca/nonce", "newAccount": "", "newOrder": "", "meta": meta}),
            "/order" => {
                self.polls.lock().push(Instant::now());
                json!({"status": "processing", "authorizations": [], "finalize": ""})
            }
            _ => json!({}),
        };
        let mut response = ca::tests::response(200, self.retry_after, &body);
        response.parts.headers.insert("replay-nonce", "a".parse().unwrap());
        Box::pin(ca::check_status(response))
    }
}

async fn account(ca: &Slow) -> Account {
    let key = instant_acme::Key::generate_pkcs8().unwrap().1;
    let builder = Account::builder_with_http(Box::new(ca.clone()));
    builder.from_parts(String::new(), key, "https://ca/dir".to_owned()).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn polling_waits_for_retry_after_up_to_a_minute() {
    let far = "Fri, 01 Jan 2100 00:00:00 GMT";
    for (retry_after, seconds) in [("15", 15), ("86400", 60), (far, 60), ("0", 0), ("soon", 0)] {
        let ca = Slow { retry_after, ..Slow::default() };
        let mut order = account(&ca).await.order("https://ca/order".to_owned()).await.unwrap();
        let start = Instant::now();
        assert!(matches!(poll::scope(finalize(&mut order, &[], "")).await, Err(Failed::Temporary(_))));
        let polls = ca.polls.lock();
        assert!(polls[2] > polls[1] && (polls[2] - polls[1]).as_secs() == seconds, "{retry_after}");
        assert!(start.elapsed() < Duration::from_secs(240));
    }
}

/// A CA whose order is `ready` when it is read first, and has been finalized by a request whose response was lost.
#[derive(Clone, Default)]
struct Finalized(Arc<Mutex<bool>>);

impl HttpClient for Finalized {
    fn request(&self, request: http::Request<BodyWrapper<Bytes>>) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let (status, body) = match request.uri().path() {
            "/dir" => (200, json!({"newNonce": "https://ca/nonce", "newAccount": "", "newOrder": ""})),
            "/order" => {
                let status = if *self.0.lock() { "valid" } else { "ready" };
                let (finalize, certificate) = ("https://ca/finalize", "https://ca/certificate");
                (200, json!({"status": status, "authorizations": [], "finalize": finalize, "certificate": certificate}))
            }
            "/finalize" => {
                *self.0.lock() = true;
                (403, json!({"type": "urn:ietf:params:acme:error:orderNotReady"}))
            }
            _ => (200, json!("chain")),
        };
        let mut response = ca::tests::response(status, "", &body);
        response.parts.headers.insert("replay-nonce", "a".parse().unwrap());
        Box::pin(ca::check_status(response))
    }
}

#[tokio::test(start_paused = true)]
async fn an_order_that_an_earlier_request_has_finalized_gives_its_certificate() {
    let key = instant_acme::Key::generate_pkcs8().unwrap().1;
    let builder = Account::builder_with_http(Box::new(Finalized::default()));
    let account = builder.from_parts(String::new(), key, "https://ca/dir".to_owned()).await.unwrap();
    let mut order = account.order("https://ca/order".to_owned()).await.unwrap();
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
    let chain = poll::scope(finalize(&mut order, &["a.test".to_owned()], &key)).await;
    assert_eq!(chain.ok().as_deref(), Some("\"chain\""));
}

#[tokio::test]
async fn a_profile_must_be_in_the_directory() {
    let account = account(&Slow::default()).await;
    assert!(ca::check_profile(&account, "short").is_ok());
    let error = ca::check_profile(&account, "shrot").unwrap_err().to_string();
    assert!(error.contains("does not offer the profile shrot: it offers classic, short"), "{error}");
}

#[test]
fn a_token_cannot_break_out_of_its_line_or_path() {
    assert!(is_key_authorization("a-B_9.x"));
    assert!(["", "a", ".x", "a\nb.x", "../a.x", "a.b.x"].iter().all(|text| !is_key_authorization(text)));
}
