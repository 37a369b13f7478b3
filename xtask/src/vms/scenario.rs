//! The steps of a run. The commands are those of the guides multi-node.md and upgrade.md, and of networking.md.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use testkit::Service;

use super::machine::{GATEWAY, Lan, Machine, POLL_INTERVAL, SUBNET, on_each, retry, retry_for};
use super::requests;
use super::workload::{self, CONVERGENCE, IMAGE, OUTSIDE_PORT, PODS_PER_NODE, Pod, STOPPED};
use super::workstation::Workstation;

const API_ADDRESS: &str = "192.168.77.100";
/// The port that a Docker container publishes.
const DOCKER_PORT: u16 = 8081;
/// What `cox` prints until its machine has a lease.
const WAITING: &str = "waiting for a network address";
/// What systemd prints on the console when it gives up on a process or a mount during shutdown.
const SHUTDOWN_FAULTS: [&str; 3] = ["Waiting for process", "Failed unmounting", "Failed to unmount"];

pub struct Input {
    pub workstation: Workstation,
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

/// `vm1` is the first server, `vm2` has Docker, and the last machine has ufw.
struct Scenario<'a> {
    lan: &'a Lan,
    machines: &'a [Machine<'a>],
    first: &'a Machine<'a>,
    docker: Option<&'a Machine<'a>>,
    ufw: &'a Machine<'a>,
    input: &'a Input,
}

/// Runs all steps on machines that were just switched on.
pub fn run<'a>(lan: &'a Lan, machines: &'a [Machine<'a>], input: &'a Input) -> Result<()> {
    let (first, ufw) = machines.first().zip(machines.last()).context("there is no machine")?;
    let scenario = Scenario { lan, machines, first, docker: machines.get(1), ufw, input };
    let mut report = Report::default();
    let _outside = workload::serve_outside(lan, &input.work)?;
    report.require("boot, and start the firewalls", || on_each(machines, |machine| scenario.prepare(machine)))?;
    report.require("cox cluster create", || scenario.create())?;
    println!("{}", first.run(r#". /etc/os-release; echo "$PRETTY_NAME, Linux $(uname -r), $(cox --version)""#)?);
    report.require("scale a Deployment across the machines", || scenario.deploy())?;
    report.check("traffic", || scenario.check_traffic());
    report.check("cox cluster apply upgrades, and loses no container, request or lookup", || scenario.upgrade());
    report.check("containers are confined and limited", || scenario.check_confinement());
    report.check("traffic after Docker restarts and ufw reloads", || {
        scenario.docker.map(|docker| docker.run("systemctl restart docker")).transpose()?;
        ufw.run("ufw reload")?;
        scenario.check_traffic()
    });
    report.require("cox cluster reboot", || scenario.reboot())?;
    report.check("the machines shut down gracefully", || on_each(machines, check_shutdown));
    if let Some(docker) = scenario.docker {
        report.check("vm2 waited for its DHCP lease", || scenario.check_late_lease(docker));
    }
    report.check("traffic", || scenario.check_traffic());
    report.check("cox chaos delays and freezes a Pod, and both end", || scenario.check_faults());
    report.require("reset vm1 without a shutdown", || scenario.reset(first))?;
    report.check("traffic", || scenario.check_traffic());
    report.check("cox status reports no problem", || on_each(machines, check_status));
    report.check("uninstall", || scenario.uninstall());
    report.finish()
}

impl Scenario<'_> {
    fn cox(&self, line: &str) -> Result<String> {
        self.input.workstation.run(self.lan, line)
    }

    fn cluster(&self, line: &str) -> Result<()> {
        self.input.workstation.cluster(self.lan, line)
    }

    fn exec(&self, pod: &str, script: &str) -> Result<String> {
        self.input.workstation.exec(self.lan, pod, script)
    }

    fn ready_pods(&self) -> Result<Vec<Pod>> {
        workload::ready_pods(self.lan, &self.input.workstation, self.machines)
    }

    /// Waits for the boot, and sets up what the machine has before it gets `cox`.
    fn prepare(&self, machine: &Machine<'_>) -> Result<()> {
        // Until then, only root may log in.
        retry(|| machine.run("test ! -e /run/nologin"))?;
        machine.run(&format!(
            "busybox wget -q http://{GATEWAY}:{OUTSIDE_PORT}/web.tar
             install -d -m 777 {STOPPED}; findmnt -t cgroup2 /sys/fs/cgroup >cgroup"
        ))?;
        if self.docker.is_some_and(|docker| docker.name == machine.name) {
            machine.run(&format!(
                "systemctl enable --now docker; docker load -i web.tar
                 docker run -d --name web --restart always --stop-signal KILL -p {DOCKER_PORT}:80 {IMAGE} \
                   httpd -f -p 80 -h /etc
                 iptables -S FORWARD | grep -x -- '-P FORWARD DROP'"
            ))?;
        }
        if machine.name == self.ufw.name {
            let is_server = self.input.all_servers || machine.name == self.first.name;
            let tcp = if is_server { "22,6443,2380,10250" } else { "22,10250" };
            machine.run(&format!(
                "ufw allow from {SUBNET} to any port {tcp} proto tcp
                 ufw allow from {SUBNET} to any port 8472 proto udp
                 ufw allow 80,443,30080/tcp
                 ufw --force enable"
            ))?;
        }
        Ok(())
    }

    /// This includes `cox check` on each machine, and `cox check --network`.
    fn create(&self) -> Result<()> {
        let role = if self.input.all_servers { "--server" } else { "--agent" };
        let mut words = vec![format!("create --package first.deb --server admin@{}", self.first.ip)];
        words.extend(self.machines.iter().skip(1).map(|machine| format!("{role} admin@{}", machine.ip)));
        words.push(format!("--api-address {API_ADDRESS}"));
        if self.input.all_servers {
            // What the manual advises for overloaded machines. It also saves heartbeats.
            words.push("--set heartbeat-interval=300ms --set election-timeout=3s".to_owned());
        }
        self.cluster(&words.join(" "))?;
        let kubeconfig = self.cox("config view --minify")?;
        ensure!(kubeconfig.contains(&format!("https://{API_ADDRESS}:6443")), "the kubeconfig is:\n{kubeconfig}");
        on_each(self.machines, |machine| machine.run("dpkg-query --search /usr/bin/cox").map(drop))
    }

    fn deploy(&self) -> Result<()> {
        on_each(self.machines, |machine| machine.run("cox image load web.tar").map(drop))?;
        self.input.workstation.apply(self.lan, workload::MANIFEST)?;
        self.cox(&format!("scale deployment web --replicas {}", self.machines.len()))?;
        self.ready_pods().map(drop)
    }

    fn check_traffic(&self) -> Result<()> {
        workload::check_traffic(self.lan, &self.input.workstation, self.machines)?;
        self.check_docker()
    }

    /// The cluster's rules must leave Docker's published ports working.
    fn check_docker(&self) -> Result<()> {
        let Some(docker) = self.docker else { return Ok(()) };
        let fetch = format!("timeout 20 busybox wget -Y off -q -O - http://{}:{DOCKER_PORT}/group", docker.ip);
        retry_for(CONVERGENCE, || self.lan.shell(&fetch)).map(drop).context("reach Docker's container from outside")
    }

    fn upgrade(&self) -> Result<()> {
        // The containers' first processes. Those of httpd come and go with its clients.
        let processes = "pgrep --uid 1000 --full '^sh -ec'";
        let size = "stat -L -c %s /proc/$(systemctl show --value --property=MainPID cox)/exe";
        let before = self.ready_pods()?;
        on_each(self.machines, |machine| machine.run(&format!("{processes} >processes; {size} >size")).map(drop))?;
        requests::lose_none(self.lan, self.machines, || self.cluster("apply --package second.deb"))?;
        on_each(self.machines, |machine| {
            machine.run(&format!("test $({size}) -gt $(<size)")).context("the service runs the first build")?;
            machine.run(&format!("{processes} | diff processes -")).map(drop).context("containers were restarted")
        })?;
        let after = self.ready_pods()?;
        ensure!(after == before, "the Pods changed from {before:?} to {after:?}");
        Ok(())
    }

    /// What needs AppArmor, cgroup v2 or a shared root mount, which the test suite's host may lack. It must follow the
    /// upgrade, whose package reloads systemd: a reload rewrites the cgroups that systemd considers its own.
    fn check_confinement(&self) -> Result<()> {
        let files = "/proc/1/attr/current /proc/1/cgroup /sys/fs/cgroup/memory.max";
        let seen = self.exec("deployment/web", &format!("cat {files}"))?;
        ensure!(seen == "cox-default (enforce)\n0::/\n67108864", "{files} hold:\n{seen}");
        self.exec("daemonset/plugin", "test -b /dev/vda && test -d /sys/fs/cgroup/system.slice")?;
        // A container that mounts the host's cgroup hierarchy anew would reset its options.
        on_each(self.machines, |machine| machine.run("findmnt -t cgroup2 /sys/fs/cgroup | diff cgroup -").map(drop))
    }

    /// A delay needs netem, and a freeze here is on cgroup v2. The test suite's host may have neither.
    fn check_faults(&self) -> Result<()> {
        let pods = self.ready_pods()?;
        let Pod { name, ip, .. } = pods.first().context("no Pod is ready")?;
        let expect_delay = |expected: bool| {
            let output = self.first.run(&format!("busybox ping -c 3 -W 10 {ip}"))?;
            let fastest = output.rsplit_once("= ").and_then(|(_, times)| times.split('/').next()?.parse::<f64>().ok());
            let fastest = fastest.with_context(|| format!("ping printed no times:\n{output}"))?;
            ensure!((fastest >= 300.0) == expected, "the fastest round trip took {fastest} ms");
            Ok(())
        };
        let expect_frozen = |expected: bool| {
            let state = self.exec(name, "cat /proc/1/stat")?;
            ensure!(state.contains(") T ") == expected, "the Pod's first process is: {state}");
            Ok(())
        };
        // The command is killed, so the node must end the fault.
        let inject = |fault: &str, flags: &str| {
            let log = self.input.work.join(format!("{fault}.log"));
            let line = format!("chaos {fault} pod/{name} {flags} --duration 1m");
            let command = Service::start(&mut self.input.workstation.command(self.lan, &line), &log)?;
            retry_for(CONVERGENCE, || {
                let output = std::fs::read_to_string(&log)?;
                ensure!(output.contains("for 1m"), "`cox {line}` printed: {output}");
                Ok(())
            })?;
            command.kill()
        };
        inject("delay", "--latency 300ms")?;
        expect_delay(true)?;
        inject("freeze", "")?;
        expect_frozen(true)?;
        retry(|| expect_delay(false))?;
        retry(|| expect_frozen(false))
    }

    /// Reboots all machines. The one with Docker's bridge returns as a DHCP client, and gets a lease only once `cox` is
    /// waiting.
    fn reboot(&self) -> Result<()> {
        let before = self.ready_pods()?;
        self.docker.map(switch_to_dhcp).transpose()?;
        self.machines.iter().for_each(Machine::disconnect);
        let line = if self.input.all_servers { "reboot" } else { "reboot --allow-downtime" };
        std::thread::scope(|scope| {
            let reboot = scope.spawn(|| self.cluster(line));
            // The lease lasts ten days, so the server is needed only once.
            let mut server = None;
            while let Some(machine) = self.docker.filter(|_| server.is_none() && !reboot.is_finished()) {
                if machine.console()?.contains(WAITING) {
                    server = Some(self.serve_dhcp(machine)?);
                }
                std::thread::sleep(POLL_INTERVAL);
            }
            reboot.join().ok().context("the reboot panicked")?
        })?;
        self.wait_for_new_containers(&before)
    }

    fn serve_dhcp(&self, client: &Machine<'_>) -> Result<Service> {
        let (ip, work) = (&client.ip, self.input.work.display());
        let settings = format!(
            "interface lan\nstart {ip}\nend {ip}\nmax_leases 1\noption subnet 255.255.255.0\n\
             option router {GATEWAY}\nlease_file {work}/leases\npidfile {work}/udhcpd.pid\n"
        );
        let path = self.input.work.join("udhcpd.conf");
        std::fs::write(&path, settings).with_context(|| format!("write {}", path.display()))?;
        Service::start(self.lan.command("busybox").args(["udhcpd", "-f"]).arg(&path), &path.with_extension("log"))
    }

    fn check_late_lease(&self, machine: &Machine<'_>) -> Result<()> {
        ensure!(machine.console()?.contains(WAITING), "cox did not wait");
        let restarts = machine.run("systemctl show --value --property=NRestarts cox")?;
        ensure!(restarts == "0", "systemd restarted cox {restarts} times");
        let address = self.cox(&format!("get node {} -o jsonpath={{.status.addresses[0].address}}", machine.name))?;
        ensure!(address == machine.ip, "the node has the address {address}");
        Ok(())
    }

    fn reset(&self, machine: &Machine<'_>) -> Result<()> {
        let mut before = self.ready_pods()?;
        before.retain(|pod| pod.node == machine.name);
        machine.begin_restart("echo b >/proc/sysrq-trigger")?;
        self.wait_for_new_containers(&before)
    }

    fn wait_for_new_containers(&self, before: &[Pod]) -> Result<()> {
        retry(|| {
            let after = self.ready_pods()?;
            let stale = after.iter().find(|pod| before.contains(pod));
            ensure!(stale.is_none(), "a Pod still reports its container from before the restart: {stale:?}");
            Ok(())
        })
    }

    fn uninstall(&self) -> Result<()> {
        on_each(self.machines, |machine| {
            machine.run("cox uninstall; cox reset --yes; dpkg -r coxswain")?;
            let state = machine.run("ps -eo comm; findmnt -rn; ip -o link; nft list ruleset; ls /sys/fs/cgroup")?;
            let left: Vec<&str> = state.lines().filter(|line| line.to_lowercase().contains("cox")).collect();
            ensure!(left.is_empty(), "left on {}:\n{}", machine.name, left.join("\n"));
            Ok(())
        })?;
        self.check_docker()
    }
}

/// Makes the machine a DHCP client from its next boot on.
fn switch_to_dhcp(machine: &Machine<'_>) -> Result<String> {
    // The masked unit would hold `cox` back for two minutes. Without an address, only the console shows its output.
    machine.run(&format!(
        "sed -i '/^Address=/d; s/^Gateway=.*/DHCP=ipv4/' /etc/systemd/network/{}.network
         systemctl mask --no-reload systemd-networkd-wait-online.service
         printf '[Unit]\\nAfter=docker.service\\n[Service]\\nStandardOutput=journal+console\\n' \
           >/etc/systemd/system/cox.service.d/late.conf",
        machine.name
    ))
}

/// The drain and the shutdown waited for the Pods, and systemd had to kill nothing.
fn check_shutdown(machine: &Machine<'_>) -> Result<()> {
    let stopped = machine.run(&format!("ls {STOPPED}"))?;
    ensure!(stopped.lines().count() == PODS_PER_NODE, "only these Pods terminated gracefully: {stopped:?}");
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
