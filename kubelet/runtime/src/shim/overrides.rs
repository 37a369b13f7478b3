//! Applies process settings that Pods do not use: an exec's overrides, resource limits and the terminal's size.

use std::os::fd::OwnedFd;

use libcontainer::oci_spec::runtime::{Process, Spec};
use libcontainer::syscall::syscall::create_syscall;
use util::error::chain;

use super::protocol::ExecOverrides;
use crate::syscall::terminal;

/// Changes the container's specification into that of an additional process.
pub fn apply(spec: &mut Spec, overrides: &ExecOverrides) -> Result<(), String> {
    let process = spec.process_mut().as_mut().ok_or("the container has no process")?;
    process.env_mut().get_or_insert_default().extend(overrides.env.iter().cloned());
    if let Some(directory) = &overrides.working_dir {
        process.set_cwd(directory.into());
    }
    if let Some(wanted) = &overrides.user {
        let mut user = process.user().clone();
        user.set_uid(wanted.uid).set_gid(wanted.gid).set_additional_gids(Some(wanted.supplemental_groups.clone()));
        process.set_user(user);
    }
    if let Some(capabilities) = &overrides.capabilities {
        let annotations = spec.annotations_mut().get_or_insert_default();
        annotations.insert(crate::spec::CAPABILITIES.to_owned(), capabilities.clone());
    }
    Ok(())
}

/// Must be called before privileges are dropped.
pub fn set_rlimits(process: &Process) -> Result<(), String> {
    process.rlimits().iter().flatten().try_for_each(|limit| {
        create_syscall().set_rlimit(limit).map_err(|error| format!("set {}: {}", limit.typ(), chain(&error)))
    })
}

/// Sets columns and rows, if given.
pub fn set_terminal_size(master: &OwnedFd, size: Option<(u16, u16)>) -> Result<(), String> {
    let Some((columns, rows)) = size else { return Ok(()) };
    terminal::resize(master, columns, rows).map_err(|error| format!("set the terminal's size: {error}"))
}
