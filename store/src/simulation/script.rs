//! Members that do what a test says, on a network that loses nothing but what is for those who are away.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use futures::{FutureExt, StreamExt};
use raft::eraftpb::ConfState;
use tokio::sync::watch;

use super::SNAPSHOTS;
use super::network::{self, Network};
use crate::command::{self, Command};
use crate::core::apply::Applied;
use crate::core::auth::Caller;
use crate::core::state::State;
use crate::disk::sim::{Random, SimDisk};
use crate::engine::{Engine, Input, Output};
use crate::kv::{Error, KeyValue, Op, PutRequest, RangeRequest, TxnRequest, WatchBatch, WatchRequest, WatchStream};
use crate::snapshot;
use crate::wal::Identity;

/// Milliseconds of one step.
const STEP: u64 = 20;
/// Steps in which what is waited for must happen.
const PATIENCE: usize = 1000;

struct Member {
    disk: SimDisk,
    identity: Identity,
    engine: Option<Engine>,
    states: watch::Sender<Arc<State>>,
    inbox: Vec<(u64, Input)>,
    /// Milliseconds until its write in the background ends.
    syncing: Arc<AtomicU64>,
}

pub struct Script {
    members: BTreeMap<u64, Member>,
    network: Network,
    pub now: u64,
    next_id: u64,
    answers: BTreeMap<u64, Result<Output, Error>>,
    /// Nothing reaches them, and nothing of them arrives.
    pub away: BTreeSet<u64>,
    /// Messages from the first member to the second are lost.
    pub cut: BTreeSet<(u64, u64)>,
}

impl Script {
    /// Members 1 to `members`.
    pub fn new(members: u64) -> Script {
        let mut script = Script {
            members: BTreeMap::new(),
            network: Network::default(),
            now: 0,
            next_id: 1,
            answers: BTreeMap::new(),
            away: BTreeSet::new(),
            cut: BTreeSet::new(),
        };
        let voters: Vec<u64> = (1..=members).collect();
        voters.iter().for_each(|id| script.add(*id, ConfState::from((voters.clone(), vec![]))));
        script
    }

    /// A member with an empty disk; `members` are those that the cluster began with.
    pub fn add(&mut self, id: u64, members: ConfState) {
        let identity = Identity { cluster: 1, member: id, members, founders: Vec::new() };
        let states = watch::channel(Arc::default()).0;
        let syncing = Arc::default();
        let member = Member { disk: SimDisk::default(), identity, engine: None, states, inbox: Vec::new(), syncing };
        self.members.insert(id, member);
        self.start(id);
    }

    pub fn start(&mut self, id: u64) {
        let member = self.members.get_mut(&id).unwrap();
        let engine = network::open(&member.identity, &member.disk, &self.network, self.now).unwrap();
        member.states.send_replace(Arc::new(engine.state().clone()));
        member.engine = Some(engine);
    }

    /// The process ends; what it wrote is there.
    pub fn kill(&mut self, id: u64) {
        let member = self.members.get_mut(&id).unwrap();
        member.engine = None;
        member.states = watch::channel(Arc::default()).0;
    }

    /// The power goes, and comes back with what was synced and some of the rest.
    pub fn cut_power(&mut self, id: u64, seed: u64) {
        self.kill(id);
        self.members[&id].disk.power_cycle(&mut Random::new(seed));
    }

    /// Makes a member write in the background, with syncs of this many milliseconds. A running sync ends.
    pub fn set_sync_time(&mut self, id: u64, time: u64) {
        let member = self.members.get_mut(&id).unwrap();
        let syncing = member.syncing.clone();
        syncing.store(0, Relaxed);
        member.engine.as_mut().unwrap().set_background(Some(Box::new(move |_| {
            syncing.store(time, Relaxed);
            true
        })));
    }

    pub fn engine(&self, id: u64) -> &Engine {
        self.members[&id].engine.as_ref().unwrap()
    }

    pub fn disk(&self, id: u64) -> &SimDisk {
        &self.members[&id].disk
    }

    pub fn state(&self, id: u64) -> Arc<State> {
        self.members[&id].states.borrow().clone()
    }

    pub fn step(&mut self) {
        self.now += STEP;
        for id in self.members.keys().copied().collect::<Vec<_>>() {
            let mut inputs = std::mem::take(&mut self.members.get_mut(&id).unwrap().inbox);
            for letter in self.network.take(self.now, |member| member == id) {
                let from = letter.message.from;
                let is_lost = self.away.contains(&id) || self.away.contains(&from) || self.cut.contains(&(from, id));
                let disk = self.members[&id].engine.as_ref().map(|_| &self.members[&id].disk);
                let (input, report) = match is_lost || disk.is_none() {
                    true => (None, network::lose(&letter)),
                    false => network::arrive(disk, letter),
                };
                inputs.extend(input.map(|input| (0, input)));
                if let Some((sender, input)) = report {
                    self.members.get_mut(&sender).unwrap().inbox.push((0, input));
                }
            }
            let member = self.members.get_mut(&id).unwrap();
            let Some(engine) = &mut member.engine else { continue };
            member.syncing.store(member.syncing.load(Relaxed).saturating_sub(STEP), Relaxed);
            if member.syncing.load(Relaxed) == 0 {
                engine.writer().lock().run();
            }
            let turn = engine.turn(self.now, inputs);
            if let Some(state) = turn.state {
                member.states.send_replace(state);
            }
            // Every member applies what one was asked, and answers.
            for (request, result) in turn.replies {
                if request % 100 == id {
                    self.answers.insert(request, result);
                }
            }
        }
    }

    /// Steps until something is so.
    pub fn until(&mut self, what: &str, is_so: impl Fn(&Script) -> bool) {
        for _ in 0..PATIENCE {
            if is_so(self) {
                return;
            }
            self.step();
        }
        panic!("never: {what}");
    }

    pub fn leader(&mut self) -> u64 {
        let leader = |script: &Script| {
            let leads = |id: &&u64| script.members[id].engine.as_ref().is_some_and(Engine::is_leader);
            script.members.keys().filter(|id| !script.away.contains(id)).find(leads).copied()
        };
        self.until("there is a leader", |script| leader(script).is_some());
        leader(self).unwrap()
    }

    /// Asks a member, which answers under the returned id.
    pub fn ask(&mut self, id: u64, input: impl FnOnce(u64) -> Input) -> u64 {
        let request = self.next_id * 100 + id;
        self.next_id += 1;
        self.members.get_mut(&id).unwrap().inbox.push((request, input(request)));
        request
    }

    pub fn answer(&mut self, request: u64) -> Result<Output, Error> {
        self.until("an answer", |script| script.answers.contains_key(&request));
        self.answers.remove(&request).unwrap()
    }

    /// Whether there is an answer that says it was done.
    pub fn is_acknowledged(&self, request: u64) -> bool {
        matches!(self.answers.get(&request), Some(Ok(_)))
    }

    /// Has a command done by a member.
    pub fn run(&mut self, id: u64, command: &Command) -> Result<Applied, Error> {
        self.run_for(&Caller::Own, id, command)
    }

    pub fn run_for(&mut self, caller: &Caller, id: u64, command: &Command) -> Result<Applied, Error> {
        let request = self.ask(id, |request| Input::Propose(command::encode_for(caller, request, command)));
        match self.answer(request)? {
            Output::Applied(applied) => Ok(applied),
            other => panic!("a command was answered by {other:?}"),
        }
    }

    /// Writes a snapshot and lets go of the log before it, as `Defragment` does. Returns whether the disk did it.
    pub fn save(&mut self, id: u64) -> bool {
        let member = self.members.get_mut(&id).unwrap();
        let state = member.engine.as_ref().unwrap().state().clone();
        let released = snapshot::save(&member.disk, Path::new(SNAPSHOTS), &state).ok().map(|saved| saved.released);
        member.inbox.push((0, Input::Saved { released }));
        released.is_some()
    }

    pub fn watch(&self, id: u64, start_revision: i64) -> WatchStream {
        let all = bytes::Bytes::from_static(b"\0");
        let request = WatchRequest { start: all.clone(), end: all, start_revision, ..WatchRequest::default() };
        self.watch_as(id, request)
    }

    pub fn watch_as(&self, id: u64, request: WatchRequest) -> WatchStream {
        crate::watch::open(self.members[&id].states.subscribe(), request)
    }

    /// Steps until all members have the same, and have applied the same.
    pub fn agree(&mut self) {
        self.until("members agree", |script| {
            let states: Vec<_> = script.members.keys().map(|id| script.state(*id)).collect();
            let same = |state: &Arc<State>| {
                let (one, other) = (&states[0], state);
                (one.applied_index, one.mvcc.revision(), one.mvcc.compacted())
                    == (other.applied_index, other.mvcc.revision(), other.mvcc.compacted())
                    && one.mvcc.changes() == other.mvcc.changes()
                    && (&one.leases, &one.auth, &one.cluster) == (&other.leases, &other.auth, &other.cluster)
            };
            states.iter().all(same)
        });
    }
}

pub fn txn(ops: Vec<Op>) -> Command {
    Command::Txn(TxnRequest { success: ops, ..TxnRequest::default() })
}

pub fn put(key: &str, value: &str) -> Op {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    Op::Put(PutRequest { key, value, ..PutRequest::default() })
}

pub fn delete(key: &str) -> Op {
    Op::Delete { start: key.to_owned().into(), end: bytes::Bytes::new(), prev_kv: false }
}

pub fn get(key: &str, revision: i64) -> Op {
    Op::Range(RangeRequest { start: key.to_owned().into(), revision, ..RangeRequest::default() })
}

pub fn find(state: &State, key: &str) -> Option<KeyValue> {
    state.mvcc.get(&key.to_owned().into()).map(|change| change.kv())
}

/// Everything that a watch has to tell now.
pub fn told(stream: &mut WatchStream) -> Vec<Result<WatchBatch, Error>> {
    std::iter::from_fn(|| stream.next().now_or_never().flatten()).collect()
}

/// The revisions of its events.
pub fn revisions(told: &[Result<WatchBatch, Error>]) -> Vec<i64> {
    let batches = told.iter().map(|batch| batch.as_ref().unwrap());
    batches.flat_map(|batch| batch.events.iter().map(|event| event.kv.mod_revision)).collect()
}
