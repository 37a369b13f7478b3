//! Keeps elections and leadership working when a sync takes longer than the election timeout.
//!
//! Raft continues while the log is written. This module decides which messages must wait for the write, and when a
//! leader should hand over to a member with a better disk. Times are in milliseconds.

use std::collections::BTreeMap;

use raft::eraftpb::{Entry, Message, MessageType};
use raft::{INVALID_ID, StateRole};

use super::Core;
use super::ticks::Timing;

/// A leader hands over if its followers commit an entry within `FAST` that it has not synced itself after `SLOW`. The
/// gap keeps the leadership in place if all disks are alike.
const FAST: u64 = 300;
const SLOW: u64 = 1000;
/// Bounds of the pause between handovers. It doubles, because the other disks may turn out to be no better.
const MIN_PAUSE: u64 = 2000;
const MAX_PAUSE: u64 = 600_000;
const RESET_PAUSE_AFTER: u64 = 60_000;

/// An entry whose write the leader compares with its followers' writes.
#[derive(Clone, Copy)]
struct Sample {
    index: u64,
    appended_at: u64,
}

pub struct SlowDisk {
    timing: Timing,
    /// The term and vote that are on disk.
    synced_vote: (u64, u64),
    /// The last message of each sender that waits for this member's writes.
    deferred: BTreeMap<u64, Message>,
    next_report: u64,
    sample: Option<Sample>,
    next_handover: u64,
    pause: u64,
}

impl SlowDisk {
    pub fn new(synced_vote: (u64, u64), timing: Timing) -> Self {
        let deferred = BTreeMap::new();
        Self { timing, synced_vote, deferred, next_report: 0, sample: None, next_handover: 0, pause: MIN_PAUSE }
    }
}

/// Whether a follower or candidate may send this before its writes are durable. These messages promise nothing that
/// a power cut could undo. For a vote request that holds because a member campaigns only with a synced log, and counts
/// no vote until its own is synced.
pub fn may_precede_write(message: &Message) -> bool {
    matches!(
        message.get_msg_type(),
        MessageType::MsgHeartbeatResponse
            | MessageType::MsgPropose
            | MessageType::MsgReadIndex
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgRequestVote
    )
}

impl Core {
    /// The current term and vote, which may not be on disk yet.
    pub(super) fn vote(&self) -> (u64, u64) {
        (self.raft.raft.term, self.raft.raft.vote)
    }

    /// Whether the term, the vote and every entry are on disk.
    pub(super) fn is_synced(&self) -> bool {
        let log = &self.raft.raft.raft_log;
        self.slow_disk.synced_vote == self.vote() && log.persisted >= log.last_index()
    }

    fn is_syncing_vote(&self) -> bool {
        let raft = &self.raft.raft;
        raft.leader_id == INVALID_ID && raft.vote != INVALID_ID && self.slow_disk.synced_vote != self.vote()
    }

    /// Returns the message if Raft is to process it now.
    pub(super) fn screen(&mut self, message: Message) -> Option<Message> {
        let is_for_campaign = self.raft.raft.state == StateRole::Candidate && message.term == self.raft.raft.term;
        let could_make_leader = match message.get_msg_type() {
            MessageType::MsgRequestVoteResponse => is_for_campaign,
            MessageType::MsgTimeoutNow => true,
            // Another election would discard the one that is waiting for this disk.
            MessageType::MsgRequestPreVote if self.is_syncing_vote() => return None,
            // A vote is on its way: see `report_pending_vote`. After a rejection, a new election may be quicker.
            MessageType::MsgHeartbeatResponse if is_for_campaign => {
                let (_, rejections, _) = self.raft.raft.prs().tally_votes();
                if rejections == 0 {
                    self.raft.raft.election_elapsed = 0;
                }
                return None;
            }
            _ => false,
        };
        if could_make_leader && !self.is_synced() {
            self.slow_disk.deferred.insert(message.from, message);
            return None;
        }
        Some(message)
    }

    /// Records that a write has ended, and processes the messages that waited for it.
    pub(super) fn vote_persisted(&mut self, vote: (u64, u64)) {
        self.slow_disk.synced_vote = vote;
        if self.is_synced() {
            std::mem::take(&mut self.slow_disk.deferred).into_values().for_each(|message| self.step(message));
        }
    }

    /// When [`Core::report_pending_vote`] is due.
    pub(super) fn next_vote_report(&self) -> Option<u64> {
        (self.is_syncing_vote() && self.raft.raft.vote != self.raft.raft.id).then_some(self.slow_disk.next_report)
    }

    /// Asks the candidate to wait while the vote for it is being synced. The request is a heartbeat response, which
    /// candidates of older versions ignore.
    pub(super) fn report_pending_vote(&mut self) {
        if self.next_vote_report().is_none_or(|due| self.now < due) {
            return;
        }
        self.slow_disk.next_report = self.now + self.slow_disk.timing.heartbeat;
        let raft = &mut self.raft.raft;
        // Messages stay here while the disk is full or stalled.
        if raft.msgs.is_empty() {
            let (from, to, term, msg_type) = (raft.id, raft.vote, raft.term, MessageType::MsgHeartbeatResponse);
            raft.msgs.push(Message { from, to, term, msg_type, ..Message::default() });
        }
    }

    /// Takes a sample of newly appended entries, unless an earlier one is still being written.
    pub(super) fn time_write(&mut self, entries: &[Entry]) {
        if let Some(entry) = entries.first().filter(|_| self.is_leader() && self.pending_sample().is_none()) {
            self.slow_disk.sample = Some(Sample { index: entry.index, appended_at: self.now });
        }
    }

    fn pending_sample(&self) -> Option<Sample> {
        let log = &self.raft.raft.raft_log;
        let unsynced = self.slow_disk.sample.filter(|sample| self.is_leader() && log.persisted < sample.index);
        unsynced.filter(|sample| log.committed >= sample.index || self.now <= sample.appended_at + FAST)
    }

    /// Must run before a turn's messages, so that a late commit does not count as a fast one.
    pub(super) fn yield_if_slow(&mut self) {
        self.slow_disk.sample = self.pending_sample();
        if self.slow_disk.sample.is_some_and(|sample| self.now >= sample.appended_at + SLOW) {
            self.yield_leadership("its disk is slow");
        }
    }

    /// Transfers the leadership, if the other voters that respond are a quorum without this member.
    pub fn yield_leadership(&mut self, reason: &str) {
        let (raft, state) = (&self.raft.raft, &mut self.slow_disk);
        let voters = &self.state.cluster.roles.voters;
        let responds = |id: &u64| self.heard.get(id).is_some_and(|at| self.now <= at + state.timing.election);
        let others = voters.iter().copied().filter(|id| *id != raft.id && responds(id));
        if self.now < state.next_handover || others.clone().count() <= voters.len() / 2 {
            return;
        }
        let Some(successor) = others.max_by_key(|id| raft.prs().get(*id).map(|member| member.matched)) else { return };
        let is_repeated = self.now < state.next_handover + RESET_PAUSE_AFTER;
        state.pause = if is_repeated { (state.pause * 2).min(MAX_PAUSE) } else { MIN_PAUSE };
        state.next_handover = self.now + state.pause;
        tracing::warn!(to = format_args!("{successor:x}"), "store: this member hands over the leadership: {reason}");
        self.raft.transfer_leader(successor);
    }
}
