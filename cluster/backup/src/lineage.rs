//! Relates the CAs in a backup to those of this machine, which a rotation may have replaced since.

use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::Result;
use authorities::{Directory, State, bundle, names};
use datadir::layout::Layout;

use crate::archive::{Files, PKI};
use crate::registry;

/// The ConfigMaps of a namespace that every cluster has.
const SYSTEM_CONFIG_MAPS: &str = "/registry/configmaps/kube-system/";
/// Keys that each cluster generates for itself, even if its CA was supplied.
const GENERATED_KEYS: [&str; 2] = ["sa.key", "encryption.key"];

/// Which cluster a backup or snapshot is of, compared with the one in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    Same,
    Other,
    /// One side has no intact CA, as on a new machine.
    Unknown,
}

impl Relation {
    /// Two clusters are the same if they have, or once had, the same CA.
    fn of_cas(layout: &Layout, saved: &[String]) -> Result<Self> {
        let own = unless_damaged(Directory::new(layout.pki()).lineage())?;
        Ok(if own.is_empty() || saved.is_empty() {
            Self::Unknown
        } else if saved.iter().any(|hash| own.contains(hash)) {
            Self::Same
        } else {
            Self::Other
        })
    }

    /// For the files of a backup.
    pub fn of_backup(layout: &Layout, files: &Files) -> Result<Self> {
        let own = |name: &str| unless_damaged(Directory::new(layout.pki()).read(name));
        let mut all_differ = true;
        for name in GENERATED_KEYS {
            let (own, saved) = (own(name)?, text(files, name));
            // A key in `encryption.key` is one line.
            let is_shared = if name == "sa.key" { own == saved } else { saved.lines().any(|key| own.contains(key)) };
            all_differ &= !own.is_empty() && !is_shared;
        }
        // Two clusters may have been given the same CA. Only a rotation would replace both of these keys.
        let exists = |name: &str| own(name).map(|own| !own.is_empty() || !text(files, name).is_empty());
        let was_rotated = exists(names::STATE)? || exists(names::FORMER)?;
        Ok(match Self::of_cas(layout, &of(files))? {
            Self::Same if !was_rotated && all_differ => Self::Other,
            relation => relation,
        })
    }

    /// For a snapshot, which has no keys, but has the CAs that the cluster published for its Pods.
    pub fn of_snapshot(layout: &Layout, state: &store::core::state::State) -> Result<Self> {
        let published = registry::objects(state, SYSTEM_CONFIG_MAPS).find(|map| map.name() == "kube-root-ca.crt");
        let certificates = published.as_ref().and_then(|map| map.value["data"]["ca.crt"].as_str());
        Self::of_cas(layout, &bundle::hashes(certificates.unwrap_or_default()))
    }
}

/// A damaged file counts as empty, because it must not stop a restore. A failed read stays an error.
fn unless_damaged<T: Default>(result: Result<T>) -> Result<T> {
    let is_failed_read = |error: &io::Error| error.kind() != ErrorKind::InvalidData;
    result.or_else(|error| match error.chain().filter_map(|cause| cause.downcast_ref()).any(is_failed_read) {
        true => Err(error),
        false => Ok(T::default()),
    })
}

fn text<'a>(files: &'a Files, name: &str) -> &'a str {
    files.get(&Path::new(PKI).join(name)).and_then(|bytes| std::str::from_utf8(bytes).ok()).unwrap_or_default()
}

/// As [`Directory::lineage`], for the files of a backup.
pub fn of(files: &Files) -> Vec<String> {
    let former = text(files, names::FORMER).lines().map(str::to_owned);
    former.chain(bundle::hashes(text(files, names::CA)).into_iter().take(1)).collect()
}

/// Replaces the backup's CAs with this server's if those are newer, and returns a note for the user. The old keys may
/// have leaked, and the other machines no longer trust them.
pub fn keep_newer_cas(layout: &Layout, files: &mut Files) -> Result<Option<&'static str>> {
    let directory = Directory::new(layout.pki());
    let Some(own) = unless_damaged(directory.state())? else { return Ok(None) };
    let is_older = match serde_json::from_str::<State>(text(files, names::STATE)) {
        Ok(saved) if saved.rotation.id == own.rotation.id => saved.phase < own.phase,
        _ => of(files).iter().all(|hash| own.rotation.former.contains(hash)),
    };
    if !is_older {
        return Ok(None);
    }
    if !util::fs::exists(layout.pki().join(names::CA_KEY))? {
        return Ok(Some(
            "the backup predates a CA rotation, so the OLD keys are valid again. Run `cox certificates rotate-ca`; on \
             each other machine, move pki/ away and join with a new token",
        ));
    }
    files.retain(|path, _| !path.strip_prefix(PKI).is_ok_and(|name| names::is_rotated(&name.to_string_lossy())));
    for entry in util::fs::list(layout.pki())? {
        let name = entry.name.to_string_lossy().into_owned();
        if names::is_rotated(&name) {
            files.insert(Path::new(PKI).join(&name), directory.read(&name)?.into_bytes());
        }
    }
    Ok(Some(
        "the backup predates a CA rotation, so this server keeps its newer CAs. Start it and run `cox certificates \
         rotate-ca --resume`, which replaces the restored tokens and encryption key",
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]
    use std::fs;

    use apiserver_auth::pki::Pki;

    use super::*;

    /// A data directory with new keys.
    fn cluster(dir: &Path) -> Layout {
        let layout = Layout::create(dir).unwrap();
        Pki::ensure(&layout.pki(), &[], jiff::Timestamp::now()).unwrap();
        layout
    }

    fn backup_of(layout: &Layout) -> Files {
        let entries = fs::read_dir(layout.pki()).unwrap().map(Result::unwrap).filter(|entry| entry.path().is_file());
        entries.map(|entry| (Path::new(PKI).join(entry.file_name()), fs::read(entry.path()).unwrap())).collect()
    }

    fn snapshot_of(files: &Files) -> store::core::state::State {
        let map = json::json!({"metadata": {"name": "kube-root-ca.crt"}, "data": {"ca.crt": text(files, names::CA)}});
        let mut state = store::core::state::State::default();
        state.mvcc.advance();
        state.mvcc.put(0, &format!("{SYSTEM_CONFIG_MAPS}kube-root-ca.crt").into(), map.to_string().into(), 0);
        state
    }

    #[test]
    fn a_cluster_is_known_by_its_present_and_former_cas() {
        let dir = tempfile::tempdir().unwrap();
        let [own, other] = ["own", "other"].map(|name| cluster(&dir.path().join(name)));
        let saved = backup_of(&own);
        let relations = |to: &Layout| {
            [Relation::of_backup(to, &saved), Relation::of_snapshot(to, &snapshot_of(&saved))].map(Result::unwrap)
        };
        assert_eq!(relations(&own), [Relation::Same; 2]);
        assert_eq!(relations(&other), [Relation::Other; 2]);
        assert_eq!(relations(&Layout::create(&dir.path().join("new")).unwrap()), [Relation::Unknown; 2]);
        assert_eq!(Relation::of_snapshot(&own, &store::core::state::State::default()).unwrap(), Relation::Unknown);
        fs::write(own.pki().join(names::CA), "damaged").unwrap();
        assert_eq!(relations(&own), [Relation::Unknown; 2]);

        // As after a rotation, which replaces all keys.
        fs::write(other.pki().join(names::FORMER), of(&saved).join("\n")).unwrap();
        assert_eq!(relations(&other), [Relation::Same; 2]);
    }

    #[test]
    fn clusters_that_were_given_the_same_ca_differ_in_their_other_keys() {
        let dir = tempfile::tempdir().unwrap();
        let [own, other] = ["own", "other"].map(|name| cluster(&dir.path().join(name)));
        let saved = backup_of(&own);
        fs::write(other.pki().join(names::CA), text(&saved, names::CA)).unwrap();
        assert_eq!(Relation::of_backup(&other, &saved).unwrap(), Relation::Other);
        // An agent has neither key.
        GENERATED_KEYS.iter().for_each(|name| fs::remove_file(other.pki().join(name)).unwrap());
        assert_eq!(Relation::of_backup(&other, &saved).unwrap(), Relation::Same);
        fs::write(own.pki().join("sa.key"), "replaced").unwrap();
        assert_eq!(Relation::of_backup(&own, &saved).unwrap(), Relation::Same);
    }

    #[test]
    fn a_damaged_ca_is_unknown_and_an_unreadable_one_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let layout = cluster(dir.path());
        let ca = layout.pki().join(names::CA);
        fs::write(&ca, [0xff; 8]).unwrap();
        assert_eq!(Relation::of_backup(&layout, &Files::default()).unwrap(), Relation::Unknown);
        fs::remove_file(&ca).unwrap();
        std::os::unix::fs::symlink(&ca, &ca).unwrap();
        assert!(Relation::of_backup(&layout, &Files::default()).is_err());
    }
}
