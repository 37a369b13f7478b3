//! Pure: the events, the rounds that they form, and what each may cost an app.

use super::shapes::{Feature, SHAPES, Shape};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Rollout,
    BadRollout,
    /// A bad rollout, and `rollout undo`.
    Rollback,
    Burst,
    Silence,
    Drain,
    DrainWithoutRoom,
    DrainWithVolumes,
    PowerCut,
    /// `cox down`
    Down,
    /// `cox down --pods`
    DownWithPods,
    /// `cox down`, and then `cox down --pods`, as with a service. No kubelet reports that the Pods have stopped.
    DownThenPods,
    Kill,
    Freeze,
    Join,
    /// A node joins, and is then drained and deleted.
    Leave,
    NewLeader,
}

use Event::*;

pub const EVENTS: [Event; 17] = [
    Rollout,
    BadRollout,
    Rollback,
    Burst,
    Silence,
    Drain,
    DrainWithoutRoom,
    DrainWithVolumes,
    PowerCut,
    Down,
    DownWithPods,
    DownThenPods,
    Kill,
    Freeze,
    Join,
    Leave,
    NewLeader,
];

/// What an app's clients may notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    Nothing,
    /// Requests may fail, but it recovers without help.
    Requests,
    /// It may stay down. `cox why` must then name it.
    Service,
}

impl Event {
    /// Whether a server stops, so that a second such event would cost the quorum.
    pub fn stops_a_server(self) -> bool {
        matches!(self, PowerCut | Down | DownWithPods | DownThenPods | Kill | Freeze | NewLeader)
    }

    pub fn drains(self) -> bool {
        matches!(self, Drain | DrainWithoutRoom | DrainWithVolumes)
    }

    /// Whether the target node starts no Pods until the round ends.
    pub fn disables_the_target(self) -> bool {
        self.drains() || (self.stops_a_server() && self != NewLeader)
    }

    /// Whether it ends Pods that are healthy, because a user asks for that or their machine stops.
    pub fn ends_pods(self) -> bool {
        self.drains() || matches!(self, Rollout | PowerCut | DownWithPods | DownThenPods)
    }

    pub fn changes_templates(self) -> bool {
        matches!(self, Rollout | BadRollout | Rollback)
    }

    /// What the event alone may cost.
    pub fn loss(self, shape: &Shape) -> Loss {
        let (has_claim, is_stateful) = (shape.has(Feature::Claim), shape.has(Feature::Stateful));
        let restarts = shape.replicas == 1 && (is_stateful || (has_claim && !shape.has(Feature::Sleeps)));
        match self {
            BadRollout if restarts => Loss::Service,
            // A StatefulSet does not replace a Pod that has never been ready, even after a rollback.
            Rollback if restarts && is_stateful => Loss::Service,
            Rollout | Rollback if restarts => Loss::Requests,
            DrainWithoutRoom if shape.has(Feature::Confined) => Loss::Service,
            Drain | DrainWithoutRoom if has_claim => Loss::Service,
            Drain | DrainWithoutRoom if is_stateful && !shape.has(Feature::Sleeps) => Loss::Requests,
            DrainWithVolumes if shape.stops_first() && !shape.has(Feature::Sleeps) => Loss::Requests,
            PowerCut if shape.has(Feature::Standby) => Loss::Requests,
            PowerCut | DownWithPods | DownThenPods if shape.stops_first() => Loss::Service,
            PowerCut | DownWithPods | DownThenPods => Loss::Requests,
            // A StatefulSet's Pod that was given to the stopped node must not run twice.
            Down | Kill | Freeze if shape.stops_first() && shape.has(Feature::Sleeps) => Loss::Service,
            _ => Loss::Nothing,
        }
    }
}

/// Events that follow each other without a repair between them.
#[derive(Clone, Debug)]
pub struct Round {
    pub events: Vec<Event>,
    /// Whether the target, which has all Pods at first, leads the controllers.
    pub targets_the_leader: bool,
}

impl Round {
    pub fn of(events: &[Event]) -> Self {
        Self { events: events.to_vec(), targets_the_leader: false }
    }

    /// Consecutive seeds give all pairs, in a mixed order, and then all again for the target's other role.
    pub fn from_seed(seed: usize) -> Self {
        /// A prime that is larger than the number of pairs.
        const STRIDE: usize = 7919;
        let all = EVENTS.iter().flat_map(|first| EVENTS.map(|second| [*first, second]));
        let pairs: Vec<[Event; 2]> = all.filter(|[first, second]| can_follow(*first, *second)).collect();
        let (pass, index) = (seed / pairs.len(), seed % pairs.len());
        Self { events: pairs[index * STRIDE % pairs.len()].to_vec(), targets_the_leader: (pass + index) % 2 == 1 }
    }

    /// Reads a seed, or names such as `BadRollout+Drain`. With `@leader` after the names, the target leads.
    pub fn parse(text: &str) -> Self {
        if let Ok(seed) = text.parse() {
            return Self::from_seed(seed);
        }
        let event = |name: &str| {
            let found = EVENTS.into_iter().find(|event| format!("{event:?}") == name);
            assert!(found.is_some(), "{name:?} is none of the events {EVENTS:?}");
            found.unwrap()
        };
        let names = text.trim_end_matches("@leader");
        Self { events: names.split('+').map(event).collect(), targets_the_leader: names != text }
    }

    /// What [`Self::parse`] reads.
    pub fn name(&self) -> String {
        let names: Vec<String> = self.events.iter().map(|event| format!("{event:?}")).collect();
        names.join("+") + if self.targets_the_leader { "@leader" } else { "" }
    }

    pub fn any(&self, holds: impl Fn(Event) -> bool) -> bool {
        self.events.iter().copied().any(holds)
    }

    /// Whether an event uses a standby copy, or must not use it. Other rounds save the time that it takes.
    pub fn has_standby(&self) -> bool {
        self.any(|event| event.stops_a_server() || event == DrainWithVolumes)
    }

    /// The round's apps.
    pub fn shapes(&self) -> impl Iterator<Item = &'static Shape> + use<> {
        let has_standby = self.has_standby();
        SHAPES.iter().filter(move |shape| has_standby || !shape.has(Feature::Standby))
    }

    pub fn loss(&self, shape: &Shape) -> Loss {
        // Its successor cannot start where the claim is, or before the stopped node has confirmed the Pod's end.
        let is_stuck = shape.stops_first() && self.any(Event::disables_the_target) && self.events.len() > 1;
        let each = self.events.iter().map(|event| event.loss(shape));
        if is_stuck { Loss::Service } else { each.max().unwrap_or(Loss::Nothing) }
    }
}

fn can_follow(first: Event, second: Event) -> bool {
    let both = |holds: fn(Event) -> bool| holds(first) && holds(second);
    // A drain cannot end while its node is stopped, and nothing is scaled down while a node does not report.
    let needs_all_nodes = second.drains() || matches!(second, Silence | Leave);
    first != second
        && !both(Event::stops_a_server)
        && !both(Event::drains)
        && !both(Event::changes_templates)
        && !both(|event| matches!(event, Join | Leave))
        && !(first.stops_a_server() && first != NewLeader && needs_all_nodes)
        // An app with a failed rollout stays awake.
        && !(first == BadRollout && matches!(second, Burst | Silence))
}

#[test]
fn seeds_reach_every_pair_in_both_roles() {
    let pairs = EVENTS.iter().flat_map(|a| EVENTS.map(|b| can_follow(*a, b))).filter(|is_valid| *is_valid).count();
    let names: std::collections::BTreeSet<String> = (0..2 * pairs).map(|seed| Round::from_seed(seed).name()).collect();
    assert_eq!(names.len(), 2 * pairs);
    assert!(names.iter().all(|name| Round::parse(name).name() == *name));
}
