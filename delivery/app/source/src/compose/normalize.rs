//! Has the real Compose merge, interpolate and validate a project, without a network or an engine.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use app_compose::Project;
use sandbox_spec::{Command, Output};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::Choice;
use super::causes::{self, Advice, Stderr};
use super::settings::Settings;
use super::workdir::Workdir;
use crate::error::{Error, Result};
use crate::job::Job;
use crate::masks::Masks;
use crate::programs::{self, Net, add_secret, set_env};
use crate::state::private_temporary;
use crate::tools::{self, Machine};
use crate::tree::{Tree, join, split};
use crate::{SecretData, variables};

const PROGRAM: &str = tools::COMPOSE.program;
/// Where the Docker CLI looks for its plugins, besides the user's directory.
const PLUGIN_DIRECTORIES: [&str; 4] = [
    "/usr/local/lib/docker/cli-plugins",
    "/usr/local/libexec/docker/cli-plugins",
    "/usr/lib/docker/cli-plugins",
    "/usr/libexec/docker/cli-plugins",
];
/// What `~` stands for. It is part of claims' names, so it is the same on every machine.
pub const HOME: &str = "/home/compose";
/// The program has these itself, and they would win over the App's.
pub const OWN_VARIABLES: [&str; 5] = ["HOME", "LC_ALL", "PATH", "PWD", "TMPDIR"];
/// Of Compose's own variables, those that an App may set.
const COMPOSE_VARIABLES: [&str; 2] = ["COMPOSE_PROFILES", "COMPOSE_PROJECT_NAME"];
/// Each run after the first has one more missing file or variable supplied.
const MAX_RUNS: usize = 20;

/// What Compose interpolates with.
#[derive(Clone, Default)]
pub struct Environment {
    /// The App's.
    pub variables: SecretData,
    pub dot_env: Option<Vec<u8>>,
}

impl Environment {
    /// Also returns a problem for each variable that an App may not set.
    pub fn read(job: &Job, tree: &Tree, settings: &Settings, choice: &Choice) -> Result<(Self, Vec<String>)> {
        let is_reserved = |name: &String| {
            OWN_VARIABLES.contains(&name.as_str())
                || name.starts_with("COMPOSE_") && !COMPOSE_VARIABLES.contains(&name.as_str())
        };
        let (reserved, variables): (SecretData, SecretData) =
            variables::all(&job.input)?.into_iter().partition(|(name, _)| is_reserved(name));
        let problem = |name: &String| format!("the variable {name} would change how Compose runs; remove it");
        let path = join(choice.directory(), ".env");
        let committed = tree.entries.contains_key(&path).then(|| tree.read(&path)).transpose()?;
        let dot_env = committed.or_else(|| settings.ignored.get(&path).cloned());
        Ok((Self { variables, dot_env }, reserved.keys().map(problem).collect()))
    }

    /// The command without its subcommand, and a directory that must outlive it.
    fn command(&self, job: &Job) -> Result<(Command, TempDir)> {
        let (program, temporary) = (find_program(job)?, private_temporary()?);
        let mut command = if job.node.is_some() {
            let mut command = programs::command(&program, &[]);
            set_env(&mut command, "HOME", HOME);
            command
        } else {
            // The user's own shell must not change the result.
            programs::command("env", &["-i", &format!("HOME={HOME}"), &program])
        };
        // The variables are in a file and not in the environment, where they could steer the program or its loader.
        let mut files = vec![("variables", env_file(&self.variables))];
        if let Some(content) = &self.dot_env {
            files.push((".env", without(&String::from_utf8_lossy(content), &self.variables)));
        }
        for (name, content) in files {
            let path = if job.node.is_some() {
                add_secret(&mut command, name, content.into_bytes())
            } else {
                let path = temporary.path().join(name);
                fs::write(&path, content).map_err(Error::io("write", &path))?;
                path.to_string_lossy().into_owned()
            };
            command.args.extend(["--env-file".to_owned(), path]);
        }
        Ok((command, temporary))
    }

    /// Has Compose normalize a project that names no file.
    pub async fn evaluate(&self, job: &Job, project: &Value) -> Result<Value> {
        let (mut command, _temporary) = self.command(job)?;
        command.args.extend(["--file", "-", "config", "--format", "json"].map(str::to_owned));
        command.stdin = project.to_string().into_bytes();
        let output = programs::run(job, command, Net::Off).await?;
        // Compose doubles each `$`.
        serde_json::from_str(&String::from_utf8_lossy(&output.stdout).replace("$$", "$")).map_err(|_| {
            let error = Masks::of_settings(self.dot_env.as_deref()).hide(&Stderr::parse(&output.stderr, "-").error);
            Error::revision(format!("Compose cannot read the variables: {error}"))
        })
    }

    /// The value of `create_host_path` that this Compose leaves out of its output. Its version does not tell, because
    /// some builds report none.
    pub async fn omitted_create_host_path(&self, job: &Job) -> Result<bool> {
        // The short syntax means `true`.
        let project = json!({"name": "a", "services": {"a": {"image": "a", "volumes": ["/a:/a"]}}});
        let project = self.evaluate(job, &project).await?;
        Ok(project["services"]["a"]["volumes"][0]["bind"]["create_host_path"].is_null())
    }

    /// The values that these variables have for Compose.
    pub async fn values(&self, job: &Job, names: &BTreeSet<&str>) -> Result<BTreeMap<String, String>> {
        let names: Vec<&str> = names.iter().copied().filter(|name| !name.contains(['$', '='])).collect();
        if names.is_empty() || self.dot_env.is_none() {
            return Ok(BTreeMap::new());
        }
        let project = json!({"name": "a", "services": {"a": {"image": "a", "environment": names}}});
        let project = self.evaluate(job, &project).await?;
        let entries = project["services"]["a"]["environment"].as_object().into_iter().flatten();
        Ok(entries.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned()))).collect())
    }
}

/// The result of [`run`].
pub struct Normalized {
    /// The project as JSON. With problems, it is only good for finding further ones.
    pub output: Option<Vec<u8>>,
    pub problems: Vec<String>,
}

/// Runs Compose until it succeeds, with a stand-in for each thing that is missing, so that all are reported at once.
/// `settings` gains the ignored files that Compose asks for.
pub async fn run(
    job: &Job,
    tree: &Tree,
    choice: &Choice,
    environment: &Environment,
    settings: &mut Settings,
) -> Result<Normalized> {
    let (workdir, dot_env) = (Workdir::of(job, tree), join(choice.directory(), ".env"));
    let advice = Advice { has_workdir: workdir.exists() };
    let (mut environment, mut files) = (environment.clone(), settings.ignored.clone());
    let (mut problems, mut required) = (Vec::new(), BTreeSet::<String>::new());
    let (mut project, mut flags) = (None, Vec::<&str>::new());
    for _ in 0..MAX_RUNS {
        let output = run_once(job, tree, choice, &environment, &files, &flags).await?;
        let stderr = Stderr::parse(&output.stderr, &tree.root.to_string_lossy());
        let masks = Masks::of_settings(settings.private_contents());
        let is_first_failure = problems.is_empty() && required.is_empty();
        if output.code == 0 {
            for warning in stderr.warnings.iter().filter(|_| is_first_failure) {
                job.warn(&format!("Compose: {}", masks.hide(warning)));
            }
            project = Some(output.stdout);
            break;
        }
        let missing = stderr.missing_file.clone().filter(|path| !files.contains_key(path) && !tree.has_link(path));
        let has_no_values = environment.dot_env.is_none() && environment.variables.is_empty();
        let lacks_values =
            !stderr.unset.is_empty() || !stderr.required.is_empty() || missing.as_ref() == Some(&dot_env);
        let template = causes::template(tree, &dot_env).filter(|_| has_no_values && lacks_values);
        if let Some(path) = missing.clone().filter(|path| workdir.has_file(path)) {
            let bytes = workdir.read(&path).map_err(Error::revision)?.bytes;
            files.insert(path.clone(), bytes.clone());
            settings.private.insert(path.clone());
            settings.ignored.insert(path, bytes);
        } else if let Some(template) = template {
            problems.push(advice.env_file(&dot_env, true, Some(&template)));
            environment.dot_env = Some(tree.read(&template)?);
        } else if !stderr.required.is_subset(&required) {
            for name in stderr.required {
                environment.variables.insert(name.clone(), causes::stand_in(&name).into());
                required.insert(name);
            }
        } else if let Some(path) = missing.filter(|_| stderr.lacks_env_file()) {
            problems.push(advice.env_file(&path, path == dot_env, causes::template(tree, &path).as_deref()));
            files.insert(path, Vec::new());
        } else if let Some(path) = stderr.outside_file.as_ref().filter(|_| flags.is_empty()) {
            problems.push(workdir.outside_problem(job, choice, path));
            if !stderr.lacks_env_file() {
                break;
            }
            // No stand-in can be put there.
            flags.push("--no-env-resolution");
        } else {
            // A stand-in may be the cause, or a flag that an older Compose lacks.
            if required.is_empty() && flags.is_empty() {
                let masked = Stderr { error: masks.hide(&stderr.error), ..stderr };
                problems.push(advice.failure(&masked));
            }
            break;
        }
    }
    problems.extend((!required.is_empty()).then(|| format!("there is {}", advice.variables(&required))));
    if project.is_none() && problems.is_empty() {
        problems.push(format!("it needs more than {MAX_RUNS} ignored files that it does not name literally"));
    }
    Ok(Normalized { output: project, problems })
}

/// The variables that the project lists without a value, and that may have none. The normalized project lacks those of
/// `build.args`, and with Compose 2.26 also those of `environment`.
pub async fn unset_variables(
    job: &Job,
    tree: &Tree,
    choice: &Choice,
    environment: &Environment,
    settings: &Settings,
) -> Result<BTreeSet<String>> {
    let output = run_once(job, tree, choice, environment, &settings.ignored, &["--no-normalize"]).await?;
    // `run` has reported why it fails.
    let Ok(project) = Project::parse(&output.stdout) else { return Ok(BTreeSet::new()) };
    Ok(project.unset_variables().into_iter().map(str::to_owned).collect())
}

/// Compose sees `files` in addition to the checkout's. `flags` are for its subcommand.
async fn run_once(
    job: &Job,
    tree: &Tree,
    choice: &Choice,
    environment: &Environment,
    files: &BTreeMap<String, Vec<u8>>,
    flags: &[&str],
) -> Result<Output> {
    let (mut command, _temporary) = environment.command(job)?;
    let mut args: Vec<&str> = vec!["--project-name", &job.input.id.name];
    let named = format!("./{}", split(&choice.file).1);
    if choice.is_named {
        args.extend(["--file", &named]);
    }
    command.args.extend(args.into_iter().chain(["config", "--format", "json"]).map(str::to_owned));
    command.args.extend(flags.iter().copied().map(str::to_owned));
    let mut files = files.clone();
    // The App's variables are part of `.env` also where a service has `env_file: .env`. The later entry wins.
    if environment.dot_env.is_some() || !environment.variables.is_empty() {
        let (own, variables) = (environment.dot_env.as_deref().unwrap_or_default(), env_file(&environment.variables));
        files.insert(join(choice.directory(), ".env"), [own, b"\n", variables.as_bytes()].concat());
    }
    let mut changes = Changes::default();
    for (path, content) in files {
        command.replaced.push((changes.prepare(job, tree, &path)?, content));
    }
    command.read.push(tree.root.clone());
    command.directory = Some(tree.root.join(choice.directory()));
    let output = programs::run(job, command, Net::Off).await;
    changes.undo()?;
    output
}

/// What was done to the checkout for one run. It must be undone before a build sees the checkout.
#[derive(Default)]
struct Changes {
    /// Parents first.
    created: Vec<PathBuf>,
    /// Committed files with their content. Without a sandbox, the file itself is replaced.
    overwritten: Vec<(PathBuf, Vec<u8>)>,
}

impl Changes {
    /// Makes sure that a file exists which a command can replace, and returns its absolute path.
    fn prepare(&mut self, job: &Job, tree: &Tree, path: &str) -> Result<PathBuf> {
        if tree.entries.contains_key(path) {
            let real = tree.root.join(tree.resolve(path)?);
            if job.node.is_none() {
                self.overwritten.push((real.clone(), tree.read(path)?));
            }
            return Ok(real);
        }
        if tree.has_link(path) || path.split('/').any(|part| matches!(part, "" | "..")) {
            return Err(Error::revision(format!("{path} leads out of the repository")));
        }
        let real = tree.root.join(path);
        let missing: Vec<&Path> =
            real.ancestors().skip(1).take_while(|parent| tree.metadata(parent).is_none()).collect();
        for directory in missing.into_iter().rev() {
            fs::create_dir(directory).map_err(Error::io("create", directory))?;
            self.created.push(directory.to_owned());
        }
        fs::File::create_new(&real).map_err(Error::io("create", &real))?;
        self.created.push(real.clone());
        Ok(real)
    }

    fn undo(self) -> Result<()> {
        for path in self.created.iter().rev() {
            let removed = if util::fs::is_dir(path)? { fs::remove_dir(path) } else { fs::remove_file(path) };
            removed.map_err(Error::io("remove", path))?;
        }
        for (path, content) in &self.overwritten {
            fs::write(path, content).map_err(Error::io("write", path))?;
        }
        Ok(())
    }
}

/// The path of Compose.
pub fn find_program(job: &Job) -> Result<String> {
    #[cfg(test)]
    if let Some(program) = job.compose_program {
        return Ok(sandbox_spec::find(program)
            .ok_or_else(|| tools::missing(program, Machine::Workstation))?
            .display()
            .to_string());
    }
    let own = job.node.is_none().then(|| distribution::keyring::docker_directory().join("cli-plugins"));
    let directories = own.into_iter().chain(PLUGIN_DIRECTORIES.iter().map(PathBuf::from));
    // A `docker-compose` in the PATH may be version 1, which prints no JSON.
    let mut candidates = directories.map(|directory| directory.join(PROGRAM)).chain([Path::new(PROGRAM).to_owned()]);
    let found = candidates.find_map(|candidate| sandbox_spec::find(candidate.to_str()?));
    Ok(found.ok_or_else(|| tools::missing(PROGRAM, Machine::of(job)))?.to_string_lossy().into_owned())
}

/// Renames the entries of `.env` that the App sets. The App's then win, as a shell's do, also where other entries use
/// them. Removing the line would leave the rest of a value that has several lines.
fn without(dot_env: &str, all: &SecretData) -> String {
    let rename = |line: &str| {
        let entry = line.trim_start_matches('\u{feff}').trim_start().trim_start_matches("export ").trim_start();
        let is_set = entry.split_once(['=', ':']).is_some_and(|(name, _)| all.contains_key(name.trim_end()));
        if is_set { format!("REPLACED_{entry}") } else { line.to_owned() }
    };
    dot_env.split_inclusive('\n').map(rename).collect()
}

/// The App's variables in the syntax of `.env`.
fn env_file(all: &SecretData) -> String {
    let mut text = String::new();
    for (name, value) in all {
        // Such a value can still be the content of a secret.
        let Ok(value) = std::str::from_utf8(value) else { continue };
        let mut quoted = value.to_owned();
        for (from, to) in [("\\", "\\\\"), ("\"", "\\\""), ("$", "$$"), ("\n", "\\n"), ("\r", "\\r")] {
            quoted = quoted.replace(from, to);
        }
        text.push_str(&format!("{name}=\"{quoted}\"\n"));
    }
    text
}
