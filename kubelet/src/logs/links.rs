//! The links `POD_NAMESPACE_CONTAINER-ID.log`, by which log collectors find a container's log.
//!
//! They are kept beside the Pod log directory, and copied to /var/log/containers if this node has that directory.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use k8s_openapi::api::core::v1::Pod;
use kubelet_runtime::cri::ContainerStatus;

use super::var_log::VarLog;
use crate::config::Config;
use crate::spec;

/// The longest file name. Upstream cuts a longer one before its suffix.
const MAX_NAME: usize = 255;
const SUFFIX: &str = ".log";

fn link_name(pod: &Pod, container: &str, id: &str) -> String {
    let name = format!("{}_{}_{container}-{id}", spec::name(pod), spec::namespace(pod));
    name.chars().take(MAX_NAME - SUFFIX.len()).chain(SUFFIX.chars()).collect()
}

/// Links a container's log. A failure is logged, and does not keep the container from starting.
pub async fn create(config: &Config, pod: &Pod, container: &str, id: &str, log: PathBuf) {
    let Some(dir) = config.container_links() else { return };
    let (name, var_log) = (link_name(pod, container, id), config.var_log.clone());
    let work = move || -> io::Result<()> {
        replace(&log, &dir.join(&name))?;
        var_log.map_or(Ok(()), |var_log| var_log.link_new(name.as_ref(), &log))
    };
    if let Err(error) = task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into())) {
        tracing::warn!(id, %error, "linking a container's log failed");
    }
}

/// Removes the links to a container's log.
pub async fn remove(config: &Config, pod: &Pod, container: &ContainerStatus) {
    let Some(dir) = config.container_links() else { return };
    let name = link_name(pod, &container.name, &container.id);
    let (link, log, var_log) = (dir.join(&name), PathBuf::from(&container.log_path), config.var_log.clone());
    let work = move || {
        // A name that was cut may have lost the container's ID, and then belongs to the newest container.
        if name.len() == MAX_NAME && link.read_link().is_ok_and(|target| target != log) {
            return Ok(());
        }
        unlink(&link, var_log.as_ref())
    };
    if let Err(error) = task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into())) {
        tracing::warn!(id = container.id, %error, "removing the link to a container's log failed");
    }
}

/// Removes a link and its copy in /var/log/containers. Blocks.
pub(super) fn unlink(link: &Path, var_log: Option<&VarLog>) -> io::Result<()> {
    let copy = var_log.zip(link.file_name()).map(|(var_log, name)| var_log.containers().join(name));
    copy.as_deref().into_iter().chain([link]).try_for_each(remove_if_present)
}

/// Makes `link` point to `target`. A link that already does is not touched, so that its readers see no change.
pub(super) fn replace(target: &Path, link: &Path) -> io::Result<()> {
    match symlink(target, link) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            if link.read_link()? == target {
                return Ok(());
            }
            fs::remove_file(link).and_then(|()| symlink(target, link))
        }
        result => result,
    }
}

pub(super) fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]
    use super::*;

    #[tokio::test]
    async fn a_name_that_is_cut_belongs_to_the_newest_container() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::new("n", [127, 0, 0, 1].into(), dir.path());
        let links = config.container_links().unwrap();
        fs::create_dir_all(&links).unwrap();
        let pod = serde_json::json!({"metadata": {"name": "p".repeat(250), "namespace": "default"}});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let link = links.join(format!("{}_.log", "p".repeat(250)));
        let [old, new] = ["0", "1"].map(|id| ContainerStatus {
            id: id.to_owned(),
            name: "main".to_owned(),
            log_path: format!("/logs/{id}.log"),
            ..ContainerStatus::default()
        });
        for container in [&old, &new] {
            create(&config, &pod, "main", &container.id, container.log_path.clone().into()).await;
        }
        remove(&config, &pod, &old).await;
        assert_eq!(link.read_link().unwrap(), Path::new("/logs/1.log"));
        remove(&config, &pod, &new).await;
        assert!(!link.is_symlink());
    }
}
