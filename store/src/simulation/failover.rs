//! How long clients wait when disks are slow, stalled or full, and when the leader is lost. Times are in milliseconds.

use super::script::{Script, put, txn};
use super::seeds;
use crate::command::{self, Command};
use crate::engine::{Input, Output};
use crate::kv::Error;

/// Three members without a leader yet. Their election timeouts depend on the seed.
fn start(seed: u64, sync_times: [u64; 3]) -> Script {
    let mut script = Script::new(3);
    script.now = seed;
    for (id, time) in (1..).zip(sync_times) {
        script.kill(id);
        script.start(id);
        script.set_sync_time(id, time);
    }
    script
}

/// A working cluster, and its members with the leader first.
fn healthy(seed: u64) -> (Script, [u64; 3]) {
    let mut script = start(seed, [0; 3]);
    let leader = script.leader();
    write_and_read(&mut script, leader);
    (script, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
}

/// Sends both at once, and returns the time until both have succeeded.
#[track_caller]
fn write_and_read(script: &mut Script, id: u64) -> u64 {
    let start = script.now;
    let write = script.ask(id, |request| Input::Propose(command::encode(request, &txn(vec![put("k", "v")]))));
    let read = script.ask(id, |_| Input::Read);
    script.answer(write).unwrap();
    script.answer(read).unwrap();
    script.now - start
}

/// The longest wait of a client that keeps writing and reading for a time.
#[track_caller]
fn longest_wait(script: &mut Script, id: u64, time: u64) -> u64 {
    let (end, mut longest) = (script.now + time, 0);
    while script.now < end {
        longest = longest.max(write_and_read(script, id));
    }
    longest
}

#[test]
fn members_with_slow_disks_elect_and_keep_a_leader() {
    for (seed, slow) in seeds(4).flat_map(|seed| [(seed, 1500), (seed, 3000)]) {
        for times in [[slow, 0, 0], [slow, slow, 0], [slow; 3]] {
            for down in [None, Some(3)] {
                let mut script = start(seed, times);
                script.away.extend(down);
                script.until("a first entry", |script| script.state(1).applied_index > 0);
                let leader = script.engine(1).leader();
                let wait = longest_wait(&mut script, 1, 10_000).max(longest_wait(&mut script, 2, 5000));
                assert!(wait <= 2 * slow + 200, "seed {seed}, {times:?}, {down:?}: {wait}");
                assert_eq!(script.engine(1).leader(), leader, "seed {seed}, {times:?}, {down:?}");
            }
        }
    }
}

/// The leader has dropped its first entry by then, so the member starts with a snapshot.
#[test]
fn a_member_that_missed_the_first_entry_does_not_fail_its_first_write() {
    for seed in seeds(4) {
        let mut script = start(seed, [0; 3]);
        script.away.insert(3);
        write_and_read(&mut script, 1);
        script.away.clear();
        let wait = write_and_read(&mut script, 3);
        assert!(wait < 500, "seed {seed}: {wait}");
    }
}

#[test]
fn a_leader_with_a_slow_or_stalled_disk_hands_over() {
    for time in [1500, u64::MAX] {
        let (mut script, [leader, follower, _]) = healthy(0);
        script.set_sync_time(leader, time);
        assert!(longest_wait(&mut script, follower, 2000) < 500);
        assert_ne!(script.leader(), leader);
        assert!(longest_wait(&mut script, follower, 20_000) < 500);
        // A server closes its clients' watches when its store has no leader.
        assert_eq!(script.engine(leader).leader().0 == 0, time == u64::MAX);
        script.set_sync_time(leader, 0);
        script.agree();
    }
}

#[test]
fn a_leader_with_a_full_disk_hands_over() {
    let (mut script, [leader, follower, _]) = healthy(0);
    script.disk(leader).set_full(true);
    for _ in 0..40 {
        let start = script.now;
        script.run(follower, &txn(vec![put("k", &"v".repeat(5000))])).unwrap();
        assert!(script.now - start < 2000);
    }
    assert_ne!(script.leader(), leader);
    script.disk(leader).set_full(false);
    script.agree();
    assert!(!script.engine(leader).is_full());
}

#[test]
fn requests_in_flight_survive_partitions_in_either_direction() {
    for seed in seeds(8) {
        // Member 0 leads, and the client uses member 1.
        let cases: [(&[(usize, usize)], u64); 5] = [
            (&[(0, 1), (0, 2), (1, 0), (2, 0)], 2500),
            (&[(0, 1), (0, 2)], 2500),
            (&[(1, 0), (2, 0)], 3000),
            (&[(2, 0), (2, 1)], 200),
            (&[(0, 2), (1, 2)], 200),
        ];
        for (links, limit) in cases {
            let (mut script, ids) = healthy(seed);
            script.cut.extend(links.iter().map(|(from, to)| (ids[*from], ids[*to])));
            let wait = longest_wait(&mut script, ids[1], 4000);
            assert!(wait <= limit, "seed {seed}, {links:?}: {wait}");
        }
    }
}

#[test]
fn a_lost_pre_vote_does_not_cost_another_election_timeout() {
    let (mut script, [leader, first, second]) = healthy(0);
    script.away.extend([leader, second]);
    script.until("both campaign", |script| [first, second].iter().all(|id| script.engine(*id).leader().0 == 0));
    script.step();
    script.away.remove(&second);
    let wait = write_and_read(&mut script, first);
    assert!(wait < 600, "{wait}");
}

#[test]
fn a_leader_that_syncs_last_knows_the_leases_that_a_follower_acknowledged() {
    let (mut script, [leader, follower, _]) = healthy(0);
    script.set_sync_time(leader, 400);
    let mut renew_after = |command| {
        script.run(follower, &command).unwrap();
        let renewal = script.ask(leader, |_| Input::KeepAlive(7));
        script.answer(renewal)
    };
    assert!(matches!(renew_after(Command::LeaseGrant { id: 7, ttl: 60 }), Ok(Output::Ttl(60))));
    assert!(matches!(renew_after(Command::LeaseRevoke { id: 7 }), Err(Error::LeaseNotFound)));
}
