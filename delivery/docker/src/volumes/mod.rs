//! Volumes of the `local` driver. Each is a folder with its record and its files, in `_data`.

mod mounts;
mod options;
mod populate;
mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use kubelet_runtime::files;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub use populate::populate;
pub(crate) use routes::{describe, routes};

use self::mounts::Mounts;
use self::options::Backing;
use crate::error::{During, Error, Result};
use crate::events::{Events, Kind};

/// The label by which clients recognize an anonymous volume.
const ANONYMOUS: &str = "com.docker.volume.anonymous";
const RECORD: &str = "volume.json";
const DATA: &str = "_data";
/// Begins the name of a folder that is being deleted. No volume's name begins with a dot.
const TRASH: &str = ".removed-";

/// What a volume is created with, if it does not exist.
#[derive(Clone, Debug, Default)]
pub struct VolumeRequest {
    /// Empty for an anonymous volume.
    pub name: String,
    /// Empty or `local`.
    pub driver: String,
    pub driver_opts: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
}

/// A volume, as it is stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    #[serde(skip)]
    pub name: String,
    /// The directory to bind-mount.
    #[serde(skip)]
    pub path: PathBuf,
    /// Whether another container used it when it was acquired.
    #[serde(skip)]
    pub shared: bool,
    pub anonymous: bool,
    /// Unix time, in seconds.
    pub created: i64,
    pub labels: BTreeMap<String, String>,
    pub options: BTreeMap<String, String>,
}

impl Volume {
    /// Whether its options name a file system, which is mounted on [`Self::path`] while the volume is in use.
    pub fn has_file_system(&self) -> bool {
        matches!(Backing::parse(&self.options), Ok(Backing::FileSystem(_)))
    }

    /// Whether it loses its files when its last running container stops.
    pub fn is_tmpfs(&self) -> bool {
        self.has_file_system() && self.options.get("type").is_some_and(|kind| kind == "tmpfs")
    }
}

struct Entry {
    volume: Volume,
    /// IDs of the containers that use it. They are not stored: containers claim their volumes at the engine's start.
    users: BTreeSet<String>,
}

/// All volumes. Every method may block on the file system.
pub struct Volumes {
    directory: PathBuf,
    entries: Mutex<BTreeMap<String, Entry>>,
    events: Events,
    pub(crate) mounts: Mounts,
}

impl Volumes {
    /// Reads the volumes in `directory`, and finishes interrupted removals.
    ///
    /// # Errors
    /// The directory cannot be created or listed.
    pub fn open(directory: &Path, events: Events) -> Result<Self> {
        files::private_directory(directory).during("open volumes")?;
        let mut entries = BTreeMap::new();
        for util::fs::Entry { path: folder, .. } in util::fs::list(directory).during("list volumes")? {
            let name = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if name.starts_with(TRASH) {
                discard(&folder);
            } else if util::fs::is_dir(folder.join(DATA)).during("list volumes")? {
                // A damaged record must not hide the data, which then counts as a named volume without labels.
                let record = util::fs::read(folder.join(RECORD)).during("list volumes")?.unwrap_or_default();
                let volume = located(serde_json::from_slice(&record).unwrap_or_default(), &name, &folder);
                entries.insert(name, Entry { volume, users: BTreeSet::new() });
            }
        }
        Ok(Self { directory: directory.to_owned(), entries: Mutex::new(entries), events, mounts: Mounts::default() })
    }

    /// Returns the volume, creating it if it does not exist.
    ///
    /// # Errors
    /// 400 for a bad name, and 501 for a driver or options that are not supported.
    pub fn create(&self, request: &VolumeRequest) -> Result<Volume> {
        self.ensure(request, None)
    }

    /// As [`Self::create`], and protects the volume from removal until the container is released.
    pub fn acquire(&self, request: &VolumeRequest, container_id: &str) -> Result<Volume> {
        self.ensure(request, Some(container_id))
    }

    /// Protects an existing volume from removal until the container is released.
    ///
    /// # Errors
    /// 404 if there is no such volume.
    pub fn retain(&self, name: &str, container_id: &str) -> Result<Volume> {
        let mut entries = self.entries.lock();
        let entry = entries.get_mut(name).ok_or_else(|| missing(name))?;
        entry.users.insert(container_id.to_owned());
        Ok(Volume { shared: entry.users.len() > 1, ..entry.volume.clone() })
    }

    /// Ends a container's use of all its volumes. Those in `remove` are removed unless another uses them.
    pub fn release(&self, container_id: &str, remove: &[&str]) {
        let mut unused = Vec::new();
        for (name, entry) in self.entries.lock().iter_mut() {
            if entry.users.remove(container_id) && entry.users.is_empty() && remove.contains(&name.as_str()) {
                unused.push(name.clone());
            }
        }
        for name in &unused {
            if let Err(error) = self.remove(name) {
                tracing::warn!(%error, "failed to remove an anonymous volume");
            }
        }
    }

    /// A volume by its name.
    ///
    /// # Errors
    /// 404 if there is none.
    pub fn find(&self, name: &str) -> Result<Volume> {
        self.entries.lock().get(name).map(|entry| entry.volume.clone()).ok_or_else(|| missing(name))
    }

    /// Those of these volumes that need a mount on the host.
    pub fn with_file_systems<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Vec<Volume> {
        names.into_iter().filter_map(|name| self.find(name).ok()).filter(Volume::has_file_system).collect()
    }

    /// All volumes, each with the number of containers that use it.
    pub fn all(&self) -> Vec<(Volume, usize)> {
        self.entries.lock().values().map(|entry| (entry.volume.clone(), entry.users.len())).collect()
    }

    /// Bytes that removing the volume would free.
    pub fn size(&self, name: &str) -> u64 {
        if self.find(name).is_ok_and(|volume| volume.has_file_system()) {
            return 0;
        }
        files::usage(&self.directory.join(name).join(DATA)).0
    }

    /// Removes a volume and its files. What is on its `device` is left alone.
    ///
    /// # Errors
    /// 404 if there is no such volume, and 409 if a container uses it.
    pub fn remove(&self, name: &str) -> Result<()> {
        let trash = self.directory.join(format!("{TRASH}{}", uuid::Uuid::new_v4().simple()));
        let mut entries = self.entries.lock();
        let users = &entries.get(name).ok_or_else(|| missing(name))?.users;
        if !users.is_empty() {
            let users = users.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
            return Err(Error::conflict(format!("remove {name}: volume is in use - [{users}]")));
        }
        mounts::detach(&self.directory.join(name).join(DATA)).during(format!("unmount volume {name}"))?;
        let moved = match fs::rename(self.directory.join(name), &trash) {
            // The new name may need another block of the directory.
            Err(error) if files::is_full(&error) => files::remove(&self.directory.join(name)),
            other => other,
        };
        moved.during(format!("remove volume {name}"))?;
        entries.remove(name);
        self.announce("destroy", name);
        drop(entries);
        files::remove(&trash).during(format!("remove volume {name}"))
    }

    fn ensure(&self, request: &VolumeRequest, user: Option<&str>) -> Result<Volume> {
        if !["", "local"].contains(&request.driver.as_str()) {
            return Err(Error::unsupported(format!("volume driver {:?}", request.driver)));
        }
        let name = if request.name.is_empty() { random_name() } else { request.name.clone() };
        let mut entries = self.entries.lock();
        let entry = match entries.entry(name) {
            std::collections::btree_map::Entry::Occupied(entry) => entry.into_mut(),
            std::collections::btree_map::Entry::Vacant(entry) => {
                let volume = self.write(entry.key(), request)?;
                self.announce("create", &volume.name);
                entry.insert(Entry { volume, users: BTreeSet::new() })
            }
        };
        if let Some(user) = user {
            let path = &entry.volume.path;
            fs::metadata(path).during(format!("mount {} for volume {}", path.display(), entry.volume.name))?;
            entry.users.insert(user.to_owned());
        }
        Ok(Volume { shared: entry.users.len() > 1, ..entry.volume.clone() })
    }

    fn write(&self, name: &str, request: &VolumeRequest) -> Result<Volume> {
        check_name(name)?;
        Backing::parse(&request.driver_opts)?;
        let mut volume = Volume {
            anonymous: request.name.is_empty(),
            created: jiff::Timestamp::now().as_second(),
            labels: request.labels.clone(),
            options: request.driver_opts.clone(),
            ..Volume::default()
        };
        if volume.anonymous {
            volume.labels.insert(ANONYMOUS.to_owned(), String::new());
        }
        let folder = self.directory.join(name);
        let write = || {
            files::private_directory(&folder)?;
            files::replace_durably(&folder.join(RECORD), &serde_json::to_vec(&volume)?)?;
            util::fs::create_dir_all(folder.join(DATA))?;
            files::open_to_all(&folder.join(DATA))?;
            [&folder.join(DATA), &folder, &self.directory].into_iter().try_for_each(|path| files::sync(path))
        };
        write().during(format!("create volume {name}"))?;
        Ok(located(volume, name, &folder))
    }

    fn announce(&self, action: &str, name: &str) {
        self.events.emit(Kind::Volume, action, name, BTreeMap::from([("driver".to_owned(), "local".to_owned())]));
    }
}

fn located(volume: Volume, name: &str, folder: &Path) -> Volume {
    let path = match Backing::parse(&volume.options) {
        Ok(Backing::HostDirectory(path)) => path,
        _ => folder.join(DATA),
    };
    Volume { name: name.to_owned(), path, ..volume }
}

fn discard(folder: &Path) {
    if let Err(error) = files::remove(folder) {
        tracing::warn!(%error, "failed to finish removing a volume");
    }
}

fn missing(name: &str) -> Error {
    Error::not_found(format!("get {name}: no such volume"))
}

fn random_name() -> String {
    format!("{}{}", uuid::Uuid::new_v4().simple(), uuid::Uuid::new_v4().simple())
}

fn check_name(name: &str) -> Result<()> {
    let valid = name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
    if !valid {
        return Err(Error::invalid(format!(
            "create {name}: {name:?} includes invalid characters for a local volume name, only \
             \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. To mount a host directory, use an absolute path"
        )));
    }
    if name.len() > 255 {
        return Err(Error::invalid("create volume: the name is longer than 255 characters"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]
    use super::*;

    fn named(name: &str) -> VolumeRequest {
        VolumeRequest { name: name.to_owned(), ..VolumeRequest::default() }
    }

    #[test]
    fn an_anonymous_volume_is_removed_with_its_last_user() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(directory.path(), Events::default()).unwrap();
        let anonymous = volumes.acquire(&named(""), "a").unwrap();
        volumes.acquire(&named("data"), "b").unwrap();
        volumes.retain(&anonymous.name, "b").unwrap();
        volumes.release("a", &[&anonymous.name]);
        assert!(anonymous.path.is_dir());
        assert_eq!(volumes.remove("data").unwrap_err().message, "remove data: volume is in use - [b]");
        volumes.release("b", &[&anonymous.name]);
        assert!(!anonymous.path.exists());
        assert!(volumes.find("data").is_ok());
    }

    #[test]
    fn a_damaged_record_does_not_hide_the_data() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Volumes::open(directory.path(), Events::default()).unwrap();
        let volume = open().create(&named("data")).unwrap();
        fs::write(directory.path().join("data").join(RECORD), "{").unwrap();
        assert_eq!(open().find("data").unwrap().path, volume.path);
    }

    #[test]
    fn names_cannot_leave_the_directory() {
        for name in ["..", "../x", "a/b", ".removed-1", "a b", &"a".repeat(256)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn a_record_that_cannot_be_read_is_not_an_empty_one() {
        let directory = tempfile::tempdir().unwrap();
        for name in [DATA, RECORD] {
            util::fs::create_dir_all(directory.path().join("data").join(name)).unwrap();
        }
        assert!(Volumes::open(directory.path(), Events::default()).is_err());
    }
}
