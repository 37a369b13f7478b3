//! What a node's agents use: kubelet, runtime, shims, proxy.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::pod::{Pods, Step};
use crate::meter::Figure;
use crate::process;
use crate::side::Target;

/// How long agents settle before they are looked at, and for how long their processor time is counted: three probes of
/// each container.
const SETTLE: Duration = Duration::from_secs(10);
const COUNTED: Duration = Duration::from_secs(30);
/// Pods that come and go before agents are first weighed, and until they are again.
const WARMING: usize = 200;
const CHURNED: usize = 5000;
const PROBED: usize = 50;
const PROBE: &str = r#","readinessProbe":{"exec":{"command":["/bin/true"]},"periodSeconds":10}"#;

/// Makes Pods with one container each, which may have further fields, and waits until all are Ready.
async fn fill(target: &Target, count: usize, fields: &str) -> Result<Option<Pods>> {
    if count == 0 {
        return Ok(None);
    }
    let mut pods = Pods::new(target).await?;
    // The one that warmed the node up counts.
    for number in 1..count {
        pods.create_with(&format!("many-{number}"), fields).await?;
    }
    pods.wait_many("many-", Step::Ready, count - 1).await?;
    Ok(Some(pods))
}

/// MB of all agents together with so many Pods.
pub async fn memory(target: &Target, count: usize) -> Result<f64> {
    let _pods = fill(target, count, "").await?;
    tokio::time::sleep(SETTLE).await;
    target.agents()?.into_iter().map(process::pss).sum()
}

/// Percent of a core that the agents use while each of 50 Pods is probed every ten seconds by a command.
pub async fn probing(target: &Target) -> Result<f64> {
    let _pods = fill(target, PROBED + 1, PROBE).await?;
    tokio::time::sleep(SETTLE).await;
    let used = || target.agents()?.into_iter().map(process::cpu).sum::<Result<f64>>();
    let (before, start) = (used()?, Instant::now());
    tokio::time::sleep(COUNTED).await;
    Ok((used()? - before) / start.elapsed().as_secs_f64() * 100.0)
}

/// MB by which the agents grow while Pods are made and deleted one after another. More descriptors are a failure.
pub async fn churn(target: &Target) -> Result<Figure> {
    let mut pods = Pods::new(target).await?;
    let mut after = async |numbers: std::ops::Range<usize>| -> Result<(f64, usize)> {
        for name in numbers.map(|number| format!("turn-{number}")) {
            pods.create(&name).await?;
            pods.wait(&name, Step::Running).await?;
            // Its shell hears no signal before it has set its trap.
            tokio::time::sleep(Duration::from_millis(5)).await;
            pods.delete(&name).await?;
            pods.wait(&name, Step::Gone).await?;
        }
        tokio::time::sleep(COUNTED).await;
        let agents = target.agents()?.into_iter();
        let memory = agents.clone().map(process::pss).sum::<Result<_>>()?;
        Ok((memory, agents.map(process::descriptors).sum::<Result<_>>()?))
    };
    let (first, last) = (after(0..WARMING).await?, after(WARMING..WARMING + CHURNED).await?);
    eprintln!("MB and descriptors: {first:.1?} before, {last:.1?} after");
    ensure!(last.1 <= first.1, "{} descriptors have become {}", first.1, last.1);
    Ok(Figure::increase(first.0, last.0))
}
