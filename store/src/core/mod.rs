//! The store as a state machine: raft, applied state, leases. No threads, no clock, no IO: a driver feeds it requests,
//! messages and the time, takes its [`Work`], makes that durable, and says so.

mod alarm;
pub mod apply;
pub mod auth;
pub mod change;
pub mod cluster;
pub mod lease;
mod logger;
pub mod membership;
pub mod mvcc;
mod proposals;
mod reads;
mod requests;
mod retention;
mod roles;
mod slow_disk;
pub mod state;
mod tail;
pub mod ticks;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
pub use raft::eraftpb::Message;
use raft::eraftpb::{Entry, EntryType, HardState, MessageType};
use raft::{RawNode, StateRole};

use self::apply::Applied;
use self::auth::Caller;
use self::lease::Lessor;
use self::membership::Change;
use self::proposals::Proposals;
use self::reads::Reads;
use self::retention::Retention;
use self::slow_disk::SlowDisk;
use self::state::State;
use self::tail::Tail;
use self::ticks::{Ticks, Timing};
use crate::command::{self, Command};
use crate::kv::Error;
use crate::sabotage::{Sabotage, broken};

/// How many changes one step of background removal looks at.
const PURGE_STEP: usize = 1000;

/// What the disk gave back.
pub struct Boot {
    /// This member.
    pub id: u64,
    pub hard_state: HardState,
    /// Applied state that the log continues.
    pub state: State,
    /// Entries after the state's applied index.
    pub entries: Vec<Entry>,
    pub timing: Timing,
    /// Random: when this member campaigns, and how it names its questions.
    pub seed: u64,
}

/// A message for another member. One that a snapshot belongs to has the state of which it speaks: too large for a
/// message, it travels beside it.
#[derive(Clone)]
pub struct Letter {
    pub message: Message,
    pub snapshot: Option<Arc<State>>,
}

/// What must be durable before [`Core::persisted`] is called with its number; letters may leave as said.
pub struct Work {
    pub number: u64,
    pub hard_state: Option<HardState>,
    pub entries: Vec<Entry>,
    /// Index and term of the last entry of a snapshot that takes the place of the log before it.
    pub installed: Option<(u64, u64)>,
    /// To send at once.
    pub letters: Vec<Letter>,
    /// To send once this work is durable.
    pub letters_after: Vec<Letter>,
    /// This work changes the members or the whole state, so it must be durable before the next is taken.
    pub is_barrier: bool,
    /// The term and vote that are durable with it.
    vote: (u64, u64),
}

impl Work {
    pub fn needs_disk(&self) -> bool {
        self.hard_state.is_some() || !self.entries.is_empty() || self.installed.is_some()
    }
}

/// What a request was answered.
#[derive(Clone, Debug)]
pub enum Answer {
    Applied(Applied),
    /// The newest state that is published after this is new enough for who asked.
    MayRead,
}

pub struct Core {
    raft: RawNode<Tail>,
    state: State,
    lessor: Arc<Mutex<Lessor>>,
    now: u64,
    ticks: Ticks,
    /// Term and vote that the log has, or is about to have.
    durable: (u64, u64),
    slow_disk: SlowDisk,
    answers: Vec<(u64, Result<Answer, Error>)>,
    proposals: Proposals,
    reads: Reads,
    /// Changes of members that wait for the one before them, and until when.
    changes: VecDeque<(u64, Change, u64)>,
    /// Those on their way through the log.
    changing: VecDeque<(u64, u64)>,
    /// A state from the leader, until it is durable here.
    incoming: Option<Arc<State>>,
    /// Whom this member followed or led at the last look: the leader's id and the term.
    leader: (u64, u64),
    /// When `leader` last changed.
    leader_since: u64,
    /// The leader knows of entries that this member had and has no more; that was said.
    is_behind: bool,
    /// When each other member was last heard.
    heard: BTreeMap<u64, u64>,
    retention: Retention,
}

impl Core {
    pub fn new(boot: Boot) -> Result<Core, Error> {
        let Boot { id, mut hard_state, state, entries, timing, seed } = boot;
        let last = entries.last().map_or(state.applied_index, |entry| entry.index);
        // What is applied was committed, even if the log had no occasion to say so.
        hard_state.commit = hard_state.commit.clamp(state.applied_index, last);
        let durable = (hard_state.term, hard_state.vote);
        let base = (state.applied_index, state.applied_term);
        let tail = Tail::new(hard_state, state.cluster.roles.clone(), base, entries);
        let mut config = raft::Config {
            id,
            applied: state.applied_index,
            check_quorum: true,
            pre_vote: true,
            max_size_per_msg: 1 << 20,
            max_committed_size_per_ready: 16 << 20,
            ..Default::default()
        };
        timing.configure(&mut config);
        let raft = RawNode::new(&config, tail, &logger::logger()).map_err(|error| raft_error("open", &error))?;
        let ticks = Ticks::new(&raft, seed);
        Ok(Core {
            raft,
            state,
            lessor: Arc::default(),
            now: 0,
            ticks,
            durable,
            slow_disk: SlowDisk::new(durable, timing),
            answers: Vec::new(),
            proposals: Proposals::default(),
            reads: Reads::new(id, seed),
            changes: VecDeque::new(),
            changing: VecDeque::new(),
            incoming: None,
            leader: (raft::INVALID_ID, 0),
            leader_since: 0,
            is_behind: false,
            heard: BTreeMap::new(),
            retention: Retention::default(),
        })
    }

    pub fn is_leader(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    /// The leader's id and its term; the id is 0 while there is none.
    pub fn leader(&self) -> (u64, u64) {
        (self.raft.raft.leader_id, self.raft.raft.term)
    }

    /// Whether there is nobody else: then what this member has applied is the newest there is.
    pub fn is_alone(&self) -> bool {
        self.state.cluster.is_alone(self.raft.raft.id)
    }

    /// The last entry that is known to be committed. It is applied here once this member has synced it.
    pub fn committed(&self) -> u64 {
        self.raft.raft.raft_log.committed
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// The next piece of work, after applying whatever is committed and durable.
    pub fn take_work(&mut self) -> Result<Option<Work>, Error> {
        if !self.raft.has_ready() {
            return Ok(None);
        }
        let mut ready = self.raft.ready();
        let hard_state = ready.hs().cloned();
        if let Some(hard_state) = &hard_state {
            self.raft.mut_store().set_hard_state(hard_state.clone());
        }
        // A moved commit index alone is not worth a write: what was committed is found again. Changes of members are an
        // exception: who forgets one at a restart counts the wrong votes.
        let durable = |state: &HardState| (state.term, state.vote);
        let changes = ready.committed_entries().iter().any(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        let hard_state = match hard_state {
            _ if changes && !broken(Sabotage::ForgetMembers) => Some(self.raft.raft.hard_state()),
            hard_state => hard_state.filter(|state| durable(state) != self.durable && !broken(Sabotage::ForgetVote)),
        };
        if let Some(hard_state) = &hard_state {
            self.durable = durable(hard_state);
        }
        for read in ready.take_read_states() {
            self.reads.answered(&read.request_ctx, read.index);
        }
        // The state as it is now is the one that the messages were made of.
        let messages = (ready.take_messages(), ready.take_persisted_messages());
        let (mut letters, mut letters_after) = (self.letters(messages.0), self.letters(messages.1));
        letters.extend(letters_after.extract_if(.., |letter| slow_disk::may_precede_write(&letter.message)));
        if changes {
            letters_after.splice(0..0, letters.drain(..));
        }
        let about = ready.snapshot().get_metadata().clone();
        let installed = (about.index > 0).then_some((about.index, about.term));
        if let Some(base) = installed {
            self.raft.mut_store().begin_after(base, about.get_conf_state().clone());
        }
        let entries = ready.take_entries();
        self.raft.mut_store().append(&entries);
        self.time_write(&entries);
        let (vote, is_barrier) = (self.vote(), changes || installed.is_some());
        let committed = ready.take_committed_entries();
        let number = ready.number();
        self.raft.advance_append_async(ready);
        self.apply_all(committed)?;
        self.follow_leader();
        if !self.rests() {
            // There may be a leader at last, or what one lost is to be proposed to the next.
            self.go_on();
        }
        Ok(Some(Work { number, hard_state, entries, installed, letters, letters_after, is_barrier, vote }))
    }

    fn letters(&mut self, messages: Vec<Message>) -> Vec<Letter> {
        let letter = |message: Message| {
            let has_state = message.get_msg_type() == MessageType::MsgSnapshot;
            Letter { message, snapshot: has_state.then(|| Arc::new(self.state.clone())) }
        };
        messages.into_iter().map(letter).collect()
    }

    /// The data of an entry, as the disk has it: it takes the place of what was proposed.
    pub fn stored(&mut self, entry: &Entry, data: bytes::Bytes) {
        self.raft.mut_store().set_data(entry.index, entry.term, data);
    }

    /// Everything up to this work's number is on this member's disk.
    pub fn persisted(&mut self, work: &Work) {
        self.raft.on_persist_ready(work.number);
        if work.installed.is_some()
            && let Some(state) = self.incoming.take()
        {
            self.state = State::clone(&state);
            self.raft.advance_apply_to(self.state.applied_index);
            self.raft.mut_store().applied(self.state.applied_index, self.state.applied_term);
            let unknown = self.proposals.skipped(self.state.applied_term);
            self.answers.extend(unknown.into_iter().map(|id| (id, Err(Error::TimedOut))));
        }
        self.vote_persisted(work.vote);
    }

    /// Answers to requests that were decided since the last call.
    pub fn take_answers(&mut self) -> Vec<(u64, Result<Answer, Error>)> {
        let readers = self.reads.ready(self.state.applied_index);
        self.answers.extend(readers.into_iter().map(|id| (id, Ok(Answer::MayRead))));
        std::mem::take(&mut self.answers)
    }

    /// One bounded step of removing compacted history. Returns whether more is left.
    pub fn purge_step(&mut self) -> bool {
        if self.state.mvcc.needs_purge() {
            self.state.mvcc.purge(PURGE_STEP);
        }
        self.state.mvcc.needs_purge()
    }

    fn apply_all(&mut self, entries: Vec<Entry>) -> Result<(), Error> {
        let Some(last) = entries.last().map(|entry| entry.index) else { return Ok(()) };
        for entry in entries {
            let (index, term) = (entry.index, entry.term);
            if broken(Sabotage::ApplyTwice) && index % 16 == 0 {
                self.apply(entry.clone())?;
            }
            let request = self.apply(entry)?;
            if term > self.state.applied_term {
                // A new leader drops read requests until it has committed an entry.
                self.reads.leader_changed();
            }
            self.state.applied_index = index;
            self.state.applied_term = term;
            // Also of a member that has just become alone: it still waits for what it asked others.
            if !self.rests() {
                self.proposals.applied(request, term);
            }
        }
        self.raft.advance_apply_to(last);
        let (is_leader, since) = (self.is_leader(), self.now.saturating_sub(retention::SILENCE_TIMEOUT));
        let responds = |id: &u64| is_leader && self.heard.get(id).is_some_and(|at| *at >= since);
        let followers = self.raft.raft.prs().iter().filter(|(id, _)| responds(id));
        let followers = followers.map(|(id, progress)| (*id, progress));
        let droppable = self.retention.droppable(last, followers);
        let droppable = if self.is_alone() { last } else { droppable };
        self.raft.mut_store().applied(last, self.state.applied_term);
        // The first entry always goes: the members that a cluster began with are in no entry, so whoever has none must
        // begin with a snapshot.
        self.raft.mut_store().forget(droppable.max(1));
        Ok(())
    }

    /// Returns the id of the request that the entry answers; 0 for none.
    fn apply(&mut self, entry: Entry) -> Result<u64, Error> {
        match entry.get_entry_type() {
            EntryType::EntryNormal if entry.data.is_empty() => Ok(0),
            EntryType::EntryNormal => {
                let (caller, request, command) = command::decode(entry.data)?;
                self.apply_command(&caller, request, command);
                Ok(request)
            }
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => self.apply_roles(&entry).map(|()| 0),
        }
    }

    fn apply_command(&mut self, caller: &Caller, request: u64, command: Command) {
        let lease = match &command {
            Command::LeaseGrant { id, ttl } => Some((*id, Some(*ttl))),
            Command::LeaseRevoke { id } => Some((*id, None)),
            _ => None,
        };
        if let Command::LeaseCheckpoint { remaining } = &command {
            self.renewed(remaining);
        }
        let result = self.state.admits(&command).and_then(|()| self.state.apply_for(caller, command));
        match lease {
            Some((id, Some(ttl))) if result.is_ok() && self.leads() => self.lessor.lock().granted(id, ttl, self.now),
            // An alarm keeps the lease. What has expired is tried again.
            Some((id, None)) if matches!(result, Err(Error::CorruptCluster)) => {
                if request == 0 {
                    self.lessor.lock().retry(id, self.now + requests::REVOKE_AGAIN);
                }
            }
            Some((id, None)) if !matches!(result, Err(Error::Auth(_))) => self.lessor.lock().revoked(id),
            _ => {}
        }
        if request != 0 {
            self.answers.push((request, result.map(Answer::Applied)));
        }
    }

    /// A checkpoint of nothing stands for a renewal, which the leader before this one may have answered. Any other must
    /// be taken back by the next renewal.
    fn renewed(&mut self, remaining: &[(i64, i64)]) {
        let known = if self.leads() { remaining } else { &[] };
        for (id, seconds) in known {
            match self.state.leases.get(id) {
                Some(lease) if *seconds == 0 => self.lessor.lock().granted(*id, lease.ttl, self.now),
                Some(_) => self.lessor.lock().checkpointed(*id),
                None => {}
            }
        }
    }

    /// Whether this member ends leases.
    fn leads(&self) -> bool {
        self.leader.0 == self.raft.raft.id
    }
}

/// A message as it travels.
pub fn encode_message(message: &impl protobuf::Message) -> Bytes {
    let encoded = protobuf::Message::write_to_bytes(message);
    encoded
        .unwrap_or_else(|_| unreachable!("writing to memory fails only without required fields; there are none"))
        .into()
}

/// Entries are slices of `bytes`.
pub fn parse_message(bytes: &Bytes) -> Result<Message, Error> {
    let message = protobuf::Message::parse_from_carllerche_bytes(bytes);
    message.map_err(|error| Error::Corrupt(format!("message from another member: {error}")))
}

fn decode_message<M: protobuf::Message>(data: &[u8]) -> Result<M, Error> {
    M::parse_from_bytes(data).map_err(|error| Error::Corrupt(format!("log entry: membership change: {error}")))
}

fn raft_error(operation: &str, error: &raft::Error) -> Error {
    Error::Corrupt(format!("raft {operation}: {error}"))
}
