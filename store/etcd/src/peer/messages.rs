//! The messages between members. Raft's own are carried as the bytes that they are.

use bytes::Bytes;
use store::Error;
use store::Question;
use store::codec::{Reader, Writer};
use store::core::membership::Change;

use crate::proto;

/// One of raft's messages.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Letter {
    #[prost(bytes = "bytes", tag = "1")]
    pub message: Bytes,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Nothing {}

/// A snapshot that is to come, by its last entry.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct SnapshotName {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
}

/// How many of its bytes are there already.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct SnapshotOffset {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
}

/// A piece of a snapshot; the last one has raft's message instead, which installs it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SnapshotPiece {
    #[prost(bytes = "bytes", tag = "1")]
    pub piece: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub message: Bytes,
}

/// A [`Question`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Ask {
    #[prost(bytes = "bytes", tag = "1")]
    pub question: Bytes,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Reply {
    #[prost(int64, tag = "1")]
    pub number: i64,
}

/// The cluster, for who is about to join it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Roster {
    #[prost(uint64, tag = "1")]
    pub cluster: u64,
    #[prost(message, repeated, tag = "2")]
    pub members: Vec<proto::Member>,
    /// Ids that left for good.
    #[prost(uint64, repeated, tag = "3")]
    pub removed: Vec<u64>,
    /// How long the responding member's writes take, if its disk is slow. Older versions do not set it.
    #[prost(uint64, optional, tag = "4")]
    pub slow_disk_ms: Option<u64>,
}

pub fn encode(question: &Question) -> Ask {
    let mut writer = Writer::with_capacity(64);
    match question {
        Question::KeepAlive(lease) => {
            writer.u8(1);
            writer.int(*lease);
        }
        Question::LeaseLeft(lease) => {
            writer.u8(2);
            writer.int(*lease);
        }
        Question::Change(change) => {
            writer.u8(3);
            change.write(&mut writer);
        }
        Question::TransferLeader(to) => {
            writer.u8(4);
            writer.varint(*to);
        }
    }
    Ask { question: writer.finish().into() }
}

pub fn decode(ask: Ask) -> Result<Question, Error> {
    let mut reader = Reader::new(ask.question);
    Ok(match reader.u8()? {
        1 => Question::KeepAlive(reader.int()?),
        2 => Question::LeaseLeft(reader.int()?),
        3 => Question::Change(Change::read(&mut reader)?),
        4 => Question::TransferLeader(reader.varint()?),
        kind => return Err(Error::Corrupt(format!("a member sent a request of unknown type {kind}"))),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn questions_round_trip() {
        let questions = [
            Question::KeepAlive(7),
            Question::LeaseLeft(-1),
            Question::Change(Change::Remove { id: 3 }),
            Question::TransferLeader(0),
        ];
        for question in questions {
            assert_eq!(decode(encode(&question)).unwrap(), question);
        }
        assert!(decode(Ask { question: vec![9].into() }).is_err());
    }
}
