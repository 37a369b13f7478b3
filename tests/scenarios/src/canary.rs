//! Tells a control plane that has finished from one that is slow.
//!
//! A recording cannot know which facts to wait for, and on a busy machine seconds without a change prove nothing. So a
//! ReplicaSet is scaled up and down all the time. Each round trip passes through the store, the controller manager, the
//! scheduler and the watches, behind the work that they had before.

use std::time::Duration;

use anyhow::Result;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::object::{Kind, Object as _};
use crate::world::{Scope, State};

const NAME: &str = "canary";
/// Events cause further ones in other controllers, so one round trip is not enough.
const ROUND_TRIPS: usize = 3;
const PAUSE: Duration = Duration::from_millis(400);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// When the latest round trips started.
#[derive(Default)]
pub struct Canary(parking_lot::Mutex<Vec<Instant>>);

impl Canary {
    /// Whether enough round trips have started after `time` and ended.
    pub fn has_caught_up(&self, time: Instant) -> bool {
        self.0.lock().iter().filter(|start| **start > time).count() == ROUND_TRIPS
    }

    /// Makes round trips in the namespace of `scope`. Returns only on an error.
    pub async fn run(&self, scope: &Scope) -> Result<()> {
        let labels = json!({"app": NAME});
        // No node has this label.
        let pod = json!({"containers": [{"name": "app", "image": "app:v1"}], "nodeSelector": labels});
        let template = json!({"metadata": {"labels": labels}, "spec": pod});
        let spec = json!({"replicas": 0, "selector": {"matchLabels": labels}, "template": template});
        let set = json!({"metadata": {"name": NAME}, "spec": spec});
        scope.api.post(&Kind::ReplicaSet.path(Some(&scope.namespace)), &set).await?.json()?;
        loop {
            let start = Instant::now();
            for replicas in [1, 0] {
                let patch = json!({"spec": {"replicas": replicas}});
                scope.api.patch(&scope.path(Kind::ReplicaSet, NAME), &patch).await?.json()?;
                while judged_pods(&mut scope.state.lock()) != replicas {
                    sleep(POLL_INTERVAL).await;
                }
            }
            {
                let mut starts = self.0.lock();
                starts.insert(0, start);
                starts.truncate(ROUND_TRIPS);
            }
            sleep(PAUSE).await;
        }
    }
}

fn judged_pods(state: &mut State) -> usize {
    state.changes.clear();
    state.objects.of(Kind::Pod).filter(|pod| pod.condition("PodScheduled").is_some()).count()
}
