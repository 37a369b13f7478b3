//! Changes of who is a member: what may be changed, and what that makes of the cluster. One change at a time goes
//! through the log; each member decides the same way whether it is valid, when it applies it.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft::eraftpb::{
    ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry, EntryType,
};

use super::cluster::{Cluster, Member, read_member, read_texts, write_member, write_texts};
use crate::codec::{Malformed, Reader, Writer};

/// Learners that a cluster may have at a time: etcd's `--max-learners`.
pub const MAX_LEARNERS: usize = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// It learns until it is promoted, or votes at once.
    Add {
        member: Member,
        learner: bool,
    },
    /// A learner votes from now on.
    Promote {
        id: u64,
    },
    Remove {
        id: u64,
    },
    /// The learner `new` gets the vote of `old`, which leaves, by joint consensus (Raft, section 6): in between,
    /// whatever is decided needs a majority of the voters before and one of those after. There is no moment with one
    /// voter more or less, in which the loss of the site of both would cost the quorum.
    Replace {
        old: u64,
        new: u64,
    },
    /// Others reach it at new addresses.
    Update {
        id: u64,
        peer_urls: Vec<String>,
    },
}

/// Texts are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    #[error("etcdserver: member ID already exist")]
    Exists,
    #[error("etcdserver: Peer URLs already exists")]
    UrlExists,
    #[error("etcdserver: member not found")]
    NotFound,
    #[error("etcdserver: can only promote a learner member")]
    NotLearner,
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    NotReady,
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    #[error("etcdserver: unhealthy cluster")]
    Unhealthy,
    #[error("etcdserver: bad leader transferee")]
    BadTransferee,
    #[error("etcdserver: rpc not supported for learner")]
    NotForLearner,
}

impl Change {
    /// The member that it is about.
    pub fn member(&self) -> u64 {
        match self {
            Change::Add { member, .. } => member.id,
            Change::Promote { id } | Change::Remove { id } | Change::Update { id, .. } => *id,
            Change::Replace { old, .. } => *old,
        }
    }

    /// The member that is none afterwards.
    pub fn leaver(&self) -> Option<u64> {
        matches!(self, Change::Remove { .. } | Change::Replace { .. }).then(|| self.member())
    }

    /// Raft's form of it, with the id of the request that awaits it; `None` when nobody's role changes.
    pub fn to_entry(&self, request: u64) -> Option<Entry> {
        let context = self.encode(request).into();
        let change_type = match self {
            Change::Add { learner: true, .. } => ConfChangeType::AddLearnerNode,
            Change::Add { .. } | Change::Promote { .. } => ConfChangeType::AddNode,
            Change::Remove { .. } => ConfChangeType::RemoveNode,
            Change::Update { .. } => return None,
            Change::Replace { old, new } => {
                let one = |change_type, node_id| ConfChangeSingle { change_type, node_id, ..Default::default() };
                let changes = vec![one(ConfChangeType::AddNode, *new), one(ConfChangeType::RemoveNode, *old)].into();
                // Raft's own way out is lost when the leader changes at the wrong moment.
                let transition = ConfChangeTransition::Explicit;
                let joint = ConfChangeV2 { transition, changes, context, ..Default::default() };
                return Some(entry(EntryType::EntryConfChangeV2, &joint));
            }
        };
        let change = ConfChange { change_type, node_id: self.member(), context, ..Default::default() };
        Some(entry(EntryType::EntryConfChange, &change))
    }

    fn encode(&self, request: u64) -> Vec<u8> {
        let mut writer = Writer::with_capacity(128);
        writer.varint(request);
        self.write(&mut writer);
        writer.finish()
    }

    pub fn write(&self, writer: &mut Writer) {
        match self {
            Change::Add { member, learner } => {
                writer.u8(1);
                write_member(writer, member);
                writer.u8(u8::from(*learner));
            }
            Change::Promote { id } => {
                writer.u8(2);
                writer.varint(*id);
            }
            Change::Remove { id } => {
                writer.u8(3);
                writer.varint(*id);
            }
            Change::Update { id, peer_urls } => {
                writer.u8(4);
                writer.varint(*id);
                write_texts(writer, peer_urls);
            }
            Change::Replace { old, new } => {
                writer.u8(5);
                writer.varint(*old);
                writer.varint(*new);
            }
        }
    }

    /// The id of the request that awaits it, and the change.
    pub fn decode(context: Bytes) -> Result<(u64, Change), Malformed> {
        let mut reader = Reader::new(context);
        let (request, change) = (reader.varint()?, Change::read(&mut reader)?);
        if reader.is_empty() { Ok((request, change)) } else { Err(Malformed("membership change: too long")) }
    }

    pub fn read(reader: &mut Reader) -> Result<Change, Malformed> {
        Ok(match reader.u8()? {
            1 => Change::Add { member: read_member(reader)?, learner: reader.u8()? != 0 },
            2 => Change::Promote { id: reader.varint()? },
            3 => Change::Remove { id: reader.varint()? },
            4 => Change::Update { id: reader.varint()?, peer_urls: read_texts(reader)? },
            5 => Change::Replace { old: reader.varint()?, new: reader.varint()? },
            _ => return Err(Malformed("membership change: unknown kind")),
        })
    }
}

/// The entry that ends a joint configuration. Who was replaced is removed by it, unless it `stays`: as the only one
/// that is left.
pub fn leave_joint(stays: Option<u64>) -> Entry {
    let context = stays.map(|id| Change::Promote { id }.encode(0)).unwrap_or_default().into();
    entry(EntryType::EntryConfChangeV2, &ConfChangeV2 { context, ..Default::default() })
}

fn entry(entry_type: EntryType, change: &impl protobuf::Message) -> Entry {
    Entry { entry_type, data: super::encode_message(change), ..Default::default() }
}

impl Cluster {
    /// Whether `change` can be made of this cluster.
    pub fn allows(&self, change: &Change) -> Result<(), MemberError> {
        let id = change.member();
        if let Change::Add { member, learner } = change {
            if self.removed.contains(&id) || self.members.contains_key(&id) || self.has_role(id) {
                return Err(MemberError::Exists);
            }
            let learners = self.roles.learners.len() + self.roles.learners_next.len();
            if *learner && learners >= MAX_LEARNERS {
                return Err(MemberError::TooManyLearners);
            }
            return self.are_free(id, &member.peer_urls);
        }
        if !self.has_role(id) {
            return Err(MemberError::NotFound);
        }
        match change {
            Change::Promote { .. } if !self.is_learner(id) => Err(MemberError::NotLearner),
            Change::Replace { new, .. } if !self.votes(id) || !self.has_role(*new) => Err(MemberError::NotFound),
            Change::Replace { new, .. } if !self.is_learner(*new) => Err(MemberError::NotLearner),
            Change::Update { peer_urls, .. } => self.are_free(id, peer_urls),
            _ => Ok(()),
        }
    }

    /// Whether it votes or learns.
    pub fn has_role(&self, id: u64) -> bool {
        self.votes(id) || self.is_learner(id)
    }

    /// No other member than `id` is reached at one of `urls`.
    fn are_free(&self, id: u64, urls: &[String]) -> Result<(), MemberError> {
        let others = self.members.values().filter(|member| member.id != id);
        let taken: BTreeSet<&String> = others.flat_map(|member| &member.peer_urls).collect();
        if urls.iter().any(|url| taken.contains(url)) { Err(MemberError::UrlExists) } else { Ok(()) }
    }

    /// Whether a change, or a later one of the same member, has been made.
    pub fn has_made(&self, change: &Change) -> bool {
        let id = change.member();
        self.removed.contains(&id)
            || match change {
                Change::Add { .. } => self.has_role(id),
                Change::Promote { .. } => self.roles.voters.contains(&id),
                Change::Remove { .. } | Change::Replace { .. } => false,
                Change::Update { peer_urls, .. } => {
                    self.members.get(&id).is_some_and(|member| member.peer_urls == *peer_urls)
                }
            }
    }

    /// Makes an allowed change, but for the roles, which raft makes.
    pub fn change(&mut self, change: Change) {
        match change {
            Change::Add { member, .. } => {
                self.members.insert(member.id, member);
            }
            // Who is replaced stays until the joint configuration is left.
            Change::Promote { .. } | Change::Replace { .. } => {}
            Change::Remove { id } => {
                self.members.remove(&id);
                self.removed.insert(id);
                self.alarms.retain(|(member, _)| *member != id);
            }
            Change::Update { id, peer_urls } => {
                self.members.entry(id).or_insert_with(|| Member { id, ..Default::default() }).peer_urls = peer_urls;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use raft::eraftpb::ConfState;

    use super::*;

    fn member(id: u64, url: &str) -> Member {
        Member { id, name: String::new(), peer_urls: vec![url.to_owned()], client_urls: Vec::new() }
    }

    fn add(id: u64, url: &str, learner: bool) -> Change {
        Change::Add { member: member(id, url), learner }
    }

    #[test]
    fn changes_round_trip() {
        for change in [add(7, "a", true), add(7, "a", false), Change::Promote { id: 1 }, Change::Remove { id: 1 }] {
            let raft: ConfChange = crate::core::decode_message(&change.to_entry(9).unwrap().data).unwrap();
            assert_eq!(raft.node_id, change.member());
            assert_eq!(Change::decode(raft.context.into()).unwrap(), (9, change));
        }
        let update = Change::Update { id: 2, peer_urls: vec!["https://b:2380".into()] };
        assert!(update.to_entry(9).is_none(), "raft would let a learner vote");
        assert_eq!(Change::decode(update.encode(9).into()).unwrap(), (9, update));
    }

    #[test]
    fn what_is_refused_and_why() {
        let mut cluster = Cluster {
            roles: ConfState::from(([1, 2], [3])),
            members: [(1, member(1, "a")), (2, member(2, "b")), (3, member(3, "c"))].into(),
            removed: [9].into(),
            ..Default::default()
        };
        let table = [
            (add(2, "d", false), Err(MemberError::Exists)),
            (add(9, "d", false), Err(MemberError::Exists)),
            (add(4, "b", false), Err(MemberError::UrlExists)),
            (add(4, "d", true), Err(MemberError::TooManyLearners)),
            (add(4, "d", false), Ok(())),
            (Change::Promote { id: 1 }, Err(MemberError::NotLearner)),
            (Change::Promote { id: 4 }, Err(MemberError::NotFound)),
            (Change::Promote { id: 3 }, Ok(())),
            (Change::Replace { old: 1, new: 3 }, Ok(())),
            (Change::Replace { old: 1, new: 2 }, Err(MemberError::NotLearner)),
            (Change::Replace { old: 1, new: 4 }, Err(MemberError::NotFound)),
            (Change::Replace { old: 3, new: 3 }, Err(MemberError::NotFound)),
            (Change::Remove { id: 4 }, Err(MemberError::NotFound)),
            (Change::Remove { id: 1 }, Ok(())),
            (Change::Update { id: 1, peer_urls: vec!["a".into(), "b".into()] }, Err(MemberError::UrlExists)),
            (Change::Update { id: 1, peer_urls: vec!["a".into(), "e".into()] }, Ok(())),
        ];
        for (change, expected) in table {
            assert_eq!(cluster.allows(&change), expected, "{change:?}");
        }
        cluster.change(Change::Remove { id: 1 });
        assert!(cluster.removed.contains(&1) && !cluster.members.contains_key(&1));
    }
}
