//! Carries out one host's step: writes its settings, and installs or restarts its service.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use config::mode::Mode;
use config::network::DEFAULT_HTTPS_PORT;
use config::schema::{TOKEN, TOKEN_FILE};
use config::secrets::has_credentials;
use config::shared::plan::Values;

use crate::facts::Facts;
use crate::hosts::{Host, each};
use crate::plan::Step;
use crate::progress::{self, warn};
use crate::settings::{self, DROP_IN, JOIN_KEYS};
use crate::ssh::{EXCLUSIVE, TIMEOUT, quote};
use crate::{checks, health};

const TOKEN_PATH: &str = "/etc/cox/install-token";
const HEADER: &str = "# Written by `cox cluster apply`, which overwrites it. Make changes in the cluster file.\n";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A script that replaces a file atomically. `printf` is built into the shell, so the text is in no command line.
fn write(path: &str, text: &str, umask: &str) -> String {
    format!(
        "mkdir -p /etc/cox/config.yaml.d; rm -f {path}.new; (umask {umask}; printf %s {} >{path}.new)\n\
         sync {path}.new; mv {path}.new {path}\n",
        quote(text)
    )
}

fn write_settings(values: &Values) -> String {
    let is_secret = values.contains_key(TOKEN) || values.values().any(|values| has_credentials(values));
    write(DROP_IN, &format!("{HEADER}{}", settings::render(values)), if is_secret { "077" } else { "022" })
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
    let script = format!(
        "{preparation}{}status=0; {EXCLUSIVE} timeout {seconds} {install} || status=$?\n\
         [ $status != 124 ] || echo 'the node is not Ready after {seconds} s; see `journalctl -u cox` there' >&2\n\
         rm -f {TOKEN_PATH}; exit $status",
        stop_detached(host)
    );
    let output = host.ssh.output(&script, timeout + TIMEOUT)?;
    // After a failure, the error has these lines.
    for text in output.stderr.lines().filter(|_| output.success).filter_map(|line| line.strip_prefix("warning: ")) {
        warn(&format!("{host}: {text}"));
    }
    output.checked()?;
    progress::step(host, "Ready");
    Ok(())
}

/// Starts a new cluster on the host.
pub fn create(host: &Host, step: &Step, timeout: Duration) -> Result<()> {
    progress::step(host, "creating the cluster");
    install(host, step, &write_settings(&step.settings.drop_in), timeout).context("cannot create the cluster")
}

/// Joins the host through `server`, with a token that exists only for this join.
pub fn join(host: &Host, step: &Step, server: &Host, timeout: Duration) -> Result<()> {
    progress::step(host, &format!("joining as {}", step.mode.name()));
    let is_agent = step.mode == Mode::Agent;
    let external = checks::tunnel_address(&settings::import(&server.facts)).filter(|_| is_agent);
    let ip = external.or(server.facts.node_ip).with_context(|| format!("{server} has no node address"))?;
    let port = server.facts.network.as_ref().map_or(DEFAULT_HTTPS_PORT, |network| network.https_port);
    let mut values = step.settings.drop_in.clone();
    values.retain(|name, _| !JOIN_KEYS.contains(&name.as_str()));
    let url = format!("https://{}", SocketAddr::new(ip, port));
    values.insert(if is_agent { "server" } else { "join" }.to_owned(), vec![url]);
    values.insert(TOKEN_FILE.to_owned(), vec![TOKEN_PATH.to_owned()]);

    let lifetime = format!("--ttl={}s", (timeout + TIMEOUT).as_secs());
    let create: Vec<&str> =
        ["token", "create", &lifetime].into_iter().chain((!is_agent).then_some("--server")).collect();
    let token = server.cox(&create)?;
    let (id, _) = token.trim().split_once('.').with_context(|| format!("{server} returned no token"))?;
    let joined = install(host, step, &(write(TOKEN_PATH, &token, "077") + &write_settings(&values)), timeout);
    if let Err(error) = server.cox(&["token", "delete", id]) {
        warn(&format!("a join token stays valid until it expires: {error:#}"));
    }
    joined.context("cannot join")
}

/// Restarts a member with its new settings. If it does not become healthy, it gets the previous ones back.
pub fn restart(host: &Host, step: &Step, server: &Host, timeout: Duration) -> Result<()> {
    progress::step(host, if host.facts.is_active { "restarting" } else { "starting the service" });
    let mut script = write_settings(&step.settings.drop_in);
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
            start(&write_settings(&step.settings.previous))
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
        while shared(server)? != shared(changed)? {
            if began.elapsed() > timeout {
                bail!("it has not adopted the shared settings\nhint: run `cox status` on it");
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        health::wait(server, server, timeout)
    };
    each(servers, wait).map(drop)
}
