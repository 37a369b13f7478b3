//! The mounts of one container: its volumes, /etc/hosts and the file for its termination message.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, Pod, VolumeMount};
use kubelet_runtime::cri::{Mount, Propagation};

use super::container::Start;
use crate::agent::Agent;
use crate::pod_hooks::Overrides;
use crate::{dns, spec, volumes};

/// Also creates the log directory `logs`.
pub(super) async fn mounts(
    agent: &Agent,
    start: &Start,
    envs: &[(String, String)],
    restarts: u32,
    logs: PathBuf,
    overrides: Overrides,
) -> Result<Vec<Mount>, String> {
    let (pod, mut container) = (start.pod.clone(), start.container.clone());
    if let Some(mounts) = &mut container.volume_mounts {
        mounts.retain(|mount| !overrides.hidden_mounts.contains(&mount.mount_path));
    }
    let (paths, envs, ips) = (start.volumes.clone(), envs.to_vec(), start.pod_ips.clone());
    let images = start.image.volumes.clone();
    let pod_dir = agent.config.pod_dir(spec::uid(&pod));
    let domain = agent.config.cluster_domain.clone();
    let node_ip = agent.config.node_ip;
    let can_recurse = agent.handler(&start.handler).recursive_read_only_mounts;
    let work = move || {
        util::fs::create_dir_all(&logs)
            .map_err(|e| format!("create container log directory for container {} failed: {e}", container.name))?;
        let mut mounts = Vec::new();
        for (index, mount) in container.volume_mounts.iter().flatten().enumerate() {
            let mut made = volume_mount(mount, index, &container, &paths, &envs, &pod_dir)?;
            made.recursive_readonly = volumes::is_recursively_read_only(mount, can_recurse)
                .map_err(|e| format!("failed to resolve recursive read-only mode: {e}"))?;
            made.readonly |= volumes::is_read_only(&pod, &mount.name);
            if let Some(image) = images.get(&mount.name) {
                made.image.clone_from(image);
            }
            mounts.push(made);
        }
        volumes::nested::create_mount_points(&mounts, |index| {
            let name = container.volume_mounts.iter().flatten().nth(index).map_or("", |mount| &mount.name);
            let is_whole = paths.get(name).is_some_and(|volume| *volume == Path::new(&mounts[index].host_path));
            let volume = spec::spec(&pod).volumes.iter().flatten().find(|volume| volume.name == name);
            is_whole && volume.is_some_and(volumes::nested::is_generated)
        })?;
        if !mounts.iter().any(|m| m.container_path == "/etc/hosts") {
            mounts.push(hosts_mount(&pod, &pod_dir, &ips, &domain, &overrides, node_ip)?);
        }
        mounts.push(termination_mount(&container, &pod_dir, restarts)?);
        Ok(mounts)
    };
    task::spawn_blocking(work).await.map_err(|e| format!("preparing mounts was interrupted: {e}"))?
}

fn volume_mount(
    mount: &VolumeMount,
    index: usize,
    container: &Container,
    paths: &volumes::Paths,
    envs: &[(String, String)],
    pod_dir: &Path,
) -> Result<Mount, String> {
    let volume = paths
        .get(&mount.name)
        .ok_or_else(|| format!("cannot find volume {:?} to mount into container {:?}", mount.name, container.name))?;
    let sub = volumes::subpath::of(mount, envs)?;
    let propagation = match mount.mount_propagation.as_deref() {
        Some("HostToContainer") => Propagation::HostToContainer,
        Some("Bidirectional") => Propagation::Bidirectional,
        _ => Propagation::Private,
    };
    // An image's files are mounted by the runtime.
    let is_image = volume.as_os_str().is_empty();
    let host_path = if sub.is_empty() || is_image {
        volume.clone()
    } else {
        let target = pod_dir.join("volume-subpaths").join(&mount.name).join(&container.name).join(index.to_string());
        volumes::subpath::bind(volume, &sub, &target, propagation).map_err(|error| {
            // The Pod's owner does not get the cause, because it would reveal the node's files.
            tracing::warn!(container = container.name, volume = mount.name, sub, error, "mounting a subPath failed");
            format!("failed to prepare subPath for volumeMount {:?} of container {:?}", mount.name, container.name)
        })?
    };
    Ok(Mount {
        container_path: format!("/{}", volumes::clean(&mount.mount_path)),
        host_path: host_path.to_string_lossy().into_owned(),
        readonly: mount.read_only == Some(true),
        image: String::new(),
        image_sub_path: if is_image { sub } else { String::new() },
        recursive_readonly: false,
        propagation,
    })
}

fn hosts_mount(
    pod: &Pod,
    pod_dir: &Path,
    ips: &[String],
    domain: &str,
    overrides: &Overrides,
    node_ip: IpAddr,
) -> Result<Mount, String> {
    let (mut name, own_domain) = dns::hostname(pod, domain)?;
    if let Some(hostname) = &overrides.hostname {
        name.clone_from(hostname);
    }
    let node_hosts = if spec::host_network(pod) {
        let bytes = fs::read("/etc/hosts").map_err(|e| format!("reading /etc/hosts: {e}"))?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    } else {
        None
    };
    let mut text = dns::hosts_file(pod, ips, &name, &own_domain, node_hosts.as_deref());
    text.extend(overrides.node_aliases.iter().map(|alias| format!("{node_ip}\t{alias}\n")));
    let path = pod_dir.join("etc-hosts");
    // Other containers have it mounted, and would find it empty for a moment.
    if util::fs::read(&path).map_err(|error| error.to_string())?.as_deref() != Some(text.as_bytes()) {
        write_with_mode(&path, text.as_bytes(), 0o644)?;
    }
    Ok(mount_of(&path, "/etc/hosts"))
}

/// The file that a container writes its termination message to: one for each attempt.
pub fn termination_file(pod_dir: &Path, container: &str, restarts: u32) -> PathBuf {
    pod_dir.join("containers").join(container).join(restarts.to_string())
}

fn termination_mount(container: &Container, pod_dir: &Path, restarts: u32) -> Result<Mount, String> {
    let path = termination_file(pod_dir, &container.name, restarts);
    if let Some(dir) = path.parent() {
        util::fs::create_dir_all(dir).map_err(|e| format!("making {}: {e}", dir.display()))?;
        remove_old_termination_files(dir, restarts);
    }
    write_with_mode(&path, b"", 0o666)?;
    // Validation accepts a relative path.
    Ok(mount_of(&path, &Path::new("/").join(spec::termination_message_path(container)).to_string_lossy()))
}

/// Keeps the files of the two runs before the one that starts. The runtime has no older container.
fn remove_old_termination_files(dir: &Path, restarts: u32) {
    let Some(oldest) = restarts.checked_sub(2).filter(|oldest| *oldest > 0) else { return };
    // After any failure, the next start tries again.
    for entry in util::fs::list(dir).unwrap_or_default() {
        if entry.name.to_string_lossy().parse::<u32>().is_ok_and(|attempt| attempt < oldest) {
            drop(fs::remove_file(entry.path));
        }
    }
}

fn write_with_mode(path: &Path, data: &[u8], mode: u32) -> Result<(), String> {
    fs::write(path, data)
        .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(mode)))
        .map_err(|e| format!("writing {}: {e}", path.display()))
}

fn mount_of(host: &Path, container: &str) -> Mount {
    Mount { container_path: container.to_owned(), host_path: host.to_string_lossy().into_owned(), ..Mount::default() }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)]
    use super::*;

    #[test]
    fn a_crash_loop_leaves_three_termination_files() -> std::io::Result<()> {
        let (dir, container) = (tempfile::tempdir()?, Container { name: "c".to_owned(), ..Container::default() });
        for restarts in 0..20 {
            termination_mount(&container, dir.path(), restarts).map_err(std::io::Error::other)?;
        }
        assert_eq!(fs::read_dir(dir.path().join("containers/c"))?.count(), 3);
        assert!(termination_file(dir.path(), "c", 17).exists());
        Ok(())
    }
}
