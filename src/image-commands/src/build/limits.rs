//! Applies the flags of `cox build` that limit and isolate a build.

use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use builder::{Isolation, Limits, Request, Restriction};
use ctl_images::build::limits::LimitArgs;
use datadir::layout::Layout;
use host::progress::note;
use util::cidr::IpNet;

const API_TIMEOUT: Duration = Duration::from_secs(15);

/// Sets the request's limits and isolation. For the latter it asks a running server for the cluster's addresses.
pub async fn apply(args: &LimitArgs, layout: &Layout, request: &mut Request) -> Result<()> {
    request.resources.cpu_quota = args.cpu_quota.unwrap_or(0);
    request.resources.cpu_period = args.cpu_period.unwrap_or(0);
    request.limits = Limits {
        memory_bytes: args.memory.unwrap_or(0),
        cpu_millis: args.cpus.unwrap_or(0),
        processes: args.pids_limit.unwrap_or(0),
        disk_bytes: args.disk_limit.unwrap_or(0),
        timeout: args.timeout,
    };
    if !args.isolate {
        return Ok(());
    }
    let mut restriction = Restriction { deny: args.deny_range.clone(), allow: args.allow_range.clone(), egress: None };
    if layout.running()?.is_some() && !layout.is_agent()? {
        let listed = tokio::time::timeout(API_TIMEOUT, Box::pin(cluster_ranges(layout))).await;
        let ranges = listed.context("the API server did not respond").and_then(|ranges| ranges);
        restriction.deny.extend(ranges.context("list the addresses that an isolated build must not reach")?);
    } else if args.deny_range.is_empty() && (layout.is_agent()? || util::fs::exists(layout.pki().join("ca.key"))?) {
        note("warning: only a running server knows the cluster's other addresses; name them with --deny-range");
    }
    // The prefix keeps these apart from the caches of Apps, whose names have no colon.
    let cache = format!("cox build:{}", args.cache_scope.as_deref().unwrap_or(""));
    request.isolation = Some(Isolation { cache, restriction, ..Isolation::default() });
    Ok(())
}

/// The addresses and ranges of all nodes, Pods and Services.
async fn cluster_ranges(layout: &Layout) -> Result<Vec<IpNet>> {
    let client = client::from_kubeconfig(&layout.kubeconfig()).await?;
    let addresses = app_source::Cluster::addresses(&client).await.map_err(|failure| anyhow!(failure.message))?;
    Ok(Restriction::parse(&addresses, &[]).map_err(anyhow::Error::msg)?.deny)
}
