//! Finds leaks of memory, descriptors, threads and disk space in processes that run through many rounds.

use anyhow::{Context as _, Result, ensure};
use testkit::topology::NODES;

use crate::hosts::Hosts;

struct Resource {
    name: &'static str,
    /// Prints the amount. It runs in the /proc folder of `cox`, with the data directory in `$data`.
    script: &'static str,
    /// How much it may grow, apart from a fifth of its size.
    slack: u64,
}

const RESOURCES: [Resource; 4] = [
    Resource { name: "memory (MiB)", script: "awk '/RssAnon/ { print int($2 / 1024) }' status", slack: 8 },
    Resource { name: "descriptors", script: "ls fd | wc -l", slack: 10 },
    Resource { name: "threads", script: "ls task | wc -l", slack: 5 },
    // History and the store's log grow until they reach their limits.
    Resource { name: "disk (MiB)", script: "df -m --output=used \"$data\" | tail -n 1", slack: 100 },
];

/// One machine's use of each of [`RESOURCES`].
pub struct Usage {
    pid: u64,
    amounts: Vec<u64>,
}

/// Measures and prints the usage of each machine.
pub fn measure(hosts: &Hosts) -> Result<Vec<Usage>> {
    let measure = |number: usize| -> Result<Usage> {
        let read = |script: &str| -> Result<u64> { Ok(hosts.shell(number, script)?.trim().parse()?) };
        let (pid, data) = (read("cat /run/cox.pid")?, hosts.data(number));
        let amount = |it: &Resource| read(&format!("cd /proc/{pid}; data='{}'; {}", data.display(), it.script));
        Ok(Usage { pid, amounts: RESOURCES.iter().map(amount).collect::<Result<_>>()? })
    };
    let machines: Vec<Usage> = NODES.into_iter().map(measure).collect::<Result<_>>().context("measure the usage")?;
    let describe = |(index, resource): (usize, &Resource)| {
        let amounts: Vec<String> = machines.iter().map(|machine| machine.amounts[index].to_string()).collect();
        format!("{} {}", resource.name, amounts.join(" "))
    };
    crate::report::log(&RESOURCES.iter().enumerate().map(describe).collect::<Vec<_>>().join(", "));
    Ok(machines)
}

/// Compares the lowest usage in the last quarter of the rounds with the highest in the first half, when caches fill.
pub fn check(rounds: &[Vec<Usage>]) -> Result<()> {
    ensure!(rounds.len() >= 4, "{} rounds are too few to find a leak; run for longer", rounds.len());
    let (early, late) = (&rounds[..rounds.len() / 2], &rounds[rounds.len() * 3 / 4..]);
    for (machine, first) in rounds[0].iter().enumerate() {
        let number = machine + 1;
        ensure!(rounds.iter().all(|round| round[machine].pid == first.pid), "cox restarted on m{number}");
        for (index, Resource { name, slack, .. }) in RESOURCES.iter().enumerate() {
            let before = early.iter().map(|round| round[machine].amounts[index]).max().unwrap_or_default();
            let after = late.iter().map(|round| round[machine].amounts[index]).min().unwrap_or_default();
            ensure!(after <= before + before / 5 + slack, "on m{number}, {name} grew from {before} to {after}");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_growth_is_a_leak_and_a_peak_is_not() {
        let verdict = |descriptors: fn(u64) -> u64| {
            let round = |index| vec![Usage { pid: 7, amounts: vec![50, descriptors(index), 9, 80] }];
            check(&(0..60).map(round).collect::<Vec<_>>()).map_err(|error| error.to_string())
        };
        assert_eq!(verdict(|round| 60 + round * 3), Err("on m1, descriptors grew from 147 to 195".to_owned()));
        assert_eq!(verdict(|round| if round == 58 { 900 } else { 60 + round.min(10) }), Ok(()));
    }
}
