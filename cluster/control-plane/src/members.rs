//! The server's side of `cox member`: the embedded store's members, and the removal of one.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};
use store::core::membership::{Change, MemberError};
use store::{Error, Op, Question, Store, TxnRequest};

use crate::local::{LocalServer, SERVER_LEASES};

/// How long the store may take to confirm its quorum. This outlasts an election.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(4);

/// The members as one server knows them.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Membership {
    pub members: Vec<Member>,
    /// The ID of the responding server's member.
    pub local: u64,
    /// `None` if that server has no quorum.
    pub leader: Option<u64>,
    /// How long that server's writes take, if its disk is slow.
    #[serde(default)]
    pub slow_disk: Option<Duration>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    pub id: u64,
    pub name: String,
    pub peer_urls: Vec<String>,
    /// `None` until the server has started once.
    pub api_url: Option<String>,
    /// A learner is still copying the store, and does not count towards the quorum.
    pub is_learner: bool,
}

impl From<store::core::cluster::Member> for Member {
    fn from(member: store::core::cluster::Member) -> Self {
        let api_url = member.client_urls.into_iter().next();
        Self { id: member.id, name: member.name, peer_urls: member.peer_urls, api_url, is_learner: false }
    }
}

fn embedded(local: &LocalServer) -> Result<&Store> {
    local.store.as_deref().context("this server uses an external etcd\nhint: manage its members with `etcdctl member`")
}

/// Lists the members. Without quorum, the list is the last one that this server received.
pub async fn list(local: &LocalServer) -> Result<Membership> {
    let store = embedded(local)?;
    let slow_disk = store.log_times().latency.slow();
    // A read would wait for the slow disk. A known leader is evidence too, because it steps down without a quorum.
    let has_quorum =
        slow_disk.is_some() || matches!(tokio::time::timeout(QUORUM_TIMEOUT, store.latest()).await, Ok(Ok(_)));
    let (state, me) = (store.newest().context("read the store's members")?, store.ids().member);
    // The store of `cox up` has no record of its own member, and that of a former server may have an outdated one.
    let own = Member {
        id: me,
        name: local.machine.name.clone(),
        peer_urls: state.cluster.members.get(&me).map(|member| member.peer_urls.clone()).unwrap_or_default(),
        api_url: Some(local.machine.api_url()),
        is_learner: false,
    };
    let others = state.cluster.members.values().filter(|member| member.id != me);
    let others =
        others.map(|member| Member { is_learner: state.cluster.is_learner(member.id), ..member.clone().into() });
    let leader = if state.cluster.is_alone(me) { me } else { store.standing().leader() };
    let leader = Some(leader).filter(|leader| has_quorum && *leader != 0);
    Ok(Membership { members: others.chain([own]).collect(), local: me, leader, slow_disk })
}

/// Removes a member, and its address from the `kubernetes` Service. Succeeds if it was removed before.
///
/// The leader refuses a removal after which the voters that it hears from would be no majority.
pub async fn remove(local: &LocalServer, id: u64) -> Result<()> {
    let store = embedded(local)?;
    let member = store.newest()?.cluster.members.get(&id).cloned();
    match store.at_leader(Question::Change(Change::Remove { id })).await {
        Ok(_) | Err(Error::Member(MemberError::NotFound)) => {}
        Err(Error::Member(MemberError::NotEnoughStarted)) => {
            bail!("the remaining servers would have no quorum, because too few of them respond to the leader")
        }
        Err(error) => return Err(error.into()),
    }
    tracing::warn!(member = format_args!("{id:x}"), "removed a store member at an administrator's request");
    if let Some(ip) = member.and_then(|member| address(member.client_urls.first()?)) {
        let delete = Op::Delete { start: format!("{SERVER_LEASES}{ip}").into(), end: "".into(), prev_kv: false };
        if let Err(error) = local.kv.txn(TxnRequest { success: vec![delete], ..TxnRequest::default() }).await {
            tracing::warn!(%error, %ip, "a removed server stays in the kubernetes Service until its lease expires");
        }
    }
    Ok(())
}

/// The IP address in a URL.
pub fn address(url: &str) -> Option<IpAddr> {
    url.parse::<http::Uri>().ok()?.host()?.trim_matches(['[', ']']).parse().ok()
}
