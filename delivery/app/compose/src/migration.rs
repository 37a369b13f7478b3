//! Checks the one release that replaces workloads which version 0.3 has converted.
//!
//! Their claims need nothing, because the conversion finds them by name. What it cannot carry over stops the run, and
//! the fix is a change of the Compose file.

use std::collections::{BTreeMap, BTreeSet};

use semantics::compose::NODE_MOUNTS;
use serde_json::Value;

use crate::binds::Source;
use crate::builds::Build;
use crate::context::{Findings, Options, below};
use crate::model::{Mount, Project, Service};
use crate::names::label;
use crate::network::is_internal;
use crate::storage::claim_of;

/// Version 0.3 left out a built service's volume at such a path.
const DEPENDENCY_DIRECTORIES: [&str; 3] = ["node_modules", ".venv", "site-packages"];

/// One service, before and after the release.
struct Change<'a> {
    name: &'a str,
    service: &'a Service,
    options: &'a Options<'a>,
    is_built: bool,
    is_job: bool,
    /// See [`app::ComposeWorkload::unmigrated_mounts`].
    old_mounts: &'a BTreeMap<String, Option<String>>,
    /// The spec of the new Pod.
    pod: &'a Value,
}

/// `objects` are those of the new release.
pub(crate) fn check(
    project: &Project,
    options: &Options<'_>,
    builds: &[Build],
    objects: &[Value],
    findings: &mut Findings,
) {
    for (name, service) in &project.services {
        let workload = label(name);
        let live = options.surroundings.workloads.iter().find(|live| live.name == workload);
        let Some(old_mounts) = live.and_then(|live| live.unmigrated_mounts.as_ref()) else { continue };
        let mut named = objects.iter().filter(|object| object["metadata"]["name"] == workload);
        let Some(object) = named.find(|object| object["spec"]["template"].is_object()) else { continue };
        let (pod, is_job) = (&object["spec"]["template"]["spec"], object["kind"] == "Job");
        let is_built = builds.iter().any(|build| build.services.contains(name));
        let change = Change { name, service, options, is_built, is_job, old_mounts, pod };
        change.check_mounts(findings);
        change.check_nodes(findings);
        if !service.ports.is_empty() && (service.is_on_host_network() || is_internal(project, service)) {
            let problem = "as under Docker, `ports` no longer works on the host's or an internal network";
            findings.refuse(name, format!("{problem}; remove `ports`, or give the service an ordinary network"));
        }
        findings.warn(
            "the project",
            "from this release on, its networks separate the services, other namespaces reach only published ports, \
             and those respond only on the Pod's node",
        );
    }
}

impl Change<'_> {
    fn check_mounts(&self, findings: &mut Findings) {
        for mount in items(&self.pod["containers"][0]["volumeMounts"]) {
            let volume = items(&self.pod["volumes"]).find(|volume| volume["name"] == mount["name"]);
            let path = mount["mountPath"].as_str().filter(|path| !path.starts_with(NODE_MOUNTS));
            if let Some(problem) = path.and_then(|path| self.problem(path, volume.and_then(claim_of))) {
                findings.refuse(self.name, problem);
            }
        }
    }

    /// Why the new Pod must not have a mount at `path`, which is one of `claim` or of something else.
    fn problem(&self, path: &str, claim: Option<&str>) -> Option<String> {
        let is_here = |other: &str| below(other, path) == Some(".");
        if let Some((_, old)) = self.old_mounts.iter().find(|(old, _)| is_here(old)) {
            let old = old.as_deref().filter(|old| Some(*old) != claim)?;
            return Some(format!(
                "its data at {path} is in the claim {old}, which would no longer be mounted there; restore the \
                 mount's source, also in the settings that Git ignores, and change it after this release"
            ));
        }
        match self.service.volumes.iter().find(|mount| is_here(&mount.target)) {
            Some(mount) => self.was_left_out(mount).then(|| {
                format!(
                    "it runs without the mount at {path}, which would now hide the image's files; remove the mount, \
                     and add it again after this release if you want it"
                )
            }),
            None => {
                let is_new = claim.is_some_and(|claim| !self.options.has_claim(claim));
                let is_in_mount = self.old_mounts.keys().any(|old| below(old, path).is_some());
                // A built image's `VOLUME` had a claim, and a Job that has ended has no files to save.
                (is_new && !is_in_mount && !self.is_built && !self.is_job).then(|| {
                    format!(
                        "its files in the VOLUME {path} are in no claim, and this release would delete them; save \
                         what you need with `cox cp POD:{path} DIR`, add `volumes: [{path}]`, and copy it back after \
                         the release"
                    )
                })
            }
        }
    }

    /// Whether a mount that the live Pod lacks is of a kind that version 0.3 took for a developer's.
    fn was_left_out(&self, mount: &Mount) -> bool {
        let last = mount.target.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
        self.is_built
            && match mount.kind.as_str() {
                "bind" => Source::of(self.options, mount).is_in_repository,
                "volume" => mount.source.as_deref().is_none_or(str::is_empty) || DEPENDENCY_DIRECTORIES.contains(&last),
                _ => false,
            }
    }

    /// Services that now share a claim must run on one node. The old Pod would stop, and the new one stay pending.
    fn check_nodes(&self, findings: &mut Findings) {
        let nodes = &self.options.surroundings.claim_nodes;
        let claims = items(&self.pod["volumes"]).filter_map(claim_of);
        let placed: BTreeMap<&String, &String> = claims.filter_map(|claim| nodes.get_key_value(claim)).collect();
        if placed.values().collect::<BTreeSet<_>>().len() > 1 {
            let places: Vec<String> = placed.iter().map(|(claim, node)| format!("{claim} is on {node}")).collect();
            let problem = format!("services that share files must run on one node, but {}", places.join(" and "));
            let advice = "add `:ro` to the mounts of committed files, or join the claims with `cox volume move`";
            findings.refuse("the project", format!("{problem}; {advice}"));
        }
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
