//! Repeats a run's builds for the cluster's other architectures, and gives the builds of each image one name.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use app::{Failure, Log as _, Release, Revision, Step};
use app_source::{Index, Input, Prepared, Source, Variant, remote};
use client::EventType;
use tokio_util::sync::CancellationToken;

use crate::architectures::{self, Build, Target};
use crate::object::App;
use crate::progress::Progress;
use crate::shared::{Shared, describe, environment};

/// A node enforces the timeout of the settings. This much later, it counts as lost.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(120);

/// The part of a run between the render and the rollout.
pub struct OtherBuilds<'a> {
    pub shared: &'a Shared,
    pub app: &'a App,
    pub progress: &'a Progress,
    pub cancel: &'a CancellationToken,
    pub input: &'a Input,
    /// Acts as the App's account.
    pub reader: &'a kube::Client,
    pub revision: &'a Revision,
}

impl OtherBuilds<'_> {
    /// Returns the release with images for every architecture whose build succeeds. Each other one gets a warning, and
    /// the scheduler keeps the Pods off its nodes. Nothing is stored, so a new leader repeats it, from the caches.
    pub async fn add_to(self, prepared: Prepared) -> Result<Release, Failure> {
        let Prepared { mut release, variants, .. } = prepared;
        if release.images.is_empty() {
            return Ok(release);
        }
        let indexes = self.cancel.run_until_cancelled(self.build_all(&mut release, &variants)).await;
        let indexes = indexes.unwrap_or_else(|| Err(anyhow!("canceled")));
        let indexes = indexes.map_err(|error| environment(Step::Build, &error))?;
        if self.input.spec.push.is_some() && !indexes.is_empty() {
            app_source::prepare(self.input, &Source::Indexes(indexes), self.reader, self.progress, self.cancel).await?;
        }
        Ok(release)
    }

    async fn build_all(&self, release: &mut Release, own: &[Variant]) -> Result<Vec<Index>> {
        let Self { shared, app, progress, .. } = self;
        let nodes = shared.objects.list("/api/v1/nodes").await.context("list the nodes")?;
        let mut targets = architectures::targets(&nodes, kubelet_runtime::images::architecture());
        let guards = &self.input.guards;
        if guards.egress.is_some() || guards.terms(&self.input.settings).is_some() {
            targets.iter_mut().for_each(|target| target.require(&nodes, remote::GUARDS_FEATURE));
        }
        let here = |variant: &Variant| vec![Build { node: shared.config.node.clone(), variant: variant.clone() }];
        let mut images: Vec<Vec<Build>> = own.iter().map(here).collect();
        for target in targets {
            match self.build(&target, own).await {
                Ok(built) => images.iter_mut().zip(built).for_each(|(builds, build)| builds.extend(build)),
                Err(error) => {
                    let (architecture, why) = (target.architecture, describe(&error));
                    let message = format!("no images for {architecture}, so no Pod with one runs there: {why}");
                    progress.note(&format!("warning: {message}"));
                    shared.event(app, EventType::Warning, "ArchitectureSkipped", &message);
                }
            }
        }
        let mut indexes = Vec::new();
        for (own, builds) in own.iter().zip(&images) {
            let Some(index) = architectures::index(builds) else { continue };
            for build in builds {
                self.share(&index.reference, build).await?;
            }
            app_source::rename_image(release, &own.reference, &index.reference).context("rename an image")?;
            progress.note(&format!("the image for all architectures is {}", index.reference));
            indexes.push(index);
        }
        Ok(indexes)
    }

    /// Has an entry for each of the leader's images. It is `None` if the Dockerfile fixes the platform.
    async fn build(&self, target: &Target, own: &[Variant]) -> Result<Vec<Option<Build>>> {
        let node = target.node.as_deref().map_err(|why| anyhow!("{why}"))?;
        self.progress.step(Step::Build);
        self.progress.note(&format!("building for {} on node {node}", target.architecture));
        let limit = Duration::from_secs(self.input.settings.timeout_seconds).saturating_add(TIMEOUT_MARGIN);
        let built = tokio::time::timeout(limit, self.build_on(node, target.architecture, own)).await;
        built.unwrap_or_else(|_| Err(anyhow!("timed out"))).with_context(|| format!("node {node}"))
    }

    async fn build_on(&self, node: &str, architecture: &str, own: &[Variant]) -> Result<Vec<Option<Build>>> {
        let mut remote = remote::Build::start(&self.shared.client, node, self.input, self.revision).await?;
        let mut built = Vec::new();
        while let Some(variant) = remote.next(self.progress).await? {
            let own = own.get(built.len()).context("it built more images than the leader")?;
            // A node chooses neither the name of its image, nor what other architectures run.
            if variant.architecture != architecture || own.architecture == architecture {
                built.push(None);
                continue;
            }
            let reference = distribution::app_image::with_ids(&own.reference, &[variant.id.as_str()]);
            let build = Build { node: node.to_owned(), variant: Variant { reference, ..variant } };
            // This keeps the image while the next ones are built.
            self.share(&build.variant.reference, &build).await?;
            built.push(Some(build));
        }
        ensure!(built.len() == own.len(), "it built fewer images than the leader");
        Ok(built)
    }

    async fn share(&self, tag: &str, build: &Build) -> Result<()> {
        let spec = sharing::Spec {
            tag: tag.to_owned(),
            image_id: build.variant.id.clone(),
            architecture: build.variant.architecture.clone(),
            node: build.node.clone(),
            size: build.variant.size,
            ..sharing::Spec::default()
        };
        sharing::share_app_image(&self.shared.client, spec).await
    }
}
