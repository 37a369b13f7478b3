//! The processes of cgroups, and the open files of containers, for `/metrics/cadvisor`.

use std::fs;

use metrics::{Kind, Text};

use super::cadvisor::Group;
use crate::cgroup::Cgroups;

#[derive(Default)]
struct OpenFiles {
    all: u64,
    sockets: u64,
    /// The soft limit of the container's oldest process.
    limit: Option<u64>,
}

impl OpenFiles {
    fn of(pids: &[i32]) -> Self {
        let limits = pids.iter().min().and_then(|pid| fs::read_to_string(format!("/proc/{pid}/limits")).ok());
        let mut files = Self { limit: limits.as_deref().and_then(soft_limit), ..Self::default() };
        for entry in pids.iter().filter_map(|pid| util::fs::list(format!("/proc/{pid}/fd")).ok()).flatten() {
            let target = fs::read_link(entry.path).unwrap_or_default();
            files.all += 1;
            files.sockets += u64::from(target.to_string_lossy().starts_with("socket:"));
        }
        files
    }
}

fn soft_limit(limits: &str) -> Option<u64> {
    limits.lines().find_map(|line| line.strip_prefix("Max open files")?.split_whitespace().next()?.parse().ok())
}

/// Name, description, further labels and value.
type Family = (&'static str, &'static str, &'static str, fn(&OpenFiles) -> Option<u64>);

const FAMILIES: [Family; 3] = [
    ("container_file_descriptors", "Open file descriptors.", "", |files| Some(files.all)),
    ("container_sockets", "Open sockets.", "", |files| Some(files.sockets)),
    ("container_ulimits_soft", "Soft limits of the main process.", ",ulimit=\"max_open_files\"", |files| files.limit),
];

/// Writes the families, with samples at `now` in Unix milliseconds. It blocks.
pub(super) fn write(out: &mut Text, cgroups: &Cgroups, groups: &[Group], now: i64) {
    let (name, mut containers) = ("container_processes", Vec::new());
    out.family(name, Kind::Gauge, "Number of processes running inside the container.");
    for group in groups {
        let pids = cgroups.processes(&group.cgroup);
        out.sample(name, &group.labels, format_args!("{} {now}", pids.len()));
        if group.is_container {
            containers.push((&group.labels, OpenFiles::of(&pids)));
        }
    }
    for (name, help, more, value) in FAMILIES {
        out.family(name, Kind::Gauge, help);
        for (labels, files) in &containers {
            let Some(value) = value(files) else { continue };
            out.sample(name, &format!("{labels}{more}"), format_args!("{value} {now}"));
        }
    }
}
