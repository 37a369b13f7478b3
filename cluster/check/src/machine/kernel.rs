//! Reads what the kernel offers. It loads no module.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use kubelet_runtime::cgroup::Layout;
use nix::sys::statvfs::{FsFlags, statvfs};

use super::Depth;
use super::plan::kernel::{Cgroups, FEATURES, Facts, ModprobeFile, ModuleLists, NAMESPACES};

const MODPROBE_DIRS: [&str; 4] = ["/etc/modprobe.d", "/run/modprobe.d", "/usr/lib/modprobe.d", "/lib/modprobe.d"];

/// Such as `6.1.0-50-amd64`. Empty if it cannot be read.
pub fn release() -> String {
    read("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned()
}

pub fn gather(depth: Depth) -> Facts {
    let release = release();
    let modules = Path::new("/lib/modules").join(&release);
    // These probes only decide advice. After a failure, the other sources show whether a module is available.
    let is_loaded = |module: &&str| util::fs::exists(Path::new("/sys/module").join(module)).unwrap_or(false);
    let loaded: Vec<&str> = FEATURES.iter().map(|feature| feature.module).filter(is_loaded).collect();
    let modprobe_files = MODPROBE_DIRS.iter().flat_map(util::fs::list).flatten().map(|entry| entry.path);
    let modprobe_files = modprobe_files.filter(|path| path.extension().is_some_and(|extension| extension == "conf"));
    let lists = read(modules.join("modules.builtin")).zip(read(modules.join("modules.dep")));
    Facts {
        loaded,
        modules: lists.map(|(built_in, loadable)| ModuleLists { built_in, loadable }),
        config: if depth == Depth::Full { config(&release) } else { None },
        modprobe: modprobe_files.filter_map(|path| Some(ModprobeFile { text: read(&path)?, path })).collect(),
        modules_disabled: read("/proc/sys/kernel/modules_disabled").is_some_and(|text| text.trim() == "1"),
        missing_namespaces: NAMESPACES
            .into_iter()
            .filter(|kind| matches!(util::fs::exists(Path::new("/proc/self/ns").join(kind)), Ok(false)))
            .collect(),
        has_seccomp: read("/proc/self/status").is_none_or(|status| status.contains("\nSeccomp:")),
        release,
    }
}

fn read(path: impl AsRef<Path>) -> Option<String> {
    fs::read_to_string(path).ok()
}

/// The options that the running kernel was built with.
fn config(release: &str) -> Option<String> {
    let built_in = || {
        let mut text = String::new();
        flate2::read::GzDecoder::new(File::open("/proc/config.gz").ok()?).read_to_string(&mut text).ok()?;
        Some(text)
    };
    built_in().or_else(|| read(format!("/boot/config-{release}")))
}

/// Whether processes keep a group from passing on its controllers. A machine's root, which has no type, is exempt.
fn is_occupied(group: &Path) -> bool {
    matches!(util::fs::exists(group.join("cgroup.type")), Ok(true))
        && read(group.join("cgroup.procs")).is_some_and(|pids| !pids.is_empty())
}

/// `None` if no cgroups are mounted.
pub fn cgroups() -> io::Result<Option<Cgroups>> {
    let is_read_only = |path: &PathBuf| statvfs(path).is_ok_and(|stat| stat.flags().contains(FsFlags::ST_RDONLY));
    let Some(layout) = util::fs::optional(Layout::detect())? else { return Ok(None) };
    Ok(Some(match layout {
        Layout::V1 { controllers, .. } => Cgroups {
            version: 1,
            is_root_occupied: false,
            read_only: controllers.iter().map(|(mount, _)| mount.clone()).find(is_read_only),
            controllers: controllers.into_iter().flat_map(|(_, names)| names).collect(),
        },
        Layout::V2 { root } => Cgroups {
            version: 2,
            // A container's main program empties the group when it starts.
            is_root_occupied: is_occupied(&root) && matches!(container_init::is_main_program(), Ok(false)),
            controllers: (fs::read_to_string(root.join("cgroup.controllers"))?.split_whitespace())
                .map(str::to_owned)
                .collect(),
            read_only: Some(root).filter(is_read_only),
        },
    }))
}
