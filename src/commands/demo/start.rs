//! Makes sure that the data directory's cluster is running, and never restarts one differently from its last start.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};
use config::data_dir::place;
use config::mode::Mode;
use config::record::Record;
use datadir::layout::Layout;
use host::netns;
use host::progress::{Progress, say};
use keys::peer;

/// Starts the cluster unless it is running, and moves this thread into its network namespace.
///
/// # Errors
/// The directory belongs to an agent, or to a stopped cluster that `cox up` did not start; or the start failed.
pub fn ensure_running(data_dir: &Path, progress: &Progress) -> Result<Layout> {
    let layout = Layout::at(data_dir)?;
    if layout.is_agent()? {
        bail!(
            "cannot run the demo: {} belongs to an agent, which has no administrator credentials\n\
             hint: run `cox demo` on a server of the cluster",
            layout.dir().display()
        );
    }
    netns::enter(&layout)?;
    if layout.running()?.is_some() {
        progress.reached(&format!("using the running cluster in {}", layout.dir().display()));
        return Ok(layout);
    }
    let start = if has_cluster(&layout)? { restart_flags(&layout)? } else { Vec::new() };
    let flags: String = start.iter().map(|flag| format!(" {flag}")).collect();
    progress.reached(&format!("starting the cluster: cox up --detach{}{flags}", place(&layout)));
    up(&layout, &start)?;
    // The directory exists now, so symbolic links in its path can be resolved.
    Layout::at(data_dir)
}

/// Whether a cluster was ever started here. A directory that only holds images has none.
fn has_cluster(layout: &Layout) -> Result<bool> {
    Ok(util::fs::exists(layout.pki().join("ca.crt"))? || store::is_there(&layout.store())?)
}

/// The flags that restart the stopped cluster, beyond its remembered settings. Fails if `cox up` did not last run it.
fn restart_flags(layout: &Layout) -> Result<Vec<String>> {
    let record = Record::read(layout)?;
    let hint = match record.command {
        Some(_) if record.as_service => "it last ran as a service, so start that service (`systemctl start cox`)",
        Some(Mode::Up) => return Ok(record.flags_to_resume()),
        Some(Mode::Server) => "start it with `cox server`",
        _ if peer::is_server(layout)? => "start it with `cox server` and the flags that you used before",
        _ => "start it with the command and flags that you used before (for example `cox up --detach`)",
    };
    bail!(
        "the cluster in {} is stopped, and `cox demo` cannot start it the way it last ran\n\
         hint: {hint}, then run `cox demo` again",
        layout.dir().display()
    )
}

/// Runs `cox up --detach` and shows its progress.
fn up(layout: &Layout, flags: &[String]) -> Result<()> {
    let mut command = Command::new(std::env::current_exe().context("cannot find the cox executable")?);
    command.args(["up", "--detach", "--data-dir"]).arg(layout.dir()).args(flags).current_dir("/");
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("cannot run `cox up`")?;
    // A blank line separates the progress from the next steps of `cox up`. The demo prints its own.
    let mut in_progress = true;
    for line in child.stdout.take().into_iter().flat_map(|out| BufReader::new(out).lines().map_while(Result::ok)) {
        in_progress &= !line.is_empty();
        if in_progress {
            say(&line);
        }
    }
    let status = child.wait().context("cannot wait for `cox up`")?;
    // Another `cox demo` or `cox up` may have won the race to start it.
    if !status.success() && layout.running()?.is_none() {
        bail!("cannot start the cluster: `cox up` failed ({status})");
    }
    Ok(())
}
