//! The server's route `logs`: authorizes the user, asks every node, and merges their lines by time.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use api::labels::Selector;
use bytes::Bytes;
use extension::{Access, Body, Caller, Error, Node, Query, Response};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use monitor_api::Warning;
use monitor_api::logs::{self, Item, Line, Request};
use tokio::time::timeout;
use views::core::v1::Service;

use crate::filter::{self, Filter};
use crate::{CHUNK, CONTENT_TYPE, encode};

/// How long a node may send nothing. A search sends an empty line whenever it has made progress.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A node that is not ready may still respond, but is not worth a long wait.
const NOT_READY_TIMEOUT: Duration = Duration::from_secs(3);
const PARALLEL_REQUESTS: usize = 64;
/// The limit for the text that `tail` holds back.
const MAX_TAIL_BYTES: usize = 32 << 20;

/// Serves a user's request. A node that fails becomes a warning in the response.
///
/// # Errors
/// The request is invalid, or the user may not get `pods/log` in the namespace.
pub async fn serve(caller: Arc<dyn Caller>, query: &Query) -> Result<Response, Error> {
    let mut request = Filter::parse(query)?.request;
    let name = if request.kind == "Pod" { request.name.as_str() } else { "" };
    let namespace = request.namespace.as_str();
    let access = Access { verb: "get", group: "", resource: "pods", subresource: "log", namespace, name };
    let visible = caller.visible(access).await?;
    if request.kind == "Service" {
        request.selector = service_selector(&*caller, &request).await?;
        (request.kind, request.name) = (String::new(), String::new());
    }

    let query = filter::node_query(&request, visible).with("user", &caller.user());
    let route = format!("{}?{query}", logs::ROUTE);
    let asks: Vec<_> = caller.nodes().into_iter().map(|node| ask(&*caller, node, &route)).collect();
    let mut responses = futures::stream::iter(asks).buffered(PARALLEL_REQUESTS);
    let mut merge = Merge { tail: request.tail.map(|lines| lines as usize), ..Merge::default() };
    while let Some((node, response)) = responses.next().await {
        match response {
            Ok(body) => merge.nodes.push(NodeLines { node, items: logs::decode(with_idle_timeout(body)), head: None }),
            Err(message) => encode(&Item::Warning(Warning { node, message }), &mut merge.output),
        }
    }
    merge.unread = (0..merge.nodes.len()).collect();
    let chunks = futures::stream::unfold(merge, |mut merge| async move { Some((Ok(merge.chunk().await?), merge)) });
    Ok(Response { content_type: CONTENT_TYPE, body: chunks.boxed() })
}

/// The selector of the Service that the request names, together with the request's own.
async fn service_selector(caller: &dyn Caller, request: &Request) -> Result<String, Error> {
    let Request { namespace, name, selector, .. } = request;
    caller.authorize(Access { verb: "get", resource: "services", namespace, name, ..Access::default() }).await?;
    let service = caller.object("", "services", namespace, name).ok_or_else(|| {
        Error::not_found(format!("services {name:?} not found; select the Pods of a deleted Service by their labels"))
    })?;
    let service = views::Value::from(service);
    let labels = Some(Service::of(&service).spec().selector()).filter(|labels| !labels.is_empty());
    let labels = labels.ok_or_else(|| Error::bad_request(format!("service {name:?} has no selector")))?;
    let terms = labels.iter().map(|(key, value)| format!("{key}={value}"));
    let own = Selector::parse(selector).ok().filter(|own| !own.is_empty());
    Ok(terms.chain(own.map(|own| own.to_string())).collect::<Vec<_>>().join(","))
}

/// The node's name, and its response or a warning.
fn ask(caller: &dyn Caller, node: Node, route: &str) -> BoxFuture<'static, (String, Result<Body, String>)> {
    let response = caller.ask_node(&node.name, route);
    let limit = if node.is_ready { IDLE_TIMEOUT } else { NOT_READY_TIMEOUT };
    Box::pin(async move {
        let response =
            timeout(limit, response).await.unwrap_or_else(|_| Err(Error::unavailable("timed out".to_owned())));
        let response = response.map_err(|error| match error.code {
            _ if !node.is_ready => "it is not ready, so its logs are missing".to_owned(),
            404 => "its logs are missing: its kubelet keeps no history".to_owned(),
            _ => format!("its logs are missing: {error}"),
        });
        (node.name, response)
    })
}

fn with_idle_timeout(body: Body) -> Body {
    let chunks = futures::stream::unfold(body, |mut body| async move {
        let chunk = timeout(IDLE_TIMEOUT, body.next()).await.unwrap_or(Some(Err(io::ErrorKind::TimedOut.into())))?;
        Some((chunk, body))
    });
    chunks.boxed()
}

/// One node's response.
struct NodeLines {
    node: String,
    items: BoxStream<'static, Result<Item, monitor_api::Error>>,
    head: Option<Line>,
}

/// Merges the nodes' responses, holding one line of each.
#[derive(Default)]
struct Merge {
    nodes: Vec<NodeLines>,
    /// The nodes whose next line must be read before any can be sent.
    unread: Vec<usize>,
    /// The time of each node's next line, and the node's index.
    heads: BinaryHeap<Reverse<(i64, usize)>>,
    tail: Option<usize>,
    /// With `tail`, the last lines so far.
    held: VecDeque<Line>,
    held_bytes: usize,
    is_tail_cut: bool,
    output: Vec<u8>,
}

impl Merge {
    /// The next part of the response, or `None` at its end.
    async fn chunk(&mut self) -> Option<Bytes> {
        while self.output.len() < CHUNK {
            if let Some(&index) = self.unread.last() {
                let item = match self.nodes[index].items.next().now_or_never() {
                    Some(item) => item,
                    // What has been found is sent while a node searches on.
                    None if !self.output.is_empty() => break,
                    None => self.nodes[index].items.next().await,
                };
                self.receive(index, item);
            } else if let Some(Reverse((_, index))) = self.heads.pop() {
                self.unread.push(index);
                if let Some(line) = self.nodes[index].head.take() {
                    self.send(index, line);
                }
            } else {
                let Some(line) = self.held.pop_front() else { break };
                encode(&Item::Line(line), &mut self.output);
            }
        }
        (!self.output.is_empty()).then(|| std::mem::take(&mut self.output).into())
    }

    /// Handles the next item of the last node in `unread`.
    fn receive(&mut self, index: usize, item: Option<Result<Item, monitor_api::Error>>) {
        match item {
            Some(Ok(Item::Warning(warning))) => return self.warn(index, warning.message),
            Some(Ok(Item::Line(line))) => {
                self.heads.push(Reverse((line.time, index)));
                self.nodes[index].head = Some(line);
            }
            Some(Err(error)) => self.warn(index, format!("its logs are incomplete: {error}")),
            None => {}
        }
        self.unread.pop();
    }

    fn send(&mut self, index: usize, line: Line) {
        let Some(tail) = self.tail else { return encode(&Item::Line(line), &mut self.output) };
        self.held_bytes += line.text.len();
        self.held.push_back(line);
        while self.held.len() > tail || self.held_bytes > MAX_TAIL_BYTES {
            if self.held.len() <= tail && !std::mem::replace(&mut self.is_tail_cut, true) {
                let limit = util::size::display(MAX_TAIL_BYTES as u64);
                self.warn(index, format!("the tail is limited to the last {limit}"));
            }
            self.held_bytes -= self.held.pop_front().map_or(0, |line| line.text.len());
        }
    }

    fn warn(&mut self, index: usize, message: String) {
        encode(&Item::Warning(Warning { node: self.nodes[index].node.clone(), message }), &mut self.output);
    }
}
