//! Gives /var/lib/kubelet, or the kubelet's `root-dir`, to this node if it is free, and reports it otherwise.

use anyhow::{Context as _, Result};
use client::parts::Clients;
use config::schema::SKIP_KUBELET_MOUNT_VARIABLE;
use datadir::layout::Layout;
use host::progress::say;
use startup::machine::Machine;

use crate::problems::problems;
use crate::transient::retry;

/// Mounts the kubelet's directory at its public path, and sets the path through which the kubelet works. The node
/// starts even if the mount fails, but not if that path is unknown.
pub fn publish(layout: &Layout, machine: &Machine, clients: &Clients, config: &mut kubelet::Config) -> Result<()> {
    let (root, public) = (&config.root_dir, &config.public_dir);
    let is_skipped = std::env::var_os(SKIP_KUBELET_MOUNT_VARIABLE).is_some_and(|value| !value.is_empty());
    let problem = if is_skipped {
        let removed = retry(|| kubelet::remove_public_dir(root, &layout.cluster_id()));
        removed.err().map(|error| format!("cannot release {}: {error:#}", public.display()))
    } else {
        retry(|| kubelet::mount_public_dir(root, public, &layout.cluster_id())).err().map(|error| {
            format!(
                "cannot use {}, so it is left alone: {error:#}. Pods that mount it get {} instead, but storage drivers \
                 that work in the host's own paths will fail. Remove the cause and restart cox, pass --kubelet-arg \
                 root-dir=DIR, or set {SKIP_KUBELET_MOUNT_VARIABLE}=1",
                public.display(),
                root.display()
            )
        })
    };
    let working_dir = kubelet::working_dir(root).context("find the path through which the kubelet works")?;
    if working_dir != *root {
        config.mounted_from = Some(std::mem::replace(&mut config.root_dir, working_dir));
    }
    if let Some(problem) = &problem {
        say(&format!("warning: {problem}"));
    }
    problems(layout, machine, clients).with_reason("KubeletDirectoryNotMounted").set("kubelet-directory", problem);
    Ok(())
}
