//! What a claim's standby copy is worth now. The rules, `cox status`, `cox volume list` and the dashboard share this.

use serde::Serialize;
use volume_api::standby::{MAX_DELAY_SECONDS, Phase, Standby};

use crate::text::{clean, span};

/// A standby as its node reported it, which can be ahead of the recorded phase. The texts are safe to print.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct StandbyCopy {
    /// `None` while no node can take the copy.
    pub node: Option<String>,
    pub phase: Phase,
    /// `None` if there is no whole copy, or if its time is unknown.
    pub age_seconds: Option<u64>,
    /// The most that a failover loses, once the volume's node or disk is lost. Unlike the age, it does not grow.
    pub loss_seconds: Option<u64>,
    /// Since when the volume's node is known to have lost its disk or its directory.
    pub disk_failed: Option<i64>,
    pub interval_seconds: u64,
    /// Whether the copy's node has responded.
    pub reachable: bool,
    /// Whether the cluster would fail over to it now without a command.
    pub automatic: bool,
    /// Why the copy is missing or behind, or how the disk has failed.
    pub problem: Option<String>,
    /// Why a failover would not be automatic although the claim asks for that, or would not start the Pod.
    pub obstacle: Option<String>,
}

impl StandbyCopy {
    /// `None` if the volume is listed only for the data that an earlier failover left behind.
    pub fn of(standby: &Standby) -> Option<Self> {
        let state = &standby.state;
        if state.place.is_none() && state.problem.is_none() && !standby.is_automatic && !state.former.is_empty() {
            return None;
        }
        // While the copy is rebuilt on another node, the age is that of the earlier one, whose node has responded.
        let earlier = state.earlier.first().filter(|_| state.phase == Phase::Pending && standby.age_seconds.is_some());
        let reachable = standby.is_reachable || earlier.is_some();
        let limit = standby.interval_seconds.saturating_add(MAX_DELAY_SECONDS);
        let is_within = |seconds: Option<u64>| seconds.is_some_and(|seconds| seconds <= limit);
        let phase = match standby.age_seconds {
            None if reachable || state.phase == Phase::Pending => Phase::Pending,
            _ if reachable && is_within(standby.age_seconds) => Phase::Current,
            _ => Phase::Behind,
        };
        let is_armed = state.obstacle.is_none() && state.lease.as_ref().is_some_and(|lease| lease.is_enforced);
        Some(Self {
            node: earlier.or(state.place.as_ref()).map(|place| clean(&place.node)),
            phase,
            age_seconds: standby.age_seconds,
            loss_seconds: standby.loss_seconds,
            disk_failed: state.disk_failed,
            interval_seconds: standby.interval_seconds,
            reachable,
            automatic: standby.is_automatic
                && is_armed
                && reachable
                && is_within(standby.loss_seconds.or(standby.age_seconds)),
            problem: state
                .problem
                .as_deref()
                .filter(|_| phase != Phase::Current || state.disk_failed.is_some())
                .map(clean),
            obstacle: state.obstacle.as_deref().map(clean),
        })
    }

    /// Whether a failover has a copy to start from now.
    pub fn is_usable(&self) -> bool {
        self.reachable && self.phase != Phase::Pending
    }

    /// `Current`, `Behind` or `Pending`.
    pub fn phase_name(&self) -> &'static str {
        match self.phase {
            Phase::Current => "Current",
            Phase::Behind => "Behind",
            Phase::Pending => "Pending",
        }
    }

    /// The age as a signed number, as durations are formatted.
    pub fn age(&self) -> Option<i64> {
        self.age_seconds.map(|age| i64::try_from(age).unwrap_or(i64::MAX))
    }

    /// The most seconds of writes that a failover would lose now.
    pub fn loss(&self) -> Option<i64> {
        self.loss_seconds.map(|loss| i64::try_from(loss).unwrap_or(i64::MAX)).or(self.age())
    }

    /// `lacks at most the last 12 s of writes`, or while the volume is not known to be lost, `is 12 s old`.
    pub(crate) fn describe_loss(&self) -> String {
        match self.loss().filter(|_| self.loss_seconds.is_some()) {
            Some(loss) => format!("lacks at most the last {} of writes", span(loss)),
            None => format!("is {}", self.describe_age()),
        }
    }

    /// `12 s old`, or `of unknown age`.
    pub(crate) fn describe_age(&self) -> String {
        self.age().map_or_else(|| "of unknown age".to_owned(), |age| format!("{} old", span(age)))
    }
}
