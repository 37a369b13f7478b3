//! Reports on the Node which sysctls and ulimits its Pods can have, so that a Compose run can stop before it applies.

use std::collections::BTreeMap;
use std::fs;

use nix::sys::resource::{Resource, getrlimit};
use serde_json::json;

use super::sysctl;
use crate::agent::Agent;

/// Its value is `app_compose::NodeLimits` as JSON.
pub(super) const ANNOTATION: &str = "coxswain/pod-limits";
const CAP_SYS_RESOURCE: u32 = 24;
/// Those of [`semantics::compose::ULIMITS`].
const RESOURCES: [(&str, Resource); 11] = [
    ("as", Resource::RLIMIT_AS),
    ("core", Resource::RLIMIT_CORE),
    ("cpu", Resource::RLIMIT_CPU),
    ("data", Resource::RLIMIT_DATA),
    ("fsize", Resource::RLIMIT_FSIZE),
    ("locks", Resource::RLIMIT_LOCKS),
    ("memlock", Resource::RLIMIT_MEMLOCK),
    ("nofile", Resource::RLIMIT_NOFILE),
    ("nproc", Resource::RLIMIT_NPROC),
    ("rss", Resource::RLIMIT_RSS),
    ("stack", Resource::RLIMIT_STACK),
];

/// The value of [`ANNOTATION`].
pub(super) fn annotation(agent: &Agent) -> String {
    let sysctls: Vec<&str> =
        sysctl::SAFE.into_iter().chain(agent.config.unsafe_sysctls.iter().map(String::as_str)).collect();
    // Other runtimes ignore ulimits.
    let ulimits = if agent.runtime_name() == "cox" { highest_ulimits() } else { BTreeMap::new() };
    json!({"sysctls": sysctls, "ulimits": ulimits}).to_string()
}

/// It leaves out what can be unlimited, and what is unknown.
fn highest_ulimits() -> BTreeMap<&'static str, u64> {
    let mut highest: BTreeMap<&'static str, u64> = BTreeMap::new();
    if can_raise_limits() == Some(false) {
        let hard = RESOURCES.into_iter().filter_map(|(name, resource)| Some((name, getrlimit(resource).ok()?.1)));
        highest.extend(hard.filter(|(_, limit)| *limit != libc::RLIM_INFINITY));
    } else if let Some(most) = fs::read_to_string("/proc/sys/fs/nr_open").ok().and_then(|it| it.trim().parse().ok()) {
        highest.insert("nofile", most);
    }
    highest
}

fn can_raise_limits() -> Option<bool> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("CapEff:"))?;
    Some(u64::from_str_radix(mask.trim(), 16).ok()? & (1 << CAP_SYS_RESOURCE) != 0)
}
