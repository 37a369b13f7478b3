//! Reads what generated objects need to know of an image: from the image, or from its Dockerfile if it is not built.

use std::path::{Path, PathBuf};

use app_compose::{Healthcheck, Image};
use dockerfile::ast::{Command, Stage};
use json::Value;
use views::{List, Map};

use crate::artifacts::Artifact;
use crate::build::{Built, image_stages};
use crate::error::{Error, Result};
use crate::job::Job;
use crate::tree::Tree;

const COPY_PROGRAMS: [&str; 3] = ["sh", "ls", "cp"];

views::view! {
    /// An OCI image configuration.
    struct ImageConfig<'a> {
        config: RunConfig<'a>,
    }

    struct RunConfig<'a> {
        volumes: Map<'a, &'a Value> = "Volumes",
        working_dir: Option<&'a str> = "WorkingDir",
        healthcheck: Check<'a> = "Healthcheck",
        user: Option<&'a str> = "User",
        exposed_ports: Map<'a, &'a Value> = "ExposedPorts",
    }

    /// Durations are in nanoseconds.
    struct Check<'a> {
        test: List<'a, &'a str> = "Test",
        interval: Option<i64> = "Interval",
        timeout: Option<i64> = "Timeout",
        retries: Option<i64> = "Retries",
        start_interval: Option<i64> = "StartInterval",
    }
}

/// Describes a built image, except for its name and ports. `layers` are its unpacked directories.
pub fn built(config: &Value, layers: &[PathBuf]) -> Image {
    let config = ImageConfig::of(config).config();
    let check = config.healthcheck();
    let healthcheck = Healthcheck {
        test: check.test().iter().map(str::to_owned).collect(),
        interval: check.interval().map(util::duration::format),
        timeout: check.timeout().map(util::duration::format),
        retries: check.retries().and_then(|retries| u32::try_from(retries).ok()),
        start_interval: check.start_interval().map(util::duration::format),
        disable: false,
    };
    let has = |program: &&str| layers.iter().any(|layer| has_program(layer, program));
    Image {
        volumes: normalized(config.volumes().keys()),
        working_dir: config.working_dir().filter(|path| !path.is_empty()).map(str::to_owned),
        healthcheck: Some(healthcheck),
        user: config.user().filter(|user| !user.is_empty()).map(str::to_owned),
        can_copy: COPY_PROGRAMS.iter().all(has),
        ..Image::default()
    }
}

/// Describes a pulled image, except for its name. Its ports have no order, so only a single one counts as the main one.
pub fn pulled(id: &str, config: &Value) -> Image {
    let exposed = ImageConfig::of(config).config().exposed_ports().keys();
    let ports: Vec<u16> = exposed.filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).collect();
    Image { id: id.to_owned(), ports: if ports.len() == 1 { ports } else { Vec::new() }, ..built(config, &[]) }
}

/// No link is followed, because it could lead to the node's files.
fn has_program(layer: &Path, program: &str) -> bool {
    let kind = |path: &Path| layer.join(path).symlink_metadata().ok().map(|metadata| metadata.file_type());
    ["bin", "usr/bin"].map(Path::new).iter().any(|directory| {
        directory.ancestors().all(|parent| kind(parent).is_some_and(|kind| kind.is_dir()))
            && kind(&directory.join(program)).is_some_and(|kind| kind.is_file() || kind.is_symlink())
    })
}

fn normalized<'a>(paths: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut paths: Vec<String> = paths.map(|path| dockerfile::path::absolute("/", path)).collect();
    paths.sort();
    paths.dedup();
    paths
}

/// An image as far as its Dockerfile tells, under its own name. What it inherits from a base image is missing.
pub fn unbuilt(job: &Job, tree: &Tree, artifact: &Artifact) -> Result<Built> {
    let name = &artifact.dockerfile;
    let file = dockerfile::parse(&tree.read(name)?);
    let file = file.map_err(|error| Error::revision(format!("{name}:{}: {}", error.line, error.message)))?;
    let stages = image_stages(&file, artifact.target.is_some());
    let (mut ports, mut volumes, mut config) = (Vec::new(), Vec::new(), Image { can_copy: true, ..Image::default() });
    for instruction in lineage(stages, artifact.target.as_deref()).into_iter().flat_map(|it| &it.instructions) {
        match &instruction.command {
            Command::Expose(words) => {
                ports.extend(words.iter().filter_map(|word| word.trim_end_matches("/tcp").parse::<u16>().ok()));
            }
            Command::Volume(paths) => volumes.extend(paths.iter().map(String::as_str)),
            Command::Healthcheck(check) => {
                config.healthcheck = Some(Healthcheck { test: check.test.clone(), ..Healthcheck::default() });
            }
            _ => {}
        }
    }
    config.volumes = normalized(volumes.into_iter().filter(|path| !path.contains('$')));
    let mut seen = std::collections::BTreeSet::new();
    ports.retain(|port| seen.insert(*port));
    let reference = artifact.image.clone().unwrap_or_else(|| job.input.id.name.clone());
    let bases = stages.iter().map(|stage| stage.base.clone()).collect();
    Ok(Built { artifact: artifact.clone(), id: String::new(), reference, bases, ports, config })
}

/// The stage that becomes the image, after the stages that it is based on.
fn lineage<'a>(stages: &'a [Stage], target: Option<&str>) -> Vec<&'a Stage> {
    let (mut wanted, mut chain) = (target.map(str::to_ascii_lowercase), Vec::new());
    for stage in stages.iter().rev() {
        if wanted.is_none() || wanted == stage.name {
            chain.insert(0, stage);
            wanted = Some(stage.base.to_ascii_lowercase());
        }
    }
    chain
}

#[cfg(test)]
mod tests {
    use app_compose::Record;

    use super::*;

    /// Otherwise a commit that changes nothing would end a rollback after an upgrade.
    #[test]
    fn a_pulled_image_is_recorded_as_version_0_5_stored_it() {
        let stored = concat!(
            r#"{"image":{"can_copy":false,"healthcheck":{"disable":false,"interval":null,"retries":null,"#,
            r#""start_interval":null,"test":[],"timeout":null},"id":"sha256:f2","ports":[],"reference":"store:1","#,
            r#""user":null,"volumes":["/state"],"working_dir":"/"}}"#,
        );
        let config = json::json!({"config": {"Volumes": {"/state": {}}, "WorkingDir": "/"}});
        let image = Image { reference: "store:1".to_owned(), ..pulled("sha256:f2", &config) };
        let record = Record { image: Some(image), ..Record::default() };
        assert_eq!(serde_json::json!(record).to_string(), stored);
    }
}
