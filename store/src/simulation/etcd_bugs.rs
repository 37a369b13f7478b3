//! Bugs that etcd had, each by the number of its issue: what went wrong there is done to our members. Where the cause
//! cannot exist here, the promise that it broke is asked for all the same. docs/internals/store-testing.md lists them.

use raft::eraftpb::ConfState;

use super::script::{Script, delete, find, get, put, revisions, told, txn};
use crate::command::{self, Command};
use crate::core::apply::Applied;
use crate::core::auth::{self, Access, Caller, Permission};
use crate::core::cluster::Member;
use crate::core::membership::Change;
use crate::engine::Input;
use crate::kv::{Error, WatchRequest};

/// Disk operations at each of which the power is cut once: more than a save and the turns around it have.
const CUTS: u64 = 24;

/// Members had different revisions after one had crashed under load: how far it had applied and what that had made
/// were not saved together.
#[test]
fn issue_13766_a_crash_under_load_leaves_members_equal() {
    for cut in 0..CUTS {
        let mut script = Script::new(3);
        let victim = script.leader() % 3 + 1;
        for round in 0..8 {
            let leader = script.leader();
            script.run(leader, &txn(vec![put("a", &format!("{round}")), put(&format!("b{round}"), "1")])).unwrap();
            if round == 2 {
                script.disk(victim).cut_power_after(cut);
            }
            if round % 2 == 0 && script.state(victim).applied_index > 0 {
                script.save(victim);
            }
        }
        script.cut_power(victim, cut);
        script.start(victim);
        script.agree();
    }
}

/// The only member of a cluster acknowledged writes that were not on its disk yet.
#[test]
fn issue_14370_what_a_lone_member_acknowledged_survives_a_power_cut() {
    let mut acknowledged = 0;
    for cut in 0..CUTS {
        let mut script = Script::new(1);
        script.disk(1).cut_power_after(cut);
        let keys = ["a", "b", "c", "d", "e", "f"];
        let asked = keys.map(|key| {
            let write = txn(vec![put(key, "1")]);
            let request = script.ask(1, |request| Input::Propose(command::encode(request, &write)));
            script.step();
            (key, script.is_acknowledged(request))
        });
        script.cut_power(1, cut);
        script.start(1);
        for (key, _) in asked.iter().filter(|(_, is_acknowledged)| *is_acknowledged) {
            assert!(find(&script.state(1), key).is_some(), "{key} is lost, cut at {cut}");
            acknowledged += 1;
        }
    }
    assert!(acknowledged > 20, "the power went too early: {acknowledged}");
}

/// A member that began with a snapshot did not know who may do what, refused what others had applied, and went on.
#[test]
fn issue_14571_users_come_with_a_snapshot() {
    let mut script = Script::new(1);
    let name = || "ann".to_owned();
    let range = Permission { access: Access::ReadWrite, key: "a".into(), end: "\0".into() };
    for change in [
        auth::Change::AddUser { name: "root".into(), password: Some("hash".into()) },
        auth::Change::GrantRole { user: "root".into(), role: "root".into() },
        auth::Change::AddUser { name: name(), password: Some("hash".into()) },
        auth::Change::AddRole { name: "writer".into() },
        auth::Change::Grant { role: "writer".into(), permission: range },
        auth::Change::GrantRole { user: name(), role: "writer".into() },
        auth::Change::Enable,
    ] {
        script.run(1, &Command::Auth(Box::new(change))).unwrap();
    }
    script.save(1);
    script.kill(1);
    script.start(1);
    let newcomer = Member { id: 2, peer_urls: vec!["https://2:2380".into()], ..Member::default() };
    script.ask(1, |_| Input::ChangeMembers(Change::Add { member: newcomer, learner: true }));
    script.until("it is a member", |script| script.state(1).cluster.has_role(2));
    script.add(2, ConfState::default());
    let revision = script.state(1).auth.revision;
    let ann = Caller::User { name: name(), revision };
    assert!(matches!(script.run_for(&ann, 1, &txn(vec![put("a", "1")])), Ok(Applied::Txn(_))));
    assert!(matches!(script.run_for(&ann, 1, &txn(vec![put("B", "1")])), Err(Error::Auth(_))));
    script.agree();
    assert!(find(&script.state(2), "a").is_some() && script.state(2).auth.enabled);
}

/// A crash while a member was defragmented let it apply entries again that it had applied.
#[test]
fn issue_14685_a_crash_while_a_member_is_defragmented_repeats_nothing() {
    let mut saved = 0;
    for cut in 0..CUTS {
        let mut script = Script::new(3);
        let victim = script.leader() % 3 + 1;
        for round in 0..3 {
            let leader = script.leader();
            (0..4).for_each(|_| drop(script.run(leader, &txn(vec![put("a", "1")])).unwrap()));
            script.until("it has them", |script| script.state(victim).mvcc.revision() == 5 + 4 * round);
            if round == 2 {
                script.disk(victim).cut_power_after(cut);
            }
            saved += u64::from(script.save(victim));
            script.step();
        }
        script.cut_power(victim, cut);
        script.start(victim);
        script.agree();
        assert_eq!(find(&script.state(victim), "a").unwrap().version, 12, "cut at {cut}");
    }
    assert!(saved > 2 * CUTS, "no save was whole at last");
}

/// A write seemed lost, or done twice, when a process crashed: it had been sent again without anybody knowing whether
/// it had happened.
#[test]
fn issue_14890_a_write_that_outlives_its_leader_happens_once() {
    for delay in 0..8 {
        let mut script = Script::new(3);
        let leader = script.leader();
        let asked = leader % 3 + 1;
        let write = txn(vec![put("a", "1")]);
        let request = script.ask(asked, |request| Input::Propose(command::encode(request, &write)));
        (0..delay).for_each(|_| script.step());
        script.kill(leader);
        script.answer(request).unwrap();
        script.start(leader);
        script.agree();
        assert_eq!(find(&script.state(leader), "a").unwrap().version, 1, "the leader died after {delay} steps");
    }
}

/// A progress notification named a revision whose events were still to come.
#[test]
fn issue_15220_progress_comes_after_the_events() {
    let mut script = Script::new(1);
    let many = |from: i32| txn((from..from + 100).map(|key| put(&format!("{key}"), "1")).collect());
    (0..30).for_each(|_| drop(script.run(1, &many(0)).unwrap()));
    let all = bytes::Bytes::from_static(b"\0");
    let request = WatchRequest { start: all.clone(), end: all, start_revision: 2, ..WatchRequest::default() };
    let mut watch = script.watch_as(1, WatchRequest { progress_notify: true, ..request });
    let mut seen = 1;
    for round in 0..5 {
        for batch in told(&mut watch) {
            let batch = batch.unwrap();
            let last = batch.events.last().map_or(seen, |event| event.kv.mod_revision);
            assert_eq!(batch.revision, last, "what was told goes as far as it says");
            seen = last;
        }
        assert_eq!(seen, 31 + round);
        script.run(1, &many(0)).unwrap();
    }
}

/// The watches of a member that got the leader's snapshot began again with what they had told.
#[test]
fn issue_15271_a_watch_goes_on_where_it_was_when_a_snapshot_arrives() {
    let mut script = Script::new(3);
    let mut leader = script.leader();
    let behind = leader % 3 + 1;
    (0..5).for_each(|_| drop(script.run(leader, &txn(vec![put("a", "1")])).unwrap()));
    script.agree();
    let mut watch = script.watch(behind, 2);
    let mut seen = revisions(&told(&mut watch));
    script.away.insert(behind);
    // Who starts with snapshots has no older entries for others.
    for _ in 0..2 {
        leader = script.leader();
        (0..10).for_each(|_| drop(script.run(leader, &txn(vec![put("a", "1")])).unwrap()));
        for id in (1..=3).filter(|id| *id != behind) {
            let revision = script.state(leader).mvcc.revision();
            script.until("it has them", |script| script.state(id).mvcc.revision() == revision);
            script.save(id);
            script.step();
        }
    }
    for id in (1..=3).filter(|id| *id != behind) {
        script.kill(id);
        script.start(id);
    }
    script.away.clear();
    script.agree();
    seen.extend(revisions(&told(&mut watch)));
    assert_eq!(seen, (2..=script.state(behind).mvcc.revision()).collect::<Vec<_>>());
}

/// A watch was told an event twice when it came between a transaction and the store's buffer.
#[test]
fn issue_17247_each_event_comes_once_whenever_a_watch_begins() {
    let mut script = Script::new(1);
    let mut watches = Vec::new();
    for round in 0..20 {
        for start in [0, 2, round + 1, round + 2] {
            watches.push((if start == 0 { round + 2 } else { start.max(2) }, script.watch(1, start), Vec::new()));
        }
        script.run(1, &txn(vec![put("a", "1"), get("a", 0), put("b", "1"), delete("b0")])).unwrap();
        watches.iter_mut().for_each(|(_, watch, seen)| seen.extend(revisions(&told(watch))));
    }
    for (start, _, seen) in watches {
        assert_eq!(seen, (start..=21).flat_map(|revision| [revision, revision]).collect::<Vec<_>>());
    }
}

/// A slow watch went on behind a compaction, without the events in between and without a word.
#[test]
fn issue_17529_a_slow_watch_misses_nothing_or_ends() {
    let mut script = Script::new(1);
    script.run(1, &txn(vec![put("a", "1")])).unwrap();
    let (mut slow, mut quick) = (script.watch(1, 2), script.watch(1, 2));
    (0..40).for_each(|_| drop(script.run(1, &txn(vec![put("a", "1")])).unwrap()));
    assert_eq!(revisions(&told(&mut quick)), (2..=42).collect::<Vec<_>>());
    script.run(1, &Command::Compact { revision: 30 }).unwrap();
    script.run(1, &txn(vec![put("a", "1")])).unwrap();
    assert!(matches!(told(&mut slow)[..], [Err(Error::Compacted { compact_revision: 30 })]));
    assert_eq!(revisions(&told(&mut quick)), [43]);
}

/// After a crash while a deletion that was the newest revision was compacted, the store counted from an earlier one.
#[test]
fn issue_17780_revisions_go_on_after_the_newest_was_compacted() {
    for cut in 0..CUTS {
        let mut script = Script::new(1);
        script.run(1, &txn(vec![put("a", "1")])).unwrap();
        script.run(1, &txn(vec![delete("a")])).unwrap();
        script.save(1);
        script.run(1, &Command::Compact { revision: 3 }).unwrap();
        script.disk(1).cut_power_after(cut);
        script.save(1);
        script.step();
        script.cut_power(1, cut);
        script.start(1);
        let Applied::Txn(written) = script.run(1, &txn(vec![put("b", "1")])).unwrap() else { unreachable!() };
        assert_eq!(written.revision, 4, "cut at {cut}");
    }
}

/// A deletion at the compacted revision was gone for a watch that began there (also issue 19179, where another deletion
/// stood before it).
#[test]
fn issue_18089_a_deletion_at_the_compacted_revision_is_told() {
    let mut script = Script::new(1);
    script.run(1, &txn(vec![put("a", "1"), put("b", "1")])).unwrap();
    script.run(1, &txn(vec![delete("a")])).unwrap();
    script.run(1, &txn(vec![delete("b")])).unwrap();
    script.run(1, &Command::Compact { revision: 4 }).unwrap();
    for is_restarted in [false, true] {
        if is_restarted {
            script.save(1);
            script.kill(1);
            script.start(1);
        }
        script.until("it is compacted", |script| !script.state(1).mvcc.needs_purge());
        let told_from = |start| told(&mut script.watch(1, start));
        assert_eq!(revisions(&told_from(4)), [4], "after a restart: {is_restarted}");
        assert!(matches!(told_from(3)[..], [Err(Error::Compacted { compact_revision: 4 })]));
    }
}

/// A transaction that reads a compacted revision failed on the member that was asked, and was done by the others.
#[test]
fn issue_18667_a_transaction_that_reads_what_is_compacted_fails_everywhere() {
    let mut script = Script::new(3);
    let leader = script.leader();
    (0..5).for_each(|_| drop(script.run(leader, &txn(vec![put("a", "1")])).unwrap()));
    script.run(leader, &Command::Compact { revision: 5 }).unwrap();
    for id in 1..=3 {
        let refused = script.run(id, &txn(vec![put("b", "1"), get("a", 3)]));
        assert!(matches!(refused, Err(Error::Compacted { compact_revision: 5 })));
    }
    script.agree();
    assert!((1..=3).all(|id| script.state(id).mvcc.revision() == 6));
}

/// A watch from a later revision on was told of progress before it, or of a revision that had not been.
#[test]
fn issue_20221_a_watch_of_the_future_hears_of_nothing_before() {
    let mut script = Script::new(1);
    let all = bytes::Bytes::from_static(b"\0");
    let request = WatchRequest { start: all.clone(), end: all, start_revision: 5, ..WatchRequest::default() };
    let mut watch = script.watch_as(1, WatchRequest { progress_notify: true, ..request });
    for revision in 2..5 {
        assert!(told(&mut watch).is_empty(), "before revision {revision}");
        script.run(1, &txn(vec![put("a", "1")])).unwrap();
    }
    script.run(1, &txn(vec![put("a", "1")])).unwrap();
    assert_eq!(revisions(&told(&mut watch)), [5]);
}
