//! The rules of moves, failovers and restores, as two state machines without IO or a clock.
//!
//! [`Machine::step`] takes a claim's volume from one [`Location`](volume_api::transfer::Location) to the next. It gets
//! a [`View`] of the cluster, and returns one [`Action`], which `volumes/provisioner` performs. Every server steps
//! every volume: all writes are conditional, and all calls can be repeated. [`lease::Lease`] is the part of the
//! volume's node.

mod home;
pub mod lease;
mod protocol;
#[cfg(test)]
mod simulation;
mod standby;
mod transfer;

use std::time::Duration;

use volume_api::transfer::{Goal, Location, Transfer};

pub use self::protocol::{Action, Call, Data, Health, Manner, Node, Pod, Reply, View, Volume};
pub use self::standby::loss_seconds;

/// Another server takes over when the driver's beat has stood still for this long.
const TAKEOVER: Duration = Duration::from_secs(12);
/// After a longer gap between two steps, the API may have been down, and the driver was not to blame.
const MAX_GAP: Duration = Duration::from_secs(5);
const WATCH: Duration = Duration::from_secs(1);
/// A failed call is repeated after as long as it has been failing, within these limits.
const FIRST_RETRY: Duration = Duration::from_millis(250);
const LAST_RETRY: Duration = Duration::from_secs(30);

/// What one server remembers of one volume. A new machine can continue any transfer, because it repeats the calls.
#[derive(Debug, Default)]
pub struct Machine {
    server: String,
    /// The transfer, location and driver that the fields below belong to.
    phase: Option<(String, Location, String)>,
    entered: Duration,
    attempts: Vec<Attempt>,
    /// Since when the target has reported an error.
    troubled: Option<Duration>,
    /// The beat of another driver, and since when it has had that value.
    beat: (u64, Duration),
    /// When a handover was last seen.
    handover: Option<Duration>,
    calling: Option<Call>,
    now: Duration,
}

/// The last result of a call.
#[derive(Debug)]
struct Attempt {
    call: Call,
    result: Result<Reply, String>,
    ended: Duration,
    /// When the first of its successive failures ended.
    since: Duration,
}

/// Why a step goes no further.
enum Halt {
    Act(Action),
    /// The transfer is undone, for this reason.
    Fail(String),
}

type Flow<T> = Result<T, Halt>;

fn act<T>(action: Action) -> Flow<T> {
    Err(Halt::Act(action))
}

fn fail<T>(why: impl Into<String>) -> Flow<T> {
    Err(Halt::Fail(why.into()))
}

impl Machine {
    /// `server` is the name under which it drives transfers.
    pub fn new(server: &str) -> Self {
        Self { server: server.to_owned(), ..Self::default() }
    }

    /// Decides what to do next. `reply` is the result of the last action, if that was a call. `view` must have been
    /// read after that. `now` is a monotonic time, which is compared with no other machine's.
    pub fn step(&mut self, view: &View, reply: Option<Result<Reply, String>>, now: Duration) -> Action {
        self.record(view, reply, now);
        let action = match &view.volume.transfer {
            None => self.at_home(view),
            Some(it) if it.plan.members.first().is_some_and(|lead| lead.volume != view.volume.name) => {
                transfer::follow(view, it)
            }
            Some(it) if it.driver != self.server => self.watch(view, it),
            Some(it) => match self.drive(view, it) {
                Ok(action) | Err(Halt::Act(action)) => action,
                Err(Halt::Fail(why)) => transfer::undo(&view.volume, it, why),
            },
        };
        if let Action::Call(call) = &action {
            self.calling = Some(call.clone());
        }
        action
    }

    fn record(&mut self, view: &View, reply: Option<Result<Reply, String>>, now: Duration) {
        if let (Some(call), Some(result)) = (self.calling.take(), reply) {
            let earlier = self.attempts.extract_if(.., |it| it.call == call).next();
            let since = earlier.filter(|it| it.result.is_err()).map_or(now, |it| it.since);
            self.attempts.push(Attempt { call, result, ended: now, since });
        }
        let transfer = view.volume.transfer.as_ref();
        let (phase, beat) =
            (transfer.map(|it| (it.id.clone(), it.location, it.driver.clone())), transfer.map(|it| it.beat));
        if phase != self.phase || beat != Some(self.beat.0) || now.saturating_sub(self.now) > MAX_GAP {
            self.beat = (beat.unwrap_or(0), now);
        }
        if phase != self.phase {
            (self.phase, self.entered, self.attempts, self.troubled) = (phase, now, Vec::new(), None);
        }
        self.handover = if transfer.is_some_and(|it| it.goal == Goal::Handover) { Some(now) } else { self.handover };
        self.now = now;
    }

    fn watch(&self, view: &View, transfer: &Transfer) -> Action {
        if !transfer.driver.is_empty() && self.since(self.beat.1) < TAKEOVER {
            return Action::Wait(WATCH);
        }
        view.volume.with(Transfer { driver: self.server.clone(), ..transfer.clone() })
    }

    fn since(&self, time: Duration) -> Duration {
        self.now.saturating_sub(time)
    }

    /// The attempt, once the call has succeeded. Fails when it has failed for `timeout`.
    fn need(&self, call: &Call, timeout: Duration) -> Flow<(&Reply, Duration)> {
        match self.attempts.iter().find(|it| it.call == *call) {
            None => act(Action::Call(call.clone())),
            Some(Attempt { result: Ok(reply), ended, .. }) => Ok((reply, self.since(*ended))),
            Some(Attempt { result: Err(why), ended, since, .. }) if *ended - *since >= timeout => fail(why),
            Some(Attempt { ended, since, .. }) => {
                let is_awaited = timeout < Duration::MAX || *call == Call::Budgets;
                let delay = (*ended - *since).clamp(FIRST_RETRY, if is_awaited { FIRST_RETRY * 2 } else { LAST_RETRY });
                let left = delay.saturating_sub(self.since(*ended));
                act(if left.is_zero() { Action::Call(call.clone()) } else { Action::Wait(left) })
            }
        }
    }

    /// Has the calls repeated that succeeded longer ago than `age`, if `which` selects them.
    fn forget(&mut self, age: Duration, which: impl Fn(&Call) -> bool) {
        let now = self.now;
        self.attempts.retain(|it| it.result.is_err() || now.saturating_sub(it.ended) < age || !which(&it.call));
    }
}
