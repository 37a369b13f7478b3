//! Members on one simulated network, which loses and delays messages, while members lose power, fall behind, come and
//! go: the engine that runs alone is the one that runs in a cluster.

use std::collections::BTreeMap;

use raft::eraftpb::{ConfState, MessageType};

use super::network::{self, Network};
use super::{contents, seeds};
use crate::command::{self, Command};
use crate::core::cluster::Member as Named;
use crate::core::membership::Change;
use crate::disk::sim::{Random, SimDisk};
use crate::engine::{Engine, Input, Output};
use crate::kv::{Op, PutRequest, TxnRequest};
use crate::wal::Identity;

/// Milliseconds of one step.
const STEP: u64 = 20;

struct Member {
    disk: SimDisk,
    engine: Option<Engine>,
    identity: Identity,
}

struct Cluster {
    random: Random,
    now: u64,
    members: BTreeMap<u64, Member>,
    network: Network,
    /// Numbers of writes that were acknowledged: each is a key.
    acknowledged: Vec<u64>,
    next: u64,
    /// Writes go on.
    writes: bool,
    /// Nothing is lost any more.
    calm: bool,
    /// What reads under way must see, by request.
    readers: BTreeMap<u64, usize>,
    reads: u64,
    installed: u64,
}

fn put(id: u64, size: usize) -> (u64, Input) {
    let value = format!("{id:0size$}").into();
    let put = Op::Put(PutRequest { key: format!("{id}").into(), value, ..Default::default() });
    (id, Input::Propose(command::encode(id, &Command::Txn(TxnRequest { success: vec![put], ..Default::default() }))))
}

impl Cluster {
    fn new(seed: u64) -> Self {
        Cluster::of(seed, &[1, 2, 3])
    }

    fn of(seed: u64, founders: &[u64]) -> Self {
        let mut cluster = Cluster {
            random: Random::new(seed),
            now: 0,
            members: BTreeMap::new(),
            network: Network::default(),
            acknowledged: Vec::new(),
            next: 1,
            writes: true,
            calm: false,
            readers: BTreeMap::new(),
            reads: 0,
            installed: 0,
        };
        let voters = founders.to_vec();
        founders.iter().for_each(|id| cluster.start(*id, ConfState::from((voters.clone(), vec![]))));
        cluster
    }

    /// A member with an empty disk.
    fn start(&mut self, id: u64, members: ConfState) {
        let identity = Identity { cluster: 1, member: id, members, founders: Vec::new() };
        let disk = SimDisk::default();
        let engine = Some(network::open(&identity, &disk, &self.network, self.now).unwrap());
        self.members.insert(id, Member { disk, engine, identity });
    }

    fn step(&mut self) {
        self.now += STEP;
        let ids: Vec<u64> = self.members.keys().copied().collect();
        for id in ids {
            let mut inputs = self.delivered(id);
            if self.members[&id].engine.is_none() {
                if self.calm || self.random.below(20) == 0 {
                    self.restart(id);
                }
                continue;
            }
            self.ask(&mut inputs);
            self.turn(id, inputs);
        }
    }

    fn restart(&mut self, id: u64) {
        let member = self.members.get_mut(&id).unwrap();
        member.disk.power_cycle(&mut self.random);
        member.engine = Some(network::open(&member.identity, &member.disk, &self.network, self.now).unwrap());
    }

    /// Clients of any member write and read.
    fn ask(&mut self, inputs: &mut Vec<(u64, Input)>) {
        if self.writes && self.random.below(6) == 0 {
            let size = if self.random.below(10) == 0 { 5000 } else { 10 };
            inputs.push(put(self.next, size));
            self.next += 1;
        }
        if self.random.below(6) == 0 {
            let request = u64::MAX / 2 + self.reads;
            self.reads += 1;
            self.readers.insert(request, self.acknowledged.len());
            inputs.push((request, Input::Read));
        }
    }

    fn delivered(&mut self, to: u64) -> Vec<(u64, Input)> {
        let mut inputs = Vec::new();
        for letter in self.network.take(self.now, |member| member == to) {
            let doubles = letter.message.get_msg_type() != MessageType::MsgPropose && letter.snapshot.is_none();
            match if self.calm { 9 } else { self.random.below(20) } {
                0 | 1 => self.report(network::lose(&letter)),
                2 => self.network.delay(letter, self.now + STEP),
                3 if doubles => {
                    inputs.push((0, Input::Receive(Box::new(letter.message.clone()))));
                    self.network.delay(letter, self.now + STEP);
                }
                _ => {
                    let member = &self.members[&to];
                    self.installed += u64::from(letter.snapshot.is_some());
                    let (input, report) = network::arrive(member.engine.as_ref().map(|_| &member.disk), letter);
                    inputs.extend(input.map(|input| (0, input)));
                    self.report(report);
                }
            }
        }
        inputs
    }

    fn report(&mut self, report: Option<(u64, Input)>) {
        let Some((sender, input)) = report else { return };
        if let Some(engine) = self.members.get_mut(&sender).and_then(|sender| sender.engine.as_mut()) {
            engine.turn(self.now, vec![(0, input)]);
        }
    }

    fn turn(&mut self, id: u64, inputs: Vec<(u64, Input)>) {
        let power = !self.calm && self.random.below(150) == 0;
        let after = self.random.below(4);
        let member = self.members.get_mut(&id).unwrap();
        if power {
            member.disk.cut_power_after(after);
        }
        if member.disk.is_dead() {
            // It went while a snapshot arrived.
            member.engine = None;
            return;
        }
        let engine = member.engine.as_mut().unwrap();
        let turn = engine.turn(self.now, inputs);
        let has = |id: &&u64| engine.state().mvcc.get(&id.to_string().into()).is_some();
        for (request, result) in turn.replies {
            if let Some(seen) = self.readers.remove(&request) {
                // Of older ones the end tells.
                let lost = self.acknowledged[seen.saturating_sub(20)..seen].iter().find(|id| !has(id));
                assert!(result.is_err() || lost.is_none(), "member {id}: a read misses {lost:?}");
            } else if request > 0 && request < u64::MAX / 2 && matches!(result, Ok(Output::Applied(_))) {
                self.acknowledged.push(request);
            }
        }
        if engine.failed().is_some() {
            member.engine = None;
        }
    }

    fn leader(&self) -> Option<u64> {
        let leads = |member: &Member| member.engine.as_ref().is_some_and(Engine::is_leader);
        self.members.iter().filter(|(_, member)| leads(member)).map(|(id, _)| *id).next_back()
    }

    fn run(&mut self, steps: usize) {
        (0..steps).for_each(|_| self.step());
    }

    /// Everybody has everything that was acknowledged.
    fn check(&mut self, context: &str) {
        self.calm = true;
        self.run(400);
        let before = self.acknowledged.len();
        self.run(100);
        assert!(self.acknowledged.len() > before, "{context}: writes go on after it is calm");
        self.writes = false;
        self.run(100);
        let contents = |member: &Member| contents(member.engine.as_ref().unwrap().state());
        let all: Vec<_> = self.members.iter().map(|(id, member)| (*id, contents(member))).collect();
        for (id, contents) in &all {
            let lost = self.acknowledged.iter().find(|id| !contents.contains_key(&id.to_string()));
            assert!(lost.is_none(), "{context}: member {id} lost {lost:?}");
            assert_eq!(contents, &all[0].1, "{context}: member {id} differs from {}", all[0].0);
        }
        (self.calm, self.writes) = (false, true);
    }

    /// Asks the leader until it agrees.
    fn change(&mut self, change: &Change) {
        self.change_until(change, |cluster| cluster.has_made(change));
    }

    /// Adds a member without a vote, and starts it.
    fn add_learner(&mut self, id: u64) {
        let member = Named { id, peer_urls: vec![format!("https://{id}:2380")], ..Default::default() };
        self.calm = true;
        self.change(&Change::Add { member, learner: true });
        self.start(id, ConfState::default());
    }

    fn change_until(&mut self, change: &Change, is_done: impl Fn(&crate::core::cluster::Cluster) -> bool) {
        let mut last = String::new();
        for _ in 0..2000 {
            self.step();
            let Some(leader) = self.leader() else { continue };
            let request = u64::MAX - self.now;
            let engine = self.members.get_mut(&leader).unwrap().engine.as_mut().unwrap();
            let turn = engine.turn(self.now, vec![(request, Input::ChangeMembers(change.clone()))]);
            let done = is_done(&engine.state().cluster);
            last = format!("{leader}: {:?} {:?}", turn.replies, engine.state().cluster);
            if done {
                return;
            }
        }
        panic!("{change:?} was never made: {last}");
    }
}

#[test]
fn three_members_agree_and_keep_what_was_acknowledged() {
    for seed in seeds(2) {
        let mut cluster = Cluster::new(seed);
        cluster.run(2500);
        cluster.check(&format!("seed {seed}"));
        assert!(cluster.acknowledged.len() > 50 && cluster.reads > 50, "seed {seed}");
    }
}

/// A member that begins with nothing gets the leader's state, and then another one goes.
#[test]
fn members_come_and_go() {
    for seed in seeds(2) {
        let mut cluster = Cluster::new(seed);
        cluster.run(300);
        for round in 0..3 {
            let (new, old) = (4 + round, 1 + round);
            cluster.add_learner(new);
            cluster.calm = false;
            cluster.run(200);
            cluster.calm = true;
            cluster.change(&Change::Promote { id: new });
            cluster.change(&Change::Remove { id: old });
            cluster.run(100);
            cluster.members.remove(&old);
            cluster.calm = false;
            cluster.run(200);
            cluster.check(&format!("seed {seed}, round {round}"));
        }
        assert!(cluster.installed >= 3, "seed {seed}: {} snapshots", cluster.installed);
    }
}

/// From one member to three and back to one, which then needs nobody.
#[test]
fn a_lone_member_grows_and_is_alone_again() {
    for seed in seeds(2) {
        let mut cluster = Cluster::of(seed, &[1]);
        cluster.run(50);
        for new in [2, 3] {
            cluster.add_learner(new);
            cluster.change(&Change::Promote { id: new });
        }
        cluster.calm = false;
        cluster.run(600);
        cluster.check(&format!("seed {seed}, three"));
        cluster.calm = true;
        for old in [1, 2] {
            cluster.change(&Change::Remove { id: old });
            cluster.run(50);
            cluster.members.remove(&old);
        }
        // What it asked the others has its time.
        cluster.writes = false;
        cluster.run(800);
        cluster.restart(3);
        let engine = cluster.members.get_mut(&3).unwrap().engine.as_mut().unwrap();
        assert!(engine.is_leader(), "seed {seed}: it leads at once");
        assert_eq!(engine.turn(cluster.now, Vec::new()).wake, None, "seed {seed}: it has nothing to wait for");
        cluster.writes = true;
        cluster.check(&format!("seed {seed}, one"));
    }
}

/// The old and the new member stand at one site, which burns while one takes the other's place. Had the new one been
/// promoted first, two of four would be left. The others lose their power too: whoever leads then finishes.
#[test]
fn a_replacement_outlives_the_site_of_both_members() {
    for seed in seeds(4) {
        let mut cluster = Cluster::new(seed);
        cluster.add_learner(4);
        cluster.change_until(&Change::Replace { old: 3, new: 4 }, |cluster| cluster.is_joint());
        cluster.members.retain(|id, _| *id < 3);
        [1, 2].into_iter().for_each(|id| cluster.restart(id));
        cluster.check(&format!("seed {seed}"));
        for member in cluster.members.values() {
            let after = &member.engine.as_ref().unwrap().state().cluster;
            assert_eq!(after.roles, ConfState::from(([1, 2, 4], [])), "seed {seed}");
            assert!(after.removed.contains(&3), "seed {seed}");
        }
    }
}

#[test]
fn a_lone_member_is_replaced() {
    for seed in seeds(4) {
        let mut cluster = Cluster::of(seed, &[1]);
        cluster.run(50);
        cluster.add_learner(2);
        cluster.calm = false;
        cluster.change(&Change::Replace { old: 1, new: 2 });
        cluster.run(50);
        cluster.members.remove(&1);
        cluster.check(&format!("seed {seed}"));
    }
}
