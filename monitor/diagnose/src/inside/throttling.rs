//! Containers that spend most of their time waiting at their CPU limit.

use api::quantity::Quantity;
use views::core::v1::Container;

use crate::cause::{Cause, Reason};
use crate::engine::Engine;
use crate::observed::Inspection;
use crate::text::shell_word;
use crate::world::Object;

/// Fewer scheduling periods, of 100 ms each, show only the program's start.
const MIN_PERIODS: u64 = 20;
const MIN_PERCENT: u64 = 50;
/// Doubling a tiny limit would change little.
const MIN_SUGGESTED_MILLICORES: f64 = 500.0;

/// The running containers that are throttled.
pub(super) fn of_pod(engine: &Engine<'_>, pod: &Object, seen: &Inspection) -> Vec<Cause> {
    let causes = seen.report.containers.iter().filter_map(|report| {
        cause(engine, pod, super::container(pod, &report.name)?, report.periods, report.throttled_periods)
    });
    causes.collect()
}

pub(super) fn cause(
    engine: &Engine<'_>,
    pod: &Object,
    container: Container<'_>,
    periods: u64,
    throttled: u64,
) -> Option<Cause> {
    let limit = container.resources().limits().get("cpu")?;
    let percent = throttled.saturating_mul(100).checked_div(periods)?;
    if periods < MIN_PERIODS || percent < MIN_PERCENT {
        return None;
    }
    let name = container.name();
    let is_managed = |pod| ["Deployment", "StatefulSet", "DaemonSet"].contains(&engine.workload_of(pod).kind());
    let step = match (engine.world.get(&pod.key), Quantity::parse(limit)) {
        (Some(pod), Ok(limit)) if is_managed(pod) => {
            let raised = (2000.0 * limit.as_f64()).max(MIN_SUGGESTED_MILLICORES);
            let flags = format!("-c {} --limits=cpu={raised:.0}m", shell_word(name));
            engine.replace_failing(pod, "set resources", &flags)
        }
        _ => "raise or remove resources.limits.cpu".to_owned(),
    };
    let cause =
        Cause::broken(pod, Reason::CpuThrottled, format!("its CPU limit of {limit} throttles container {name}"));
    Some(cause.detail(format!("it reached the limit in {percent}% of the periods in which it ran")).suggest(step))
}
