//! The name that `cox deploy` works under: that of `--name`, of the Compose project, or of the directory.

use anyhow::{Result, anyhow, bail};
use app::{ComposeWorkload, Id, Spec};
use app_source::{ComposeProject, ComposeRecord, Secrets};
use kube::Client;
use util::output::note;

use super::args::{Args, label};

/// The App of a run.
pub struct Named {
    pub name: String,
    /// The name that the Compose project gives itself.
    pub project: Option<String>,
}

/// What is live under a name.
#[derive(Default)]
struct Live {
    /// Empty unless it is a Compose project.
    workloads: Vec<ComposeWorkload>,
    is_lone_dockerfile: bool,
    /// The ports that it publishes.
    ports: Vec<i64>,
}

/// `cluster` is the client and the namespace. Without it, nothing counts as deployed.
pub async fn resolve(args: &Args, spec: &Spec, secrets: &Secrets, cluster: Option<(&Client, &str)>) -> Result<Named> {
    let (default, directory) = (args.name()?, args.directory()?);
    let found = Box::pin(app_source::compose_project(&directory, spec, secrets)).await;
    if args.has_name() {
        // The run reports what is wrong with the project.
        return Ok(Named { name: default, project: found.ok().flatten().and_then(|project| project.name) });
    }
    let found =
        found.map_err(|failure| anyhow!("{}\nhint: with --name, no name is read from Compose", failure.message))?;
    let Some(project) = found else { return Ok(Named { name: default, project: None }) };
    let own = project.name.as_deref().map(label).filter(|name| !name.is_empty()).unwrap_or_else(|| default.clone());
    let Some((client, namespace)) = cluster else { return Ok(Named { name: own, project: project.name }) };
    let mut read = Vec::new();
    for name in [&default, &own] {
        let id = Id { namespace: namespace.to_owned(), name: name.clone() };
        let baseline = app_rollout::baseline(client, &id, spec).await?;
        let has_claims = !baseline.surroundings.own_claims.is_empty();
        let live = baseline.live.map(|release| Live {
            workloads: baseline.surroundings.workloads,
            is_lone_dockerfile: !app_source::had_manifests(&release.images),
            ports: baseline.published_ports,
        });
        read.push((live, has_claims));
    }
    let [(of_directory, has_old_claims), (of_project, has_own_claims)] = &read[..] else {
        bail!("a name was not read")
    };
    let name = choose(&project, &default, of_directory.as_ref(), &own, of_project.as_ref())?;
    if name != default && *has_old_claims && of_project.is_none() && !*has_own_claims {
        note(&format!("note: {name} starts without the claims of {default}; to use those, pass --name {default}"));
    }
    Ok(Named { name, project: project.name })
}

/// Chooses between the directory's name, under which version 0.3 has deployed every project, and the project's own.
fn choose(
    project: &ComposeProject,
    directory: &str,
    of_directory: Option<&Live>,
    own: &str,
    of_project: Option<&Live>,
) -> Result<String> {
    if let Some(live) = of_directory.filter(|_| own != directory) {
        match is_same(project, live) {
            Some(true) => return Ok(directory.to_owned()),
            None if of_project.is_none() => bail!(
                "cannot tell whether the project {own} is what runs under the directory's name, {directory}\n\
                 hint: to continue that with its volumes, pass --name {directory}; for a new App, pass --name {own}, \
                 and another --namespace if they have services of the same name"
            ),
            Some(false) | None => {}
        }
    }
    let is_other = |live: &Live| match live.workloads.is_empty() {
        true => own != directory,
        false => !project.is_partial && live.workloads.iter().all(|it| !project.services.contains_key(&it.name)),
    };
    if of_project.is_some_and(is_other) {
        bail!(
            "{own} is deployed already, and has none of this project's services\n\
             hint: pass another name with --name; to replace it, pass --name {own}"
        );
    }
    Ok(own.to_owned())
}

/// Whether what is live is an earlier version of the project. `None` if that is uncertain.
fn is_same(project: &ComposeProject, live: &Live) -> Option<bool> {
    if live.workloads.is_empty() {
        // Such an App goes on deploying its Dockerfile, whatever Compose file is beside it.
        return live.is_lone_dockerfile.then_some(true);
    }
    let record = live.workloads.iter().find_map(ComposeRecord::of);
    if let Some(name) = record.as_ref().and_then(|record| record.project.as_ref()) {
        return Some(project.name.as_ref() == Some(name));
    }
    let matches = |workload: &ComposeWorkload| match project.services.get(&workload.name) {
        Some(Some(image)) if !workload.image.starts_with("apps.coxswain.internal/") => {
            repository(image).contains('$') || repository(image) == repository(&workload.image)
        }
        service => service.is_some(),
    };
    if !project.is_partial && live.workloads.iter().all(|it| !project.services.contains_key(&it.name)) {
        return Some(false);
    }
    // Two sites from one template have the same images, but cannot publish the same ports.
    let is_named = |port: &i64| project.ports.split(|c: char| !c.is_ascii_digit()).any(|it| it == port.to_string());
    let are_known = !project.is_partial && !project.ports.is_empty() && !project.ports.contains('$');
    if are_known && !live.ports.iter().all(is_named) {
        return None;
    }
    // A record without a name is of a project that had none.
    (record.is_none() && live.workloads.iter().all(matches)).then_some(true)
}

/// An image's name without its tag and digest.
fn repository(image: &str) -> &str {
    let name = image.split(":$").next().and_then(|name| name.split('@').next()).unwrap_or(image);
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(repository, _)| repository)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `services` is like `web=nginx:1 db=postgres`.
    fn live(services: &str, record: Option<&str>) -> Option<Live> {
        let workload = |(name, image): (&str, &str)| ComposeWorkload {
            name: name.into(),
            image: image.into(),
            record: record.map(str::to_owned),
            unmigrated_mounts: None,
        };
        let workloads = services.split(' ').filter_map(|it| it.split_once('=')).map(workload).collect();
        Some(Live { workloads, ..Live::default() })
    }

    #[test]
    fn an_existing_app_keeps_its_name_and_another_project_gets_its_own() {
        let services = [("web", "wiki:${V:-2}"), ("db", "postgres:17")];
        let services = services.into_iter().map(|(name, image)| (name.to_owned(), Some(image.to_owned()))).collect();
        let ports = r#"["8080:80"]"#.to_owned();
        let project = ComposeProject { name: Some("wiki".into()), services, ports, is_partial: false };
        let publishing = |port: i64| live("web=wiki:1", None).map(|live| Live { ports: vec![port], ..live });
        let same = "web=wiki:1 db=postgres:16";
        for (of_directory, of_project, expected) in [
            (None, None, "wiki"),
            (live(same, None), None, "docker"),
            (publishing(8080), None, "docker"),
            (publishing(8081), None, "cannot tell"),
            (live("blog=nginx", None), None, "wiki"),
            (live("web=blog db=postgres:16", None), None, "cannot tell"),
            (live("web=blog db=postgres:16", None), live(same, Some("{}")), "wiki"),
            (live("old=a", Some(r#"{"project": "wiki"}"#)), None, "docker"),
            (live(same, Some(r#"{"project": "blog"}"#)), None, "wiki"),
            (live(same, Some("{}")), None, "cannot tell"),
            (None, live("blog=nginx", None), "wiki is deployed already"),
        ] {
            let chosen = choose(&project, "docker", of_directory.as_ref(), "wiki", of_project.as_ref());
            match chosen {
                Ok(name) => assert_eq!(name, expected),
                Err(error) => assert!(expected.contains(' ') && error.to_string().starts_with(expected), "{error}"),
            }
        }
        let other = live("blog=nginx", None);
        assert!(choose(&project, "docker", other.as_ref(), "docker", other.as_ref()).is_err());
    }
}
