//! Gives `cox drain` the scheduler's predictions. Neither crate may depend on the other.

use anyhow::Result;
use api::NamespacedName;
use ctl::simulation::{Prediction, Simulation};
use futures::future::LocalBoxFuture;
use json::Value;

struct Scheduler(scheduler::Simulation);

/// A [`ctl::simulation::Simulator`].
pub fn start(client: kube::Client) -> LocalBoxFuture<'static, Result<Box<dyn Simulation>>> {
    Box::pin(async {
        let simulation: Box<dyn Simulation> = Box::new(Scheduler(scheduler::Simulation::start(client).await?));
        Ok(simulation)
    })
}

impl Simulation for Scheduler {
    fn set_cordoned(&mut self, node: &str, is_cordoned: bool) {
        self.0.set_cordoned(node, is_cordoned);
    }

    fn remove(&mut self, pod: &NamespacedName) {
        self.0.remove(pod);
    }

    fn place(&mut self, pod: &Value) -> LocalBoxFuture<'_, Result<Prediction>> {
        let prediction = self.0.place(pod.to_string());
        Box::pin(async {
            Ok(match prediction.await? {
                scheduler::Prediction::Fits { node, victims } => Prediction::Fits { node, victims },
                scheduler::Prediction::Unschedulable(reason) => Prediction::Unschedulable(reason),
            })
        })
    }
}
