//! The steps of a run. The commands are those of the guides install.md and multi-node.md, and of networking.md.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use testkit::Service;

use super::machine::{GATEWAY, Lan, Machine, SUBNET, retry, retry_for};
use super::workload::{self, CONVERGENCE, IMAGE, OUTSIDE_PORT, REPLICAS, STOPPED};

/// The port that a Docker container publishes.
const DOCKER_PORT: u16 = 8081;
/// What systemd prints on the console when it gives up on a process or a mount during shutdown.
const SHUTDOWN_FAULTS: [&str; 3] = ["Waiting for process", "Failed unmounting", "Failed to unmount"];

pub struct Input {
    pub deb: PathBuf,
    /// A directory for this run's files.
    pub work: PathBuf,
    pub all_servers: bool,
}

/// Prints each step with its duration, and counts the failures.
#[derive(Default)]
pub struct Report {
    failures: usize,
}

impl Report {
    /// A step that later ones depend on.
    pub fn require<T>(&mut self, title: &str, step: impl FnOnce() -> Result<T>) -> Result<T> {
        let started = Instant::now();
        let result = step();
        println!("{:<6} {:>4} s  {title}", if result.is_ok() { "ok" } else { "FAILED" }, started.elapsed().as_secs());
        result.with_context(|| title.to_owned())
    }

    /// A step after whose failure the run goes on.
    pub fn check(&mut self, title: &str, step: impl FnOnce() -> Result<()>) {
        if let Err(error) = self.require(title, step) {
            self.failures += 1;
            println!("{error:#}");
        }
    }

    /// Fails if a step has.
    pub fn finish(self) -> Result<()> {
        ensure!(self.failures == 0, "{} steps failed", self.failures);
        Ok(())
    }
}

/// `vm1` is the first server, `vm2` has Docker, and `vm3` has ufw.
struct Scenario<'a> {
    lan: &'a Lan,
    machines: &'a [Machine<'a>; 3],
    input: &'a Input,
}

/// Runs all steps on machines that were just switched on.
pub fn run<'a>(lan: &'a Lan, machines: &'a [Machine<'a>; 3], input: &'a Input) -> Result<()> {
    let scenario = Scenario { lan, machines, input };
    let [first, docker, ufw] = machines;
    let mut report = Report::default();
    let _outside = workload::serve_outside(lan, &input.work, &input.deb)?;
    report.require("boot", || scenario.on_each(|machine| retry(|| machine.run("true")).map(drop)))?;
    report.require("install the package", || scenario.install_package())?;
    println!("{}", first.run(r#". /etc/os-release; echo "$PRETTY_NAME, Linux $(uname -r), $(cox --version)""#)?);
    report.require("start Docker on vm2, and enable ufw on vm3", || scenario.start_firewalls())?;
    report.check("cox check", || scenario.on_each(|machine| machine.run("cox check server").map(drop)));
    report.require("cox install", || scenario.form_cluster())?;
    report.require("scale a Deployment across the machines", || scenario.deploy())?;
    report.check("traffic", || scenario.check_traffic());
    report.check("cox check --network", || first.run("cox check --network").map(drop));
    report.check("containers are confined and limited", || scenario.check_confinement());
    report.check("cox chaos delays and freezes a Pod, and both end", || scenario.check_faults());
    report.check("containers survive systemctl restart", || scenario.restart_services());
    report.check("traffic after Docker restarts and ufw reloads", || {
        docker.run("systemctl restart docker")?;
        ufw.run("ufw reload")?;
        scenario.check_traffic()
    });
    for machine in machines {
        let name = &machine.name;
        report.require(&format!("reboot {name}"), || scenario.restart(machine, "systemctl reboot"))?;
        report.check(&format!("{name} shut down gracefully"), || check_shutdown(machine));
        report.check("traffic", || scenario.check_traffic());
    }
    report.require("reset vm1 without a shutdown", || scenario.restart(first, "echo b >/proc/sysrq-trigger"))?;
    report.check("traffic", || scenario.check_traffic());
    report.require("reboot vm2 before its DHCP server is up", || scenario.lease_late(docker))?;
    report.check("traffic", || scenario.check_traffic());
    report.check("cox status reports no problem", || scenario.on_each(check_status));
    report.check("uninstall", || scenario.uninstall());
    report.finish()
}

impl Scenario<'_> {
    /// Runs a step on all machines at once.
    fn on_each(&self, step: impl Fn(&Machine<'_>) -> Result<()> + Sync) -> Result<()> {
        std::thread::scope(|scope| {
            let threads = self.machines.each_ref().map(|machine| scope.spawn(|| step(machine)));
            threads.into_iter().try_for_each(|thread| thread.join().ok().context("a step panicked")?)
        })
    }

    fn install_package(&self) -> Result<()> {
        self.on_each(|machine| {
            machine.run(&format!(
                "curl -fsS --remote-name-all 'http://{GATEWAY}:{OUTSIDE_PORT}/{{coxswain.deb,web.tar}}'"
            ))?;
            machine.run("dpkg -i coxswain.deb")?;
            machine.run(&format!("install -d -m 777 {STOPPED}; findmnt -t cgroup2 /sys/fs/cgroup >cgroup")).map(drop)
        })
    }

    fn start_firewalls(&self) -> Result<()> {
        let [_, docker, ufw] = self.machines;
        docker.run(&format!(
            "systemctl enable --now docker; docker load -i web.tar
             docker run -d --name web --restart always --stop-signal KILL -p {DOCKER_PORT}:80 {IMAGE} \
               httpd -f -p 80 -h /etc
             iptables -S FORWARD | grep -x -- '-P FORWARD DROP'"
        ))?;
        let tcp = if self.input.all_servers { "6443,2380,10250" } else { "10250" };
        ufw.run(&format!(
            "ufw allow from {GATEWAY} to any port 22 proto tcp
             ufw allow from {SUBNET} to any port {tcp} proto tcp
             ufw allow from {SUBNET} to any port 8472 proto udp
             ufw allow 30080/tcp
             ufw --force enable"
        ))?;
        Ok(())
    }

    fn form_cluster(&self) -> Result<()> {
        let [first, others @ ..] = self.machines;
        first.run("cox install server")?;
        let (create, join) = match self.input.all_servers {
            true => ("cox token create --server", "server --join"),
            false => ("cox token create", "agent --server"),
        };
        let token = first.run(create)?;
        for machine in others {
            machine.run(&format!("echo '{token}' >token"))?;
            machine.run(&format!("cox install {join} https://{}:6443 --token-file token", first.ip))?;
        }
        Ok(())
    }

    fn deploy(&self) -> Result<()> {
        self.on_each(|machine| machine.run("cox image load web.tar").map(drop))?;
        let first = &self.machines[0];
        first.run(&format!("cox apply -f - <<'END'\n{}END", workload::MANIFEST))?;
        first.run(&format!("cox scale deployment web --replicas {REPLICAS}"))?;
        workload::ready_pods(self.machines).map(drop)
    }

    fn check_traffic(&self) -> Result<()> {
        workload::check_traffic(self.lan, self.machines)?;
        self.check_docker()
    }

    /// The cluster's rules must leave Docker's published ports working.
    fn check_docker(&self) -> Result<()> {
        let fetch =
            format!("timeout 20 busybox wget -Y off -q -O - http://{}:{DOCKER_PORT}/group", self.machines[1].ip);
        retry_for(CONVERGENCE, || self.lan.shell(&fetch)).map(drop).context("reach Docker's container from outside")
    }

    /// What needs AppArmor, cgroup v2 or a shared root mount, which the test suite's host may lack.
    fn check_confinement(&self) -> Result<()> {
        let first = &self.machines[0];
        // systemd rewrites the cgroups that it considers its own when it reloads.
        self.on_each(|machine| machine.run("systemctl daemon-reload").map(drop))?;
        let files = "/proc/1/attr/current /proc/1/cgroup /sys/fs/cgroup/memory.max";
        let seen = first.run(&format!("cox exec deployment/web -- cat {files}"))?;
        ensure!(seen == "cox-default (enforce)\n0::/\n67108864", "{files} hold:\n{seen}");
        first.run("cox exec daemonset/plugin -- sh -c 'test -b /dev/vda && test -d /sys/fs/cgroup/system.slice'")?;
        // A container that mounts the host's cgroup hierarchy anew would reset its options.
        self.on_each(|machine| machine.run("findmnt -t cgroup2 /sys/fs/cgroup | diff cgroup -").map(drop))
    }

    /// A delay needs netem, and a freeze here is on cgroup v2. The test suite's host may have neither.
    fn check_faults(&self) -> Result<()> {
        let (first, pods) = (&self.machines[0], workload::ready_pods(self.machines)?);
        let workload::Pod { name, ip, .. } = pods.first().context("no Pod is ready")?;
        let expect_delay = |expected: bool| {
            let output = first.run(&format!("busybox ping -c 3 -W 10 {ip}"))?;
            let fastest = output.rsplit_once("= ").and_then(|(_, times)| times.split('/').next()?.parse::<f64>().ok());
            let fastest = fastest.with_context(|| format!("ping printed no times:\n{output}"))?;
            ensure!((fastest >= 300.0) == expected, "the fastest round trip took {fastest} ms");
            Ok(())
        };
        let expect_frozen = |expected: bool| {
            let state = first.run(&format!("cox exec {name} -- cat /proc/1/stat"))?;
            ensure!(state.contains(") T ") == expected, "the Pod's first process is: {state}");
            Ok(())
        };
        // The command is killed, so the node must end the fault.
        let inject = |fault: &str| {
            let command = format!("cox chaos {fault} pod/{name} --duration 1m");
            first.run(&format!("timeout -s KILL 15 {command} >fault 2>&1 || grep 'for 1m' fault || ! cat fault"))
        };
        inject("delay --latency 300ms")?;
        expect_delay(true)?;
        retry(|| expect_delay(false))?;
        inject("freeze")?;
        expect_frozen(true)?;
        retry(|| expect_frozen(false))
    }

    fn restart_services(&self) -> Result<()> {
        let before = workload::ready_pods(self.machines)?;
        for machine in self.machines {
            let processes = || machine.run("pgrep --uid 1000 --exact httpd");
            let running = processes()?;
            machine.run("systemctl restart cox")?;
            ensure!(processes()? == running, "the containers of {} were restarted", machine.name);
        }
        self.check_traffic()?;
        let after = workload::ready_pods(self.machines)?;
        ensure!(after == before, "the Pods changed from {before:?} to {after:?}");
        Ok(())
    }

    /// Restarts a machine, and waits until its Pods run in new containers.
    fn restart(&self, machine: &Machine<'_>, command: &str) -> Result<()> {
        let before = workload::ready_pods(self.machines)?;
        machine.begin_restart(command)?;
        self.wait_for_new_containers(machine, &before)
    }

    fn wait_for_new_containers(&self, machine: &Machine<'_>, before: &[workload::Pod]) -> Result<()> {
        retry(|| machine.run("systemctl is-active cox"))?;
        retry(|| {
            let after = workload::ready_pods(self.machines)?;
            let stale = after.iter().find(|pod| pod.node == machine.name && before.contains(pod));
            ensure!(stale.is_none(), "a Pod still reports its container from before the restart: {stale:?}");
            Ok(())
        })
    }

    /// Reboots a machine with Docker's bridge as a DHCP client, and gives it a lease only once `cox` is waiting.
    fn lease_late(&self, machine: &Machine<'_>) -> Result<()> {
        let (name, ip, work) = (&machine.name, &machine.ip, self.input.work.display());
        // The masked unit would hold `cox` back for two minutes. Without an address, only the console shows its output.
        machine.run(&format!(
            "sed -i '/^Address=/d; s/^Gateway=.*/DHCP=ipv4/' /etc/systemd/network/{name}.network
             systemctl mask systemd-networkd-wait-online.service
             printf '[Unit]\\nAfter=docker.service\\n[Service]\\nStandardOutput=journal+console\\n' \
               >/etc/systemd/system/cox.service.d/late.conf"
        ))?;
        let settings = format!(
            "interface lan\nstart {ip}\nend {ip}\nmax_leases 1\noption subnet 255.255.255.0\n\
             option router {GATEWAY}\nlease_file {work}/leases\npidfile {work}/udhcpd.pid\n"
        );
        let path = self.input.work.join("udhcpd.conf");
        std::fs::write(&path, settings).with_context(|| format!("write {}", path.display()))?;
        let before = workload::ready_pods(self.machines)?;
        machine.begin_restart("systemctl reboot")?;
        retry(|| {
            ensure!(machine.console()?.contains("waiting for a network address"), "cox is not waiting on {name}");
            Ok(())
        })?;
        // The lease lasts ten days, so the server is needed only once.
        let log = self.input.work.join("udhcpd.log");
        let _server = Service::start(self.lan.command("busybox").args(["udhcpd", "-f"]).arg(&path), &log)?;
        self.wait_for_new_containers(machine, &before)?;
        let restarts = machine.run("systemctl show --value --property=NRestarts cox")?;
        ensure!(restarts == "0", "systemd restarted cox {restarts} times");
        let query = "jsonpath={.status.addresses[0].address}";
        let address = self.machines[0].run(&format!("cox get node {name} -o '{query}'"))?;
        ensure!(address == *ip, "{name} has the address {address}");
        Ok(())
    }

    fn uninstall(&self) -> Result<()> {
        self.on_each(|machine| {
            machine.run("cox uninstall; cox reset --yes; dpkg -r coxswain")?;
            let state = machine.run("ps -eo comm; findmnt -rn; ip -o link; nft list ruleset; ls /sys/fs/cgroup")?;
            let left: Vec<&str> = state.lines().filter(|line| line.to_lowercase().contains("cox")).collect();
            ensure!(left.is_empty(), "left on {}:\n{}", machine.name, left.join("\n"));
            Ok(())
        })?;
        self.check_docker()
    }
}

/// The last shutdown waited for the Pods, and systemd had to kill nothing.
fn check_shutdown(machine: &Machine<'_>) -> Result<()> {
    let stopped = machine.run(&format!("ls {STOPPED}"))?;
    ensure!(stopped.lines().count() == REPLICAS / 3, "only these Pods terminated gracefully: {stopped:?}");
    let log = machine.run("journalctl --boot=-1 --unit=cox --output=cat _PID=1")?;
    ensure!(!log.contains("Failed with result"), "cox.service failed:\n{log}");
    let console = machine.console()?;
    let fault = console.lines().find(|line| SHUTDOWN_FAULTS.iter().any(|fault| line.contains(fault)));
    ensure!(fault.is_none(), "the console shows: {}", fault.unwrap_or_default());
    Ok(())
}

fn check_status(machine: &Machine<'_>) -> Result<()> {
    retry_for(CONVERGENCE, || {
        let status = machine.run("cox status")?;
        let problems: Vec<&str> = status.lines().filter(|line| line.starts_with("problems")).collect();
        // History is not synced, so the reset of vm1 may tear its last record.
        let is_expected = |line: &&str| machine.name == "vm1" && line.contains("some history is lost");
        let is_clear = !problems.is_empty() && problems.iter().all(|line| line.ends_with("none") || is_expected(line));
        ensure!(is_clear, "{}:\n{status}", machine.name);
        Ok(())
    })
}
