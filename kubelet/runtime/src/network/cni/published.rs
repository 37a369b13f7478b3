//! The files by which other plugins find the built-in network: a CNI configuration, and the plugin that it names.
//!
//! Istio appends its own plugin to the first configuration in the directory, and Multus writes one in front of it that
//! delegates to it. While nothing does either, the runtime runs no plugin.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{directory, parse, plugin};
use crate::config::NetworkRole;
use crate::files;

/// It sorts after the files of Multus (00) and Istio (02), and before those that Cilium (05), Calico and Flannel (10)
/// leave behind.
pub(super) const FILE_NAME: &str = "03-coxswain.conflist";
pub(super) const PLUGIN_TYPE: &str = "coxswain";
/// Older plugins know no later version, and Multus accepts no earlier one below a configuration of this or a later.
const CNI_VERSION: &str = "0.4.0";
/// In the runtime's directory.
const RECORD: &str = "cni-published.json";
/// The sockets of containerd and CRI-O, which give their Pods the first configuration in the same directory.
const OTHER_RUNTIMES: [&str; 2] = ["/run/containerd/containerd.sock", "/run/crio/crio.sock"];

/// What the node has created outside its data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Created {
    files: BTreeSet<PathBuf>,
    directories: BTreeSet<PathBuf>,
}

impl Created {
    fn load(root: &Path) -> io::Result<Self> {
        Ok(files::read_json(&root.join(RECORD))?.unwrap_or_default())
    }
}

/// Writes both files, and keeps what others have chained to the configuration. `root` is the runtime's directory.
///
/// # Errors
/// A file cannot be written, as on a read-only file system.
pub fn write(conf_dir: &Path, bin_dir: &Path, root: &Path) -> io::Result<()> {
    // A socket that cannot be inspected may be there.
    let has_other_runtime = OTHER_RUNTIMES.iter().any(|socket| util::fs::exists(socket).unwrap_or(true));
    crate::transient::retry(|| write_beside(conf_dir, bin_dir, root, has_other_runtime))
}

fn write_beside(conf_dir: &Path, bin_dir: &Path, root: &Path, has_other_runtime: bool) -> io::Result<()> {
    let (configuration, program) = (conf_dir.join(FILE_NAME), bin_dir.join(PLUGIN_TYPE));
    let old = Created::load(root)?;
    let mut created = Created { files: [configuration.clone(), program.clone()].into(), ..old.clone() };
    for directory in conf_dir.ancestors().chain(bin_dir.ancestors()) {
        if !util::fs::exists(directory)? {
            created.directories.insert(directory.to_owned());
        }
    }
    old.files.difference(&created.files).try_for_each(|file| files::remove(file))?;
    if created != old {
        files::replace(&root.join(RECORD), &serde_json::to_vec(&created)?)?;
    }
    replace(&program, &script(&std::env::current_exe()?), 0o755)?;
    // Multus and Istio must find the network that is in use.
    if directory::has_configuration(conf_dir, root)? {
        return files::remove(&configuration);
    }
    // The files that we ignore may be that runtime's network, and ours would sort before them.
    if has_other_runtime && !util::fs::exists(&configuration)? && !directory::try_leftovers(conf_dir, root)?.is_empty()
    {
        return Ok(());
    }
    // Another cluster's file may chain to a plugin whose agent is gone.
    if old.files.contains(&configuration) && plugins_in(&configuration)?.iter().any(|kind| kind == PLUGIN_TYPE) {
        return Ok(());
    }
    let list = json!({"cniVersion": CNI_VERSION, "name": PLUGIN_TYPE, "plugins": [{"type": PLUGIN_TYPE}]});
    replace(&configuration, format!("{list:#}\n").as_bytes(), 0o600)
}

/// Removes both files unless another plugin uses them. Call it when the node stops: an earlier version, or another
/// container runtime, would take the configuration for its own network.
///
/// # Errors
/// A file cannot be removed.
pub fn withdraw_if_unused(conf_dir: &Path, root: &Path) -> io::Result<()> {
    match directory::select(conf_dir, root, NetworkRole::Primary { ignores_leftovers: false }) {
        Ok(list) if list.as_ref().is_none_or(|list| !list.calls_built_in) => withdraw(root),
        // A file that cannot be read may be one that is being written.
        _ => Ok(()),
    }
}

/// Removes the files that [`write()`] has written for the runtime in `root`.
///
/// # Errors
/// A file cannot be removed.
pub fn withdraw(root: &Path) -> io::Result<()> {
    for file in Created::load(root)?.files {
        files::remove(&file)?;
        // Cilium renames the configurations that it finds.
        files::remove(&file.with_extension("conflist.cilium_bak"))?;
    }
    Ok(())
}

/// As [`withdraw`], and also removes the directories that were created for the files, if they are empty.
pub(crate) fn remove(root: &Path) -> io::Result<()> {
    withdraw(root)?;
    // Children sort after their parents.
    for directory in Created::load(root)?.directories.iter().rev() {
        drop(fs::remove_dir(directory));
    }
    Ok(())
}

fn plugins_in(configuration: &Path) -> io::Result<Vec<String>> {
    let list = util::fs::read(configuration)?.and_then(|text| parse::list(&text, true, &[]).ok());
    Ok(list.into_iter().flat_map(|list| list.plugins).map(|plugin| plugin.kind).collect())
}

/// A link would not do: Multus looks for the plugin inside its container, where only this directory is mounted.
fn script(executable: &Path) -> Vec<u8> {
    let parts: Vec<&[u8]> = executable.as_os_str().as_bytes().split(|byte| *byte == b'\'').collect();
    let head = b"#!/bin/sh\n# The CNI plugin of Coxswain's Pod network. Each start of cox writes it.\nexec '";
    [head.to_vec(), parts.join(&br"'\''"[..]), format!("' {}\n", plugin::COMMAND).into_bytes()].concat()
}

/// Replaces a file at once, unless it has this content. Other plugins' agents watch for changes.
fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    if fs::read(path).is_ok_and(|found| found == content) {
        return Ok(());
    }
    let draft = path.with_extension("tmp");
    let write = || -> io::Result<()> {
        path.parent().map_or(Ok(()), util::fs::create_dir_all)?;
        fs::write(&draft, content)?;
        fs::set_permissions(&draft, fs::Permissions::from_mode(mode))?;
        fs::rename(&draft, path)
    };
    write().map_err(|error| io::Error::new(error.kind(), format!("write {}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]
    use super::super::switch;
    use super::*;
    use crate::config::Config;

    #[test]
    fn a_chained_plugin_survives_a_restart_and_a_reset_leaves_nothing() {
        let (host, root) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (conf_dir, bin_dir) = (host.path().join("etc/cni/net.d"), host.path().join("opt/cni/bin"));
        let (file, root) = (conf_dir.join(FILE_NAME), root.path());
        write(&conf_dir, &bin_dir, root).unwrap();
        assert_eq!(plugins_in(&file).unwrap(), [PLUGIN_TYPE]);
        withdraw_if_unused(&conf_dir, root).unwrap();
        assert!(!file.exists() && !bin_dir.join(PLUGIN_TYPE).exists());

        let chained = json!({"name": "n", "plugins": [{"type": PLUGIN_TYPE}, {"type": "istio-cni"}]});
        fs::write(&file, chained.to_string()).unwrap();
        withdraw_if_unused(&conf_dir, root).unwrap();
        write(&conf_dir, &bin_dir, root).unwrap();
        assert_eq!(plugins_in(&file).unwrap(), [PLUGIN_TYPE, "istio-cni"]);

        remove(root).unwrap();
        assert_eq!(fs::read_dir(host.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_node_that_uses_another_network_offers_no_configuration() {
        let (host, root) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::write(host.path().join("10-pods.conf"), r#"{"name": "pods", "type": "bridge"}"#).unwrap();
        write(host.path(), &host.path().join("bin"), root.path()).unwrap();
        assert!(!host.path().join(FILE_NAME).exists());
    }

    #[test]
    fn another_runtime_keeps_its_network() {
        let host = tempfile::tempdir().unwrap();
        let (conf_dir, root) = (host.path().join("net.d"), host.path().join("runtime"));
        fs::create_dir_all(&conf_dir).unwrap();
        fs::create_dir_all(root.join("sandboxes")).unwrap();
        fs::write(conf_dir.join("10-containerd.conf"), r#"{"name": "pods", "type": "bridge"}"#).unwrap();
        let (cni_conf_dir, network_role) = (Some(conf_dir.clone()), NetworkRole::Primary { ignores_leftovers: true });
        switch::apply(&Config { cni_conf_dir, network_role, ..Config::new(host.path(), "0123abcd") }).unwrap();
        for has_other_runtime in [true, false] {
            write_beside(&conf_dir, &host.path().join("bin"), &root, has_other_runtime).unwrap();
            assert_eq!(conf_dir.join(FILE_NAME).exists(), !has_other_runtime);
        }
    }

    #[test]
    fn the_script_quotes_the_executable() {
        let text = String::from_utf8(script(Path::new("/it's a/cox"))).unwrap();
        assert!(text.ends_with("exec '/it'\\''s a/cox' __cni\n"), "{text}");
    }
}
