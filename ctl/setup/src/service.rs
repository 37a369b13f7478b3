//! Carries out one host's step: writes its settings, and installs or restarts its service.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use config::mode::Mode;
use config::network::DEFAULT_HTTPS_PORT;
use config::schema::{TOKEN, TOKEN_FILE};
use config::secrets::has_credentials;
use config::shared::plan::Values;

use crate::applied::{self, Applied};
use crate::facts::Facts;
use crate::health;
use crate::hosts::{Host, each};
use crate::plan::Step;
use crate::plan::addresses::Located;
use crate::progress::{self, warn};
use crate::settings::{self, DROP_IN, JOIN_KEYS};
use crate::ssh::{EXCLUSIVE, RESTORE_PROXY, TIMEOUT, quote};

const TOKEN_PATH: &str = "/etc/cox/install-token";
const HEADER: &str = "# Written by `cox cluster apply`. Make changes in the cluster file.\n";
/// The exit status of `timeout` when the time is up.
const TIMED_OUT: i32 = 124;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A script that replaces a file atomically. `printf` is built into the shell, so the text is in no command line.
fn write(path: &str, text: &str, umask: &str) -> String {
    format!(
        "mkdir -p /etc/cox/config.yaml.d; rm -f {path}.new; (umask {umask}; printf %s {} >{path}.new)\n\
         sync {path}.new; mv {path}.new {path}\n",
        quote(text)
    )
}

fn write_record(applied: &Applied) -> String {
    write(applied::PATH, &format!("{}\n", serde_json::json!(applied)), "077")
}

/// The record goes first, so that no setting of ours is ever missing from it.
fn write_settings(values: &Values, applied: &Applied) -> String {
    let is_secret = values.contains_key(TOKEN) || values.values().any(|values| has_credentials(values));
    let text = format!("{HEADER}{}", settings::render(values));
    write_record(applied) + &write(DROP_IN, &text, if is_secret { "077" } else { "022" })
}

/// Replaces the host's record of what the cluster files have set.
pub fn record(host: &Host, applied: &Applied) -> Result<()> {
    host.ssh.run(&write_record(applied)).map(drop).context("cannot record the applied settings")
}

/// The URL at which a host of this mode reaches the server.
pub fn url(server: &Host, mode: Mode) -> Result<String> {
    let ip = if mode == Mode::Agent { Located::of(&server.facts).reached_at() } else { server.facts.node_ip };
    let ip = ip.with_context(|| format!("{server} has no node address"))?;
    let port = server.facts.network.as_ref().map_or(DEFAULT_HTTPS_PORT, |network| network.https_port);
    Ok(format!("https://{}", SocketAddr::new(ip, port)))
}

/// `cox install` would save the variables of [`Host::command`] as settings.
fn install_command(host: &Host, mode: Mode) -> String {
    format!("{} install {}", quote(host.facts.program.as_deref().unwrap_or("cox")), mode.name())
}

/// A script that stops a `cox` that was started by hand. Its containers keep running.
fn stop_detached(host: &Host) -> String {
    let may_run = host.facts.role.is_some() && host.facts.service.is_none() && !host.facts.is_active;
    if may_run { format!("{} || :\n", host.command(&["down"])) } else { String::new() }
}

fn install(host: &Host, step: &Step, preparation: &str, timeout: Duration) -> Result<()> {
    let (install, seconds) = (install_command(host, step.mode), timeout.as_secs());
    // `cox install` warns that the service will not have the login's proxy.
    let script = format!(
        "{preparation}{}{RESTORE_PROXY}\nstatus=0; {EXCLUSIVE} timeout {seconds} {install} || status=$?\n\
         [ $status != {TIMED_OUT} ] || echo '`cox install` has not finished after {seconds} s' >&2\n\
         rm -f {TOKEN_PATH}; exit $status",
        stop_detached(host)
    );
    let output = host.ssh.output(&script, timeout + TIMEOUT)?;
    // After a failure, the error has these lines.
    for text in output.stderr.lines().filter(|_| output.success).filter_map(|line| line.strip_prefix("warning: ")) {
        warn(&format!("{host}: {text}"));
    }
    let journal = if output.code == Some(TIMED_OUT) { health::journal(host, 0) } else { String::new() };
    output.checked().map_err(|error| anyhow!("{error:#}{journal}"))?;
    progress::step(host, "Ready");
    Ok(())
}

/// Starts a new cluster on the host.
pub fn create(host: &Host, step: &Step, timeout: Duration) -> Result<()> {
    progress::step(host, "creating the cluster");
    let preparation = write_settings(&step.settings.drop_in, &step.applied);
    install(host, step, &preparation, timeout).context("cannot create the cluster")
}

/// Joins the host through `server`, with a token that exists only for this join.
pub fn join(host: &Host, step: &Step, server: &Host, timeout: Duration) -> Result<()> {
    progress::step(host, &format!("joining as {}", step.mode.name()));
    let is_agent = step.mode == Mode::Agent;
    let mut values = step.settings.drop_in.clone();
    values.retain(|name, _| !JOIN_KEYS.contains(&name.as_str()));
    values.insert(if is_agent { "server" } else { "join" }.to_owned(), vec![url(server, step.mode)?]);
    values.insert(TOKEN_FILE.to_owned(), vec![TOKEN_PATH.to_owned()]);

    let lifetime = format!("--ttl={}s", (timeout + TIMEOUT).as_secs());
    let create: Vec<&str> =
        ["token", "create", &lifetime].into_iter().chain((!is_agent).then_some("--server")).collect();
    let token = server.cox(&create)?;
    let (id, _) = token.trim().split_once('.').with_context(|| format!("{server} returned no token"))?;
    let preparation = write(TOKEN_PATH, &token, "077") + &write_settings(&values, &step.applied);
    let joined = install(host, step, &preparation, timeout);
    if let Err(error) = server.cox(&["token", "delete", id]) {
        warn(&format!("a join token stays valid until it expires: {error:#}"));
    }
    joined.context("cannot join")
}

/// Restarts a member with its new settings. If it does not become healthy, it gets the previous ones back.
pub fn restart(host: &Host, step: &Step, server: &Host, timeout: Duration) -> Result<()> {
    progress::step(host, if host.facts.is_active { "restarting" } else { "starting the service" });
    let mut script = write_settings(&step.settings.drop_in, &step.applied);
    if host.facts.service != Some(step.mode) {
        script += &format!("{} --no-start\n{}", install_command(host, step.mode), stop_detached(host));
    }
    let start = |script: &str| {
        host.ssh.run(script).and_then(|_| health::Probation::restart(host)?.wait(server, timeout, Duration::ZERO))
    };
    match start(&script) {
        Ok(()) => progress::step(host, "Ready"),
        Err(error) if step.settings.changes.is_empty() => return Err(error),
        Err(error) => {
            progress::step(host, "restoring the previous settings");
            start(&write_settings(&step.settings.previous, &host.facts.applied.clone().unwrap_or_default()))
                .map_err(|other| anyhow!("{error:#}\nrestoring the previous settings failed too: {other:#}"))?;
            bail!("{error:#}\nhint: the host has its previous settings again; correct the cluster file");
        }
    }
    Ok(())
}

/// Waits until all servers are healthy with the shared settings of `changed`.
///
/// They restart by themselves to adopt those, and another restart at the same time could cost the quorum.
pub fn wait_for_adoption(changed: &Host, servers: &[&Host], timeout: Duration) -> Result<()> {
    let shared = |host: &Host| Facts::gather(&host.ssh, Some(&host.facts.data_dir)).map(|facts| facts.shared);
    let began = Instant::now();
    let wait = |server: &&Host| {
        while shared(server)? != shared(changed).with_context(|| changed.to_string())? {
            if began.elapsed() > timeout {
                bail!("it has not adopted the shared settings of {changed}{}", health::journal(server, 0));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        health::wait(server, server, timeout)
    };
    each(servers, wait).map(drop)
}
