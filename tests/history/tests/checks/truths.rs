//! Correct histories pass, whatever was lost on the way.

use history::{History, Mix, Operation, Random, Request, Txn, check};

use crate::reference::{Settings, history};

#[test]
fn what_a_store_that_keeps_its_promises_does_is_accepted() {
    let (mut happened, mut unanswered, mut compacted) = (0, 0, 0);
    for seed in 0..120 {
        let recorded = seed % 3 != 0;
        let lost = if recorded { 12 } else { 40 };
        let settings =
            Settings { recorded, lost, headers: seed % 2 == 0, watches: seed as usize % 5, ..Settings::default() };
        let history = history(seed, settings);
        let proof = check(&history).unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
        happened += proof.happened;
        unanswered += proof.unanswered;
        compacted += history.watches.iter().filter(|watch| watch.compacted.is_some()).count();
    }
    assert!(happened > 1000 && unanswered > happened + 1000, "{happened} of {unanswered} happened");
    assert!(compacted > 20, "only {compacted} watches met a compaction");
}

#[test]
#[ignore = "long"]
fn long_histories_take_little_more_than_reading_them() {
    let mix = Mix { reads: 50, writes: 48, leases: 1, compactions: 1 };
    let settings = Settings { clients: 50, operations: 100_000, lost: 500, keys: 30, mix, ..Settings::default() };
    let history = history(7, settings);
    let proof = check(&history).unwrap_or_else(|failure| panic!("{failure}"));
    assert!(proof.steps < 10 * history.operations.len() as u64, "{} steps", proof.steps);
    assert!(proof.happened > 30, "only {} unanswered writes happened", proof.happened);
    assert!(proof.state.revision() > 20_000);
}

/// Then only answers tell what unanswered writes did.
#[test]
fn no_watch_is_needed() {
    let mut happened = 0;
    for seed in 0..40 {
        let history = history(seed, Settings { recorded: false, watches: 0, lost: 10, ..Settings::default() });
        happened += check(&history).unwrap_or_else(|failure| panic!("seed {seed}: {failure}")).happened;
    }
    assert!(happened > 1000, "only {happened} unanswered writes happened");
}

/// What could as well have been so: nothing of it is a lie.
fn blur(history: &mut History, random: &mut Random) {
    let last = history.operations.iter().map(|operation| operation.call).max().unwrap();
    for at in 0..30 {
        let txn =
            if at % 3 == 0 { Txn::delete(history::Keys::one("k01")) } else { Txn::put("k01", format!("never {at}")) };
        let (call, request) = (1_000_000 + random.below(last - 1_000_000), Request::Txn(txn));
        history.operations.push(Operation { client: 200 + at, member: 0, call, request, reply: None });
    }
    for operation in &mut history.operations {
        operation.call -= random.below(50_000);
        match &mut operation.reply {
            Some(_) if random.one_in(30) => operation.reply = None,
            Some(reply) => reply.at += random.below(50_000),
            None => {}
        }
        if let Request::Range(range) = &mut operation.request {
            range.serializable |= random.one_in(3);
        }
    }
    history.operations.retain(|operation| !matches!(operation.request, Request::Range(_)) || !random.one_in(5));
    for watch in &mut history.watches {
        if watch.compacted.is_none() && random.one_in(3) {
            watch.batches.truncate(random.below(watch.batches.len() as u64 + 1) as usize);
        }
        let mut batches: Vec<history::Batch> = Vec::new();
        for batch in watch.batches.drain(..) {
            match batches.last_mut() {
                Some(last) if random.one_in(4) => {
                    last.at = batch.at;
                    last.events.extend(batch.events);
                    last.progress = batch.progress;
                }
                _ => batches.push(batch),
            }
        }
        watch.batches = batches;
    }
}

#[test]
fn what_stays_possible_is_accepted() {
    for seed in 0..60 {
        let mut history = history(seed, Settings { lost: 30, headers: seed % 2 == 0, ..Settings::default() });
        blur(&mut history, &mut Random::new(seed));
        check(&history).unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
    }
}
