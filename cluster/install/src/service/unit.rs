//! The service's unit files: the unit of the packages, and a drop-in that sets its command.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use config::mode::Mode;

use super::changes::{Changes, PUBLIC};

/// The unit that the packages ship.
const TEMPLATE: &str = include_str!("../../../../scripts/cox.service");
const TEMPLATE_PROGRAM: &str = "/usr/local/bin/cox";

const UNIT: &str = "/etc/systemd/system/cox.service";
const DROP_IN_DIR: &str = "/etc/systemd/system/cox.service.d";
const DROP_IN: &str = "/etc/systemd/system/cox.service.d/10-install.conf";
const PACKAGE_UNITS: [&str; 3] = [
    "/usr/local/lib/systemd/system/cox.service",
    "/usr/lib/systemd/system/cox.service",
    "/lib/systemd/system/cox.service",
];
/// The first line of the files that `cox install` owns.
const MARK: &str = "# Written by `cox install`, which overwrites it. Make changes with `systemctl edit cox`.\n";

fn is_ours(path: &Path) -> Result<bool> {
    Ok(read(path)?.starts_with(MARK))
}

/// An absent file is empty.
fn read(path: &Path) -> Result<String> {
    Ok(String::from_utf8_lossy(&util::fs::read(path)?.unwrap_or_default()).into_owned())
}

fn has_package_unit() -> Result<bool> {
    PACKAGE_UNITS.iter().try_fold(false, |found, path| Ok(found || util::fs::exists(path)?))
}

/// Whether the service has a unit file.
pub fn exists() -> Result<bool> {
    Ok(util::fs::exists(UNIT)? || has_package_unit()?)
}

/// The unit files that `cox install` wrote.
pub fn installed_files() -> Result<Vec<&'static str>> {
    let mut files = Vec::new();
    for path in [UNIT, DROP_IN] {
        files.extend(is_ours(Path::new(path))?.then_some(path));
    }
    Ok(files)
}

/// The command that `cox install` gave the service.
pub fn installed_mode() -> Result<Option<Mode>> {
    Ok(mode_in(&read(Path::new(DROP_IN))?))
}

fn mode_in(drop_in: &str) -> Option<Mode> {
    let command = drop_in.lines().rev().find_map(|line| line.strip_prefix("ExecStart="))?;
    Mode::ALL.into_iter().find(|mode| command.split_whitespace().nth(1) == Some(mode.name()))
}

/// Adds the unit files for running this program. The unit itself is written only if the machine has none.
///
/// # Errors
/// The operator has set the service's command, or the program's path cannot be used in a unit.
pub fn add_to(changes: &mut Changes, mode: Mode) -> Result<()> {
    refuse_other_command()?;
    let program = std::env::current_exe().context("cannot find the cox executable")?;
    let is_plain = |path: &&str| path.chars().all(|c| c.is_alphanumeric() || "/._+-@".contains(c));
    let Some(program) = program.to_str().filter(is_plain) else {
        bail!(
            "cannot run {} as a service: its path has a space or a special character\n\
             hint: copy it to {TEMPLATE_PROGRAM}, and run that copy",
            program.display()
        );
    };
    let is_operators = util::fs::symlink_metadata(UNIT)?.is_some() && !is_ours(Path::new(UNIT))?;
    if !is_operators && has_package_unit()? {
        // Ours would hide the package's, and with it the changes of later versions.
        changes.remove(UNIT);
    } else if !is_operators {
        changes.write(UNIT, &unit(program), PUBLIC);
    }
    changes.write(DROP_IN, &drop_in(program, mode), PUBLIC);
    Ok(())
}

/// The drop-in would replace the flags in the operator's unit, or be replaced by the operator's drop-in.
fn refuse_other_command() -> Result<()> {
    let drop_ins = util::fs::list(DROP_IN_DIR)?.into_iter().map(|entry| entry.path);
    let drop_ins = drop_ins.filter(|path| path.extension().is_some_and(|extension| extension == "conf"));
    for path in drop_ins.chain([PathBuf::from(UNIT)]) {
        let text = read(&path)?;
        if text.starts_with(MARK) {
            continue;
        }
        let mut commands = text.lines().filter_map(|line| line.trim().strip_prefix("ExecStart="));
        if commands.any(|command| path != Path::new(UNIT) || command.split_whitespace().count() > 2) {
            bail!(
                "cannot install the service: {} sets its command\n\
                 hint: remove the ExecStart lines there, and pass their flags to `cox install`",
                path.display()
            );
        }
    }
    Ok(())
}

fn unit(program: &str) -> String {
    let without_introduction = TEMPLATE.lines().skip_while(|line| line.starts_with('#'));
    let lines: Vec<&str> = without_introduction.collect();
    format!("{MARK}{}\n", lines.join("\n").replace(TEMPLATE_PROGRAM, program))
}

fn drop_in(program: &str, mode: Mode) -> String {
    let stop = TEMPLATE.lines().find(|line| line.starts_with("ExecStop=")).unwrap_or_default();
    let stop = stop.replace(TEMPLATE_PROGRAM, program);
    // The operator's own unit may lack this.
    let unit = "[Unit]\nStartLimitIntervalSec=0\n";
    format!("{MARK}{unit}[Service]\nExecStart=\nExecStart={program} {}\nExecStop=\n{stop}\n", mode.name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_run_this_program_and_leave_containers_running() {
        let (unit, drop_in) = (unit("/opt/cox"), drop_in("/opt/cox", Mode::Agent));
        assert!(unit.contains("\nKillMode=process\n") && unit.contains("\nType=notify\n"), "{unit}");
        assert!(drop_in.contains("ExecStart=\nExecStart=/opt/cox agent\n"), "{drop_in}");
        assert!(drop_in.contains("exec /opt/cox down --pods"), "{drop_in}");
        for text in [&unit, &drop_in] {
            let section = text.split("[Service]").next().unwrap_or_default();
            assert!(section.contains("\nStartLimitIntervalSec=0\n"), "{text}");
        }
        assert_eq!(mode_in(&drop_in), Some(Mode::Agent));
        assert!(!unit.contains(TEMPLATE_PROGRAM) && !drop_in.contains(TEMPLATE_PROGRAM));
    }
}
