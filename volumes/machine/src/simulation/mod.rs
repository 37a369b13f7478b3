//! Runs the machines of three servers and four nodes in one thread, from a seed, and checks the promises each tick.
//!
//! The machines are the real ones. The API, the nodes' operations, the kubelets, the scheduler and the controller of
//! standbys are models. `COX_TEST_SEED` runs one history and prints it, and `COX_TEST_ROUNDS` sets how many run.

#![allow(clippy::unwrap_used)]

mod checks;
mod cluster;
mod faults;
mod nodes;
mod servers;

use fastrand::Rng;
use volume_api::standby::Mode;

use self::checks::Record;
use self::cluster::{ApiNode, ApiPod};
use self::nodes::{Directory, Host};
use self::servers::{Message, Server};
use crate::Volume;

/// Times are in milliseconds.
const TICK: u64 = 250;
const SECOND: u64 = 1000;
/// By how many thousandths a clock may be too fast or too slow.
const DRIFT: u64 = 50;
const NODES: usize = 4;
const SERVERS: usize = 3;
const FAULTS_START: u64 = 15 * SECOND;
const FAULTS_END: u64 = 150 * SECOND;
const END: u64 = FAULTS_END + 400 * SECOND;

/// A mistake that the simulation must find. The first five are those of release 0.5.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    PlannedStopIsFailure,
    RollsBackHealthyApp,
    IgnoresScheduler,
    UsesOldCopy,
    ForgetsFormerData,
    ShortFencing,
    HidesRenewalsWithServers,
    UnconditionalWrites,
    SkipsLastChanges,
    ForgetsEndedTransfers,
}

struct World {
    random: Rng,
    bug: Option<Bug>,
    is_traced: bool,
    now: u64,
    /// The claims of the one app.
    volumes: Vec<Volume>,
    nodes: [ApiNode; NODES],
    pod: Option<ApiPod>,
    /// Rises with each change in the API, which wakes the workers.
    revision: u64,
    hosts: [Host; NODES],
    servers: [Server; SERVERS],
    messages: Vec<Message>,
    /// Of 100 messages, how many are lost or late.
    loss: u32,
    next_sync: u64,
    /// The faults that end by themselves, with their times.
    repairs: Vec<(u64, faults::Repair)>,
    ids: u64,
    record: Record,
}

fn name(node: usize) -> String {
    format!("n{node}")
}

/// The number of a node or a volume.
fn number(name: &str) -> usize {
    usize::from(name.as_bytes()[1] - b'0')
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> Self {
        let mut random = Rng::with_seed(seed);
        let mode = [None, Some(Mode::Manual), Some(Mode::Automatic), Some(Mode::Automatic), Some(Mode::Automatic)];
        let (mode, interval_seconds) = (mode[random.usize(..5)], [1, 10, 30][random.usize(..3)]);
        let volume = |index| Volume {
            name: format!("v{index}"),
            node: name(0),
            hostname: name(0),
            is_bound: true,
            mode,
            interval_seconds,
            ..Volume::default()
        };
        let volumes: Vec<Volume> = (0..random.usize(1..=2)).map(volume).collect();
        let mut hosts = std::array::from_fn(|_| Host::new(random.u64(1000 - DRIFT..=1000 + DRIFT)));
        (0..volumes.len()).for_each(|index| hosts[0].directories[index] = Some(Directory::default()));
        Self {
            servers: std::array::from_fn(|_| Server::new(random.u64(1000 - DRIFT..=1000 + DRIFT))),
            loss: [0, 0, 2, 10][random.usize(..4)],
            random,
            bug,
            is_traced: false,
            now: SECOND,
            volumes,
            nodes: Default::default(),
            pod: None,
            revision: 0,
            hosts,
            messages: Vec::new(),
            next_sync: 0,
            repairs: Vec::new(),
            ids: 0,
            record: Record::default(),
        }
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn new_id(&mut self) -> String {
        self.ids += 1;
        format!("id{}", self.ids)
    }

    fn trace(&self, line: std::fmt::Arguments<'_>) {
        if self.is_traced {
            println!("{:7.2} {line}", self.now as f64 / 1000.0);
        }
    }

    fn tick(&mut self) -> Result<(), String> {
        self.now += TICK;
        self.run_cluster();
        (0..NODES).for_each(|node| self.run_node(node));
        self.run_servers();
        self.check()
    }

    /// Ticks without new faults.
    fn pass(&mut self, seconds: u64) {
        (0..seconds * SECOND / TICK).for_each(|_| self.tick().unwrap());
    }

    /// Returns the promise that was broken.
    fn run(&mut self) -> Result<(), String> {
        let rarity = self.random.u64(4..40) * SECOND / TICK;
        while self.now < FAULTS_END {
            if self.now > FAULTS_START && self.random.u64(..rarity) == 0 {
                self.disturb();
            }
            self.repair(self.now);
            self.tick()?;
        }
        self.heal();
        loop {
            self.tick()?;
            match self.unsettled() {
                None => return Ok(()),
                Some(why) if self.now > END => return Err(format!("after the faults, {why}")),
                Some(_) => {}
            }
        }
    }
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

#[test]
fn a_thousand_histories_keep_the_promises() {
    let seeds = setting("COX_TEST_SEED").map_or(0..setting("COX_TEST_ROUNDS").unwrap_or(1000), |seed| seed..seed + 1);
    let (is_one, mut commits) = (seeds.end - seeds.start == 1, std::collections::BTreeMap::<String, u64>::new());
    let mut broken = Vec::new();
    for seed in seeds {
        let mut world = World { is_traced: is_one, ..World::new(seed, None) };
        broken.extend(world.run().err().map(|why| format!("COX_TEST_SEED={seed}, at {} ms: {why}", world.now)));
        world.record.commits.into_iter().for_each(|goal| *commits.entry(goal).or_default() += 1);
    }
    println!("commits: {commits:?}");
    assert!(broken.is_empty(), "{} histories:\n{}", broken.len(), broken[..broken.len().min(40)].join("\n"));
    assert!(is_one || commits.len() == 6, "each goal must be reached: {commits:?}");
}

#[test]
fn each_planted_bug_is_found() {
    for (bug, promise) in [
        (Bug::PlannedStopIsFailure, "planned"),
        (Bug::RollsBackHealthyApp, "healthy"),
        (Bug::IgnoresScheduler, "does not run"),
        (Bug::UsesOldCopy, "an automatic failover has lost"),
        (Bug::ForgetsFormerData, "not reported"),
        (Bug::ShortFencing, "writes on"),
        (Bug::HidesRenewalsWithServers, "an automatic failover has lost"),
        (Bug::UnconditionalWrites, ""),
        (Bug::SkipsLastChanges, "planned"),
        (Bug::ForgetsEndedTransfers, ""),
    ] {
        let seed = (0..3000).find(|seed| World::new(*seed, Some(bug)).run().is_err_and(|why| why.contains(promise)));
        println!("{bug:?}: seed {seed:?}");
        assert!(seed.is_some(), "no history finds {bug:?}");
    }
}

/// The random histories allow a volume to wait for its node, so they would pass if nothing ever failed over.
#[test]
fn each_fault_of_the_home_alone_leads_to_the_standby() {
    type Fault = fn(&mut World);
    let faults: [(&str, Fault); 5] = [
        ("AutomaticFailover", |world| world.cut_power(0)),
        ("AutomaticFailover", |world| world.isolate(0, true)),
        ("AutomaticFailover", |world| world.kill_disk(0)),
        ("Handover", |world| world.drain(0)),
        ("Handover", |world| world.hosts[0].shutdown = Some(world.now)),
    ];
    let is_automatic = |world: &World| world.volumes[0].mode == Some(Mode::Automatic);
    for (seed, (goal, fault)) in (0..100).flat_map(|seed| faults.map(|fault| (seed, fault))) {
        let mut world = World { loss: 0, ..World::new(seed, None) };
        if is_automatic(&world) {
            world.pass(20 + seed % 30);
            fault(&mut world);
            world.pass(45);
            assert_eq!(world.record.commits, [goal], "seed {seed}");
            assert!(world.hosts[1..].iter().any(Host::is_writing), "seed {seed}: {goal}");
        }
    }
}
