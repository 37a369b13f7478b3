//! What a node stores about each fault, which is enough for another process to undo it.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use monitor_chaos::{Fault, Kind, Subject};
use serde::{Deserialize, Serialize};
use util::file::{Durability, Replace, Temporary};

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    /// The file's name.
    #[serde(skip)]
    pub name: String,
    pub id: String,
    /// As users read them.
    pub fault: String,
    pub subject: String,
    pub boot_id: String,
    /// Since the boot, so that setting the clock does not move it.
    #[serde(rename = "deadlineMs", with = "milliseconds")]
    pub deadline: Duration,
    /// The directories of the cgroups whose processes are stopped.
    pub cgroups: Vec<PathBuf>,
    /// The inodes of the network namespaces that have its table or queueing discipline.
    pub namespaces: Vec<u64>,
    pub is_delay: bool,
}

mod milliseconds {
    use std::time::Duration;

    use serde::{Deserialize as _, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u64(time.as_millis() as u64)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        u64::deserialize(from).map(Duration::from_millis)
    }
}

impl Record {
    pub fn new(fault: &Fault, subject: &Subject, cgroups: Vec<PathBuf>, namespaces: Vec<u64>) -> Result<Self> {
        Ok(Self {
            name: format!("{}-{:016x}.json", fault.id, fastrand::u64(..)),
            id: fault.id.clone(),
            fault: fault.kind.to_string(),
            subject: subject.to_string(),
            boot_id: boot_id()?,
            deadline: uptime().context("read /proc/uptime")? + fault.duration,
            cgroups,
            namespaces,
            is_delay: matches!(fault.kind, Kind::Delay(_)),
        })
    }

    pub fn is_of_this_boot(&self) -> Result<bool> {
        Ok(self.boot_id == boot_id()?)
    }

    /// The time until the deadline. In doubt it is zero, so that the fault ends.
    pub fn remaining(&self) -> Duration {
        uptime()
            .filter(|_| self.is_of_this_boot().unwrap_or(false))
            .map_or(Duration::ZERO, |now| self.deadline.saturating_sub(now))
    }
}

fn boot_id() -> Result<String> {
    const PATH: &str = "/proc/sys/kernel/random/boot_id";
    Ok(fs::read_to_string(PATH).with_context(|| format!("read {PATH}"))?.trim().to_owned())
}

fn uptime() -> Option<Duration> {
    Duration::try_from_secs_f64(fs::read_to_string("/proc/uptime").ok()?.split(' ').next()?.parse().ok()?).ok()
}

/// The directory of the records.
#[derive(Clone, Debug)]
pub(super) struct Records(pub PathBuf);

impl Records {
    /// Excludes other threads and processes until the file is dropped.
    pub fn lock(&self) -> Result<File> {
        let locked = File::open(&self.0).and_then(|directory| directory.lock().map(|()| directory));
        locked.with_context(|| format!("lock {}", self.0.display()))
    }

    pub fn all(&self) -> Result<Vec<Record>> {
        let entries = util::fs::list(&self.0)?;
        let names = entries.iter().filter_map(|entry| entry.name.to_str()).filter(|name| name.ends_with(".json"));
        names.filter_map(|name| self.read(name).transpose()).collect()
    }

    /// `None` if the record is gone, or was torn by a power failure, which ended its fault.
    pub fn read(&self, name: &str) -> Result<Option<Record>> {
        let stored = util::fs::read(self.0.join(name))?.and_then(|bytes| json::from_slice::<Record>(&bytes).ok());
        Ok(stored.map(|stored| Record { name: name.to_owned(), ..stored }))
    }

    /// Nothing is synced, because a power failure ends every fault.
    pub fn write(&self, record: &Record) -> Result<()> {
        let bytes = json::to_vec(record).with_context(|| format!("encode the record of fault {}", record.id))?;
        let (path, temporary) = (self.0.join(&record.name), Temporary::Reused(self.0.join("record.tmp")));
        let written = Replace::private(temporary, Durability::Unsynced).write(&path, &bytes);
        written.with_context(|| format!("write {}", path.display()))
    }

    pub fn remove(&self, record: &Record) -> Result<()> {
        let path = self.0.join(&record.name);
        fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After an upgrade, the new process must undo the faults of the old one.
    #[test]
    fn the_stored_format_is_stable() -> Result<()> {
        let stored = json::json!({
            "id": "a", "fault": "freeze", "subject": "Pod a/b", "bootId": "c", "deadlineMs": 1500,
            "cgroups": ["/d"], "namespaces": [7], "isDelay": true,
        });
        let record: Record = json::from_str(&stored.to_string())?;
        assert_eq!(record.deadline, Duration::from_millis(1500));
        assert_eq!(json::to_value(&record)?, stored);
        Ok(())
    }
}
