//! NFS, mounted by the machine's mount helper (`mount.nfs`).

use std::path::PathBuf;

use k8s_openapi::api::core::v1::{NFSVolumeSource, Pod};

use crate::agent::Agent;

use super::{blocking, dir, helper, teardown};

/// Mounts an export below the Pod's directory. A server that does not answer holds up this Pod alone.
pub(super) async fn set_up(
    agent: &Agent,
    pod: &Pod,
    name: &str,
    source: &NFSVolumeSource,
    mut options: Vec<String>,
) -> Result<PathBuf, String> {
    check(&source.server)?;
    let target = dir(agent, pod, "nfs", name);
    let made = target.clone();
    let there = blocking(move || {
        if teardown::is_mount(&made)? {
            return Ok(true);
        }
        util::fs::create_dir_all(&made).map_err(|e| format!("making directory {}: {e}", made.display()))?;
        Ok(false)
    });
    if there.await? {
        return Ok(target);
    }
    if source.read_only == Some(true) {
        options.push("ro".to_owned());
    }
    let server = match source.server.contains(':') && !source.server.starts_with('[') {
        true => format!("[{}]", source.server),
        false => source.server.clone(),
    };
    helper::mount("nfs", &format!("{server}:{}", source.path), &target, &options).await?;
    Ok(target)
}

/// The helper `mount.nfs` takes its arguments in any order: a server must not look like an option or a path.
fn check(server: &str) -> Result<(), String> {
    match server.starts_with('-') || server.contains('/') {
        true => Err(format!("{server:?} is not a valid NFS server name")),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_no_option_and_no_path() {
        for (server, is_fine) in [
            ("nfs.example.com", true),
            ("10.0.0.1", true),
            ("fd00::1", true),
            ("[fd00::1]", true),
            ("-T/tmp/table", false),
            ("-o", false),
            ("/dev/sda", false),
        ] {
            assert_eq!(check(server).is_ok(), is_fine, "{server}");
        }
    }
}
