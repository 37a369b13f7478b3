//! The Docker engine's line in `cox status`.

use anyhow::Result;
use config::data_dir::place;
use datadir::layout::Layout;
use docker_engine::state::Files;
use serde_json::json;

use super::report::Report;

/// Reports the engine if it runs or is enabled. `node_runs` tells whether an enabled one is expected to run.
pub fn report(report: &mut Report, layout: &Layout, node_runs: bool) -> Result<()> {
    let files = Files::of(layout);
    let (pid, is_enabled) = match (files.running(), files.enabled()) {
        (Ok(pid), Ok(enabled)) => (pid, enabled.is_some()),
        (Err(error), _) | (_, Err(error)) => {
            report.problems("docker", [format!("cannot check the Docker engine: {error:#}")]);
            return Ok(());
        }
    };
    if pid.is_none() && !is_enabled {
        return Ok(());
    }
    let host = format!("unix://{}", files.socket().display());
    report.field("docker", json!({"enabled": is_enabled, "pid": pid, "host": host}));
    let Some(pid) = pid else {
        let problem = format!(
            "the Docker engine is enabled but not running; hint: see {}, and start it with `cox docker-env{}`",
            files.log().display(),
            place(layout)
        );
        report.problems("docker", node_runs.then_some(problem));
        return report.line("docker    enabled, not running");
    };
    report.line(&format!("docker    process {pid}, {host}"))
}
