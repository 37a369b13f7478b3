//! From the files of a checkout to a release: Compose, manifests, or objects generated for a lone Dockerfile.

use std::path::Path;

use app::{Release, Step};
use json::Value;

use crate::artifacts::{self, Artifact};
use crate::build::{self, Built, SharedBy};
use crate::compose::{self, Compose};
use crate::error::{Error, Result};
use crate::job::Job;
use crate::tree::Tree;
use crate::{certainty, generate, images, inspect, promoted, render, tools, variables};

/// What a checkout deploys.
pub struct Plan {
    compose: Option<Compose>,
    pub artifacts: Vec<Artifact>,
}

/// Whether images are made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Build,
    /// Nothing is tested or built. Images keep their names, and the release lists none.
    Preview,
}

impl Plan {
    pub async fn of(job: &Job, tree: &Tree) -> Result<Self> {
        let spec = &job.input.spec;
        let plan = match compose::choose(job, tree).inspect_err(|_| job.start(Step::Build))? {
            Some(choice) => {
                tools::require(job, &[tools::COMPOSE]).await.inspect_err(|_| job.start(Step::Render))?;
                let compose = Box::pin(Compose::load(job, tree, choice)).await;
                let compose = compose.inspect_err(|_| job.start(Step::Render))?;
                Self { artifacts: compose.artifacts.clone(), compose: Some(compose) }
            }
            None => {
                let artifacts = artifacts::find(spec, tree).inspect_err(|_| job.start(Step::Build))?;
                Self { compose: None, artifacts }
            }
        };
        let has_build_fields = spec.push.is_some() || !spec.build_args.is_empty() || spec.build_secrets.is_some();
        if has_build_fields && plan.artifacts.is_empty() {
            job.start(Step::Build);
            return Err(Error::revision("push, buildArgs or buildSecrets is set, but no image is built; remove it"));
        }
        Ok(plan)
    }

    /// Fails if the render, which follows the tests and the build, would lack a program.
    pub async fn require_tools(&self, job: &Job, tree: &Tree) -> Result<()> {
        let needed = if self.compose.is_some() { Vec::new() } else { render::tools(job, tree) };
        tools::require(job, &needed).await.inspect_err(|_| job.start(Step::Render))
    }

    /// Tests, builds and renders. `repository` is the name of the repository or directory.
    pub async fn release(
        &self,
        job: &Job,
        tree: &Tree,
        repository: &str,
        scratch: &Path,
        mode: Mode,
    ) -> Result<Release> {
        let mut built: Vec<Built> = match (mode, &job.input.promoted) {
            (Mode::Build, None) => build::all(job, tree, &self.artifacts, SharedBy::ThisNode).await?,
            (Mode::Build, Some(images)) => promoted::all(job, tree, &self.artifacts, images).await?,
            (Mode::Preview, _) => {
                self.artifacts.iter().map(|it| inspect::unbuilt(job, tree, it)).collect::<Result<_>>()?
            }
        };
        // Files are decrypted only now, so that no image can contain them.
        job.start(Step::Render);
        let spec = &job.input.spec;
        if job.input.cluster.is_acme_unknown && (spec.host.is_some() || !spec.hosts.is_empty()) {
            job.warn("the hosts get no certificate: to see whether ACME is on, you need `get` on the IngressClass cox");
        }
        let (objects, names) = match &self.compose {
            Some(compose) => {
                (compose.objects(job, tree, &built)?, built.iter().map(|it| it.artifact.image.clone()).collect())
            }
            None => match render::files(job, tree, scratch).await? {
                None => (without_manifests(job, tree, &built)?, vec![Some(generate::IMAGE.to_owned())]),
                Some(mut objects) => {
                    variables::refuse_with_manifests(&job.input.spec)?;
                    let own_names = [job.input.id.name.as_str(), repository];
                    certainty::check(job, tree, &mut objects, &mut built, &own_names)?;
                    let names = match mode {
                        Mode::Build => images::place(&mut objects, &built, &own_names)?,
                        Mode::Preview => images::place(&mut objects.clone(), &built, &own_names)?,
                    };
                    if mode == Mode::Build {
                        refuse_other_namespaces(&job.input.id.namespace, &objects, &built)?;
                    }
                    (objects, names)
                }
            },
        };
        let mut images = Vec::new();
        for (name, built) in names.into_iter().zip(&built).filter(|_| mode == Mode::Build) {
            match (name, built.artifact.image.as_deref()) {
                (Some(name), _) => {
                    job.note(&format!("image {name} is {}", built.reference));
                    images.push(promoted::record(job, name, built)?);
                }
                (None, image) => job.note(&format!("warning: no manifest uses {}", image.unwrap_or_default())),
            }
        }
        promoted::ensure_used(job, &images)?;
        job.note(&format!("rendered {} objects", objects.len()));
        Ok(Release { objects, images, ..Release::default() })
    }
}

/// Only Pods of the App's namespace get a built image, which would otherwise show when the rollout times out.
fn refuse_other_namespaces(own: &str, objects: &[Value], built: &[Built]) -> Result<()> {
    for object in objects.iter().map(views::Object::of) {
        let namespace = object.metadata().namespace();
        let has_pods = matches!(object.api_version(), "apps/v1" | "batch/v1") || object.kind() == "Pod";
        let is_built = || built.iter().any(|image| object.json().to_string().contains(&image.reference));
        if has_pods && !namespace.is_empty() && namespace != own && is_built() {
            return Err(Error::revision(format!(
                "{} is in the namespace {namespace}, where a built image of {own} cannot run; deploy with \
                 `--namespace {namespace}`",
                render::documents::title(object.json())
            )));
        }
    }
    Ok(())
}

fn without_manifests(job: &Job, tree: &Tree, built: &[Built]) -> Result<Vec<Value>> {
    let input = &job.input;
    let path = input.spec.path.as_deref().unwrap_or("the repository");
    let procfile = tree.first_of(input.spec.path.as_deref().unwrap_or("."), &["Procfile"]);
    Err(Error::revision(match (built, procfile) {
        _ if input.had_manifests => format!("{path} has no manifests any more; an empty render deletes nothing"),
        ([only], _) if only.artifact.can_run_alone => {
            job.note("no manifests: generating a Deployment and a Service");
            return generate::objects(job, only);
        }
        _ if input.spec.build == Some(false) => {
            format!("{path} has no manifests, kustomization, chart or Compose file, and --no-build is set")
        }
        ([], Some(procfile)) => format!(
            "found {procfile} but no Dockerfile, and buildpacks are not supported; add a Dockerfile with the `web` \
             command as its CMD and an EXPOSE line, and for further processes a compose.yaml"
        ),
        _ => format!(
            "{path} has no manifests, kustomization, chart or Dockerfile, and no Compose file that applies; name a \
             directory or a Compose file with --path"
        ),
    }))
}
