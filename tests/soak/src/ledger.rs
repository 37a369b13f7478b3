//! What the observers have seen, and the invariants that must hold at every moment. It does no IO.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Instant;

use serde::{Deserialize, Serialize};

use crate::outage::{Route, Sample};

/// A broken invariant tends to be seen many times.
const MAX_VIOLATIONS_PER_CHECK: usize = 5;
/// Two nodes may respond for a moment while one hands the address to the other.
const PROBES_WITH_TWO_HOLDERS: u32 = 3;

views::names! {
    /// An invariant.
    #[derive(Serialize, Deserialize)]
    pub enum Check {
        Write = "lost write",
        Record = "lost record",
        Writer = "second writer",
        Never = "second start",
        Cron = "repeated schedule",
        Leader = "former leader",
        NotReady = "healthy node NotReady",
        Address = "two holders",
        Policy = "open policy",
        Converged = "not converged",
        Status = "status",
        Alert = "alert",
        Leak = "leak",
    }
}

#[derive(Serialize, Deserialize)]
pub struct Violation {
    pub check: Check,
    pub detail: String,
}

/// What two Pods on each node report, to show that the NetworkPolicy is being tested.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Heartbeat {
    /// A Pod that the policy allows has reached the protected Service by its name.
    Allowed,
    /// A Pod that the policy denies has failed to reach it.
    Denied,
}

#[derive(Default)]
pub struct Ledger {
    pub violations: Vec<Violation>,
    /// The machines that a fault or an operation has hit in this round.
    pub unhealthy: BTreeSet<usize>,
    /// Whether this round has partitioned the network.
    pub is_split: bool,
    pub clock_set: BTreeMap<usize, Instant>,
    /// Counts the rounds of this cluster.
    pub generation: u64,
    /// The Secrets whose creation was acknowledged, and their generation.
    pub writes: BTreeMap<String, u64>,
    pub records: BTreeSet<u64>,
    pub last_record: Option<Instant>,
    /// The runs of the app with a standby that have written, in the order of their first writes.
    writers: Vec<String>,
    pub last_guarded_write: Option<Instant>,
    /// The first run of each Pod that may not restart, and of each time of a CronJob.
    pub runs: BTreeMap<String, String>,
    pub heartbeats: BTreeMap<(usize, Heartbeat), Instant>,
    /// The descriptions of the alerts that the receiver got and that have not ended, by fingerprint.
    pub alerts: BTreeMap<String, String>,
    pub holders: BTreeMap<Ipv4Addr, BTreeSet<usize>>,
    probes_with_two_holders: BTreeMap<Ipv4Addr, u32>,
    pub samples: BTreeMap<Route, Vec<Sample>>,
}

impl Ledger {
    pub fn violate(&mut self, check: Check, detail: String) {
        let earlier: Vec<&Violation> = self.violations.iter().filter(|known| known.check == check).collect();
        if earlier.len() < MAX_VIOLATIONS_PER_CHECK && earlier.iter().all(|known| known.detail != detail) {
            self.violations.push(Violation { check, detail });
        }
    }

    pub fn forget_faults(&mut self) {
        self.unhealthy.clear();
        self.is_split = false;
    }

    /// Returns the new generation.
    pub fn next_round(&mut self) -> u64 {
        self.forget_faults();
        self.samples.clear();
        self.writers.clear();
        self.generation += 1;
        self.generation
    }

    /// The StatefulSet has synced a record. It numbers them by the length of its file, so a loss repeats a number.
    pub fn record(&mut self, number: u64, now: Instant) {
        self.last_record = Some(now);
        if !self.records.insert(number) {
            self.violate(Check::Record, format!("record {number} was written again"));
        }
    }

    /// A run of the app with a standby has synced a write. It must not do so once a later run has.
    pub fn guarded_write(&mut self, run: &str, now: Instant) {
        self.last_guarded_write = Some(now);
        match self.writers.iter().position(|known| known == run) {
            None => self.writers.push(run.to_owned()),
            Some(index) if index + 1 == self.writers.len() => {}
            Some(_) => self.violate(Check::Writer, format!("run {run} wrote after its successor")),
        }
    }

    /// Something that must run only once has run. A run may report itself several times.
    pub fn run(&mut self, check: Check, subject: &str, run: &str) {
        if self.runs.entry(subject.to_owned()).or_insert_with(|| run.to_owned()) != run {
            self.violate(check, format!("{subject} ran twice"));
        }
    }

    pub fn not_ready(&mut self, number: usize, message: &str) {
        if !self.unhealthy.contains(&number) {
            self.violate(Check::NotReady, format!("m{number}: {message}"));
        }
    }

    /// These machines responded to one ARP request for an address.
    pub fn responded(&mut self, address: Ipv4Addr, holders: BTreeSet<usize>) {
        let is_wrong = holders.len() > 1 && !self.is_split;
        let probes = self.probes_with_two_holders.entry(address).or_default();
        *probes = if is_wrong { *probes + 1 } else { 0 };
        if *probes == PROBES_WITH_TWO_HOLDERS {
            let names: Vec<String> = holders.iter().copied().map(crate::hosts::name).collect();
            self.violate(Check::Address, format!("{} respond for {address}", names.join(" and ")));
        }
        self.holders.insert(address, holders);
    }
}
