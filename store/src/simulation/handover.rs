//! Membership changes that reach a leader while it hands over.

use super::script::Script;
use crate::core::membership::Change;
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
