//! Stops a run in which it is unclear which Dockerfile builds which of the manifests' images.

use json::Value;

use crate::artifacts::DOCKERFILES;
use crate::build::Built;
use crate::error::{Error, Result, some_of};
use crate::images::{self, Candidate};
use crate::job::Job;
use crate::tree::{Tree, split};

/// Dockerfiles below these, or below a hidden directory, are not for deployed images.
const OTHER_DIRECTORIES: [&str; 9] =
    ["doc", "docs", "e2e", "examples", "node_modules", "test", "testdata", "tests", "vendor"];
/// A failure's message has room for about this many.
const MAX_FLAGS: usize = 6;

/// Fails with the flags that would settle it, unless the live release does. Then it gives the built image its name.
pub fn check(job: &Job, tree: &Tree, objects: &mut [Value], built: &mut [Built], own_names: &[&str]) -> Result<()> {
    let spec = &job.input.spec;
    if spec.build == Some(false) || built.iter().any(|image| image.artifact.image.is_some()) {
        return Ok(());
    }
    let candidates = images::candidates(objects, built.first(), own_names);
    let dockerfiles = dockerfiles(tree);
    let Some(question) = question(&dockerfiles, &candidates, built.first()) else { return Ok(()) };
    match (built, &job.input.surroundings.built_images[..]) {
        // With several Dockerfiles, the live image may be another one's.
        ([only], [live]) if dockerfiles.len() <= 1 && candidates.iter().any(|it| it.name == *live) => {
            only.artifact.image = Some(live.clone());
            Ok(())
        }
        _ => Err(Error::revision(question)),
    }
}

fn dockerfiles(tree: &Tree) -> Vec<&str> {
    let is_other = |name: &str| name.starts_with('.') || OTHER_DIRECTORIES.contains(&name);
    let paths = tree.entries.keys().map(String::as_str);
    paths.filter(|path| DOCKERFILES.contains(&split(path).1) && !path.split('/').any(is_other)).collect()
}

/// `built` is the image of the one Dockerfile that was found without a name.
fn question(dockerfiles: &[&str], candidates: &[Candidate], built: Option<&Built>) -> Option<String> {
    let names: Vec<&str> = candidates.iter().map(|candidate| candidate.name.as_str()).collect();
    let own = built.map(|built| built.artifact.dockerfile.as_str());
    let others = dockerfiles.iter().copied().filter(|path| Some(*path) != own);
    let mut flags: Vec<String> = others.clone().filter_map(|path| Some(flag(namesake(path, &names)?, path))).collect();
    let problem = match own {
        None if dockerfiles.is_empty() || names.is_empty() => return None,
        None => {
            if flags.is_empty() {
                flags.extend(others.map(|path| flag("NAME", path)));
            }
            format!("none of {} is built", some_of(dockerfiles))
        }
        Some(own) => {
            let is_plain = |only: &Candidate| !only.name.contains('/');
            let certain = candidates.iter().find(|it| it.is_own).or_else(|| candidates.iter().find(|it| it.is_local));
            let certain = certain.or(candidates.first().filter(|only| names.len() == 1 && is_plain(only)));
            // Without a candidate, placing the image fails with its own message.
            if flags.is_empty() && (certain.is_some() || names.is_empty()) {
                return None;
            }
            let guess = certain.or(candidates.first().filter(|_| names.len() == 1));
            flags.insert(0, flag(guess.map_or("NAME", |candidate| &candidate.name), own));
            match certain {
                Some(_) => format!("only {own} is built"),
                None => format!("cannot tell which image {own} builds"),
            }
        }
    };
    flags.truncate(MAX_FLAGS);
    Some(format!(
        "{problem}; pass `{}`, or --no-build to pull all images. The manifests use {}",
        flags.join(" "),
        some_of(&names)
    ))
}

/// The one image whose name ends in the name of a Dockerfile's directory.
fn namesake<'a>(dockerfile: &str, names: &[&'a str]) -> Option<&'a str> {
    let directory = split(split(dockerfile).0).1.to_ascii_lowercase();
    let has_it =
        |name: &&&str| name.strip_suffix(&directory).is_some_and(|it| it.is_empty() || it.ends_with(['/', '-', '_']));
    match names.iter().filter(has_it).collect::<Vec<_>>()[..] {
        [only] => Some(only),
        _ => None,
    }
}

fn flag(name: &str, dockerfile: &str) -> String {
    format!("--image {name}={}", split(dockerfile).0)
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;
    use crate::artifacts::Artifact;

    #[test]
    fn the_live_release_settles_which_image_the_only_dockerfile_builds() {
        for (live, other_file, expected) in [
            ("team/backend", "README", Some("team/backend")),
            ("team/removed", "README", None),
            ("team/backend", "tools/Dockerfile", None),
        ] {
            let (_directory, tree) = crate::tree::fixture(&[("Dockerfile", ""), (other_file, "")]);
            let mut job = Job::for_test(app::Spec::default());
            job.input.surroundings.built_images = vec![live.to_owned()];
            let containers = json!([{"image": "team/backend:1.4.2"}, {"image": "getmeili/meilisearch"}]);
            let mut objects = [json!({"kind": "Pod", "spec": {"containers": containers}})];
            let artifact = Artifact { dockerfile: "Dockerfile".into(), ..Artifact::default() };
            let mut built = [Built { artifact, ..Built::default() }];
            let result = check(&job, &tree, &mut objects, &mut built, &["shop"]);
            assert_eq!((result.is_ok(), built[0].artifact.image.as_deref()), (expected.is_some(), expected), "{live}");
        }
    }

    #[test]
    fn a_guess_that_could_be_wrong_is_a_question() {
        for (images, files, expected) in [
            ("team/backend:1.4.2 getmeili/meilisearch:latest", "Dockerfile", Some("`--image NAME=.`")),
            ("team/backend:1.4.2 postgres", "Dockerfile", Some("`--image team/backend=.`")),
            ("team/shop:1 getmeili/meilisearch", "Dockerfile tools/Dockerfile", None),
            ("web postgres", "Dockerfile", None),
            ("team/shop team/api", "Dockerfile api/Dockerfile", Some("`--image team/shop=. --image team/api=api`")),
            (
                "a/app_vote a/app_result redis",
                "result/Dockerfile vote/Dockerfile seed/Dockerfile",
                Some("`--image a/app_result=result --image a/app_vote=vote`, or --no-build"),
            ),
            ("a/b", "src/Dockerfile", Some("`--image NAME=src`")),
            ("nginx", "src/Dockerfile", None),
            ("a/b", "", None),
        ] {
            let containers: Value = images.split(' ').map(|image| json!({"image": image})).collect();
            let mut objects = [json!({"kind": "Pod", "spec": {"containers": containers}})];
            let files: Vec<&str> = files.split_whitespace().collect();
            let artifact = Artifact { dockerfile: "Dockerfile".into(), ..Artifact::default() };
            let built = files.contains(&"Dockerfile").then(|| Built { artifact, ..Built::default() });
            let asked = question(&files, &images::candidates(&mut objects, built.as_ref(), &["shop"]), built.as_ref());
            assert_eq!(asked.is_some(), expected.is_some(), "{images}: {asked:?}");
            assert!(asked.iter().all(|text| text.contains(expected.unwrap_or_default())), "{asked:?}");
        }
    }
}
