//! What a working directory's Compose project is called, and which services it has. `cox deploy` names the App by it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use app::{Failure, Spec, Step};
use app_compose::{Repository as _, label};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::checkout::Checkout;
use super::normalize::Environment;
use super::settings::Settings;
use super::{FILES, OVERRIDES, choose, is_yaml};
use crate::error::Result;
use crate::job::Job;
use crate::parent::Silent;
use crate::tree::{Tree, join};
use crate::{Input, Secrets, Source, directory};

/// Given to Compose as the name of a project that has none.
const UNNAMED: &str = "0-unnamed";

/// A Compose project, as far as it can be read even if variables are missing.
#[derive(Clone, Debug, Default)]
pub struct ComposeProject {
    /// From `COMPOSE_PROJECT_NAME` or `name`.
    pub name: Option<String>,
    /// The `image` of each service before interpolation, by the name of its workload.
    pub services: BTreeMap<String, Option<String>>,
    /// The text of all `ports` before interpolation.
    pub ports: String,
    /// Whether it may have further services, as from `include`.
    pub is_partial: bool,
}

/// `None` if the directory deploys no Compose file. It runs Compose as the user, but only on the name and `.env`.
///
/// # Errors
/// The directory cannot be listed, Compose is not installed, or it refuses the name or `.env`.
pub async fn compose_project(
    root: &Path,
    spec: &Spec,
    secrets: &Secrets,
) -> std::result::Result<Option<ComposeProject>, Failure> {
    let path = spec.path.as_deref().unwrap_or(".");
    // After an error, the scan below finds out.
    let is_absent = |name: &&str| matches!(util::fs::exists(root.join(path).join(name)), Ok(false));
    if !is_yaml(path) && FILES.iter().chain(&[".env"]).all(is_absent) {
        return Ok(None);
    }
    let input = Input { spec: spec.clone(), secrets: secrets.clone(), ..Input::default() };
    let mut job = Job::new(input, None, Box::new(Silent), CancellationToken::new());
    job.source = Some(Source::DirectoryPreview(root.to_owned()));
    let tree = directory::scan(root).await.map_err(|error| error.at(Step::Fetch))?;
    tree.checked(Box::pin(read(&job, &tree)).await).map_err(|error| error.at(Step::Fetch))
}

async fn read(job: &Job, tree: &Tree) -> Result<Option<ComposeProject>> {
    // The run itself reports a wrong path.
    let Ok(Some(choice)) = choose(job, tree) else { return Ok(None) };
    let (checkout, directory) = (Checkout::of(job, tree), choice.directory());
    let settings = Settings::gather(tree, &checkout.workdir, &choice)?;
    let (environment, _) = Environment::read(job, tree, &settings, &choice)?;
    let sets = |name: &str| {
        let dot_env = String::from_utf8_lossy(environment.dot_env.as_deref().unwrap_or_default());
        dot_env.contains(name) || environment.variables.contains_key(name)
    };
    let mut files = vec![choice.file.clone()];
    if !choice.is_named {
        let names = BTreeSet::from_iter(Some("COMPOSE_FILE").filter(|name| sets(name)));
        match environment.values(job, &names).await?.into_values().next() {
            Some(list) => files = list.split(':').map(|file| join(directory, file)).collect(),
            None => {
                let mut overrides = OVERRIDES.iter().map(|name| join(directory, name));
                files.extend(overrides.find(|path| checkout.read(path).is_ok()));
            }
        }
    }
    let mut project = ComposeProject::default();
    for path in &files {
        project.add(&checkout.read(path).map(|file| file.bytes).unwrap_or_default());
    }
    if let Some(name) = std::env::var("COMPOSE_PROJECT_NAME").ok().filter(|name| !name.is_empty()) {
        project.name = Some(name);
    } else if project.name.is_some() || sets("COMPOSE_PROJECT_NAME") {
        let given = json!({"name": project.name.as_deref().unwrap_or(UNNAMED)});
        let evaluated = environment.evaluate(job, &given).await?;
        let name = evaluated["name"].as_str().filter(|name| !name.is_empty() && *name != UNNAMED);
        project.name = name.map(str::to_owned);
    }
    Ok(Some(project))
}

impl ComposeProject {
    /// Merges a further file. Its `name` is not interpolated.
    fn add(&mut self, bytes: &[u8]) {
        let document = api::yaml::parse(bytes).map(|document| document.value).unwrap_or_default();
        // Compose also reads YAML that has its own tags, such as `!reset`.
        let text = String::from_utf8_lossy(bytes);
        let line = text.lines().find_map(|line| line.strip_prefix("name:")?.split(" #").next());
        if let Some(name) = document["name"].as_str().or(line.map(|name| name.trim().trim_matches(['"', '\'']))) {
            self.name = Some(name.to_owned());
        }
        self.is_partial |= !document.is_object() || !document["include"].is_null();
        for (name, service) in document["services"].as_object().into_iter().flatten() {
            if service["ports"].as_array().is_some() {
                self.ports += &service["ports"].to_string();
            }
            let image = self.services.entry(label(name.as_str())).or_default();
            if let Some(given) = service["image"].as_str() {
                *image = Some(given.to_owned());
            }
        }
    }
}
