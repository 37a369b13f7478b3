//! Pure: puts the built images in place of their names in the rendered objects.

use std::collections::BTreeMap;

use json::{Map, Value};

use crate::build::Built;
use crate::error::{Error, Result, some_of};
use crate::validate::name_of;

const CONTAINER_LISTS: [&str; 3] = ["containers", "initContainers", "ephemeralContainers"];
/// Kinds in which a field `image` is the user's data.
const DATA_KINDS: [&str; 3] = ["ConfigMap", "Secret", "CustomResourceDefinition"];
/// Public images that commonly run beside an app. None is taken for the Dockerfile's image.
const WELL_KNOWN: &str = "adminer alpine bash busybox caddy cassandra curl debian elasticsearch golang grafana haproxy \
                          httpd kafka kubectl mariadb memcached minio mongo mongodb mysql nats nginx node php \
                          phpmyadmin postgres postgresql prometheus python rabbitmq redis traefik ubuntu valkey \
                          wordpress zookeeper";

/// The name of an image that may be replaced. A digest pins it.
fn replaceable(image: &Value) -> Option<&str> {
    image.as_str().filter(|image| !image.contains('@')).map(name_of)
}

/// How the containers use one name.
#[derive(Clone, Copy, Default)]
struct Usage {
    is_never_pulled: bool,
}

/// Calls `visit` with each map outside of metadata, and whether it is a container.
fn walk(value: &mut Value, is_container: bool, visit: &mut dyn FnMut(&mut Map, bool)) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| walk(item, is_container, visit)),
        Value::Object(map) => {
            visit(map, is_container);
            for (key, child) in
                map.iter_mut().filter(|(key, _)| !["metadata", "selector", "nodeSelector"].contains(&key.as_str()))
            {
                walk(child, CONTAINER_LISTS.contains(&key.as_str()), visit);
            }
        }
        _ => {}
    }
}

fn walk_all(objects: &mut [Value], visit: &mut dyn FnMut(&mut Map, bool)) {
    for object in objects.iter_mut().filter(|object| !DATA_KINDS.contains(&views::Object::of(object).kind())) {
        walk(object, false, visit);
    }
}

fn usages(objects: &mut [Value]) -> BTreeMap<String, Usage> {
    let mut used: BTreeMap<String, Usage> = BTreeMap::new();
    walk_all(objects, &mut |map, is_container| {
        let Some(image) = map.get("image").filter(|_| is_container) else { return };
        let Some(name) = replaceable(image) else { return };
        let usage = used.entry(name.to_owned()).or_default();
        usage.is_never_pulled |= map.get("imagePullPolicy").and_then(Value::as_str) == Some("Never");
    });
    used
}

/// An image of the manifests that a Dockerfile of the repository may build.
pub struct Candidate {
    pub name: String,
    /// Whether the last part of its name is the App's or the repository's name.
    pub is_own: bool,
    /// Whether its pull policy is `Never`.
    pub is_local: bool,
}

/// The manifests' images, except for well-known ones and the bases of `built`.
pub fn candidates(objects: &mut [Value], built: Option<&Built>, own_names: &[&str]) -> Vec<Candidate> {
    let candidate = |(name, usage): (String, Usage)| {
        let last = name.rsplit('/').next().unwrap_or(&name);
        let is_own = own_names.iter().any(|own| own.eq_ignore_ascii_case(last));
        let is_base = built.is_some_and(|built| built.bases.iter().any(|base| name_of(base) == name));
        let is_open = !is_base && !WELL_KNOWN.split(' ').any(|known| known == last);
        (is_own || is_open).then_some(Candidate { name, is_own, is_local: usage.is_never_pulled })
    };
    usages(objects).into_iter().filter_map(candidate).collect()
}

/// Replaces the names, and returns the one of each image. It is `None` for an optional image that nothing uses.
/// `own_names` are the App's and the repository's.
pub fn place(objects: &mut [Value], built: &[Built], own_names: &[&str]) -> Result<Vec<Option<String>>> {
    let used = usages(objects);
    let mut names = Vec::new();
    for image in built {
        let name = match &image.artifact.image {
            Some(name) => name_of(name),
            None => recognize(&used, image, own_names)?,
        };
        let is_used = replace(objects, name, &image.reference);
        if !is_used && !image.artifact.is_optional {
            return Err(unused(name, &used));
        }
        names.push(is_used.then(|| name.to_owned()));
    }
    match built.first() {
        Some(first) if names.iter().all(Option::is_none) => {
            Err(unused(first.artifact.image.as_deref().unwrap_or_default(), &used))
        }
        _ => Ok(names),
    }
}

fn unused(name: &str, used: &BTreeMap<String, Usage>) -> Error {
    let names: Vec<&str> = used.keys().map(String::as_str).collect();
    let others = if names.is_empty() { "none".to_owned() } else { some_of(&names) };
    Error::revision(format!(
        "the image {name} was built, but no manifest uses it (they use {others}); name the one that it replaces with \
         --image NAME, or deploy without building with --no-build"
    ))
}

/// The name that the manifests have for a Dockerfile's image: by the first rule that any name meets.
fn recognize<'a>(used: &'a BTreeMap<String, Usage>, built: &Built, own_names: &[&str]) -> Result<&'a str> {
    let last = |name: &'a str| name.rsplit('/').next().unwrap_or(name);
    let is_base = |name: &str| built.bases.iter().any(|base| name_of(base) == name);
    let is_known = |name: &'a str| WELL_KNOWN.split(' ').any(|known| known == last(name));
    let is_own = |name: &'a str| own_names.iter().any(|own| own.eq_ignore_ascii_case(last(name)));
    let is_open = |name: &'a str| !is_base(name) && !is_known(name);
    let rules: [&dyn Fn(&'a str, Usage) -> bool; 3] =
        [&|name, _| is_own(name), &|name, usage| is_open(name) && usage.is_never_pulled, &|name, _| is_open(name)];
    for rule in rules {
        let matches: Vec<&str> = used.iter().filter(|(name, it)| rule(name, **it)).map(|it| it.0.as_str()).collect();
        match matches[..] {
            [] => {}
            [name] => return Ok(name),
            _ => {
                return Err(Error::revision(format!(
                    "cannot tell which image {} builds: {}; name it with --image NAME",
                    built.artifact.dockerfile,
                    some_of(&matches)
                )));
            }
        }
    }
    Err(unused(&format!("of {}", built.artifact.dockerfile), used))
}

/// Returns whether anything had the name.
fn replace(objects: &mut [Value], name: &str, reference: &str) -> bool {
    let mut is_used = false;
    let mut change = |map: &mut Map, field: &str, policy: &str| {
        if map.get(field).and_then(replaceable) == Some(name) {
            is_used = true;
            map.insert(field, reference.into());
            // `Never` would keep it from other nodes, and `Always` has nothing to ask.
            if let Some(policy) = map.get_mut(policy) {
                *policy = "IfNotPresent".into();
            }
        }
    };
    walk_all(objects, &mut |map, _| {
        change(map, "image", "imagePullPolicy");
        if let Some(volume) = map.get_mut("image").and_then(Value::as_object_mut) {
            change(volume, "reference", "pullPolicy");
        }
    });
    is_used
}

/// Gives a built image of the release another name, in its objects too.
///
/// # Errors
/// An object is nested too deeply.
pub fn rename_image(release: &mut app::Release, old: &str, new: &str) -> serde_json::Result<()> {
    let (quoted_old, quoted_new) = (format!("\"{old}\""), format!("\"{new}\""));
    for object in &mut release.objects {
        let text = serde_json::to_string(&*object)?;
        if text.contains(&quoted_old) {
            *object = serde_json::from_str(&text.replace(&quoted_old, &quoted_new))?;
        }
    }
    for image in release.images.iter_mut().filter(|image| image.reference == old) {
        new.clone_into(&mut image.reference);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use json::json;

    use super::*;
    use crate::artifacts::Artifact;

    fn built(image: Option<&str>, is_optional: bool) -> Built {
        let (image, dockerfile) = (image.map(str::to_owned), "Dockerfile".to_owned());
        let artifact = Artifact { image, dockerfile, is_optional, ..Artifact::default() };
        Built { artifact, reference: "BUILT".into(), bases: vec!["base:1".into()], ..Built::default() }
    }

    /// A Pod with these images. `!` after one makes its pull policy `Never`.
    fn pod(images: &str) -> [Value; 1] {
        let container = |image: &str| match image.strip_suffix('!') {
            Some(image) => json!({"image": image, "imagePullPolicy": "Never"}),
            None => json!({"image": image}),
        };
        [json!({"kind": "Pod", "spec": {"containers": images.split(' ').map(container).collect::<Value>()}})]
    }

    #[test]
    fn a_dockerfiles_image_is_recognized_or_the_run_fails() {
        for (images, expected) in [
            ("node-server! mysql", Ok("node-server")),
            ("ghcr.io/acme/shop:1.2 other!", Ok("ghcr.io/acme/shop")),
            ("localhost:5000/Repo other", Ok("localhost:5000/Repo")),
            ("web:v1! worker base:1!", Ok("web")),
            ("docker.io/library/web:latest postgres", Ok("web")),
            ("acme/web:1.0 postgres:16 bitnami/redis", Ok("acme/web")),
            ("web worker", Err("cannot tell which image Dockerfile builds: web, worker")),
            ("postgres:16 base", Err("no manifest uses it (they use base, postgres)")),
            ("shop@sha256:00", Err("no manifest uses it")),
        ] {
            match (place(&mut pod(images), &[built(None, false)], &["shop", "repo"]), expected) {
                (Ok(names), Ok(name)) => assert_eq!(names, [Some(name.to_owned())]),
                (Err(error), Err(text)) => assert!(error.message.contains(text), "{}", error.message),
                (result, _) => unreachable!("{images}: {result:?}"),
            }
        }
    }

    #[test]
    fn names_are_replaced_in_every_kind_but_not_in_data() {
        let objects = |image: &str, policy: &str| {
            let spec = json!({"initContainers": [{"image": image, "imagePullPolicy": policy}, {"image": "a/web"}],
                "volumes": [{"image": {"reference": image, "pullPolicy": policy}}]});
            let template = json!({"metadata": {"labels": {"image": "web"}}, "spec": spec});
            [
                json!({"kind": "CronJob", "spec": {"jobTemplate": {"spec": {"template": template}}}}),
                json!({"kind": "Custom", "spec": {"image": image}}),
                json!({"kind": "ConfigMap", "data": {"image": "web"}}),
            ]
        };
        let mut actual = objects("docker.io/library/web:1", "Never");
        place(&mut actual, &[built(Some("web"), false)], &[]).unwrap();
        assert_eq!(actual, objects("BUILT", "IfNotPresent"));
    }

    #[test]
    fn only_some_of_skaffolds_images_may_be_unused() {
        let list = |is_optional: bool| [built(Some("web"), is_optional), built(Some("tool"), is_optional)];
        assert_eq!(place(&mut pod("web:"), &list(true), &[]).unwrap(), [Some("web".to_owned()), None]);
        assert!(place(&mut pod("web"), &list(false), &[]).unwrap_err().message.contains("tool was built"));
        assert!(place(&mut pod("other"), &list(true), &[]).is_err());
    }
}
