//! Describes images as `docker image inspect` and `docker image history` do.

use std::io;

use serde_json::{Value, json};

use super::catalog::not_found;
use super::document::History;
use super::{Reference, Store};

impl Store {
    /// The steps that made an image, newest first, each with the size of its layer.
    pub fn history(&self, id: &str) -> io::Result<Vec<(History, u64)>> {
        let document = self.document(id)?;
        let mut sizes = document.chain_ids().into_iter().map(|chain_id| self.layer_size(&chain_id));
        let mut steps = Vec::new();
        for step in document.history {
            let size = if step.empty_layer { None } else { sizes.next() };
            steps.push((step, size.unwrap_or(0)));
        }
        // History is optional, so there may be layers that no entry describes.
        steps.extend(sizes.map(|size| (History { created: document.created.clone(), ..History::default() }, size)));
        steps.reverse();
        Ok(steps)
    }

    /// An image in the format of Docker's `ImageInspect`. `image` is anything that [`Store::resolve`] accepts.
    pub fn inspect(&self, image: &str) -> io::Result<Value> {
        let (id, record) = self.resolve(image)?.ok_or_else(|| not_found(image))?;
        let document = self.document(&id)?;
        let familiar = |names: &[String]| {
            let references = names.iter().filter_map(|name| Reference::parse(name).ok());
            let mut names: Vec<String> = references.map(|reference| reference.familiar()).collect();
            names.sort();
            names
        };
        let last_comment = document.history.last().map(|step| &step.comment).filter(|_| document.comment.is_empty());
        let mut description = json!({
            "Id": id,
            "RepoTags": familiar(&record.tags),
            "RepoDigests": familiar(&record.digests),
            "Comment": last_comment.unwrap_or(&document.comment),
            "Author": document.author,
            "Config": document.config,
            "Architecture": document.architecture,
            "Os": document.os,
            "Size": record.size,
            "RootFS": { "Type": document.rootfs.kind, "Layers": document.rootfs.diff_ids },
        });
        if let Some(created) = document.created {
            description["Created"] = created.into();
        }
        if !document.variant.is_empty() {
            description["Variant"] = document.variant.into();
        }
        Ok(description)
    }
}
