//! Users of Pods that have their own (`hostUsers: false`): each such Pod has a range of the node's ids to itself. It is
//! written beside the Pod's volumes, as upstream writes it, for a kubelet that comes after this one.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use kubelet_runtime::cri::UserNamespace;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use util::file::{Durability, Replace, Temporary};

use crate::config::Config;

/// Ids of one Pod; ranges start at its multiples, and the first is the node's own.
const LENGTH: u32 = 65536;
/// So many ranges fit into 32 bits, without the last, which holds the id that means "nobody".
const RANGES: u32 = u32::MAX / LENGTH;
const FILE: &str = "userns";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    uid_mappings: Vec<Mapping>,
    gid_mappings: Vec<Mapping>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mapping {
    host_id: u32,
    container_id: u32,
    length: u32,
}

/// Ids that a line of subuid(5) or subgid(5) gives to a user.
struct Delegation {
    /// To the user `kubelet`: they are for Pods.
    is_ours: bool,
    ids: Range<u64>,
}

#[derive(Default)]
struct Known {
    /// First ids by Pod.
    taken: BTreeMap<String, u32>,
    /// Of users, and of groups.
    delegated: [Vec<Delegation>; 2],
}

/// Who has which ids.
pub struct Users {
    etc: PathBuf,
    /// Read when the first Pod asks.
    known: Mutex<Option<Known>>,
}

impl Users {
    /// `etc` is where the machine's `subuid` and `subgid` are.
    pub fn new(etc: &Path) -> Self {
        Self { etc: etc.to_owned(), known: Mutex::default() }
    }

    /// The Pod's range, the same each time. Blocks.
    ///
    /// # Errors
    /// All are taken, or it cannot be written down.
    pub fn of(&self, config: &Config, uid: &str) -> Result<UserNamespace, String> {
        let mut known = self.known.lock();
        if known.is_none() {
            let taken = recorded(&config.pods_dir())
                .map_err(|e| format!("reading the user namespace ranges of other Pods: {e}"))?;
            *known = Some(Known { taken, delegated: [self.delegated("subuid")?, self.delegated("subgid")?] });
        }
        let Known { taken, delegated } = known.get_or_insert_default();
        if let Some(&host_id) = taken.get(uid) {
            return Ok(UserNamespace { host_id, length: LENGTH });
        }
        let is_free = |first: &u32| {
            !taken.values().any(|used| used == first) && delegated.iter().all(|list| is_for_pods(list, *first))
        };
        let free = (1..RANGES).map(|number| number * LENGTH).find(is_free);
        let host_id = free.ok_or("could not find an empty slot to allocate a user namespace")?;
        record(&config.pod_dir(uid), host_id).map_err(|e| format!("saving the Pod's user namespace range: {e}"))?;
        taken.insert(uid.to_owned(), host_id);
        Ok(UserNamespace { host_id, length: LENGTH })
    }

    /// The Pod is gone, and its directory with it.
    pub fn forget(&self, uid: &str) {
        if let Some(known) = self.known.lock().as_mut() {
            known.taken.remove(uid);
        }
    }

    fn delegated(&self, file: &str) -> Result<Vec<Delegation>, String> {
        let path = self.etc.join(file);
        match fs::read(&path) {
            Ok(text) => Ok(String::from_utf8_lossy(&text).lines().filter_map(delegation).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(format!("reading {}: {error}", path.display())),
        }
    }
}

/// What a line `USER:FIRST:COUNT` says.
fn delegation(line: &str) -> Option<Delegation> {
    let mut parts = line.trim().split(':');
    let is_ours = parts.next()? == "kubelet";
    let (first, count): (u64, u64) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    Some(Delegation { is_ours, ids: first..first.saturating_add(count) })
}

/// Whether a Pod may have the range that begins there. Where ids are given to the kubelet it is of those, else of what
/// is nobody's.
fn is_for_pods(delegated: &[Delegation], first: u32) -> bool {
    let ids = u64::from(first)..u64::from(first) + u64::from(LENGTH);
    if delegated.iter().any(|one| one.is_ours) {
        return delegated.iter().any(|one| one.is_ours && one.ids.start <= ids.start && ids.end <= one.ids.end);
    }
    !delegated.iter().any(|one| one.ids.start < ids.end && ids.start < one.ids.end)
}

fn recorded(pods: &Path) -> io::Result<BTreeMap<String, u32>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(pods)? {
        let entry = entry?;
        let text = match fs::read(entry.path().join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            other => other?,
        };
        let record: Record = serde_json::from_slice(&text)?;
        if let Some(mapping) = record.uid_mappings.first() {
            found.insert(entry.file_name().to_string_lossy().into_owned(), mapping.host_id);
        }
    }
    Ok(found)
}

/// On disk before the Pod has files of these ids.
fn record(pod: &Path, host_id: u32) -> io::Result<()> {
    util::fs::create_dir_all(pod)?;
    let mappings = vec![Mapping { host_id, container_id: 0, length: LENGTH }];
    let text = serde_json::to_vec(&Record { uid_mappings: mappings.clone(), gid_mappings: mappings })?;
    Replace::with_umask(Temporary::Reused(pod.join(".userns")), Durability::File).write(&pod.join(FILE), &text)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn each_pod_keeps_a_range_of_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::new("n", Ipv4Addr::LOCALHOST.into(), dir.path());
        fs::create_dir_all(config.pods_dir().join("other")).unwrap();
        let users = Users::new(dir.path());
        let first = |users: &Users, uid| users.of(&config, uid).unwrap().host_id / LENGTH;
        assert_eq!((first(&users, "a"), first(&users, "b"), first(&users, "a")), (1, 2, 1));
        let next = Users::new(dir.path());
        assert_eq!((first(&next, "c"), first(&next, "b")), (3, 2));
        fs::remove_dir_all(config.pod_dir("b")).unwrap();
        next.forget("b");
        assert_eq!(first(&next, "d"), 2);
    }

    #[test]
    fn ranges_of_the_machines_users_are_left_to_them() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::new("n", Ipv4Addr::LOCALHOST.into(), dir.path());
        fs::create_dir_all(config.pods_dir()).unwrap();
        let first = |users: &Users, uid| users.of(&config, uid).map(|range| range.host_id / LENGTH);
        fs::write(dir.path().join("subuid"), "joe:100000:65536\n").unwrap();
        fs::write(dir.path().join("subgid"), "# none\njoe:196608:1\n").unwrap();
        assert_eq!(first(&Users::new(dir.path()), "a"), Ok(4));
        fs::write(dir.path().join("subuid"), "joe:100000:65536\nkubelet:655360:65536\n").unwrap();
        let users = Users::new(dir.path());
        assert_eq!(first(&users, "b"), Ok(10));
        assert!(first(&users, "c").is_err(), "the kubelet has no more");
    }
}
