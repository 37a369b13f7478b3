//! Single faults: their effects, who may inject them, and how they end.

use std::io::{BufRead as _, BufReader};
use std::net::UdpSocket;
use std::process::{Child, Command, Stdio};

use anyhow::ensure;
use serde_json::json;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::wait_for;

use super::{Lab, all_text};

/// With this many, 25 to 35 % is more than seven standard deviations from 30 %.
const DATAGRAMS: u32 = 5000;

/// A `cox chaos` command that is holding its fault.
struct Held {
    id: String,
    child: Child,
}

impl Held {
    /// Signals the command, which is the child of the program that entered the machine, and returns its exit code.
    fn end(&mut self, signal: &str) -> Option<i32> {
        if self.child.try_wait().unwrap().is_none() {
            let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.child.id()));
            // It may just have reached its deadline.
            drop(run(Command::new("kill").args([signal, children.unwrap_or_default().trim()])));
        }
        self.child.wait().unwrap().code()
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.end("-KILL");
    }
}

impl Lab {
    fn hold(&self, line: &str) -> Held {
        let mut child = self.command(&format!("chaos {line}")).stdout(Stdio::piped()).spawn().unwrap();
        let mut first = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut first).unwrap();
        let id = first.trim().trim_end_matches(')').rsplit_once("(fault ").expect(line).1.to_owned();
        Held { id, child }
    }

    /// Runs a script on a machine, which has its own process IDs.
    fn shell(&self, number: usize, script: &str) -> anyhow::Result<String> {
        run(self.machines.machine(number).command("sh")?.args(["-c", script]))
    }

    /// Waits until the server at `ip` responds to the first machine, or does not.
    fn wait_until_serving(&self, ip: &str, expected: bool) {
        let fetch = format!("timeout 2 busybox wget -Y off -q -O - http://{ip}:8080/");
        wait_for(&fetch, TIMEOUT, || Ok((self.shell(1, &fetch).is_ok() == expected).then_some(()))).unwrap();
    }

    fn wait_for_text(&self, mut command: Command, expected: &str) {
        let attempt = || {
            let text = all_text(&command.output()?);
            ensure!(text.contains(expected), "{text}");
            Ok(Some(()))
        };
        wait_for(expected, TIMEOUT, attempt).unwrap();
    }

    /// The UDP datagrams that the Pod of `web` has received.
    fn datagrams(&self) -> u32 {
        let counters = self.cox_exec("grep ^Udp: /proc/net/snmp | tail -1");
        counters.split(' ').nth(2).unwrap().parse().unwrap()
    }

    fn cox_exec(&self, script: &str) -> String {
        self.kubectl.kubectl(&["exec", "deploy/web", "--", "sh", "-c", script]).unwrap()
    }
}

#[test]
#[ignore = "needs root, 2 nodes, nft"]
fn faults_take_effect_need_rights_and_end_by_themselves() {
    let lab = Lab::start();
    lab.deploy("web", 1, |spec| spec["nodeName"] = json!("m2"));
    lab.deploy("host", 1, |spec| {
        (spec["nodeName"], spec["hostNetwork"]) = (json!("m1"), json!(true));
    });
    ["web", "host"].iter().for_each(|name| lab.wait_for_rollout(name));
    let ip = lab.cox("get pods -l app=web -o jsonpath={.items[0].status.podIP}");
    lab.wait_until_serving(&ip, true);

    check_refusals(&lab);
    check_loss(&lab, &ip);
    check_freeze_and_kill(&lab, &ip);
    check_drain(&lab);
    check_deadlines(&lab, &ip);
}

fn check_refusals(lab: &Lab) {
    lab.cox("create rolebinding dev --clusterrole=edit --user=dev");
    // The right to edit in another namespace gives none here.
    lab.cox("create rolebinding reader --clusterrole=edit --user=reader -n kube-public");
    lab.cox("create rolebinding reader --clusterrole=view --user=reader");
    lab.wait_for_text(lab.command("auth can-i list pods --as=reader"), "yes");
    lab.refuses("chaos kill deploy/web --as=reader", "cannot delete resource \"pods\"");
    lab.refuses("chaos freeze node/m2 --as=dev", "cannot create resource \"nodes/chaos\"");
    lab.refuses("chaos drain deploy/web --as=dev", "cannot create resource \"nodes/chaos\"");
    lab.refuses("chaos loss deploy/host", "it uses the host's network");
    lab.refuses("chaos partition node/m2 --duration=11m", "1s to 10 minutes");
    lab.refuses("chaos freeze deploy/web --pods=2", "has 1 running");
    let delay = lab.command("chaos delay deploy/web --duration=1s").output().unwrap();
    assert!(delay.status.success() || all_text(&delay).contains("its kernel lacks netem"), "{}", all_text(&delay));
    assert_eq!(lab.cox("chaos list"), "No active faults.\n");
}

fn check_loss(lab: &Lab, ip: &str) {
    let (loss, before) = (lab.hold("loss deploy/web --percent=30 --duration=10m --as=dev"), lab.datagrams());
    let network = lab.machines.machine(2).network().unwrap();
    let send = || {
        testkit::load::enter(&network).unwrap();
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        (0..DATAGRAMS).for_each(|_| assert_eq!(socket.send_to(b"x", (ip, 9)).unwrap(), 1));
    };
    std::thread::scope(|scope| scope.spawn(send).join().unwrap());
    let lost = 100.0 * (1.0 - f64::from(lab.datagrams() - before) / f64::from(DATAGRAMS));
    println!("a loss of 30% measured {lost:.1}%");
    assert!((25.0..=35.0).contains(&lost), "{lost}");

    lab.wait_for_text(lab.command("why deploy/web"), "has injected a loss of 30% into the Pod (by dev, ends in");
    lab.wait_for_text(lab.machines.cox(1, &["status"]).unwrap(), "has injected a loss of 30%");
    lab.wait_for_text(lab.machines.cox(2, &["status"]).unwrap(), &format!("loss of 30% (fault {}", loss.id));
    assert!(lab.cox("events").contains("dev injected a loss of 30% for 10m"));
    let mut audit = Command::new("grep");
    audit
        .arg(format!("chaos/start?id={}.*percent=30", loss.id))
        .arg(lab.machines.machine(1).data().join("audit/audit.log"));
    lab.wait_for_text(audit, r#""impersonatedUser":{"username":"dev""#);
    lab.refuses(&format!("chaos stop {} --as=reader", loss.id), "cannot delete resource \"pods\"");
    lab.cox(&format!("chaos stop {}", loss.id));
    assert_eq!(lab.cox("chaos list"), "No active faults.\n");
}

fn check_freeze_and_kill(lab: &Lab, ip: &str) {
    let mut freeze = lab.hold("freeze deploy/web --duration=10m");
    lab.cox("chaos freeze deploy/web --duration=1s");
    assert!(lab.cox_exec("cat /proc/1/stat").contains(") T "), "the shorter freeze has ended the longer");
    lab.wait_until_serving(ip, false);
    assert_eq!(freeze.end("-INT"), Some(130));
    assert!(!lab.cox_exec("cat /proc/1/stat").contains(") T "));

    lab.cox("chaos kill deploy/web");
    lab.wait_for_text(lab.command("get pods -l app=web -o jsonpath={..lastState.terminated.exitCode}"), "137");
    lab.wait_until_serving(ip, true);

    // A frozen Pod can be deleted, and its fault can still be stopped.
    let _frozen = lab.hold("freeze deploy/host --duration=10m");
    lab.cox("delete pods -l app=host --grace-period=1 --timeout=120s");
    lab.cox("chaos stop --all");
}

fn check_drain(lab: &Lab) {
    lab.wait_for_rollout("host");
    let mut drain = lab.hold("drain node/m1 --duration=3s");
    // The leader ends it without the command, and leaves a cordon from the meantime.
    drain.end("-KILL");
    lab.cox("cordon m1");
    let node = lab.kubectl.wait(&["node", "m1"], "the end of the drain", |node| {
        !node["spec"].to_string().contains(&format!("chaos.coxswain.io/drain-{}", drain.id))
    });
    assert_eq!(node.unwrap()["spec"]["unschedulable"], true);
    lab.cox("uncordon m1");
}

fn check_deadlines(lab: &Lab, ip: &str) {
    // `cox down` on a node that is cut off ends that.
    let _isolation = lab.hold("partition node/m2 --duration=10m");
    lab.wait_until_serving(ip, false);
    assert!(run(&mut lab.machines.cox(2, &["down"]).unwrap()).unwrap().contains("ended 1 injected fault"));
    lab.wait_until_serving(ip, true);
    run(&mut lab.machines.cox(2, &["agent", "--server", "https://172.31.99.1:6443", "--detach"]).unwrap()).unwrap();
    lab.wait_for_text(lab.command("chaos loss deploy/web --percent=1 --duration=1s"), "has ended");

    // Without the command and `cox`, the timer ends a freeze. Without that too, the kernel ends a partition.
    let data = lab.machines.machine(2).data();
    let partition = lab.hold("partition deploy/web --duration=5s").id.clone();
    drop(lab.hold("freeze deploy/web --duration=5s"));
    let timer = format!("$(pgrep -f '^fault-timer __fault-timer {partition}')");
    // The timer may just have reached its deadline.
    lab.shell(2, &format!("kill -9 $(cat {}/cox.pid) && {{ kill -9 {timer} || true; }}", data.display())).unwrap();
    lab.wait_until_serving(ip, true);
    run(&mut lab.machines.cox(2, &["reset", "--yes"]).unwrap()).unwrap();
    assert!(!lab.shell(2, "nft list tables").unwrap().contains("chaos"));
}
