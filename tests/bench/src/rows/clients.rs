//! What client-go and kubectl ask of the API server, with Pods over HTTP/2: protobuf, gzip, pages and watch lists.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use memchr::memmem;
use tokio::task::JoinSet;

use super::api::{self, LISTED, LISTERS, WATCH_WRITERS};
use crate::deliveries::Deliveries;
use crate::http2::{Body, Client, Encoding};
use crate::load::{self, CLIENTS};
use crate::meter::Figure;
use crate::protobuf::{self, EventType, Frames};
use crate::side::{Components, Target};

/// The default of kubectl and of client-go's pager.
const PAGE: u64 = 500;
/// How an informer starts with the feature `WatchListClient`.
const WATCH_LIST: &str = "watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
/// How long the requests that are in flight at the end of a load may take.
const TIMEOUT: Duration = Duration::from_secs(120);

/// What a row's clients do again and again.
#[derive(Clone, Copy)]
enum Operation {
    Get,
    Create,
    List,
    /// All pages of a list.
    PagedList,
    /// A watch, until the bookmark that ends its initial events.
    WatchList,
}

/// Pods read per second, in protobuf.
pub async fn get(target: &Target) -> Result<Figure> {
    measure(target, Operation::Get, Encoding::Protobuf).await
}

/// Pods created per second, in protobuf.
pub async fn create(target: &Target) -> Result<Figure> {
    measure(target, Operation::Create, Encoding::Protobuf).await
}

/// Lists of 3,000 Pods per second.
pub async fn list(target: &Target, encoding: Encoding) -> Result<Figure> {
    measure(target, Operation::List, encoding).await
}

/// Lists of 3,000 Pods per second, each read in pages.
pub async fn paged_list(target: &Target, encoding: Encoding) -> Result<Figure> {
    measure(target, Operation::PagedList, encoding).await
}

/// Watch lists of 3,000 Pods per second, in protobuf.
pub async fn watch_list(target: &Target) -> Result<Figure> {
    measure(target, Operation::WatchList, Encoding::Protobuf).await
}

async fn measure(target: &Target, operation: Operation, encoding: Encoding) -> Result<Figure> {
    let (access, path) = (target.access()?, api::path(&target.namespace().await?, "pods"));
    let (pods, count) = match operation {
        Operation::Get => (CLIENTS as u64, CLIENTS),
        Operation::Create => (0, CLIENTS),
        Operation::List | Operation::PagedList | Operation::WatchList => (LISTED, LISTERS),
    };
    api::make(&access, &path, "pods", pods).await?;
    let mut clients = Vec::with_capacity(count);
    for _ in 0..count {
        clients.push(Client::connect(&access, encoding).await?);
    }
    let (meter, end, mut tasks) = (target.meter(Components::Api)?, Instant::now() + target.time, JoinSet::new());
    for (number, mut client) in clients.into_iter().enumerate() {
        let path = path.clone();
        tasks.spawn(async move {
            let mut done = 0;
            while Instant::now() < end {
                match operation {
                    Operation::Get => client.get(&format!("{path}/one-{number}")).await?.discard().await?,
                    Operation::Create => {
                        client.post(&path, protobuf::pod(&format!("load-{number}-{done}"))).await?.discard().await?;
                    }
                    Operation::List => client.get(&path).await?.discard().await?,
                    Operation::PagedList => read_pages(&mut client, &path, encoding).await?,
                    Operation::WatchList => read_initial_events(&mut client, &path).await?,
                }
                done += 1;
            }
            anyhow::Ok(done)
        });
    }
    let done = tokio::time::timeout(target.time + TIMEOUT, tasks.join_all()).await.context("wait for the responses")?;
    meter.rate(done.into_iter().sum::<Result<u64>>()?)
}

async fn read_pages(client: &mut Client, path: &str, encoding: Encoding) -> Result<()> {
    let (expected, mut query) = (LISTED.div_ceil(PAGE), String::new());
    for number in 1..=expected {
        let page = client.get(&format!("{path}?limit={PAGE}{query}")).await?.bytes().await?;
        let token = if encoding == Encoding::Protobuf { protobuf::continue_token(&page)? } else { json_token(&page) };
        ensure!(token.is_empty() == (number == expected), "the list of {path} does not have {expected} pages");
        // Tokens are URL-safe base64.
        query = format!("&continue={}", std::str::from_utf8(token).context("read a continue token")?);
    }
    Ok(())
}

/// The continue token of a JSON list of this benchmark's Pods, which have no field of that name.
fn json_token(list: &[u8]) -> &[u8] {
    const FIELD: &[u8] = br#""continue":""#;
    let rest = memmem::find(list, FIELD).map_or(&[][..], |start| &list[start + FIELD.len()..]);
    rest.split(|byte| *byte == b'"').next().unwrap_or_default()
}

async fn read_initial_events(client: &mut Client, path: &str) -> Result<()> {
    let (mut body, mut frames, mut added) = (client.get(&format!("{path}?{WATCH_LIST}")).await?, Frames::default(), 0);
    while let Some(bytes) = body.next().await? {
        let mut input = &bytes[..];
        while let Some(event_type) = frames.next(&mut input)? {
            match event_type {
                EventType::Added => added += 1,
                EventType::Bookmark if added == LISTED => return Ok(()),
                _ => bail!("the watch list of {path} has an event of type {event_type:?} after {added} Pods"),
            }
        }
    }
    bail!("the watch list of {path} ended after {added} Pods")
}

/// Protobuf events delivered per second to many watchers of one namespace's Pods, while these are created.
pub async fn watch(target: &Target, watchers: usize) -> Result<Figure> {
    let (access, namespace) = (target.access()?, target.namespace().await?);
    let watched = api::watch_from_now(&access, &api::path(&namespace, "pods")).await?;
    let (deliveries, mut tasks) = (Deliveries::default(), JoinSet::new());
    for _ in 0..watchers {
        let mut client = Client::connect(&access, Encoding::Protobuf).await?;
        let body = client.get(&watched).await?;
        tasks.spawn(count_events(client, body, deliveries.clone()));
    }
    let writers = load::connect(&access, WATCH_WRITERS).await?;
    let meter = target.meter(Components::Api)?;
    let created = load::repeat(writers, target.time, api::creating(&namespace, "pods")).await?;
    deliveries.rate(&meter, created * watchers as u64).await
}

/// Holds the client, so that its connection stays open.
async fn count_events(_client: Client, mut body: Body, deliveries: Deliveries) -> Result<()> {
    let mut frames = Frames::default();
    while let Some(bytes) = body.next().await? {
        let (mut input, mut added) = (&bytes[..], 0);
        while let Some(event_type) = frames.next(&mut input)? {
            added += i64::from(event_type == EventType::Added);
        }
        deliveries.add(added);
    }
    Ok(())
}
