//! Sends Ingress requests and DNS lookups to every node during a step, which must lose none.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::machine::{Lan, Machine, on_each};

const LOOKUPS: &str = include_str!("lookups.sh");
/// A restart under emulation takes several seconds, so it meets several requests.
const PAUSE: Duration = Duration::from_millis(500);

/// Sends one request from outside to a machine's Ingress.
pub fn ingress(lan: &Lan, machine: &Machine<'_>) -> Result<()> {
    lan.shell(&format!("timeout 60 busybox wget -Y off -q -O - http://{}/name | grep ^web-", machine.ip)).map(drop)
}

/// Runs `step`, and fails if it does or if a request or lookup failed meanwhile.
pub fn lose_none(lan: &Lan, machines: &[Machine<'_>], step: impl FnOnce() -> Result<()>) -> Result<()> {
    // The lookups come from a Pod's network namespace.
    let start = format!(
        "cat >lookups.sh <<'END'\n{LOOKUPS}END
         nsenter --net --target $(pgrep --oldest --uid 1000 --exact httpd) \
           flock lookups.sh bash lookups.sh >/run/lookups 2>&1 </dev/null &
         until [ -s /run/lookups ]; do sleep 1; done"
    );
    on_each(machines, |machine| machine.run(&start).map(drop))?;
    let stop = AtomicBool::new(false);
    let client = |machine: &Machine<'_>| {
        let (mut requests, mut lost) = (0, Vec::new());
        while !stop.load(Ordering::Relaxed) {
            requests += 1;
            lost.extend(ingress(lan, machine).err().map(|error| format!("request {requests}: {error:#}")));
            std::thread::sleep(PAUSE);
        }
        let lookups = machine.run("touch /run/stop-lookups; flock lookups.sh cat /run/lookups")?;
        lost.extend(lookups.lines().filter(|line| *line != "ok").map(str::to_owned));
        let name = &machine.name;
        println!("{name}: {requests} Ingress requests, {} lookups, {} lost", lookups.lines().count(), lost.len());
        ensure!(lost.is_empty(), "{name} lost:\n{}", lost.join("\n"));
        Ok(())
    };
    std::thread::scope(|scope| {
        let clients = scope.spawn(|| on_each(machines, client));
        let result = step();
        stop.store(true, Ordering::Relaxed);
        result.and(clients.join().ok().context("a client panicked")?)
    })
}
