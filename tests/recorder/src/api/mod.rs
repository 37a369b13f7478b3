//! Runs clients against several Kubernetes API servers, and records what they observe for `history::api`. The caller
//! starts the servers, without controllers, and injects the faults.

mod objects;
mod requests;
pub mod store_proxy;
mod watches;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use history::Random;
use history::api::{History, Key, Kind, Operation, Outcome, Request, Response, Update, Watch};
use http::Method;
use kube::Client;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use self::objects::KINDS;
pub use self::requests::Verb;
use self::requests::{Call, NAMES};
use crate::{LOOK_AGAIN, PATIENCE};

const CLIENTS_PER_SERVER: usize = 3;
/// Shorter than a fault, so that some requests are still in a server when their client has given up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// After a request without a response. Each of those widens the search.
const PAUSE: Duration = Duration::from_millis(150);
/// The object of each kind that is created last, and ends the watches.
const LAST_NAME: u8 = 9;

/// How often each verb got each status code. 0 stands for an unknown outcome.
pub type Tally = BTreeMap<Verb, BTreeMap<u16, usize>>;

/// The clients of one seed, in a namespace of their own.
pub struct Recording {
    /// These must not retry requests by themselves.
    servers: Vec<Client>,
    namespace: String,
    began: Instant,
    /// The last state of each object that a response had.
    seen: Mutex<BTreeMap<Key, Value>>,
    operations: Mutex<Vec<Operation>>,
    tally: Mutex<Tally>,
    /// By server.
    responses: Vec<AtomicUsize>,
    is_ending: AtomicBool,
    clients: Mutex<Vec<JoinHandle<()>>>,
    watches: Mutex<Vec<JoinHandle<Watch>>>,
}

/// Sends one request, and returns the status code and body of the response.
pub async fn send(
    server: &Client,
    method: Method,
    path: &str,
    media: &str,
    body: &Value,
) -> kube::Result<(u16, Value)> {
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    let request = http::Request::builder().method(method).uri(path).header("content-type", media);
    let response = server.send(request.body(body.into()).unwrap()).await?;
    let code = response.status().as_u16();
    let bytes = response.into_body().collect_bytes().await?;
    Ok((code, serde_json::from_slice(&bytes).unwrap_or_default()))
}

/// Whether a request failed before it had a connection.
fn was_not_sent(error: &kube::Error) -> bool {
    let kube::Error::Service(error) = error else { return false };
    error.downcast_ref().is_some_and(hyper_util::client::legacy::Error::is_connect)
}

/// Repeats a request until it succeeds, or reports that its object exists. Without a body it is a GET.
pub async fn ensure(server: &Client, path: &str, body: &Value) -> Value {
    let (deadline, method) = (Instant::now() + PATIENCE, if body.is_null() { Method::GET } else { Method::POST });
    loop {
        match tokio::time::timeout(PATIENCE, send(server, method.clone(), path, "application/json", body)).await {
            Ok(Ok((200 | 201 | 409, body))) => return body,
            last => assert!(Instant::now() < deadline, "{method} {path} keeps failing: {last:?}"),
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

impl Recording {
    /// Waits until all servers serve, and starts the watches and clients. Each seed may be used once on a cluster.
    pub async fn start(seed: u64, servers: Vec<Client>) -> Arc<Self> {
        let namespace = format!("seed-{seed}");
        let named = |name: &str| json!({"metadata": {"name": name}});
        ensure(&servers[0], "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &objects::definition()).await;
        ensure(&servers[0], "/api/v1/namespaces", &named(&namespace)).await;
        ensure(&servers[0], &format!("/api/v1/namespaces/{namespace}/serviceaccounts"), &named("default")).await;
        let recording = Arc::new(Self {
            responses: servers.iter().map(|_| AtomicUsize::new(0)).collect(),
            servers,
            namespace,
            began: Instant::now(),
            seen: Mutex::default(),
            operations: Mutex::default(),
            tally: Mutex::default(),
            is_ending: AtomicBool::new(false),
            clients: Mutex::default(),
            watches: Mutex::default(),
        });
        for kind in KINDS {
            for (server, client) in recording.servers.iter().enumerate() {
                let list = ensure(client, &objects::collection(&recording.namespace, kind), &Value::Null).await;
                // The last objects have the value 0.
                let watch = Watch { kind, value: (server == 1).then_some(0), events: Vec::new() };
                let follow = watches::follow(recording.clone(), watch, server, objects::revision(&list));
                recording.watches.lock().push(tokio::spawn(follow));
            }
        }
        // Most requests go to one kind, so that they meet. With four faults in turn, 16 seeds have every pair.
        let favourite = KINDS[((seed + seed / 4) % 4) as usize];
        for client in 0..CLIENTS_PER_SERVER * recording.servers.len() {
            let random = Random::new(seed * 100 + client as u64);
            let run = recording.clone().client(client % recording.servers.len(), random, favourite);
            recording.clients.lock().push(tokio::spawn(run));
        }
        recording
    }

    /// Returns when each server has sent `count` more responses with a known outcome.
    pub async fn wait_for_responses(&self, count: usize) {
        let deadline = Instant::now() + PATIENCE;
        let goals: Vec<usize> = self.responses.iter().map(|sent| sent.load(Ordering::Relaxed) + count).collect();
        while let Some(server) = (0..goals.len()).find(|at| self.responses[*at].load(Ordering::Relaxed) < goals[*at]) {
            assert!(Instant::now() < deadline, "server {server} does not respond: {:?}", self.tally.lock());
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Stops the clients, and waits until the watches have all events. Adds the responses to `tally`.
    pub async fn end(&self, tally: &mut Tally) -> History {
        self.is_ending.store(true, Ordering::Relaxed);
        let clients = std::mem::take(&mut *self.clients.lock());
        futures::future::try_join_all(clients).await.unwrap();
        let finish = async {
            for kind in KINDS {
                while !self.perform(0, requests::create(Key { kind, name: LAST_NAME }, 0, false)).await {
                    tokio::time::sleep(PAUSE).await;
                }
            }
            let watches = std::mem::take(&mut *self.watches.lock());
            futures::future::try_join_all(watches).await.unwrap()
        };
        let watches = tokio::time::timeout(PATIENCE, finish).await.expect("every watch gets the last event");
        for (verb, codes) in std::mem::take(&mut *self.tally.lock()) {
            codes
                .into_iter()
                .for_each(|(code, count)| *tally.entry(verb).or_default().entry(code).or_default() += count);
        }
        History { operations: std::mem::take(&mut *self.operations.lock()), watches }
    }

    async fn client(self: Arc<Self>, server: usize, mut random: Random, favourite: Kind) {
        while !self.is_ending.load(Ordering::Relaxed) {
            let kind = if random.one_in(3) { KINDS[random.below(4) as usize] } else { favourite };
            let key = Key { kind, name: random.below(NAMES.into()) as u8 };
            let call = requests::draw(&mut random, key, self.seen.lock().get(&key));
            let is_known = self.perform(server, call).await;
            tokio::time::sleep(if is_known { Duration::from_millis(random.below(10)) } else { PAUSE }).await;
        }
    }

    fn now(&self) -> u64 {
        self.began.elapsed().as_micros() as u64
    }

    /// Sends and records a request, and returns whether its outcome is known.
    async fn perform(&self, server: usize, call: Call) -> bool {
        let path = format!("{}{}", objects::collection(&self.namespace, call.key.kind), call.path);
        let description = format!("server {server}: {} {path} {}", call.method, call.body);
        let sent_at = self.now();
        let sent = send(&self.servers[server], call.method.clone(), &path, call.content_type, &call.body);
        let response = match tokio::time::timeout(REQUEST_TIMEOUT, sent).await {
            Ok(Err(error)) if was_not_sent(&error) => return false,
            response => response.ok().and_then(Result::ok),
        };
        let received_at = self.now();
        let mut response = response.filter(|(code, body)| is_definite(&call, *code, body));
        if call.verb == Verb::List
            && let Some((200, first)) = response
        {
            response = self.other_pages(server, &path, first).await.map(|list| (200, list));
        }
        *self.tally.lock().entry(call.verb).or_default().entry(response.as_ref().map_or(0, |it| it.0)).or_default() +=
            1;
        let is_known = response.is_some();
        self.responses[server].fetch_add(is_known.into(), Ordering::Relaxed);

        let record = |name: u8, request: Request, outcome: Option<Outcome>| {
            let (key, response) = (Key { name, ..call.key }, outcome.map(|outcome| Response { received_at, outcome }));
            self.operations.lock().push(Operation {
                description: description.clone(),
                sent_at,
                key,
                request,
                response,
            });
        };
        match (call.verb, response) {
            (Verb::Get | Verb::List, None) => {}
            // It is a list, and then a deletion of each item.
            (Verb::DeleteCollection, Some((200, list))) => {
                record(0, Request::List(None), Some(items(&list)));
                let names = list["items"].as_array().into_iter().flatten().map(objects::number);
                names.for_each(|name| record(name, call.request, Some(Outcome::Finished)));
            }
            (Verb::DeleteCollection, None) => (0..NAMES).for_each(|name| record(name, call.request, None)),
            (_, response) => record(call.key.name, call.request, response.map(|it| self.outcome(&call, it.0, it.1))),
        }
        is_known
    }

    /// Adds the later pages of a list to its first, each from the next server.
    async fn other_pages(&self, mut server: usize, path: &str, mut list: Value) -> Option<Value> {
        let mut token = list["metadata"]["continue"].take();
        while let Some(text) = token.as_str().filter(|text| !text.is_empty()) {
            server = (server + 1) % self.servers.len();
            let path = format!("{path}&continue={text}");
            let sent = send(&self.servers[server], Method::GET, &path, "application/json", &Value::Null);
            let (_, mut page) =
                tokio::time::timeout(REQUEST_TIMEOUT, sent).await.ok()?.ok().filter(|it| it.0 == 200)?;
            assert_eq!(objects::revision(&page), objects::revision(&list), "the pages of {path} differ in revision");
            list["items"].as_array_mut()?.append(page["items"].as_array_mut()?);
            token = page["metadata"]["continue"].take();
        }
        Some(list)
    }

    fn outcome(&self, call: &Call, code: u16, body: Value) -> Outcome {
        match call.request {
            _ if code >= 300 => Outcome::Code(code),
            Request::List(_) => items(&body),
            Request::Delete(_) => Outcome::Code(200),
            Request::Bind | Request::Create { is_dry_run: true, .. } => Outcome::Code(code),
            Request::Update(Update { is_dry_run: true, .. }) => Outcome::Code(code),
            _ if body["kind"] == "Scale" => Outcome::Version { code, revision: objects::revision(&body), object: None },
            _ => {
                let stored = objects::stored(&body);
                self.seen.lock().insert(call.key, body);
                Outcome::Version { code, revision: stored.revision, object: Some(stored.object) }
            }
        }
    }
}

fn items(list: &Value) -> Outcome {
    let items = list["items"].as_array().into_iter().flatten();
    let items = items.map(|item| (objects::number(item), objects::stored(item))).collect();
    Outcome::Items { revision: objects::revision(list), items }
}

/// Whether a response says what became of the request.
fn is_definite(call: &Call, code: u16, body: &Value) -> bool {
    match code {
        429 | 500.. => false,
        // An upstream server that is starting refuses writes, and does not serve custom kinds yet.
        403 => !body["message"].as_str().is_some_and(|message| message.contains("not yet ready")),
        404 => body["details"]["name"].is_string(),
        // Upstream gives up on an eviction whose Pod keeps changing, possibly after it has marked it.
        409 => call.verb != Verb::Evict,
        _ => true,
    }
}
