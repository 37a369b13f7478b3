//! Rotated log files: their names, which ones expire, and their compression.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};

use crate::Rotation;

/// The time in a rotated file's name, as upstream writes it.
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// What precedes and follows the time: `audit-` and `.log` for `audit.log`.
fn affixes(log: &Path) -> (String, String) {
    let prefix = format!("{}-", log.file_stem().unwrap_or_default().to_string_lossy());
    (prefix, log.extension().map(|extension| format!(".{}", extension.to_string_lossy())).unwrap_or_default())
}

/// The name that the log gets when it is rotated at `time`.
pub(crate) fn backup_path(log: &Path, time: Timestamp) -> PathBuf {
    let (prefix, suffix) = affixes(log);
    log.with_file_name(format!("{prefix}{}{suffix}", Offset::UTC.to_datetime(time).strftime(TIME_FORMAT)))
}

#[derive(Debug, PartialEq, Eq)]
enum Action {
    Remove(String),
    Compress(String),
}

/// What to do with the files in the log's directory. Removals come first, because they free the space.
fn plan(log: &Path, names: Vec<String>, rotation: Rotation, now: Timestamp) -> Vec<Action> {
    let (prefix, suffix) = affixes(log);
    let time_of = |name: &str| {
        let time = name.strip_suffix(".gz").unwrap_or(name).strip_prefix(&prefix)?.strip_suffix(&suffix)?;
        Offset::UTC.to_timestamp(jiff::civil::DateTime::strptime(TIME_FORMAT, time).ok()?).ok()
    };
    let mut backups: Vec<_> = names.into_iter().filter_map(|name| Some((time_of(&name)?, name))).collect();
    backups.sort_by(|a, b| b.cmp(a));
    let max_age = SignedDuration::from_hours(24 * i64::from(rotation.max_age_days));
    let (mut actions, mut compressions, mut count, mut previous) = (Vec::new(), Vec::new(), 0, None);
    for (time, name) in backups {
        // An interrupted compression leaves two files, which count as one.
        count += usize::from(previous.replace(time) != Some(time));
        let is_surplus = rotation.max_backups > 0 && count > rotation.max_backups;
        if is_surplus || (rotation.max_age_days > 0 && now.duration_since(time) > max_age) {
            actions.push(Action::Remove(name));
        } else if rotation.compress && !name.ends_with(".gz") {
            compressions.push(Action::Compress(name));
        }
    }
    actions.extend(compressions);
    actions
}

/// Removes the expired backups of `log`, and compresses the others if that is configured.
pub(crate) fn apply(log: &Path, rotation: Rotation, now: Timestamp) -> io::Result<()> {
    let directory = log.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    let names = util::fs::list(directory)?.into_iter().filter_map(|entry| entry.name.into_string().ok());
    for action in plan(log, names.collect(), rotation, now) {
        match action {
            Action::Remove(name) => fs::remove_file(directory.join(name))?,
            Action::Compress(name) => compress(&directory.join(&name), &directory.join(name + ".gz"))?,
        }
    }
    Ok(())
}

fn compress(source: &Path, target: &Path) -> io::Result<()> {
    let write = || {
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(target)?;
        // The lowest level with dynamic Huffman codes, which text needs.
        let mut encoder = flate2::write::GzEncoder::new(file, flate2::Compression::new(2));
        io::copy(&mut File::open(source)?, &mut encoder)?;
        encoder.finish()?.sync_all()
    };
    // The write's error says more than that of removing what it left.
    write().inspect_err(|_| _ = fs::remove_file(target))?;
    fs::remove_file(source)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_backups_beyond_the_limits_are_removed() {
        let now: Timestamp = "2026-01-10T12:00:00.5Z".parse().unwrap();
        let log = Path::new("/logs/audit.log");
        assert_eq!(backup_path(log, now), Path::new("/logs/audit-2026-01-10T12-00-00.500.log"));
        let day = |day: u8, end: &str| format!("audit-2026-01-0{day}T00-00-00.000.log{end}");
        let others = ["audit.log", "audit-notes.log", "other-2020-01-01T00-00-00.000.log"].map(str::to_owned);
        let names = [[day(1, ".gz"), day(9, ""), day(9, ".gz"), day(5, "")].as_slice(), &others].concat();
        for (max_backups, max_age_days, compress, expected) in [
            (0, 0, false, vec![]),
            (2, 0, false, vec![Action::Remove(day(1, ".gz"))]),
            (0, 5, false, vec![Action::Remove(day(5, "")), Action::Remove(day(1, ".gz"))]),
            (
                0,
                6,
                true,
                vec![Action::Remove(day(1, ".gz")), Action::Compress(day(9, "")), Action::Compress(day(5, ""))],
            ),
        ] {
            let rotation = Rotation { max_bytes: 1, max_backups, max_age_days, compress };
            assert_eq!(plan(log, names.clone(), rotation, now), expected);
        }
    }
}
