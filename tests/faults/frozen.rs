//! A leader that stands still while another one is elected, and then goes on where it was.

use std::time::Duration;

use history::{Keys, Leases, Range, Request, Txn};
use recorder::{Load, Recorder, prove};

use crate::members::Members;

const ROUNDS: usize = 3;
const ANSWERS: u64 = 100;
/// Longer than the others wait for a sign of life.
const FREEZE: Duration = Duration::from_millis(2500);
/// Requests that wait in a frozen member's connections, and are the first thing that it sees when it goes on.
const WAITING: usize = 16;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs procps"]
async fn a_frozen_leader_tells_nothing_old_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let members = Members::three(dir.path());
    let recorder = Recorder::start(4, &members.config(), Load::heavy(Leases::Early)).await;
    let mut waiting = Vec::new();
    for round in 0..ROUNDS {
        recorder.work(Duration::from_millis(500), ANSWERS).await;
        let leader = members.leader();
        members.freeze(leader);
        for number in 0..WAITING {
            let request = match number % 4 {
                0 => Request::Txn(Txn::put("k00", format!("frozen {round}.{number}"))),
                _ => Request::Range(Range { keys: Keys::all(), ..Range::default() }),
            };
            let recorder = recorder.clone();
            waiting.push(tokio::spawn(async move { recorder.ask(leader, request).await }));
        }
        recorder.work(FREEZE, ANSWERS).await;
        assert_ne!(members.leader(), leader, "nobody took over");
        members.thaw(leader);
        recorder.ready(leader).await;
    }
    recorder.work(Duration::from_millis(500), ANSWERS).await;
    futures::future::join_all(waiting).await.into_iter().for_each(|asked| drop(asked.unwrap()));
    prove(&recorder.end().await);
}
