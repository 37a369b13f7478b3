//! `etcdserverpb.Cluster`: who the members are, and changes of that.

use std::sync::Arc;
use std::time::Duration;

use store::core::cluster::Member;
use store::core::membership::Change;
use store::core::state::State;
use store::{Error, Question};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::Server;
use crate::client::connection::origin;
use crate::error::{refuse, status};
use crate::proto;

const BAD_URLS: (Code, &str) = (Code::InvalidArgument, "etcdserver: given member URLs are invalid");
/// How long a member may take to hear of a change that the leader has made.
const SEEN: Duration = Duration::from_secs(7);
const NOT_LEADER: (Code, &str) = (Code::FailedPrecondition, "etcdserver: not leader");

impl Server {
    /// The members as `state` has them. A store that never was asked to have others knows itself from its flags.
    fn members(&self, state: &State) -> Vec<proto::Member> {
        let cluster = &state.cluster;
        let members = cluster.ids().map(|id| {
            let known = cluster.members.get(id).cloned().unwrap_or_default();
            let mut member = proto::Member {
                id: *id,
                name: known.name,
                peer_urls: known.peer_urls,
                client_urls: known.client_urls,
                is_learner: cluster.is_learner(*id),
            };
            if *id == self.store.ids().member && member.client_urls.is_empty() {
                (member.name, member.client_urls) = (self.member.name.clone(), self.member.client_urls.clone());
            }
            member
        });
        members.collect()
    }

    pub async fn member_list(&self, request: proto::MemberListRequest) -> Result<proto::MemberListResponse, Status> {
        let state = if request.linearizable { self.store.latest().await } else { self.store.newest() };
        let members = self.members(&*state.map_err(status)?);
        Ok(proto::MemberListResponse { header: Some(self.header()), members })
    }

    pub async fn member_add(&self, request: proto::MemberAddRequest) -> Result<proto::MemberAddResponse, Status> {
        let peer_urls = checked(request.peer_urls)?;
        let state = self.store.newest().map_err(status)?;
        let me = state.cluster.members.get(&self.store.ids().member);
        if me.is_none_or(|member| member.peer_urls.is_empty()) {
            return Err(Status::failed_precondition(
                "cannot add members: this member was started without --listen-peer-urls and \
                 --initial-advertise-peer-urls",
            ));
        }
        let id = store::random_id();
        let member = Member { id, peer_urls, ..Default::default() };
        let state = self.change(Change::Add { member, learner: request.is_learner }).await?;
        let members = self.members(&state);
        let member = members.iter().find(|member| member.id == id).cloned();
        Ok(proto::MemberAddResponse { header: Some(self.header()), member, members })
    }

    pub async fn member_remove(&self, request: proto::MemberIdRequest) -> Result<proto::MembersResponse, Status> {
        self.changed(Change::Remove { id: request.id }).await
    }

    pub async fn member_promote(&self, request: proto::MemberIdRequest) -> Result<proto::MembersResponse, Status> {
        self.changed(Change::Promote { id: request.id }).await
    }

    pub async fn member_replace(&self, request: proto::MemberReplaceRequest) -> Result<proto::MembersResponse, Status> {
        self.changed(Change::Replace { old: request.old, new: request.new }).await
    }

    pub async fn member_update(&self, request: proto::MemberUpdateRequest) -> Result<proto::MembersResponse, Status> {
        self.changed(Change::Update { id: request.id, peer_urls: checked(request.peer_urls)? }).await
    }

    async fn changed(&self, change: Change) -> Result<proto::MembersResponse, Status> {
        let members = self.members(&*self.change(change).await?);
        Ok(proto::MembersResponse { header: Some(self.header()), members })
    }

    /// Returns the state in which this member sees the change. That needs no quorum: of one member and a new one that
    /// is yet to start there is none.
    async fn change(&self, change: Change) -> Result<Arc<State>, Status> {
        self.store.at_leader(Question::Change(change.clone())).await.map_err(status)?;
        let mut states = self.store.states();
        let seen = timeout(SEEN, states.wait_for(|state| state.cluster.has_made(&change))).await;
        let state = seen.map_err(|_| status(Error::TimedOut))?.map_err(|_| status(Error::Stopped))?;
        Ok(state.clone())
    }

    /// Only the leader can hand over.
    pub async fn move_leader(&self, request: proto::MoveLeaderRequest) -> Result<proto::MoveLeaderResponse, Status> {
        if self.store.standing().leader() != self.store.ids().member {
            return Err(refuse(NOT_LEADER));
        }
        self.store.move_leader(request.target_id).await.map_err(status)?;
        Ok(proto::MoveLeaderResponse { header: Some(self.header()) })
    }
}

/// Addresses as etcd wants them: at least one, each with a port and nothing behind it.
fn checked(urls: Vec<String>) -> Result<Vec<String>, Status> {
    let good = !urls.is_empty() && urls.iter().all(|url| origin(url).is_some());
    if good { Ok(urls) } else { Err(refuse(BAD_URLS)) }
}
