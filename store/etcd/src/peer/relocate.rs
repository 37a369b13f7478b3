//! Address changes of members that manage their own entry in the member list, as `cox server` does.
//!
//! Only a leader can change the list, and there may be none until the member is reached at its new address. So the
//! member first announces the address to the others, which keep it in memory, and then asks the leader to record it.

use std::collections::HashMap;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use store::core::cluster::Member;
use store::core::membership::Change;
use store::{Question, Store};
use tokio::time::timeout;

use super::bootstrap::{BeginError, Membership, same};
use super::post::{Post, ask_as, greet, roster_of};

/// How long each round waits for a leader, and the pause between rounds.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(200);

/// Peer URLs at which members were found, but which the member list does not have yet.
#[derive(Debug, Default)]
pub struct Addresses(Mutex<HashMap<u64, Found>>);

#[derive(Debug)]
struct Found {
    url: String,
    /// The listed URLs at that time. Once the list changes, it is more recent than `url`.
    instead_of: Vec<String>,
}

impl Addresses {
    /// Records that `member` is at `url`.
    pub(super) fn learn(&self, member: &Member, url: &str) {
        let found = Found { url: url.to_owned(), instead_of: member.peer_urls.clone() };
        self.0.lock().insert(member.id, found);
    }

    /// Returns the URLs at which to try a member, the most likely one first.
    pub(super) fn urls(&self, member: &Member) -> Vec<String> {
        let all = self.0.lock();
        let found = all.get(&member.id).filter(|found| found.instead_of == member.peer_urls);
        let listed = member.peer_urls.iter().filter(|url| found.is_none_or(|found| found.url != **url));
        found.map(|found| &found.url).into_iter().chain(listed).cloned().collect()
    }
}

impl Membership {
    /// Returns when the cluster has a leader and lists this member at its present peer URLs. `hints` are URLs at which
    /// other members may be now. Does nothing unless [`Membership::addresses`] is set.
    ///
    /// # Errors
    /// [`BeginError::Duplicate`] if this same member still runs at its listed URL. Nothing has been changed then.
    pub async fn relocate(&self, store: &Store, hints: &[String]) -> Result<(), BeginError> {
        let (Some(addresses), Some(own_url)) = (&self.addresses, self.peer_urls.first()) else { return Ok(()) };
        let (me, post) = (store.ids(), Post::new(self.ca_file.as_deref(), self.identity.as_ref())?);
        // No two members can be listed at one URL, so members that have exchanged addresses would wait for each other.
        // Another spelling of the new URL frees the old one meanwhile.
        let interim: Vec<String> = self.peer_urls.iter().map(|url| format!("{url}/")).collect();
        let mut vacated = Vec::new();
        let mut has_reported = false;
        loop {
            let has_leader = matches!(timeout(LEADER_TIMEOUT, store.latest()).await, Ok(Ok(_)));
            let members = store.newest()?.cluster.members.clone();
            let mut listed = members.get(&me.member).map(|own| own.peer_urls.clone()).unwrap_or_default();
            if has_leader && !self.has_moved_from(&listed) {
                return Ok(());
            }
            let others: Vec<&Member> = members.values().filter(|member| member.id != me.member).collect();
            let mut hints = hints.to_vec();
            if self.has_moved_from(&listed) {
                // The others may have moved too, to each other's addresses.
                hints.extend(members.values().flat_map(|member| member.peer_urls.clone()));
            }
            if !has_leader && let Some(theirs) = find(&post, store, addresses, &others, &hints, self).await {
                // This member's own list may be outdated: nobody reaches it.
                listed = if self.has_moved_from(&theirs) { theirs } else { listed };
            }
            for url in &listed {
                if !self.is_local(url) && !vacated.contains(url) {
                    if greet(&post, me, me.member, url, None).await {
                        return Err(BeginError::Duplicate { name: self.name.clone(), url: url.clone() });
                    }
                    vacated.push(url.clone());
                }
            }
            let is_taken = others.iter().flat_map(|member| &member.peer_urls).any(|url| self.peer_urls.contains(url));
            let peer_urls = if is_taken { &interim } else { &self.peer_urls };
            let update = Question::Change(Change::Update { id: me.member, peer_urls: peer_urls.clone() });
            let update = (self.has_moved_from(&listed) && !same(&listed, peer_urls)).then_some(&update);
            if is_taken && update.is_none() && !std::mem::replace(&mut has_reported, true) {
                tracing::warn!("store: waiting for the member that had this address to start, or to be removed");
            }
            let tell = async |member: &Member| {
                let member = Member { peer_urls: addresses.urls(member), ..member.clone() };
                let Some(url) = member.peer_urls.first() else { return };
                // Any member may be the leader. The others refuse the update.
                if greet(&post, me, member.id, url, Some(own_url)).await
                    && let Some(update) = update
                    && let Err(error) = ask_as(&post, me, &member, update).await
                {
                    tracing::debug!(%error, "store: a member did not record this member's new address");
                }
            };
            join_all(others.iter().map(|member| tell(member))).await;
            if let Some(update) = update.filter(|_| store.standing().leader() == me.member)
                && let Err(error) = store.at_leader(update.clone()).await
            {
                tracing::warn!(%error, "store: failed to record this member's new address; retrying");
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Whether `url` leads to this process, also in its interim spelling.
    fn is_local(&self, url: &str) -> bool {
        self.peer_urls.iter().chain(&self.aliases).any(|own| own.trim_end_matches('/') == url.trim_end_matches('/'))
    }

    /// A store that never had peers lists no URL, and adds it by itself.
    fn has_moved_from(&self, listed: &[String]) -> bool {
        !listed.is_empty() && !same(listed, &self.peer_urls)
    }
}

/// Looks for the other members at `hints` and in their member list. Returns this member's URLs according to that list.
async fn find(
    post: &Post,
    store: &Store,
    addresses: &Addresses,
    others: &[&Member],
    hints: &[String],
    own: &Membership,
) -> Option<Vec<String>> {
    let me = store.ids();
    let urls = others.iter().flat_map(|member| addresses.urls(member)).chain(hints.to_vec());
    let urls: Vec<String> = urls.filter(|url| !own.is_local(url)).collect();
    let roster = roster_of(post, &urls).await.ok().filter(|roster| roster.cluster == me.cluster)?;
    let urls_of = |id: u64| roster.members.iter().find(|member| member.id == id).map(|member| &member.peer_urls);
    let search = async |member: &Member| {
        let known = addresses.urls(member);
        let candidates = urls_of(member.id).into_iter().flatten().chain(hints);
        let try_at = async |url: &String| {
            if greet(post, me, member.id, url, None).await {
                addresses.learn(member, url);
            }
        };
        join_all(candidates.filter(|url| !known.contains(url)).map(try_at)).await;
    };
    join_all(others.iter().map(|member| search(member))).await;
    urls_of(me.member).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_address_of_the_machine_is_local_in_both_spellings() {
        let own = Membership { peer_urls: vec!["new".into()], aliases: vec!["old".into()], ..Membership::default() };
        assert_eq!(["new", "new/", "old", "old/"].map(|url| own.is_local(url)), [true; 4]);
        assert!(!own.is_local("other/"));
    }

    #[test]
    fn a_found_address_is_tried_first_until_the_list_changes() {
        let at = |url: &str| Member { id: 7, name: "a".into(), peer_urls: vec![url.into()], client_urls: Vec::new() };
        let addresses = Addresses::default();
        assert_eq!(addresses.urls(&at("old")), ["old"]);
        addresses.learn(&at("old"), "new");
        assert_eq!(addresses.urls(&at("old")), ["new", "old"]);
        assert_eq!(addresses.urls(&at("newer")), ["newer"]);
        addresses.learn(&at("old"), "old");
        assert_eq!(addresses.urls(&at("old")), ["old"]);
    }
}
