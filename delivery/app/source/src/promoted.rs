//! Uses the images of a promotion in place of a checkout's builds, and records what other images were built from.

use std::collections::BTreeMap;

use app::Image;
use app::promotion::Recipe;
use dockerfile::path::clean;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::artifacts::Artifact;
use crate::build::{Built, image_stages};
use crate::error::{Error, Result, some_of};
use crate::generate;
use crate::job::Job;
use crate::tree::Tree;
use crate::validate::name_of;

/// Stands in for the name of an optional image that the promotion lacks. The run fails if a manifest gets it.
const ABSENT: &str = "(not promoted)";

/// The images that a run must use. It builds none.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Promoted {
    /// The release that has them, for messages, such as `the release of staging/shop`.
    pub origin: String,
    pub images: Vec<Reused>,
}

/// An image that is already shared under one of the App's names.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Reused {
    pub image: Image,
    /// One for each architecture, this node's first.
    pub ids: Vec<String>,
}

/// Has an image for each artifact, as a build would.
pub async fn all(job: &Job, tree: &Tree, artifacts: &[Artifact], promoted: &Promoted) -> Result<Vec<Built>> {
    let (spec, origin) = (&job.input.spec, &promoted.origin);
    if spec.promote_only && spec.build_secrets.is_some() {
        job.warn("the build secrets are not used, because nothing is built; remove them with --unset build-secret");
    }
    // All are matched before any is pushed.
    let mut matches = Vec::new();
    for artifact in artifacts {
        let wanted = recipe(artifact, &spec.build_args);
        let found = find(promoted, artifact.image.as_deref(), &wanted);
        match found {
            Some(reused) => compare_args(origin, &reused.image, &wanted)?.iter().for_each(|text| job.warn(text)),
            None if artifact.is_optional => {}
            None => return Err(missing(promoted, &wanted)),
        }
        matches.push(found);
    }
    let mut all = Vec::new();
    for (artifact, found) in artifacts.iter().zip(matches) {
        let Some(reused) = found else {
            all.push(Built { artifact: artifact.clone(), reference: ABSENT.to_owned(), ..Built::default() });
            continue;
        };
        let (name, node) = (&artifact.dockerfile, job.node.as_deref());
        let node = node.ok_or_else(|| Error::environment("only a node can use a promoted image"))?;
        let file = dockerfile::parse(&tree.read(name)?);
        let file = file.map_err(|error| Error::revision(format!("{name}:{}: {}", error.line, error.message)))?;
        all.push(node.reuse(job, artifact, image_stages(&file, artifact.target.is_some()), reused).await?);
    }
    Ok(all)
}

/// A release's record of `built`, which its manifests call `name`.
pub fn record(job: &Job, name: String, built: &Built) -> Result<Image> {
    let (id, own) = (built.id.clone(), recipe(&built.artifact, &job.input.spec.build_args));
    let Some(promoted) = &job.input.promoted else {
        return Ok(Image { name, reference: built.reference.clone(), id, recipe: Some(own), promoted_from: None });
    };
    let reused = promoted.images.iter().find(|reused| reused.image.reference == built.reference);
    Ok(Image { name, id, ..reused.ok_or_else(|| missing(promoted, &own))?.image.clone() })
}

/// Fails if the release uses none of the promoted images, because it would run others under the same revision.
pub fn ensure_used(job: &Job, used: &[Image]) -> Result<()> {
    let Some(Promoted { origin, images }) = &job.input.promoted else { return Ok(()) };
    let is_unused = |image: &&Image| used.iter().all(|other| other.reference != image.reference);
    let unused: Vec<&str> = images.iter().map(|it| &it.image).filter(is_unused).map(|it| it.name.as_str()).collect();
    if unused.is_empty() {
        return Ok(());
    }
    if used.is_empty() {
        return Err(Error::revision(format!(
            "this App uses none of the images of {origin} ({}); give both Apps the same --image and --no-build flags",
            some_of(&unused)
        )));
    }
    job.warn(&format!("this App does not use these images of {origin}: {}", some_of(&unused)));
    Ok(())
}

fn recipe(artifact: &Artifact, own_args: &BTreeMap<String, String>) -> Recipe {
    // Two bytes show a difference, and are too few to confirm a guess of a strong secret.
    let checksum = |value: &str| Sha256::digest(value).iter().take(2).map(|byte| format!("{byte:02x}")).collect();
    let args = artifact.build_args.iter().chain(own_args);
    Recipe {
        dockerfile: clean(&artifact.dockerfile),
        context: clean(&artifact.context),
        target: artifact.target.clone().unwrap_or_default(),
        args: args.map(|(name, value)| (name.clone(), checksum(value))).collect(),
    }
}

/// The image that was built from `wanted`. The name decides among several, and for an image without a recipe.
fn find<'a>(promoted: &'a Promoted, name: Option<&str>, wanted: &Recipe) -> Option<&'a Reused> {
    let has_name = |image: &Image| name.is_some_and(|name| name_of(name) == name_of(&image.name));
    let fits = |reused: &&Reused| match &reused.image.recipe {
        Some(it) => (&it.dockerfile, &it.context, &it.target) == (&wanted.dockerfile, &wanted.context, &wanted.target),
        None => name.is_none() || has_name(&reused.image) || reused.image.name == generate::IMAGE,
    };
    let fitting: Vec<&Reused> = promoted.images.iter().filter(fits).collect();
    let only = fitting.first().filter(|_| fitting.len() == 1);
    fitting.iter().find(|reused| has_name(&reused.image)).or(only).copied()
}

/// Fails if the App asks for a build argument that the image lacks. Returns a warning about those that only it has.
fn compare_args(origin: &str, image: &Image, wanted: &Recipe) -> Result<Option<String>> {
    let (name, wanted) = (&image.name, &wanted.args);
    let Some(actual) = image.recipe.as_ref().map(|recipe| &recipe.args) else {
        let unknown = format!("{origin} does not record whether its image {name} has this App's build arguments");
        return Ok((!wanted.is_empty()).then_some(unknown));
    };
    let different = wanted.iter().filter(|(arg, value)| actual.get(*arg) != Some(*value));
    let different: Vec<&str> = different.map(|(arg, _)| arg.as_str()).collect();
    if !different.is_empty() {
        return Err(Error::revision(format!(
            "the image {name} in {origin} was built with another value for {}, and is not built again; give both \
             Apps the same build arguments, and pass what differs as a variable",
            some_of(&different)
        )));
    }
    let extra: Vec<&str> = actual.keys().filter(|arg| !wanted.contains_key(*arg)).map(String::as_str).collect();
    let warning = || format!("the image {name} keeps the build arguments of {origin}: {}", some_of(&extra));
    Ok((!extra.is_empty()).then(warning))
}

fn missing(promoted: &Promoted, wanted: &Recipe) -> Error {
    let describe = |recipe: &Recipe| {
        let stage = if recipe.target.is_empty() { String::new() } else { format!(" (stage {})", recipe.target) };
        let context = if recipe.context == "." { String::new() } else { format!(" (context {})", recipe.context) };
        format!("{}{stage}{context}", recipe.dockerfile)
    };
    let images = promoted.images.iter().map(|reused| &reused.image);
    let images: Vec<String> = images.map(|it| it.recipe.as_ref().map_or_else(|| it.name.clone(), describe)).collect();
    let images: Vec<&str> = images.iter().map(String::as_str).collect();
    let others = if images.is_empty() { String::new() } else { format!(", only of {}", some_of(&images)) };
    Error::revision(format!(
        "{} has no image of {}{others}, and nothing is built; let both Apps build the same images, or pass --no-build \
         to both",
        promoted.origin,
        describe(wanted)
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// From `DOCKERFILE[:STAGE]`, and arguments such as `A=1 B=2`.
    fn made(file: &str, args: &str) -> Recipe {
        let (dockerfile, target) = file.split_once(':').map_or((file, None), |(file, stage)| (file, Some(stage)));
        let (dockerfile, target) = (dockerfile.to_owned(), target.map(str::to_owned));
        let args = args.split_whitespace().filter_map(|arg| arg.split_once('='));
        let args = args.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        recipe(&Artifact { dockerfile, context: ".".into(), target, ..Artifact::default() }, &args)
    }

    /// From words such as `web=Dockerfile`. A name alone has no recipe.
    fn promoted(images: &str) -> Promoted {
        let reused = |word: &str| {
            let (name, recipe) = word.split_once('=').map_or((word, None), |(name, file)| (name, Some(made(file, ""))));
            Reused { image: Image { name: name.into(), recipe, ..Image::default() }, ids: Vec::new() }
        };
        Promoted { origin: "staging".into(), images: images.split_whitespace().map(reused).collect() }
    }

    #[test]
    fn an_artifact_gets_only_the_image_of_its_own_dockerfile_and_stage() {
        for (images, name, file, expected) in [
            ("shop=Dockerfile", None, "./Dockerfile", Some("shop")),
            ("shop=Dockerfile", Some("team/web"), "Dockerfile", Some("shop")),
            ("shop=Dockerfile", None, "api/Dockerfile", None),
            ("web=Dockerfile:dev", Some("web"), "Dockerfile:prod", None),
            ("web=Dockerfile api=api/Dockerfile", Some("web"), "api/Dockerfile", Some("api")),
            ("web=Dockerfile worker=Dockerfile", Some("worker"), "Dockerfile", Some("worker")),
            ("web=Dockerfile worker=Dockerfile", None, "Dockerfile", None),
            ("web api", Some("docker.io/library/api"), "Dockerfile", Some("api")),
            ("web", Some("api"), "Dockerfile", None),
            ("web", None, "Dockerfile", Some("web")),
            ("", None, "Dockerfile", None),
        ] {
            let promoted = promoted(images);
            let found = find(&promoted, name, &made(file, "")).map(|reused| reused.image.name.as_str());
            assert_eq!(found, expected, "{name:?} of {file} among {images}");
        }
        let message = missing(&promoted("web=Dockerfile:dev"), &made("Dockerfile:prod", "")).message;
        assert!(message.contains("no image of Dockerfile (stage prod), only of Dockerfile (stage dev)"), "{message}");
    }

    #[test]
    fn build_arguments_must_not_contradict_the_image() {
        for (actual, wanted, expected) in [
            (Some("A=1"), "A=1", Ok("")),
            (Some("A=1 B=2"), "A=1", Ok("keeps the build arguments of staging: B")),
            (Some("A=1 B=hunter2"), "A=1 B=3", Err("another value for B,")),
            (Some(""), "A=1", Err("another value for A,")),
            (None, "", Ok("")),
            (None, "A=1", Ok("does not record")),
        ] {
            let image = Image { recipe: actual.map(|args| made("Dockerfile", args)), ..Image::default() };
            assert!(!format!("{image:?}").contains("hunter2"));
            match (compare_args("staging", &image, &made("Dockerfile", wanted)), expected) {
                (Ok(warning), Ok("")) => assert_eq!(warning, None),
                (Ok(warning), Ok(text)) => assert!(warning.unwrap().contains(text), "{text}"),
                (Err(error), Err(text)) => assert!(error.message.contains(text), "{}", error.message),
                (result, _) => unreachable!("{actual:?} for {wanted}: {result:?}"),
            }
        }
    }

    #[test]
    fn a_release_must_use_a_promoted_image_and_no_other() {
        let mut job = Job::for_test(app::Spec::default());
        job.input.promoted = Some(promoted("web=Dockerfile"));
        assert!(ensure_used(&job, &[]).unwrap_err().message.contains("uses none of the images of staging (web)"));
        let absent = Built { reference: ABSENT.into(), ..Built::default() };
        assert!(record(&job, "tool".into(), &absent).unwrap_err().message.contains("has no image of"));
    }
}
