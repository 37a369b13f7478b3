//! emptyDir volumes with the medium `HugePages` or `HugePages-SIZE`.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use nix::mount::{MsFlags, mount};

use super::teardown;
use crate::{quantity, spec};

/// The page size in bytes, or `None` if the medium is not huge pages.
///
/// # Errors
/// The Pod requests no pages of the medium's size, or several sizes where the medium names none.
pub(super) fn page_size(pod: &Pod, medium: &str) -> Result<Option<i64>, String> {
    let containers = spec::containers(pod).iter().chain(spec::init_containers(pod));
    let resources = containers.filter_map(|container| container.resources.as_ref()).chain(&spec::spec(pod).resources);
    let names = resources.filter_map(|resources| resources.requests.as_ref()).flat_map(|requests| requests.keys());
    let mut sizes: BTreeSet<i64> = names.filter_map(|name| quantity::value(name.strip_prefix("hugepages-")?)).collect();
    match medium.strip_prefix("HugePages-") {
        Some(size) => sizes.retain(|requested| quantity::value(size) == Some(*requested)),
        None if medium == "HugePages" => {}
        None => return Ok(None),
    }
    match sizes.len() {
        0 => Err(format!(
            "medium {medium}: hugePages storage requested, but there is no resource request for huge pages"
        )),
        1 => Ok(sizes.pop_first()),
        _ => Err(format!("medium: {medium} can't be used if container requests multiple huge page sizes")),
    }
}

/// Mounts a hugetlbfs unless one is there. It has no size, because the containers' cgroups limit the pages. Blocks.
pub(super) fn set_up(path: &Path, page_size: i64, group: Option<u32>) -> Result<(), String> {
    if teardown::is_mount(path)? {
        return Ok(());
    }
    util::fs::create_dir_all(path).map_err(|error| format!("creating {}: {error}", path.display()))?;
    let owner = group.map(|group| format!(",mode=0775,gid={group}")).unwrap_or_default();
    let options = format!("pagesize={page_size}{owner}");
    mount(Some("nodev"), path, Some("hugetlbfs"), MsFlags::empty(), Some(options.as_str()))
        .map_err(|error| format!("mounting hugetlbfs with {options} at {}: {error}", path.display()))?;
    if group.is_none() {
        return Ok(());
    }
    // The mount option cannot set the set-group-ID bit.
    fs::set_permissions(path, fs::Permissions::from_mode(0o2775))
        .map_err(|error| format!("setting the mode of {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use std::os::unix::fs::MetadataExt as _;

    use kubelet_runtime::syscall::detached::in_private_namespace;
    use nix::sys::statfs::{HUGETLBFS_MAGIC, statfs};
    use serde_json::json;

    use super::*;

    #[test]
    fn the_page_size_is_one_that_the_pod_requests() {
        let requests = |size: &str| json!({"requests": {"memory": "1Gi", format!("hugepages-{size}"): "1Gi"}});
        let containers = |size: &str| json!([{"name": "c", "resources": requests(size)}]);
        let small = json!({"containers": containers("2Mi")});
        let both = json!({"containers": containers("2Mi"), "initContainers": containers("1Gi")});
        for (spec, medium, expected) in [
            (&small, "HugePages", Ok(Some(2 << 20))),
            (&small, "HugePages-2048Ki", Ok(Some(2 << 20))),
            (&small, "HugePages-1Gi", Err("no resource request")),
            (&small, "HugePages-large", Err("no resource request")),
            (&small, "Memory", Ok(None)),
            (&both, "HugePages", Err("multiple huge page sizes")),
            (&both, "HugePages-1Gi", Ok(Some(1 << 30))),
            (&json!({"containers": [], "resources": requests("1Gi")}), "HugePages", Ok(Some(1 << 30))),
            (&json!({"containers": []}), "HugePages", Err("no resource request")),
        ] {
            let found = page_size(&serde_json::from_value(json!({"spec": spec})).unwrap(), medium);
            match expected {
                Ok(size) => assert_eq!(found, Ok(size), "{medium}"),
                Err(text) => assert!(found.unwrap_err().contains(text), "{medium}"),
            }
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn the_mount_belongs_to_the_group_and_needs_a_page_size_of_the_kernel() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pages");
        in_private_namespace(|| {
            assert!(set_up(&path, 12345, None).unwrap_err().starts_with("mounting hugetlbfs with pagesize=12345 at"));
            let has_pages = Path::new("/sys/kernel/mm/hugepages/hugepages-2048kB").exists();
            assert_eq!(set_up(&path, 2 << 20, Some(2000)).is_ok(), has_pages);
            if has_pages {
                set_up(&path, 2 << 20, None).unwrap();
                let root = fs::metadata(&path)?;
                assert_eq!((root.gid(), root.mode() & 0o7777, root.blksize()), (2000, 0o2775, 2 << 20));
                assert_eq!(statfs(&path)?.filesystem_type(), HUGETLBFS_MAGIC);
            }
            Ok(())
        })
        .unwrap();
    }
}
