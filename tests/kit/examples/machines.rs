//! A cluster of several machines for whoever wants to try something on it, such as Kubernetes' own end-to-end suite:
//! `machines COX COUNT IMAGES COMMAND…` starts a server and COUNT - 1 agents, loads every `.tar` of the folder IMAGES
//! on each, and runs the command on the first machine with KUBECONFIG set. When it ends, so do the machines. What Pods
//! pull by the images' names comes from registries on the machines' loopback. With `RUNTIME=containerd` that runs the
//! containers; else runc runs those of the suite's handler `test-handler`.
//!
//! `CLUSTER_CIDR` is passed to the server as `--cluster-cidr`. The machines have addresses only in its families.
//!
//! With `DISRUPTIVE=1` the command can stop, start and kill each machine's `cox` over SSH: see `machine_service.sh`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde_json::Value;
use testkit::net::run;
use testkit::registry::{ADDRESS, Registry};
use testkit::{Machines, containerd, kubectl, sshd};

const SERVICE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/machine_service.sh");

fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [cox, count, images, command, rest @ ..] = &words[..] else {
        bail!("usage: machines COX COUNT IMAGES COMMAND…");
    };
    let cox = std::fs::canonicalize(cox).with_context(|| format!("find {cox}"))?;
    let count: usize = count.parse().with_context(|| format!("read the count {count:?}"))?;
    let cluster_cidr = std::env::var("CLUSTER_CIDR").ok();
    let (machines, server) = boot(&cox, count, cluster_cidr.as_deref())?;
    let is_disruptive = std::env::var("DISRUPTIVE").is_ok_and(|value| value == "1");
    if is_disruptive {
        start_ssh(&machines)?;
    }
    let images = archives(Path::new(images))?;
    let registries: Vec<_> =
        (1..=count).map(|number| Registry::on(machines.machine(number), machines.home())).collect::<Result<_>>()?;
    let mut mirrors = Vec::new();
    for image in &images {
        mirrors.extend(push(&machines, image)?);
    }
    mirrors.sort();
    mirrors.dedup();
    let is_containerd = std::env::var("RUNTIME").is_ok_and(|name| name == "containerd");
    let mut flags: Vec<_> = mirrors.iter().map(|name| format!("--registry-mirror={name}=http://{ADDRESS}")).collect();
    flags.push("--runtime-handler=test-handler=/usr/sbin/runc".to_owned());
    let mut runtimes = Vec::new();
    for machine in (1..=count).map(|number| machines.machine(number)) {
        // As systemd has it: suites mount on a node what they want to see in Pods.
        run(machine.command("mount")?.args(["--make-rshared", "/"]))?;
        if is_containerd {
            runtimes.push(containerd::start(machine)?);
            flags = vec![containerd::FLAG.to_owned()];
        }
    }
    let ranges = cluster_cidr.map(|ranges| format!("--cluster-cidr={ranges}"));
    let start = |number: usize, words: &[&str]| {
        let words: Vec<&str> = words.iter().copied().chain(flags.iter().map(String::as_str)).collect();
        if is_disruptive {
            start_supervised(&machines, number, &cox, &words)
        } else {
            run(&mut machines.cox(number, &words)?).map(drop)
        }
    };
    start(1, &["server", "--detach"].into_iter().chain(ranges.as_deref()).collect::<Vec<_>>())?;
    let token = run(&mut machines.cox(1, &["token", "create"])?)?;
    for number in 2..=count {
        let join = ["agent", "--server", &server, "--token", token.trim(), "--detach"];
        start(number, &join)?;
    }
    for image in &images {
        for number in 1..=count {
            if is_containerd {
                containerd::load(machines.machine(number), image)?;
            } else {
                run(&mut machines.cox(number, &["image", "load", &image.to_string_lossy()])?)?;
            }
        }
    }
    let client = machines.kubectl()?;
    for number in 1..=count {
        let ready = |node: &Value| kubectl::condition(node, "Ready") == Some("True");
        client.wait(&["node", &machines.machine(number).name], "Ready", ready)?;
    }
    let mut suite = machines.machine(1).command(command)?;
    if is_disruptive {
        suite.env("KUBE_SSH_USER", "root").env("KUBE_SSH_KEY_PATH", machines.home().join("identity"));
    }
    let status = suite.args(rest).env("KUBECONFIG", &client.kubeconfig).status();
    let status = status.with_context(|| format!("run {command}"))?;
    // The machines end before the process does.
    drop((runtimes, registries, machines));
    std::process::exit(status.code().unwrap_or(1))
}

/// Starts an SSH server on each machine, whose sessions find the stand-ins for systemctl, sudo and pgrep.
fn start_ssh(machines: &Machines) -> Result<()> {
    let path = "SetEnv PATH=/run/machine-service/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    let program = sshd::configure(machines.home(), path)?;
    for machine in machines.all() {
        run(machine.command(SERVICE)?.arg("prepare").arg(machines.home()).arg(&machine.dir).arg(&program))?;
    }
    Ok(())
}

/// Runs `cox WORDS` with the settings that disruptive tests expect, and restarts it whenever a test kills it.
fn start_supervised(machines: &Machines, number: usize, cox: &Path, words: &[&str]) -> Result<()> {
    let machine = machines.machine(number);
    let external_ip = format!("--node-external-ip={}", machine.ip);
    let mut words = [words, &[external_ip.as_str(), "--kubelet-arg=healthz-port=10248"]].concat();
    if number == 1 {
        // Tests use the API while their Pod's kubelet is stopped, so that must not be the server's.
        words.push("--node-taint=node-role.kubernetes.io/control-plane:NoSchedule");
    }
    run(&mut machines.cox(number, &words)?)?;
    let mut service = machine.command(SERVICE)?;
    service.arg("supervise").arg(cox).args(words).arg("--data-dir").arg(machine.data());
    run(service.env("HOME", machines.home())).map(drop)
}

/// Starts machines with addresses in the families of `cluster_cidr`. Also returns the URL at which agents join.
fn boot(cox: &Path, count: usize, cluster_cidr: Option<&str>) -> Result<(Machines, String)> {
    let ranges = cluster_cidr.unwrap_or_default();
    let has_ipv6 = ranges.contains(':');
    let machines = if has_ipv6 { Machines::dual_stack(cox, count)? } else { Machines::new(cox, count)? };
    if has_ipv6 && !ranges.contains('.') {
        for machine in machines.all() {
            run(machine.command("ip")?.args(["-4", "address", "flush", "dev", "eth0"]))?;
        }
    }
    let is_ipv6_primary = ranges.split(',').next().is_some_and(|range| range.contains(':'));
    let host = if is_ipv6_primary { "[fd31:99::1]" } else { &machines.machine(1).ip };
    let server = format!("https://{host}:6443");
    Ok((machines, server))
}

/// Pushes an archive's images by all their names to the first machine's registry; the registries of those names.
fn push(machines: &Machines, archive: &Path) -> Result<Vec<String>> {
    let archive = archive.to_string_lossy();
    let list = run(machines.machine(1).command("tar")?.args(["xOf", &archive, "manifest.json"]))?;
    let list: Value = serde_json::from_str(&list).with_context(|| format!("read the manifest of {archive}"))?;
    let tags = list.as_array().into_iter().flatten().flat_map(|image| image["RepoTags"].as_array()).flatten();
    let mut registries = Vec::new();
    for tag in tags.filter_map(Value::as_str) {
        let (registry, name) = tag.split_once('/').with_context(|| format!("{tag} names no registry"))?;
        let mut command = machines.machine(1).command("skopeo")?;
        command.args(["copy", "--quiet", "--insecure-policy", "--dest-tls-verify=false"]);
        run(command.args([format!("docker-archive:{archive}:{tag}"), format!("docker://{ADDRESS}/{name}")]))?;
        registries.push(registry.to_owned());
    }
    Ok(registries)
}

/// The archives of a folder, in the order of their names.
fn archives(folder: &Path) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))?;
    let mut found: Vec<PathBuf> = entries.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?;
    found.retain(|path| path.extension().is_some_and(|ending| ending == "tar"));
    found.sort();
    Ok(found)
}
