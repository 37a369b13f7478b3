//! `cargo xtask bench audit`: request rates with an audit log at level Metadata, beside those without.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::http::Verb;
use crate::load::{self, CLIENTS, Next};
use crate::rows::api::{object, path};
use crate::side::{self, Target};
use crate::table;

/// Both sides are measured this often, in turn, and the medians are reported.
pub const ROUNDS: usize = 3;
/// Every request, with both of its stages.
const POLICY: &str = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]\n";
const MAX_SLOWDOWN_PERCENT: f64 = 15.0;
const LOADS: [&str; 3] = ["get ConfigMap", "create ConfigMap", "create Pod"];

/// Prints the rates of each load, which lasts `time`.
pub fn run(cox: &Path, time: Duration) -> Result<()> {
    let policy = tempfile::NamedTempFile::new()?;
    std::fs::write(&policy, POLICY)?;
    let flags = ["--audit-policy-file", &policy.path().to_string_lossy()];
    let (mut without, mut with) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        without.push(side::on_cluster_with(cox, &[], async |target| rates(target, time).await)?);
        with.push(side::on_cluster_with(cox, &flags, async |target| {
            let rates = rates(target, time).await?;
            check_nothing_was_lost(target).await.map(|()| rates)
        })?);
    }
    table::header(&["Load", "Without a log", "With it", "Slower by", "Goal"]);
    print_rows(&without, &with, MAX_SLOWDOWN_PERCENT);
    Ok(())
}

/// Prints a row for each load, with the medians of [`ROUNDS`] results of [`rates`] on each side.
pub fn print_rows(without: &[[f64; LOADS.len()]], with: &[[f64; LOADS.len()]], max_slowdown_percent: f64) {
    for (index, load) in LOADS.iter().enumerate() {
        let [without, with] = [without, with].map(|rounds| {
            let mut rates: Vec<f64> = rounds.iter().map(|rates| rates[index]).collect();
            rates.sort_by(f64::total_cmp);
            rates[ROUNDS / 2]
        });
        let [slower, goal] = table::slowdown(without, with, max_slowdown_percent);
        let [without, with] = [without, with].map(|rate| table::quantity(rate, "/s"));
        table::row(&[load, &without, &with, &slower, &goal]);
    }
}

pub async fn rates(target: &Target, time: Duration) -> Result<[f64; LOADS.len()]> {
    let (access, namespace) = (target.access()?, target.namespace().await?);
    let maps = path(&namespace, "configmaps");
    access.connect().await?.json(Verb::Post, &maps, object("configmaps", "one").as_bytes()).await?;
    let get: Next = Arc::new(move |_, _| (Verb::Get, format!("{maps}/one"), String::new()));
    let create = |resource: &'static str| -> Next {
        let path = path(&namespace, resource);
        Arc::new(move |client, number| (Verb::Post, path.clone(), object(resource, &format!("a-{client}-{number}"))))
    };
    let mut rates = [0.0; LOADS.len()];
    for (rate, next) in rates.iter_mut().zip([get, create("configmaps"), create("pods")]) {
        *rate = load::throughput(&access, CLIENTS, time, next).await?;
    }
    Ok(rates)
}

/// A log that drops events would look fast.
async fn check_nothing_was_lost(target: &Target) -> Result<()> {
    let mut metrics = Vec::new();
    target.access()?.connect().await?.request(Verb::Get, "/metrics", b"", Some(&mut metrics)).await?;
    let is_complete = String::from_utf8_lossy(&metrics).contains("apiserver_audit_error_total{plugin=\"log\"} 0\n");
    ensure!(is_complete, "the audit log is off, or has lost events");
    Ok(())
}
