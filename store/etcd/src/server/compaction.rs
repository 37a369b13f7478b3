//! Compaction without anybody asking: history older than a time, or than a number of revisions, is forgotten.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use store::{Error, Kv, Store};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const HOUR: Duration = Duration::from_secs(3600);
/// How often a number of revisions is looked at.
const REVISIONS_EVERY: Duration = Duration::from_secs(300);
/// A period is looked at so many times.
const LOOKS: u32 = 10;

/// How much history stays: what `--auto-compaction-mode` and `--auto-compaction-retention` say together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// What was newest so long ago, and everything since.
    Period(Duration),
    /// So many revisions before the newest.
    Revisions(i64),
}

impl Retention {
    /// How often history is looked at.
    fn every(self) -> Duration {
        match self {
            Retention::Period(period) => period.min(HOUR) / LOOKS,
            Retention::Revisions(_) => REVISIONS_EVERY,
        }
    }
}

/// Decides when to compact, and up to where.
struct Plan {
    retention: Retention,
    /// The newest revision at each look within the period, the oldest first.
    seen: VecDeque<i64>,
    /// When the last compaction was, or the first look, and up to where.
    last: (Instant, i64),
    compacted: bool,
}

impl Plan {
    fn new(retention: Retention, now: Instant) -> Self {
        Plan { retention, seen: VecDeque::new(), last: (now, 0), compacted: false }
    }

    /// Notes the newest revision. To be called once in each [`Retention::every`].
    fn look(&mut self, revision: i64) {
        let Retention::Period(period) = self.retention else { return };
        // As many looks as the period has, and the one at its beginning.
        let most = (period.as_nanos() / self.retention.every().as_nanos().max(1)) as usize + 1;
        self.seen.push_back(revision);
        if self.seen.len() > most {
            self.seen.pop_front();
        }
    }

    /// The revision to compact at now, if any.
    fn due(&self, revision: i64, now: Instant) -> Option<i64> {
        let (when, last) = self.last;
        let due = match self.retention {
            Retention::Period(period) => {
                // The first time only after the whole period, then every hour if it is longer.
                let wait = if self.compacted { period.min(HOUR) } else { period };
                *self.seen.front().filter(|_| now.duration_since(when) >= wait)?
            }
            Retention::Revisions(kept) => revision - kept,
        };
        (due > 0 && due != last).then_some(due)
    }

    fn done(&mut self, revision: i64, now: Instant) {
        self.last = (now, revision);
        self.compacted = true;
    }

    /// Whether nothing will be due before there is a newer revision.
    fn is_idle(&self, revision: i64) -> bool {
        match self.retention {
            Retention::Period(_) => self.last.1 == revision && self.seen.iter().all(|seen| *seen == revision),
            Retention::Revisions(kept) => self.last.1 == (revision - kept).max(0),
        }
    }
}

/// Compacts until `stop` is cancelled or the store ends. While nothing is written it sleeps.
pub async fn run(store: Arc<Store>, retention: Retention, stop: CancellationToken) {
    let work = async {
        let (mut plan, mut states) = (Plan::new(retention, Instant::now()), store.states());
        loop {
            let revision = states.borrow_and_update().mvcc.revision();
            plan.look(revision);
            if plan.is_idle(revision) && states.wait_for(|state| state.mvcc.revision() > revision).await.is_err() {
                return;
            }
            tokio::time::sleep(retention.every()).await;
            let revision = states.borrow().mvcc.revision();
            // Of several members the leader does it.
            let leads = store.standing().leader() == store.ids().member;
            let Some(due) = plan.due(revision, Instant::now()).filter(|_| leads) else { continue };
            match store.compact(due).await {
                Ok(()) | Err(Error::Compacted { .. }) => {
                    tracing::info!(revision = due, "store: compacted the history before this revision");
                    plan.done(due, Instant::now());
                }
                Err(Error::Stopped) => return,
                Err(error) => tracing::warn!(%error, revision = due, "store: failed to compact the history; retrying"),
            }
        }
    };
    tokio::select! {
        () = work => {}
        () = stop.cancelled() => {}
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    /// Compactions as `look@revision`, where the newest revision is 100 times the number of the look.
    fn compactions(retention: Retention, looks: u32) -> String {
        let begin = Instant::now();
        let mut plan = Plan::new(retention, begin);
        let mut seen = Vec::new();
        for look in 0..looks {
            plan.look(i64::from(look) * 100 + 1);
            let (revision, now) = (i64::from(look) * 100 + 51, begin + retention.every() * (look + 1));
            if let Some(due) = plan.due(revision, now) {
                seen.push(format!("{look}@{due}"));
                plan.done(due, now);
            }
        }
        seen.join(" ")
    }

    #[test]
    fn a_period_is_kept_and_longer_ones_are_cut_hourly() {
        let minutes = |minutes: u64| Retention::Period(Duration::from_secs(minutes * 60));
        assert_eq!(minutes(5).every(), Duration::from_secs(30));
        assert_eq!(compactions(minutes(5), 32), "9@1 19@901 29@1901");
        assert_eq!(minutes(180).every(), Duration::from_secs(360));
        assert_eq!(compactions(minutes(180), 52), "29@1 39@901 49@1901");
    }

    #[test]
    fn revisions_are_kept() {
        assert_eq!(compactions(Retention::Revisions(1000), 12), "10@51 11@151");
    }

    #[test]
    fn an_idle_store_is_left_alone() {
        let now = Instant::now();
        for (retention, last) in [(Retention::Period(HOUR), 7), (Retention::Revisions(3), 4)] {
            let mut plan = Plan::new(retention, now);
            plan.look(7);
            assert!(!plan.is_idle(7), "{retention:?}");
            plan.done(last, now);
            assert!(plan.is_idle(7) && !plan.is_idle(8), "{retention:?}");
        }
        assert!(Plan::new(Retention::Revisions(10), now).is_idle(7), "too few revisions");
    }

    #[tokio::test]
    async fn history_is_compacted_as_time_goes_by() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(store::Config { dir: dir.path().to_owned(), ..Default::default() }).unwrap();
        let stop = CancellationToken::new();
        let running = tokio::spawn(run(store.clone(), Retention::Period(Duration::from_millis(50)), stop.clone()));
        let put = || store::Op::Put(store::PutRequest { key: "k".into(), ..Default::default() });
        for _ in 0..5 {
            store.txn(store::TxnRequest { success: vec![put()], ..Default::default() }).await.unwrap();
        }
        store.states().wait_for(|state| state.mvcc.compacted() == 6).await.unwrap();
        stop.cancel();
        running.await.unwrap();
        store.close().await;
    }
}
