//! Finds the variables of the user's shell that `docker compose` would use and `cox deploy` does not.
//!
//! They are not taken unasked: the next release may come from another shell, or from Git.

use std::collections::BTreeSet;

use app_compose::Project;

use super::normalize::{Environment, OWN_VARIABLES};
use super::settings::Settings;
use crate::error::Result;
use crate::job::Job;

/// A problem for each such variable. One that is only in `unset`, the variables that the project lists without a
/// value, gets a warning instead: `build.args` often lists a shell's own, such as `USER` or `HTTP_PROXY`.
pub async fn problems(
    job: &Job,
    environment: &Environment,
    settings: &Settings,
    project: &Project,
    unset: &BTreeSet<String>,
) -> Result<Vec<String>> {
    let mut names: BTreeSet<&str> = settings.variables.iter().map(String::as_str).collect();
    names.extend(project.unset_variables().into_iter().chain(project.file_variables()));
    names.extend(["COMPOSE_PROFILES", "COMPOSE_FILE", "COMPOSE_ENV_FILES"]);
    let mut only_unset: BTreeSet<&str> = unset.iter().map(String::as_str).collect();
    only_unset.retain(|name| !names.contains(name) && !job.input.spec.build_args.contains_key(*name));
    names.extend(only_unset.iter().copied());
    let exported = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    names.retain(|name| {
        let is_known = OWN_VARIABLES.contains(name) || *name == "COMPOSE_PROJECT_NAME";
        !is_known && !environment.variables.contains_key(*name) && exported(name).is_some()
    });
    let of_file = environment.values(job, &names).await?;
    let problem = |name: &str| {
        let way = match name {
            "COMPOSE_FILE" => "set it in .env".to_owned(),
            "COMPOSE_ENV_FILES" => "pass its files with --secret-env-file and run without it".to_owned(),
            _ => format!("pass --secret-env {name}"),
        };
        format!("your shell sets {name}, which only Docker would use; {way}, or unset it")
    };
    names.retain(|name| exported(name).as_ref() != of_file.get(*name));
    names.intersection(&only_unset).for_each(|name| job.warn(&problem(name)));
    Ok(names.difference(&only_unset).copied().map(problem).collect())
}
