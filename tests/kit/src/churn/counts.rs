//! Counts what a node holds: in its process, on its disk and in the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::cluster::id_of;
use crate::net::run;
use crate::reader::get_text;
use crate::{Machines, kernel};

/// The store's directory, within the data directory. It and the next two grow on purpose, up to a cap.
pub const STORE: &str = "store";
/// The directory of history.
pub const HISTORY: &str = "history";
/// The directory of the volumes whose deletion can still be undone.
pub const DELETED_VOLUMES: &str = "storage/.deleted";

/// Numbers of things, by their name.
pub type Counts = BTreeMap<&'static str, u64>;

/// What a process that runs with `COX_ALLOCATOR=counted` has allocated and not freed.
#[derive(Clone, Copy)]
pub struct LiveHeap {
    pub bytes: u64,
    pub allocations: u64,
    pub tasks: u64,
}

/// What a directory holds.
#[derive(Clone, Copy, Default)]
pub struct DiskUse {
    /// Directories and links count too.
    pub files: u64,
    /// Allocated on the disk.
    pub bytes: u64,
}

/// The running `cox` of one machine.
pub struct Node<'a> {
    machines: &'a Machines,
    number: usize,
    /// Its directory in the machine's /proc.
    process: PathBuf,
}

impl<'a> Node<'a> {
    /// Fails if no `cox` has been started on the machine with this number.
    pub fn find(machines: &'a Machines, number: usize) -> Result<Self> {
        let machine = machines.machine(number);
        let pid = read(&machine.data().join("cox.pid"))?;
        Ok(Self { machines, number, process: machine.root()?.join("proc").join(pid.trim()) })
    }

    /// The things of which a deleted app must leave none. Those of the API server and the store are only on a server.
    pub fn counts(&self) -> Result<Counts> {
        let machine = self.machines.machine(self.number);
        let lines = |file: &str| read(&self.process.join(file)).map(|text| text.lines().count() as u64);
        // tokio's pool for blocking calls grows and shrinks by itself.
        let is_own = |task: &&PathBuf| read(&task.join("comm")).is_ok_and(|name| !name.starts_with("tokio-"));
        let is_process = |dir: &&PathBuf| dir.join("stat").exists() && !dir.is_symlink();
        let mut counts = Counts::from([
            ("Other files", self.other_files()?.files),
            ("Mounts", lines("mountinfo")?),
            ("cgroups", kernel::groups(&id_of(&machine.data())?)?.len() as u64),
            ("nft rules and elements", nft_entries(&run(machine.command("nft")?.args(["list", "ruleset"]))?)),
            // The file begins with two lines of headings.
            ("Links", lines("net/dev")?.saturating_sub(2)),
            ("File descriptors", entries(&self.process.join("fd")).len() as u64),
            ("Threads outside tokio", entries(&self.process.join("task")).iter().filter(is_own).count() as u64),
            ("Processes", entries(&machine.root()?.join("proc")).iter().filter(is_process).count() as u64),
        ]);
        counts.extend(self.live_heap()?.map(|heap| ("Async tasks", heap.tasks)));

        let mut all_labels = 0;
        for page in ["metrics", "metrics/cadvisor", "metrics/proxy"] {
            let path = format!("/api/v1/nodes/{}/proxy/{page}", machine.name);
            all_labels += distinct_labels(&get_text(&self.machines.kubectl()?, &path)?);
        }
        if machine.data().join("kubeconfig").exists() {
            let page = get_text(&self.machines.kubectl_on(self.number)?, "/metrics")?;
            let events = sum(&page, r#"apiserver_storage_objects{resource="events"}"#)?;
            let keys = sum(&page, "etcd_debugging_mvcc_keys_total")?;
            counts.insert("Store keys without Events", keys.saturating_sub(events));
            counts.insert("Watches", sum(&page, "apiserver_longrunning_requests{")?);
            all_labels += distinct_labels(&page);
        }
        counts.insert("Metric label values", all_labels);
        Ok(counts)
    }

    /// `None` if the process does not count.
    pub fn live_heap(&self) -> Result<Option<LiveHeap>> {
        let is_heap =
            |fd: &PathBuf| fs::read_link(fd).is_ok_and(|to| to.to_string_lossy().starts_with("/memfd:cox-heap"));
        let Some(file) = entries(&self.process.join("fd")).into_iter().find(is_heap) else { return Ok(None) };
        let content = fs::read(&file).with_context(|| format!("read {}", file.display()))?;
        let number = |index: usize| {
            let bytes = content.get(index * 8..).and_then(<[u8]>::first_chunk::<8>);
            bytes.map(|bytes| u64::from_ne_bytes(*bytes)).context("the counts of the live heap are too short")
        };
        Ok(Some(LiveHeap { bytes: number(0)?, allocations: number(1)?, tasks: number(2)? }))
    }

    /// The number after a label of the process's `status` file, such as `Threads:`.
    pub fn status(&self, label: &str) -> Result<u64> {
        let status = read(&self.process.join("status"))?;
        let number = status.lines().find_map(|line| line.strip_prefix(label)?.split_whitespace().next()?.parse().ok());
        number.with_context(|| format!("the status of cox has no {label}"))
    }

    /// What a part of the data directory holds, such as [`STORE`].
    pub fn disk_use(&self, part: &str) -> DiskUse {
        walk(vec![self.machines.machine(self.number).data().join(part)], &[])
    }

    /// The rest of the data directory, /run and /var/log, with what is mounted there.
    pub fn other_files(&self) -> Result<DiskUse> {
        let machine = self.machines.machine(self.number);
        let (root, data) = (machine.root()?, machine.data());
        let data = root.join(data.strip_prefix("/").context("the data directory's path is relative")?);
        let capped = [STORE, HISTORY, DELETED_VOLUMES].map(|part| data.join(part));
        Ok(walk(vec![data, root.join("run"), root.join("var/log")], &capped))
    }
}

fn read(file: &Path) -> Result<String> {
    fs::read_to_string(file).with_context(|| format!("read {}", file.display()))
}

/// A directory that is missing, or was just removed, is empty.
fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn walk(mut pending: Vec<PathBuf>, skipped: &[PathBuf]) -> DiskUse {
    let mut total = DiskUse::default();
    while let Some(path) = pending.pop() {
        // It may have been removed meanwhile.
        let Some(metadata) = fs::symlink_metadata(&path).ok().filter(|_| !skipped.contains(&path)) else { continue };
        total.files += 1;
        total.bytes += metadata.blocks() * 512;
        if metadata.is_dir() {
            pending.extend(entries(&path));
        }
    }
    total
}

/// The tables, chains, rules, sets and elements in the output of `nft list ruleset`.
fn nft_entries(ruleset: &str) -> u64 {
    let parts = ruleset.split(['\n', ',']).map(str::trim);
    parts.filter(|part| !part.is_empty() && *part != "}").count() as u64
}

/// The distinct pairs of label and value on a page of metrics. A series that outlives its object keeps such a pair. The
/// series themselves are no measure: a server adds some whenever it first sees a known verb with a known resource.
fn distinct_labels(page: &str) -> u64 {
    let series = page.lines().filter(|line| !line.starts_with('#'));
    let lists = series.filter_map(|line| Some(line.split_once('{')?.1.rsplit_once("\"}")?.0));
    lists.flat_map(|list| list.split("\",")).collect::<BTreeSet<_>>().len() as u64
}

/// The sum of the series that begin with `prefix`, of which there must be one.
fn sum(page: &str, prefix: &str) -> Result<u64> {
    let values = page.lines().filter_map(|line| line.strip_prefix(prefix)?.rsplit(' ').next()?.parse::<f64>().ok());
    let total = values.reduce(|total, value| total + value);
    total.map(|total| total as u64).with_context(|| format!("/metrics has no {prefix}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_nft_element_counts_wherever_its_line_ends() {
        let ruleset = |elements: &str| format!("table ip t {{\n\tset s {{\n\t\telements = {{ {elements} }}\n\t}}\n}}");
        let counts = ["a", "a, b", "a, b,\n\t\t\tc"].map(|elements| nft_entries(&ruleset(elements)));
        assert_eq!(counts, [3, 4, 5]);
    }

    #[test]
    fn metrics_are_counted_and_summed() {
        let page = "# TYPE open gauge\nopen{a=\"x y\"} 2\nopen{a=\"z\"} 3\nkeys 1e3\ngets{a=\"z\",b=\"z\"} 1\n";
        assert_eq!(distinct_labels(page), 3);
        assert_eq!(["open{", "keys", "closed"].map(|prefix| sum(page, prefix).ok()), [Some(5), Some(1000), None]);
    }
}
