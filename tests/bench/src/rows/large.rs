//! Memory under load and beside the size of the data, and the documents that each client reads first.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::http::{Connection, Verb};
use crate::load::{self, CLIENTS, Next};
use crate::process::{self, MEGA};
use crate::rows::{api, custom};
use crate::side::{Components, Target};

/// Objects that the peak is measured with, and how often each verb is used: about what the reference did in the time in
/// which its peak was measured.
const MAPS: u64 = 11_000;
const PODS: u64 = 4_000;

const DEFINITIONS: u64 = 500;
/// Kinds that get instances, and how many of each.
const FILLED: u64 = 100;
const INSTANCES: u64 = 1_000;
const OBJECTS: u64 = 100_000;
const PAGE: u64 = 500;

/// How often each document is read.
const READS: usize = 50;
/// What kubectl and client-go read before anything else.
const DOCUMENTS: &[&str] =
    &["/api", "/apis", "/apis/apps/v1", "/openapi/v2", "/openapi/v3", "/openapi/v3/apis/apps/v1"];
/// How long a process settles before it is weighed.
const SETTLE: Duration = Duration::from_secs(5);

/// The most memory that each process had while objects were made, changed, listed and deleted, summed, in MB.
pub async fn peak(target: &Target) -> Result<f64> {
    let processes = target.processes(Components::All)?;
    let total = |size: fn(i32) -> Result<f64>| processes.iter().copied().map(size).sum::<Result<f64>>();
    for (resource, count) in [("configmaps", MAPS), ("pods", PODS)] {
        let say = |done: &str| {
            eprintln!("  {count} {resource} {done}: {:.0} MB", total(process::pss)?);
            anyhow::Ok(())
        };
        api::course(target, resource, count, say).await?;
        api::list(target, resource).await?;
        api::table(target, resource).await?;
        say("listed")?;
    }
    total(process::peak)
}

/// Milliseconds until the slowest document is read, compressed: the median of its reads.
pub async fn documents(target: &Target) -> Result<f64> {
    let mut connection = target.access()?.connect().await?;
    let mut slowest = 0.0_f64;
    for path in DOCUMENTS {
        let mut seen = Vec::with_capacity(READS);
        for _ in 0..READS {
            let start = Instant::now();
            let (code, _) = connection.request(Verb::Document, path, b"", None).await?;
            ensure!(code == 200, "{path} answered {code}");
            seen.push(start.elapsed().as_secs_f64() * 1000.0);
        }
        seen.sort_by(f64::total_cmp);
        slowest = slowest.max(seen[READS / 2]);
    }
    Ok(slowest)
}

/// Memory that 500 CustomResourceDefinitions take, for each byte of their JSON.
pub async fn definitions(target: &Target) -> Result<f64> {
    let weighed = Weighed::begin(target).await?;
    define(target, DEFINITIONS).await?;
    weighed.end(&[custom::DEFINITIONS.to_owned()]).await
}

/// Memory that 100 kinds with 1,000 instances each take, for each byte of their JSON.
pub async fn instances(target: &Target) -> Result<f64> {
    let weighed = Weighed::begin(target).await?;
    define(target, FILLED).await?;
    let paths: Vec<_> = (0..FILLED).map(|kind| custom::objects(&custom::plural(kind), "default")).collect();
    let of = paths.clone();
    let next: Next = Arc::new(move |_, number| {
        let kind = number % FILLED;
        (Verb::Post, of[kind as usize].clone(), api::object(&custom::plural(kind), &format!("one-{number}")))
    });
    load::once_each(&target.access()?, CLIENTS, FILLED * INSTANCES, next).await?;
    weighed.end(&paths).await
}

/// Memory that 100,000 ConfigMaps take, for each byte of their JSON; they are read in pages of 500.
pub async fn objects(target: &Target) -> Result<f64> {
    let weighed = Weighed::begin(target).await?;
    let path = api::path("default", "configmaps");
    api::make(&target.access()?, &path, "configmaps", OBJECTS).await?;
    weighed.end(&[path]).await
}

async fn define(target: &Target, count: u64) -> Result<()> {
    let next: Next = Arc::new(|_, number| {
        (Verb::Post, custom::DEFINITIONS.to_owned(), custom::definition(&custom::plural(number)).to_string())
    });
    load::once_each(&target.access()?, CLIENTS, count, next).await?;
    let mut connection = target.access()?.connect().await?;
    for number in 0..count {
        custom::served(&mut connection, &custom::plural(number)).await?;
    }
    Ok(())
}

/// A process that was weighed before it got its data.
struct Weighed<'a> {
    target: &'a Target,
    before: f64,
}

impl<'a> Weighed<'a> {
    async fn begin(target: &'a Target) -> Result<Self> {
        tokio::time::sleep(SETTLE).await;
        Ok(Self { target, before: process::pss(target.own()?.pid()?)? })
    }

    /// What the process gained, divided by the size of what the collections hold.
    async fn end(&self, collections: &[String]) -> Result<f64> {
        tokio::time::sleep(SETTLE).await;
        let gained = process::pss(self.target.own()?.pid()?)? - self.before;
        let mut connection = self.target.access()?.connect().await?;
        let mut size = 0;
        for path in collections {
            size += pages(&mut connection, path).await?;
        }
        let size = size as f64 / MEGA;
        eprintln!("  {gained:.1} MB of memory for {size:.1} MB of data");
        Ok(gained / size)
    }
}

/// Reads a collection in pages; returns the bytes read.
async fn pages(connection: &mut Connection, path: &str) -> Result<usize> {
    let (mut size, mut token) = (0, String::new());
    loop {
        let mut body = Vec::new();
        let page = format!("{path}?limit={PAGE}&continue={token}");
        let (code, length) = connection.request(Verb::Get, &page, b"", Some(&mut body)).await?;
        ensure!(code == 200, "{page} answered {code}");
        size += length;
        let list: serde_json::Value = serde_json::from_slice(&body).with_context(|| format!("a page of {path}"))?;
        match list["metadata"]["continue"].as_str() {
            Some(next) if !next.is_empty() => token = next.to_owned(),
            _ => return Ok(size),
        }
    }
}
