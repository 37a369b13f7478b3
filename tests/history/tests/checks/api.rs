//! The checker of API histories accepts what concurrency explains, and rejects each kind of stale response.

use history::api::*;

const KEY: Key = Key { kind: Kind::ConfigMap, name: 0 };

fn object(value: u8) -> Object {
    Object { uid: 7, value, replicas: 1, ..Object::default() }
}

fn event(change: Change, revision: i64, value: u8) -> Event {
    Event { change, key: KEY, stored: Stored { revision, object: object(value) } }
}

fn version(code: u16, revision: i64, value: u8) -> Option<Outcome> {
    Some(Outcome::Version { code, revision, object: Some(object(value)) })
}

fn set(value: u8) -> Update {
    Update { value: Some(value), ..Update::default() }
}

fn operation(sent_at: u64, request: Request, outcome: Option<Outcome>) -> Operation {
    let response = outcome.map(|outcome| Response { received_at: sent_at + 5, outcome });
    Operation { description: String::new(), sent_at, key: KEY, request, response }
}

/// The object is created with 0 at revision 1, and set to 1 at revision 2 between the times 10 and 15.
fn history(more: Vec<Operation>, more_events: &[Event]) -> History {
    let create = Request::Create { value: 0, has_finalizer: false, is_dry_run: false };
    let first = [operation(0, create, version(201, 1, 0)), operation(10, Request::Update(set(1)), version(200, 2, 1))];
    let events = [&[event(Change::Added, 1, 0), event(Change::Modified, 2, 1)], more_events].concat();
    let watches = vec![Watch { kind: KEY.kind, value: None, events }];
    History { operations: first.into_iter().chain(more).collect(), watches }
}

#[test]
fn a_response_from_the_old_state_is_valid_only_until_the_write_is_confirmed() {
    let old = Stored { revision: 1, object: object(0) };
    let cases = [
        (Request::Update(set(0)), version(200, 1, 0)),
        (Request::Get, version(200, 1, 0)),
        (Request::List(None), Some(Outcome::Items { revision: 1, items: vec![(0, old)] })),
        (Request::Update(Update { if_revision: Some(2), ..set(0) }), Some(Outcome::Code(409))),
        (Request::Update(Update { if_value: Some(1), ..set(0) }), Some(Outcome::Code(422))),
        (Request::Update(Update { if_revision: Some(1), is_dry_run: true, ..set(0) }), Some(Outcome::Code(200))),
        (Request::Delete(Delete { if_revision: Some(2), ..Delete::default() }), Some(Outcome::Code(409))),
    ];
    for (request, outcome) in cases {
        assert_eq!(check(&history(vec![operation(12, request, outcome.clone())], &[])), Ok(2), "{request:?}");
        let late = check(&history(vec![operation(20, request, outcome)], &[]));
        assert!(matches!(late, Err(Violation::Unexplained(_))), "{request:?}: {late:?}");
    }
}

#[test]
fn a_write_without_a_precondition_gets_no_conflict() {
    let patch = operation(12, Request::Update(set(0)), Some(Outcome::Code(409)));
    assert!(matches!(check(&history(vec![patch], &[])), Err(Violation::Unexplained(_))));
}

#[test]
fn a_request_without_a_response_writes_at_most_once() {
    let unknown = || operation(20, Request::Update(set(0)), None);
    let again = || operation(30, Request::Update(set(1)), version(200, 4, 1));
    let events = [event(Change::Modified, 3, 0), event(Change::Modified, 4, 1), event(Change::Modified, 5, 0)];
    assert_eq!(check(&history(vec![unknown()], &[])), Ok(2));
    assert_eq!(check(&history(vec![unknown(), again()], &events[..2])), Ok(4));
    assert!(matches!(check(&history(vec![unknown(), again()], &events)), Err(Violation::Unexplained(_))));
}

#[test]
fn a_confirmed_deletion_has_its_event() {
    let delete = || vec![operation(20, Request::Delete(Delete::default()), Some(Outcome::Code(200)))];
    assert_eq!(check(&history(delete(), &[event(Change::Deleted, 3, 1)])), Ok(3));
    assert!(matches!(check(&history(delete(), &[])), Err(Violation::Unexplained(_))));
    assert!(matches!(check(&history(delete(), &[event(Change::Deleted, 3, 0)])), Err(Violation::Order(_))));
}

#[test]
fn every_watch_has_its_events_once_and_in_order() {
    let with_watch = |value, events: &[Event]| {
        let mut history = history(Vec::new(), &[]);
        history.watches.push(Watch { kind: KEY.kind, value, events: events.to_vec() });
        check(&history)
    };
    let (added, modified) = (event(Change::Added, 1, 0), event(Change::Modified, 2, 1));
    assert_eq!(with_watch(None, &[added, modified]), Ok(2));
    assert_eq!(with_watch(Some(0), &[added, event(Change::Deleted, 2, 0)]), Ok(2));
    for events in [&[added][..], &[modified, added], &[added, modified, modified]] {
        assert!(matches!(with_watch(None, events), Err(Violation::Order(_))), "{events:?}");
    }
    assert!(matches!(with_watch(Some(0), &[added, modified]), Err(Violation::Order(_))));
}
