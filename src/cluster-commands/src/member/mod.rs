//! `cox member`: the servers of the embedded store, their health, and removing and rejoining one.

mod plan;
mod rejoin;
mod remove;

use anyhow::{Context as _, Result, bail};
use config::args::common::ReportFormat;
use config::external_etcd::ExternalEtcd;
use control_plane::members::{Member, Membership, address};
use control_plane::request::Request;
use datadir::layout::Layout;
use futures::future::join_all;
use host::progress::{note, print};
use join::member;
use serde_json::json;
use util::sort::Sort;

use self::plan::{Health, Observed, Row};
use crate::args::MemberAction;
use crate::session::{self, Session};

pub fn run(action: MemberAction) -> Result<()> {
    match action {
        MemberAction::List(args) => {
            let session = open(Layout::at(&args.dir.data_dir)?, "member list")?;
            session::run(Box::pin(list(&session, args.output)))
        }
        MemberAction::Rejoin(args) => rejoin::run(&args).context("cannot rejoin"),
        MemberAction::Remove(args) => {
            let session = open(Layout::at(&args.dir.data_dir)?, "member remove")?;
            let removed = session::run(Box::pin(remove::run(&session, &args)));
            removed.with_context(|| format!("cannot remove server {:?}", args.name))
        }
    }
}

fn open(layout: Layout, command: &str) -> Result<Session> {
    session::require_server(&layout, command)?;
    if let Some(etcd) = ExternalEtcd::saved(&layout)? {
        bail!(
            "cannot run `cox {command}`: this cluster uses an external etcd, so its servers are not members of a \
             quorum\nhint: `etcdctl --endpoints {} member list` lists etcd's members, and `kubectl delete node NAME` \
             removes a server",
            etcd.endpoints.join(",")
        );
    }
    Session::open(layout, command)
}

/// What `cox status` reports about the members.
pub struct Quorum {
    pub leader: Option<String>,
    pub members: usize,
    pub voters: usize,
    pub reachable: usize,
    pub needed: usize,
    pub problems: Vec<String>,
    pub slow_disks: Vec<String>,
}

/// Fails if the server cannot be asked.
pub async fn quorum(session: &Session) -> Result<Quorum> {
    let observed = observe(session).await?;
    let leader = observed.rows.iter().find(|row| Some(row.member.id) == observed.leader);
    Ok(Quorum {
        leader: leader.map(|row| row.member.name.clone()),
        members: observed.rows.len(),
        voters: observed.voters().count(),
        reachable: observed.reachable_voters(),
        needed: observed.quorum(),
        problems: observed.problems(),
        slow_disks: observed.slow_disks(),
    })
}

async fn observe(session: &Session) -> Result<Observed> {
    let membership = match session.client.call::<Membership>(&session.url, &Request::Members).await {
        Ok(membership) => membership,
        Err(error) => from_peer_port(session).await.ok_or_else(|| session.explain(error))?,
    };
    // The store of a single server may have no peer port.
    let reach = (membership.members.len() > 1).then(|| member::reach(&session.layout)).transpose()?;
    let rows = membership.members.into_iter().map(async |member| {
        let response = match &reach {
            Some(reach) => reach.slow_disk(&member.peer_urls).await,
            None => Ok(membership.slow_disk),
        };
        let health = if response.is_ok() { check(session, &member).await } else { Health::Unreachable };
        Row { member, health, slow_disk: response.ok().flatten() }
    });
    let mut rows = join_all(rows).await;
    rows.order_by(|a, b| a.member.name.cmp(&b.member.name));
    Ok(Observed { rows, local: membership.local, leader: membership.leader })
}

/// The members as this machine's store knows them. A server that starts without quorum serves no API, and one of an
/// older version does not serve the request, but both respond on their peer port.
async fn from_peer_port(session: &Session) -> Option<Membership> {
    let own = member::peer_url(address(&session.url)?);
    let members = member::reach(&session.layout).ok()?.members(std::slice::from_ref(&own)).await.ok()?;
    let local = members.iter().find(|member| member.peer_urls.contains(&own)).map_or(0, |member| member.id);
    Some(Membership { members: members.into_iter().map(Member::from).collect(), local, leader: None, slow_disk: None })
}

async fn check(session: &Session, member: &Member) -> Health {
    match &member.api_url {
        Some(url) if session.client.check_ready(url).await.is_ok() => Health::Healthy,
        _ => Health::NotReady,
    }
}

async fn list(session: &Session, format: ReportFormat) -> Result<()> {
    let observed = observe(session).await?;
    if format == ReportFormat::Json {
        let members = observed.rows.iter().map(|row| {
            json!({"name": row.member.name, "id": row.id(), "role": observed.role(row), "health": row.health.as_str(),
                "url": row.member.api_url, "peerURLs": row.member.peer_urls, "local": row.member.id == observed.local})
        });
        let leader = observed.rows.iter().find(|row| Some(row.member.id) == observed.leader);
        let report = json!({"members": members.collect::<Vec<_>>(), "leader": leader.map(|row| &row.member.name),
            "hasQuorum": observed.has_quorum(), "quorum": observed.quorum()});
        return print(&format!("{report:#}"));
    }
    let mut table = "NAME\tID\tROLE\tHEALTH\tURL\n".to_owned();
    for row in &observed.rows {
        let (name, url) = (&row.member.name, row.member.api_url.as_deref().unwrap_or("<none>"));
        table.push_str(&format!("{name}\t{}\t{}\t{}\t{url}\n", row.id(), observed.role(row), row.health.as_str()));
    }
    print(ctl::align_table(&table).trim_end())?;
    note(&format!("\n{}", observed.summary()));
    Ok(())
}
