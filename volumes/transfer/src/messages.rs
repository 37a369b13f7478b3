//! The messages of the operations on volumes. Every field is optional, because the sides may run different releases.

use anyhow::{Context as _, Result};
use json::Value;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
pub use volume_api::operation::Inspected;
use volume_api::transfer::Note;

use crate::archive::Packed;

/// The response to `offer`.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Offer {
    pub ticket: String,
}

/// Follows the data of a volume.
#[derive(Clone, Default, Deserialize, Serialize)]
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

impl Changed {
    /// What the copy on `node` lacks, and where the data is that it has replaced.
    pub fn notes(&self, node: &str) -> impl Iterator<Item = Note> + use<> {
        let aside = self
            .aside
            .as_ref()
            .map(|path| format!("the replaced data is in {path} on {node}; delete it when the app works"));
        self.packed.warnings().into_iter().map(Note::Warning).chain(aside.map(Note::Info))
    }
}

/// Follows the last changes of a transfer's mirror.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Trailers {
    /// The transfer's ID.
    pub id: String,
    /// In the order of the set's volumes.
    pub volumes: Vec<Trailer>,
}

/// The response to `promote`.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Promoted {
    pub volumes: Vec<Changed>,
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
