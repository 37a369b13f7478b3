//! The election of the node that responds to ARP for one address; pure.
//!
//! It runs on the wire and needs no API server. The holder announces the address periodically. When that stops, a
//! standby probes the address and takes it if nothing responds. The holder's kernel responds during a planned restart,
//! so that moves nothing. Of two holders, the one with the lower term, and then the lower MAC address, yields.
//!
//! An isolated node cannot tell whether the others are dead or beyond a partition. It holds an address only as a
//! fallback: it stops announcing, and any node that is not isolated takes over.

use std::time::{Duration, Instant};

use super::arp::{Mac, Message};

/// The pace of an election. All nodes must use the same for one address.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    announce_interval: Duration,
    /// How long after the last sign of a holder the standbys probe, plus their delay.
    silence: Duration,
    /// The upper bound of a node's delay, which keeps standbys from probing at the same time.
    pub max_delay: Duration,
    /// Also the pause between the announcements right after a takeover.
    probe_interval: Duration,
    /// The least time between two checks that the holder's kernel still has its route and proxy entry.
    pub repair_interval: Duration,
}

impl Timing {
    pub const LOAD_BALANCER: Self = Self {
        announce_interval: Duration::from_secs(1),
        silence: Duration::from_millis(2500),
        max_delay: Duration::from_millis(500),
        probe_interval: Duration::from_millis(250),
        repair_interval: Duration::ZERO,
    };

    /// A takeover takes less than a second, because many clients repeat a lost SYN after 1 s and then only after 3 s.
    pub const API: Self = Self {
        announce_interval: Duration::from_millis(200),
        silence: Duration::from_millis(600),
        max_delay: Duration::from_millis(100),
        probe_interval: Duration::from_millis(50),
        repair_interval: Duration::from_secs(2),
    };
}

const PROBES: u8 = 4;
const QUICK_ANNOUNCEMENTS: u8 = 3;
/// A running holder announces after a probe. A machine that only replies, in this many rounds, is reported.
const UNANNOUNCED_ROUNDS: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Standby,
    Probing {
        sent: u8,
    },
    /// `quick` announcements are still to be sent at the short interval.
    Holder {
        quick: u8,
    },
}

/// One node's view of one address.
#[derive(Debug)]
pub struct Election {
    own: Mac,
    timing: Timing,
    delay: Duration,
    role: Role,
    due: Instant,
    /// The holder's own term; otherwise the highest that was announced.
    term: u16,
    announcer: Option<Mac>,
    /// The machine that responds without announcing, and in how many rounds it has.
    responder: Option<(Mac, u8)>,
    is_isolated: bool,
}

impl Election {
    /// Starts as a standby, which probes after `delay`.
    pub fn new(own: Mac, timing: Timing, delay: Duration, now: Instant) -> Self {
        Self {
            own,
            timing,
            delay,
            role: Role::Standby,
            due: now + delay,
            term: 0,
            announcer: None,
            responder: None,
            is_isolated: false,
        }
    }

    /// Starts as a standby after a restart. It listens first, so that it replaces a holder no sooner than a standby
    /// that kept running would.
    pub fn rejoin(own: Mac, timing: Timing, delay: Duration, now: Instant) -> Self {
        Self { due: now + timing.silence + delay, ..Self::new(own, timing, delay, now) }
    }

    /// Continues as the holder after a restart. With the lowest term, it yields to a node that took over meanwhile.
    pub fn resume(own: Mac, timing: Timing, delay: Duration, now: Instant) -> Self {
        Self { role: Role::Holder { quick: 0 }, due: now + timing.probe_interval, ..Self::new(own, timing, delay, now) }
    }

    /// Records whether this node has lost most other nodes.
    pub fn set_isolated(&mut self, is_isolated: bool, now: Instant) {
        if std::mem::replace(&mut self.is_isolated, is_isolated) == is_isolated || !self.is_holder() {
            return;
        }
        self.term = 0;
        // After a partition it listens first, because another node has probably taken over.
        self.due = if is_isolated { now } else { now + self.timing.announce_interval + self.timing.probe_interval };
    }

    pub fn is_holder(&self) -> bool {
        matches!(self.role, Role::Holder { .. })
    }

    /// Whether this node holds the address, or another has announced it and this node has not probed in vain since.
    pub fn has_holder(&self) -> bool {
        self.is_holder() || (self.announcer.is_some() && self.responder.is_none())
    }

    /// When [`Self::tick`] has something to do.
    pub fn due(&self) -> Instant {
        self.due
    }

    /// The machine that keeps this node from taking the address, if it is not known to be a node.
    pub fn conflict(&self) -> Option<Mac> {
        self.responder.filter(|(_, rounds)| *rounds >= UNANNOUNCED_ROUNDS).map(|(mac, _)| mac)
    }

    /// Advances the timer, and returns the messages to send.
    pub fn tick(&mut self, now: Instant) -> Vec<Message> {
        if now < self.due {
            return Vec::new();
        }
        self.due = now + self.timing.probe_interval;
        match self.role {
            Role::Standby => self.role = Role::Probing { sent: 1 },
            Role::Probing { sent } if sent < PROBES => self.role = Role::Probing { sent: sent + 1 },
            Role::Probing { .. } => {
                self.role = Role::Holder { quick: QUICK_ANNOUNCEMENTS };
                self.term = if self.is_isolated { 0 } else { self.term.saturating_add(1) };
                (self.announcer, self.responder) = (None, None);
            }
            Role::Holder { quick } => self.role = Role::Holder { quick: quick.saturating_sub(1) },
        }
        match self.role {
            Role::Holder { quick: 0 } => {
                self.due = now + self.timing.announce_interval;
                if self.is_isolated {
                    return vec![Message::Fallback];
                }
                // From now on it outranks nodes that restart or are isolated, which announce with term 0.
                let term = self.term;
                self.term = term.max(1);
                vec![Message::Announce { term }]
            }
            Role::Holder { .. } => vec![Message::Announce { term: self.term }, Message::Reply],
            _ => vec![Message::Probe],
        }
    }

    /// Takes in a message of another machine.
    pub fn receive(&mut self, sender: Mac, message: Message, now: Instant) {
        match (self.role, message) {
            (Role::Holder { .. }, Message::Announce { term })
                if !self.is_isolated && (term, sender) < (self.term, self.own) =>
            {
                // The neighbours have just learned the other node's MAC address.
                self.role = Role::Holder { quick: QUICK_ANNOUNCEMENTS };
                self.due = self.due.min(now + self.timing.probe_interval);
            }
            (Role::Holder { .. }, Message::Release) => {
                // Some neighbours may still have the other node's MAC address.
                self.role = Role::Holder { quick: QUICK_ANNOUNCEMENTS };
                self.due = self.due.min(now + self.timing.probe_interval);
            }
            (Role::Holder { .. }, Message::Probe) => self.due = self.due.min(now + self.timing.probe_interval),
            (Role::Holder { .. }, Message::Fallback) if sender < self.own => {}
            (_, Message::Fallback) if self.is_isolated => {
                (self.announcer, self.responder) = (Some(sender), None);
                self.stand_by(now + self.timing.silence);
            }
            (Role::Standby, Message::Fallback) if self.announcer == Some(sender) => {
                self.due = self.due.min(now + self.delay);
            }
            (_, Message::Fallback) => {}
            // Another holder's kernel replies to our announcements. Its own announcements settle that.
            (Role::Holder { .. }, Message::Reply) => {}
            (_, Message::Announce { term }) => {
                self.term = self.term.max(term);
                (self.announcer, self.responder) = (Some(sender), None);
                self.stand_by(now + self.timing.silence);
            }
            (Role::Standby, Message::Release) => self.stand_by(now),
            (Role::Probing { .. }, Message::Release) => {}
            (Role::Probing { .. }, Message::Probe) if sender < self.own => {}
            (_, Message::Probe) => self.stand_by(now + self.timing.silence),
            (Role::Standby, Message::Reply | Message::Foreign) => {}
            (_, Message::Reply | Message::Foreign) => {
                let rounds = self.responder.filter(|(mac, _)| *mac == sender).map_or(0, |(_, rounds)| rounds);
                self.responder = (self.announcer != Some(sender)).then_some((sender, rounds.saturating_add(1)));
                self.stand_by(now + self.timing.silence);
            }
        }
    }

    /// Gives the address up, for example because the kernel refused it.
    pub fn resign(&mut self, now: Instant) {
        self.stand_by(now + self.timing.silence);
    }

    fn stand_by(&mut self, until: Instant) {
        self.role = Role::Standby;
        self.due = until + self.delay;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(10);
    const FOREIGN: Mac = [9; 6];

    #[derive(Clone, Copy, PartialEq)]
    enum State {
        Running,
        /// Only its kernel responds.
        Stopped,
        /// Nothing responds to other nodes.
        Frozen,
        Unplugged,
        /// It sends, but receives nothing.
        Deaf,
    }

    struct Segment {
        nodes: Vec<Election>,
        states: Vec<State>,
        has_foreign_owner: bool,
        now: Instant,
    }

    impl Segment {
        fn new(delays_ms: &[u64]) -> Self {
            Self::with_timing(Timing::LOAD_BALANCER, delays_ms)
        }

        fn with_timing(timing: Timing, delays_ms: &[u64]) -> Self {
            let now = Instant::now();
            let node = |(id, delay): (u8, &u64)| Election::new([id; 6], timing, Duration::from_millis(*delay), now);
            let nodes = (0..).zip(delays_ms).map(node).collect();
            Self { nodes, states: vec![State::Running; delays_ms.len()], has_foreign_owner: false, now }
        }

        fn send(&mut self, from: usize, message: Message) {
            if self.states[from] == State::Unplugged {
                return;
            }
            let sender = self.nodes[from].own;
            let mut replies: Vec<Mac> = self.has_foreign_owner.then_some(FOREIGN).into_iter().collect();
            for (node, state) in self.nodes.iter_mut().zip(&self.states).filter(|(node, _)| node.own != sender) {
                replies.extend((*state == State::Stopped && node.is_holder()).then_some(node.own));
                if *state == State::Running {
                    node.receive(sender, message, self.now);
                }
            }
            replies.into_iter().for_each(|mac| self.nodes[from].receive(mac, Message::Reply, self.now));
        }

        /// Lets time pass, and returns the holders. Frames sent in one step cross each other.
        fn run(&mut self, seconds: u32) -> Vec<usize> {
            for _ in 0..seconds * 100 {
                self.now += STEP;
                let mut sent = Vec::new();
                for from in
                    (0..self.nodes.len()).filter(|from| !matches!(self.states[*from], State::Stopped | State::Frozen))
                {
                    sent.extend(self.nodes[from].tick(self.now).into_iter().map(|message| (from, message)));
                }
                sent.into_iter().for_each(|(from, message)| self.send(from, message));
            }
            (0..self.nodes.len()).filter(|index| self.nodes[*index].is_holder()).collect()
        }
    }

    #[test]
    fn one_node_takes_the_address_even_if_all_probe_at_once() {
        assert_eq!(Segment::new(&[300, 0, 700]).run(2), [1]);
        assert_eq!(Segment::new(&[0, 0, 0]).run(2), [2]);
    }

    #[test]
    fn a_standby_takes_over_and_keeps_the_address_when_the_old_holder_returns() {
        let mut segment = Segment::new(&[790, 799, 0]);
        assert_eq!(segment.run(10), [2]);
        segment.states[2] = State::Unplugged;
        assert_eq!(segment.run(5), [0, 2]);
        segment.states[2] = State::Running;
        assert_eq!(segment.run(2), [0]);
    }

    #[test]
    fn a_frozen_holder_is_replaced_within_four_seconds_but_not_after_a_short_stall() {
        let mut segment = Segment::new(&[0, 490]);
        assert_eq!(segment.run(5), [0]);
        for (seconds, during, after) in [(2, &[0][..], 0), (4, &[0, 1], 1)] {
            segment.states[0] = State::Frozen;
            assert_eq!(segment.run(seconds), during);
            segment.states[0] = State::Running;
            assert_eq!(segment.run(2), [after]);
        }
    }

    #[test]
    fn an_isolated_node_never_keeps_an_address_from_the_others() {
        for state in [State::Running, State::Deaf, State::Unplugged] {
            // The holder is isolated, and then a standby.
            for (isolated, holder) in [(2, 0), (1, 2)] {
                let mut segment = Segment::new(&[200, 400, 0]);
                assert_eq!(segment.run(5), [2]);
                segment.states[isolated] = state;
                segment.nodes[isolated].set_isolated(true, segment.now);
                assert!(segment.run(4).contains(&holder));
                assert!((0..20).all(|_| segment.run(1).contains(&holder)));
                let sent = segment.nodes[isolated].tick(segment.now + Timing::LOAD_BALANCER.announce_interval);
                assert!(sent.iter().all(|message| *message == Message::Fallback), "{sent:?}");
                segment.states[isolated] = State::Running;
                segment.nodes[isolated].set_isolated(false, segment.now);
                assert_eq!(segment.run(2), [holder]);
            }
        }
    }

    #[test]
    fn the_survivors_of_a_lost_majority_keep_one_holder() {
        let mut segment = Segment::new(&[0, 200, 400]);
        assert_eq!(segment.run(5), [0]);
        segment.nodes.iter_mut().for_each(|node| node.set_isolated(true, segment.now));
        assert!((0..20).all(|_| segment.run(1) == [0]));
        segment.states[0] = State::Unplugged;
        assert_eq!(segment.run(4), [0, 1]);
        segment.states[0] = State::Running;
        assert_eq!(segment.run(2), [1]);
    }

    #[test]
    fn the_api_address_moves_before_a_client_repeats_its_syn() {
        let mut segment = Segment::with_timing(Timing::API, &[0, 99, 99]);
        assert_eq!(segment.run(5), [0]);
        segment.states[0] = State::Unplugged;
        assert_eq!(segment.run(1), [0, 2]);
    }

    #[test]
    fn a_restart_moves_nothing() {
        let mut segment = Segment::new(&[0, 400]);
        assert_eq!(segment.run(5), [0]);
        segment.states[0] = State::Stopped;
        assert_eq!(segment.run(60), [0]);
        assert_eq!(segment.nodes[1].conflict(), None);
        segment.nodes[0] = Election::resume([0; 6], Timing::LOAD_BALANCER, Duration::ZERO, segment.now);
        segment.nodes[1] = Election::rejoin([1; 6], Timing::LOAD_BALANCER, Duration::ZERO, segment.now);
        segment.states[0] = State::Running;
        assert_eq!(segment.run(60), [0]);
        assert_eq!(segment.nodes[1].conflict(), None);
    }

    #[test]
    fn a_standby_that_restarts_during_a_short_stall_of_the_holder_moves_nothing() {
        for (stall, holders) in [(2, &[0][..]), (4, &[0, 1])] {
            let mut segment = Segment::new(&[0, 400]);
            assert_eq!(segment.run(5), [0]);
            segment.states[0] = State::Frozen;
            segment.nodes[1] = Election::rejoin([1; 6], Timing::LOAD_BALANCER, Duration::ZERO, segment.now);
            assert_eq!(segment.run(stall), holders);
        }
    }

    #[test]
    fn a_released_address_moves_at_once() {
        let mut segment = Segment::new(&[0, 700]);
        assert_eq!(segment.run(5), [0]);
        segment.nodes[0].resign(segment.now);
        segment.send(0, Message::Release);
        assert_eq!(segment.run(2), [1]);
    }

    #[test]
    fn another_machine_keeps_its_address_and_is_reported() {
        let mut segment = Segment::new(&[0]);
        segment.has_foreign_owner = true;
        assert!(segment.run(10).is_empty());
        assert_eq!(segment.nodes[0].conflict(), Some(FOREIGN));
        segment.has_foreign_owner = false;
        assert_eq!(segment.run(5), [0]);
        assert_eq!(segment.nodes[0].conflict(), None);
        segment.nodes[0].receive(FOREIGN, Message::Foreign, segment.now);
        assert!(!segment.nodes[0].is_holder());
    }
}
