//! Who the members are and what is wrong with them: what raft does not know of a cluster, but all members agree on.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft::eraftpb::ConfState;

use crate::codec::{Malformed, Reader, Writer};

/// One member, as etcd's `Member` message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    /// Chosen by its operator; empty until it was started.
    pub name: String,
    /// Where the other members reach it.
    pub peer_urls: Vec<String>,
    /// Where clients reach it; none until it was started.
    pub client_urls: Vec<String>,
}

/// Why writes are refused cluster-wide until somebody disarms it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Alarm {
    /// The member's quota is used up, or its disk is full.
    NoSpace,
    /// The member's data differs from the others', or is damaged.
    Corrupt,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Cluster {
    /// Who votes and who learns, as raft has it.
    pub roles: ConfState,
    pub members: BTreeMap<u64, Member>,
    /// Ids that left. They never come back: who has one begins anew.
    pub removed: BTreeSet<u64>,
    /// Alarms, by the member that raised them.
    pub alarms: BTreeSet<(u64, Alarm)>,
}

impl Cluster {
    pub fn is_learner(&self, member: u64) -> bool {
        self.roles.learners.contains(&member) || self.roles.learners_next.contains(&member)
    }

    /// One that is being replaced still does.
    pub fn votes(&self, member: u64) -> bool {
        self.roles.voters.contains(&member) || self.roles.voters_outgoing.contains(&member)
    }

    /// Whether a voter is being replaced.
    pub fn is_joint(&self) -> bool {
        !self.roles.voters_outgoing.is_empty()
    }

    /// Voters that are being replaced.
    pub fn outgoing(&self) -> impl Iterator<Item = &u64> {
        self.roles.voters_outgoing.iter().filter(|id| !self.roles.voters.contains(id))
    }

    /// All that vote or learn.
    pub fn ids(&self) -> impl Iterator<Item = &u64> {
        self.roles.voters.iter().chain(self.outgoing()).chain(&self.roles.learners)
    }

    /// Whether `member` is the only voter.
    pub fn decides_alone(&self, member: u64) -> bool {
        self.roles.voters == [member] && !self.is_joint()
    }

    /// Whether there is nobody but `member`.
    pub fn is_alone(&self, member: u64) -> bool {
        self.decides_alone(member) && self.roles.learners.is_empty() && self.roles.learners_next.is_empty()
    }

    /// Everything but the roles.
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::with_capacity(64 * self.members.len());
        writer.varint(self.members.len() as u64);
        self.members.values().for_each(|member| write_member(&mut writer, member));
        writer.varint(self.removed.len() as u64);
        self.removed.iter().for_each(|id| writer.varint(*id));
        writer.varint(self.alarms.len() as u64);
        for (id, alarm) in &self.alarms {
            writer.varint(*id);
            writer.u8(*alarm as u8);
        }
        writer.finish()
    }

    pub fn decode(bytes: Bytes, roles: ConfState) -> Result<Cluster, Malformed> {
        let mut reader = Reader::new(bytes);
        let members = (0..reader.count()?).map(|_| read_member(&mut reader).map(|member| (member.id, member)));
        let members = members.collect::<Result<_, _>>()?;
        let removed = (0..reader.count()?).map(|_| reader.varint()).collect::<Result<_, _>>()?;
        let alarms = (0..reader.count()?).map(|_| Ok((reader.varint()?, read_alarm(&mut reader)?)));
        let alarms = alarms.collect::<Result<_, Malformed>>()?;
        if !reader.is_empty() {
            return Err(Malformed("members: trailing bytes"));
        }
        Ok(Cluster { roles, members, removed, alarms })
    }
}

pub fn write_member(writer: &mut Writer, member: &Member) {
    writer.varint(member.id);
    writer.bytes(member.name.as_bytes());
    for urls in [&member.peer_urls, &member.client_urls] {
        write_texts(writer, urls);
    }
}

pub fn read_member(reader: &mut Reader) -> Result<Member, Malformed> {
    let (id, name) = (reader.varint()?, read_text(reader)?);
    Ok(Member { id, name, peer_urls: read_texts(reader)?, client_urls: read_texts(reader)? })
}

pub fn write_texts(writer: &mut Writer, texts: &[String]) {
    writer.varint(texts.len() as u64);
    texts.iter().for_each(|text| writer.bytes(text.as_bytes()));
}

pub fn read_texts(reader: &mut Reader) -> Result<Vec<String>, Malformed> {
    (0..reader.count()?).map(|_| read_text(reader)).collect()
}

pub fn read_text(reader: &mut Reader) -> Result<String, Malformed> {
    String::from_utf8(reader.bytes()?.to_vec()).map_err(|_| Malformed("text: not UTF-8"))
}

pub fn read_alarm(reader: &mut Reader) -> Result<Alarm, Malformed> {
    match reader.u8()? {
        0 => Ok(Alarm::NoSpace),
        1 => Ok(Alarm::Corrupt),
        _ => Err(Malformed("alarm: unknown kind")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn round_trips_and_refuses_cut_input() {
        let member = |id: u64| Member {
            id,
            name: format!("m{id}"),
            peer_urls: vec![format!("https://10.0.0.{id}:2380")],
            client_urls: if id == 2 { Vec::new() } else { vec!["https://a:2379".into(), "https://b:2379".into()] },
        };
        let cluster = Cluster {
            roles: ConfState::from(([1, 2], [3])),
            members: (1..=3).map(|id| (id, member(id))).collect(),
            removed: [7, u64::MAX].into(),
            alarms: [(2, Alarm::Corrupt), (1, Alarm::NoSpace)].into(),
        };
        let whole = Bytes::from(cluster.encode());
        assert_eq!(Cluster::decode(whole.clone(), cluster.roles.clone()).unwrap(), cluster);
        assert!(cluster.is_learner(3) && !cluster.is_learner(2));
        for length in 0..whole.len() {
            assert!(Cluster::decode(whole.slice(..length), ConfState::default()).is_err(), "cut at {length}");
        }
    }
}
