//! What a container is doing: `docker stats` and `docker top`.

mod sample;
pub(crate) mod top;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::response::Response;
use axum::routing::get;
use jiff::Timestamp;
use kubelet_runtime::cgroup;
use serde_json::{Value, json};

use crate::containers::{Container, Status, emit};
use crate::engine::{Engine, blocking};
use crate::error::{Error, Result};
use crate::query::{self, Query};

const INTERVAL: Duration = Duration::from_secs(1);
/// Go's zero time.
const NEVER: &str = "0001-01-01T00:00:00Z";

pub(crate) fn routes() -> Router<Arc<Engine>> {
    Router::new().route("/containers/{id}/stats", get(stats)).route("/containers/{id}/top", get(top))
}

async fn stats(State(engine): State<Arc<Engine>>, Path(name): Path<String>, query: Query) -> Result<Response> {
    let container = engine.containers.find(&name)?;
    let (streams, is_one_shot) = (query.flag_or("stream", true), query.flag("one-shot"));
    if streams && is_one_shot {
        return Err(Error::invalid("cannot have stream=true and one-shot=true"));
    }
    let mut current = measure(&engine, &container, None).await?;
    if !streams {
        // Clients compute CPU usage from two samples.
        if !is_one_shot && container.current().run.is_some() {
            tokio::time::sleep(INTERVAL).await;
            current = measure(&engine, &container, Some(current)).await?;
        }
        return Ok(query::ok(&current));
    }
    let (output, response) = crate::progress::stream();
    task::spawn(async move {
        let mut states = container.state();
        loop {
            output.send(&current).await;
            tokio::select! {
                () = tokio::time::sleep(INTERVAL) => {}
                () = output.closed() => return,
                () = async { drop(states.wait_for(|state| state.status == Status::Removed).await) } => return,
            }
            let Ok(next) = measure(&engine, &container, Some(current)).await else { return };
            current = next;
        }
    });
    Ok(response)
}

/// What a sample repeats from the one before it.
#[derive(serde::Deserialize)]
struct Previous {
    read: Value,
    cpu_stats: Value,
}

/// One sample. All its counters are zero if the container does not run.
async fn measure(engine: &Arc<Engine>, container: &Arc<Container>, previous: Option<Value>) -> Result<Value> {
    let (engine, container) = (Arc::clone(engine), Arc::clone(container));
    blocking(move || {
        let record = container.record();
        let idle = json!({
            "cpu_usage": { "total_usage": 0, "usage_in_kernelmode": 0, "usage_in_usermode": 0 },
            "throttling_data": { "periods": 0, "throttled_periods": 0, "throttled_time": 0 },
        });
        let mut sample = json!({
            "name": format!("/{}", record.name), "id": record.id, "read": NEVER, "preread": NEVER,
            "cpu_stats": idle, "precpu_stats": idle, "memory_stats": {}, "pids_stats": {},
            "blkio_stats": { "io_service_bytes_recursive": null }, "num_procs": 0, "storage_stats": {},
        });
        let Some(run) = container.current().run else { return Ok(sample) };
        let Ok((layout, path)) = engine.core.container_cgroup(&run.cri_id) else { return Ok(sample) };
        sample["read"] = Timestamp::now().to_string().into();
        for (name, value) in sample::read(layout, &path, (!record.has_host_network()).then_some(run.sandbox_pid)) {
            sample[name] = value;
        }
        if let Some(previous) = previous.and_then(|sample| serde_json::from_value::<Previous>(sample).ok()) {
            sample["preread"] = previous.read;
            sample["precpu_stats"] = previous.cpu_stats;
        }
        Ok(sample)
    })
    .await
}

async fn top(State(engine): State<Arc<Engine>>, Path(name): Path<String>, query: Query) -> Result<Response> {
    let container = engine.containers.find(&name)?;
    let (layout, path) = engine.core.container_cgroup(&container.running()?.cri_id)?;
    let directories = layout.directories(&path);
    let table = blocking(move || {
        let pids = directories.first().map_or(Ok(Vec::new()), |directory| cgroup::processes(directory));
        let mut pids = pids.map_err(|error| Error::failed(error.to_string()))?;
        pids.sort_unstable();
        top::list(query.get("ps_args").unwrap_or("-ef"), &pids)
    })
    .await?;
    emit(&engine, &container, "top", &[]);
    Ok(query::ok(&table))
}
