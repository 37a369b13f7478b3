//! The tasks on the client's machine that send requests, receive the Pods' reports, and fill the ledger.

use std::convert::Infallible;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use client::Objects;
use client::watch::{Config, Event};
use futures::StreamExt as _;
use json::{Value, json};
use parking_lot::Mutex;
use server::router::Limits;
use testkit::topology::{NODES, SERVERS};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use views::{ConditionType, List};

use crate::clients::{API_ADDRESS, Clients};
use crate::cluster::Cluster;
use crate::ledger::{Check, Heartbeat, Ledger};
use crate::outage::{Route, Sample, TIMEOUT};
use crate::workload::{ADDRESS, RECEIVER, WRITES};
use crate::{arp, audit, hosts};

type Shared = Arc<Mutex<Ledger>>;

const WRITE_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);
const SECOND: Duration = Duration::from_secs(1);
/// For this long after a clock jump, the times in a server's audit log cannot be compared with each other.
const AFTER_CLOCK_JUMP: Duration = Duration::from_secs(20);

views::view! {
    struct Notification<'a> {
        alerts: List<'a, Alert<'a>>,
    }

    struct Alert<'a> {
        status: &'a str,
        fingerprint: &'a str,
        annotations: Annotations<'a>,
    }

    struct Annotations<'a> {
        description: &'a str,
    }
}

/// Starts all observers. They end with the cluster's runtime.
pub async fn start(cluster: &Cluster) -> Result<()> {
    let ledger = || cluster.ledger.clone();
    let router = Router::new().fallback(receive).with_state(ledger());
    let limits = Limits { connections: 256, timeout: Duration::from_secs(10) };
    tokio::spawn(server::router::serve(TcpListener::bind(RECEIVER).await?, router, limits));
    tokio::spawn(watch_nodes(cluster.clients.subscribe(), ledger()));
    tokio::spawn(required(ledger(), find_holders(ledger())));
    for (index, number) in SERVERS.into_iter().enumerate() {
        tokio::spawn(required(ledger(), follow_audit(number, cluster.hosts.file(number, "audit.log"), ledger())));
        let (writes, clients) = (ledger(), cluster.clients.subscribe());
        let send = move |count: u64| {
            write(clients.borrow().servers[index].clone(), format!("m{number}-{count}"), writes.clone())
        };
        tokio::spawn(probe(Route::Api(number), WRITE_INTERVAL, ledger(), send));
    }
    let (writes, clients) = (ledger(), cluster.clients.subscribe());
    let send = move |count| write(clients.borrow().api_address.clone(), format!("address-{count}"), writes.clone());
    tokio::spawn(probe(Route::ApiAddress, WRITE_INTERVAL, ledger(), send));
    let ingress = NODES.map(|number| (Route::Ingress(number), format!("{}:80", hosts::address(number))));
    for (route, address) in ingress.into_iter().chain([(Route::LoadBalancer, format!("{ADDRESS}:8080"))]) {
        let send = move |_| {
            let address = address.clone();
            async move { get(&address, "web.test").await.is_some() }
        };
        tokio::spawn(probe(route, REQUEST_INTERVAL, ledger(), send));
    }
    Ok(())
}

/// Fails the round if an observer stops, because its check would pass from then on.
async fn required(ledger: Shared, observer: impl Future<Output = Result<Infallible>>) {
    let Err(error) = observer.await;
    ledger.lock().violate(Check::Converged, format!("an observer of the test failed: {error:#}"));
}

/// Sends requests at a fixed rate, whether or not earlier ones have ended. Their timeouts bound how many are open.
async fn probe<F>(route: Route, interval: Duration, ledger: Shared, send: impl Fn(u64) -> F)
where
    F: Future<Output = bool> + Send + 'static,
{
    for count in 0..u64::MAX {
        let (sent, request, ledger) = (Instant::now(), send(count), ledger.clone());
        tokio::spawn(async move {
            let succeeded = request.await;
            ledger.lock().samples.entry(route).or_default().push(Sample { sent, ended: Instant::now(), succeeded });
        });
        sleep(interval).await;
    }
}

/// The body of a successful response, on a new connection.
pub async fn get(address: &str, host: &str) -> Option<String> {
    get_within(address, host, TIMEOUT).await
}

/// As [`get`], with another timeout.
pub async fn get_within(address: &str, host: &str, limit: Duration) -> Option<String> {
    let request = async {
        let (mut stream, mut response) = (TcpStream::connect(address).await.ok()?, String::new());
        stream.write_all(format!("GET / HTTP/1.0\r\nhost: {host}\r\n\r\n").as_bytes()).await.ok()?;
        stream.take(4096).read_to_string(&mut response).await.ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        (head.split(' ').nth(1)? == "200").then(|| body.to_owned())
    };
    timeout(limit, request).await.ok()?
}

/// Creates a Secret, so that a lost encryption key is a lost write too.
async fn write(api: Objects, name: String, ledger: Shared) -> bool {
    let generation = ledger.lock().generation;
    let secret = json!({"metadata": {"name": name, "labels": {"generation": generation.to_string()}}});
    let succeeded = api.create(WRITES, &secret).await.is_ok();
    if succeeded {
        ledger.lock().writes.insert(name, generation);
    }
    succeeded
}

/// Takes an alert, or a report that a Pod sent with `report` of `workload.yaml`.
async fn receive(State(ledger): State<Shared>, uri: Uri, body: String) -> StatusCode {
    let words: Vec<&str> = uri.path().split('/').skip(1).collect();
    report(&mut ledger.lock(), &words, &body).map_or(StatusCode::BAD_REQUEST, |()| StatusCode::OK)
}

fn report(ledger: &mut Ledger, words: &[&str], body: &str) -> Option<()> {
    let now = Instant::now();
    match words {
        ["record", number] => ledger.record(number.parse().ok()?, now),
        ["writer", run] => ledger.guarded_write(run, now),
        ["start", pod, run] => ledger.run(Check::Never, pod, run),
        ["cron", job, uid] => ledger.run(Check::Cron, job, uid),
        ["allowed", node] => _ = ledger.heartbeats.insert((hosts::number(node)?, Heartbeat::Allowed), now),
        ["denied", node] => _ = ledger.heartbeats.insert((hosts::number(node)?, Heartbeat::Denied), now),
        ["breach", node, time] => ledger.violate(Check::Policy, format!("a Pod on {node} connected at {time}")),
        ["alerts"] => {
            for alert in Notification::of(&json::from_str::<Value>(body).ok()?).alerts() {
                let fingerprint = alert.fingerprint().to_owned();
                match alert.status() {
                    "resolved" => ledger.alerts.remove(&fingerprint),
                    _ => ledger.alerts.insert(fingerprint, alert.annotations().description().to_owned()),
                };
            }
        }
        _ => return None,
    }
    Some(())
}

async fn watch_nodes(mut clients: watch::Receiver<Clients>, ledger: Shared) {
    while clients.has_changed().is_ok() {
        let api = clients.borrow_and_update().any.clone();
        tokio::select! {
            () = record_not_ready(api, ledger.clone()) => {}
            _ = clients.changed() => {}
        }
    }
}

async fn record_not_ready(api: Objects, ledger: Shared) {
    let mut events = std::pin::pin!(api.watch("/api/v1/nodes", Config::default()));
    while let Some(event) = events.next().await {
        let (Event::Apply(node) | Event::InitApply(node)) = event else { continue };
        let node = views::core::v1::Node::of(&node.value);
        let not_ready = node.status().conditions().find(ConditionType::Ready).filter(|ready| !ready.is_true());
        if let Some((number, ready)) = hosts::number(node.metadata().name()).zip(not_ready) {
            ledger.lock().not_ready(number, &format!("{} (since {})", ready.message(), ready.last_transition_time()));
        }
    }
}

async fn find_holders(ledger: Shared) -> Result<Infallible> {
    let prober = arp::Prober::open()?;
    loop {
        prober.ask(ADDRESS)?;
        prober.ask(API_ADDRESS)?;
        // Linux delays a proxy's reply by up to 0.8 s.
        sleep(SECOND).await;
        let mut holders = prober.replies();
        for address in [ADDRESS, API_ADDRESS] {
            ledger.lock().responded(address, holders.remove(&address).unwrap_or_default());
        }
    }
}

async fn follow_audit(server: usize, log: PathBuf, ledger: Shared) -> Result<Infallible> {
    let (mut log, mut line) = (BufReader::new(std::fs::File::open(log)?), String::new());
    let mut terms = audit::Terms::default();
    loop {
        log.read_line(&mut line)?;
        if !line.ends_with('\n') {
            sleep(SECOND).await;
            continue;
        }
        // A kill can cut a line short.
        let event: Value = json::from_str(&std::mem::take(&mut line)).unwrap_or_default();
        if let Some(work) = terms.read(audit::Event::of(&event)) {
            let mut ledger = ledger.lock();
            if ledger.clock_set.get(&server).is_none_or(|set| set.elapsed() > AFTER_CLOCK_JUMP) {
                ledger.violate(Check::Leader, format!("m{server}: {work}"));
            }
        }
    }
}
