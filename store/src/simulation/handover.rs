//! Membership changes that reach a leader while it hands over.

use super::script::Script;
use crate::core::membership::{Change, MemberError};
use crate::engine::Input;
use crate::kv::Error;

/// The caller repeats the removal of a leader until the next leader takes it. One of these requests arrives in the
/// same turn as the successor's vote request.
#[test]
fn a_change_that_a_former_leader_never_proposed_can_be_retried() {
    let mut script = Script::new(3);
    let leader = script.leader();
    script.until("the leader has applied its first entry", |script| script.state(leader).applied_index > 0);
    let mut requests = Vec::new();
    for _ in 0..50 {
        requests.push(script.ask(leader, |_| Input::ChangeMembers(Change::Remove { id: leader })));
        script.step();
    }
    assert_ne!(script.leader(), leader);
    for request in requests {
        let response = script.answer(request);
        assert!(matches!(response, Err(Error::NoLeader)), "{response:?}");
    }
}

#[test]
fn a_new_leader_waits_for_the_other_follower_before_it_refuses_a_removal() {
    let mut script = Script::new(3);
    let pass_three_seconds = |script: &mut Script| (0..150).for_each(|_| script.step());
    let former = script.leader();
    let (successor, slow) = (former % 3 + 1, (former + 1) % 3 + 1);
    let remove_former = |script: &mut Script| {
        let request = script.ask(successor, |_| Input::ChangeMembers(Change::Remove { id: former }));
        script.answer(request).map(drop)
    };
    pass_three_seconds(&mut script);
    script.away.insert(slow);
    script.ask(former, |_| Input::TransferLeader(successor));
    (0..20).for_each(|_| script.step());
    assert_eq!(script.leader(), successor);
    let early = remove_former(&mut script);
    assert!(matches!(early, Err(Error::NoLeader)), "{early:?}");

    pass_three_seconds(&mut script);
    let late = remove_former(&mut script);
    assert!(matches!(late, Err(Error::Member(MemberError::NotEnoughStarted))), "{late:?}");
    script.away.clear();
    pass_three_seconds(&mut script);
    remove_former(&mut script).unwrap();
}
