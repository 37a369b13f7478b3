//! Switches a running cluster of two machines to WireGuard, and checks with a capture what crosses their network.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use testkit::Service;

use super::machine::{GATEWAY, Lan, Machine, retry};
use super::scenario::Report;

/// Sent in a request between two Pods.
const PAYLOAD: &str = "pod-payload";
/// Sent in the clear after it. A capture that has this line has everything before it.
const END_OF_CAPTURE: &str = "end-of-capture";

/// Both machines must run a Pod of the Deployment `web`, which has `/busybox` and serves its root directory.
pub fn run(lan: &Lan, [server, agent]: &[Machine<'_>; 2], work: &Path, report: &mut Report) -> Result<()> {
    let of_pod_on = |machine: &Machine<'_>, field: &str| {
        let selectors = format!("--selector app=web --field-selector spec.nodeName={}", machine.name);
        server.run(&format!("cox get pods {selectors} -o 'jsonpath={{.items[0].{field}}}'"))
    };
    let (client, target) = (of_pod_on(server, "metadata.name")?, of_pod_on(agent, "status.podIP")?);
    let fetch = format!("/busybox timeout 60 /busybox wget -qO /dev/null 'http://{target}/busybox?{PAYLOAD}'");
    let fetch = || server.run(&format!("cox exec {client} -- {fetch}")).map(drop);
    let expect_visible = |expected: bool| {
        let is_visible = capture(lan, server, work, || retry(fetch))?.contains(PAYLOAD);
        ensure!(is_visible == expected, "the capture {} the payload", if is_visible { "shows" } else { "lacks" });
        Ok(())
    };
    report.check("a capture shows Pod traffic", || expect_visible(true));
    report.require("switch to WireGuard", || {
        server.run("cox install server --pod-network wireguard")?;
        agent.run("cox install agent --pod-network wireguard")
    })?;
    report.check("a capture shows no Pod traffic", || expect_visible(false));
    report.check("cox check --network with WireGuard", || server.run("cox check --network").map(drop));
    report.check("a removed node's key stops working", || {
        // The stopped agent keeps its key, routes and containers.
        agent.run("systemctl stop cox")?;
        let ping = format!("busybox ping -c 1 -W 10 {}", of_pod_on(server, "status.podIP")?);
        agent.run(&ping)?;
        server.run(&format!("cox delete node {} --wait=false", agent.name))?;
        retry(|| agent.run(&format!("! {ping}"))).map(drop)
    });
    Ok(())
}

/// Returns the text in the packets that `machine` sends and receives during `action`.
fn capture(lan: &Lan, machine: &Machine<'_>, work: &Path, action: impl FnOnce() -> Result<()>) -> Result<String> {
    let file = tempfile::NamedTempFile::new_in(work).with_context(|| format!("write in {}", work.display()))?;
    let mut tcpdump = lan.command("tcpdump");
    let _tcpdump = Service::start(tcpdump.args(["-Z", "root", "-nlA", "-i", &machine.name]), file.path())?;
    let wait_for = |part: &str| {
        retry(|| {
            let text = String::from_utf8_lossy(&fs::read(file.path())?).into_owned();
            ensure!(text.contains(part), "tcpdump has not printed {part:?}");
            Ok(text)
        })
    };
    wait_for("listening on")?;
    action()?;
    machine.run(&format!("echo {END_OF_CAPTURE} >/dev/udp/{GATEWAY}/9"))?;
    wait_for(END_OF_CAPTURE)
}
