//! Makes the images of a promotion the App's own, and brings them to this server for the render.

use anyhow::{Context as _, Result};
use app::promotion::Promotion;
use app::{Failure, Fault, Image, Step};
use app_rollout::Stored;
use app_source::node::Reused;
use app_source::{Promoted, remote};
use distribution::app_image;
use kubelet_runtime::images::architecture;
use util::sort::Sort;

use crate::object::App;
use crate::progress::Progress;
use crate::shared::{Shared, describe, environment};
use crate::{architectures, promotion, words};

/// The part of a run that takes the place of its builds.
pub struct Reuse<'a> {
    pub shared: &'a Shared,
    pub app: &'a App,
    pub progress: &'a Progress,
}

fn outage(error: anyhow::Error) -> Failure {
    environment(Step::Fetch, &error)
}

fn refusal(message: String) -> Failure {
    Failure::new(Step::Fetch, Fault::Revision, message)
}

/// Whether `variants` are the builds for all architectures that `reference` names.
fn is_complete(reference: &str, variants: &[sharing::Spec]) -> bool {
    let tag = reference.rsplit(':').next().unwrap_or_default();
    variants.len() >= tag.split('-').count()
}

impl Reuse<'_> {
    /// Shares the promotion's images under the App's names. Only `spec.promotion` may be passed, because admission has
    /// checked that its author may use them. Once it has succeeded, it no longer needs the source.
    pub async fn promote(&self, promotion: &Promotion) -> Result<Promoted, Failure> {
        let source = promotion.source();
        self.progress.note(&format!("promoting {} from {source}", words::short(&promotion.revision)));
        let mut images = Vec::new();
        for theirs in &promotion.images {
            let foreign =
                || refusal(format!("spec.promotion names {}, which is no image of {source}", theirs.reference));
            let own = promotion::renamed(&self.app.id, promotion, theirs).ok_or_else(foreign)?;
            if !is_complete(&own.reference, &self.variants(&own.reference).await?) {
                self.share(promotion, theirs, &own).await?;
            }
            images.push(self.fetch(own).await?);
        }
        Ok(Promoted { origin: format!("the release of {source}"), images })
    }

    /// Uses the images of one of the App's releases again.
    pub async fn keep(&self, stored: &Stored) -> Result<Promoted, Failure> {
        self.progress.set_origin(promotion::origin(stored));
        let mut images = Vec::new();
        for image in &stored.images {
            // The namespace's users can write the stored releases, and `push` would publish another one's image.
            if app_image::owner(&image.reference).is_none_or(|owner| owner.namespace != self.app.id.namespace) {
                return Err(refusal(format!("the stored release names {}, which is not this App's", image.reference)));
            }
            images.push(self.fetch(image.clone()).await?);
        }
        let origin =
            promotion::origin(stored).map_or("the live release".to_owned(), |id| format!("the release of {id}"));
        Ok(Promoted { origin, images })
    }

    async fn variants(&self, reference: &str) -> Result<Vec<sharing::Spec>, Failure> {
        let specs = app_retention::variants(&self.shared.objects, reference).await.map_err(outage)?;
        let parsed = specs.iter().map(|spec| json::from_str(&spec.to_string()).context("read a SharedImage"));
        parsed.collect::<Result<_>>().map_err(outage)
    }

    async fn share(&self, promotion: &Promotion, theirs: &Image, own: &Image) -> Result<(), Failure> {
        let (shared, variants) = (self.shared, self.variants(&theirs.reference).await?);
        if !is_complete(&theirs.reference, &variants) {
            let (source, name) = (promotion.source(), &theirs.name);
            return Err(refusal(format!(
                "{source} no longer has its image {name}; promote a release that it still has"
            )));
        }
        if promotion.namespace != self.app.id.namespace {
            let nodes = shared.objects.list("/api/v1/nodes").await.context("list the nodes").map_err(outage)?;
            if let Some(node) = architectures::lacking(&nodes, remote::PROMOTION_FEATURE) {
                let why = format!("node {node} runs an older version of cox, which refuses another namespace's images");
                return Err(Failure::new(Step::Fetch, Fault::Environment, why));
            }
        }
        for variant in variants {
            let spec = sharing::Spec { tag: own.reference.clone(), pull_first: false, ..variant };
            sharing::share_promoted_image(&shared.client, spec).await.map_err(outage)?;
        }
        Ok(())
    }

    /// A lost image is a fault of the environment, because the node that has it may return.
    async fn fetch(&self, image: Image) -> Result<Reused, Failure> {
        let Self { shared, progress, .. } = self;
        if !app_retention::is_available(&shared.client, &image).await.map_err(outage)? {
            let message = format!(
                "no node has the image {}, and a new build would be another image; start the node that had it, or \
                 promote a release again",
                image.name
            );
            return Err(Failure::new(Step::Fetch, Fault::Environment, message));
        }
        let mut variants = self.variants(&image.reference).await?;
        variants.order_by_key(|variant| variant.architecture != architecture());
        if let Some(own) = variants.first().filter(|variant| variant.architecture == architecture())
            && let Err(error) = app_retention::copy(&shared.objects, &own.name(), &shared.config.node).await
        {
            // A server with an external runtime cannot fetch, but may have built the image.
            progress.note(&describe(&error));
        }
        Ok(Reused { image, ids: variants.into_iter().map(|variant| variant.image_id).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_complete_only_with_every_architecture() {
        let variants = [sharing::Spec::default(), sharing::Spec::default()];
        for (tag, count, expected) in [("1", 0, false), ("1", 1, true), ("1-2", 1, false), ("1-2", 2, true)] {
            assert_eq!(is_complete(&format!("apps.coxswain.internal/a-b/c/d:{tag}"), &variants[..count]), expected);
        }
    }
}
