//! Disks that are full, and disks that fail.

use std::time::Duration;

use history::{Keys, Leases, Range, Refusal, Request, Txn};
use recorder::{Load, Recorder, prove};
use testkit::disk::SmallDisk;
use testkit::wait_for;

use crate::members::Members;
use crate::service::{PATIENCE, cox_store};

const LIFE: Duration = Duration::from_millis(500);
const ANSWERS: u64 = 100;
const WELL: &str = r#"{"health":"true","reason":""}"#;

fn large(number: usize) -> Request {
    Request::Txn(Txn::put("large", format!("{number}{}", "x".repeat(1 << 20))))
}

/// Waits until a page of the member has this text.
fn says(member: &Members, path: &str, text: &str) {
    wait_for(text, PATIENCE, || Ok(member.page(0, path).contains(text).then_some(()))).unwrap();
}

/// Twice: the second time the process ends while there is no room.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, e2fsprogs, procps"]
async fn a_full_disk_refuses_says_so_and_goes_on_with_room() {
    let disk = SmallDisk::new(96).unwrap();
    let mut member = Members::one(&disk.path(), cox_store);
    let recorder = Recorder::start(8, &member.config(), Load::heavy(Leases::Early)).await;
    for round in 0..2 {
        recorder.work(LIFE, ANSWERS).await;
        disk.fill().unwrap();
        // The log's room is made ahead: what fits is still taken.
        let mut refused = false;
        for number in 0..64 {
            refused |= recorder.ask(0, large(round * 100 + number)).await == Some(Err(Refusal::Other));
            if refused {
                break;
            }
        }
        assert!(refused, "64 MB fit on a full disk");
        says(&member, "/health", r#"{"health":"false","reason":"ALARM NOSPACE"}"#);
        let read = Request::Range(Range { keys: Keys::all(), ..Range::default() });
        assert!(matches!(recorder.ask(0, read).await, Some(Ok(_))));
        if round == 1 {
            member.kill(0);
            recorder.restarts(0);
            member.run(0);
            recorder.ready(0).await;
        }
        disk.make_room().unwrap();
        let well = wait_for("the store to be well", PATIENCE, || Ok((member.page(0, "/health") == WELL).then_some(())));
        well.unwrap();
    }
    recorder.work(LIFE, ANSWERS).await;
    prove(&recorder.end().await);
}

/// Nothing is acknowledged any more, and what was is there when the disk works again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, e2fsprogs, procps"]
async fn a_failing_disk_ends_all_acknowledging() {
    let disk = SmallDisk::journaled(96).unwrap();
    let mut member = Members::one(&disk.path(), cox_store);
    let recorder = Recorder::start(9, &member.config(), Load::heavy(Leases::Early)).await;
    recorder.work(LIFE, ANSWERS).await;
    disk.cut_power().unwrap();
    for number in 0..10 {
        let answer = recorder.ask(0, Request::Txn(Txn::put("k00", format!("failed {number}")))).await;
        assert!(answer.is_none(), "{answer:?}");
    }
    says(&member, "/health", r#""health":"false""#);
    says(&member, "/livez", "Input/output error");
    let read = Request::Range(Range { keys: Keys::all(), serializable: true, ..Range::default() });
    assert!(matches!(recorder.ask(0, read).await, Some(Ok(_))), "reads do not go on");
    member.kill(0);
    disk.restart().unwrap();
    recorder.restarts(0);
    member.run(0);
    recorder.ready(0).await;
    recorder.work(LIFE, ANSWERS).await;
    prove(&recorder.end().await);
}
