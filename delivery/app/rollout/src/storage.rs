//! An App's state and releases, as gzipped JSON in Secrets of its namespace.
//!
//! The state names a release's Secret before that is created, and until it has been deleted, so an interrupted run
//! leaves nothing behind. The state is written only if it is unchanged, so of two runs at once the earlier one stops.

use app::{Failure, Id, Image, Release};
use app_releases::secret::{self, pack, unpack};
pub use app_releases::{Entry, Stored};
use client::error::has_code;
use client::{Objects, objects};
use json::Value;
use kube::Client;
use serde::{Deserialize, Serialize};
use views::core::v1::Secret;

use crate::error::{Error, Result};
use crate::{Context, Outcome, config_hash, helm};

pub const FIELD_MANAGER: &str = "cox-app";
const MAX_GOOD: usize = 5;

/// How the last release that a run rendered has ended, if it had any effect.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct LastResult {
    pub release: Stored,
    pub failure: Option<Failure>,
}

/// How far a run has come.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Stage {
    Running,
    /// The failure's consequences, such as the rollback, are under way.
    Failing(Failure),
    Done(Outcome),
}

/// The newest run.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Attempt {
    pub run: String,
    pub release: Stored,
    pub is_manual_rollback: bool,
    /// Seconds since the epoch.
    pub started: i64,
    /// The hooks and checks that have passed.
    pub passed: Vec<String>,
    pub failed_hooks: Vec<String>,
    pub stage: Stage,
    /// False for a run that version 0.5 began, which may have rendered the release with older defaults.
    #[serde(default)]
    is_migrated: bool,
}

/// Clients read a part of it as [`app_releases::History`].
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct State {
    /// The live release first.
    pub good: Vec<Stored>,
    pub attempt: Option<Attempt>,
    /// Whether a release that has not passed may be applied, wholly or in part.
    pub is_dirty: bool,
    pub inventory: Vec<Entry>,
    /// The tokens of the safeguards that were dropped.
    pub dropped: Vec<String>,
    /// The Secrets of releases that may exist.
    secrets: Vec<String>,
    pub last_result: Option<LastResult>,
    /// The problems that the live release passed with.
    pub problems: Vec<String>,
    /// Whether the first release takes over an installation, and so is an upgrade.
    pub is_continued: bool,
    pub inherited_values: Option<json::plain::Value>,
    /// Counts the good runs, from the revision of an adopted Helm release on.
    pub helm_revision: u32,
    /// With the next field, the defaults that version 0.5 gives the App. Absent means `v0.2`.
    #[serde(skip_serializing_if = "Option::is_none")]
    defaults: Option<String>,
    has_defaults_of_0_4: bool,
    /// For the hashes of configuration. It is made when it is first needed.
    salt: String,
}

impl State {
    /// Whether no release has been applied, even in part.
    pub fn is_blank(&self) -> bool {
        self.good.is_empty() && !self.is_dirty
    }

    /// Sets what a first release starts from: a Helm release, or nothing.
    pub fn continue_from(&mut self, helm: Option<&helm::Release>) {
        self.is_continued = helm.is_some();
        self.inherited_values = helm.and_then(|release| release.config.clone());
        self.helm_revision = helm.map_or(0, |release| release.version);
    }

    /// Whether the live release may have manifests from directories such as `examples`, as with version 0.2.
    pub fn may_have_examples(&self) -> bool {
        !self.is_blank() && self.defaults.as_deref().is_none_or(|defaults| defaults == "v0.2")
    }

    /// Records that the live release has today's behavior, which version 0.5 then keeps after a downgrade.
    pub fn mark_migrated(&mut self) {
        (self.defaults, self.has_defaults_of_0_4) = (Some("v0.3".to_owned()), true);
    }

    /// Completes rendered objects before they are stored, so that a rollback restores the hashes too.
    pub fn add_config_hashes(&mut self, cx: Context<'_>, objects: &mut [Value]) {
        if self.salt.is_empty() {
            self.salt = uuid::Uuid::new_v4().to_string();
        }
        config_hash::add(cx.id, objects, &self.salt);
    }

    /// Makes `release` the live one.
    pub fn promote(&mut self, release: Stored) {
        if self.attempt.as_ref().is_some_and(|attempt| attempt.is_migrated) {
            self.mark_migrated();
        }
        self.good.retain(|good| !good.is_copy_of(&release));
        self.good.insert(0, release);
        self.good.truncate(MAX_GOOD);
        self.is_dirty = false;
        self.helm_revision = self.helm_revision.saturating_add(1);
    }

    /// The releases that are applied, or may be again.
    fn in_use(&self) -> impl Iterator<Item = &Stored> {
        let is_open = |attempt: &&Attempt| self.is_dirty || !matches!(attempt.stage, Stage::Done(_));
        self.good.iter().chain(self.attempt.iter().filter(is_open).map(|attempt| &attempt.release))
    }
}

/// The state of one App, and access to its releases.
pub struct Storage {
    pub state: State,
    /// Whether a write has failed because another run had changed the state.
    pub is_superseded: bool,
    client: Objects,
    id: Id,
    /// The `resourceVersion` of the state's Secret, if that exists.
    version: Option<String>,
}

impl Storage {
    pub async fn load(client: &Client, id: &Id) -> Result<Self> {
        let client = Objects::new(client.clone());
        let mut storage = Self { state: State::default(), is_superseded: false, client, id: id.clone(), version: None };
        let name = storage.state_name();
        if let Some(secret) = storage.get(&name).await? {
            let state = unpack(Secret::of(&secret)).and_then(|bytes| json::from_slice(&bytes).ok());
            storage.state = state.ok_or_else(|| {
                Error::environment(format!("Secret {name} is not an App's state; delete it to start a new history"))
            })?;
            // Anybody who can write this Secret could name others.
            storage.state.secrets.retain(|secret| secret.starts_with(&format!("{name}.")));
            storage.version = Some(Secret::of(&secret).metadata().resource_version().to_owned());
        }
        Ok(storage)
    }

    /// Writes the state, unless somebody else has since it was read.
    pub async fn save(&mut self) -> Result<()> {
        let name = self.state_name();
        let data = json::to_vec(&self.state).map_err(anyhow::Error::from).and_then(|bytes| pack(&bytes));
        let mut secret = secret::new(&name, data.map_err(|error| failed("write", &name, &*error))?);
        let response = match &self.version {
            Some(version) => {
                secret["metadata"]["resourceVersion"] = version.as_str().into();
                self.client.replace(&self.path(&name), &secret).await
            }
            None => self.client.create(&self.collection(), &secret).await,
        };
        if response.as_ref().is_err_and(|error| has_code(error, 409)) {
            self.is_superseded = true;
            return Err(Error::environment(format!("another run of App {} has taken over", self.id)));
        }
        let stored = response.map_err(|error| failed("write", &name, &error))?;
        self.version = Some(Secret::of(&stored).metadata().resource_version().to_owned());
        Ok(())
    }

    /// Records the start of a run, and stores its release.
    pub async fn begin(&mut self, run: &str, release: &Release) -> Result<()> {
        let bytes = json::to_vec(&release.objects).unwrap_or_default();
        let data = pack(&bytes).map_err(|error| Error::revision(format!("the release cannot be stored: {error}")))?;
        let name = secret::release_name(&self.id, run);
        let stored = Stored::new(release, name.clone(), &bytes);
        if !self.state.secrets.contains(&name) {
            self.state.secrets.push(name.clone());
        }
        self.begin_stored(run, stored, false).await?;
        let secret = secret::new(&name, data);
        let mut response = self.client.create(&self.collection(), &secret).await;
        if response.as_ref().is_err_and(|error| has_code(error, 409)) {
            response = self.client.replace(&self.path(&name), &secret).await;
        }
        response.map(drop).map_err(|error| failed("write", &name, &error))
    }

    /// Records the start of a run for a release that is stored already.
    pub async fn begin_stored(&mut self, run: &str, release: Stored, is_manual_rollback: bool) -> Result<()> {
        if self.state.is_blank() {
            self.state.mark_migrated();
        }
        self.state.attempt = Some(Attempt {
            run: run.to_owned(),
            release,
            is_manual_rollback,
            started: jiff::Timestamp::now().as_second(),
            passed: Vec::new(),
            failed_hooks: Vec::new(),
            stage: Stage::Running,
            is_migrated: !is_manual_rollback,
        });
        self.save().await
    }

    /// `None` if its Secret is missing or damaged.
    pub async fn read(&self, stored: &Stored) -> Result<Option<Release>> {
        let objects = self.get(&stored.secret).await?.and_then(|secret| stored.objects(Secret::of(&secret)));
        Ok(objects.map(|objects| Release {
            revision: stored.revision.clone(),
            subject: stored.subject.clone(),
            images: stored.images.clone(),
            objects,
            inputs: None,
        }))
    }

    /// As [`Self::read`], for a release that must exist.
    pub async fn require(&self, stored: &Stored) -> Result<Release> {
        let lost = || Error::revision(format!("Secret {}, which holds the release, is gone or damaged", stored.secret));
        self.read(stored).await?.ok_or_else(lost)
    }

    /// Deletes the releases that the saved state no longer needs, and saves that.
    pub async fn collect(&mut self) -> Result<()> {
        // A release that was rolled back stays until the next run, so that users can see what it changed.
        let undone = self.state.attempt.as_ref().filter(|it| matches!(it.stage, Stage::Done(Outcome::RolledBack(_))));
        let kept = || self.state.in_use().chain(undone.map(|attempt| &attempt.release));
        let is_unused = |name: &&String| kept().all(|stored| stored.secret != **name);
        let unused: Vec<String> = self.state.secrets.iter().filter(is_unused).cloned().collect();
        for name in &unused {
            self.delete(name).await?;
        }
        self.state.secrets.retain(|name| !unused.contains(name));
        self.save().await
    }

    /// Deletes all releases, and then the state.
    pub async fn clear(self) -> Result<()> {
        for name in &self.state.secrets {
            self.delete(name).await?;
        }
        if self.version.is_some() { self.delete(&self.state_name()).await } else { Ok(()) }
    }

    async fn get(&self, name: &str) -> Result<Option<Value>> {
        self.client.get_opt(&self.path(name)).await.map_err(|error| failed("read", name, &error))
    }

    async fn delete(&self, name: &str) -> Result<()> {
        self.client.delete(&self.path(name)).await.map_err(|error| failed("delete", name, &error))
    }

    fn state_name(&self) -> String {
        secret::state_name(&self.id)
    }

    fn collection(&self) -> String {
        objects::collection("v1", Some(&self.id.namespace), "secrets")
    }

    fn path(&self, name: &str) -> String {
        objects::path("v1", Some(&self.id.namespace), "secrets", name)
    }
}

fn failed(verb: &str, name: &str, error: &(dyn std::error::Error + 'static)) -> Error {
    Error::environment(format!("cannot {verb} Secret {name}, which stores releases: {}", client::error::message(error)))
}

/// The good releases, the live one first.
///
/// # Errors
/// The state cannot be read.
pub async fn history(client: &Client, id: &Id) -> anyhow::Result<Vec<Stored>> {
    Ok(Storage::load(client, id).await?.state.good)
}

/// The images of the good releases, and of one that is under way or failed and is still applied.
///
/// # Errors
/// The state cannot be read.
pub async fn images_in_use(client: &Client, id: &Id) -> anyhow::Result<Vec<Image>> {
    Ok(Storage::load(client, id).await?.state.in_use().flat_map(|stored| stored.images.clone()).collect())
}

/// Whether any run has been recorded under this name.
///
/// # Errors
/// The state cannot be read.
pub async fn is_deployed(client: &Client, id: &Id) -> anyhow::Result<bool> {
    Ok(Storage::load(client, id).await?.version.is_some())
}
