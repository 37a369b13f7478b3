//! The CAs in one machine's `pki/`, and changes to several of its files that survive a power failure.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use apiserver_auth::pki::{Authority, Pair, Pki, files};
use jiff::Timestamp;
use serde::de::DeserializeOwned;

use crate::names::{CA, CA_KEY, CHAIN, FORMER, FRONT_PROXY_CA, JOURNAL, PRIVATE, PUBLIC, STAGED, STATE};
use crate::{Files, Phase, Staged, State, bundle, plan, supplied};

/// The most staged rotations that a server keeps. Each command that ends before its rotation begins leaves one.
const MAX_STAGED: usize = 8;

/// A machine's `pki/`. Only the process that holds the data directory's lock may change it.
pub struct Directory(PathBuf);

impl Directory {
    pub fn new(pki: PathBuf) -> Self {
        Self(pki)
    }

    /// The content of a file. Empty if it does not exist.
    pub fn read(&self, name: &str) -> Result<String> {
        Ok(files::read(&self.0.join(name))?.unwrap_or_default())
    }

    fn read_all(&self, names: &[&str]) -> Result<Files> {
        names.iter().map(|name| Ok(((*name).to_owned(), self.read(name)?))).collect::<Result<_>>().map(Files)
    }

    fn parse<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        let path = self.0.join(name);
        // The parser's message could quote a key.
        let parse =
            |text: String| serde_json::from_str(&text).ok().with_context(|| format!("{} is damaged", path.display()));
        files::read(&path)?.map(parse).transpose()
    }

    fn remove(&self, name: &str) -> Result<()> {
        let path = self.0.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result
                .and_then(|()| fs::File::open(&self.0)?.sync_all())
                .with_context(|| format!("remove {}", path.display())),
        }
    }

    /// Writes the files, and removes the empty ones. A full disk changes none of them. After a crash, none has changed
    /// or [`Self::recover`] changes the rest.
    pub fn commit(&self, changes: &Files) -> Result<()> {
        self.require_inside(changes)?;
        let journal = serde_json::to_string(changes)?;
        let mut writes = vec![(self.0.join(JOURNAL), journal.as_str())];
        let (removed, written): (Vec<_>, Vec<_>) = changes.0.iter().partition(|(_, content)| content.is_empty());
        writes.extend(written.into_iter().map(|(name, content)| (self.0.join(name), content.as_str())));
        files::write_together(&writes.iter().map(|(path, content)| (path.as_path(), *content)).collect::<Vec<_>>())?;
        removed.into_iter().try_for_each(|(name, _)| self.remove(name))?;
        self.remove(JOURNAL)
    }

    /// Finishes an interrupted [`Self::commit`]. Call it at startup, before anything reads the directory.
    pub fn recover(&self) -> Result<()> {
        let Some(changes) = self.parse::<Files>(JOURNAL)? else { return Ok(()) };
        self.finish(&changes).context("finish an interrupted change of certificates")
    }

    /// Works on a full disk, because the interrupted commit left a complete temporary file for each pending change.
    fn finish(&self, changes: &Files) -> Result<()> {
        self.require_inside(changes)?;
        for (name, content) in &changes.0 {
            if content.is_empty() {
                self.remove(name)?;
                continue;
            }
            let (path, has_content) = (self.0.join(name), |file: &str| self.read(file).is_ok_and(|it| it == *content));
            let is_temporary = |file: &str| Path::new(file).extension().is_some_and(|it| it == "tmp");
            match self.list(&format!("{name}."))?.into_iter().find(|file| is_temporary(file) && has_content(file)) {
                Some(temporary) => fs::rename(self.0.join(temporary), &path)
                    .and_then(|()| fs::File::open(&self.0)?.sync_all())
                    .with_context(|| format!("replace {}", path.display()))?,
                None if has_content(name) => {}
                None => files::write(&path, content)?,
            }
        }
        self.remove(JOURNAL)
    }

    fn require_inside(&self, changes: &Files) -> Result<()> {
        let is_inside = |name: &String| Path::new(name).file_name().is_some_and(|it| it == name.as_str());
        ensure!(changes.0.keys().all(is_inside), "{JOURNAL} names a file outside {}", self.0.display());
        Ok(())
    }

    /// `None` if this machine has not taken part in a rotation.
    pub fn state(&self) -> Result<Option<State>> {
        self.parse(STATE)
    }

    /// Whether this machine trusts both CAs of a rotation.
    pub fn is_rotating(&self) -> Result<bool> {
        Ok(self.state()?.is_some_and(|state| state.phase < Phase::Drop))
    }

    /// The key hashes of the cluster's earlier CAs, including one that is being replaced.
    pub fn former(&self) -> Result<Vec<String>> {
        Ok(self.read(FORMER)?.lines().map(str::to_owned).collect())
    }

    /// The key hashes of all CAs that identify this machine's cluster, whether or not they are still trusted.
    pub fn lineage(&self) -> Result<Vec<String>> {
        Ok([self.former()?, bundle::hashes(&self.read(CA)?)].concat())
    }

    /// The certificates with which Pods and kubeconfigs verify the API server. OpenSSL needs a root among them.
    pub fn published(&self) -> Result<String> {
        Ok(self.read_all(&[CA, CHAIN])?.chain())
    }

    /// Checks the supplied CA of a new cluster. Also moves its issuers out of `ca.crt`, because the kubelet accepts
    /// clients of every CA in that file. `names` are the API server's names and addresses.
    pub fn adopt(&self, names: &[String], now: Timestamp) -> Result<()> {
        let (certificate, key) = (self.read(CA)?, self.read(CA_KEY)?);
        if certificate.is_empty() || key.is_empty() || self.is_rotating()? {
            return Ok(());
        }
        let chain = bundle::split(&certificate);
        let is_new = !util::fs::exists(self.0.join("encryption.key"))?;
        if is_new && (chain.len() != 1 || bundle::is_intermediate(&certificate)) {
            let checked = supplied::check(&Pair { certificate, key }, names, now);
            checked.with_context(|| format!("cannot use the CA in {}", self.0.join(CA).display()))?;
        }
        let [ca, issuers @ ..] = chain.as_slice() else { return Ok(()) };
        if issuers.is_empty() {
            return Ok(());
        }
        // In this order, so that the next start repeats what a crash interrupted.
        let (chain_path, ca_path) = (self.0.join(CHAIN), self.0.join(CA));
        Ok(files::write_together(&[(&chain_path, &issuers.concat()), (&ca_path, ca)])?)
    }

    /// Adds to a server's loaded keys what it trusts, hands out, and sends after its own certificate.
    pub fn complete(&self, pki: &mut Pki) -> Result<()> {
        pki.bundles.published = self.published()?;
        if self.is_rotating()? {
            pki.bundles.cluster = self.read(CA)?;
            pki.bundles.front_proxy = self.read(FRONT_PROXY_CA)?;
        }
        let chain = match self.state()? {
            Some(State { rotation, phase: Phase::Trust }) => bundle::join(&[&pki.ca.pem(), rotation.old.get(CHAIN)]),
            Some(State { rotation, phase: Phase::Issue }) => {
                bundle::join(&[&rotation.bridge, &rotation.new.chain(), &rotation.old.chain()])
            }
            Some(State { rotation, .. }) => {
                pki.bundles.dropped_front_proxy = rotation.old.get(FRONT_PROXY_CA).to_owned();
                pki.bundles.published.clone()
            }
            None => pki.bundles.published.clone(),
        };
        pki.serving.certificate.push_str(&chain);
        Ok(())
    }

    /// Has the kubelet send the rotation's bridge for as long as its clients may know only the old CA.
    pub fn bridge_kubelet(&self) -> Result<()> {
        const FILE: &str = "kubelet-server.crt";
        let Some(State { rotation, phase }) = self.state()? else { return Ok(()) };
        let current = self.read(FILE)?;
        let Some(leaf) = bundle::split(&current).into_iter().next() else { return Ok(()) };
        let wanted = if phase == Phase::Issue { leaf + &rotation.bridge } else { leaf };
        if wanted != current {
            files::write(&self.0.join(FILE), &wanted)?;
        }
        Ok(())
    }

    /// Generates a rotation away from this server's CAs, and writes nothing. `supplied` becomes the cluster CA.
    pub fn generate(&self, supplied: Option<&Pair>, now: Timestamp) -> Result<Staged> {
        let old = self.read_all(&PUBLIC)?;
        let ca = Authority::from_pem(old.get(CA), &self.read(CA_KEY)?).context("load the cluster's CA")?;
        Staged::generate(old, &ca, self.former()?, supplied, now)
    }

    /// Saves a rotation's keys for a later [`Self::enter`]. Keys that are staged already are never replaced.
    pub fn stage(&self, staged: &Staged) -> Result<()> {
        if self.staged(&staged.rotation.id)?.is_some() {
            return Ok(());
        }
        ensure!(!self.is_rotating()?, "another CA rotation is in progress");
        ensure!(staged.rotation.is_endorsed_by(&self.read(CA)?), "this server has a different CA");
        staged.authority()?;
        self.list(STAGED)?.iter().rev().skip(MAX_STAGED - 1).try_for_each(|name| self.remove(name))?;
        Ok(files::write(&self.0.join(staged_file(&staged.rotation.id)), &serde_json::to_string(staged)?)?)
    }

    /// The rotation with this ID and its keys, if this server has them.
    pub fn staged(&self, id: &str) -> Result<Option<Staged>> {
        if let Some(staged) = self.parse(&staged_file(id))? {
            return Ok(Some(staged));
        }
        let state = self.state()?.filter(|state| state.rotation.id == id && state.phase >= Phase::Issue);
        state.map(|state| Ok(Staged { rotation: state.rotation, keys: self.read_all(&PRIVATE)? })).transpose()
    }

    /// The names of the files that start with `prefix`, oldest first.
    fn list(&self, prefix: &str) -> Result<Vec<String>> {
        let mut files = Vec::new();
        for entry in util::fs::list(&self.0)? {
            let Some(name) = entry.name.to_str().filter(|name| name.starts_with(prefix)) else { continue };
            let modified = util::fs::metadata(&entry.path)?.and_then(|it| it.modified().ok());
            files.push((modified, name.to_owned()));
        }
        files.sort();
        Ok(files.into_iter().map(|(_, name)| name).collect())
    }

    /// Changes the files as a verified order asks. Returns `false` if this machine has reached or passed that phase.
    pub fn enter(&self, mut ordered: State) -> Result<bool> {
        let id = ordered.rotation.id.clone();
        let is_reached = self.state()?.is_some_and(|own| own.rotation.id == id && own.phase >= ordered.phase);
        if is_reached || self.former()?.contains(&ordered.rotation.ca) {
            return Ok(false);
        }
        let mut keys = None;
        if util::fs::exists(self.0.join(CA_KEY))? {
            let missing = "this server did not get the new keys; remove it, and join it again after the rotation";
            let staged = self.staged(&id)?.filter(|it| it.rotation.ca == ordered.rotation.ca).context(missing)?;
            (ordered.rotation, keys) = (staged.rotation, Some(staged.keys));
        }
        let mut changes = plan::files(&ordered, keys.as_ref());
        // `cox up` has no store CA.
        if ordered.rotation.old.get("store-ca.crt").is_empty() {
            changes.0.retain(|name, _| !name.starts_with("store-ca."));
        }
        changes.set(STATE, serde_json::to_string(&ordered)?);
        if ordered.phase >= Phase::Issue {
            self.list(STAGED)?.iter().for_each(|name| changes.set(name, ""));
        }
        self.commit(&changes).map(|()| true)
    }
}

fn staged_file(id: &str) -> String {
    format!("{STAGED}{}.json", id.trim_start_matches("sha256:").replace(|c: char| !c.is_ascii_hexdigit(), ""))
}
