//! Deployments that stay up through drains and power cuts, and that scale with their traffic, down to zero.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod autoscaling;
mod cycles;
mod drains;
mod moves;
mod promises;
mod scale_down;
mod sleep;
mod support;

use testkit::scaling::Site;

const COX: &str = env!("CARGO_BIN_EXE_cox");

#[test]
#[ignore = "needs root, 1 node"]
fn apps_sleep_wake_and_scale_on_one_node() {
    let site = &Site::start(COX, 1).unwrap();
    // These judge the whole cluster, or depend on how soon its proxy follows a deletion, so they run alone.
    sleep::a_sleeping_app_is_healthy(site);
    scale_down::no_connection_is_refused(site);

    let steps: [fn(&Site); 7] = [
        sleep::requests_wake_an_app_that_listens_late,
        sleep::a_failed_login_wakes_nothing,
        sleep::a_connection_from_a_node_wakes_an_app,
        sleep::a_connection_from_a_pod_keeps_an_app_awake,
        sleep::a_stream_keeps_an_app_awake,
        sleep::an_app_that_the_user_scaled_to_zero_stays_there,
        autoscaling::the_request_rate_scales_an_app_up,
    ];
    // They mostly wait, and each has apps of its own.
    std::thread::scope(|scope| {
        for step in steps {
            scope.spawn(move || step(site));
        }
    });
}

#[test]
#[ignore = "needs root, 3 nodes"]
fn apps_stay_up_and_spread_on_three_servers() {
    let mut site = promises::start_site();
    promises::promises_hold_in_a_short_selection(&mut site);
    scale_down::replicas_stay_spread(&site);
    moves::a_drain_starts_the_replacement_first(&site);
    autoscaling::requests_are_summed_and_a_silent_node_prevents_a_scale_down(&site);
    moves::pods_leave_a_dead_node_and_spread_when_it_returns(&mut site);
}
