//! Raft's clock. It counts in ticks; here they are passed on only when something is due, so that an idle member sleeps
//! between two heartbeats. When to campaign is decided here, too, by a seed, so that a run can be repeated.

use raft::{RawNode, StateRole, Storage};

/// Milliseconds of one tick: fine enough that two members seldom campaign at once.
const TICK: u64 = 10;
/// Who is called so many ticks later than it asked for was stalled: others may have spoken meanwhile, and are heard
/// before their silence counts.
const STALLED: u64 = 5;
/// How many stalls in a row postpone a timeout. On an overloaded machine, every call is late.
const MAX_STALLS: u32 = 3;
/// So many ticks make raft itself campaign: never.
const NEVER: usize = usize::MAX / 2;

/// How often a leader is heard, and how long it may be silent: etcd's `--heartbeat-interval` and `--election-timeout`,
/// in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    pub heartbeat: u64,
    /// Followers wait up to five sixths longer before they campaign.
    pub election: u64,
}

impl Default for Timing {
    /// Shorter than etcd's second: a dead leader is followed by another within 0.6 to 1.1 s.
    fn default() -> Self {
        Timing { heartbeat: 100, election: 600 }
    }
}

impl Timing {
    pub fn configure(self, config: &mut raft::Config) {
        config.heartbeat_tick = (self.heartbeat / TICK).max(1) as usize;
        config.election_tick = ((self.election / TICK) as usize).max(config.heartbeat_tick + 1);
        config.min_election_tick = NEVER;
        config.max_election_tick = NEVER + 1;
    }
}

pub struct Ticks {
    /// Up to when raft's clock was moved, in milliseconds.
    at: u64,
    /// xorshift64*.
    random: u64,
    /// Ticks of a leader's silence after which this member campaigns.
    patience: u64,
    stalls: u32,
}

impl Ticks {
    pub fn new<S: Storage>(raft: &RawNode<S>, seed: u64) -> Self {
        let mut ticks = Ticks { at: 0, random: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1, patience: 0, stalls: 0 };
        ticks.draw(raft);
        ticks
    }

    /// Lets the time pass up to `now`. Where raft refuses to campaign, it is asked again later. A member
    /// campaigns only if all its writes are synced.
    pub fn pass<S: Storage>(&mut self, raft: &mut RawNode<S>, now: u64, is_synced: bool) -> raft::Result<()> {
        let passed = now.saturating_sub(self.at) / TICK;
        let due = self.ticks_to_next(raft);
        // A late heartbeat is sent at once.
        let is_timeout = raft.raft.state != StateRole::Leader
            || raft.raft.election_elapsed + due as usize >= raft.raft.election_timeout();
        let is_stalled = is_timeout && passed >= due + STALLED && self.stalls < MAX_STALLS;
        self.stalls = if is_stalled { self.stalls + 1 } else { 0 };
        let ticks = if is_stalled { due - 1 } else { passed.min(due) };
        self.at = if passed > ticks { now } else { self.at + ticks * TICK };
        for _ in 0..ticks {
            raft.tick();
        }
        let silence = raft.raft.election_elapsed as u64;
        if raft.raft.state == StateRole::Leader || !raft.raft.promotable() || silence < self.timeout(raft.raft.state) {
            return Ok(());
        }
        raft.raft.election_elapsed = 0;
        self.draw(raft);
        if !is_synced {
            // Without a leader, it grants the votes that others ask for.
            raft.raft.leader_id = raft::INVALID_ID;
            return Ok(());
        }
        if raft.raft.raft_log.first_index() > raft.raft.raft_log.applied + 1 {
            // A snapshot waits for room on the disk, and raft has nothing to campaign with.
            return Ok(());
        }
        raft.campaign()
    }

    /// When raft next has something to do, in milliseconds.
    pub fn next<S: Storage>(&self, raft: &RawNode<S>) -> u64 {
        self.at + self.ticks_to_next(raft) * TICK
    }

    /// A pre-vote is retried sooner. It cannot depose a leader that the others hear, and the first one is easily lost:
    /// the connection between two followers is idle, and may have broken unnoticed.
    fn timeout(&self, role: StateRole) -> u64 {
        if role == StateRole::PreCandidate { self.patience.div_ceil(4) } else { self.patience }
    }

    fn draw<S: Storage>(&mut self, raft: &RawNode<S>) {
        self.random ^= self.random >> 12;
        self.random ^= self.random << 25;
        self.random ^= self.random >> 27;
        let least = raft.raft.election_timeout() as u64;
        let spread = (least * 5 / 6).max(2);
        self.patience = least + 1 + (self.random.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 32) % spread;
    }

    /// How many ticks raft can be left alone; at least one.
    fn ticks_to_next<S: Storage>(&self, raft: &RawNode<S>) -> u64 {
        let raft = &raft.raft;
        let elapsed = raft.election_elapsed as u64;
        let ticks = if !raft.promotable() {
            // It only listens.
            raft.election_timeout() as u64
        } else if raft.state == StateRole::Leader {
            let heartbeat = raft.heartbeat_timeout().saturating_sub(raft.heartbeat_elapsed()) as u64;
            (raft.election_timeout() as u64).saturating_sub(elapsed).min(heartbeat)
        } else {
            self.timeout(raft.state).saturating_sub(elapsed)
        };
        ticks.max(1)
    }
}
