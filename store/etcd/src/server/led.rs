//! Clients that want no answer from a member that has lost its leader: they send `hasleader: true`, as Kubernetes does
//! for its watches, which would hear nothing more there and not know it.

use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use http::HeaderMap;
use store::Error;
use tonic::Status;

use super::auth::Client;
use super::{Answers, Server};
use crate::error::status;

/// The name of the header, and its value.
pub const HEADER: (&str, &str) = ("hasleader", "true");

/// So many election timeouts without a leader end a stream, as etcd's.
const TIMEOUTS: u32 = 3;

/// Whether a request may only be answered while there is a leader.
pub fn is_wanted(headers: &HeaderMap) -> bool {
    headers.get(HEADER.0).is_some_and(|value| value == HEADER.1)
}

impl Server {
    /// Whether there is a leader, and this member takes in what it says: it does not once its log has failed.
    pub(super) fn hears_leader(&self) -> bool {
        self.has_leader() && self.store.failure().is_none()
    }

    /// Returns when there has been no leader for too long.
    async fn leader_lost(&self) {
        // Who is alone leads itself as long as it runs, and nobody wakes up to see that.
        let (me, mut clusters) = (self.store.ids().member, self.store.clusters());
        if clusters.wait_for(|cluster| !cluster.is_alone(me)).await.is_err() {
            return std::future::pending().await;
        }
        let mut without = 0;
        while without < TIMEOUTS {
            tokio::time::sleep(Duration::from_millis(self.store.config().timing.election)).await;
            without = if self.hears_leader() { 0 } else { without + 1 };
        }
    }
}

impl Client {
    /// A stream of answers, which ends without a leader if the client wants that.
    pub(super) fn led<T: Send + 'static>(&self, wanted: bool, answers: Answers<T>) -> Answers<T> {
        if !wanted {
            return answers;
        }
        let server = self.server().clone();
        let lost = Box::pin(async move { server.leader_lost().await });
        let led = stream::unfold(Some((answers, lost)), |state| async move {
            let (mut answers, mut lost) = state?;
            tokio::select! {
                biased;
                answer = answers.next() => answer.map(|answer| (answer, Some((answers, lost)))),
                () = &mut lost => Some((Err(no_leader()), None)),
            }
        });
        Answers(led.boxed())
    }
}

pub fn no_leader() -> Status {
    status(Error::NoLeader)
}
