//! PriorityLevelConfigurations, and how they divide the server's seats.

use api::{Object, object};
use views::flowcontrol::v1::PriorityLevelConfiguration;

/// The most seats that one request takes.
const MAX_WIDTH: u32 = 10;

/// What a level does with a request that finds no free seats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    /// The level has no limit.
    Exempt,
    Reject,
    Queue(Queuing),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Queuing {
    pub queues: u32,
    pub hand_size: u32,
    pub length_limit: u32,
}

/// The spec of a PriorityLevelConfiguration.
#[derive(Clone, Debug)]
pub(crate) struct LevelSpec {
    pub uid: String,
    pub shares: u64,
    response: Response,
    lendable_percent: u64,
    borrowing_percent: Option<u64>,
}

/// A level's part of the server, in seats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    pub response: Response,
    pub nominal: u32,
    /// How many of the nominal seats other levels may use while they are idle.
    pub lendable: u32,
    /// The most seats with borrowing.
    pub upper: u32,
}

impl LevelSpec {
    /// Reads an object that the API has validated and defaulted.
    pub fn read(level: &Object) -> Self {
        let spec = PriorityLevelConfiguration::of_map(level).spec();
        let (exempt, limited) = (spec.exempt(), spec.limited());
        let unsigned = |number: Option<i64>| u64::try_from(number?).ok();
        let positive = |number: Option<i64>| number.and_then(|number| u32::try_from(number).ok()).unwrap_or(1).max(1);
        let queuing = limited.limit_response().queuing();
        let response = match (spec.type_(), limited.limit_response().type_()) {
            ("Exempt", _) => Response::Exempt,
            (_, "Queue") => Response::Queue(Queuing {
                queues: positive(queuing.queues()),
                hand_size: positive(queuing.hand_size()),
                length_limit: positive(queuing.queue_length_limit()),
            }),
            _ => Response::Reject,
        };
        let (shares, lendable_percent) = match response {
            Response::Exempt => (exempt.nominal_concurrency_shares(), exempt.lendable_percent()),
            _ => (limited.nominal_concurrency_shares(), limited.lendable_percent()),
        };
        Self {
            uid: object::uid(level).to_owned(),
            shares: unsigned(shares).unwrap_or(0),
            response,
            lendable_percent: unsigned(lendable_percent).unwrap_or(0),
            borrowing_percent: unsigned(limited.borrowing_limit_percent()),
        }
    }

    /// The level's limits in a server with `seats`, where all levels together have `total_shares`.
    pub fn limits(&self, seats: u32, total_shares: u64) -> Limits {
        let nominal = u64::from(seats).saturating_mul(self.shares).div_ceil(total_shares.max(1));
        let percent = |percent: u64| nominal.saturating_mul(percent).saturating_add(50) / 100;
        let at_most_all = |count: u64| u32::try_from(count).map_or(seats, |count| count.min(seats));
        Limits {
            response: self.response,
            nominal: at_most_all(nominal),
            lendable: at_most_all(percent(self.lendable_percent.min(100))),
            upper: self.borrowing_percent.map_or(seats, |limit| at_most_all(nominal + percent(limit))),
        }
    }
}

impl Limits {
    /// A plain limit on concurrent requests. Zero means none.
    pub fn fixed(requests: u32) -> Self {
        let response = if requests == 0 { Response::Exempt } else { Response::Reject };
        Self { response, nominal: requests, lendable: 0, upper: requests }
    }

    /// The seats that a request for so many objects takes: one for each hundred, but never much of the level.
    pub fn width(&self, objects: usize) -> u32 {
        let per_hand = match self.response {
            Response::Queue(queuing) => self.nominal / queuing.hand_size,
            Response::Exempt | Response::Reject => MAX_WIDTH,
        };
        let most = self.nominal.saturating_mul(15).div_ceil(100).min(per_hand).clamp(1, MAX_WIDTH);
        u32::try_from(objects.div_ceil(100)).unwrap_or(most).clamp(1, most)
    }
}

impl Queuing {
    /// Shuffle sharding: the distinct queues that a flow may use.
    pub fn hand(self, flow: u64) -> Vec<u32> {
        let (mut rest, mut hand) = (flow, Vec::<u32>::new());
        for remaining in (1..=self.queues).rev().take(self.hand_size as usize) {
            // The position among the queues that are not in the hand yet, which is sorted.
            let mut queue = (rest % u64::from(remaining)) as u32;
            rest /= u64::from(remaining);
            let mut place = 0;
            while hand.get(place).is_some_and(|taken| *taken <= queue) {
                (queue, place) = (queue + 1, place + 1);
            }
            hand.insert(place, queue);
        }
        hand
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_default_levels_get_upstreams_seats() {
        let levels = api::flowcontrol::STANDARD.iter().filter(|standard| standard.kind != "FlowSchema");
        let levels: Vec<_> = levels.map(|standard| (standard.name, LevelSpec::read(&standard.object()))).collect();
        let total = levels.iter().map(|(_, spec)| spec.shares).sum();
        let summary = |(name, spec): &(&'static str, LevelSpec)| {
            let limits = spec.limits(600, total);
            (*name, limits.nominal, limits.lendable, [0, 101, 1_000_000].map(|objects| limits.width(objects)))
        };
        let expected = [
            ("catch-all", 13, 0, [1, 2, 2]),
            ("exempt", 0, 0, [1, 1, 1]),
            ("global-default", 49, 25, [1, 2, 8]),
            ("leader-election", 25, 0, [1, 2, 4]),
            ("node-high", 98, 25, [1, 2, 10]),
            ("system", 74, 24, [1, 2, 10]),
            ("workload-high", 98, 49, [1, 2, 10]),
            ("workload-low", 245, 221, [1, 2, 10]),
        ];
        assert_eq!(levels.iter().map(summary).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn every_hand_of_distinct_queues_is_dealt() {
        let queuing = Queuing { queues: 6, hand_size: 3, length_limit: 1 };
        let hands: BTreeSet<Vec<u32>> = (0..6 * 5 * 4).map(|flow| queuing.hand(flow)).collect();
        assert_eq!(hands.len(), 20);
        assert!(hands.iter().all(|hand| hand.len() == 3 && hand.is_sorted_by(|a, b| a < b) && hand[2] < 6));
    }
}
