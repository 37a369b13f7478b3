//! Load: many clients that do the same for a time, and how much they got done.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::http::{Access, Connection, Verb};
use crate::meter::Figure;
use crate::side::{Components, Target};

/// The clients of the table's throughput rows.
pub const CLIENTS: usize = 32;

/// The next request of a client: (client, number) to verb, path and body.
pub type Next = Arc<dyn Fn(usize, u64) -> (Verb, String, String) + Send + Sync>;

/// Runs the clients and returns requests per second. Each request must succeed.
pub async fn throughput(access: &Access, clients: usize, time: Duration, next: Next) -> Result<f64> {
    let connections = connect(access, clients).await?;
    let start = Instant::now();
    Ok(repeat(connections, time, next).await? as f64 / start.elapsed().as_secs_f64())
}

/// As [`throughput`] for the target's time, with the CPU time that the API server spent on each request.
pub async fn metered(target: &Target, clients: usize, next: Next) -> Result<Figure> {
    let connections = connect(&target.access()?, clients).await?;
    let meter = target.meter(Components::Api)?;
    meter.rate(repeat(connections, target.time, next).await?)
}

/// One connection for each client.
pub async fn connect(access: &Access, clients: usize) -> Result<Vec<Connection>> {
    let mut connections = Vec::with_capacity(clients);
    for _ in 0..clients {
        connections.push(access.connect().await?);
    }
    Ok(connections)
}

/// Sends requests on each connection for `time`, and returns their number. Each request must succeed.
pub async fn repeat(connections: Vec<Connection>, time: Duration, next: Next) -> Result<u64> {
    let done = Arc::new(AtomicU64::new(0));
    let end = Instant::now() + time;
    let tasks = connections.into_iter().enumerate().map(|(number, connection)| {
        tokio::spawn(client(connection, number, end, Arc::clone(&next), Arc::clone(&done)))
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await.context("a client's task")??;
    }
    Ok(done.load(Ordering::Relaxed))
}

async fn client(mut on: Connection, number: usize, end: Instant, next: Next, done: Arc<AtomicU64>) -> Result<()> {
    let mut count = 0;
    while Instant::now() < end {
        let (verb, path, body) = next(number, count);
        let (code, _) = on.request(verb, &path, body.as_bytes(), None).await?;
        ensure!(code < 300, "{verb:?} {path} answered {code}");
        count += 1;
        done.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

/// Sends requests 0 to `count`, shared among the clients, once each.
pub async fn once_each(access: &Access, clients: usize, count: u64, next: Next) -> Result<()> {
    once_each_on(connect(access, clients).await?, count, next).await
}

/// As [`once_each`], on open connections.
pub async fn once_each_on(connections: Vec<Connection>, count: u64, next: Next) -> Result<()> {
    let numbers = Arc::new(AtomicU64::new(0));
    let mut tasks = Vec::with_capacity(connections.len());
    for (client, mut connection) in connections.into_iter().enumerate() {
        let (numbers, next) = (Arc::clone(&numbers), Arc::clone(&next));
        tasks.push(tokio::spawn(async move {
            loop {
                let number = numbers.fetch_add(1, Ordering::Relaxed);
                if number >= count {
                    return anyhow::Ok(());
                }
                let (verb, path, body) = next(client, number);
                let (code, _) = connection.request(verb, &path, body.as_bytes(), None).await?;
                ensure!(code < 300 || code == 409, "{verb:?} {path} answered {code}");
            }
        }));
    }
    for task in tasks {
        task.await.context("a client's task")??;
    }
    Ok(())
}
