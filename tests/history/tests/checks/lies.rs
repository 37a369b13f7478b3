//! One wrong thing in a correct history: each kind must be refused, wherever it is. The table says how each lie is
//! told.

use history::{
    Answer, Content, Failure, History, KeyValue, Op, OpAnswer, Operation, Promise, Proof, Random, RangeAnswer, Refusal,
    Request, State, check,
};

use crate::reference::{Fault, Settings, history};

mod events;

use events::*;

/// Tells a lie if the history has the occasion.
type Lie = fn(&mut History, &mut State, &mut Random) -> Option<()>;

use Promise::{Compaction, Content as Wrong, Lease, Order, Session};
use Promise::{WatchAtomic, WatchContent, WatchOnce, WatchOrder, WatchProgress};

/// With the promises that it may be found to break.
const LIES: &[(&str, Lie, &[Promise])] = &[
    ("a read misses a key", misses_a_key, &[Wrong]),
    ("a read has a value that was never written", |h, _, r| in_read(h, r, |kv| kv.value = "never".into()), &[Wrong]),
    ("a read has the value before", |h, state, r| old_value(h, state, r), &[Wrong]),
    ("a version is too high", |h, _, r| in_read(h, r, |kv| kv.version += 1), &[Wrong]),
    ("a key is older than it is", |h, _, r| in_read(h, r, |kv| kv.create_revision -= 1), &[Wrong]),
    ("a key was changed earlier than it was", |h, _, r| in_read(h, r, |kv| kv.mod_revision -= 1), &[Wrong]),
    ("a key has a lease that it has not", |h, _, r| in_read(h, r, |kv| kv.lease += 1), &[Wrong]),
    ("a count is wrong", |h, _, r| in_range(h, r, |told| told.count += 1), &[Wrong]),
    ("a read is cut and does not say so", |h, _, r| in_range(h, r, |told| told.more = !told.more), &[Wrong]),
    ("a linearizable read is stale", |h, state, r| stale(h, state, r, false), &[Order, Session]),
    ("a serializable read goes back", |h, state, r| stale(h, state, r, true), &[Session]),
    ("a read names the next revision", read_ahead, &[Wrong, Order, Session]),
    (
        "a write names the revision before",
        |h, _, r| in_write(h, r, |answer| answer.revision -= 1),
        &[Wrong, Order, Session, WatchContent],
    ),
    ("a write has happened that nobody asked for", unasked_write, &[Wrong]),
    ("two writes share a revision", shared_revision, &[Wrong, Order]),
    ("a write is seen before it was asked for", seen_too_early, &[Order, Session]),
    ("a write is told another value before it", wrong_prev, &[Wrong]),
    ("a deletion counts too much", wrong_deleted, &[Wrong, Order, Session]),
    ("a transaction that wrote says that it did not", denied_write, &[Wrong]),
    ("an event is dropped", dropped_event, &[WatchContent]),
    ("an event comes twice", doubled_event, &[WatchOnce]),
    ("an event comes after a later one", late_event, &[WatchOrder, WatchProgress]),
    ("a revision comes in two pieces", split_revision, &[WatchAtomic, WatchProgress]),
    ("an event has another value", other_event_value, &[WatchContent, Wrong]),
    (
        "a deletion comes as a write",
        |h, _, r| in_event(h, r, |batch, at| batch.events[at].deleted ^= true),
        &[WatchContent, Wrong],
    ),
    ("an event has another value before it", wrong_event_prev, &[WatchContent]),
    ("progress is ahead of the events", early_progress, &[WatchProgress, Order]),
    ("an event comes before it happened", early_event, &[Order]),
    ("a watch ends for a compaction that nobody asked for", false_compaction, &[Compaction]),
    ("a read is refused for a compaction that nobody asked for", refused_read, &[Compaction]),
    ("a lease is said to be gone that was just renewed", lost_lease, &[Lease]),
    ("a lease is renewed after it was revoked", zombie_lease, &[Lease]),
];

/// Why the failure is not what it should be.
fn misjudged(result: Result<Proof, Failure>, promises: &[Promise]) -> Option<String> {
    match result {
        Ok(_) => Some("it is not found".to_owned()),
        Err(Failure::Broken(violation)) => {
            let fits = promises.contains(&violation.promise) && (1..20).contains(&violation.excerpt.len());
            (!fits).then(|| Failure::Broken(violation).to_string())
        }
        Err(undecided) => Some(undecided.to_string()),
    }
}

#[test]
#[ignore = "long"]
fn every_lie_is_found() {
    let mut misjudgements = Vec::new();
    for (name, lie, promises) in LIES {
        let mut told = 0;
        for seed in 0..16 {
            let mut settings = Settings { operations: 700, headers: seed % 2 == 0, ..Settings::default() };
            settings.mix.compactions = seed / 2 % 2;
            let mut history = history(seed, settings);
            let mut state = check(&history).unwrap().state;
            if lie(&mut history, &mut state, &mut Random::new(seed)).is_some() {
                told += 1;
                let misjudged = misjudged(check(&history), promises);
                misjudgements.extend(misjudged.map(|how| format!("{name}, seed {seed}: {how}")));
            }
        }
        assert!(told >= 4, "{name}: only {told} occasions");
    }
    assert!(misjudgements.is_empty(), "{}", misjudgements.join("\n"));
}

#[test]
fn every_fault_of_a_store_is_found() {
    // A fault breaks more than one promise: the first that is looked at is named.
    let writes = &[Wrong, Order, Session, WatchOnce, WatchOrder, WatchAtomic, WatchProgress, WatchContent];
    let faults: &[(Fault, &[Promise])] = &[
        (Fault::LostWrite, writes),
        (Fault::DoubledWrite, writes),
        (Fault::TornWrite, writes),
        (Fault::IgnoredComparison, writes),
        (Fault::RolledBack, writes),
        (Fault::EarlyEnd, &[Lease]),
        (Fault::TornEnd, &[Wrong, Lease, WatchContent]),
    ];
    let mut misjudgements = Vec::new();
    for (fault, promises) in faults {
        for seed in 0..10 {
            let mut settings = Settings { lost: 0, fault: Some(*fault), headers: seed % 2 == 0, ..Settings::default() };
            settings.mix.leases = 15;
            let misjudged = misjudged(check(&history(seed, settings)), promises);
            misjudgements.extend(misjudged.map(|how| format!("{fault:?}, seed {seed}: {how}")));
        }
    }
    assert!(misjudgements.is_empty(), "{}", misjudgements.join("\n"));
}

fn pick<T>(random: &mut Random, mut from: Vec<T>) -> Option<T> {
    (!from.is_empty()).then(|| from.swap_remove(random.below(from.len() as u64) as usize))
}

/// One of the answered operations that `fits`.
fn pick_answered(history: &History, random: &mut Random, fits: impl Fn(&Operation, &Answer) -> bool) -> Option<usize> {
    let fits = |at: &usize| {
        let operation = &history.operations[*at];
        operation
            .reply
            .as_ref()
            .and_then(|reply| reply.result.as_ref().ok())
            .is_some_and(|answer| fits(operation, answer))
    };
    pick(random, (0..history.operations.len()).filter(fits).collect())
}

fn answer(history: &mut History, at: usize) -> &mut Answer {
    history.operations[at].reply.as_mut().unwrap().result.as_mut().unwrap()
}

fn reply_at(operation: &Operation) -> u64 {
    operation.reply.as_ref().unwrap().at
}

fn in_range(history: &mut History, random: &mut Random, change: fn(&mut RangeAnswer)) -> Option<()> {
    let at = pick_answered(history, random, |_, answer| matches!(answer.content, Content::Range(_)))?;
    let Content::Range(told) = &mut answer(history, at).content else { unreachable!() };
    change(told);
    Some(())
}

fn in_read(history: &mut History, random: &mut Random, change: fn(&mut KeyValue)) -> Option<()> {
    let fits = |_: &Operation, answer: &Answer| matches!(&answer.content, Content::Range(told) if !told.kvs.is_empty());
    let at = pick_answered(history, random, fits)?;
    let Content::Range(told) = &mut answer(history, at).content else { unreachable!() };
    let which = random.below(told.kvs.len() as u64) as usize;
    change(&mut told.kvs[which]);
    Some(())
}

fn misses_a_key(history: &mut History, _: &mut State, random: &mut Random) -> Option<()> {
    let fits = |_: &Operation, answer: &Answer| matches!(&answer.content, Content::Range(told) if !told.kvs.is_empty());
    let at = pick_answered(history, random, fits)?;
    let Content::Range(told) = &mut answer(history, at).content else { unreachable!() };
    told.kvs.remove(random.below(told.kvs.len() as u64) as usize);
    told.count -= 1;
    Some(())
}

fn old_value(history: &mut History, state: &State, random: &mut Random) -> Option<()> {
    let before = |kv: &KeyValue| {
        let change = state.changes(kv.mod_revision).iter().find(|change| change.key == kv.key);
        change.and_then(|change| change.before.clone())
    };
    let fits = |operation: &Operation, answer: &Answer| match (&operation.request, &answer.content) {
        (Request::Range(range), Content::Range(told)) => {
            !range.keys_only && told.kvs.first().is_some_and(|kv| before(kv).is_some())
        }
        _ => false,
    };
    let at = pick_answered(history, random, fits)?;
    let Content::Range(told) = &mut answer(history, at).content else { unreachable!() };
    told.kvs[0] = before(&told.kvs[0]).unwrap();
    Some(())
}

/// A read gets the whole answer of a state that its member had left before.
fn stale(history: &mut History, state: &mut State, random: &mut Random, serializable: bool) -> Option<()> {
    let newest_before = |read: &Operation| {
        let before = history.operations.iter().filter(|other| other.member == read.member);
        let before = before.filter_map(|other| {
            let reply = other.reply.as_ref().filter(|reply| reply.at < read.call)?;
            Some(reply.result.as_ref().ok()?.revision)
        });
        before.max().unwrap_or(0)
    };
    let fits = |operation: &Operation, _: &Answer| match &operation.request {
        Request::Range(range) => {
            range.revision == 0 && range.serializable == serializable && newest_before(operation) > 2
        }
        _ => false,
    };
    let at = pick_answered(history, random, fits)?;
    let revision = newest_before(&history.operations[at]) - 1;
    let Request::Range(range) = history.operations[at].request.clone() else { unreachable!() };
    *answer(history, at) = Answer { revision, content: Content::Range(state.range_at(&range, revision)) };
    Some(())
}

fn read_ahead(history: &mut History, _: &mut State, random: &mut Random) -> Option<()> {
    let fits = |operation: &Operation, _: &Answer| match &operation.request {
        Request::Range(range) => range.keys.is_all() && range.revision == 0 && range.limit == 0 && !range.count_only,
        _ => false,
    };
    let at = pick_answered(history, random, fits)?;
    answer(history, at).revision += 1;
    Some(())
}

fn wrote(answer: &Answer) -> bool {
    let Content::Txn(told) = &answer.content else { return false };
    told.ops.iter().any(|op| matches!(op, OpAnswer::Put { .. }))
}

fn in_write(history: &mut History, random: &mut Random, change: fn(&mut Answer)) -> Option<()> {
    let at = pick_answered(history, random, |_, answer| wrote(answer))?;
    change(answer(history, at));
    Some(())
}

fn unasked_write(history: &mut History, _: &mut State, random: &mut Random) -> Option<()> {
    let at = pick_answered(history, random, |_, answer| wrote(answer))?;
    history.operations.remove(at);
    Some(())
}

fn shared_revision(history: &mut History, _: &mut State, random: &mut Random) -> Option<()> {
    let at = pick_answered(history, random, |_, answer| wrote(answer))?;
    let twin = Operation { client: 99, ..history.operations[at].clone() };
    history.operations.insert(at, twin);
    Some(())
}

fn seen_too_early(history: &mut History, _: &mut State, random: &mut Random) -> Option<()> {
    let at = pick_answered(history, random, |_, answer| wrote(answer))?;
    let revision = answer(history, at).revision;
    let later = pick_answered(history, random, |_, answer| answer.revision > revision)?;
    let time = reply_at(&history.operations[later]).max(reply_at(&history.operations[at]));
    let operation = &mut history.operations[at];
    operation.call = time + 1;
    operation.reply.as_mut().unwrap().at = time + 2;
    Some(())
}

fn wrong_prev(history: &mut History, _: &mut State, random: &mut Random) -> Option<()> {
    let has_prev = |op: &OpAnswer| matches!(op, OpAnswer::Put { prev: Some(_) });
    let fits =
        |_: &Operation, answer: &Answer| matches!(&answer.content, Content::Txn(told) if told.ops.iter().any(has_prev));
    let at = pick_answered(history, random, fits)?;
    let Content::Txn(told) = &mut answer(history, at).content else { unreachable!() };
    for op in &mut told.ops {
        if let OpAnswer::Put { prev } = op {
            *prev = None;
        }
    }
    Some(())
}

fn wrong_deleted(history: &mut History, _: &mut State, random: &mut Random) -> Option<()> {
    let deletes = |told: &history::TxnAnswer| matches!(told.ops.first(), Some(OpAnswer::Delete { .. }));
    let fits = |_: &Operation, answer: &Answer| matches!(&answer.content, Content::Txn(told) if deletes(told));
    let at = pick_answered(history, random, fits)?;
    let Content::Txn(told) = &mut answer(history, at).content else { unreachable!() };
    let Some(OpAnswer::Delete { deleted, .. }) = told.ops.first_mut() else { unreachable!() };
    *deleted += 1;
    Some(())
}

/// The answer is what the other branch would have read just before.
fn denied_write(history: &mut History, state: &mut State, random: &mut Random) -> Option<()> {
    let fits = |operation: &Operation, answer: &Answer| match (&operation.request, &answer.content) {
        (Request::Txn(txn), Content::Txn(told)) => {
            told.succeeded && wrote(answer) && matches!(txn.failure[..], [Op::Range(ref range)] if range.revision == 0)
        }
        _ => false,
    };
    let at = pick_answered(history, random, fits)?;
    let Request::Txn(txn) = history.operations[at].request.clone() else { unreachable!() };
    let [Op::Range(range)] = &txn.failure[..] else { unreachable!() };
    let revision = answer(history, at).revision - 1;
    let ops = vec![OpAnswer::Range(state.range_at(range, revision))];
    *answer(history, at) = Answer { revision, content: Content::Txn(history::TxnAnswer { succeeded: false, ops }) };
    Some(())
}

fn has_compactions(history: &History) -> bool {
    history.operations.iter().any(|operation| matches!(operation.request, Request::Compact { .. }))
}

fn false_compaction(history: &mut History, _: &mut State, random: &mut Random) -> Option<()> {
    if has_compactions(history) {
        return None;
    }
    let watch = random.below(history.watches.len() as u64) as usize;
    let watch = &mut history.watches[watch];
    watch.compacted = Some((watch.opened.max(watch.batches.last().map_or(0, |batch| batch.at)) + 1, 400));
    Some(())
}

fn refused_read(history: &mut History, _: &mut State, random: &mut Random) -> Option<()> {
    if has_compactions(history) {
        return None;
    }
    let fits =
        |operation: &Operation, _: &Answer| matches!(&operation.request, Request::Range(range) if range.revision != 0);
    let at = pick_answered(history, random, fits)?;
    history.operations[at].reply.as_mut().unwrap().result = Err(Refusal::Compacted);
    Some(())
}

/// Grants and renewals that were answered, with the lease and the seconds it got.
fn renewed(operation: &Operation) -> Option<(i64, i64)> {
    let Ok(Answer { content: Content::Ttl(ttl), .. }) = &operation.reply.as_ref()?.result else { return None };
    match operation.request {
        Request::Grant { lease, .. } | Request::KeepAlive { lease } => Some((lease, *ttl)),
        _ => None,
    }
}

fn lost_lease(history: &mut History, _: &mut State, random: &mut Random) -> Option<()> {
    let operations = &history.operations;
    let revokes = |lease| operations.iter().any(|other| other.request == Request::Revoke { lease });
    let fits = |operation: &Operation, _: &Answer| {
        let Request::KeepAlive { lease } = operation.request else { return false };
        let before = |other: &Operation| {
            let renewed = renewed(other).filter(|(id, _)| *id == lease && reply_at(other) < operation.call);
            renewed.is_some_and(|(_, ttl)| other.call + ttl as u64 * 1_000_000 > reply_at(operation))
        };
        !revokes(lease) && operations.iter().any(before)
    };
    let at = pick_answered(history, random, fits)?;
    history.operations[at].reply.as_mut().unwrap().result = Err(Refusal::LeaseNotFound);
    Some(())
}

fn zombie_lease(history: &mut History, _: &mut State, random: &mut Random) -> Option<()> {
    let revoked = pick_answered(history, random, |operation, _| matches!(operation.request, Request::Revoke { .. }))?;
    let operation = &history.operations[revoked];
    let Request::Revoke { lease } = operation.request else { unreachable!() };
    let call = reply_at(operation) + 1;
    let result = Ok(Answer { revision: 0, content: Content::Ttl(5) });
    let reply = Some(history::Reply { at: call + 1, result });
    let request = Request::KeepAlive { lease };
    history.operations.push(Operation { client: 99, member: 0, call, request, reply });
    Some(())
}
