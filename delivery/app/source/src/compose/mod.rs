//! A Compose file as a source: when it is chosen, and its builds and objects.

mod causes;
mod checkout;
mod identity;
mod normalize;
mod pulled;
mod settings;
mod shell;
#[cfg(test)]
mod tests;
mod workdir;

use std::collections::BTreeMap;

use app_compose::{Findings, Image, Options, Project, Repository as _};
use dockerfile::Ignore;
use dockerfile::path::clean;
use json::Value;

use self::checkout::Checkout;
pub use self::identity::{ComposeProject, compose_project};
pub(crate) use self::normalize::find_program;
use self::normalize::{Environment, Normalized};
pub use self::pulled::{ReadImage, Unread};
use self::settings::Settings;
use crate::artifacts::{self, Artifact};
use crate::build::Built;
use crate::error::{Error, Result};
use crate::job::Job;
use crate::tree::{Tree, join, split};
use crate::validate::MAX_ARTIFACTS;
use crate::{Source, render};

/// In the order in which Compose looks for them.
const FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];

/// The Compose file that an App deploys.
#[derive(Debug, PartialEq, Eq)]
pub struct Choice {
    /// It is `.env` if only `COMPOSE_FILE` there names the files.
    file: String,
    /// Whether `spec.path` names the file itself. As with `--file`, no override file is read then.
    is_named: bool,
}

impl Choice {
    fn directory(&self) -> &str {
        split(&self.file).0
    }
}

fn is_yaml(path: &str) -> bool {
    path.ends_with(".yaml") || path.ends_with(".yml")
}

/// The Compose file to deploy. Manifests and `spec.artifacts` win over one that the spec does not name.
pub fn choose(job: &Job, tree: &Tree) -> Result<Option<Choice>> {
    let (spec, checkout) = (&job.input.spec, Checkout::of(job, tree));
    let given = spec.path.as_deref().unwrap_or(".");
    let exists = |path: &String| tree.entries.contains_key(path) || checkout.workdir.has_file(path);
    let path = if checkout.workdir.has_file(given) { clean(given) } else { tree.resolve(given)? };
    if exists(&path) {
        if !is_yaml(&path) {
            return Err(Error::revision(format!("{path} is no directory and no Compose file")));
        }
        return Ok(Some(Choice { file: path, is_named: true }));
    }
    let names_files = |dot_env: &String| {
        let text = checkout.read(dot_env).map(|file| file.bytes).unwrap_or_default();
        String::from_utf8_lossy(&text)
            .lines()
            .any(|line| line.trim_start_matches("export ").starts_with("COMPOSE_FILE="))
    };
    let file = FILES.iter().map(|name| join(&path, name)).find(exists);
    let Some(file) = file.or_else(|| Some(join(&path, ".env")).filter(names_files)) else { return Ok(None) };
    if !spec.artifacts.is_empty() || render::has_manifests(tree, &path) {
        job.note(&format!("not using {file}; to deploy it, pass --path {file}"));
        return Ok(None);
    }
    // The file may be for development. Its objects would replace the live ones, and its claims would start empty.
    if job.input.had_only_dockerfile {
        job.warn(&format!("{file} is not deployed in place of the Dockerfile; to change that, pass --path {file}"));
        return Ok(None);
    }
    Ok(Some(Choice { file, is_named: false }))
}

/// A normalized project that has passed the checks that need no built image.
pub struct Compose {
    choice: Choice,
    project: Project,
    inputs: Inputs,
    builds: Vec<app_compose::Build>,
    /// One for each of `builds`.
    pub artifacts: Vec<Artifact>,
}

/// What was read for the conversion. See [`Options`].
#[derive(Default)]
struct Inputs {
    file_variables: BTreeMap<String, String>,
    public_text: Option<String>,
    pulled: BTreeMap<String, Image>,
}

impl Compose {
    /// Fails with all that is missing or not supported, so that nothing is built in vain.
    pub async fn load(job: &Job, tree: &Tree, choice: Choice) -> Result<Self> {
        let (spec, file, checkout) = (&job.input.spec, &choice.file, Checkout::of(job, tree));
        job.note(&format!("reading {file}{}", if spec.decryption.is_some() { ", and decrypting nothing" } else { "" }));
        let mut problems = unused_flags(spec);
        let mut settings = Settings::gather(tree, &checkout.workdir, &choice)?;
        let (environment, reserved) = Environment::read(job, tree, &settings, &choice)?;
        let Normalized { output, problems: missing } =
            Box::pin(normalize::run(job, tree, &choice, &environment, &mut settings)).await?;
        let has_stand_ins = !missing.is_empty();
        problems.extend(reserved.into_iter().chain(missing));
        let parsed = output.map(|output| Project::parse(&output)).transpose();
        problems.extend(parsed.as_ref().err().cloned());
        let Ok(Some(mut project)) = parsed else { return Err(failure(job, file, &problems)) };
        job.masks.keep_readable(project.names().chain([job.input.id.name.as_str()]));
        if project.omits_create_host_path() {
            project.fill_create_host_path(Box::pin(environment.omitted_create_host_path(job)).await?);
        }

        let mut inputs = Inputs::default();
        if !settings.private.is_empty() {
            let paths: Vec<&str> = settings.private.iter().map(String::as_str).collect();
            job.note(&format!("reading {}, which Git ignores; their values are kept secret", paths.join(", ")));
            inputs.public_text = Some(settings.public_text.clone());
        }
        inputs.file_variables = environment.values(job, &project.file_variables()).await?;
        if checkout.workdir.exists() {
            let unset = Box::pin(normalize::unset_variables(job, tree, &choice, &environment, &settings)).await?;
            let mut unread = shell::problems(job, &environment, &settings, &project, &unset).await?;
            unread.extend(settings.outside.iter().map(|path| checkout.workdir.outside_problem(job, &choice, path)));
            unread.retain(|problem| !problems.contains(problem));
            problems.extend(unread);
        }
        let name = &job.input.id.name;
        let other_name = job.input.compose_project.as_ref().filter(|own| *own != name);
        if let Some(own) = other_name.filter(|_| settings.variables.contains("COMPOSE_PROJECT_NAME")) {
            job.warn(&format!("COMPOSE_PROJECT_NAME is the App's name, {name}, and not {own}"));
        }
        let mut findings = Findings::default();
        let builds = app_compose::builds(&project, &inputs.options(job, &checkout), &mut findings);
        problems.extend(findings.refusals);
        if builds.len() > MAX_ARTIFACTS {
            problems.push(format!("it builds more than {MAX_ARTIFACTS} images"));
            return Err(failure(job, file, &problems));
        }
        let (mut artifacts, mut images) = (Vec::new(), Vec::new());
        for build in &builds {
            let artifact = artifact(tree, build).unwrap_or_else(|error| {
                let advice = "to pull its `image` instead, remove `build` or pass --no-build";
                problems.push(format!("{}: {}; {advice}", build.name, error.message));
                Artifact::default()
            });
            warn_of_ignored_dot_env(job, &checkout, build);
            images.push(crate::inspect::unbuilt(job, tree, &artifact).map(|it| image(&it)).unwrap_or_default());
            artifacts.push(artifact);
        }
        let mut transient = 0;
        // A node that builds for another architecture converts nothing.
        if !matches!(job.source, Some(Source::Images(_))) {
            if !has_stand_ins {
                let found = Box::pin(pulled::read(job, app_compose::pulled(&project, &builds))).await?;
                let stops = report_unread(job, &found.unread);
                transient = stops.iter().filter(|it| it.is_transient).count();
                problems.extend(stops.into_iter().map(|it| it.message));
                inputs.pulled = found.images;
            }
            let options = Options { are_images_built: false, ..inputs.options(job, &checkout) };
            problems.extend(app_compose::convert(&project, &options, &builds, &images).findings.refusals);
        }
        match problems.len() {
            0 => Ok(Self { choice, project, inputs, builds, artifacts }),
            count if count == transient => Err(Error::environment(failure(job, file, &problems).message)),
            _ => Err(failure(job, file, &problems)),
        }
    }

    /// `built` has the image of each artifact.
    pub fn objects(&self, job: &Job, tree: &Tree, built: &[Built]) -> Result<Vec<Value>> {
        let (checkout, images) = (Checkout::of(job, tree), built.iter().map(image).collect::<Vec<_>>());
        let options = self.inputs.options(job, &checkout);
        let converted = app_compose::convert(&self.project, &options, &self.builds, &images);
        if !converted.findings.refusals.is_empty() {
            return Err(failure(job, &self.choice.file, &converted.findings.refusals));
        }
        converted.findings.notes.iter().for_each(|note| job.note(note));
        converted.findings.warnings.iter().for_each(|warning| job.warn(warning));
        converted.objects.iter().map(import).collect()
    }
}

impl Inputs {
    fn options<'a>(&'a self, job: &'a Job, repository: &'a Checkout<'a>) -> Options<'a> {
        let input = &job.input;
        Options {
            name: &input.id.name,
            project: input.compose_project.as_deref(),
            spec: &input.spec,
            secret_variables: &input.secrets.variables,
            file_variables: &self.file_variables,
            public_text: self.public_text.as_deref(),
            certificates: input.cluster.acme,
            claims: &input.claims,
            surroundings: &input.surroundings,
            nodes: &input.cluster.nodes,
            pulled: &self.pulled,
            are_images_built: true,
            repository,
        }
    }
}

/// Converts an object of `app_compose` to the type that a release has.
pub fn import(object: &serde_json::Value) -> Result<Value> {
    serde_json::from_str(&object.to_string()).map_err(|error| Error::revision(format!("convert an object: {error}")))
}

fn unused_flags(spec: &app::Spec) -> Vec<String> {
    let flags = [
        (!spec.artifacts.is_empty(), "--image"),
        (spec.values.is_some() || !spec.values_files.is_empty(), "--values"),
        // `cox deploy` names no Secret, and may have its key from the user's environment.
        (spec.decryption.as_ref().is_some_and(|it| !it.secret_ref.name.is_empty()), "--age-key-file"),
    ];
    let given = flags.into_iter().filter(|(is_set, _)| *is_set);
    given.map(|(_, flag)| format!("{flag} does not apply to a Compose file; remove it")).collect()
}

/// Warns of the images that could not be read, or returns them as the causes of a failure.
fn report_unread(job: &Job, unread: &BTreeMap<String, Unread>) -> Vec<Unread> {
    let is_preview = matches!(job.source, None | Some(Source::DirectoryPreview(_)));
    let login = if job.input.spec.pull.is_some() { "check the login" } else { "log in with --pull-secret" };
    let mut stops = Vec::new();
    for (image, Unread { message, is_transient }) in unread {
        if is_preview {
            job.warn(&format!("the VOLUME and HEALTHCHECK of {image} are not known: {message}"));
        } else {
            let advice = format!("check its name, {login}, or load it on a server with `cox image load`");
            let message = format!("cannot read the image {image}: {message}; {advice}");
            stops.push(Unread { message, is_transient: *is_transient });
        }
    }
    stops
}

/// Docker would send the file to the build, and some builds take their settings from it.
fn warn_of_ignored_dot_env(job: &Job, checkout: &Checkout<'_>, build: &app_compose::Build) {
    let path = join(&build.context, ".env");
    let rules = checkout.read(&join(&build.context, ".dockerignore")).ok();
    let is_excluded = rules.and_then(|it| Ignore::parse(&it.bytes).ok()).is_some_and(|it| it.excludes(".env"));
    if checkout.workdir.has_file(&path) && !is_excluded {
        let advice = "pass its values in `build.args` or `env_file`, and list it in .dockerignore";
        job.warn(&format!("{}: the build does not see {path}, because Git ignores it; {advice}", build.name));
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

/// A failure's message is short, so the log has every problem on a line of its own.
fn failure(job: &Job, file: &str, problems: &[String]) -> Error {
    if let [only] = problems {
        return Error::revision(format!("{file}: {only}"));
    }
    problems.iter().for_each(|problem| job.note(&format!("error: {problem}")));
    Error::revision(format!("{file} has {} problems, which the log lists: {}", problems.len(), problems.join(". ")))
}
