//! The messages of the operations on volumes. Every field is optional, because the sides may run different releases.

use anyhow::{Context as _, Result};
use json::Value;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::archive::Packed;

/// The response to `inspect`.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Inspected {
    pub path: String,
    pub exists: bool,
    /// This and `entries` are 0 unless the request asks to measure the volume.
    pub bytes: u64,
    pub entries: u64,
    /// The free bytes above the node's eviction threshold.
    pub free: u64,
    /// The UIDs of the Pods that have it mounted.
    pub pods: Vec<String>,
    /// Whether the node knows the parameters `instant` and `clone`.
    pub clones: bool,
    /// Whether it knows the operation `mirror`.
    pub mirrors: bool,
}

/// The response to `offer`.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Offer {
    pub ticket: String,
}

/// Follows the data of a volume.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Trailer {
    pub packed: Packed,
    /// The checksum of the volume's inventory. Data from a backup has none.
    pub inventory: Option<u64>,
    /// Set if the request asked for one instant, unless the node is too old to know that.
    pub instant: Option<volume_copy::Report>,
}

/// The response to an operation that changes a volume.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Changed {
    /// What a new copy lacks.
    pub packed: Packed,
    /// Where the replaced data is, if it was moved aside.
    pub aside: Option<String>,
    /// Why a `pull` could not connect to the source. Nothing has changed in that case.
    pub unreachable: Option<String>,
}

/// Follows the data of a `mirror`, in the order of its volumes.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Trailers {
    pub volumes: Vec<Trailer>,
}

/// The response to `mirror` and `promote`. One without volumes comes first, when a `mirror` has little left to copy.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Mirrored {
    pub volumes: Vec<Changed>,
    /// As in [`Changed`].
    pub unreachable: Option<String>,
}

/// Decodes a message, and ignores unknown fields.
pub fn parse<T: DeserializeOwned>(message: Value) -> Result<T> {
    json::from_value(message).context("decode a message of the transfer")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use json::json;

    use super::*;

    #[test]
    fn fields_may_be_absent_null_or_unknown() {
        assert_eq!(parse::<Trailer>(json!({"crc32": 1})).unwrap().inventory, None);
        let sent = json!(Trailer { inventory: Some(u64::MAX), ..Trailer::default() }).to_string();
        assert_eq!(parse::<Trailer>(sent.parse().unwrap()).unwrap().inventory, Some(u64::MAX));
        let changed: Changed = parse(json!({"unreachable": "timeout", "aside": null})).unwrap();
        assert_eq!((changed.unreachable.as_deref(), changed.aside), (Some("timeout"), None));
    }
}
