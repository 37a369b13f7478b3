//! The steps of a poll or a run, in order, under one timeout.

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use app::{Release, Revision, Step};

use crate::artifacts::Artifact;
use crate::build::SharedBy;
use crate::error::{Error, Result};
use crate::job::Job;
use crate::protocol::{Message, send};
use crate::state::{Workspace, create_directory, remove_directory};
use crate::tree::Tree;
use crate::url::Url;
use crate::{Source, artifacts, build, chart, directory, generate, git, images, render};

const POLL_TIMEOUT: Duration = Duration::from_secs(60);

/// Without a source it polls, and only the release's revision is set.
pub async fn run(job: &Job, source: Option<&Source>) -> Result<Release> {
    let limit = source.map_or(POLL_TIMEOUT, |_| Duration::from_secs(job.input.settings.timeout_seconds));
    let mut work = pin!(async {
        match source {
            Some(source) => Box::pin(prepare(job, source)).await,
            None => Ok(Release { revision: Box::pin(poll(job)).await?, ..Release::default() }),
        }
    });
    if let Ok(result) = tokio::time::timeout(limit, &mut work).await {
        return result;
    }
    job.cancel.cancel();
    drop(work.await);
    let seconds = limit.as_secs();
    Err(match job.current_step() {
        Step::Fetch => Error::environment(format!("the source's server did not finish responding in {seconds} s")),
        _ => Error::revision(format!(
            "timed out after {seconds} s; an administrator can raise the limit with `cox app settings --timeout`"
        )),
    })
}

fn repository(job: &Job) -> Result<Url> {
    Url::parse(job.input.spec.url.as_deref().unwrap_or_default()).map_err(Error::revision)
}

async fn poll(job: &Job) -> Result<Revision> {
    match &job.input.spec.chart {
        Some(source) => chart::poll(job, source).await,
        None => git::poll(job, &repository(job)?).await,
    }
}

async fn prepare(job: &Job, source: &Source) -> Result<Release> {
    job.start(if matches!(source, Source::Indexes(_)) { Step::Build } else { Step::Fetch });
    let workspace = Workspace::open(job, "run").await?;
    let root = workspace.scratch.join("files");
    create_directory(&root)?;
    let (revision, subject, name) = match (source, &job.input.spec.chart) {
        (Source::Revision(revision) | Source::RevisionWithoutBuild(revision), Some(source)) => {
            let archive = chart::pull(job, source, &revision.id, &workspace.scratch, &root).await?;
            job.start(Step::Render);
            let objects = render::packaged_chart(job, &root, &archive).await?;
            let subject = format!("{} {}", source.name, revision.id);
            return Ok(Release { revision: revision.clone(), subject, objects, images: Vec::new() });
        }
        (Source::Revision(revision) | Source::RevisionWithoutBuild(revision), None) => {
            let url = repository(job)?;
            let subject = git::check_out(job, &url, revision, &workspace, &root).await?;
            (revision.clone(), subject, url.name().to_owned())
        }
        (Source::Images(revision), _) => {
            return Box::pin(images_only(job, revision, &workspace, &root)).await.map(|()| Release::default());
        }
        (Source::Indexes(indexes), _) => {
            return Box::pin(build::push_indexes(job, indexes)).await.map(|()| Release::default());
        }
        (Source::Directory(path), _) => {
            let id = directory::copy(job, path, &root).await?;
            let name = path.canonicalize().ok().and_then(|path| Some(path.file_name()?.to_str()?.to_owned()));
            (Revision { id, reference: String::new() }, "working directory".to_owned(), name.unwrap_or_default())
        }
    };
    let tree = Tree::scan(&root)?;
    tree.refuse_lfs()?;
    let artifacts = artifacts::find(&job.input.spec, &tree).inspect_err(|_| job.start(Step::Build))?;
    if matches!(source, Source::RevisionWithoutBuild(_)) && !artifacts.is_empty() {
        send(&Message::NeedsBuild);
        return Ok(Release::default());
    }
    let mut release = Box::pin(from_files(job, &tree, &artifacts, &name, &workspace)).await?;
    (release.revision, release.subject) = (revision, subject);
    Ok(release)
}

/// Tests and builds for a leader of another architecture.
async fn images_only(job: &Job, revision: &Revision, workspace: &Workspace, root: &Path) -> Result<()> {
    let url = repository(job)?;
    let checked_out = git::check_out(job, &url, revision, workspace, root).await;
    // This node does not learn when the App is deleted, so it keeps no copy of the repository.
    remove_directory(&workspace.cache).map_err(Error::io("remove", &workspace.cache))?;
    checked_out?;
    let tree = Tree::scan(root)?;
    let artifacts = artifacts::find(&job.input.spec, &tree)?;
    build::all(job, &tree, &artifacts, SharedBy::Leader).await.map(drop)
}

/// Tests, builds and renders. `repository` is the name of the repository or directory.
async fn from_files(
    job: &Job,
    tree: &Tree,
    artifacts: &[Artifact],
    repository: &str,
    workspace: &Workspace,
) -> Result<Release> {
    let input = &job.input;
    let built = build::all(job, tree, artifacts, SharedBy::ThisNode).await?;

    // Files are decrypted only now, so that no image can contain them.
    job.start(Step::Render);
    let manifests = render::files(job, tree, &workspace.scratch).await?;
    let (objects, names) = match (manifests, &built[..]) {
        (None, [only]) if only.artifact.can_run_alone && !input.had_manifests => {
            job.note("no manifests: generating a Deployment and a Service");
            (
                generate::objects(&input.id.name, input.spec.host.as_deref(), only)?,
                vec![Some(generate::IMAGE.to_owned())],
            )
        }
        (None, _) => {
            let path = input.spec.path.as_deref().unwrap_or("the repository");
            return Err(Error::revision(match input.had_manifests {
                true => format!("{path} has no manifests any more; an empty render deletes nothing"),
                false => format!("{path} has no manifests, kustomization, chart or Dockerfile"),
            }));
        }
        (Some(_), _) if input.spec.host.is_some() => {
            return Err(Error::revision("host applies only to an App without manifests; add an Ingress to them"));
        }
        (Some(mut objects), _) => {
            let names = images::place(&mut objects, &built, &[&input.id.name, repository])?;
            (objects, names)
        }
    };
    let mut images = Vec::new();
    for (name, built) in names.into_iter().zip(&built) {
        match (name, &built.artifact.image) {
            (Some(name), _) => {
                job.note(&format!("image {name} is {}", built.reference));
                images.push(app::Image { name, reference: built.reference.clone(), id: built.id.clone() });
            }
            (None, image) => job.note(&format!("warning: no manifest uses {}", image.as_deref().unwrap_or_default())),
        }
    }
    job.note(&format!("rendered {} objects", objects.len()));
    Ok(Release { objects, images, ..Release::default() })
}
