//! A Compose file as a source: when it is chosen, and its builds and objects.

mod normalize;
#[cfg(test)]
mod tests;

use std::os::unix::fs::PermissionsExt as _;

use app::spec::Defaults;
use app_compose::{Content, File, Findings, Image, Options, Project, Repository};
use json::Value;

use crate::artifacts::{self, Artifact};
use crate::build::Built;
use crate::error::{Error, Result};
use crate::job::Job;
use crate::render;
use crate::tree::{Tree, below, split};
use crate::validate::MAX_ARTIFACTS;

/// In the order in which Compose looks for them.
const FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// The Compose file that an App deploys.
#[derive(Debug, PartialEq, Eq)]
pub struct Choice {
    file: String,
    /// Whether `spec.path` names the file itself. As with `--file`, no override file is read then.
    is_named: bool,
}

/// The Compose file to deploy. Manifests and `spec.artifacts` win over one that the spec does not name.
pub fn choose(job: &Job, tree: &Tree) -> Result<Option<Choice>> {
    let spec = &job.input.spec;
    let path = tree.resolve(spec.path.as_deref().unwrap_or("."))?;
    if tree.entries.contains_key(&path) {
        if !path.ends_with(".yaml") && !path.ends_with(".yml") {
            return Err(Error::revision(format!("{path} is no directory and no Compose file")));
        }
        return Ok(Some(Choice { file: path, is_named: true }));
    }
    let Some(file) = tree.first_of(&path, &FILES) else { return Ok(None) };
    if !spec.artifacts.is_empty() || render::has_manifests(tree, &path) {
        job.note(&format!("not using {file}; to deploy it, pass --path {file}"));
        return Ok(None);
    }
    // The file may be for development. Its objects would replace the live ones, and its claims would start empty.
    if job.input.had_only_dockerfile {
        job.warn(&format!("{file} is not deployed in place of the Dockerfile; to change that, pass --path {file}"));
        return Ok(None);
    }
    if job.input.defaults < Defaults::V0_3 {
        job.warn(&format!("{file} is not deployed; {}", Defaults::HINT));
        return Ok(None);
    }
    Ok(Some(Choice { file, is_named: false }))
}

/// A normalized project that has passed the checks that need no image.
pub struct Compose {
    choice: Choice,
    project: Project,
    builds: Vec<app_compose::Build>,
    /// One for each of `builds`.
    pub artifacts: Vec<Artifact>,
}

impl Compose {
    /// Fails with all that is not supported, so that nothing is built in vain.
    pub async fn load(job: &Job, tree: &Tree, choice: Choice) -> Result<Self> {
        let (spec, file) = (&job.input.spec, &choice.file);
        for (is_set, flag) in [
            (!spec.artifacts.is_empty(), "--image"),
            (spec.values.is_some() || !spec.values_files.is_empty(), "--values"),
            // `cox deploy` names no Secret, and may have its key from the user's environment.
            (spec.decryption.as_ref().is_some_and(|it| !it.secret_ref.name.is_empty()), "--age-key-file"),
        ] {
            if is_set {
                return Err(Error::revision(format!("{flag} does not apply to the Compose file {file}; remove it")));
            }
        }
        job.note(&format!("reading {file}{}", if spec.decryption.is_some() { ", and decrypting nothing" } else { "" }));
        let output = normalize::run(job, tree, &choice).await?;
        let project = Project::parse(&output).map_err(|problem| Error::revision(format!("{file}: {problem}")))?;
        let (checkout, mut findings) = (Checkout(tree), Findings::default());
        let options = options(job, &checkout);
        let builds = app_compose::builds(&project, &options, &mut findings);
        if builds.len() > MAX_ARTIFACTS {
            return Err(Error::revision(format!("{file} builds more than {MAX_ARTIFACTS} images")));
        }
        let (mut artifacts, mut images, mut refusals) = (Vec::new(), Vec::new(), findings.refusals);
        for build in &builds {
            let artifact = artifact(tree, build).unwrap_or_else(|error| {
                refusals.push(format!("{}: {}", build.name, error.message));
                Artifact::default()
            });
            images.push(crate::inspect::unbuilt(job, tree, &artifact).map(|it| image(&it)).unwrap_or_default());
            artifacts.push(artifact);
        }
        // A host may lead to a port that only the built image shows, so hosts are checked later.
        let spec = app::Spec { host: None, hosts: Vec::new(), ..spec.clone() };
        let options = if builds.is_empty() { options } else { Options { spec: &spec, ..options } };
        refusals.extend(app_compose::convert(&project, &options, &builds, &images).findings.refusals);
        refuse(job, file, &refusals)?;
        Ok(Self { choice, project, builds, artifacts })
    }

    /// `built` has the image of each artifact.
    pub fn objects(&self, job: &Job, tree: &Tree, built: &[Built]) -> Result<Vec<Value>> {
        let (checkout, images) = (Checkout(tree), built.iter().map(image).collect::<Vec<_>>());
        let converted = app_compose::convert(&self.project, &options(job, &checkout), &self.builds, &images);
        refuse(job, &self.choice.file, &converted.findings.refusals)?;
        converted.findings.notes.iter().for_each(|note| job.note(note));
        converted.findings.warnings.iter().for_each(|warning| job.warn(warning));
        converted.objects.iter().map(import).collect()
    }
}

/// Converts an object of `app_compose` to the type that a release has.
pub fn import(object: &serde_json::Value) -> Result<Value> {
    serde_json::from_str(&object.to_string()).map_err(|error| Error::revision(format!("convert an object: {error}")))
}

fn options<'a>(job: &'a Job, repository: &'a Checkout<'a>) -> Options<'a> {
    let input = &job.input;
    let (secret_variables, certificates) = (&input.secrets.variables, input.cluster.acme);
    Options {
        name: &input.id.name,
        spec: &input.spec,
        secret_variables,
        certificates,
        claims: &input.claims,
        repository,
    }
}

fn artifact(tree: &Tree, build: &app_compose::Build) -> Result<Artifact> {
    let dockerfile = Some(build.dockerfile.as_str()).filter(|name| *name != "Dockerfile");
    Ok(Artifact {
        image: Some(build.name.clone()),
        target: build.target.clone(),
        build_args: build.args.clone(),
        secrets: build.secrets.clone(),
        ..artifacts::locate(tree, &build.context, dockerfile)?
    })
}

fn image(built: &Built) -> Image {
    Image { reference: built.reference.clone(), ports: built.ports.clone(), ..built.config.clone() }
}

/// A failure's message is short, so the log has every refusal on a line of its own.
fn refuse(job: &Job, file: &str, refusals: &[String]) -> Result<()> {
    match refusals {
        [] => Ok(()),
        [only] => Err(Error::revision(format!("{file}: {only}"))),
        all => {
            all.iter().for_each(|refusal| job.note(&format!("error: {refusal}")));
            Err(Error::revision(format!("{file} has {} problems, which the log lists: {}", all.len(), all.join(". "))))
        }
    }
}

impl Choice {
    fn directory(&self) -> &str {
        split(&self.file).0
    }
}

struct Checkout<'a>(&'a Tree);

impl Repository for Checkout<'_> {
    fn root(&self) -> &str {
        self.0.root.to_str().unwrap_or_default()
    }

    fn find(&self, path: &str) -> std::result::Result<Content, String> {
        let tree = self.0;
        let real = match tree.resolve(path) {
            Ok(real) => real,
            Err(error) if tree.has_link(path) => return Err(error.message),
            Err(_) => return Ok(Content::Missing),
        };
        if tree.entries.contains_key(&real) {
            return Ok(Content::File);
        }
        Ok(Content::Directory(tree.entries.keys().filter_map(|it| below(&real, it)).map(str::to_owned).collect()))
    }

    fn read(&self, path: &str) -> std::result::Result<File, String> {
        let bytes = self.0.read(path).map_err(|error| error.message)?;
        let is_executable = self.0.root.join(path).metadata().is_ok_and(|it| it.permissions().mode() & 0o100 != 0);
        Ok(File { bytes, is_executable })
    }
}
