//! What goes wrong: with the network, with disks, with processes and clocks, and how often.

use std::path::Path;

use raft::eraftpb::MessageType;

use super::{Cluster, STEP};
use crate::core::Letter;
use crate::disk::Disk;
use crate::disk::sim::SimDisk;
use crate::engine::Input;
use crate::sabotage::{Sabotage, broken};
use crate::simulation::{SNAPSHOTS, network};
use crate::wal::segment::{self, Header};

/// By how much a clock may be ahead of the others in all, in milliseconds.
pub const CLOCK_AHEAD: u64 = 400;

#[derive(Clone, Copy)]
enum Fault {
    /// Nothing reaches a member, or nothing of it arrives, or both.
    Deaf,
    Mute,
    CutOff,
    /// It gets no turn for a while, and then goes on with what it had and the time that it knew.
    Frozen,
    /// Each of its turns takes a while.
    Slow,
    ClockJumps,
    DiskFull,
    WriteFails,
    SyncFails,
    /// The process ends; what it wrote is in the machine's memory.
    Killed,
    /// At one of the next operations of its disk.
    PowerCut,
    /// Of all members at once.
    Blackout,
    /// A write lands elsewhere.
    Misdirected,
    /// Another member takes its place.
    Replaced,
}

/// How often each comes, among all.
const FAULTS: [(Fault, u64); 14] = [
    (Fault::Deaf, 3),
    (Fault::Mute, 3),
    (Fault::CutOff, 4),
    (Fault::Frozen, 6),
    (Fault::Slow, 3),
    (Fault::ClockJumps, 3),
    (Fault::DiskFull, 3),
    (Fault::WriteFails, 1),
    (Fault::SyncFails, 2),
    (Fault::Killed, 5),
    (Fault::PowerCut, 8),
    (Fault::Blackout, 2),
    (Fault::Misdirected, 2),
    (Fault::Replaced, 2),
];

/// Steps from one fault to the next, on average.
const EVERY: u64 = 40;
/// How long a fault lasts at most, in milliseconds.
const LASTS: u64 = 2_500;
/// Steps after which a disk fails no more, on average.
const HEALS: u64 = 80;

/// Letters that are lost: of a member, or to it.
pub struct Cut {
    pub from: Option<u64>,
    pub to: Option<u64>,
    pub until: u64,
}

impl Cluster {
    /// Now and then something goes wrong with somebody.
    pub(super) fn trouble(&mut self) {
        let now = self.now;
        self.cuts.retain(|cut| cut.until > now);
        if self.is_calm {
            return;
        }
        for member in self.members.values() {
            if self.random.below(HEALS) == 0 {
                member.disk.heal();
            }
        }
        if self.random.below(EVERY) != 0 {
            return;
        }
        let id = *self.members.keys().nth(self.random.below(self.members.len() as u64) as usize).unwrap();
        let mut chance = self.random.below(FAULTS.iter().map(|(_, often)| often).sum());
        let fault = FAULTS.iter().find(|(_, often)| {
            let is_it = chance < *often;
            chance = chance.saturating_sub(*often);
            is_it
        });
        self.strike(id, fault.unwrap().0);
    }

    fn strike(&mut self, id: u64, fault: Fault) {
        let until = self.now + self.random.below(LASTS);
        let operations = self.random.below(6);
        let ahead = self.random.below(200);
        let is_sound = self.is_sound();
        let member = self.members.get_mut(&id).unwrap();
        match fault {
            Fault::Deaf => self.cuts.push(Cut { from: None, to: Some(id), until }),
            Fault::Mute => self.cuts.push(Cut { from: Some(id), to: None, until }),
            Fault::CutOff => {
                self.cuts.push(Cut { from: None, to: Some(id), until });
                self.cuts.push(Cut { from: Some(id), to: None, until });
            }
            Fault::Frozen => member.freezes_until = until,
            Fault::Slow => member.slow_until = until,
            Fault::ClockJumps => member.ahead = (member.ahead + ahead).min(CLOCK_AHEAD),
            Fault::DiskFull => member.disk.set_full(true),
            Fault::WriteFails => member.disk.set_fail_write(true),
            Fault::SyncFails => member.disk.set_fail_sync(true),
            Fault::Killed => self.end(id),
            Fault::PowerCut => member.disk.cut_power_after(operations),
            Fault::Blackout => {
                for id in self.members.keys().copied().collect::<Vec<_>>() {
                    self.members[&id].disk.cut_power_after(0);
                    self.end(id);
                }
            }
            Fault::Misdirected if is_sound => {
                member.disk.misdirect();
                member.is_suspect = true;
            }
            Fault::Replaced if is_sound => self.replace(id, false),
            Fault::Misdirected | Fault::Replaced => {}
        }
    }

    /// Whether a member can be spared: there are three that vote, nobody comes or goes, and nobody's disk is in doubt.
    pub(super) fn is_sound(&self) -> bool {
        let is_sound = |member: &super::Member| !member.is_suspect && !member.is_lost && member.leaves_at.is_none();
        self.members.len() >= 3 && self.moves.is_empty() && self.members.values().all(is_sound)
    }

    /// What the network delivers to a member now.
    pub(super) fn receive(&mut self, id: u64) -> Vec<(u64, Input)> {
        let mut inputs = Vec::new();
        for letter in self.network.take(self.now, |member| member == id) {
            let message = &letter.message;
            let is_cut =
                |cut: &Cut| cut.from.is_none_or(|from| from == message.from) && cut.to.is_none_or(|to| to == id);
            let is_cut = self.cuts.iter().any(is_cut);
            let is_proposal = message.get_msg_type() == MessageType::MsgPropose;
            let doubles = letter.snapshot.is_none() && (!is_proposal || broken(Sabotage::ProposeTwice));
            let later = self.now + STEP * (1 + self.random.below(15));
            match if self.is_calm { 99 } else { self.random.below(40) } {
                chance if chance == 0 || is_cut && !self.is_calm => self.report(network::lose(&letter)),
                1 | 2 => self.network.delay(letter, later),
                3 if doubles => {
                    inputs.push((0, Input::Receive(Box::new(letter.message.clone()))));
                    self.network.delay(letter, later);
                }
                _ => self.deliver(id, letter, &mut inputs),
            }
        }
        inputs
    }

    fn deliver(&mut self, id: u64, letter: Letter, inputs: &mut Vec<(u64, Input)>) {
        self.installs += u64::from(letter.snapshot.is_some());
        let (input, report) = network::arrive(Some(&self.members[&id].disk), letter);
        inputs.extend(input.map(|input| (0, input)));
        self.report(report);
    }

    /// Letters to who is down, not there yet or gone are lost.
    pub(super) fn lose_strays(&mut self) {
        let is_up = |id: u64| self.members.get(&id).is_some_and(|member| member.engine.is_some());
        for letter in self.network.take(self.now, |id| !is_up(id)) {
            self.report(network::lose(&letter));
        }
    }

    /// The sender of a snapshot learns how its way ended.
    fn report(&mut self, report: Option<(u64, Input)>) {
        if let Some((sender, input)) = report
            && let Some(sender) = self.members.get_mut(&sender)
        {
            sender.inbox.push((0, input));
        }
    }
}

/// Flips a bit of a log segment or a snapshot. The log's last group is spared: that what was synced is damaged there
/// cannot be told from a write that was cut short (docs/internals/store.md).
pub fn flip_a_bit(disk: &SimDisk, random: &mut crate::disk::sim::Random) -> bool {
    let files = |dir: &str, kind: &str| {
        let names = disk.list(Path::new(dir)).unwrap();
        let paths = names.into_iter().filter(|name| name.ends_with(kind)).map(|name| Path::new(dir).join(name));
        paths.collect::<Vec<_>>()
    };
    let (segments, snapshots) = (files("/log", ".wal"), files(SNAPSHOTS, ".snap"));
    let Some(last) = segments.last().cloned() else { return false };
    let all = [segments, snapshots].concat();
    let path = &all[random.below(all.len() as u64) as usize];
    let file = disk.read(path).unwrap();
    let mut end = file.len();
    if *path == last {
        let Ok(header) = Header::decode(&file) else { return false };
        let scanned = segment::scan(&file, &header, |record| {
            end = record.group as usize;
            Ok::<(), ()>(())
        });
        assert!(scanned.is_ok());
    }
    disk.flip(path, random.below(end as u64) as usize, random.below(8) as u8);
    true
}
