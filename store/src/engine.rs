//! The core and its log together, still without threads or a clock: one [`Engine::turn`] takes what has arrived, makes
//! it durable as one group, applies it, and returns the answers. The driver's thread runs it in production, a loop over
//! a seed in simulation.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use raft::eraftpb::{Message, MessageType};

use crate::core::apply::Applied;
use crate::core::lease::Lessor;
use crate::core::membership::Change;
use crate::core::state::State;
use crate::core::ticks::Timing;
use crate::core::{Answer, Boot, Core, Letter, Work};
use crate::disk::{self, Disk};
use crate::kv::Error;
use crate::sabotage::{Sabotage, broken};
use crate::snapshot;
use crate::wal::recover::{self, Opening, Recovered, io_error};
use crate::wal::{Identity, Log};

/// How long a full disk is left alone between tries, in milliseconds.
const FULL_DISK_RETRY: u64 = 200;

/// How long smaller writes are taken before there may be room for what was refused, in milliseconds: to find out may
/// fill what is left of the disk for a moment.
const REFUSED_RETRY: u64 = 2000;

/// What can be asked of a running store.
#[derive(Debug)]
pub enum Input {
    /// An encoded command; its id is in it.
    Propose(Bytes),
    KeepAlive(i64),
    LeaseLeft(i64),
    /// Write a snapshot and let go of the log before it; answered when that is done.
    Save,
    /// A save is done; with a snapshot, the log is not needed up to this entry.
    Saved {
        released: Option<u64>,
    },
    /// The file that [`Log::wants_next`] named is there.
    NextIsPrepared(PathBuf),
    /// Answered when this member has applied all that was committed before.
    Read,
    ChangeMembers(Change),
    /// Lets this voter lead.
    TransferLeader(u64),
    Receive(Box<Message>),
    /// A snapshot from the leader: its message, its state, and the file that has it.
    Install {
        message: Box<Message>,
        state: Arc<State>,
        file: PathBuf,
    },
    /// How the sending of a snapshot to a member ended.
    SentSnapshot {
        member: u64,
        arrived: bool,
    },
    /// Letters to this member may be lost.
    Unreachable(u64),
}

/// The way to other members. It must not block, and may lose letters, but never deliver one twice.
pub trait Outbox: Send {
    fn send(&mut self, letters: Vec<Letter>);
}

/// For who has no others.
pub struct Nobody;

impl Outbox for Nobody {
    fn send(&mut self, _: Vec<Letter>) {}
}

/// How an engine starts.
pub struct Start<'a> {
    pub opening: Opening<'a>,
    /// What was restored; the log continues it.
    pub state: State,
    pub timing: Timing,
    pub outbox: Box<dyn Outbox>,
    pub now: u64,
}

/// The answer to an [`Input`] by its id.
#[derive(Clone, Debug)]
pub enum Output {
    Applied(Applied),
    /// Seconds.
    Ttl(i64),
    Done,
}

pub type Reply = (u64, Result<Output, Error>);

#[derive(Default)]
pub struct Turn {
    pub replies: Vec<Reply>,
    /// Set when the state changed: to be published before any reply leaves.
    pub state: Option<Arc<State>>,
    /// Work is left that needs no input: call again soon.
    pub more: bool,
    /// When to call again at the latest, in the clock's milliseconds.
    pub wake: Option<u64>,
}

/// What the disk had no room for.
#[derive(Clone, Copy)]
struct Refused {
    /// Of the largest proposal.
    bytes: usize,
    /// When to see whether it has, in the clock's milliseconds.
    retry_at: u64,
}

pub struct Engine {
    core: Core,
    log: Log,
    /// Work that is not durable yet; it stays while the disk is full.
    pending: Option<Work>,
    /// Whether the pending work is in the log's group.
    gathered: bool,
    /// The disk was full at the last try, or has no room yet for what was refused.
    full: bool,
    refused: Option<Refused>,
    /// Set for good when durability can no longer be promised.
    failed: Option<Error>,
    /// Who waits for a save.
    savers: Vec<u64>,
    /// Applied entry, compacted revision and whether its removal goes on, as last published.
    published: (u64, i64, bool),
    outbox: Box<dyn Outbox>,
    /// Letters of a turn that began with no other members: they leave after its state is published, which says that
    /// there are others. Until then reads ask nobody.
    kept: Vec<Letter>,
    began_alone: bool,
    disk: Arc<dyn Disk>,
    /// The file of a snapshot from the leader that is about to take the log's place, and its name from then on.
    incoming: Option<(PathBuf, PathBuf)>,
}

impl Engine {
    /// A lone voter leads when this returns.
    pub fn open(start: Start<'_>) -> Result<Engine, Error> {
        let Start { opening, mut state, timing, outbox, now } = start;
        let (fresh, disk, seed) = (opening.after == 0, opening.disk.clone(), opening.seed);
        let (log, recovered) = recover::open(opening)?;
        let identity = log.identity();
        if fresh {
            identity.found(&mut state);
        }
        if !fresh || !recovered.entries.is_empty() {
            let (entries, torn, closed) = (recovered.entries.len(), recovered.torn, recovered.closed);
            tracing::info!(entries, torn, closed, "store: replaying the log");
        }
        let Recovered { hard_state, entries, .. } = recovered;
        let core = Core::new(Boot { id: identity.member, hard_state, state, entries, timing, seed })?;
        let mut engine = Engine {
            core,
            log,
            pending: None,
            gathered: false,
            full: false,
            refused: None,
            failed: None,
            savers: Vec::new(),
            published: (0, 0, false),
            outbox,
            kept: Vec::new(),
            began_alone: false,
            disk,
            incoming: None,
        };
        engine.core.tick(now);
        engine.settle()?;
        engine.core.campaign_if_alone()?;
        engine.settle()?;
        // Whoever asked for what was replayed is gone.
        drop(engine.core.take_answers());
        match engine.failed.clone() {
            Some(error) => Err(error),
            None => Ok(engine),
        }
    }

    pub fn state(&self) -> &State {
        self.core.state()
    }

    pub fn identity(&self) -> &Identity {
        self.log.identity()
    }

    /// The leases' deadlines. After each turn they say whether renewals need the engine.
    pub fn lessor(&self) -> &Arc<Mutex<Lessor>> {
        self.core.lessor()
    }

    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Why the store no longer acknowledges, if so.
    pub fn failed(&self) -> Option<&Error> {
        self.failed.as_ref()
    }

    /// The disk is full: writes are refused until there is room.
    pub fn is_full(&self) -> bool {
        self.full
    }

    /// Whether somebody waits for a snapshot.
    pub fn wants_save(&self) -> bool {
        !self.savers.is_empty()
    }

    pub fn is_leader(&self) -> bool {
        self.core.is_leader()
    }

    /// The leader's id, 0 while there is none, and the term.
    pub fn leader(&self) -> (u64, u64) {
        self.core.leader()
    }

    /// Takes everything that has arrived, with the ids under which answers are awaited.
    pub fn turn(&mut self, now: u64, inputs: Vec<(u64, Input)>) -> Turn {
        let mut turn = Turn::default();
        self.began_alone = self.core.is_alone();
        if !self.kept.is_empty() {
            self.outbox.send(std::mem::take(&mut self.kept));
        }
        if self.failed.is_none() {
            self.core.tick(now);
        }
        let mut proposals = Vec::new();
        for (id, input) in inputs {
            match input {
                Input::Propose(data) => proposals.push((id, data)),
                Input::Save => self.savers.push(id),
                Input::Saved { released } => turn.replies.extend(self.saved(released)),
                other => turn.replies.extend(self.immediate(now, id, other)),
            }
        }
        self.propose(now, proposals, &mut turn);
        if self.failed.is_none() {
            self.core.go_on();
        }
        if let Err(error) = self.settle() {
            self.fail(error);
        }
        let answers = self.core.take_answers();
        let output = |answer| match answer {
            Answer::Applied(applied) => Output::Applied(applied),
            Answer::MayRead => Output::Done,
        };
        turn.replies.extend(answers.into_iter().map(|(id, result)| (id, result.map(output))));
        let purging = self.failed.is_none() && self.core.purge_step();
        turn.more = purging || !self.kept.is_empty();
        let state = self.core.state();
        let version = (state.applied_index, state.mvcc.compacted(), purging);
        if version != self.published {
            self.published = version;
            turn.state = Some(Arc::new(state.clone()));
        }
        let renews_alone = self.failed.is_none() && self.core.renews_alone();
        self.core.lessor().lock().set_alone(renews_alone);
        turn.wake = self.wake(now);
        turn
    }

    fn wake(&self, now: u64) -> Option<u64> {
        if self.failed.is_some() {
            return None;
        }
        let retry = self.full.then_some(now + FULL_DISK_RETRY).filter(|_| self.pending.is_some());
        self.core.next_tick().into_iter().chain(retry).min()
    }

    fn immediate(&mut self, now: u64, id: u64, input: Input) -> Option<Reply> {
        let needs_others = matches!(input, Input::KeepAlive(_) | Input::Read | Input::ChangeMembers(_));
        if let Some(error) = self.failed.as_ref().filter(|_| needs_others) {
            return Some((id, Err(error.clone())));
        }
        let result = match input {
            Input::KeepAlive(lease) => self.core.keep_alive(lease).map(Output::Ttl),
            Input::LeaseLeft(lease) => Ok(Output::Ttl(self.core.lease_left(lease).unwrap_or(-1))),
            Input::NextIsPrepared(path) => {
                self.log.next_is_prepared(path);
                Ok(Output::Done)
            }
            Input::ChangeMembers(change) => match self.core.change_members(id, change) {
                Ok(()) => return None,
                Err(error) => Err(error),
            },
            Input::TransferLeader(to) => self.core.transfer_leader(to).map(|()| Output::Done),
            Input::Install { message, state, file } => self.install(*message, state, file),
            Input::Read => {
                self.core.read(id);
                return None;
            }
            Input::Receive(message) => {
                if self.hears(now, &message) {
                    self.core.receive(*message);
                }
                return None;
            }
            Input::SentSnapshot { member, arrived } => {
                self.core.sent_snapshot(member, arrived);
                return None;
            }
            Input::Unreachable(member) => {
                self.core.unreachable(member);
                return None;
            }
            Input::Propose(_) | Input::Save | Input::Saved { .. } => unreachable!("they are told apart before"),
        };
        Some((id, result))
    }

    /// Whether a message may become work: what a member cannot write it does not hear of. Its sender tries again.
    fn hears(&mut self, now: u64, message: &Message) -> bool {
        if self.failed.is_some() || self.pending.is_some() {
            return false;
        }
        let sizes = message.entries.iter().map(|entry| entry.data.len());
        message.get_msg_type() != MessageType::MsgPropose || self.admit(now, sizes).is_ok()
    }

    fn saved(&mut self, released: Option<u64>) -> Vec<Reply> {
        if let Some(Err(error)) = released.map(|index| self.log.release(index)) {
            tracing::warn!(%error, "log: failed to remove old segments; retrying after the next snapshot");
        }
        let result = match released {
            Some(_) => Ok(Output::Done),
            None => Err(io_error("write a snapshot")(io::Error::other("see the store's log for the cause"))),
        };
        self.savers.drain(..).map(|id| (id, result.clone())).collect()
    }

    fn propose(&mut self, now: u64, proposals: Vec<(u64, Bytes)>, turn: &mut Turn) {
        if proposals.is_empty() {
            return;
        }
        let sizes = proposals.iter().map(|(_, data)| data.len());
        let accepted = self.admit(now, sizes).and_then(|()| self.core.propose(proposals.iter().cloned()));
        if let Err(error) = accepted {
            turn.replies.extend(proposals.into_iter().map(|(id, _)| (id, Err(error.clone()))));
        }
    }

    /// Refuses proposals that could not be written: nothing that raft has taken can be taken back.
    fn admit(&mut self, now: u64, sizes: impl ExactSizeIterator<Item = usize> + Clone) -> Result<(), Error> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        if self.pending.is_some() {
            return Err(Error::NoSpace);
        }
        if !self.core.is_leader() {
            // It goes into the leader's log.
            return Ok(());
        }
        let (number, bytes, largest) = (sizes.len(), sizes.clone().sum(), sizes.max().unwrap_or(0));
        // What is smaller may fit, but the disk is full as long as what was refused does not.
        self.refused =
            self.refused.filter(|refused| refused.bytes > largest).and_then(|refused| self.retry(now, refused));
        match self.log.reserve(number, bytes) {
            Ok(()) => {
                self.full = self.refused.is_some();
                Ok(())
            }
            Err(error) if disk::is_full(&error) => {
                let bytes = self.refused.map_or(largest, |refused| refused.bytes.max(largest));
                self.refused = Some(Refused { bytes, retry_at: now + REFUSED_RETRY });
                if !std::mem::replace(&mut self.full, true) {
                    tracing::warn!(%error, "disk full: writes are rejected; reads still work");
                }
                Err(Error::NoSpace)
            }
            Err(error) => {
                let error = io_error("start a log segment")(error);
                self.fail(error.clone());
                Err(error)
            }
        }
    }

    /// What was refused, unless there is room for it now.
    fn retry(&mut self, now: u64, refused: Refused) -> Option<Refused> {
        if now < refused.retry_at {
            return Some(refused);
        }
        let is_full = self.log.reserve(1, refused.bytes).is_err();
        is_full.then_some(Refused { retry_at: now + REFUSED_RETRY, ..refused })
    }

    fn fail(&mut self, error: Error) {
        tracing::error!(%error, "the store no longer accepts writes");
        self.failed.get_or_insert(error);
    }

    /// Makes everything durable that the core wants so, and applies what that commits, until nothing is left.
    fn settle(&mut self) -> Result<(), Error> {
        if self.failed.is_some() {
            return Ok(());
        }
        while self.flush()? {
            let Some(mut work) = self.core.take_work()? else { return Ok(()) };
            // Others write what the leader has not written yet itself.
            self.send(std::mem::take(&mut work.letters));
            if broken(Sabotage::AcknowledgeEarly) {
                self.send(std::mem::take(&mut work.letters_after));
            }
            self.pending = Some(work);
        }
        Ok(())
    }

    /// Makes the pending work durable. `false` when the disk is full: it waits and is tried again.
    fn flush(&mut self) -> Result<bool, Error> {
        let Some(work) = self.pending.as_mut() else { return Ok(true) };
        if work.needs_disk() {
            match gather_and_write(&mut self.log, work, &mut self.gathered) {
                Ok(()) => self.full = self.refused.is_some(),
                Err(error) if disk::is_full(&error) => {
                    if !std::mem::replace(&mut self.full, true) {
                        tracing::warn!(%error, "disk full: writes are waiting for space; reads still work");
                    }
                    return Ok(false);
                }
                Err(error) => return Err(io_error("write the log")(error)),
            }
            // What a failed sync left on disk is unknown; it is never tried again.
            let stored = self.log.sync().map_err(io_error("sync the log"))?;
            for (entry, data) in work.entries.iter().zip(stored) {
                self.core.stored(entry.index, data);
            }
        }
        let letters = std::mem::take(&mut work.letters_after);
        if work.installed.is_some()
            && let Some((file, name)) = self.incoming.take()
        {
            name_snapshot(&*self.disk, &file, &name)
                .map_err(io_error(format!("save the leader's snapshot as {}", name.display())))?;
        }
        self.core.persisted(work);
        self.pending = None;
        self.gathered = false;
        self.send(letters);
        Ok(true)
    }

    fn send(&mut self, letters: Vec<Letter>) {
        if self.began_alone {
            self.kept.extend(letters);
        } else if !letters.is_empty() {
            self.outbox.send(letters);
        }
    }

    /// Lets the leader's state take the place of ours, unless ours is as new.
    fn install(&mut self, message: Message, state: Arc<State>, file: PathBuf) -> Result<Output, Error> {
        let name = file.with_file_name(snapshot::file_name(state.applied_index));
        // Whoever sent it must not believe that it is here.
        let refused = self.failed.clone().or(self.pending.as_ref().map(|_| Error::NoSpace));
        if refused.is_none() && self.core.install(message, state) {
            self.incoming = Some((file, name));
        } else if let Err(error) = self.disk.remove(&file) {
            tracing::warn!(%error, file = %file.display(), "store: failed to remove an unneeded snapshot");
        }
        refused.map_or(Ok(Output::Done), Err)
    }

    /// Says in the log that everything before is complete. Nothing may be proposed after it.
    pub fn close(&mut self) -> io::Result<()> {
        if self.failed.is_some() || self.pending.is_some() {
            return Ok(());
        }
        self.log.make_room(1, 0)?;
        self.log.add_closed();
        self.log.write()?;
        self.log.sync().map(drop)
    }
}

/// The log says already that it goes on behind this snapshot; a start that finds it under its old name does this, too.
pub fn name_snapshot(disk: &dyn Disk, file: &Path, name: &Path) -> io::Result<()> {
    disk.rename(file, name)?;
    name.parent().map_or(Ok(()), |dir| disk.sync_dir(dir))
}

/// May be tried again when it fails.
fn gather_and_write(log: &mut Log, work: &Work, gathered: &mut bool) -> io::Result<()> {
    if !*gathered {
        let bytes = work.entries.iter().map(|entry| entry.data.len()).sum();
        log.make_room(work.entries.len() + 2, bytes)?;
        if let Some((index, _)) = work.installed {
            log.add_installed(index);
        }
        if let Some(hard_state) = &work.hard_state {
            log.add_hard_state(hard_state);
        }
        for entry in &work.entries {
            log.add_entry(entry);
        }
        *gathered = true;
    }
    log.write()
}
