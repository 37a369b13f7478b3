//! Calls `systemctl` and `journalctl` for the unit `cox.service`.

use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};

const UNIT: &str = "cox.service";

/// Whether systemd is the running service manager, as in sd_booted(3).
pub fn is_booted() -> Result<bool> {
    Ok(util::fs::is_dir("/run/systemd/system")?)
}

#[derive(Clone, Copy)]
pub struct State {
    pub is_active: bool,
    pub is_enabled: bool,
}

impl State {
    pub fn read() -> Result<Self> {
        let query = |verb| {
            let output = Command::new("systemctl").args([verb, UNIT]).stdin(Stdio::null()).output();
            util::fs::optional(output).context("cannot run systemctl")
        };
        // A service that is still waiting for its server or for a quorum is `activating`.
        let is_active = is_booted()?
            && query("is-active")?
                .is_some_and(|output| matches!(output.stdout.trim_ascii(), b"active" | b"activating"));
        Ok(Self { is_active, is_enabled: query("is-enabled")?.is_some_and(|output| output.status.success()) })
    }
}

/// Runs `systemctl VERB cox.service`.
pub fn systemctl(verb: &str) -> Result<()> {
    run("systemctl", &[verb, UNIT]).map(drop)
}

/// Makes a running systemd read the unit files again.
pub fn reload() -> Result<()> {
    if is_booted()? { run("systemctl", &["daemon-reload"]).map(drop) } else { Ok(()) }
}

/// The last lines that the service logged since a time, if there are any.
pub fn journal(since: jiff::Timestamp) -> Option<String> {
    let since = format!("--since=@{}", since.as_second());
    let log = run("journalctl", &["--unit", UNIT, &since, "--lines=15", "--output=cat", "--no-pager"]).ok()?;
    let lines: Vec<String> = log.lines().map(|line| format!("  {line}")).collect();
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// The warnings among the progress lines that the service has printed since a time.
pub fn warnings(since: jiff::Timestamp) -> Vec<String> {
    let since = format!("--since=@{}", since.as_second());
    let log = run("journalctl", &["--unit", UNIT, &since, "--lines=1000", "--output=cat", "--no-pager"]);
    log.unwrap_or_default().lines().filter_map(|line| Some(line.split_once("s  warning: ")?.1.to_owned())).collect()
}

fn run(program: &str, args: &[&str]) -> Result<String> {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    if !output.status.success() {
        bail!("`{program} {}` failed: {}", args.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
