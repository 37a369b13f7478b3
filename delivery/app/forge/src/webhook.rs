//! Receives webhooks on any server. A valid one asks the App's controller to poll, and its payload is never parsed.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use app::{CONTROLLER_USER, GROUP, Id, PLURAL, POLL_ANNOTATION, VERSION};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::error::has_code;
use client::{Objects, objects};
use extension::Body;
use futures::StreamExt as _;
use http::request::Parts;
use http::{Method, StatusCode};
use json::{Value, json};
use kube::Client;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};
use views::core::v1::{LocalObjectReference, Secret};

use crate::in_flight::InFlight;
use crate::limit::RateLimit;
use crate::signature::Check;

const PREFIX: &str = "/cox/hooks/";
const MAX_BODY_BYTES: usize = 5 << 20;
const MAX_NAME: usize = 253;
const MAX_CACHED_SECRETS: usize = 4096;
const MAX_CACHED_SECRET_BYTES: usize = 1024;
/// Forges give up after about as long.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A refusal takes at least this long, so that its time does not reveal whether the App exists.
const REFUSAL_TIME: Duration = Duration::from_millis(100);

views::view! {
    /// What a webhook needs of an App. The rest of its spec may be invalid.
    struct App<'a> { spec: Spec<'a> }
    struct Spec<'a> { webhook: Webhook<'a> }
    struct Webhook<'a> { secret_ref: LocalObjectReference<'a> = "secretRef" }
}

/// A status and a plain text.
pub type Response = (StatusCode, &'static str);

const REFUSED: Response =
    (StatusCode::UNAUTHORIZED, "the secret is wrong, or this path names no App that has a webhook secret\n");
const TOO_MANY: Response = (StatusCode::TOO_MANY_REQUESTS, "too many requests\n");
const TOO_LARGE: Response = (StatusCode::PAYLOAD_TOO_LARGE, "the body is larger than 5 MiB\n");

/// The path of an App's webhook on the API server.
pub fn path(id: &Id) -> String {
    format!("{PREFIX}{id}")
}

/// The reverse of [`path`]. The names are safe in a URL.
pub fn parse(path: &str) -> Option<Id> {
    let is_name = |name: &str| {
        name.len() <= MAX_NAME
            && name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte))
    };
    let (namespace, name) = path.strip_prefix(PREFIX)?.split_once('/')?;
    (is_name(namespace) && is_name(name)).then(|| Id { namespace: namespace.to_owned(), name: name.to_owned() })
}

/// Makes a client that acts as a user. `None` if the API server has stopped.
pub type Connect = Box<dyn Fn(&str) -> Option<Client> + Send + Sync>;

/// Does nothing between requests.
pub struct Receiver {
    connect: Connect,
    /// Limits the requests that read an App's secret from the API server.
    lookups: RateLimit,
    /// The secrets as last read. They check the requests over that limit, so that a flood does not shut the forge out.
    secrets: Mutex<HashMap<Id, Vec<u8>>>,
    /// Limits the requests that have the secret.
    polls: RateLimit,
    in_flight: InFlight,
}

impl Receiver {
    /// The receiver acts as the App controller's user.
    pub fn new(connect: Connect) -> Self {
        let (lookups, secrets, polls) = Default::default();
        Self { connect, lookups, secrets, polls, in_flight: InFlight::default() }
    }

    /// Handles a request of an unauthenticated client. Without the secret, the response is the same for every App.
    pub async fn handle(&self, request: Parts, body: Body) -> Response {
        let Some(id) = parse(request.uri.path()) else {
            return (StatusCode::NOT_FOUND, "expected /cox/hooks/NAMESPACE/APP\n");
        };
        if request.method != Method::POST {
            return (StatusCode::METHOD_NOT_ALLOWED, "only POST is supported\n");
        }
        let started = Instant::now();
        let received = tokio::select! {
            received = timeout(TIMEOUT, self.receive(&id, &request, body)) => received,
            _ = self.in_flight.enter(&id.namespace) => return TOO_MANY,
        };
        let response = match received {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => {
                tracing::warn!(app = %id, error = client::error::message(&*error), "handling a webhook failed");
                (StatusCode::SERVICE_UNAVAILABLE, "the cluster is unavailable\n")
            }
            Err(_) => (StatusCode::REQUEST_TIMEOUT, "the request took more than 10 s\n"),
        };
        if !response.0.is_success() {
            sleep_until(started + REFUSAL_TIME).await;
        }
        response
    }

    async fn receive(&self, id: &Id, request: &Parts, body: Body) -> Result<Response> {
        let connect = || (self.connect)(CONTROLLER_USER).map(Objects::new).context("the API server has stopped");
        let is_within = |limit: &RateLimit| limit.allow(request.uri.path(), Instant::now().into_std());
        let app = format!("/apis/{GROUP}/{VERSION}/namespaces/{}/{PLURAL}/{}", id.namespace, id.name);
        let is_fresh = is_within(&self.lookups);
        let (secret, refusal) = if is_fresh {
            let secret = secret(&connect()?, id, &app).await?;
            self.cache(id, &secret);
            (secret, REFUSED)
        } else {
            (self.secrets.lock().get(id).cloned().unwrap_or_default(), TOO_MANY)
        };
        let mut check = Check::new(&secret);
        if let Err(response) = read(body, &mut check).await {
            return Ok(response);
        }
        if !check.accepts(&request.headers) {
            return Ok(refusal);
        }
        if !is_within(&self.polls) {
            return Ok(TOO_MANY);
        }
        if request.headers.get("x-github-event").is_some_and(|event| event == "ping") {
            return Ok((StatusCode::OK, "pong\n"));
        }
        // A cached secret may be that of a deleted App with the same name.
        if !is_fresh {
            let current = self::secret(&connect()?, id, &app).await?;
            if current != secret {
                self.cache(id, &current);
                return Ok(refusal);
            }
        }
        let patch = json!({"metadata": {"annotations": {POLL_ANNOTATION: jiff::Timestamp::now().to_string()}}});
        connect()?.merge_patch(&objects::with_query(&app, "fieldManager", "cox-webhook"), &patch).await?;
        Ok((StatusCode::OK, "polling now\n"))
    }

    fn cache(&self, id: &Id, secret: &[u8]) {
        let mut secrets = self.secrets.lock();
        secrets.remove(id);
        if (1..=MAX_CACHED_SECRET_BYTES).contains(&secret.len()) {
            if secrets.len() >= MAX_CACHED_SECRETS {
                secrets.clear();
            }
            secrets.insert(id.clone(), secret.to_vec());
        }
    }
}

async fn read(mut body: Body, check: &mut Check) -> Result<(), Response> {
    let mut length = 0;
    while let Some(piece) = body.next().await {
        let piece = piece.map_err(|_| (StatusCode::BAD_REQUEST, "the body is incomplete\n"))?;
        length += piece.len();
        if length > MAX_BODY_BYTES {
            return Err(TOO_LARGE);
        }
        check.update(&piece);
    }
    Ok(())
}

/// Empty if the App, its Secret or the entry is missing.
async fn secret(client: &Objects, id: &Id, app: &str) -> Result<Vec<u8>> {
    let app = get(client, app).await?;
    let name = App::of(&app).spec().webhook().secret_ref().name();
    if name.is_empty() {
        return Ok(Vec::new());
    }
    let secret = get(client, &objects::path("v1", Some(&id.namespace), "secrets", name)).await?;
    Ok(STANDARD.decode(Secret::of(&secret).data().get("token").unwrap_or_default())?)
}

/// Null if there is no such object, or can be none.
async fn get(client: &Objects, path: &str) -> Result<Value> {
    match client.get(path).await {
        Err(error) if has_code(&error, 400) || has_code(&error, 404) => Ok(Value::Null),
        result => Ok(result?),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn requests_without_the_secret_do_not_use_up_the_forges_limit() {
        let id = Id { namespace: "team".to_owned(), name: "shop".to_owned() };
        let receiver = Receiver::new(Box::new(|_| None));
        let use_up = |limit: &RateLimit| limit.allow(&path(&id), std::time::Instant::now() + Duration::from_secs(3600));
        let ping = async |token: &str| {
            let request =
                http::Request::post(path(&id)).header("x-github-event", "ping").header("x-gitlab-token", token);
            receiver.handle(request.body(()).unwrap().into_parts().0, futures::stream::empty().boxed()).await.0
        };
        receiver.cache(&id, b"secret");
        use_up(&receiver.lookups);
        assert_eq!([ping("wrong").await.as_u16(), ping("secret").await.as_u16()], [429, 200]);
        receiver.cache(&id, b"");
        assert_eq!([ping("").await, ping("secret").await], [TOO_MANY.0; 2], "the Secret was deleted");
        receiver.cache(&id, b"secret");
        use_up(&receiver.polls);
        assert_eq!(ping("secret").await, TOO_MANY.0);
    }

    #[tokio::test]
    async fn requests_that_never_end_displace_each_other_and_not_another_namespaces() {
        let receiver = Receiver::new(Box::new(|_| None));
        let ping = |namespace: &str, body: Body| {
            let id = Id { namespace: namespace.to_owned(), name: "shop".to_owned() };
            receiver.cache(&id, b"secret");
            receiver.lookups.allow(&path(&id), std::time::Instant::now() + Duration::from_secs(3600));
            let request =
                http::Request::post(path(&id)).header("x-github-event", "ping").header("x-gitlab-token", "secret");
            Box::pin(receiver.handle(request.body(()).unwrap().into_parts().0, body))
        };
        let mut slow = Vec::new();
        for namespace in std::iter::once("a").chain(["b"; crate::in_flight::MAX_IN_FLIGHT - 1]) {
            let mut request = ping(namespace, futures::stream::pending().boxed());
            assert!(futures::poll!(&mut request).is_pending());
            slow.push(request);
        }
        assert_eq!(ping("a", futures::stream::empty().boxed()).await.0, StatusCode::OK);
        let (response, position, _) = futures::future::select_all(slow).await;
        assert_eq!((response, position), (TOO_MANY, 1));
    }

    #[tokio::test]
    async fn a_body_is_read_only_up_to_the_limit() {
        let mebibytes = |count: usize| futures::stream::repeat_with(|| Ok(vec![0; 1 << 20].into())).take(count).boxed();
        assert_eq!(read(mebibytes(5), &mut Check::new(b"secret")).await, Ok(()));
        assert_eq!(read(mebibytes(usize::MAX), &mut Check::new(b"secret")).await, Err(TOO_LARGE));
    }

    #[test]
    fn only_two_names_follow_the_prefix() {
        let id = Id { namespace: "team-1".to_owned(), name: "shop".to_owned() };
        assert_eq!(parse(&path(&id)), Some(id));
        for rest in ["", "a", "a/", "/b", "a/b/c", "a/..", "../b", "a/b%2Fstatus", "a/B", &format!("a/{:0254}", 0)] {
            assert_eq!(parse(&format!("{PREFIX}{rest}")), None, "{rest}");
        }
    }

    #[tokio::test]
    async fn the_cached_secret_of_a_deleted_app_starts_no_poll_of_its_successor() {
        let without_webhook = tower::service_fn(|_: http::Request<kube::client::Body>| {
            std::future::ready(http::Response::builder().body(kube::client::Body::from(b"{}".to_vec())))
        });
        let client = client::in_process(without_webhook, "default");
        let receiver = Receiver::new(Box::new(move |_| Some(client.clone())));
        let id = Id { namespace: "team".to_owned(), name: "shop".to_owned() };
        receiver.cache(&id, b"secret");
        receiver.lookups.allow(&path(&id), std::time::Instant::now() + Duration::from_secs(3600));
        let request = http::Request::post(path(&id)).header("x-gitlab-token", "secret").body(()).unwrap();
        assert_eq!(receiver.handle(request.into_parts().0, futures::stream::empty().boxed()).await, TOO_MANY);
        assert!(receiver.secrets.lock().is_empty());
    }
}
