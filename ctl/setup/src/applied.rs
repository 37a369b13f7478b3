//! A host's record of the settings that each cluster file has given it. A file removes only what it has set itself.

use std::collections::BTreeMap;
use std::path::Path;

use config::schema::{self, DATA_DIR};
use config::shared::plan::Values;
use serde::{Deserialize, Serialize};

/// `cox install` takes this file as the sign that a cluster file manages the host.
pub const PATH: &str = "/etc/cox/cluster-applied.json";
/// A file whose entry is dropped removes no setting until it has been applied again.
const MAX_FILES: usize = 16;

/// The settings by the [`origin`] of their file.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct Applied(BTreeMap<String, Values>);

impl Applied {
    /// What this file has set. Empty if it has never been applied to the host.
    pub fn of(&self, origin: &str) -> Values {
        self.0.get(origin).cloned().unwrap_or_default()
    }

    /// The record after this file has set `values`. Settings that can never be removed are left out.
    pub fn with(&self, origin: &str, mut values: Values) -> Self {
        values.retain(|name, _| !schema::is_stored_elsewhere(name) && name != DATA_DIR);
        let mut files = self.0.clone();
        files.remove(origin);
        if !values.is_empty() {
            while files.len() >= MAX_FILES {
                files.pop_first();
            }
            files.insert(origin.to_owned(), values);
        }
        Self(files)
    }
}

/// Identifies a cluster file by this machine's name and its path, whether or not it exists yet.
pub fn origin(file: &Path) -> String {
    let path = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    let resolved =
        path.canonicalize().ok().or_else(|| Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?)));
    let machine = nix::unistd::gethostname().unwrap_or_default();
    format!("{}:{}", machine.display(), resolved.unwrap_or(path).display())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn values(name: &str) -> Values {
        [(name.to_owned(), vec!["1".to_owned()])].into()
    }

    #[test]
    fn each_file_has_its_own_entry_and_their_number_is_bounded() {
        let mut record = Applied::default().with("a", values("pod-mtu")).with("b", values("node-label"));
        assert_eq!([record.of("a"), record.of("c")], [values("pod-mtu"), Values::new()]);
        assert_eq!(record.with("c", values("node-name")), record);
        assert_eq!(record.with("a", Values::new()).of("a"), Values::new());
        for number in 0..2 * MAX_FILES {
            record = record.with(&number.to_string(), values("pod-mtu"));
            assert!(record.0.len() <= MAX_FILES && record.of(&number.to_string()) == values("pod-mtu"));
        }
    }

    #[test]
    fn a_file_has_one_origin_by_any_path_and_before_it_exists() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(".", dir.path().join("link")).unwrap();
        let before = origin(&dir.path().join("link/c.yaml"));
        std::fs::write(dir.path().join("c.yaml"), "").unwrap();
        assert_eq!(origin(&dir.path().join("c.yaml")), before);
        assert_ne!(origin(&dir.path().join("other.yaml")), before);
    }
}
