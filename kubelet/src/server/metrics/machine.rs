//! The machine's file systems and CPU topology, for `/metrics/cadvisor`.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use metrics::{Kind, Text, escape};
use nix::sys::statvfs::{Statvfs, statvfs};

use crate::agent::Agent;
use crate::disk_io::device_path;

struct Disk {
    device: String,
    stat: Statvfs,
}

impl Disk {
    fn of(directory: &Path) -> Option<Self> {
        let number = fs::metadata(directory).ok()?.dev();
        let device = device_path(&format!("{}:{}", libc::major(number), libc::minor(number)));
        Some(Self { device, stat: statvfs(directory).ok()? })
    }

    fn bytes(&self, blocks: u64) -> u64 {
        blocks.saturating_mul(self.stat.fragment_size())
    }

    fn size(&self) -> u64 {
        self.bytes(self.stat.blocks())
    }
}

/// Name, description, the value of a disk, and that of a container which has written so many bytes to it.
type Family = (&'static str, &'static str, fn(&Disk) -> u64, fn(&Disk, u64) -> Option<u64>);

/// Containers have no inode series, because alerts sum them and would count the disk once for each.
const FAMILIES: [Family; 4] = [
    (
        "container_fs_usage_bytes",
        "Number of bytes that are consumed by the container on this filesystem.",
        |disk| disk.bytes(disk.stat.blocks().saturating_sub(disk.stat.blocks_free())),
        |_, written| Some(written),
    ),
    ("container_fs_limit_bytes", "Size of the file system.", Disk::size, |disk, _| Some(disk.size())),
    ("container_fs_inodes_free", "Free inodes of the file system.", |disk| disk.stat.files_free(), |_, _| None),
    ("container_fs_inodes_total", "Inodes of the file system.", |disk| disk.stat.files(), |_, _| None),
];

/// Writes the file systems that the node uses. `layers` has each container's labels, and the bytes that it has
/// written. It blocks.
pub(super) fn write_file_systems(out: &mut Text, agent: &Agent, layers: &[(String, u64)], now: i64) {
    let of_images = Disk::of(&agent.image_directory());
    let others = [agent.config.root_dir.as_path(), Path::new("/")].map(Disk::of);
    let mut seen = BTreeSet::new();
    let disks: Vec<&Disk> =
        of_images.iter().chain(others.iter().flatten()).filter(|it| seen.insert(&it.device)).collect();
    let root = super::labels("", "/", "", "", "", "");
    for (name, help, of_disk, of_container) in FAMILIES {
        out.family(name, Kind::Gauge, help);
        let wholes = disks.iter().map(|disk| (&root, *disk, of_disk(disk)));
        let containers = layers.iter().filter_map(|(labels, written)| {
            let disk = of_images.as_ref()?;
            Some((labels, disk, of_container(disk, *written)?))
        });
        for (labels, disk, value) in wholes.chain(containers) {
            out.sample(name, &format!("{labels},device=\"{}\"", disk.device), format_args!("{value} {now}"));
        }
    }
}

/// The number of different values that the CPUs have in a file of their `topology` directories. It blocks.
pub(super) fn count_topology(file: &str) -> i64 {
    let cpus = util::fs::list("/sys/devices/system/cpu").unwrap_or_default().into_iter();
    let values = cpus.filter_map(|cpu| fs::read_to_string(cpu.path.join("topology").join(file)).ok());
    i64::try_from(values.collect::<BTreeSet<_>>().len()).unwrap_or(i64::MAX)
}

/// Writes the series by which dashboards and alerts find a working cAdvisor.
pub(super) fn write_status(out: &mut Text, agent: &Agent) {
    let (name, kernel, os) = ("cadvisor_version_info", escape(&agent.machine.kernel), escape(&agent.machine.os_image));
    out.family(name, Kind::Gauge, "Always 1, with the versions of the kernel and the operating system.");
    out.sample(name, &format!("kernelVersion=\"{kernel}\",osVersion=\"{os}\""), 1);
    // A failure is an HTTP error instead.
    for name in ["container_scrape_error", "machine_scrape_error"] {
        out.family(name, Kind::Gauge, "1 if collecting the metrics failed.");
        out.sample(name, "", 0);
    }
}
