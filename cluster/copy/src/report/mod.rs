//! Waits for a copy's workloads, and explains those that do not become ready.

mod plan;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use diagnose::{Cause, Style, World};
use diagnose_fetch::Question;
use kube::Client;

pub use self::plan::{Original, Verdict, Workload};
use crate::Copied;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The state of a copy at the end of the wait.
pub struct Report {
    pub workloads: Vec<Workload>,
    /// One chain for each workload that is not ready, without suggested commands.
    pub causes: Vec<Cause>,
}

/// Returns when no workload can still become ready, or after `timeout`.
///
/// # Errors
/// The copy's API could not be read at the end.
pub fn wait(copy: &Copied, timeout: Duration) -> Result<Report> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    host::block::on(&runtime.context("start the async runtime")?, Box::pin(watch(copy, timeout)))
}

async fn watch(copy: &Copied, timeout: Duration) -> Result<Report> {
    let (client, began) = (connect(copy).await.context("connect to the copy's API")?, Instant::now());
    loop {
        // Before the read, so that a slow one does not count as time for which a Pod was ready.
        let (now, is_last) = (jiff::Timestamp::now().as_second(), began.elapsed() >= timeout);
        match read(&client).await {
            Ok(mut world) => {
                let workloads = plan::judge(&world, &copy.original, now);
                if is_last || workloads.iter().all(|workload| workload.verdict != Verdict::NotReady) {
                    let unready = workloads.iter().filter(|workload| workload.verdict != Verdict::Ready);
                    let question = Question::Objects(unready.map(|workload| workload.key.clone()).collect());
                    let style = Style::default();
                    let mut causes = diagnose_fetch::explain(&client, &mut world, &question, &style, now).await;
                    remove_commands(&mut causes);
                    return Ok(Report { workloads, causes });
                }
            }
            Err(error) if is_last => return Err(error.context("read the copy's objects")),
            Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn connect(copy: &Copied) -> Result<Client> {
    let kubeconfig = client::kubeconfig::read(&copy.lab.server()?.data_dir().join("kubeconfig"))?;
    let mut config = client::kubeconfig::resolve(kubeconfig, &kube::config::KubeConfigOptions::default()).await?;
    // The original accepts the same credentials, so the address must be the lab's, whatever the file names.
    (config.cluster_url, config.proxy_url) = (copy.lab.api_url()?.parse()?, None);
    Ok(client::transport::from_config(&config)?)
}

async fn read(client: &Client) -> Result<World> {
    let snapshot = tokio::time::timeout(REQUEST_TIMEOUT, diagnose_fetch::snapshot(client, None, "default")).await;
    let snapshot = snapshot.context("the API server did not respond")??;
    if plan::KINDS.iter().any(|(kind, _)| !snapshot.world.listed(kind).contains(&None)) {
        bail!("the workloads could not be listed: {}", snapshot.notes.join("; "));
    }
    Ok(snapshot.world)
}

/// The copy is gone when the user reads the report, so a suggested command would change the original.
fn remove_commands(causes: &mut [Cause]) {
    for cause in causes {
        cause.next.clear();
        remove_commands(&mut cause.causes);
    }
}
