//! Resolves the `user[:group]` of `--chown` and WORKDIR.

use std::path::PathBuf;

use anyhow::{Context, Result};
use kubelet_runtime::LayerFiles;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    pub uid: u32,
    pub gid: u32,
}

/// Looks names up in the `/etc/passwd` and `/etc/group` of these layer directories, lowest first.
pub fn resolve(text: &str, layers: &[PathBuf]) -> Result<Owner> {
    let layers: Vec<_> = layers.iter().rev().cloned().collect();
    lookup(text, |name| LayerFiles { layers: &layers }.read("etc", name))
}

/// Without a group, a named user gets its primary group, and a numeric one the group of the same number.
fn lookup(text: &str, read: impl Fn(&str) -> std::io::Result<String>) -> Result<Owner> {
    let field = |file: &str, name: &str, position: usize| {
        let line = file.lines().find(|line| line.split(':').next() == Some(name))?;
        line.split(':').nth(position)?.parse::<u32>().ok()
    };
    let (user, group) = text.split_once(':').unwrap_or((text, ""));
    let mut owner = match user.parse() {
        Ok(uid) => Owner { uid, gid: uid },
        Err(_) if user.is_empty() || user == "root" => Owner::default(),
        Err(_) => {
            let passwd = read("passwd").context("read /etc/passwd")?;
            let found = field(&passwd, user, 2).zip(field(&passwd, user, 3));
            let (uid, gid) = found.with_context(|| format!("unable to find user {user} in /etc/passwd"))?;
            Owner { uid, gid }
        }
    };
    if !group.is_empty() {
        let gid = match group.parse().ok().or((group == "root").then_some(0)) {
            None => field(&read("group").context("read /etc/group")?, group, 2),
            gid => gid,
        };
        owner.gid = gid.with_context(|| format!("unable to find group {group} in /etc/group"))?;
    }
    Ok(owner)
}
