//! The directory of `--reference`: finds its programs, and what their versions support.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use testkit::net::run;

/// The API server's watch lists need progress notifications that older versions of etcd send out of order.
const FIRST_ETCD_WITH_WATCH_LIST: [u32; 3] = [3, 5, 13];

/// The programs of a Kubernetes control plane, by their absolute paths.
#[derive(Clone)]
pub struct Programs {
    pub etcd: PathBuf,
    pub api_server: PathBuf,
    pub controller_manager: PathBuf,
    pub scheduler: PathBuf,
    /// Whether etcd is new enough for the feature gate `WatchList`.
    pub has_watch_list: bool,
}

impl Programs {
    /// Fails if `directory` lacks one of them.
    pub fn find(directory: &Path) -> Result<Self> {
        let find = |name: &str| {
            let file = std::path::absolute(directory.join(name)).context("resolve the directory of --reference")?;
            let hint = "hint: run `scripts/install bench`, and pass target/tools/reference";
            ensure!(file.is_file(), "the reference needs {}, which is missing\n{hint}", file.display());
            Ok(file)
        };
        let etcd = find("etcd")?;
        let output = run(Command::new(&etcd).arg("--version"))?;
        let version = etcd_version(&output).with_context(|| format!("find etcd's version in {output:?}"))?;
        Ok(Self {
            etcd,
            api_server: find("kube-apiserver")?,
            controller_manager: find("kube-controller-manager")?,
            scheduler: find("kube-scheduler")?,
            has_watch_list: version >= FIRST_ETCD_WITH_WATCH_LIST,
        })
    }
}

fn etcd_version(output: &str) -> Option<[u32; 3]> {
    let version = output.lines().find_map(|line| line.strip_prefix("etcd Version: "))?;
    let mut parts = version.trim().split(['.', '-', '+']).map(|part| part.parse().ok());
    Some([parts.next()??, parts.next()??, parts.next()??])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_of_etcd_is_parsed() {
        assert_eq!(etcd_version("etcd Version: 3.4.23\nGit SHA: none\n"), Some([3, 4, 23]));
        assert_eq!(etcd_version("etcd Version: 3.7.0-rc.1\n"), Some([3, 7, 0]));
        assert_eq!(etcd_version("etcd Version: 3.6\n"), None);
        assert_eq!(etcd_version("Kubernetes v1.34.3\n"), None);
    }
}
