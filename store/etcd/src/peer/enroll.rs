//! How a machine has itself added to a cluster that runs, without anybody's help: as a learner.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use store::core::cluster::Member;
use store::core::membership::Change;
use store::{Beginning, Error, Ids};

use super::bootstrap::{BeginError, Membership};
use super::post::{Post, greet, members_of, roster_of};
use super::rejoin::{Mark, ask_leader};
use crate::server::tls::TlsError;

/// Tells whether other members are there.
#[derive(Clone)]
pub struct Reach(Arc<Post>);

impl Reach {
    /// Whether a member answers at one of its addresses.
    pub async fn answers(&self, peer_urls: &[String]) -> bool {
        self.members(peer_urls).await.is_ok()
    }

    /// How long the writes of the member at these addresses take, if its disk is slow. Needs no quorum.
    pub async fn slow_disk(&self, peer_urls: &[String]) -> Result<Option<Duration>, Error> {
        Ok(roster_of(&self.0, peer_urls).await?.slow_disk_ms.map(Duration::from_millis))
    }

    /// The members of the cluster that answers at one of these addresses.
    pub async fn members(&self, peer_urls: &[String]) -> Result<Vec<Member>, Error> {
        members_of(&self.0, peer_urls).await.map(|(_, members)| members)
    }
}

impl Membership {
    /// A way to the others that needs no store. To be called in the runtime that uses it.
    pub fn reach(&self) -> Result<Reach, TlsError> {
        Post::new(self.ca_file.as_deref(), self.identity.as_ref()).map(Reach)
    }

    /// Adds this machine to the cluster of the others that are named. It votes when it has caught up, as one that comes
    /// back; whatever fails, it can be done again.
    pub(super) async fn enroll(&self, post: &Post, dir: &Path) -> Result<Beginning, BeginError> {
        let known = members_of(post, &self.others(&store::Remains::default())).await;
        let (cluster, mut members) = known.map_err(BeginError::NobodyAnswers)?;
        let me = Ids { cluster, member: store::random_id() | 1 };
        let namesake = self.stopped_namesake(post, me, &members).await?;
        members.retain(|member| Some(member.id) != namesake);
        let former = self.former(&members)?;
        Mark::of(dir).write(&self.peer_urls)?;
        for id in namesake.into_iter().chain(former) {
            members.retain(|member| member.id != id);
            ask_leader(post, me, &members, Change::Remove { id }).await.map_err(BeginError::NotTaken)?;
        }
        // With its name it can be told when it never comes.
        let (name, peer_urls) = (self.name.clone(), self.peer_urls.clone());
        let new = Member { id: me.member, name, peer_urls, client_urls: Vec::new() };
        let add = Change::Add { member: new.clone(), learner: true };
        ask_leader(post, me, &members, add).await.map_err(BeginError::NotTaken)?;
        members.push(new);
        Ok(Beginning::Joined { cluster, member: me.member, members })
    }

    /// Returns the member of this name at another address, if this one is to replace it.
    async fn stopped_namesake(&self, post: &Post, me: Ids, members: &[Member]) -> Result<Option<u64>, BeginError> {
        let namesake = members.iter().find(|member| member.name == self.name && !self.is_me(member));
        let Some(namesake) = namesake.filter(|_| self.replaces_namesake) else { return Ok(None) };
        for url in &namesake.peer_urls {
            if greet(post, me, namesake.id, url, None).await {
                return Err(BeginError::NameTaken { name: self.name.clone(), urls: namesake.peer_urls.clone() });
            }
        }
        Ok(Some(namesake.id))
    }

    /// What this machine was before it lost its data: it must not vote as if it had forgotten nothing.
    fn former(&self, members: &[Member]) -> Result<Option<u64>, BeginError> {
        if let Some(former) = members.iter().find(|member| self.is_me(member)) {
            return Ok(Some(former.id));
        }
        match members.iter().find(|member| member.name == self.name) {
            // Two machines of one name, perhaps copies: whichever is older must not be thrown out by the other.
            Some(other) => Err(BeginError::NameTaken { name: self.name.clone(), urls: other.peer_urls.clone() }),
            None => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn a_machine_replaces_itself_and_throws_nobody_out() {
        let member = |id: u64, name: &str, url: &str| Member {
            id,
            name: name.to_owned(),
            peer_urls: vec![url.to_owned()],
            client_urls: Vec::new(),
        };
        let me = Membership { name: "b".into(), peer_urls: vec!["https://b:2380".into()], ..Default::default() };
        let first = member(1, "a", "https://a:2380");
        assert_eq!(me.former(std::slice::from_ref(&first)).unwrap(), None);
        assert_eq!(me.former(&[first.clone(), member(2, "b", "https://b:2380")]).unwrap(), Some(2));
        assert_eq!(me.former(&[first.clone(), member(3, "", "https://b:2380")]).unwrap(), Some(3));
        let namesake = member(2, "b", "https://c:2380");
        assert!(matches!(me.former(&[first, namesake]), Err(BeginError::NameTaken { .. })));
    }
}
