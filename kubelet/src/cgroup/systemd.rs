//! Control groups as systemd's slices, for a runtime that has systemd make those of containers. systemd is told each
//! limit, for it writes over the files with what it knows whenever it reloads.

use std::io;
use std::process::Command;
use std::time::Duration;

use kubelet_runtime::cgroup::Limits;

const PATIENCE: Duration = Duration::from_secs(30);
const MANAGER: [&str; 3] =
    ["org.freedesktop.systemd1", "/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager"];

/// `/a/b-c` is `/a.slice/a-b_c.slice`: a slice's name has those of its parents, with dashes between (systemd.slice(5)).
pub fn slices(path: &str) -> String {
    let parts: Vec<String> =
        path.split('/').filter(|part| !part.is_empty()).map(|part| part.replace('-', "_")).collect();
    (1..=parts.len()).map(|depth| format!("/{}.slice", parts[..depth].join("-"))).collect()
}

/// The way back: `b-c` of `a-b_c.slice`.
pub fn last_part(slice: &str) -> Option<String> {
    Some(slice.strip_suffix(".slice")?.rsplit('-').next()?.replace('_', "-"))
}

/// Starts the slice at this path, or changes its limits. Blocks.
pub fn ensure(path: &str, limits: &Limits) -> io::Result<()> {
    let properties = properties(limits);
    let each = properties.iter().flat_map(|(name, value)| [(*name).to_owned(), "t".to_owned(), value.to_string()]);
    let words: Vec<String> = std::iter::once(properties.len().to_string()).chain(each).collect();
    let started = run(call("StartTransientUnit", "ssa(sv)a(sa(sv))", path).arg("replace").args(&words).arg("0"));
    // That it is there already has other words in each version.
    started.or_else(|_| run(call("SetUnitProperties", "sba(sv)", path).arg("true").args(&words)))
}

/// Stops the slice at this path, if there is one. Blocks.
pub fn stop(path: &str) -> io::Result<()> {
    run(call("StopUnit", "ss", path).arg("replace"))
}

fn call(method: &str, signature: &str, path: &str) -> Command {
    let mut command = Command::new("busctl");
    command.arg("call").args(MANAGER).args([method, signature]).args(path.rsplit('/').next());
    command
}

fn run(command: &mut Command) -> io::Result<()> {
    kubelet_runtime::run_helper(command, &[], PATIENCE).map(drop)
}

fn properties(limits: &Limits) -> Vec<(&'static str, u64)> {
    let weight = limits.unified.get("cpu.weight").and_then(|text| text.parse().ok()).unwrap_or(0);
    // systemd keeps whole percents.
    let quota = match limits.cpu_quota {
        quota @ ..=0 => quota,
        quota => (quota.saturating_mul(1_000_000) / limits.cpu_period.max(1) + 9_999) / 10_000 * 10_000,
    };
    let all = [
        ("CPUWeight", weight),
        ("CPUShares", limits.cpu_shares),
        ("CPUQuotaPerSecUSec", quota),
        ("MemoryMax", limits.memory_bytes),
        ("TasksMax", limits.pids),
    ];
    let said = all.into_iter().filter(|(_, value)| *value != 0);
    said.map(|(name, value)| (name, u64::try_from(value).unwrap_or(u64::MAX))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_limits_are_systemds() {
        assert_eq!(slices("/kubepods/pod1-2"), "/kubepods.slice/kubepods-pod1_2.slice");
        assert_eq!(last_part("kubepods-pod1_2.slice").as_deref(), Some("pod1-2"));
        let limits = Limits { cpu_quota: 12_500, cpu_period: 100_000, memory_bytes: -1, ..Limits::default() };
        assert_eq!(properties(&limits), [("CPUQuotaPerSecUSec", 130_000), ("MemoryMax", u64::MAX)]);
    }
}
