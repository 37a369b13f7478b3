//! `cox secrets rotate-key`: takes the servers through the phases of a rotation.
//!
//! The command holds no state and never sees a key. Every step can be repeated, also by two commands at once.

use anyhow::{Result, anyhow};
use control_plane::admin_client::CallError;
use control_plane::encryption::KeyStatus;
use control_plane::request::Request;
use host::progress::{note, say};
use keys::rotation::Rotation;

use super::{Report, plan, rotator};
use crate::session::Session;

/// The most names of undecryptable Secrets that are printed.
const MAX_NAMES: usize = 10;

pub async fn run(session: &Session) -> Result<()> {
    rotate(session).await?;
    say("\nThe key is rotated. Old keys stay in pki/encryption.key, so older snapshots remain readable.\nCopies of \
         that file and earlier backups lack the new key, so take a new backup with `cox backup save`.");
    Ok(())
}

/// Finishes an interrupted rotation, or else carries out a new one.
pub async fn rotate(session: &Session) -> Result<()> {
    let rotation = begin(session).await.map_err(|error| error.context("cannot rotate the key"))?;
    let undecryptable = rotator(session).finish(&rotation).await.map_err(|error| {
        // Only this hint applies here, whatever the cause's own was.
        let cause = client::error::message(&*error);
        anyhow!(
            "the rotation to key {} did not finish: {}\nhint: Secrets stay readable. The servers finish the rotation \
             once all of them are available",
            rotation.key,
            cause.lines().next().unwrap_or_default()
        )
    })?;
    warn_undecryptable(&undecryptable);
    Ok(())
}

/// Checks that every server can take part, and returns a new rotation or the one to finish.
async fn begin(session: &Session) -> Result<Rotation> {
    // Read before the keys: a recorded key was staged before, so the servers' responses show it.
    let previous: Option<Rotation> = session.call(&Request::Rotation).await?;
    let reports = rotator(session).ask_all(&Request::KeyStatus).await?;
    let servers: Vec<KeyStatus> = reports.into_iter().map(require_available).collect::<Result<_>>()?;
    if let Some(rotation) = previous.clone().filter(|rotation| plan::is_resumable(rotation, &servers)) {
        say(&format!("resuming the rotation to key {}", rotation.key));
        return Ok(rotation);
    }
    let rotation: Rotation = session.call(&Request::BeginRotation { previous }).await?;
    say(&format!("rotating to key {}", rotation.key));
    Ok(rotation)
}

fn require_available(Report { server, keys }: Report) -> Result<KeyStatus> {
    let name = server.name;
    keys.map_err(|error| match error {
        CallError::Unsupported => {
            anyhow!("server {name} runs an older version of cox\nhint: upgrade all servers first")
        }
        CallError::Unreachable(why) => anyhow!(
            "server {name} is unreachable ({why})\nhint: every server must get the key. Start it, or run `cox member \
             remove {name}` if it is gone for good"
        ),
        CallError::Failed(why) => anyhow!("server {name}: {why}"),
    })
}

fn warn_undecryptable(names: &[String]) {
    if names.is_empty() {
        return;
    }
    let shown = names[..names.len().min(MAX_NAMES)].join(", ");
    let more = if names.len() > MAX_NAMES { format!(" and {} more", names.len() - MAX_NAMES) } else { String::new() };
    note(&format!(
        "warning: these Secrets cannot be decrypted, and were left as they are: {shown}{more}\nhint: add their key to \
         pki/encryption.key and rotate again, or delete them. `cox secrets status` names the missing key"
    ));
}
