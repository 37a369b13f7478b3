//! The machine loses its power: what was not synced is gone.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use history::{History, Keys, Leases};
use recorder::{Load, Recorder, prove};
use testkit::disk::SmallDisk;

use crate::members::Members;
use crate::preload;
use crate::service::{cox_store, real_etcd};

const CUTS: u64 = 3;
const LIFE: Duration = Duration::from_millis(700);
const ANSWERS: u64 = 100;

/// What the clients of one member are told whose power is cut again and again.
async fn cut_power(cuts: u64, leases: Leases, program: impl Fn(&Path, u16) -> Command + 'static) -> History {
    let disk = SmallDisk::journaled(256).unwrap();
    let mut member = Members::one(&disk.path(), program);
    let recorder = Recorder::start(5, &member.config(), Load::heavy(leases)).await;
    // Who does not sync finds at least its files again, and goes on with them.
    testkit::net::run(Command::new("sync").arg("--file-system").arg(disk.path())).unwrap();
    for _ in 0..cuts {
        recorder.work(LIFE, ANSWERS).await;
        disk.cut_power().unwrap();
        member.kill(0);
        disk.restart().unwrap();
        recorder.restarts(0);
        member.run(0);
        recorder.ready(0).await;
        recorder.watch(Keys::one("k01"), 0).await;
    }
    recorder.work(LIFE, ANSWERS).await;
    recorder.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, e2fsprogs, procps"]
async fn what_was_acknowledged_survives_a_power_cut() {
    prove(&cut_power(CUTS, Leases::Early, cox_store).await);
}

/// The method is fair.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long; needs root, e2fsprogs, etcd, procps"]
async fn etcds_survives_it_too() {
    prove(&cut_power(CUTS, Leases::Granted, real_etcd).await);
}

/// The method finds what it is for.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, e2fsprogs, procps"]
async fn who_does_not_sync_is_found_out() {
    let dir = tempfile::tempdir().unwrap();
    let library = preload::library(dir.path(), preload::NO_SYNC);
    let careless = move |dir: &Path, port| {
        let mut command = cox_store(dir, port);
        command.env("LD_PRELOAD", &library);
        command
    };
    let failure = history::check(&cut_power(1, Leases::Early, careless).await).expect_err("nothing was lost");
    assert!(matches!(failure, history::Failure::Broken(_)), "{failure}");
}
