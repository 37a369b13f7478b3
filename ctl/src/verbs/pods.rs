//! What verbs about Pods share: which Pods a word means, which container, and reading answers line by line.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use json::Value;
use kube::client::Body;

use super::pod_order::{self, Purpose};
use super::watching::retrying;
use crate::Resource;
use crate::error::Result;
use crate::flags::Args;
use crate::session::{Query, Session};
use crate::target::Target;

/// Pause between requests while waiting for a state.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long `logs` waits by default for the first Pod of a workload.
const LOGS_TIMEOUT: Duration = Duration::from_secs(20);
/// The same for commands that connect to a Pod.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest line that is held.
const LONGEST: usize = 64 << 20;

/// The lines of an answer, as they come.
pub(crate) struct Lines {
    body: Body,
    rest: BytesMut,
}

impl Lines {
    pub(crate) fn of(body: Body) -> Self {
        Self { body, rest: BytesMut::new() }
    }

    /// The next line without its end; `None` when the answer is over.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>> {
        let line = self.next_with_end().await?;
        Ok(line.map(|mut line| {
            if line.last() == Some(&b'\n') {
                line.truncate(line.len() - 1);
            }
            line
        }))
    }

    /// The next line with its end; the last one may have none.
    pub(crate) async fn next_with_end(&mut self) -> Result<Option<Bytes>> {
        let mut searched = 0;
        loop {
            if let Some(at) = self.rest[searched..].iter().position(|b| *b == b'\n') {
                return Ok(Some(self.rest.split_to(searched + at + 1).freeze()));
            }
            searched = self.rest.len();
            if searched > LONGEST {
                bail!("a line of the server's response is longer than {LONGEST} bytes");
            }
            match self.body.frame().await {
                Some(frame) => {
                    let frame = frame.context("read the server's response")?;
                    if let Ok(data) = frame.into_data() {
                        self.rest.extend_from_slice(&data);
                    }
                }
                None if self.rest.is_empty() => return Ok(None),
                None => return Ok(Some(self.rest.split().freeze())),
            }
        }
    }
}

/// The target that `POD` or `TYPE/NAME` names.
pub(crate) async fn pod_or_owner(session: &Session, word: &str) -> Result<Target> {
    let discovery = session.discovery().await?;
    let (ty, name) = word.split_once('/').unwrap_or(("pods", word));
    let resource = discovery.find(ty)?.clone();
    Ok(Target { resource, namespace: session.namespace.clone(), name: name.to_owned(), object: None, source: None })
}

/// The selector of an object's Pods as the text of a query.
pub(crate) fn selector_of(object: &Value) -> Result<String> {
    let selector = object.pointer("/spec/selector").with_context(|| {
        let kind = object.get("kind").and_then(Value::as_str).unwrap_or_default();
        format!("selector for *v1.{kind} not implemented")
    })?;
    let is_map = selector.as_object().is_some_and(|map| map.values().all(Value::is_string));
    let parsed = match selector.as_object() {
        Some(map) if is_map => api::labels::Selector::from_map(map),
        _ => api::labels::Selector::from_label_selector(Some(selector)).map_err(|error| anyhow!(error))?,
    };
    Ok(parsed.to_string())
}

/// The Pods of a namespace that a selector chooses.
pub(crate) async fn matching(session: &Session, namespace: &str, selector: &str) -> Result<Vec<Value>> {
    let query = Query::new().with_some("labelSelector", Some(selector));
    let mut list = session.list(&pods_path(namespace), &query).await?;
    Ok(list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default())
}

pub(crate) fn pods_path(namespace: &str) -> String {
    if namespace.is_empty() { "/api/v1/pods".to_owned() } else { format!("/api/v1/namespaces/{namespace}/pods") }
}

/// The target if it is a Pod, else the Pods that it selects, the best for `purpose` first. There may be none.
pub(crate) async fn pods_of(session: &Session, target: &Target, purpose: Purpose) -> Result<Vec<Value>> {
    let object = target.get(session).await?;
    if target.resource.is("", "Pod") {
        return Ok(vec![object]);
    }
    let selector = selector_of(&object).with_context(|| {
        let action = if purpose == Purpose::Logs { "get the logs from" } else { "attach to" };
        format!("cannot {action} *v1.{}", target.resource.kind)
    })?;
    let mut pods = matching(session, &target.namespace, &selector).await?;
    pod_order::sort(&mut pods, purpose);
    Ok(pods)
}

/// As [`pods_of`], but waits until there is a Pod, because a new workload has none yet. With --pod-running-timeout it
/// waits for one that is no longer pending.
pub(crate) async fn started_pods_of(
    session: &Session,
    args: &Args,
    target: &Target,
    purpose: Purpose,
) -> Result<Vec<Value>> {
    let running_timeout = args.timeout("pod-running-timeout")?;
    let timeout = match (running_timeout, purpose) {
        (Some(timeout), _) => timeout,
        (None, _) if args.has("pod-running-timeout") => Duration::ZERO,
        (None, Purpose::Logs) => LOGS_TIMEOUT,
        (None, Purpose::Connect) => CONNECT_TIMEOUT,
    };
    let will_do = |pod: &Value| running_timeout.is_none() || !matches!(text(pod, "/status/phase"), "" | "Pending");
    let start = tokio::time::Instant::now();
    let read = async || pods_of(session, target, purpose).await;
    let mut pods = read().await?;
    loop {
        if pods.iter().any(will_do) {
            return Ok(pods);
        }
        if start.elapsed() >= timeout {
            match running_timeout {
                Some(_) => bail!("timed out waiting for a running pod of {}", target.shown()),
                None => bail!("timed out waiting for the condition: {} has no pods", target.shown()),
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Ok(result) = tokio::time::timeout(timeout.saturating_sub(start.elapsed()), retrying(read)).await {
            pods = result?;
        }
    }
}

pub(crate) fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

pub(crate) fn items<'a>(value: &'a Value, pointer: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    value.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
}

/// Names of a Pod's containers, with the field they stand in.
pub(crate) fn containers(pod: &Value) -> impl Iterator<Item = (&'static str, &str)> {
    ["initContainers", "containers", "ephemeralContainers"].into_iter().flat_map(move |field| {
        items(
            pod,
            match field {
                "initContainers" => "/spec/initContainers",
                "containers" => "/spec/containers",
                _ => "/spec/ephemeralContainers",
            },
        )
        .map(move |container| (field, text(container, "/name")))
    })
}

/// The container that is meant: the named one, else the annotated one, else the first, saying so when there are others.
pub(crate) fn container(pod: &Value, wanted: Option<&str>, is_quiet: bool) -> Result<String> {
    let name = text(pod, "/metadata/name");
    if let Some(wanted) = wanted.filter(|w| !w.is_empty()) {
        if containers(pod).any(|(_, found)| found == wanted) {
            return Ok(wanted.to_owned());
        }
        bail!("container {wanted} is not valid for pod {name} out of: {}", all_containers(pod).join(", "));
    }
    let annotated = pod.pointer("/metadata/annotations").and_then(|a| a.get("kubectl.kubernetes.io/default-container"));
    if let Some(wanted) = annotated.and_then(Value::as_str)
        && containers(pod).any(|(_, found)| found == wanted)
    {
        return Ok(wanted.to_owned());
    }
    let first = items(pod, "/spec/containers").next().map(|c| text(c, "/name").to_owned());
    let first = first.with_context(|| format!("pod {name} has no containers"))?;
    let all = all_containers(pod);
    if all.len() > 1 && !is_quiet {
        eprintln!("Defaulted container {first:?} out of: {}", all.join(", "));
    }
    Ok(first)
}

/// The containers as they are listed to a person.
fn all_containers(pod: &Value) -> Vec<String> {
    items(pod, "/spec/containers")
        .map(|c| text(c, "/name").to_owned())
        .chain(items(pod, "/spec/ephemeralContainers").map(|c| format!("{} (ephem)", text(c, "/name"))))
        .chain(items(pod, "/spec/initContainers").map(|c| format!("{} (init)", text(c, "/name"))))
        .collect()
}

/// The Pods' resource, for targets that are made without discovery.
pub(crate) fn pod_resource() -> Resource {
    Resource {
        version: "v1".to_owned(),
        kind: "Pod".to_owned(),
        plural: "pods".to_owned(),
        singular: "pod".to_owned(),
        is_namespaced: true,
        ..Resource::default()
    }
}
