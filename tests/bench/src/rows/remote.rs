//! What people wait for when they look into a container: a command's answer, and the next line of its log.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};

use super::pod::{Pods, Step};
use crate::http::Connection;
use crate::side::Target;

/// Commands, and lines, that are timed; the median counts.
const ROUNDS: usize = 51;
const PATIENCE: Duration = Duration::from_secs(60);

/// Milliseconds from a new connection to the status of a command that does nothing.
pub async fn exec(target: &Target) -> Result<f64> {
    let pods = Pods::new(target).await?;
    let path = format!("/api/v1/namespaces/{}/pods/warm/exec?command=/bin/true&stdout=true", pods.namespace);
    let access = target.access()?;
    let mut figures = Vec::with_capacity(ROUNDS);
    for _ in 0..ROUNDS {
        let start = Instant::now();
        let mut connection = access.connect().await?;
        connection.web_socket(&path, "v5.channel.k8s.io").await?;
        let answered = tokio::time::timeout(PATIENCE, connection.until(br#""status":"Success""#)).await;
        answered.context("exec gave no status")??;
        figures.push(start.elapsed().as_secs_f64() * 1000.0);
    }
    figures.sort_by(f64::total_cmp);
    Ok(figures[ROUNDS / 2])
}

/// Milliseconds from the time that a container prints until a follower of its log has the line.
pub async fn log(target: &Target) -> Result<f64> {
    let mut pods = Pods::new(target).await?;
    // It waits without a process: a fork would keep the processor from whoever the line has woken.
    let script = "sleep 1000 | while :; do read -t 0.1; echo at $EPOCHREALTIME; done";
    pods.create_with("clock", &format!(r#","command":["/bin/busybox","sh","-c","{script}"]"#)).await?;
    pods.wait("clock", Step::Running).await?;
    let path = format!("/api/v1/namespaces/{}/pods/clock/log?follow=true&tailLines=0", pods.namespace);
    let mut connection = target.access()?.connect().await?;
    connection.watch(&path).await?;
    // On the thread that the socket wakes: to wake this one, too, is no part of a line's way.
    tokio::spawn(median_delay(connection)).await.context("follow the log")?
}

async fn median_delay(mut connection: Connection) -> Result<f64> {
    let mut figures = Vec::with_capacity(ROUNDS);
    while figures.len() < ROUNDS {
        let heard = tokio::time::timeout(PATIENCE, connection.more()).await.context("the log is silent")??;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).context("the clock is wrong")?.as_secs_f64();
        for line in String::from_utf8_lossy(heard).lines() {
            let Some(printed) = line.strip_prefix("at ") else { continue };
            let figure = (now - printed.parse::<f64>().context("read the container's clock")?) * 1000.0;
            ensure!(figure >= 0.0, "a line was read {figure} ms after it was printed");
            figures.push(figure);
        }
    }
    figures.sort_by(f64::total_cmp);
    Ok(figures[ROUNDS / 2])
}
