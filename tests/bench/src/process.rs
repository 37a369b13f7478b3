//! What a process uses: memory shared out (PSS) and CPU time.

use std::fs;

use std::path::Path;

use anyhow::{Context, Result};

/// Bytes in a megabyte, as the figures are given.
pub const MEGA: f64 = 1e6;

/// The proportional set size of a process, in MB.
pub fn pss(pid: i32) -> Result<f64> {
    size(&format!("/proc/{pid}/smaps_rollup"), "Pss:")
}

/// The part of [`pss`] that is heap and stacks, in MB.
pub fn anonymous_pss(pid: i32) -> Result<f64> {
    size(&format!("/proc/{pid}/smaps_rollup"), "Pss_Anon:")
}

/// The resident heap and stacks of a process, in MB.
pub fn resident_anonymous(pid: i32) -> Result<f64> {
    size(&format!("/proc/{pid}/status"), "RssAnon:")
}

/// The resident pages of files that a process has mapped, in MB. Those of a tmpfs count too.
pub fn resident_files(pid: i32) -> Result<f64> {
    let file = format!("/proc/{pid}/status");
    Ok(size(&file, "RssFile:")? + size(&file, "RssShmem:")?)
}

/// The most resident memory that a process ever had, in MB.
pub fn peak(pid: i32) -> Result<f64> {
    size(&format!("/proc/{pid}/status"), "VmHWM:")
}

/// A size that a file of /proc gives in kB, in MB.
fn size(file: &str, label: &str) -> Result<f64> {
    let text = fs::read_to_string(file).with_context(|| format!("read {file}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix(label));
    let line = line.with_context(|| format!("{file} has no {label}"))?;
    let kibibytes: f64 =
        line.trim().trim_end_matches(" kB").trim().parse().with_context(|| format!("{label} in {file}"))?;
    Ok(kibibytes * 1024.0 / MEGA)
}

/// CPU time that the process's threads have used, in seconds.
pub fn cpu(pid: i32) -> Result<f64> {
    let folder = format!("/proc/{pid}/task");
    let mut nanoseconds = 0.0;
    for task in fs::read_dir(&folder).with_context(|| format!("read {folder}"))? {
        let file = task.with_context(|| format!("read {folder}"))?.path().join("schedstat");
        // A thread may end between the two reads; what it used is then no longer counted.
        let Ok(text) = fs::read_to_string(&file) else { continue };
        let used: f64 = text.split_whitespace().next().unwrap_or("0").parse().context("schedstat")?;
        nanoseconds += used;
    }
    Ok(nanoseconds / 1e9)
}

/// Processes of one of these names in a namespace of processes.
pub fn named(names: &[&str], namespace: &Path) -> Result<Vec<i32>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").context("read /proc")? {
        let path = entry.context("read /proc")?.path();
        let Some(pid) = path.file_name().and_then(|name| name.to_str()?.parse().ok()) else { continue };
        // A process may end while it is looked at.
        let Ok(name) = fs::read_to_string(path.join("comm")) else { continue };
        if names.contains(&name.trim()) && fs::read_link(path.join("ns/pid")).is_ok_and(|its| its == namespace) {
            found.push(pid);
        }
    }
    Ok(found)
}

/// How many file descriptors a process has open.
pub fn descriptors(pid: i32) -> Result<usize> {
    Ok(fs::read_dir(format!("/proc/{pid}/fd")).with_context(|| format!("read the descriptors of {pid}"))?.count())
}

/// The CPU time of a process, including threads that ended and children that it waited for, in seconds.
pub fn cpu_with_children(pid: i32) -> Result<f64> {
    /// `USER_HZ`, which is part of Linux's ABI.
    const TICKS_PER_SECOND: f64 = 100.0;
    let file = format!("/proc/{pid}/stat");
    let text = fs::read_to_string(&file).with_context(|| format!("read {file}"))?;
    let (_, fields) = text.rsplit_once(')').with_context(|| format!("parse {file}"))?;
    // utime, stime, cutime and cstime.
    let ticks: Result<f64, _> = fields.split_whitespace().skip(11).take(4).map(str::parse::<f64>).sum();
    Ok(ticks.with_context(|| format!("parse {file}"))? / TICKS_PER_SECOND)
}

/// The resident memory of a process plus the anonymous memory of its direct children, in MB. Their file pages are
/// the parent's program and the page cache.
pub fn resident_with_children(pid: i32) -> Result<f64> {
    let own = size(&format!("/proc/{pid}/status"), "VmRSS:")?;
    Ok(own + children(pid)?.into_iter().filter_map(|child| resident_anonymous(child).ok()).sum::<f64>())
}

/// [`cpu_with_children`], plus that of the direct children that still run.
pub fn cpu_with_running_children(pid: i32) -> Result<f64> {
    let running: f64 = children(pid)?.into_iter().filter_map(|child| cpu_with_children(child).ok()).sum();
    Ok(running + cpu_with_children(pid)?)
}

/// The direct children of a process. They may have ended by the time that the caller reads about them.
fn children(pid: i32) -> Result<Vec<i32>> {
    let (mut found, folder) = (Vec::new(), format!("/proc/{pid}/task"));
    for task in fs::read_dir(&folder).with_context(|| format!("read {folder}"))?.flatten() {
        // A thread may end meanwhile.
        let children = fs::read_to_string(task.path().join("children")).unwrap_or_default();
        found.extend(children.split_whitespace().filter_map(|child| child.parse::<i32>().ok()));
    }
    Ok(found)
}

/// The ID here of the `cox` of a data directory, which runs in another PID namespace.
pub fn of_data_directory(data: &Path, namespace: &Path) -> Result<i32> {
    let file = data.join("cox.pid");
    let inner = fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
    let has_inner_id = |pid: &i32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let ids = status.lines().find(|line| line.starts_with("NSpid:"));
        ids.and_then(|ids| ids.split_whitespace().last()) == Some(inner.trim())
    };
    let pid = named(&["cox"], namespace)?.into_iter().find(has_inner_id);
    pid.with_context(|| format!("{} names no process", file.display()))
}
