//! Records which pulled images a container last started with, so that it can restart while their registry is
//! unreachable.
//!
//! The records are synced files in the Pod's directory. So they belong to the Pod's UID, survive a power cut, and do
//! not depend on where a tag points now.

use std::path::{Path, PathBuf};
use std::{fs, io};

use k8s_openapi::api::core::v1::{Container, Pod};
use kubelet_runtime::cri::Image;
use kubelet_runtime::files;
use serde::{Deserialize, Serialize};

use crate::agent::Agent;
use crate::{labels, spec};

const FILE_PREFIX: &str = "image.";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The reference in the Pod's spec.
    image: String,
    /// `None` if the registry has refused the image since the container started.
    id: Option<String>,
}

/// A container's use of an image, as its root file system or as a volume.
#[derive(Clone, Copy)]
pub(super) struct ImageUse<'a> {
    pub agent: &'a Agent,
    pub pod: &'a Pod,
    pub container: &'a Container,
    pub volume: Option<&'a str>,
    /// The reference in the Pod's spec.
    pub requested: &'a str,
}

impl<'a> ImageUse<'a> {
    /// The container that events are about. Empty for a volume, whose events are about the Pod.
    pub fn event_subject(self) -> &'a str {
        if self.volume.is_some() { "" } else { &self.container.name }
    }

    /// Unique within the Pod, because the names of containers and volumes have no dots.
    pub fn key(self) -> String {
        let name = &self.container.name;
        self.volume.map_or_else(|| name.clone(), |volume| format!("{name}.{volume}"))
    }

    fn path(self) -> PathBuf {
        self.agent.config.pod_dir(spec::uid(self.pod)).join(format!("{FILE_PREFIX}{}.json", self.key()))
    }

    /// The image that the container last started with, if the reference is unchanged and the node still has it.
    /// After an error there is no fallback for this attempt.
    pub async fn last_image(self) -> Option<Image> {
        let path = self.path();
        let id = match task::spawn_blocking(move || read(&path)).await.ok()?.ok()? {
            Some(record) => record.id.filter(|_| record.image == self.requested)?,
            None => self.image_of_last_container()?,
        };
        self.agent.runtime.image_status(&id).await.ok()?
    }

    /// A container has no record if it needed no pull, or if an earlier release started it.
    fn image_of_last_container(self) -> Option<String> {
        let snapshot = self.agent.pods.get(spec::uid(self.pod)).filter(|_| self.volume.is_none())?.snapshot();
        let started = snapshot.containers.iter().filter(|it| it.name == self.container.name && it.started_at > 0);
        let last = started.max_by_key(|it| it.attempt)?;
        (!labels::changed(self.container, last) && !last.image_ref.is_empty()).then(|| last.image_ref.clone())
    }

    /// The record to save when the container starts with the image `id`.
    pub fn record(self, id: &str) -> Update {
        self.update(Some(id.to_owned()))
    }

    /// Ends the fallback until a pull succeeds, so that an outage does not undo the registry's refusal.
    pub async fn revoke(self) {
        self.update(None).save().await;
    }

    fn update(self, id: Option<String>) -> Update {
        Update { path: self.path(), record: Record { image: self.requested.to_owned(), id } }
    }
}

/// A record that is not saved yet.
#[derive(Clone, Debug)]
pub struct Update {
    path: PathBuf,
    record: Record,
}

impl Update {
    /// Writes and syncs the record if it has changed. A failure is only logged, because it must not stop the container.
    pub async fn save(&self) {
        let Self { path, record } = self.clone();
        let write = move || {
            if read(&path).is_ok_and(|saved| saved.as_ref() == Some(&record)) {
                return Ok(());
            }
            files::replace_durably(&path, &serde_json::to_vec(&record)?).inspect_err(|_| invalidate(&path, &record))?;
            path.parent().map_or(Ok(()), util::file::sync_parent)
        };
        if let Ok(Err(error)) = task::spawn_blocking(write).await {
            tracing::warn!(image = self.record.image, %error, "recording a container's image failed");
        }
    }
}

/// The IDs in the Pod's records. Garbage collection must keep these images, even if their tags have moved.
pub async fn image_ids(agent: &Agent, pod: &Pod) -> io::Result<Vec<String>> {
    let directory = agent.config.pod_dir(spec::uid(pod));
    let list = move || -> io::Result<Vec<String>> {
        let mut ids = Vec::new();
        for entry in util::fs::list(directory)?.iter().filter(|it| it.name.to_string_lossy().starts_with(FILE_PREFIX)) {
            ids.extend(read(&entry.path)?.and_then(|record| record.id));
        }
        Ok(ids)
    };
    task::spawn_blocking(list).await?
}

/// Discards the old record when `unsaved` could not replace it, as on a full disk.
///
/// Without a file, the last container's image is the fallback. A refusal therefore leaves an empty file, which needs no
/// free block.
fn invalidate(path: &Path, unsaved: &Record) {
    drop(if unsaved.id.is_some() { files::remove(path) } else { fs::File::create(path).and_then(|it| it.sync_all()) });
}

/// An empty or damaged file is a record that allows no fallback.
fn read(path: &Path) -> io::Result<Option<Record>> {
    Ok(util::fs::read(path)?.map(|bytes| serde_json::from_slice(&bytes).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_that_cannot_be_saved_still_ends_the_fallback() -> std::io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("image.main.json");
        let pulled = Record { image: "nginx".to_owned(), id: Some("sha256:1".to_owned()) };
        fs::write(&path, serde_json::to_vec(&pulled)?)?;
        invalidate(&path, &Record { id: None, ..pulled.clone() });
        assert!(read(&path)?.is_some_and(|record| record.id.is_none()));
        invalidate(&path, &pulled);
        assert_eq!(read(&path)?, None);
        Ok(())
    }
}
