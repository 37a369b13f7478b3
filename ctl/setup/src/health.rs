//! Whether hosts and their cluster are healthy, and waiting until they are. It uses only commands that 0.2.0 has.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use jiff::Timestamp;
use json::Value;
use serde::Deserialize;
use util::duration::display;
use views::ConditionType;
use views::coordination::v1::Lease;
use views::core::v1::Node;

use crate::hosts::{Host, each};
use crate::ssh::{EXISTS, quote};

const POLL: Duration = Duration::from_millis(500);
const MAX_POLL: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: &str = "--request-timeout=10s";
/// How long a cluster that is about to be changed may take to recover by itself, as from an election.
const RECOVERY: Duration = Duration::from_secs(20);
/// A service that exits this often after a restart has failed, however long the timeout is.
const MAX_EXITS: u32 = 3;

/// The state of a host's `cox.service`.
struct Service {
    state: String,
    pid: u32,
    /// Automatic restarts. A requested restart resets the count.
    restarts: u32,
    boot_id: String,
    /// The host's clock, in Unix seconds.
    time: i64,
}

impl Service {
    fn read(host: &Host) -> Result<Self> {
        let script = "systemctl show --property=ActiveState,MainPID,NRestarts cox.service
            echo Boot=$(cat /proc/sys/kernel/random/boot_id); date +Time=%s";
        let output = host.ssh.run(script).or_else(|_| host.ssh.reconnect().and_then(|()| host.ssh.run(script)))?;
        let field = |prefix| output.lines().find_map(|line| line.strip_prefix(prefix)).unwrap_or_default();
        Ok(Self {
            state: util::terminal::escape_line(field("ActiveState=")).into(),
            pid: field("MainPID=").parse().unwrap_or_default(),
            restarts: field("NRestarts=").parse().unwrap_or_default(),
            boot_id: field("Boot=").to_owned(),
            time: field("Time=").parse().unwrap_or_default(),
        })
    }

    /// A Node stays Ready for a while without its kubelet, so it must have a heartbeat from `since` or later.
    fn verify(&self, server: &Host, host: &Host, since: i64) -> Result<()> {
        ensure!(self.state == "active", "its service is {}", self.state);
        let server = if host.is_server() { api(host).map(|()| host)? } else { server };
        let [node, lease] = ["node", "lease"].map(|kind| format!("{kind}/{}", host.facts.node_name));
        let found = objects(server, &[&node, &lease, "--namespace=kube-node-lease"])?;
        let [node, lease] = &found[..] else { bail!("it has no Node") };
        let (node, renewed) = (Node::of(node), Lease::of(lease).spec().renew_time().parse::<Timestamp>());
        let cause = node.status().conditions().find(ConditionType::Ready).map_or("no status", |ready| ready.message());
        // The user installs a network plugin after the switch to it.
        ensure!(node.is_ready() || lacks_plugin(node), "its Node is not Ready: {}", util::terminal::escape_line(cause));
        ensure!(
            node.status().node_info().boot_id() == self.boot_id && renewed.is_ok_and(|at| at.as_second() >= since),
            "its kubelet has not reported since it started"
        );
        Ok(())
    }
}

/// Whether the node waits for a network plugin. Every runtime words that alike.
pub fn lacks_plugin(node: Node<'_>) -> bool {
    let ready = node.status().conditions().find(ConditionType::Ready);
    ready.is_some_and(|ready| ready.message().contains("cni plugin not initialized"))
}

/// The items of `cox get ARGS` on a server.
pub fn objects(server: &Host, args: &[&str]) -> Result<Vec<Value>> {
    #[derive(Deserialize)]
    struct List {
        items: Vec<Value>,
    }
    server.ssh.reconnect().with_context(|| server.to_string())?;
    Ok(server.json::<List>(&[&["get", REQUEST_TIMEOUT], args].concat())?.items)
}

/// The host's present boot ID. It reconnects if it has to.
pub fn boot_id(host: &Host) -> Result<String> {
    Ok(Service::read(host)?.boot_id)
}

/// Fails unless the server's own API server is ready, which includes reading from a quorum.
pub fn api(server: &Host) -> Result<()> {
    let command = server.command(&["get", "--raw=/readyz", REQUEST_TIMEOUT]);
    server.ssh.reconnect()?;
    server.ssh.run(&command).map(drop).context("its API server is not ready")
}

/// Checks once that the host's service, API server and Node are ready.
/// `server` reads an agent's Node.
pub fn check(server: &Host, host: &Host) -> Result<()> {
    Service::read(host)?.verify(server, host, 0)
}

/// Repeats `attempt` until it succeeds. After the timeout it returns the last error.
pub fn retry<T>(timeout: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < timeout => sleep(POLL.max(began.elapsed() / 30)),
            result => return result,
        }
    }
}

/// Waits until [`check`] passes. The error ends with the host's journal.
pub fn wait(server: &Host, host: &Host, timeout: Duration) -> Result<()> {
    retry(timeout, || check(server, host))
        .map_err(|error| anyhow!("it is not healthy after {}: {error:#}{}", display(timeout), journal(host, 0)))
}

/// The end of the service's log since a time of the host's clock, to append to an error.
pub fn journal(host: &Host, since: i64) -> String {
    let command = format!("journalctl --unit cox.service --since=@{since} --lines=20 --output=cat --no-pager");
    let log = host.ssh.run(&command).unwrap_or_default();
    let lines: String = log.lines().flat_map(|line| ["\n  ", line]).collect();
    if lines.is_empty() { lines } else { format!("\nthe journal of {host} ends:{}", util::terminal::escape(&lines)) }
}

/// A service that is expected to become healthy, and to stay so.
pub struct Probation<'a> {
    host: &'a Host,
    before: Service,
    is_restarted: bool,
}

impl<'a> Probation<'a> {
    /// Requests a restart. It does not wait for systemd, because the unit's start never times out.
    pub fn restart(host: &'a Host) -> Result<Self> {
        let before = Service::read(host)?;
        host.ssh.run("systemctl restart --no-block cox.service").context("cannot restart the service")?;
        Ok(Self { host, before, is_restarted: true })
    }

    /// For a service that an interrupted run has restarted.
    pub fn resume(host: &'a Host) -> Result<Self> {
        Ok(Self { host, before: Service { time: 0, ..Service::read(host)? }, is_restarted: false })
    }

    /// Waits until one process has passed every check for `min_ready`. The error ends with the host's journal.
    pub fn wait(&self, server: &Host, timeout: Duration, min_ready: Duration) -> Result<()> {
        let began = Instant::now();
        let mut restarts = self.before.restarts;
        let mut restarted_at = self.before.time;
        let mut healthy: Option<(u32, Instant)> = None;
        let failure = loop {
            let polled = Instant::now();
            let service = Service::read(self.host);
            if let Ok(service) = &service {
                // The clock may be set back meanwhile.
                restarted_at = restarted_at.min(service.time);
                restarts = restarts.min(service.restarts);
                if service.restarts - restarts >= MAX_EXITS && service.state != "active" {
                    break "cox keeps exiting".to_owned();
                }
            }
            let healthy_for = service.and_then(|service| {
                let is_new = service.pid != self.before.pid || service.boot_id != self.before.boot_id;
                ensure!(!self.is_restarted || is_new, "its service has not restarted");
                service.verify(server, self.host, restarted_at)?;
                let (pid, since) = *healthy.get_or_insert((service.pid, Instant::now()));
                ensure!(pid == service.pid, "cox has exited");
                Ok(since.elapsed())
            });
            match healthy_for {
                Ok(time) if time >= min_ready => return Ok(()),
                Ok(_) => {}
                Err(_) if began.elapsed() < timeout => healthy = None,
                Err(error) => break format!("it is not healthy after {}: {error:#}", display(timeout)),
            }
            // On a slow host, constant checks would take the CPU from the service that is starting.
            sleep(polled.elapsed().clamp(POLL, MAX_POLL));
        };
        bail!("{failure}{}", journal(self.host, restarted_at))
    }
}

/// The servers of the cluster, including those that the cluster file does not list.
pub struct Quorum {
    /// The leader's node name. `None` with an external etcd.
    pub leader: Option<String>,
    /// Whether the API keeps working while one server is down.
    pub tolerates_one: bool,
}

/// The first server among the hosts.
pub fn first_server<'a>(hosts: &[&'a Host]) -> Result<&'a Host> {
    hosts.iter().copied().find(|host| host.is_server()).context("none of the hosts is a server")
}

/// Fails unless every server of the cluster is ready, so that one may stop.
pub fn quorum(hosts: &[&Host]) -> Result<Quorum> {
    #[derive(Deserialize)]
    struct Members {
        leader: Option<String>,
        members: Vec<Member>,
    }
    #[derive(Deserialize)]
    struct Member {
        name: String,
        health: String,
    }
    let server = first_server(hosts)?;
    if server.facts.etcd.is_some() {
        let ready = each(hosts.iter().copied().filter(|host| host.is_server()), api)?;
        return Ok(Quorum { leader: None, tolerates_one: ready.len() > 1 });
    }
    server.ssh.reconnect().with_context(|| server.to_string())?;
    let Members { leader, members } = server.json(&["member", "list"])?;
    let unhealthy = members.iter().filter(|member| member.health != "Healthy");
    crate::hosts::refuse(unhealthy.map(|member| format!("server {} is {}", member.name, member.health)))?;
    Ok(Quorum { leader, tolerates_one: members.len() > 2 })
}

/// Fails unless all hosts and all servers are healthy, and no rotation is in progress.
pub fn require_stable(hosts: &[&Host], timeout: Duration) -> Result<Quorum> {
    let server = first_server(hosts)?;
    let all = || each(hosts, |host| check(server, host)).and_then(|_| quorum(hosts));
    let quorum = retry(timeout.min(RECOVERY), all).map_err(|error| {
        anyhow!(
            "the cluster is not healthy\n{error:#}\nhint: `cox status` on that host shows more. Repair it, or remove \
             it from the cluster"
        )
    })?;
    require_no_rotation(server)?;
    Ok(quorum)
}

/// A CA rotation restarts the machines in its own order, and an older binary may not be able to finish either kind.
fn require_no_rotation(server: &Host) -> Result<()> {
    #[derive(Deserialize)]
    struct Secrets {
        rotation: Option<Rotation>,
    }
    /// The part that every version has, of the record of either kind of rotation.
    #[derive(Deserialize)]
    struct Rotation {
        phase: Phase,
    }
    #[derive(Deserialize, PartialEq)]
    enum Phase {
        /// A machine's last phase in a CA rotation.
        Drop,
        Complete,
        #[serde(other)]
        Unfinished,
    }
    let path = quote(&format!("{}/pki/{}", server.facts.data_dir, datadir::layout::CA_ROTATION));
    let state = server.run(&format!("{EXISTS}\nif exists {path}; then cat {path}; else echo null; fi"))?;
    let state: Option<Rotation> =
        serde_json::from_str(&state).with_context(|| format!("cannot parse {path} on {server}"))?;
    ensure!(
        state.is_none_or(|state| state.phase != Phase::Unfinished),
        "a CA rotation is in progress\nhint: finish it with `cox certificates rotate-ca --resume` on a server"
    );
    let Secrets { rotation } = server.json(&["secrets", "status"])?;
    ensure!(
        rotation.is_none_or(|rotation| rotation.phase == Phase::Complete),
        "an encryption key rotation is in progress\nhint: finish it with `cox secrets rotate-key` on a server"
    );
    Ok(())
}
