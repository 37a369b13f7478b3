//! Adds an image that the caller generates, without an archive in between.

use std::io::{self, Read};

use super::config::ImageConfig;
use super::reference::Reference;
use super::{Record, Store};

impl Store {
    /// Adds an image with one layer under the tag `name`, and returns its id.
    ///
    /// `config` is the OCI image config and `layer` is a tar stream. The stream is not read if the store already has
    /// the layer.
    ///
    /// # Errors
    /// `name` has no tag, the config does not list exactly this layer, or the layer cannot be written.
    pub fn import(&self, name: &str, config: &[u8], layer: &mut dyn Read) -> io::Result<String> {
        let invalid = |message: String| io::Error::new(io::ErrorKind::InvalidInput, message);
        let tag = Reference::parse(name).map_err(invalid)?.tagged();
        let tag = tag.ok_or_else(|| invalid(format!("image name {name} has no tag")))?;
        let parsed = ImageConfig::parse(config)?;
        let [diff_id] = parsed.diff_ids.as_slice() else {
            return Err(invalid(format!("the config of image {name} must list exactly one layer")));
        };
        let hold = self.hold()?;
        hold.reserve(&parsed.diff_ids)?;
        // The chain id of a bottom layer is its diff id.
        if !self.has_layer(diff_id)? {
            self.unpack(layer, diff_id, None, diff_id)?;
        }
        self.commit(config, Record { tags: vec![tag], layers: parsed.chain_ids(), loaded: true, ..Record::default() })
    }
}
