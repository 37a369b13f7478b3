//! Mount points inside a ConfigMap, Secret, projected or downward API volume. The runtime cannot create them, because
//! it mounts such a volume read-only.

use std::fs::{self, File};
use std::io;
use std::path::{Component, Path};

use k8s_openapi::api::core::v1::Volume;
use kubelet_runtime::cri::Mount;

/// Whether the kubelet writes the volume's files.
pub fn is_generated(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.projected.is_some()
        || volume.downward_api.is_some()
}

/// Creates the missing mount points of a container's `mounts` in those whose index the caller `accepts`.
pub fn create_mount_points(mounts: &[Mount], accepts: impl Fn(usize) -> bool) -> Result<(), String> {
    for inner in mounts {
        let path = Path::new(&inner.container_path);
        let parents = mounts.iter().enumerate().filter_map(|(index, outer)| {
            let rest = path.strip_prefix(&outer.container_path).ok().filter(|rest| !rest.as_os_str().is_empty())?;
            Some((index, Path::new(&outer.host_path), rest))
        });
        let closest = parents.min_by_key(|(_, _, rest)| rest.components().count());
        if let Some((_, volume, rest)) = closest.filter(|(index, ..)| accepts(*index)) {
            util::fs::is_file(&inner.host_path)
                .and_then(|is_file| create(volume, rest, is_file))
                .map_err(|error| format!("cannot create the mount point {}: {error}", inner.container_path))?;
        }
    }
    Ok(())
}

fn create(volume: &Path, rest: &Path, is_file: bool) -> io::Result<()> {
    let is_plain = |part: Component<'_>| !part.as_os_str().as_encoded_bytes().starts_with(b"..");
    let (target, first) = (volume.join(rest), rest.iter().next().unwrap_or_default());
    // A link leads to the volume's own files, which each update replaces.
    let is_link = || util::fs::symlink_metadata(volume.join(first)).map(|it| it.is_some_and(|it| it.is_symlink()));
    if !rest.components().all(is_plain) || is_link()? || fs::exists(&target)? {
        return Ok(());
    }
    let directory = if is_file { target.parent().unwrap_or(volume) } else { &target };
    util::fs::create_dir_all_with_mode(directory, 0o755)?;
    if is_file { File::create(&target).map(drop) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::super::atomic_writer::{Content, Files, write};
    use super::*;

    #[test]
    fn mount_points_are_created_and_survive_an_update() {
        let root = tempfile::tempdir().unwrap();
        let (volume, other) = (root.path().join("volume"), root.path().join("other"));
        let files = |name: &str| Files::from([(name.into(), Content { data: vec![], mode: 0o644, user: None })]);
        for directory in [&volume, &other] {
            fs::create_dir(directory).unwrap();
            write(directory, &files("key"), None).unwrap();
        }
        let mount = |target: &str, source: &Path| Mount {
            container_path: target.into(),
            host_path: source.to_str().unwrap().into(),
            ..Mount::default()
        };
        let mounts = [
            mount("/etc/app/", &volume),
            mount("/etc/app/conf.d/sites", &other),
            mount("/etc/app/conf.d/sites/deeper", &other),
            mount("/etc/app/extra.conf", &other.join("key")),
            mount("/etc/app/../../escape", &other),
            mount("/etc/application", &other),
        ];
        create_mount_points(&mounts, |index| index == 0).unwrap();
        write(&volume, &files("renamed"), None).unwrap();
        assert_eq!(fs::read_dir(volume.join("conf.d/sites")).unwrap().count(), 0);
        assert!(volume.join("extra.conf").is_file() && !volume.join("key").is_symlink());
        assert!(!other.join("deeper").exists() && !volume.join("../../escape").exists());
    }
}
