//! Tests our own features by what they promise, because no other program can show the right result.
//!
//! Each round creates many shapes of app on one node of three, starts clients, lets one or two events happen, and
//! checks the promises. See `docs/internals/promises.md`.

mod checks;
mod clients;
mod events;
mod plan;
mod shapes;
mod stage;

use testkit::scaling::Site;

use self::plan::{EVENTS, Event, Round};
use self::stage::Stage;
use crate::COX;

/// Rounds to run instead of the usual pairs, separated by commas. [`Round::parse`] reads each.
const ROUNDS_VARIABLE: &str = "COX_PROMISE_ROUNDS";
const USUAL_SEEDS: usize = 12;

/// Three servers, a machine that can join, and one for clients outside the cluster.
pub fn start_site() -> Site {
    Site::start_with_spares(COX, 3, 2).unwrap()
}

/// Runs all rounds, and then fails if any has broken a promise.
fn run(site: &mut Site, rounds: impl IntoIterator<Item = Round>) {
    let mut broken = Vec::new();
    for round in rounds {
        let mut stage = Stage::set_up(site, &round).unwrap();
        for event in &round.events {
            stage.log(&format!("{event:?}"));
            events::run(&mut stage, *event).unwrap();
        }
        checks::during_the_fault(&mut stage).unwrap();
        stage.repair().unwrap();
        checks::after_the_repair(&stage);
        broken.extend(stage.tear_down().unwrap());
    }
    assert!(broken.is_empty(), "to repeat a round, set {ROUNDS_VARIABLE} to its name\n{}", broken.join("\n"));
}

/// The selection for CI. Takes a cluster from [`start_site`], and leaves it as it was.
pub fn promises_hold_in_a_short_selection(site: &mut Site) {
    run(site, [Round::of(&[Event::Silence, Event::DrainWithoutRoom, Event::BadRollout])]);
}

fn run_alone(is_selected: impl Fn(Event) -> bool) {
    run(&mut start_site(), EVENTS.into_iter().filter(|event| is_selected(*event)).map(|event| Round::of(&[event])));
}

#[test]
#[ignore = "long; needs root, 4 nodes"]
fn promises_hold_while_all_servers_run() {
    run_alone(|event| !event.stops_a_server());
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn promises_hold_when_a_server_stops() {
    run_alone(Event::stops_a_server);
}

#[test]
#[ignore = "long; needs root, 4 nodes"]
fn promises_hold_in_pairs_of_events() {
    let rounds: Vec<Round> = match std::env::var(ROUNDS_VARIABLE) {
        Ok(names) => names.split(',').map(Round::parse).collect(),
        Err(_) => (0..USUAL_SEEDS).map(Round::from_seed).collect(),
    };
    run(&mut start_site(), rounds);
}
