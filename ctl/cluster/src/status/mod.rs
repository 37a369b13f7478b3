//! `cox status` through the API, with the user's rights. On a node, `src/cluster-commands` adds the machine's state.

pub mod api;
pub mod backups;
mod load_balancers;
mod objects;
pub mod report;
mod standbys;

use std::time::Duration;

use anyhow::{Context as _, Result};
use client::error::has_code;
use ctl::connection::{ClusterArgs, block_on};
use futures::future::{join, try_join3};
use monitor_api::Error;
pub use monitor_api::evidence::Quorum;
use monitor_api::evidence::{self, Backups, Servers};
use serde_json::json;

use self::api::Findings;
use self::report::Report;
use crate::args::StatusArgs;

/// The responding server waits up to 12 s for the others.
const SERVERS_TIMEOUT: Duration = Duration::from_secs(20);

/// Reports on the cluster of the context with this name. It fails if the API does not respond, also without `--check`.
pub fn run(args: &StatusArgs, cluster: &ClusterArgs, context: &str) -> Result<()> {
    block_on(Box::pin(async {
        let connection = cluster.connect().await?;
        let (client, mut report) = (&connection.client, Report::new(args.report.output));
        report.line(&format!("context   {context} ({})", connection.server))?;
        report.field("context", json!({"name": context, "server": connection.server}));
        let listed = async {
            match api::list_nodes(client).await {
                Err(error) if !has_code(&*error, 403) => Err(error),
                result => Ok(result),
            }
        };
        let findings = async { anyhow::Ok(Box::pin(Findings::gather(client, &connection.namespace)).await) };
        let servers = tokio::time::timeout(SERVERS_TIMEOUT, evidence::servers(client));
        let claims = async { anyhow::Ok(backups::claims(client).await) };
        let (found, servers) = join(try_join3(listed, findings, claims), servers).await;
        let servers = servers.unwrap_or_else(|_| Err(Error::Transport("no response".to_owned())));
        let (nodes, findings, claims) = match found {
            Ok(found) => found,
            Err(error) => {
                // A server without a quorum still knows which others it reaches.
                servers.iter().try_for_each(|servers| report_servers(&mut report, servers))?;
                report.problems("api", ["the API does not list the nodes".to_owned()]);
                report.finish()?;
                return Err(error).with_context(|| format!("cannot read the status of {}", connection.server));
            }
        };
        match nodes {
            Ok(nodes) => api::report_nodes(&mut report, &nodes)?,
            Err(error) => report.checked("nodes", Err(error))?,
        }
        match &servers {
            Ok(servers) => report_servers(&mut report, servers)?,
            Err(Error::Status { code: 403, .. }) => report.note("skipped   you may not read the quorum and backups")?,
            Err(Error::Unsupported) => report.note("skipped   this server does not report the quorum and backups")?,
            Err(error) => report.problems("servers", [format!("cannot read the quorum and backups: {error}")]),
        }
        // Another distribution's volumes are in no backup of ours.
        if !matches!(servers, Err(Error::Unsupported)) {
            backups::report(&mut report, &servers.unwrap_or_default().backups, claims)?;
        }
        findings.report(&mut report, client, None).await?;
        report.note("skipped   each machine's firewall and log; `sudo cox status` there shows them")?;
        let problems = report.finish()?;
        if args.check { report::require_none(problems) } else { Ok(()) }
    }))
}

fn report_servers(report: &mut Report, servers: &Servers) -> Result<()> {
    if let Some(quorum) = servers.quorum.as_ref().filter(|quorum| quorum.voters > 1) {
        report_quorum(report, quorum)?;
        report.problems("quorum", quorum_problem(quorum));
    }
    let summary = describe_backups(&servers.backups, jiff::Timestamp::now().as_second());
    report.line(&format!("backup    {summary}"))?;
    report.field("backup", json!(summary));
    servers.warnings.iter().try_for_each(|warning| report.note(&format!("skipped   {warning}")))
}

/// Adds the line and the field of a cluster with several servers.
pub fn report_quorum(report: &mut Report, quorum: &Quorum) -> Result<()> {
    let Quorum { voters, reachable, needed, leader } = quorum;
    let name = leader.as_ref().map_or_else(|| "no leader".to_owned(), |name| format!("leader {name}"));
    report.field("quorum", json!(quorum));
    report.line(&format!("quorum    {reachable} of {voters} servers reachable, {needed} needed; {name}"))
}

fn quorum_problem(Quorum { voters, reachable, leader, .. }: &Quorum) -> Option<String> {
    let what = match leader {
        None => "the store has no leader".to_owned(),
        Some(_) if reachable < voters => format!("only {reachable} of {voters} servers are reachable"),
        Some(_) => return None,
    };
    Some(format!("{what}; hint: `cox member list` shows each server's health"))
}

/// A failing schedule is also a problem of its Node, which has the cause.
fn describe_backups(all: &[Backups], now: i64) -> String {
    let newest = all.iter().filter_map(|backups| Some((backups.last?, &backups.server))).max();
    let mut text = match newest {
        Some((time, server)) => format!("last {} ago, on {server}", ::api::printer::duration((now - time).max(0))),
        None => "none yet".to_owned(),
    };
    for backups in all.iter().filter(|backups| backups.is_failing) {
        text += &format!("; the schedule fails on {}", backups.server);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_backup_and_each_failing_schedule_are_named() {
        let of =
            |server: &str, last, is_failing| Backups { server: server.into(), last, is_failing, ..Backups::default() };
        assert_eq!(describe_backups(&[of("a", None, false)], 100), "none yet");
        let all = [of("a", Some(10), true), of("b", Some(70), false), of("c", None, false)];
        assert_eq!(describe_backups(&all, 100), "last 30s ago, on b; the schedule fails on a");
    }

    #[test]
    fn a_missing_server_or_leader_is_a_problem() {
        for (reachable, leader, is_problem) in [(3, Some("a"), false), (2, Some("a"), true), (3, None, true)] {
            let quorum = Quorum { voters: 3, reachable, needed: 2, leader: leader.map(str::to_owned) };
            assert_eq!(quorum_problem(&quorum).is_some(), is_problem, "{reachable} {leader:?}");
        }
    }
}
