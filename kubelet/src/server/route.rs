//! From a path to what answers it.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use client::ToJson as _;
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::Frame;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde_json::json;
use server::strangers::Standing;

use crate::agent::Agent;
use crate::eviction;

use super::auth::Authorizer;
use super::identity::User;
use super::{exec, log_query, logs, metrics, network_check, portforward, reachability};
use super::{shared_images, summary, system_logs, transfer};

pub(super) type Answer = Response<UnsyncBoxBody<Bytes, std::io::Error>>;

/// A query with every value of each name.
#[derive(Clone, Debug, Default)]
pub(super) struct Query(Vec<(String, String)>);

impl Query {
    pub fn parse(text: &str) -> Self {
        let decode = |s: &str| percent_decode(&s.replace('+', " "));
        let pairs = text.split('&').filter(|p| !p.is_empty());
        Self(pairs.map(|p| p.split_once('=').unwrap_or((p, ""))).map(|(k, v)| (decode(k), decode(v))).collect())
    }

    pub fn all(&self, name: &str) -> Vec<String> {
        self.0.iter().filter(|(k, _)| k == name).map(|(_, v)| v.clone()).collect()
    }

    /// `1` and `true` are yes; upstream's API server and its clients differ in which they write.
    pub fn flag(&self, names: &[&str]) -> bool {
        self.0.iter().any(|(k, v)| names.contains(&k.as_str()) && (v == "1" || v == "true"))
    }

    pub fn map(&self) -> HashMap<String, String> {
        self.0.iter().cloned().collect()
    }
}

fn percent_decode(text: &str) -> String {
    util::percent::decode_lossy(text).into_owned()
}

/// What looks into Pods (`enableDebuggingHandlers`).
const DEBUGGING: [&str; 7] = ["exec", "attach", "portForward", "containerLogs", "runningpods", "logs", "networkCheck"];

/// The first segments of the paths that upstream's kubelet has too. Any other must be in [`extension::routes::NODE`].
const UPSTREAM: [&str; 11] = [
    "attach",
    "configz",
    "containerLogs",
    "exec",
    "healthz",
    "logs",
    "metrics",
    "pods",
    "portForward",
    "runningpods",
    "stats",
];

pub(super) struct Router {
    pub agent: Arc<Agent>,
    authorizer: Authorizer,
    /// CPU time as it was read for the last summary.
    reading: Mutex<Option<summary::Reading>>,
}

impl Router {
    pub fn new(agent: Arc<Agent>) -> Self {
        Self { authorizer: Authorizer::new(agent.clone()), reading: Mutex::default(), agent }
    }

    pub async fn serve(
        &self,
        request: Request<()>,
        user: Option<User>,
        standing: &Standing,
        credentials: &revocation::Connection,
    ) -> Answer {
        let user = match self.authorizer.identify(user, request.headers(), credentials).await {
            Ok(user) => user,
            Err((code, message)) => return text(code, message),
        };
        standing.vouch();
        if transfer::is_standby_request(&user, request.uri()) {
            return self.answer(request, &user.name).await;
        }
        if let Err((code, message)) = self.authorizer.check_node(&user).await {
            return text(code, message);
        }
        let client = user.name.clone();
        let path = request.uri().path();
        if shared_images::is_request_of_node(&user, path) || transfer::is_request_of_node(&user, path) {
            return self.answer(request, &client).await;
        }
        if let Err((code, message)) = self.authorizer.check(user, request.method(), request.uri().path()).await {
            return text(code, message);
        }
        self.answer(request, &client).await
    }

    /// Handles an authorized request of the user with the name `client`.
    pub async fn answer(&self, request: Request<()>, client: &str) -> Answer {
        let query = Query::parse(request.uri().query().unwrap_or(""));
        let parts: Vec<String> = request.uri().path().trim_matches('/').split('/').map(percent_decode).collect();
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        let agent = &self.agent;
        if !agent.config.debugging && DEBUGGING.contains(&parts[0]) {
            return text(StatusCode::METHOD_NOT_ALLOWED, "Debug endpoints are disabled.\n");
        }
        if !UPSTREAM.contains(&parts[0]) && extension::routes::of_node(request.uri().path()).is_none() {
            return text(StatusCode::NOT_FOUND, "404 page not found\n");
        }
        match parts[..] {
            ["healthz"] | ["healthz", "ping" | "log" | "syncloop"] => text(StatusCode::OK, "ok"),
            ["pods"] => pods(agent, Listed::All),
            ["runningpods"] => pods(agent, Listed::Active),
            ["configz"] => json(&configz(agent)),
            ["metrics"] => metrics::kubelet(agent).await,
            ["metrics", "resource"] => metrics::resource(agent).await,
            ["localVolumes", name] => super::local_volumes::serve(agent, &request, name).await,
            ["localVolumes", group, name] => {
                super::local_volumes::serve(agent, &request, &format!("{group}/{name}")).await
            }
            ["transfer" | "stream", operation] => transfer::serve(agent, operation, client, request),
            ["monitor", ..] => super::extension::serve(agent, request).await,
            ["revocations"] => super::revocations::confirm(&query).await,
            ["demand", operation] => super::demand::serve(agent, request.method(), operation, &query).await,
            ["reachability"] => reachability::serve(request.method(), &query).await,
            [crate::sharing::PATH, name, digest] => {
                shared_images::serve(agent, request.method(), client, name, digest).await
            }
            [client::image_copies::PATH, name] => shared_images::copy(agent, request.method(), name).await,
            ["networkCheck", namespace, pod] => network_check::serve(agent, namespace, pod, request).await,
            ["metrics", "cadvisor"] => metrics::cadvisor(agent).await,
            ["metrics", "probes"] => metrics::probes(agent).await,
            ["metrics", component] => metrics::of_component(agent, component),
            ["stats", "summary"] => summary::summary(agent, &self.reading, query.flag(&["only_cpu_and_memory"])).await,
            ["logs", ..] if !agent.config.system_logs => {
                text(StatusCode::METHOD_NOT_ALLOWED, "logs endpoint is disabled.\n")
            }
            ["logs", ref path @ ..] if agent.config.system_log_queries && log_query::is_one(&query) => {
                log_query::serve(path, &query).await
            }
            ["logs", ref path @ ..] => system_logs::serve(path).await,
            ["containerLogs", namespace, pod, container] => logs::serve(agent, namespace, pod, container, &query).await,
            ["exec", namespace, pod, container] | ["exec", namespace, pod, _, container] => {
                exec::exec(agent, namespace, pod, container, &query, request)
            }
            ["attach", namespace, pod, container] | ["attach", namespace, pod, _, container] => {
                exec::attach(agent, namespace, pod, container, &query, request)
            }
            ["portForward", namespace, pod] | ["portForward", namespace, pod, _] => {
                portforward::serve(agent, namespace, pod, request)
            }
            _ => text(StatusCode::NOT_FOUND, "404 page not found\n"),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Listed {
    All,
    Active,
}

/// The node's Pods with the status that the kubelet has of them. The list is streamed, because thousands of finished
/// Pods do not fit into a small node's memory when they are unpacked.
fn pods(agent: &Agent, wanted: Listed) -> Answer {
    let all = agent.pods.snapshots(&|_| wanted == Listed::All);
    let items = all
        .filter(move |s| s.active || wanted == Listed::All)
        .map(|s| Pod { status: Some(s.status.clone()), ..(*s.pod).clone() });
    let frames = pod_list(items).map(|part| part.map(|bytes| Frame::data(Bytes::from(bytes))));
    let mut response = Response::new(UnsyncBoxBody::new(StreamBody::new(futures::stream::iter(frames))));
    response.headers_mut().insert(header::CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
    response
}

/// The JSON of a PodList in parts. Each Pod is taken from `pods` when its part is read.
fn pod_list(pods: impl Iterator<Item = Pod>) -> impl Iterator<Item = std::io::Result<Vec<u8>>> {
    let start = br#"{"kind":"PodList","apiVersion":"v1","metadata":{},"items":["#.to_vec();
    let items = pods.enumerate().map(|(index, pod)| -> std::io::Result<Vec<u8>> {
        let mut part = Pod::to_json(&pod)?;
        if index > 0 {
            part.insert(0, b',');
        }
        Ok(part)
    });
    std::iter::once(Ok(start)).chain(items).chain(std::iter::once(Ok(b"]}".to_vec())))
}

/// The configuration as it was said, and what of it the node itself decided.
fn configz(agent: &Agent) -> serde_json::Value {
    let config = &agent.config;
    let mut shown = config.shown.clone();
    for (field, value) in [
        ("clusterDNS", json!(config.cluster_dns)),
        ("staticPodPath", json!(config.static_pod_dir)),
        ("podLogsDir", json!(config.pod_log_dir)),
        ("port", json!(config.listen.map_or(0, |listen| listen.port()))),
        ("evictionHard", json!(eviction::shown(&config.eviction, &agent.machine))),
        ("cgroupRoot", json!(config.cgroup_root)),
    ] {
        shown[field] = value;
    }
    // They are credentials, mostly.
    if let Some(serde_json::Value::Object(headers)) = shown.get_mut("staticPodURLHeader") {
        headers.values_mut().for_each(|values| *values = json!(["<masked>"]));
    }
    json!({"kubeletconfig": shown})
}

pub(super) fn body(bytes: impl Into<Bytes>) -> UnsyncBoxBody<Bytes, std::io::Error> {
    UnsyncBoxBody::new(Full::new(bytes.into()).map_err(|e| match e {}))
}

pub(super) fn text(code: StatusCode, message: impl Into<String>) -> Answer {
    let mut answer = Response::new(body(message.into()));
    *answer.status_mut() = code;
    let plain = http::HeaderValue::from_static("text/plain; charset=utf-8");
    answer.headers_mut().insert(header::CONTENT_TYPE, plain);
    answer
}

pub(super) fn json(value: &serde_json::Value) -> Answer {
    let mut answer = Response::new(body(value.to_string()));
    answer.headers_mut().insert(header::CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_streamed_pod_list_is_one_json_document() -> std::io::Result<()> {
        for count in [0, 1, 3] {
            let parts: Vec<Vec<u8>> = pod_list(vec![Pod::default(); count].into_iter()).collect::<Result<_, _>>()?;
            let list: serde_json::Value = serde_json::from_slice(&parts.concat())?;
            assert_eq!(list["kind"], "PodList");
            assert_eq!(list["items"].as_array().map(Vec::len), Some(count));
        }
        Ok(())
    }

    #[test]
    fn queries() {
        let query = Query::parse("command=sh&command=-c&command=a%20b%2Fc+d&input=1&tty=true&error=0");
        assert_eq!(query.all("command"), ["sh", "-c", "a b/c d"]);
        assert!(query.flag(&["input", "stdin"]) && query.flag(&["tty"]) && !query.flag(&["error"]));
    }
}
