//! The routes for deleted volumes and other unused data. Their names have two segments, for which an older kubelet
//! responds with 404 and does nothing.
//!
//! | Below `/localVolumes/` | Effect |
//! |---|---|
//! | `DELETE keep/NAME?seconds&record` | Turns a volume into a deleted one |
//! | `PUT deleted/NAME` | Puts a deleted volume back, and returns whether the volume exists |
//! | `DELETE deleted/NAME` | Erases a deleted volume |
//! | `GET` or `PUT unused/list` | Returns the inventory. The provisioner lacks `get`, which also allows exec |
//! | `GET unused/size?path` | Measures an entry of the inventory |

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use extension::{Error, Query};
use http::Method;
use kubelet::Config;
use kubelet::local_storage::{Request, remove_tree};
use serde_json::{Value, json};
use volume_api::Record;

use crate::{blocking, deleted, directories, enforced, inventory};

pub(crate) async fn serve(config: &Config, Request { method, name, query }: &Request) -> Result<Value, Error> {
    let (storage, (group, name)) = (config.storage_dir.clone(), name.split_once('/').unwrap_or_default());
    let volume = || directories::checked(name).map(str::to_owned).map_err(Error::bad_request);
    let done = match (method, group, name) {
        (&Method::DELETE, "keep", _) => keep(storage, record(volume()?, query)?).await.map(|()| json!({})),
        (&Method::PUT, "deleted", _) => restore(storage, volume()?).await.map(|exists| json!({"exists": exists})),
        (&Method::DELETE, "deleted", _) => {
            let volume = volume()?;
            let erase = move || deleted::erase(&storage, &volume).map_err(|error| format!("erase {volume}: {error}"));
            blocking(erase).await.map(|()| json!({}))
        }
        (&Method::GET | &Method::PUT, "unused", "list") => {
            blocking(move || inventory::read(&storage).map_err(|error| error.to_string())).await.map(|it| json!(it))
        }
        (&Method::GET, "unused", "size") => {
            let path = query.text("path").to_owned();
            blocking(move || inventory::size(&storage, &path)).await.map(|bytes| json!({"bytes": bytes}))
        }
        _ => return Err(Error::not_found("404 page not found".to_owned())),
    };
    done.map_err(Error::internal)
}

fn record(volume: String, query: &Query) -> Result<Record, Error> {
    let record: Record = serde_json::from_str(query.text("record"))
        .map_err(|error| Error::bad_request(format!("invalid record: {error}")))?;
    let seconds = query.parsed("seconds")?.ok_or_else(|| Error::bad_request("seconds is required".to_owned()))?;
    let now = deleted::reclaim::now();
    Ok(Record { volume, deleted: Some(now), expires: Some(now.saturating_add_unsigned(seconds)), ..record })
}

async fn keep(storage: PathBuf, record: Record) -> Result<(), String> {
    let path = storage.join(&record.volume);
    let keep = move |path: &Path| {
        remove_tree(&volume_image::scratch_path(path))?;
        let mut is_repeated = false;
        loop {
            let Err(error) = deleted::keep(&storage, &record) else { return Ok(()) };
            match error.kind() {
                // Nothing is erased for an error that does not last.
                ErrorKind::StorageFull | ErrorKind::ResourceBusy if !is_repeated => is_repeated = true,
                ErrorKind::StorageFull if deleted::free_space(&storage, 1) > 0 => {}
                // The disk needs the room. Or the volume is a mount point, whose disk keeps the files.
                ErrorKind::StorageFull | ErrorKind::ResourceBusy => return directories::remove_now(path),
                _ => return Err(format!("keep the deleted volume {}: {error}", record.volume)),
            }
        }
    };
    enforced::exclusively(path, keep).await
}

/// Puts a deleted volume back if its place is empty, and returns whether the volume exists.
pub(crate) async fn restore(storage: PathBuf, volume: String) -> Result<bool, String> {
    let path = storage.join(&volume);
    let restore = move |_: &Path| {
        deleted::restore(&storage, &volume).map_err(|error| format!("restore the deleted volume {volume}: {error}"))
    };
    enforced::exclusively(path, restore).await
}
