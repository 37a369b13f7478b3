//! Upgrades three servers and an agent one at a time under load, and checks the cluster at every mix of versions.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use testkit::kubectl::PATIENCE;
use testkit::net::run as execute;
use testkit::{Kubectl, Machines, wait_for};

use super::traffic::Traffic;

pub const SERVERS: [usize; 3] = [1, 2, 3];
pub const AGENT: usize = 4;
pub const NODES: [usize; 4] = [1, 2, 3, AGENT];

const DNS_NAME: &str = "web.default.svc.cluster.local";
/// The changelog asks for this pause, because 0.2.0 cannot take over the sockets that a stopped `cox` leaves open.
const DOWNGRADE_PAUSE: Duration = Duration::from_secs(6);

const DEPLOYMENT: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web-NODE}
spec:
  selector: {matchLabels: {node: NODE}}
  template:
    metadata: {labels: {app: web, node: NODE}}
    spec:
      nodeName: NODE
      containers:
        - {name: web, image: 'hello:dev', readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1}}
";

const SERVICE: &str = "
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
";

/// Where the cluster ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Trip {
    OneWay,
    /// Back on the old version, to which the machines return in reverse order.
    Round,
}

/// Runs the upgrade from the program `old` to the program `new`. Fails on any lost request or restarted container.
pub fn run(old: &Path, new: &Path, trip: Trip) -> Result<()> {
    let machines = Machines::new(new, NODES.len())?;
    // The old version needed no tunnel on one segment, so a firewall may block it. A detour through it loses requests.
    let block_vxlan = "add table bridge firewall; \
                       add chain bridge firewall f { type filter hook forward priority 0; }; \
                       add rule bridge firewall f udp dport 8472 drop";
    execute(machines.on_switch("nft").arg(block_vxlan))?;
    let upgraded = upgrade(&machines, old, new, trip);
    if upgraded.is_err() {
        for machine in NODES.map(|number| machines.machine(number)) {
            eprintln!("the log of {} ends:\n{}", machine.name, machine.log());
        }
    }
    upgraded
}

fn upgrade(machines: &Machines, old: &Path, new: &Path, trip: Trip) -> Result<()> {
    let starts = create_cluster(machines, old)?;
    let kubectl = machines.kubectl()?;
    let service = deploy(machines, old, &kubectl)?;
    let before = containers(&kubectl)?;
    check_mix(machines, "stage-0")?;

    let traffic = Traffic::start(machines, service)?;
    let replace = |number: usize, from: &Path, to: &Path, step: &str| {
        traffic.without_server(number, || {
            cox(machines, number, from, &["down"])?;
            if to == old {
                std::thread::sleep(DOWNGRADE_PAUSE);
            }
            // The command line that the old version ran, as in a systemd unit that nobody edited.
            cox(machines, number, to, &starts[number - 1].iter().map(String::as_str).collect::<Vec<_>>()).map(drop)
        })?;
        check_mix(machines, &format!("{step}-{number}"))
            .with_context(|| format!("check after m{number} was {step}"))?;
        println!("m{number} is {step}, and every server works with every node");
        anyhow::Ok(())
    };
    NODES.into_iter().try_for_each(|number| replace(number, old, new, "upgraded"))?;
    if trip == Trip::Round {
        NODES.into_iter().rev().try_for_each(|number| replace(number, new, old, "downgraded"))?;
    }
    traffic.finish(&kubectl)?;

    let after = containers(&kubectl)?;
    ensure!(before == after, "containers were restarted or replaced\nbefore: {before:#?}\nafter: {after:#?}");
    println!("all {} containers ran throughout", after.len());
    Ok(())
}

fn cox(machines: &Machines, number: usize, program: &Path, words: &[&str]) -> Result<String> {
    let machine = machines.machine(number);
    execute(machine.command(program)?.args(words).arg("--data-dir").arg(machine.data()).env("HOME", machines.home()))
}

/// Starts all machines with `old`, and returns the arguments that started each.
fn create_cluster(machines: &Machines, old: &Path) -> Result<Vec<Vec<String>>> {
    let first = ["server", "--detach"];
    cox(machines, 1, old, &first)?;
    let url = format!("https://{}:6443", machines.machine(1).ip);
    let server_token = cox(machines, 1, old, &["token", "create", "--server"])?;
    let agent_token = cox(machines, 1, old, &["token", "create"])?;
    let server = ["server", "--detach", "--join", &url, "--token", server_token.trim()];
    let agent = ["agent", "--detach", "--server", &url, "--token", agent_token.trim()];
    let starts: [&[&str]; 4] = [&first, &server, &server, &agent];
    for (number, words) in NODES.into_iter().zip(starts).skip(1) {
        cox(machines, number, old, words)?;
    }
    Ok(starts.iter().map(|words| words.iter().map(|word| (*word).to_owned()).collect()).collect())
}

/// Runs one web server on each node, and returns the address of their Service.
fn deploy(machines: &Machines, old: &Path, kubectl: &Kubectl) -> Result<IpAddr> {
    let image = machines.home().join("hello.tar");
    testkit::hello::image()?.busybox()?.write(&image)?;
    for number in NODES {
        cox(machines, number, old, &["image", "load", &image.to_string_lossy()])?;
        kubectl.apply(&DEPLOYMENT.replace("NODE", &machines.machine(number).name))?;
    }
    kubectl.apply(SERVICE)?;
    kubectl.kubectl(&["wait", "deployment", "--all", "--for=condition=Available", "--timeout=120s"])?;
    let service = kubectl.get(&["service", "web"])?;
    service["spec"]["clusterIP"].as_str().unwrap_or_default().parse().context("read the Service's address")
}

/// What identifies each web container's current run.
fn containers(kubectl: &Kubectl) -> Result<BTreeSet<String>> {
    let pods = kubectl.get(&["pods", "--selector=app=web"])?;
    let describe = |pod: &Value| {
        let status = &pod["status"]["containerStatuses"][0];
        format!("{} {} {} {}", pod["metadata"]["uid"], status["containerID"], status["restartCount"], status["state"])
    };
    let all: BTreeSet<String> = pods["items"].as_array().into_iter().flatten().map(describe).collect();
    ensure!(all.len() == NODES.len(), "expected one web Pod on each node, found {all:#?}");
    Ok(all)
}

/// Checks that Secrets cross between all servers, that every server reaches every kubelet, that DNS works on every
/// node, and that the controllers and the scheduler start new Pods.
fn check_mix(machines: &Machines, name: &str) -> Result<()> {
    let servers = SERVERS.iter().map(|number| machines.kubectl_on(*number)).collect::<Result<Vec<_>>>()?;
    for (index, writer) in servers.iter().enumerate() {
        let secret = format!("{name}-{index}");
        writer.kubectl(&["create", "secret", "generic", &secret, "--from-literal=key=value"])?;
        for reader in &servers {
            ensure!(reader.get(&["secret", &secret])?["data"]["key"] == "dmFsdWU=", "Secret {secret} differs");
        }
        for node in NODES {
            let deployment = format!("deployment/web-m{node}");
            let response = writer.kubectl(&["exec", &deployment, "--", "/bin/nslookup", "-type=a", DNS_NAME])?;
            ensure!(response.contains(&format!("Name:\t{DNS_NAME}")), "DNS on m{node} returned: {response}");
        }
    }
    let kubectl = &servers[0];
    kubectl.kubectl(&["create", "deployment", name, "--image=hello:dev", "--replicas=4"])?;
    kubectl.kubectl(&["rollout", "status", "deployment", name, "--timeout=120s"])?;
    kubectl.kubectl(&["delete", "deployment", name])?;
    wait_for("the Deployment's Pods to be deleted", PATIENCE, || {
        let left = kubectl.kubectl(&["get", "pods", "--selector", &format!("app={name}"), "-o", "name"])?;
        Ok(left.is_empty().then_some(()))
    })
}
