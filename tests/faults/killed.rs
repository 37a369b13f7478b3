//! `kill -9` of the leader, again and again. (One member alone, ours and etcd's: `store/etcd/tests/histories.rs`.)

use std::time::Duration;

use history::{Keys, Leases};
use recorder::{Load, Recorder, prove};

use crate::members::Members;

const KILLS: usize = 3;
const LIFE: Duration = Duration::from_secs(1);
/// Requests that are answered at least before and after each.
const ANSWERS: u64 = 150;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs procps"]
async fn three_members_lose_nothing_with_their_leader() {
    let dir = tempfile::tempdir().unwrap();
    let mut members = Members::three(dir.path());
    let recorder = Recorder::start(3, &members.config(), Load::heavy(Leases::Early)).await;
    for _ in 0..KILLS {
        recorder.work(LIFE, ANSWERS).await;
        let leader = members.leader();
        members.kill(leader);
        recorder.work(LIFE, ANSWERS).await;
        recorder.restarts(leader);
        members.run(leader);
        recorder.ready(leader).await;
        recorder.watch(Keys::one("k01"), 0).await;
    }
    recorder.work(LIFE, ANSWERS).await;
    assert!(prove(&recorder.end().await).unanswered > 0);
}
