//! The server's side of the encryption of Secrets: its keys follow the cluster's [`rotation`] record.
//!
//! These rules make a rotation safe to interrupt at any point:
//!
//! - A key is on a server's disk before that server uses it, and on every server's disk before any encrypts with it.
//! - A running server never forgets a key.
//! - Keys go from server to server over TLS, and never through the store.
//! - A server that lacks a key fetches it from the others: at startup, when told to, and when a decryption needs it.

pub mod plan;
pub mod rotator;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use apiserver_auth::pki::files;
use client::Backoff;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use host::progress::Progress;
use keys::key_file::KeyFile;
use keys::keyring::Keyring;
use keys::rotation::{self, Phase, Rotation};
use keys::stored;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::admin_client::AdminClient;
use crate::local::LocalServer;
use crate::request::Request;

/// How long a starting server waits for another to provide the current key. It then starts without, because the key
/// may be lost.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(20);
/// Attempts to get a key after a decryption needed it, about five minutes' worth.
const FETCH_ATTEMPTS: usize = 64;

/// The keys of one server, by ID.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct KeyStatus {
    /// The server's node name.
    pub name: String,
    pub active: String,
    pub staged: Vec<String>,
    pub retired: Vec<String>,
}

/// Manages the keys of this server.
pub struct Encryption {
    local: LocalServer,
    path: PathBuf,
    keyring: Arc<Keyring>,
    /// Held from reading the rotation record until the keys match it, so that a late request cannot act on an old one.
    changing: Mutex<()>,
}

impl Encryption {
    /// Loads `pki/encryption.key`, and catches up with a rotation that this server has missed.
    pub async fn open(local: LocalServer, progress: &Progress) -> Result<Arc<Self>> {
        let path = local.layout.pki().join("encryption.key");
        let file = read_file(&path)?.with_context(|| format!("{} is missing", path.display()))?;
        let this = Self { local, path, keyring: Arc::new(Keyring::new(file)?), changing: Mutex::new(()) };
        if let Err(error) = this.catch_up(progress).await {
            let message = format!("cannot update the encryption keys: {}", client::error::message(&*error));
            tracing::warn!("{message}");
            progress.reached(&message);
        }
        Ok(Arc::new(this))
    }

    async fn catch_up(&self, progress: &Progress) -> Result<()> {
        let (deadline, mut backoff) = (Instant::now() + STARTUP_TIMEOUT, Backoff::default());
        while let Some(Rotation { key, phase }) = rotation::read(&*self.local.kv).await? {
            self.sync().await?;
            if self.keyring.file().contains(&key) {
                break;
            }
            // After a restore without the key, or after its removal by hand, the record can outlive all its Secrets.
            if phase == Phase::Complete && !stored::count_by_key(&*self.local.kv).await?.contains_key(&key) {
                break;
            }
            if Instant::now() >= deadline || self.local.servers().await?.len() == 1 {
                self.keyring.miss(&key);
                bail!("key {key} is not in {}, and no other server provided it", self.path.display());
            }
            if backoff.failures() == 0 {
                progress.reached(&format!("waiting for another server to provide encryption key {key}"));
            }
            tokio::time::sleep(backoff.wait()).await;
        }
        Ok(())
    }

    pub fn keyring(&self) -> &Arc<Keyring> {
        &self.keyring
    }

    pub fn status(&self) -> KeyStatus {
        let (file, name) = (self.keyring.file(), self.local.machine.name.clone());
        KeyStatus { name, active: file.active().to_owned(), staged: file.staged(), retired: file.retired() }
    }

    /// Fetches the keys that this server needs and lacks, and activates the rotation's key once its phase allows that.
    /// Succeeds even if no server provides a key; the returned status shows what this one has.
    pub async fn sync(&self) -> Result<KeyStatus> {
        let _changing = self.changing.lock().await;
        let rotation = rotation::read(&*self.local.kv).await?;
        let mut needed = self.keyring.missed().clone();
        needed.extend(rotation.as_ref().map(|rotation| rotation.key.clone()));
        let mut file = self.current_keys()?;
        if !needed.iter().all(|id| file.contains(id)) {
            self.fetch(&mut file, &needed).await?;
        }
        if let Some(rotation) = rotation.filter(|rotation| rotation.phase != Phase::Distributing) {
            file.activate(&rotation.key);
        }
        self.save(file)?;
        Ok(self.status())
    }

    /// Stages a new key and records it, unless the record is no longer `previous`. Returns the record in effect.
    pub async fn begin_rotation(&self, previous: Option<&Rotation>) -> Result<Rotation> {
        let _changing = self.changing.lock().await;
        let (before, new) = (self.current_keys()?, KeyFile::generate()?);
        if before.contains(new.active()) {
            bail!("the new key has the same ID as an existing one\nhint: run the command again");
        }
        let mut file = before.clone();
        file.add_missing(&new);
        self.save(file)?;
        let rotation = Rotation { key: new.active().to_owned(), phase: Phase::Distributing };
        if rotation::replace(&*self.local.kv, previous, &rotation).await? {
            return Ok(rotation);
        }
        // Another command was faster. No record names this key, so nothing will be encrypted with it.
        self.save(before)?;
        rotation::read(&*self.local.kv).await?.context("the record of the last key rotation has disappeared")
    }

    /// The file's keys, which an administrator may have edited, and those in use that it lacks.
    fn current_keys(&self) -> Result<KeyFile> {
        let in_use = self.keyring.file();
        let mut file = read_file(&self.path)?.unwrap_or_else(|| in_use.clone());
        file.add_missing(&in_use);
        Ok(file)
    }

    fn save(&self, file: KeyFile) -> Result<()> {
        if read_file(&self.path)?.as_ref() != Some(&file) {
            files::write(&self.path, &file.to_text())?;
        }
        Ok(self.keyring.replace(file)?)
    }

    /// Adds the other servers' keys to `file`, until it has all that are `needed`.
    async fn fetch(&self, file: &mut KeyFile, needed: &BTreeSet<String>) -> Result<()> {
        let servers = self.local.servers().await?;
        let own_url = Some(self.local.machine.api_url());
        let (client, request) = (AdminClient::new(&self.local.layout)?, Request::ExportKeys);
        let mut responses = FuturesUnordered::new();
        for server in &servers {
            if server.url != own_url {
                responses.push(client.call_server::<String>(server, &request));
            }
        }
        while let Some(response) = responses.next().await {
            match response {
                Ok(text) => file.add_missing(&KeyFile::parse(&text).context("parse another server's keys")?),
                Err(error) => tracing::info!(%error, "a server did not provide its encryption keys"),
            }
            if needed.iter().all(|id| file.contains(id)) {
                break;
            }
        }
        Ok(())
    }

    /// Gets the keys that decryptions were missing, until the token is cancelled. Idle as long as none is missing.
    pub async fn recover_missing_keys(self: Arc<Self>, stop: CancellationToken) {
        let recover = async {
            loop {
                self.keyring.next_miss().await;
                let mut backoff = Backoff::default();
                for _ in 0..FETCH_ATTEMPTS {
                    if let Err(error) = self.recover_once().await {
                        tracing::warn!(error = client::error::message(&*error), "failed to get an encryption key");
                    }
                    if self.keyring.missed().is_empty() {
                        break;
                    }
                    tokio::time::sleep(backoff.wait()).await;
                }
            }
        };
        tokio::select! {
            () = recover => {}
            () = stop.cancelled() => {}
        }
    }

    async fn recover_once(&self) -> Result<()> {
        self.sync().await?;
        let file = self.keyring.file();
        // Taken out before the scan, so that a failure that is recorded during it causes another.
        let found: BTreeSet<String> = self.keyring.missed().extract_if(.., |id| file.contains(id)).collect();
        if found.is_empty() {
            return Ok(());
        }
        let republished = stored::republish(&*self.local.kv, &found).await;
        if republished.is_err() {
            self.keyring.missed().extend(found);
        }
        republished
    }
}

fn read_file(path: &Path) -> Result<Option<KeyFile>> {
    let parsed = files::read(path)?.map(|text| KeyFile::parse(&text));
    parsed.transpose().with_context(|| format!("read {}", path.display()))
}
