//! The core and its log together, still without threads or a clock: one [`Engine::turn`] takes what has arrived, makes
//! it durable as one group, applies it, and returns the answers. The driver's thread runs it in production, a loop over
//! a seed in simulation. In a cluster, a turn only starts the write, and a later turn finds it done.

use std::collections::VecDeque;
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
use crate::snapshot::plan::Snapshot;
use crate::wal::recover::{self, Opening, Recovered, io_error};
use crate::wal::{Identity, Log, LogStatus};
use crate::writer::{Background, Outcome, Writer, log_bytes};

/// How long a full disk is left alone between tries, in milliseconds.
const FULL_DISK_RETRY: u64 = 200;

/// How long smaller writes are taken before there may be room for what was refused, in milliseconds: to find out may
/// fill what is left of the disk for a moment.
const REFUSED_RETRY: u64 = 2000;

/// A member whose write has taken this many milliseconds, or that has this many bytes to write, ignores the others
/// until the write ends. That bounds its queue, and makes the others elect another leader.
const STALLED_AFTER: u64 = 15_000;
const MAX_UNWRITTEN: usize = 256 << 20;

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
    /// Adds an entry that changes nothing to the log, if that is possible now. It gets no response.
    Noop,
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
    /// A write in the background has ended.
    Written,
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

/// The state of the writer.
#[derive(Clone, Copy, PartialEq)]
enum Writing {
    Idle,
    Running { since: u64 },
    /// The disk had no space for the batch. Each turn retries it.
    NoSpace,
}

/// Whether a flush waits for the disk even though it could write in the background.
#[derive(Clone, Copy, PartialEq)]
enum Wait {
    Yes,
    No,
}

/// A request about a lease that waits until the leader has applied the entry `index`. A follower with a faster disk
/// may already have told the client that the lease was granted or revoked.
struct LeaseRequest {
    id: u64,
    input: Input,
    index: u64,
}

pub struct Engine {
    core: Core,
    identity: Identity,
    log: LogStatus,
    /// Locked for as long as a write runs.
    writer: Arc<Mutex<Writer>>,
    background: Option<Background>,
    writing: Writing,
    /// The next batch.
    queued: Vec<Work>,
    /// Bytes of log that the writer's batch and the next one need.
    unwritten: usize,
    /// Preallocated segments, and the entry up to which the log may be removed. Both wait for the writer.
    prepared: Vec<PathBuf>,
    release: Option<u64>,
    /// The disk was full at the last try, or has no room yet for what was refused.
    full: bool,
    refused: Option<Refused>,
    /// Set for good when durability can no longer be promised.
    failed: Option<Error>,
    /// Who waits for a save.
    savers: Vec<u64>,
    lease_requests: VecDeque<LeaseRequest>,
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
    received: Option<Snapshot>,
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
            identity: log.identity().clone(),
            log: log.status(),
            writer: Arc::new(Mutex::new(Writer::new(log))),
            background: None,
            writing: Writing::Idle,
            queued: Vec::new(),
            unwritten: 0,
            prepared: Vec::new(),
            release: None,
            full: false,
            refused: None,
            failed: None,
            savers: Vec::new(),
            lease_requests: VecDeque::new(),
            published: (0, 0, false),
            outbox,
            kept: Vec::new(),
            began_alone: false,
            disk,
            incoming: None,
            received: None,
        };
        engine.core.tick(now);
        engine.settle(now)?;
        engine.core.campaign_if_alone()?;
        engine.settle(now)?;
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
        &self.identity
    }

    /// The leases' deadlines. After each turn they say whether renewals need the engine.
    pub fn lessor(&self) -> &Arc<Mutex<Lessor>> {
        self.core.lessor()
    }

    /// Sets how a member of a cluster runs its writer. With `None`, each turn waits for the disk.
    pub(crate) fn set_background(&mut self, background: Option<Background>) {
        self.background = background;
    }

    pub(crate) fn writer(&self) -> &Mutex<Writer> {
        &self.writer
    }

    /// The log as it was before the write that is running, if any.
    pub fn log(&self) -> &LogStatus {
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

    /// The last snapshot that was accepted from the leader since the start.
    pub(crate) fn received(&self) -> Option<Snapshot> {
        self.received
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
        self.resume_lease_requests(now, &mut turn);
        let mut proposals = Vec::new();
        for (id, input) in inputs {
            match input {
                Input::Propose(data) => proposals.push((id, data)),
                Input::Save => self.savers.push(id),
                Input::Saved { released } => turn.replies.extend(self.saved(released)),
                Input::KeepAlive(_) | Input::LeaseLeft(_) if self.is_applying(self.core.committed()) => {
                    self.defer_lease_request(id, input);
                }
                other => turn.replies.extend(self.immediate(now, id, other)),
            }
        }
        self.propose(now, proposals, &mut turn);
        if self.failed.is_none() {
            self.yield_if_full();
            self.core.go_on();
        }
        if let Err(error) = self.settle(now) {
            self.fail(error);
        }
        let answers = self.core.take_answers();
        let output = |answer| match answer {
            Answer::Applied(applied) => Output::Applied(applied),
            Answer::MayRead => Output::Done,
        };
        turn.replies.extend(answers.into_iter().map(|(id, result)| (id, result.map(output))));
        let purging = self.failed.is_none() && self.core.purge_step();
        turn.more = purging || !self.kept.is_empty() || self.has_due_lease_request();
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

    /// Whether this member leads, and will apply the committed entry `index` when its write ends.
    fn is_applying(&self, index: u64) -> bool {
        self.core.is_leader() && self.core.state().applied_index < index && self.failed.is_none()
    }

    fn defer_lease_request(&mut self, id: u64, input: Input) {
        if let Input::KeepAlive(lease) = input {
            // The lease must not expire while its renewal waits. Only the result of the second renewal counts.
            drop(self.core.keep_alive(lease));
        }
        self.lease_requests.push_back(LeaseRequest { id, input, index: self.core.committed() });
    }

    fn has_due_lease_request(&self) -> bool {
        self.lease_requests.front().is_some_and(|request| !self.is_applying(request.index))
    }

    fn resume_lease_requests(&mut self, now: u64, turn: &mut Turn) {
        while self.has_due_lease_request()
            && let Some(LeaseRequest { id, input, .. }) = self.lease_requests.pop_front()
        {
            match self.core.is_leader() {
                true => turn.replies.extend(self.immediate(now, id, input)),
                false => turn.replies.push((id, Err(Error::NoLeader))),
            }
        }
    }

    fn wake(&self, now: u64) -> Option<u64> {
        if self.failed.is_some() {
            return None;
        }
        let retry = (self.writing == Writing::NoSpace).then_some(now + FULL_DISK_RETRY);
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
                self.prepared.push(path);
                Ok(Output::Done)
            }
            Input::ChangeMembers(change) => match self.core.change_members(id, change) {
                Ok(()) => return None,
                Err(error) => Err(error),
            },
            Input::TransferLeader(to) => self.core.transfer_leader(to).map(|()| Output::Done),
            Input::Install { message, state, file } => self.install(now, *message, state, file),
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
            Input::Noop => {
                if self.refusal(now).is_none() {
                    self.core.propose_noop();
                }
                return None;
            }
            Input::Written => return None,
            Input::Propose(_) | Input::Save | Input::Saved { .. } => unreachable!("they are told apart before"),
        };
        Some((id, result))
    }

    /// Whether a message may become work: what a member cannot write it does not hear of. Its sender tries again.
    fn hears(&mut self, now: u64, message: &Message) -> bool {
        if self.refusal(now).is_some() {
            return false;
        }
        let sizes = message.entries.iter().map(|entry| entry.data.len());
        message.get_msg_type() != MessageType::MsgPropose || self.admit(now, sizes).is_ok()
    }

    fn saved(&mut self, released: Option<u64>) -> Vec<Reply> {
        self.release = self.release.max(released);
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
        if let Some(error) = self.refusal(now) {
            return Err(error);
        }
        if !self.core.is_leader() {
            // It goes into the leader's log.
            return Ok(());
        }
        let (number, bytes, largest) = (sizes.len(), sizes.clone().sum(), sizes.max().unwrap_or(0));
        if !self.full && self.unwritten + Log::space_for(number, bytes) <= self.log.room {
            return Ok(());
        }
        // Only allocating the space shows whether the disk has it.
        if !self.flush(now, Wait::Yes).inspect_err(|error| self.fail(error.clone()))? {
            return Err(Error::NoSpace);
        }
        // What is smaller may fit, but the disk is full as long as what was refused does not.
        self.refused =
            self.refused.filter(|refused| refused.bytes > largest).and_then(|refused| self.retry(now, refused));
        let reserved = self.writer.lock().log.reserve(number, bytes);
        match reserved {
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
            // The log is as before, and the next proposal tries again.
            Err(error) if disk::lacks_descriptors(&error) => Err(io_error("start a log segment")(error)),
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
        let is_full = self.writer.lock().log.reserve(1, refused.bytes).is_err();
        is_full.then_some(Refused { retry_at: now + REFUSED_RETRY, ..refused })
    }

    /// A leader with a full disk would refuse the writes of the whole cluster, so it lets another member lead.
    fn yield_if_full(&mut self) {
        if self.refused.is_none() {
            return;
        }
        if self.core.is_leader() {
            self.core.yield_leadership("its disk is full");
        } else {
            (self.refused, self.full) = (None, self.writing == Writing::NoSpace);
        }
    }

    /// Why this member takes nothing more to write, if so.
    fn refusal(&self, now: u64) -> Option<Error> {
        self.failed.clone().or(match self.writing {
            Writing::Idle => None,
            Writing::Running { since } => {
                (now >= since + STALLED_AFTER || self.unwritten >= MAX_UNWRITTEN).then_some(Error::TimedOut)
            }
            Writing::NoSpace => Some(Error::NoSpace),
        })
    }

    fn fail(&mut self, error: Error) {
        tracing::error!(%error, "the store no longer accepts writes");
        self.failed.get_or_insert(error);
    }

    /// Writes what the core wants durable, and applies what that commits, until nothing is left but to wait.
    fn settle(&mut self, now: u64) -> Result<(), Error> {
        if self.failed.is_some() {
            return Ok(());
        }
        let mut wait = Wait::No;
        while self.flush(now, wait)? {
            let Some(mut work) = self.core.take_work()? else { return Ok(()) };
            // Others write what the leader has not written yet itself.
            self.send(std::mem::take(&mut work.letters));
            if broken(Sabotage::AcknowledgeEarly) {
                self.send(std::mem::take(&mut work.letters_after));
            }
            wait = if work.is_barrier { Wait::Yes } else { Wait::No };
            self.unwritten += log_bytes(&work);
            self.queued.push(work);
        }
        Ok(())
    }

    /// Completes the batch that is written, and starts the next. `false` if the disk is full or stalled.
    fn flush(&mut self, now: u64, wait: Wait) -> Result<bool, Error> {
        let is_inline = self.background.is_none() || self.began_alone || self.writing == Writing::NoSpace;
        let mut waits = is_inline || wait == Wait::Yes;
        loop {
            if !matches!(self.writing, Writing::Running { .. }) {
                if !self.submit_batch() {
                    let batch = std::mem::take(&mut self.queued);
                    return self.complete(batch, Vec::new()).map(|()| true);
                }
                self.writing = Writing::Running { since: now };
                waits = waits || !self.background.as_mut().is_some_and(|start| start(&self.writer));
            }
            let outcome = if waits {
                let mut writer = self.writer.lock();
                writer.run();
                // There is none only if the writer's thread panicked.
                Some(writer.take_outcome().ok_or(Error::Stopped)?)
            } else {
                self.writer.try_lock().and_then(|mut writer| writer.take_outcome())
            };
            match outcome {
                None => return Ok(self.refusal(now).is_none()),
                Some(Outcome::Durable { batch, stored }) => {
                    (self.writing, self.full) = (Writing::Idle, self.refused.is_some());
                    self.complete(batch, stored)?;
                }
                Some(Outcome::NoSpace(error)) => {
                    self.writing = Writing::NoSpace;
                    if !std::mem::replace(&mut self.full, true) {
                        match disk::is_full(&error) {
                            true => tracing::warn!(%error, "disk full: writes are waiting for space; reads still work"),
                            false => tracing::warn!(%error, "log: writes are waiting for a file descriptor"),
                        }
                    }
                    return Ok(false);
                }
                Some(Outcome::Failed(error)) => return Err(error),
            }
        }
    }

    /// Gives the writer, which must not be running, what has waited for it. `false` if none of that needs the disk.
    fn submit_batch(&mut self) -> bool {
        let mut writer = self.writer.lock();
        self.prepared.drain(..).for_each(|path| writer.log.next_is_prepared(path));
        self.log = writer.log.status();
        let batch = match self.writing {
            Writing::NoSpace => Vec::new(),
            _ if self.unwritten > 0 || self.release.is_some() => std::mem::take(&mut self.queued),
            _ => return false,
        };
        writer.submit(batch, self.release.take());
        true
    }

    /// Tells the core that a batch is durable, and sends the messages that waited for it.
    fn complete(&mut self, batch: Vec<Work>, stored: Vec<Bytes>) -> Result<(), Error> {
        for (entry, data) in batch.iter().flat_map(|work| &work.entries).zip(stored) {
            self.core.stored(entry, data);
        }
        for work in batch {
            if work.installed.is_some()
                && let Some((file, name)) = self.incoming.take()
            {
                name_snapshot(&*self.disk, &file, &name)
                    .map_err(io_error(format!("save the leader's snapshot as {}", name.display())))?;
            }
            self.unwritten -= log_bytes(&work);
            self.core.persisted(&work);
            self.send(work.letters_after);
        }
        Ok(())
    }

    fn send(&mut self, letters: Vec<Letter>) {
        if self.began_alone {
            self.kept.extend(letters);
        } else if !letters.is_empty() {
            self.outbox.send(letters);
        }
    }

    /// Lets the leader's state take the place of ours, unless ours is as new.
    fn install(&mut self, now: u64, message: Message, state: Arc<State>, file: PathBuf) -> Result<Output, Error> {
        let name = file.with_file_name(snapshot::file_name(state.applied_index));
        let received = Snapshot { index: state.applied_index, bytes: state.size() };
        // Whoever sent it must not believe that it is here.
        let refused = self.refusal(now);
        if refused.is_none() && self.core.install(message, state) {
            self.incoming = Some((file, name));
            self.received = Some(received);
        } else if let Err(error) = self.disk.remove(&file) {
            tracing::warn!(%error, file = %file.display(), "store: failed to remove an unneeded snapshot");
        }
        refused.map_or(Ok(Output::Done), Err)
    }

    /// Says in the log that everything before is complete. Nothing may be proposed after it.
    pub fn close(&mut self) -> io::Result<()> {
        if self.failed.is_some() || self.writing != Writing::Idle {
            return Ok(());
        }
        let log = &mut self.writer.lock().log;
        log.make_room(1, 0)?;
        log.add_closed();
        log.write()?;
        log.sync().map(drop)
    }
}

/// The log says already that it goes on behind this snapshot; a start that finds it under its old name does this, too.
pub fn name_snapshot(disk: &dyn Disk, file: &Path, name: &Path) -> io::Result<()> {
    disk.rename(file, name)?;
    name.parent().map_or(Ok(()), |dir| disk.sync_dir(dir))
}
