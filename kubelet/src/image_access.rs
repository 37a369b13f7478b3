//! Who may use an image that is on the node (KEP-2535): everybody, unless the kubelet had it pulled with a Pod's own
//! credentials; then only Pods that have them, too. The records are files of upstream's form, in its places.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use util::file::{Durability, Replace, Temporary};

use crate::time::{self, Nanos};

const API_VERSION: &str = "kubelet.config.k8s.io/v1beta1";

/// Where credentials came from that not every Pod has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Secret(PullSecret),
    /// A credential provider issued them for this service account's token.
    ServiceAccount(Account),
}

/// A service account. One that is recreated under the same name is a different one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub uid: String,
    pub namespace: String,
    pub name: String,
}

/// The Secret that credentials came from, and a hash of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PullSecret {
    pub uid: String,
    pub namespace: String,
    pub name: String,
    pub credential_hash: String,
}

impl PullSecret {
    /// Whether who has this has that: the same Secret, though its content may be another now, or the same content.
    fn is_as_good_as(&self, other: &Self) -> bool {
        (&self.uid, &self.namespace, &self.name) == (&other.uid, &other.namespace, &other.name)
            || (!self.credential_hash.is_empty() && self.credential_hash == other.credential_hash)
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Pulled {
    kind: String,
    api_version: String,
    last_updated_time: Option<Time>,
    image_ref: String,
    #[serde(default)]
    credential_mapping: BTreeMap<String, Credentials>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Credentials {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    kubernetes_secrets: Vec<PullSecret>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    kubernetes_service_accounts: Vec<Account>,
    #[serde(default)]
    node_pods_accessible: bool,
}

/// The records below a kubelet's root directory. All calls block.
pub struct Records {
    dir: PathBuf,
    /// How many pulls of an image are under way. Who reads or writes files holds it.
    pulls: Mutex<BTreeMap<String, usize>>,
}

impl Records {
    pub fn new(root: &Path) -> Self {
        Self { dir: root.join("image_manager"), pulls: Mutex::default() }
    }

    fn pulling(&self, image: &str) -> PathBuf {
        self.dir.join("pulling").join(file_name(image))
    }

    fn pulled(&self, id: &str) -> PathBuf {
        self.dir.join("pulled").join(file_name(id))
    }

    /// Whether a Pod that has these credentials may use the image without asking the registry.
    pub fn allow(&self, image: &str, id: &str, own: &[Source]) -> io::Result<bool> {
        let _alone = self.pulls.lock();
        let Some(record) = read(&self.pulled(id))? else {
            // One that nobody had pulled was brought by whoever owns the node; one whose pull was cut short was not.
            return Ok(!util::fs::exists(self.pulling(image))?);
        };
        let Some(known) = record.credential_mapping.get(repository(image)) else { return Ok(false) };
        let is_known = |source: &Source| match source {
            Source::Secret(secret) => known.kubernetes_secrets.iter().any(|other| secret.is_as_good_as(other)),
            Source::ServiceAccount(account) => known.kubernetes_service_accounts.contains(account),
        };
        Ok(known.node_pods_accessible || own.iter().any(is_known))
    }

    /// Whether the image was pulled, and never in a way that opens it to all Pods.
    pub fn is_restricted(&self, id: &str) -> io::Result<bool> {
        let is_public = |record: Pulled| record.credential_mapping.values().any(|known| known.node_pods_accessible);
        Ok(read(&self.pulled(id))?.is_some_and(|record| !is_public(record)))
    }

    /// To be called before a pull, so that one which is cut short leaves no image that everybody may use.
    pub fn begin(&self, image: &str) -> io::Result<()> {
        let mut pulls = self.pulls.lock();
        let intent = serde_json::json!({"kind": "ImagePullIntent", "apiVersion": API_VERSION, "image": image});
        // The runtime syncs the file system before it adds a pulled layer.
        write(&self.pulling(image), &serde_json::to_vec(&intent)?, Durability::Unsynced)?;
        *pulls.entry(image.to_owned()).or_default() += 1;
        Ok(())
    }

    /// The pull has ended: with `Some` it has brought the image of that id, by a Pod's own credentials or without any.
    pub fn end(&self, image: &str, brought: Option<(&str, Option<Source>)>) -> io::Result<()> {
        let mut pulls = self.pulls.lock();
        if let Some((id, source)) = brought {
            // Where this fails the pull never ends, and its marker goes on guarding the image.
            self.record(image, id, source)?;
        }
        if let Some(others) = pulls.get_mut(image).filter(|count| **count > 1) {
            *others -= 1;
            return Ok(());
        }
        pulls.remove(image);
        remove(&self.pulling(image))
    }

    /// Images whose pulls an earlier kubelet did not see end.
    pub fn cut_short(&self) -> io::Result<Vec<String>> {
        let _alone = self.pulls.lock();
        let image = |(_, text): (PathBuf, Vec<u8>)| {
            let intent: serde_json::Value = serde_json::from_slice(&text).ok()?;
            Some(intent.get("image")?.as_str()?.to_owned())
        };
        Ok(files(&self.dir.join("pulling"))?.into_iter().filter_map(image).collect())
    }

    /// Ends a pull that was cut short. Whose credentials brought the image of that id, if one is there, nobody knows:
    /// each Pod has to show the registry its own.
    pub fn settle(&self, image: &str, id: Option<&str>) -> io::Result<()> {
        let _alone = self.pulls.lock();
        if let Some(id) = id
            && read(&self.pulled(id))?.is_none()
        {
            self.save(id, Pulled::default())?;
        }
        remove(&self.pulling(image))
    }

    /// Forgets images that are gone, so that one which is loaded again is everybody's. `there` are the ids of all that
    /// there were at that time; what was recorded since stays.
    pub fn prune(&self, there: &BTreeSet<String>, at: Nanos) -> io::Result<()> {
        let _alone = self.pulls.lock();
        for (path, text) in files(&self.dir.join("pulled"))? {
            // One that cannot be read guards an image that nobody knows.
            let Ok(record) = serde_json::from_slice::<Pulled>(&text) else { continue };
            // Records have whole seconds.
            let is_older = record.last_updated_time.is_some_and(|updated| updated.0 < time::api_time(at).0);
            if is_older && !there.contains(&record.image_ref) {
                remove(&path)?;
            }
        }
        Ok(())
    }

    fn record(&self, image: &str, id: &str, source: Option<Source>) -> io::Result<()> {
        let mut record = read(&self.pulled(id))?.unwrap_or_default();
        let known = record.credential_mapping.entry(repository(image).to_owned()).or_default();
        match source {
            // It is for everybody, as before.
            _ if known.node_pods_accessible => return Ok(()),
            None => *known = Credentials { node_pods_accessible: true, ..Credentials::default() },
            Some(Source::Secret(secret)) => {
                known.kubernetes_secrets.retain(|old| !old.is_as_good_as(&secret));
                known.kubernetes_secrets.push(secret);
            }
            Some(Source::ServiceAccount(account)) => {
                let accounts = &mut known.kubernetes_service_accounts;
                accounts.retain(|old| (&old.namespace, &old.name) != (&account.namespace, &account.name));
                accounts.push(account);
            }
        }
        self.save(id, record)
    }

    fn save(&self, id: &str, mut record: Pulled) -> io::Result<()> {
        record.kind = "ImagePulledRecord".to_owned();
        record.api_version = API_VERSION.to_owned();
        record.last_updated_time = Some(time::api_time(time::now()));
        id.clone_into(&mut record.image_ref);
        // An empty record would deny the image to every Pod until its registry can be reached.
        write(&self.pulled(id), &serde_json::to_vec(&record)?, Durability::FileAndDirectory)
    }
}

/// The image without tag and digest, as the user wrote it.
fn repository(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    let slash = name.rfind('/').map_or(0, |at| at + 1);
    let tag = name.get(slash..).and_then(|last| last.find(':'));
    tag.and_then(|at| name.get(..slash + at)).unwrap_or(name)
}

fn file_name(text: &str) -> String {
    let digest = Sha256::digest(text);
    digest.iter().fold("sha256-".to_owned(), |name, byte| format!("{name}{byte:02x}"))
}

/// What cannot be read counts as pulled with credentials that nobody has.
fn read(path: &Path) -> io::Result<Option<Pulled>> {
    match fs::read(path) {
        Ok(text) => Ok(Some(serde_json::from_slice(&text).unwrap_or_default())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The files of a directory with what is in them; none where there is no directory.
fn files(dir: &Path) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let path = entry?.path();
        let text = fs::read(&path)?;
        files.push((path, text));
    }
    Ok(files)
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn write(path: &Path, text: &[u8], durability: Durability) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        util::fs::create_dir_all(dir)?;
    }
    Replace::with_umask(Temporary::Reused(path.with_extension("new")), durability).write(path, text)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    fn source(name: &str, hash: &str) -> Source {
        let text = |text: &str| text.to_owned();
        let (uid, namespace) = (text(name), text("n"));
        Source::Secret(PullSecret { uid, namespace, name: text(name), credential_hash: text(hash) })
    }

    #[test]
    fn only_who_has_the_credentials_may_use_what_they_pulled() {
        let dir = tempfile::tempdir().unwrap();
        let records = Records::new(dir.path());
        let (image, id) = ("r:5000/team/app:1", "sha256:1");
        let allow = |own: &[Source]| records.allow(image, id, own).unwrap();
        assert!(allow(&[]), "it was there before");
        records.begin(image).unwrap();
        assert!(!allow(&[]), "its pull was cut short");
        records.end(image, Some((id, Some(source("a", "x"))))).unwrap();
        assert!(!allow(&[]) && !allow(&[source("b", "y")]));
        assert!(allow(&[source("b", "x")]), "another Secret with the same content");
        assert!(allow(&[source("a", "z")]), "the same Secret, changed since");
        assert!(!records.allow("r:5000/other:1", id, &[source("a", "x")]).unwrap());
        records.end(image, Some((id, None))).unwrap();
        assert!(allow(&[]), "the registry gives it to everybody");
    }

    #[test]
    fn a_pull_that_was_cut_short_stays_without_an_owner() {
        let dir = tempfile::tempdir().unwrap();
        let (image, id) = ("r/app:1", "sha256:1");
        Records::new(dir.path()).begin(image).unwrap();
        let records = Records::new(dir.path());
        assert_eq!(records.cut_short().unwrap(), [image]);
        records.settle(image, Some(id)).unwrap();
        assert!(records.cut_short().unwrap().is_empty());
        records.begin(image).unwrap();
        records.end(image, None).unwrap();
        assert!(!records.allow(image, id, &[]).unwrap(), "the registry has refused who asked");
        records.end(image, Some((id, Some(source("a", "x"))))).unwrap();
        assert!(records.allow(image, id, &[source("a", "x")]).unwrap());
    }

    #[test]
    fn a_failed_pull_leaves_the_marker_of_another() {
        let dir = tempfile::tempdir().unwrap();
        let records = Records::new(dir.path());
        let allow = || records.allow("a:1", "sha256:1", &[]).unwrap();
        records.begin("a:1").unwrap();
        records.begin("a:1").unwrap();
        records.end("a:1", None).unwrap();
        assert!(!allow());
        records.end("a:1", None).unwrap();
        assert!(allow());
    }

    #[test]
    fn images_that_are_gone_are_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let records = Records::new(dir.path());
        let allow = |id: &str| records.allow("a:1", id, &[]).unwrap();
        for id in ["kept", "gone"] {
            records.begin("a:1").unwrap();
            records.end("a:1", Some((id, Some(source("a", "x"))))).unwrap();
        }
        let there = BTreeSet::from(["kept".to_owned()]);
        records.prune(&there, time::now() - time::SECOND).unwrap();
        assert!(!allow("gone"), "it came after the look");
        records.prune(&there, time::now() + 2 * time::SECOND).unwrap();
        assert!(allow("gone") && !allow("kept"));
    }

    #[test]
    fn repositories() {
        for (image, want) in
            [("a:1", "a"), ("r:5000/a/b", "r:5000/a/b"), ("r:5000/b:1@sha256:0", "r:5000/b"), ("a@sha256:0", "a")]
        {
            assert_eq!(repository(image), want);
        }
    }
}
