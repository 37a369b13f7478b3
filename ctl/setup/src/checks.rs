//! The checks that run on the hosts before any change: `cox check`, and the ports between the hosts.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use config::mode::Mode;
use config::network::{ClusterNetwork, PEER_PORT, VXLAN_PORT};
use config::schema::Schema;
use config::secrets::has_credentials;
use serde::Deserialize;

use crate::hosts::{Host, each, refuse};
use crate::plan::Step;
use crate::probe::{Endpoint, Listening, Request, Unreachable};
use crate::progress::{self, Warnings};
use crate::settings::{self, tunnel_address, value};
use crate::ssh::{Output, Process, TIMEOUT, quote};

/// The checks that judge a change of settings. A member's other problems must not prevent one.
const OF_SETTINGS: [&str; 3] = ["api-address", "ranges", "settings"];
/// The names of settings that name a file to read end like this.
const FILE_SUFFIXES: [&str; 3] = ["file", "-config", "private-registry"];
const ADDRESS_HINT: &str = "if a host has several addresses, choose one with the setting node-interface or node-ip";

/// A listed host, with a `cox` that runs there.
#[derive(Clone, Copy)]
pub struct Subject<'a> {
    pub host: &'a Host,
    pub step: &'a Step,
    pub program: &'a str,
}

impl fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.host.fmt(f)
    }
}

#[derive(Deserialize)]
struct Report {
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
struct Finding {
    check: String,
    status: Status,
    node: Option<String>,
    message: String,
    fix: Option<String>,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Status {
    Warning,
    Error,
    #[serde(other)]
    Other,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.iter().try_for_each(|node| write!(f, "node {node}: "))?;
        write!(f, "{}: {}", self.check, self.message)?;
        self.fix.iter().try_for_each(|fix| write!(f, "\nhint: {fix}"))
    }
}

/// Collects the warnings of `cox check`, and fails with its errors.
fn judge(host: &Host, output: Output, warnings: &Warnings, counts: impl Fn(&Finding) -> bool) -> Result<()> {
    let Ok(Report { findings }) = serde_json::from_str(&output.stdout) else {
        return output.checked().and(Err(anyhow!("cannot parse the output of `cox check`")));
    };
    let counts = &counts;
    let with = |status: Status| findings.iter().filter(move |finding| finding.status == status && counts(finding));
    with(Status::Warning).for_each(|finding| warnings.add(host, &finding.to_string()));
    // The caller's context names the host only before the first error.
    refuse(with(Status::Error).enumerate().map(|(index, finding)| match finding.node {
        None if index > 0 => format!("{host}: {finding}"),
        _ => finding.to_string(),
    }))
}

/// Tests the running cluster's network, and the API address, from these nodes.
pub fn network(server: &Host, nodes: &[&str], timeout: Duration) -> Result<()> {
    // Hosts that need a longer --timeout also need longer for each path.
    let timeout = format!("--timeout={}s", (timeout.as_secs() / 10).clamp(30, 120));
    let command = server.command(&["check", "--network", "-o", "json", &timeout, "--nodes", &nodes.join(",")]);
    let output = server.ssh.output(&command, TIMEOUT * 3);
    let judged = output.and_then(|output| judge(server, output, &Warnings::default(), |_| true));
    judged.with_context(|| format!("the network check failed on {server}"))?;
    progress::say("the network check passed");
    Ok(())
}

/// The node address that each host will have, where it is known. It checks nothing.
pub fn addresses(subjects: &[Subject<'_>], network: &ClusterNetwork) -> Result<Vec<Option<IpAddr>>> {
    let warnings = Warnings::default();
    each(subjects, |subject| {
        let Probe { process, listening, .. } = Probe::start(*subject, network, &warnings)?;
        process.map(|process| process.finish(TIMEOUT)).transpose()?;
        Ok(listening.map(|listening| listening.ip))
    })
}

/// Runs all checks, and returns each host's node address where it is known.
pub fn run(subjects: &[Subject<'_>], network: &ClusterNetwork) -> Result<Vec<Option<IpAddr>>> {
    let warnings = Warnings::default();
    let mut probes = each(subjects, |subject| Probe::start(*subject, network, &warnings))?;
    let addresses: Vec<Option<IpAddr>> = probes.iter().map(|probe| Some(probe.listening?.ip)).collect();
    refuse(addresses.iter().enumerate().filter_map(|(index, address)| {
        let other = subjects[addresses[..index].iter().position(|other| other == address)?];
        Some(format!("{}: it has the same address as {other}: {}\nhint: {ADDRESS_HINT}", subjects[index], (*address)?))
    }))?;
    let peers: Vec<Peer<'_>> = probes.iter().filter_map(Probe::peer).collect();
    let ports = each(&mut probes, |probe| probe.test(&peers, network.https_port)).and_then(|failures| {
        let failed = subjects.iter().zip(failures).filter(|(_, failures)| !failures.is_empty());
        let hint = "the routes and the firewalls of the hosts and the network must admit these ports";
        refuse(failed.map(|(subject, failures)| format!("{subject}: {}", failures.join("; "))))
            .map_err(|error| anyhow!("{error:#}\nhint: {hint}; {ADDRESS_HINT}"))
    });
    // `cox check` needs the ports that the probes hold.
    each(probes, |probe| probe.process.map(|process| process.finish(TIMEOUT)).transpose())?;
    let servers = peers.iter().filter(|peer| peer.step.mode != Mode::Agent);
    let servers: Vec<String> = servers.map(|peer| peer.listening.ip.to_string()).collect();
    let changing = subjects.iter().filter(|it| it.step.needs_check());
    let machines = each(changing, |subject| machine(subject, &servers, &warnings));
    refuse(machines.err().into_iter().chain(ports.err()))?;
    Ok(addresses)
}

fn machine(Subject { host, step, program }: &Subject<'_>, servers: &[String], warnings: &Warnings) -> Result<()> {
    let mut values = step.settings.effective.clone();
    // The values go into a command line.
    values.retain(|_, values| !has_credentials(values));
    if !values.contains_key("etcd-servers") {
        values.retain(|name, _| !name.starts_with("etcd-") || name.starts_with("etcd-snapshot-"));
    }
    let mut script = String::new();
    for name in values.keys().filter(|name| FILE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))) {
        let Some(path) = value(&values, name).filter(|path| path.starts_with('/')) else { continue };
        let message = quote(&format!("{name}: {path} does not exist\nhint: copy the file to the host first"));
        script += &format!("[ -e {} ] || {{ printf %s {message} >&2; exit 1; }}\n", quote(path));
    }
    let (peers, flags) = (servers.join(","), settings::flags(&Schema::of(step.mode), &values));
    let mut words = vec![*program, "check", "-o", "json"];
    if values.contains_key("api-address") && servers.len() > 1 {
        words.extend(["--peers", &peers]);
    }
    words.extend([step.mode.name(), "--config=/dev/null", "--data-dir", &host.facts.data_dir]);
    script += &words.into_iter().chain(flags.iter().map(String::as_str)).map(quote).collect::<Vec<_>>().join(" ");
    judge(host, host.ssh.output(&script, TIMEOUT)?, warnings, |finding| {
        step.is_new() || OF_SETTINGS.contains(&&*finding.check)
    })
}

struct Probe<'a> {
    subject: Subject<'a>,
    /// `None` if the host's `cox` is too old to have the command.
    process: Option<Process>,
    listening: Option<Listening>,
}

impl fmt::Display for Probe<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.subject.fmt(f)
    }
}

#[derive(Clone, Copy)]
struct Peer<'a> {
    step: &'a Step,
    listening: Listening,
    /// Whether its probe or its `cox` has the ports open.
    is_open: bool,
}

impl<'a> Probe<'a> {
    fn start(subject: Subject<'a>, network: &ClusterNetwork, warnings: &Warnings) -> Result<Self> {
        let Subject { host, step, program } = subject;
        // A plugin on the PATH would run in place of the command.
        let probe = format!("env PATH=/dev/null {} cluster probe", quote(program));
        let script = format!("{probe} --help >/dev/null 2>&1 || {{ echo null; exit; }}\nexec {probe}");
        let mut process = host.ssh.start(&script)?;
        let (settings, network) = (step.settings.effective.clone(), network.clone());
        let request = Request { mode: step.mode, settings, network, listen: step.is_new(), explain: true };
        process.send(&serde_json::to_string(&request)?);
        let listening: Option<Listening> = serde_json::from_str(&process.line(TIMEOUT)?)?;
        if listening.is_none() && step.is_new() {
            warnings.add(host, "the ports are not tested, because the package's cox cannot run `cox cluster probe`");
        }
        let known = host.facts.node_ip.map(|ip| Listening { ip, kubelet_port: None, echoes: false });
        Ok(Self { subject, process: listening.map(|_| process), listening: listening.or(known) })
    }

    fn peer(&self) -> Option<Peer<'a>> {
        let Subject { host, step, .. } = self.subject;
        let is_serving = host.facts.is_active && host.facts.service == Some(step.mode);
        let is_open = if step.is_new() { self.process.is_some() } else { is_serving };
        Some(Peer { step, listening: self.listening?, is_open })
    }

    /// Returns a phrase for each endpoint that the host cannot reach.
    fn test(&mut self, peers: &[Peer<'_>], https_port: u16) -> Result<Vec<String>> {
        let (Some(own), Some(process)) = (self.peer(), &mut self.process) else { return Ok(Vec::new()) };
        process.send(&serde_json::to_string(&endpoints(own, peers, https_port))?);
        let failed: Vec<Unreachable> = serde_json::from_str(&process.line(TIMEOUT)?)?;
        Ok(failed.iter().map(ToString::to_string).collect())
    }
}

/// What `from` must reach. Paths between two members are left to the network check.
fn endpoints(from: Peer<'_>, peers: &[Peer<'_>], https_port: u16) -> Vec<Endpoint> {
    let has = |peer: &Peer<'_>, name, expected| value(&peer.step.settings.effective, name) == Some(expected);
    let without_tunnel = [("pod-network", "direct"), ("pod-network", "cni"), ("without-pod-network", "true")];
    let may_tunnel = |peer: &Peer<'_>| !without_tunnel.iter().any(|&(name, value)| has(peer, name, value));
    // Node addresses are then reachable only through the tunnel, which does not exist yet.
    let spans_networks = peers.iter().any(|peer| has(peer, "tunnel-external-ip", "true"));
    let mut endpoints = Vec::new();
    for to in peers.iter().filter(|to| to.is_open && (from.step.is_new() || to.step.is_new())) {
        let (Listening { ip, kubelet_port, echoes }, values) = (to.listening, &to.step.settings.effective);
        let tcp = |ip, port| Endpoint::Tcp(SocketAddr::new(ip, port));
        match (from.step.mode, to.step.mode) {
            _ if ip == from.listening.ip => continue,
            (_, Mode::Agent) => {}
            (Mode::Agent, _) => endpoints.push(tcp(tunnel_address(values).unwrap_or(ip), https_port)),
            _ if values.contains_key("etcd-servers") => endpoints.push(tcp(ip, https_port)),
            _ => endpoints.extend([tcp(ip, https_port), tcp(ip, PEER_PORT)]),
        }
        if !spans_networks {
            endpoints.extend(kubelet_port.map(|port| tcp(ip, port)));
            let is_testable = echoes && may_tunnel(&from) && may_tunnel(to);
            endpoints.extend(is_testable.then(|| Endpoint::Udp(SocketAddr::new(ip, VXLAN_PORT))));
        }
    }
    endpoints
}
