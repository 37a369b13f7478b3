//! Reads and pushes a promoted image, in place of building it.

use app_source::node::{Artifact, Built, Error, Job, Result, Reused};
use distribution::app_image;
use dockerfile::ast::Stage;

use crate::{Content, Host, describe, push};

/// The controller has shared the image under its new name, and has asked this node to fetch it.
pub async fn read(job: &Job, node: &dyn Host, artifact: &Artifact, stages: &[Stage], reused: &Reused) -> Result<Built> {
    let Reused { image: app::Image { name, reference, .. }, ids } = reused;
    let failed = |error: anyhow::Error| Error::environment(format!("read the image {name}: {error:#}"));
    let (_, store) = node.builder().map_err(failed)?;
    let mut stored = None;
    for id in ids {
        if stored.is_none() && store.find(id).map_err(|error| failed(error.into()))?.is_some() {
            stored = Some(id);
        }
    }
    let Some(id) = stored else {
        return Err(Error::environment(format!(
            "the leading server has no copy of the image {name}, or the image lacks that server's architecture"
        )));
    };
    // The name keeps this copy once the source has released its own.
    node.name(&store, reference, id).map_err(failed)?;
    job.note(&format!("not building {}: using the image {id}", artifact.dockerfile));
    let (built, variant) = describe(&store, artifact, stages, reference.clone(), id.clone())?;
    if ids.len() > 1 && job.input.spec.push.is_some() {
        job.warn(&format!("the image {name} is pushed only for {}; a promotion pushes no index", variant.architecture));
    }
    push(job, node, &store, &app_image::with_ids(reference, &[id.as_str()]), Content::Image(id)).await?;
    Ok(built)
}
