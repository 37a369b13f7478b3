//! Random clients, each with one request at a time, on one member and on several: what they ask and are told is
//! recorded, and the checker of histories says whether a store that keeps its promises could have answered so.
//!
//! Meanwhile everything goes wrong that [`faults`] lists, and members come and go. At the end nothing is lost any more:
//! then everybody must come back, take writes, and have the same.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use history::{History, Mix, Proof, Workload, check};
use raft::eraftpb::ConfState;
use tokio::sync::watch;

use self::faults::{CLOCK_AHEAD, Cut};
use self::keeper::Keeper;
use self::verdict::Wrong;
use self::watches::Watching;
use super::network::{self, Network};
use super::{seeds, translate};
use crate::core::membership::Change;
use crate::core::state::State;
use crate::disk::sim::{Random, SimDisk};
use crate::engine::{Engine, Input};
use crate::kv::Error;
use crate::sabotage::{Sabotage, broken};
use crate::wal::Identity;

mod clients;
mod faults;
mod keeper;
mod moves;
pub mod verdict;
mod watches;

/// Steps of a run with several members, and with one.
pub const STEPS: u64 = 1200;
pub const STEPS_ALONE: u64 = 600;
const CLIENTS: usize = 8;
/// Milliseconds from one step to the next, in which all that happens has an order of its own.
const STEP: u64 = 20;
/// How often members are compared, in milliseconds.
const COMPARE_EVERY: u64 = 500;
/// When a client gives up, in milliseconds.
const PATIENCE: u64 = 2_000;

struct Member {
    disk: SimDisk,
    identity: Identity,
    engine: Option<Engine>,
    /// What readers and watches see.
    states: watch::Sender<Arc<State>>,
    /// Another one after each start: it has forgotten what it told.
    process: u32,
    keeper: Keeper,
    /// For its next turn.
    inbox: Vec<(u64, Input)>,
    /// Its clock is ahead by so many milliseconds.
    ahead: u64,
    /// It gets no turn until then, and each takes a while until then.
    freezes_until: u64,
    slow_until: u64,
    /// When its next write in the background may end.
    syncs_at: u64,
    /// A turn that has begun: when it goes on, the time that it knows, and what it has taken.
    stopped: Option<(u64, u64, Vec<(u64, Input)>)>,
    /// Its disk wrote to the wrong place. Nobody knows, and it may be found at the next start.
    is_suspect: bool,
    /// What it has on its disk was changed since it last started.
    is_damaged: bool,
    /// Its data are damaged, and it does not start any more.
    is_lost: bool,
    /// It was removed, and is switched off then.
    leaves_at: Option<u64>,
}

struct Asked {
    id: u64,
    operation: usize,
    process: u32,
    since: u64,
    renewal: Option<Renewal>,
}

/// A lease was renewed, if this leader and term still are.
struct Renewal {
    seconds: i64,
    leader: (u64, u64),
}

pub struct Cluster {
    random: Random,
    workload: Workload,
    /// Milliseconds.
    now: u64,
    /// Things that were recorded in this step.
    moments: u64,
    members: BTreeMap<u64, Member>,
    newest_member: u64,
    /// Changes of members that are still to be made.
    moves: VecDeque<Change>,
    network: Network,
    cuts: Vec<Cut>,
    clients: Vec<Option<Asked>>,
    watches: Vec<Watching>,
    history: History,
    next_id: u64,
    /// Answered.
    writes: u64,
    starts: u32,
    /// Snapshots that arrived.
    installs: u64,
    /// Damaged members that were refused.
    refused: u32,
    /// Nothing is lost any more.
    is_calm: bool,
    /// In two of five runs, each turn waits for its write, as in members of older versions.
    writes_inline: bool,
    /// Nobody asks anything any more.
    is_quiet: bool,
    wrong: Option<Wrong>,
}

impl Cluster {
    pub fn new(seed: u64, members: u64) -> Cluster {
        // Every other seed is about leases.
        let leases = if seed % 2 == 0 { 9 } else { 50 };
        let mix = Mix { reads: 40, writes: 50, leases, compactions: 1 };
        let mut cluster = Cluster {
            random: Random::new(seed),
            workload: Workload::new(seed, 8, mix),
            now: 0,
            moments: 0,
            members: BTreeMap::new(),
            newest_member: members,
            moves: VecDeque::new(),
            network: Network::default(),
            cuts: Vec::new(),
            clients: (0..CLIENTS).map(|_| None).collect(),
            watches: Vec::new(),
            history: History { clock_bound: (STEP + CLOCK_AHEAD) * 1000, ..History::default() },
            next_id: 1,
            writes: 0,
            starts: 0,
            installs: 0,
            refused: 0,
            is_calm: false,
            writes_inline: matches!(seed % 5, 1 | 3),
            is_quiet: false,
            wrong: None,
        };
        let voters: Vec<u64> = (1..=members).collect();
        voters.iter().for_each(|id| cluster.found(*id, ConfState::from((voters.clone(), vec![]))));
        cluster
    }

    /// A moment of its own, in microseconds.
    fn time(&mut self) -> u64 {
        self.moments += 1;
        assert!(self.moments < STEP * 1000);
        self.now * 1000 + self.moments
    }

    /// A request's id.
    fn number(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    fn step(&mut self) {
        self.now += STEP;
        self.moments = 0;
        self.trouble();
        self.go_on_moving();
        self.part();
        let ids: Vec<u64> = self.members.keys().copied().collect();
        for id in ids {
            if self.members[&id].engine.is_some() {
                self.act(id);
            } else if !self.members[&id].is_lost && (self.is_calm || self.random.below(20) == 0) {
                self.start(id);
            }
        }
        self.lose_strays();
        let (now, patience) = (self.now, PATIENCE);
        self.clients.iter_mut().for_each(|client| drop(client.take_if(|asked| asked.since + patience < now)));
        self.watch();
        if self.now % COMPARE_EVERY == 0 {
            self.compare();
        }
    }

    /// A member's turn, unless it is stopped in the middle of one.
    fn act(&mut self, id: u64) {
        let (now, is_calm) = (self.now, self.is_calm);
        let member = self.members.get_mut(&id).unwrap();
        if member.stopped.is_some() {
            if let Some((_, clock, inputs)) = member.stopped.take_if(|(until, ..)| *until <= now || is_calm) {
                self.turn(id, clock, inputs);
            }
            return;
        }
        let mut inputs = std::mem::take(&mut member.inbox);
        inputs.extend(member.keeper.work(&member.disk, now));
        // Who went on after a pause may hear of its clients first.
        let requests = self.requests(id);
        let letters = self.receive(id);
        let is_client_first = self.random.below(2) == 0;
        let (first, second) = if is_client_first { (requests, letters) } else { (letters, requests) };
        inputs.extend(first.into_iter().chain(second));
        let pause = self.random.below(10) * STEP;
        let member = self.members.get_mut(&id).unwrap();
        let clock = if broken(Sabotage::FastClock) { now * 2 } else { now + member.ahead };
        let until = if member.freezes_until > now { member.freezes_until } else { now + pause };
        if !is_calm && now < member.freezes_until.max(member.slow_until) {
            member.stopped = Some((until, clock, inputs));
        } else {
            self.turn(id, clock, inputs);
        }
    }

    fn turn(&mut self, id: u64, clock: u64, inputs: Vec<(u64, Input)>) {
        let member = self.members.get_mut(&id).unwrap();
        let Some(engine) = &mut member.engine else { return };
        let turn = engine.turn(clock, inputs);
        // Most writes in the background end before the next turn, but some outlast an election.
        if !engine.state().cluster.is_alone(id) && (self.is_calm || self.now >= member.syncs_at) {
            engine.writer().lock().run();
            let longest = if self.random.below(100) == 0 { 75 } else { 3 };
            member.syncs_at = self.now + self.random.below(longest) * STEP;
        }
        member.keeper.look(engine, self.now, &mut self.random);
        let has_failed = engine.failed().is_some() || member.disk.is_dead();
        if let Some(state) = turn.state {
            member.states.send_replace(state);
        }
        self.tell(id, turn.replies);
        if has_failed {
            self.end(id);
        }
    }

    /// A member with an empty disk.
    fn found(&mut self, id: u64, members: ConfState) {
        let member = Member {
            disk: SimDisk::default(),
            identity: Identity { cluster: 1, member: id, members, founders: Vec::new() },
            engine: None,
            states: watch::channel(Arc::default()).0,
            process: 0,
            keeper: Keeper::default(),
            inbox: Vec::new(),
            ahead: 0,
            freezes_until: 0,
            slow_until: 0,
            syncs_at: 0,
            stopped: None,
            is_suspect: false,
            is_damaged: false,
            is_lost: false,
            leaves_at: None,
        };
        self.members.insert(id, member);
        self.start(id);
    }

    /// The process ends, and with it connections and watches.
    fn end(&mut self, id: u64) {
        let member = self.members.get_mut(&id).unwrap();
        (member.engine, member.stopped, member.keeper) = (None, None, Keeper::default());
        member.inbox.clear();
        member.states = watch::channel(Arc::default()).0;
        let process = member.process;
        self.clients.iter_mut().for_each(|client| drop(client.take_if(|asked| asked.process == process)));
    }

    /// Starts a member on what its disk has, which may be damaged now.
    fn start(&mut self, id: u64) {
        let may_flip = !self.is_calm && self.is_sound() && self.random.below(4) == 0;
        let (now, is_calm) = (self.now, self.is_calm);
        let member = self.members.get_mut(&id).unwrap();
        if member.disk.is_dead() {
            member.disk.power_cycle(&mut self.random);
        }
        if is_calm || self.random.below(2) == 0 {
            member.disk.heal();
        }
        member.is_damaged |= may_flip && faults::flip_a_bit(&member.disk, &mut self.random);
        match network::open(&member.identity, &member.disk, &self.network, now + member.ahead) {
            Ok(mut engine) if !member.is_suspect => {
                if !self.writes_inline {
                    engine.set_background(Some(Box::new(|_| true)));
                }
                self.starts += 1;
                member.process = self.starts;
                member.states.send_replace(Arc::new(engine.state().clone()));
                member.engine = Some(engine);
                member.is_damaged = false;
            }
            // What its disk lost may be the one thing that is not told apart: the last group of the log.
            Ok(_) => self.lose(id),
            Err(Error::Corrupt(_)) if member.is_damaged || member.is_suspect => {
                self.refused += 1;
                self.lose(id);
            }
            // It is tried again.
            Err(Error::Io { .. } | Error::NoSpace) if !is_calm => {}
            Err(error) => self.wrong = Some(Wrong::Refuses(format!("member {id} does not start: {error}"))),
        }
    }

    fn lose(&mut self, id: u64) {
        self.members.get_mut(&id).unwrap().is_lost = true;
        self.replace(id, true);
    }
}

/// Runs clients for a number of steps and has their history checked.
pub fn run(seed: u64, members: u64, steps: u64) -> Result<(Proof, Cluster), Wrong> {
    let mut cluster = Cluster::new(seed, members);
    for _ in 0..steps {
        cluster.step();
        if let Some(wrong) = cluster.wrong.take() {
            return Err(wrong);
        }
    }
    cluster.settle()?;
    let proof = check(&cluster.history).map_err(Wrong::Told)?;
    Ok((proof, cluster))
}

/// So many seeds show together that enough happened; fewer are run to look at them.
const ENOUGH: u64 = 4;

fn prove(members: u64, seeds: std::ops::Range<u64>, steps: u64) {
    let (mut answers, mut happened, mut unanswered) = (0, 0, 0);
    let (mut starts, mut installs, mut refused) = (0, 0, 0);
    let number = seeds.end - seeds.start;
    for seed in seeds {
        let (proof, cluster) = run(seed, members, steps).unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}"));
        let answered = cluster.history.operations.iter().filter(|operation| operation.reply.is_some()).count();
        answers += answered;
        happened += proof.happened;
        unanswered += proof.unanswered;
        starts += cluster.starts;
        installs += cluster.installs;
        refused += cluster.refused;
    }
    println!(
        "{answers} answers, {happened} of {unanswered} unanswered writes happened, {starts} starts, {installs} snapshots \
         arrived, {refused} damaged members"
    );
    if number < ENOUGH {
        return;
    }
    assert!(answers as u64 > number * steps / 2, "only {answers} answers");
    assert!(happened > 0 && unanswered > happened, "{happened} of {unanswered} unanswered writes happened");
    assert!(u64::from(starts) > number * (members + 1), "only {starts} starts");
}

#[test]
fn clients_of_one_member_are_told_the_truth() {
    prove(1, seeds(10), STEPS_ALONE);
}

#[test]
fn clients_of_three_members_are_told_the_truth() {
    prove(3, seeds(6), STEPS);
}

#[test]
fn a_seed_can_be_run_again() {
    let history = |_| format!("{:?}", run(5, 3, 400).map(|(_, cluster)| cluster.history).unwrap());
    let [first, second] = [0, 1].map(history);
    assert!(first == second);
}
