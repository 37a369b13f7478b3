//! Changes to the configuration, made with the caller's own rights. No error quotes a receiver's URL.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::Client;
use kube::api::PostParams;
use tokio::time::{Instant, sleep};

use crate::now;
use crate::objects::{self, NAME, Stored};
use crate::receiver::{self, MAX_RECEIVERS, Receiver};
use crate::settings::{self, Settings, Silence, Target};
use crate::state::short_digest;

/// Of a write that conflicts with another.
const ATTEMPTS: usize = 10;
const MAX_SILENCES: usize = 100;
const MAX_SILENCE: Duration = Duration::from_secs(365 * 24 * 3600);
const MAX_COMMENT: usize = 200;
/// Covers an election, a request that is under way, and the test's own.
const TEST_TIMEOUT: Duration = Duration::from_secs(75);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What [`add`] does if the name is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfExists {
    Fail,
    /// The new receiver takes over the queue of the old one.
    Replace,
}

/// Adds a receiver.
///
/// # Errors
/// It is invalid, its name is taken, there are too many, or the API refuses.
pub async fn add(client: &Client, name: &str, receiver: &Receiver, if_exists: IfExists) -> Result<()> {
    receiver::check_name(name)?;
    receiver.endpoint()?;
    let text = json::to_string(receiver)?;
    edit_receivers(client, &|data| {
        if data.insert(name.to_owned(), ByteString(text.clone().into())).is_some() && if_exists == IfExists::Fail {
            bail!("receiver {name} already exists\nhint: pass --replace, or choose another name with --name");
        }
        ensure!(data.len() <= MAX_RECEIVERS, "there can be at most {MAX_RECEIVERS} receivers");
        Ok(())
    })
    .await
}

/// Removes a receiver and its queue.
///
/// # Errors
/// It does not exist, or the API refuses.
pub async fn remove(client: &Client, name: &str) -> Result<()> {
    edit_receivers(client, &|data| data.remove(name).map(drop).ok_or_else(|| unknown_receiver(data.keys()))).await
}

/// The name that was asked for is left out, because it could be a URL.
fn unknown_receiver<'n>(names: impl Iterator<Item = &'n String>) -> anyhow::Error {
    match names.map(String::as_str).collect::<Vec<&str>>().join(", ") {
        names if names.is_empty() => anyhow!("there is no receiver\nhint: add one with `cox alerts add TYPE URL`"),
        names => anyhow!("there is no receiver of that name\nhint: the receivers are: {names}"),
    }
}

/// Changes the settings that are given. An empty cluster name removes it.
///
/// # Errors
/// A value is invalid, or the API refuses.
pub async fn set(client: &Client, grace: Option<&str>, cluster_name: Option<&str>) -> Result<()> {
    let given = [(settings::GRACE, grace), (settings::CLUSTER_NAME, cluster_name)];
    let given: Vec<(&str, &str)> = given.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
    for (key, value) in &given {
        Settings::default().read(key, value).with_context(|| format!("invalid --{key}"))?;
    }
    edit_settings(client, &|data| {
        for (key, value) in &given {
            data.insert((*key).to_owned(), (*value).to_owned());
        }
        Ok(())
    })
    .await
}

/// Silences `target` from now on, and returns the silence's ID. It replaces an earlier silence of the same target.
///
/// # Errors
/// A limit is exceeded, or the API refuses.
pub async fn silence(client: &Client, target: &Target, duration: Duration, comment: &str) -> Result<String> {
    ensure!((Duration::from_secs(1)..=MAX_SILENCE).contains(&duration), "a silence must last from 1s to 8760h");
    ensure!(comment.len() <= MAX_COMMENT, "the comment is longer than {MAX_COMMENT} bytes");
    let id = short_digest(&target.to_string(), 4);
    let until = now() + duration.as_secs().cast_signed();
    let text = json::to_string(&Silence { target: target.clone(), until, comment: comment.to_owned() })?;
    edit_settings(client, &|data| {
        data.insert(format!("{}{id}", settings::SILENCE), text.clone());
        let count = data.keys().filter(|key| key.starts_with(settings::SILENCE)).count();
        ensure!(count <= MAX_SILENCES, "there can be at most {MAX_SILENCES} silences");
        Ok(())
    })
    .await?;
    Ok(id)
}

/// Ends a silence.
///
/// # Errors
/// It does not exist or has ended, or the API refuses.
pub async fn unsilence(client: &Client, id: &str) -> Result<()> {
    let missing = || anyhow!("there is no silence {id:?}\nhint: `cox alerts list` shows the silences");
    edit_settings(client, &|data| data.remove(&format!("{}{id}", settings::SILENCE)).map(drop).ok_or_else(missing))
        .await
}

/// The result of a test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tested {
    pub receiver: String,
    pub error: Option<String>,
}

/// Has the leader send a test to the named receivers, or to all, and waits for the results.
///
/// # Errors
/// A receiver does not exist, or the API refuses.
pub async fn test(client: &Client, names: &[String]) -> Result<Vec<Tested>> {
    let secret = objects::secrets(client).get_opt(NAME).await.context("read the receivers")?;
    let receivers = receiver::parse_all(secret.as_ref());
    if receivers.is_empty() || names.iter().any(|name| !receivers.contains_key(name)) {
        return Err(unknown_receiver(receivers.keys()));
    }
    let names: Vec<&String> = receivers.keys().filter(|name| names.is_empty() || names.contains(name)).collect();
    // The number exceeds all earlier ones, so the result of a later test also serves this one.
    let (_, state) = Stored::read(client).await?;
    let earlier = objects::read_settings(client).await?.tests.into_values();
    let number = earlier.chain(state.receivers.values().map(|it| it.tested)).max().unwrap_or(0).saturating_add(1);
    let entries: Vec<(String, String)> =
        names.iter().map(|name| (format!("{}{name}", settings::TEST), number.to_string())).collect();
    edit_settings(client, &|data| {
        data.extend(entries.iter().cloned());
        Ok(())
    })
    .await?;
    let results = wait_for_tests(client, &names, number).await;
    edit_settings(client, &|data| {
        data.retain(|key, value| !entries.iter().any(|entry| entry.0 == *key && entry.1 == *value));
        Ok(())
    })
    .await?;
    results
}

async fn wait_for_tests(client: &Client, names: &[&String], number: i64) -> Result<Vec<Tested>> {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let (_, state) = Stored::read(client).await?;
        let done = |name: &String| state.receivers.get(name).filter(|receiver| receiver.tested >= number);
        if names.iter().all(|name| done(name).is_some()) || Instant::now() >= deadline {
            let late = || Some(format!("no server sent it within {} s; see `cox status`", TEST_TIMEOUT.as_secs()));
            let result = |name: &&String| Tested {
                receiver: (*name).clone(),
                error: done(name).map_or_else(late, |receiver| receiver.test_error.clone()),
            };
            return Ok(names.iter().map(result).collect());
        }
        sleep(POLL_INTERVAL).await;
    }
}

type Edit<'e, V> = &'e (dyn Fn(&mut BTreeMap<String, V>) -> Result<()> + Sync);

async fn edit_receivers(client: &Client, edit: Edit<'_, ByteString>) -> Result<()> {
    let (api, params) = (objects::secrets(client), PostParams::default());
    for _ in 0..ATTEMPTS {
        let found = api.get_opt(NAME).await.context("read the receivers")?;
        let mut secret = found.unwrap_or_else(|| Secret { metadata: objects::metadata(NAME), ..Secret::default() });
        edit(secret.data.get_or_insert_default())?;
        let written = match secret.metadata.resource_version {
            Some(_) => api.replace(NAME, &params, &secret).await,
            None => api.create(&params, &secret).await,
        };
        if !written.as_ref().is_err_and(|error| client::error::has_code(error, 409)) {
            return written.map(drop).context("store the receivers");
        }
    }
    bail!("cannot store the receivers: others keep changing them")
}

/// Also removes the silences that have expired.
async fn edit_settings(client: &Client, edit: Edit<'_, String>) -> Result<()> {
    let (api, params) = (objects::config_maps(client), PostParams::default());
    for _ in 0..ATTEMPTS {
        let found = api.get_opt(NAME).await.context("read the alert settings")?;
        let mut map = found.unwrap_or_else(|| ConfigMap { metadata: objects::metadata(NAME), ..ConfigMap::default() });
        let (data, now) = (map.data.get_or_insert_default(), now());
        for (id, _) in Settings::parse(data).silences.iter().filter(|(_, silence)| silence.until <= now) {
            data.remove(&format!("{}{id}", settings::SILENCE));
        }
        edit(data)?;
        let written = match map.metadata.resource_version {
            Some(_) => api.replace(NAME, &params, &map).await,
            None => api.create(&params, &map).await,
        };
        if !written.as_ref().is_err_and(|error| client::error::has_code(error, 409)) {
            return written.map(drop).context("store the alert settings");
        }
    }
    bail!("cannot store the alert settings: others keep changing them")
}
