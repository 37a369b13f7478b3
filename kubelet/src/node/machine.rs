//! What the machine has, read once at start.

use std::fs;
use std::io;
use std::path::Path;

use kubelet_runtime::node_container::{self, NodeContainer};
use nix::sched::{CpuSet, sched_getaffinity};
use nix::sys::statvfs::statvfs;

/// The machine's identity and capacity.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub cpu_millis: i64,
    pub memory_bytes: i64,
    /// Size of the file system that Pods write to.
    pub storage_bytes: i64,
    /// Huge pages that are set aside, by size: `2Mi` and how many bytes.
    pub hugepages: Vec<(String, i64)>,
    pub machine_id: String,
    pub system_uuid: String,
    pub boot_id: String,
    /// When this process started, in clock ticks since the boot.
    pub process_start: String,
    pub kernel: String,
    pub os_image: String,
    /// Whether the kubelet runs in a user namespace, as in a rootless container.
    pub is_in_user_namespace: bool,
}

impl Machine {
    /// Reads what the machine is; `root` lies on the file system that counts as its storage.
    ///
    /// # Errors
    /// /proc or the file system cannot be read.
    pub fn read(root: &Path) -> io::Result<Self> {
        let trimmed = |path: &str| fs::read_to_string(path).map(|s| s.trim().to_owned()).unwrap_or_default();
        let machine_id = trimmed("/etc/machine-id");
        // Another boot ID would mean that no container uses its devices and volumes any more.
        let boot_id = util::fs::read_to_string("/proc/sys/kernel/random/boot_id")?.unwrap_or_default();
        let boot_id = boot_id.trim().to_owned();
        let stat = util::fs::read_to_string("/proc/self/stat")?.unwrap_or_default();
        // Field 22. The command's name, which is field 2, may contain spaces.
        let process_start = stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(19));
        let uuid = trimmed("/sys/class/dmi/id/product_uuid");
        let storage = statvfs(root).map_err(io::Error::from)?;
        let machine = Self {
            cpu_millis: std::thread::available_parallelism().map_or(1, |n| i64::try_from(n.get()).unwrap_or(1)) * 1000,
            memory_bytes: memory(&fs::read_to_string("/proc/meminfo")?),
            storage_bytes: i64::try_from(storage.blocks() * storage.fragment_size()).unwrap_or(i64::MAX),
            hugepages: hugepages()?,
            system_uuid: if uuid.is_empty() { machine_id.clone() } else { uuid },
            machine_id,
            boot_id,
            process_start: process_start.unwrap_or_default().to_owned(),
            kernel: trimmed("/proc/sys/kernel/osrelease"),
            os_image: os_image(&fs::read_to_string("/etc/os-release").unwrap_or_default()),
            is_in_user_namespace: is_partial_id_map(&trimmed("/proc/self/uid_map")),
        };
        Ok(match node_container::get() {
            Some(container) => machine.inside(container),
            None => machine,
        })
    }

    /// The container's share of the machine, with an identity that other containers there do not have.
    fn inside(self, NodeContainer { limits, boot_id, .. }: &NodeContainer) -> Self {
        // The cpuset. `available_parallelism` would also apply the quota, but rounded down to whole CPUs.
        let millis = |set: CpuSet| (0..CpuSet::count()).filter(|cpu| set.is_set(*cpu) == Ok(true)).map(|_| 1000).sum();
        let allowed: i64 = sched_getaffinity(nix::unistd::Pid::from_raw(0)).map_or(self.cpu_millis, millis);
        Self {
            cpu_millis: allowed.min(limits.cpu_millis.unwrap_or(i64::MAX)),
            memory_bytes: self.memory_bytes.min(limits.memory_bytes.unwrap_or(i64::MAX)),
            system_uuid: self.machine_id.clone(),
            boot_id: boot_id.clone(),
            ..self
        }
    }

    /// The memory that is set aside as huge pages, which no ordinary allocation can use.
    pub fn huge_page_bytes(&self) -> i64 {
        self.hugepages.iter().map(|(_, bytes)| bytes).sum()
    }

    /// For each page size that the machine has pages of, what `limit` returns for its resource name.
    pub fn huge_page_limits(&self, limit: impl Fn(&str) -> i64) -> Vec<(&str, i64)> {
        let present = self.hugepages.iter().filter(|(_, bytes)| *bytes > 0);
        present.map(|(size, _)| (size.as_str(), limit(&format!("hugepages-{size}")))).collect()
    }

    /// The number of CPUs, rounded up.
    pub fn cpus(&self) -> i64 {
        (self.cpu_millis + 999) / 1000
    }
}

/// `MemTotal` in bytes.
fn memory(meminfo: &str) -> i64 {
    field(meminfo, "MemTotal:").map_or(0, |kib| kib * 1024)
}

/// A value of /proc/meminfo in KiB.
pub fn field(meminfo: &str, name: &str) -> Option<i64> {
    meminfo.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

fn os_image(release: &str) -> String {
    let pretty = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    pretty.map_or_else(|| "Linux".to_owned(), |name| name.trim_matches('"').to_owned())
}

/// The initial user namespace maps every ID to itself. A kernel without user namespaces has no map.
fn is_partial_id_map(map: &str) -> bool {
    !map.is_empty() && !map.split_whitespace().eq(["0", "0", "4294967295"])
}

fn hugepages() -> io::Result<Vec<(String, i64)>> {
    let mut found = Vec::new();
    for entry in util::fs::list("/sys/kernel/mm/hugepages")? {
        let size = entry.name.to_str().and_then(|name| name.strip_prefix("hugepages-")?.strip_suffix("kB"));
        let Some(kib) = size.and_then(|size| size.parse::<i64>().ok()) else { continue };
        let count = util::fs::read_to_string(entry.path.join("nr_hugepages"))?;
        let count = count.and_then(|count| count.trim().parse::<i64>().ok());
        found.extend(count.map(|count| (size_name(kib), count * kib * 1024)));
    }
    found.sort();
    Ok(found)
}

fn size_name(kib: i64) -> String {
    match kib {
        k if k % (1 << 20) == 0 => format!("{}Gi", k >> 20),
        k if k % (1 << 10) == 0 => format!("{}Mi", k >> 10),
        k => format!("{k}Ki"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_proc() {
        assert_eq!(memory("MemTotal:       16384 kB\nMemFree: 1 kB\n"), 16384 * 1024);
        assert_eq!(os_image("NAME=x\nPRETTY_NAME=\"Debian GNU/Linux 13\"\n"), "Debian GNU/Linux 13");
        assert_eq!((size_name(2048), size_name(1 << 20), size_name(64)), ("2Mi".into(), "1Gi".into(), "64Ki".into()));
    }

    #[test]
    fn a_user_namespace_is_recognized_by_its_id_map() {
        for (map, expected) in [("", false), ("0   0 4294967295", false), ("0 1000 1\n1 100000 65536", true)] {
            assert_eq!(is_partial_id_map(map), expected, "{map}");
        }
    }
}
