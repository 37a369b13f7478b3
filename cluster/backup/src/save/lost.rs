//! Data that the cluster still lists but no node has: whether a backup needs it, and how to stop listing it.

use std::collections::BTreeSet;

use anyhow::Result;
use json::Value;
use node::transfer::{Spec, whole_tag};
use views::VolumePhase;
use views::apps::v1::Deployment;
use views::batch::v1::CronJob;
use views::core::v1::{PersistentVolume, Pod};

use super::live::Live;

/// The Pods, and the workloads that may have none at the moment.
const WORKLOADS: [&str; 5] = [
    "/api/v1/pods",
    "/apis/apps/v1/daemonsets",
    "/apis/apps/v1/deployments",
    "/apis/apps/v1/statefulsets",
    "/apis/batch/v1/cronjobs",
];

/// The whole tags of the images that unfinished Pods and Pod templates name.
pub fn tags_in_use(live: &Live) -> Result<BTreeSet<String>> {
    let mut tags = BTreeSet::new();
    let mut visit = |object: &Value| {
        if Pod::of(object).is_finished() {
            return;
        }
        // Each kind has one of these, and the others are empty.
        let specs = [
            Pod::of(object).spec(),
            Deployment::of(object).spec().template().spec(),
            CronJob::of(object).spec().job_template().spec().template().spec(),
        ];
        let containers = specs.into_iter().flat_map(|it| it.containers().iter().chain(it.init_containers().iter()));
        tags.extend(containers.filter_map(|container| whole_tag(container.image())));
    };
    WORKLOADS.iter().try_for_each(|path| live.for_each(path, &mut visit))?;
    Ok(tags)
}

/// Describes a shared image that no node has.
pub fn image(spec: &Spec) -> String {
    format!(
        "image {} from {}: no node has it; build or load it again, or forget it with `kubectl delete sharedimage {}`",
        spec.tag,
        spec.node,
        spec.name()
    )
}

/// What to do about a volume whose node or directory is missing.
pub fn volume_hint(volume: PersistentVolume<'_>) -> String {
    if volume.status().phase() != Some(VolumePhase::Bound) {
        return format!("if its data is lost, `kubectl delete pv {}` gives it up", volume.metadata().name());
    }
    let (namespace, claim) = (volume.spec().claim_ref().namespace(), volume.spec().claim_ref().name());
    format!(
        "if its data is lost, run `cox volume restore {claim} BACKUP -n {namespace}`, or `cox volume abandon {claim} \
         -n {namespace}` for an empty volume"
    )
}
