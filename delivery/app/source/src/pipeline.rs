//! The steps of a poll or a run, in order, under one timeout.

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use app::{Release, Revision, Step};

use crate::build::SharedBy;
use crate::checkout::{Mode, Plan};
use crate::error::{Error, Result};
use crate::job::Job;
use crate::protocol::{Message, send};
use crate::state::{Workspace, create_directory, remove_directory};
use crate::tree::Tree;
use crate::url::Url;
use crate::{Source, build, chart, delegate, directory, git, render, tools};

const POLL_TIMEOUT: Duration = Duration::from_secs(60);

/// Without a source it polls, and only the release's revision is set.
pub async fn run(job: &Job, source: Option<&Source>) -> Result<Release> {
    let limit = source.map_or(POLL_TIMEOUT, |_| Duration::from_secs(job.input.settings.timeout_seconds));
    let mut work = pin!(async {
        let result = match source {
            Some(source) => Box::pin(prepare(job, source)).await,
            None => Box::pin(poll(job)).await.map(|revision| Release { revision, ..Release::default() }),
        };
        match result {
            Err(error) if job.current_step() == Step::Fetch || job.input.spec.chart.is_some() => {
                Err(Box::pin(tools::source_error(job)).await.unwrap_or(error))
            }
            result => result,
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
        Some(source) if job.input.spec.url.is_some() => {
            Ok(chart::with_commit(&chart::poll(job, source).await?, git::poll(job, &repository(job)?).await?))
        }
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
            let (version, directory) = (chart::version_of(&revision.id), workspace.scratch.join("chart"));
            create_directory(&directory)?;
            let archive = chart::pull(job, source, version, &workspace.scratch, &directory).await?;
            let mut subject = format!("{} {version}", source.name);
            if let Some(commit) = chart::commit_of(&job.input.spec, &revision.id) {
                let commit = Revision { id: commit.to_owned(), ..revision.clone() };
                subject += &format!(": {}", git::check_out(job, &repository(job)?, &commit, &workspace, &root).await?);
            }
            job.start(Step::Render);
            let tree = Tree::scan(&root)?;
            let objects = tree.checked(render::packaged_chart(job, &tree, &archive).await)?;
            let inputs = render::inputs::of_package(job, &tree, version);
            return Ok(Release { revision: revision.clone(), subject, objects, images: Vec::new(), inputs });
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
        (Source::Upload(path, artifacts, pulled), _) => {
            return Box::pin(delegate::serve(job, path, artifacts, pulled)).await.map(|()| Release::default());
        }
        (Source::Directory(path) | Source::DirectoryPreview(path), _) => {
            let id = directory::copy(job, path, &root).await?;
            let name = path.canonicalize().ok().and_then(|path| Some(path.file_name()?.to_str()?.to_owned()));
            (Revision { id, reference: String::new() }, "working directory".to_owned(), name.unwrap_or_default())
        }
    };
    let tree = Tree::scan(&root)?;
    tree.checked(tree.refuse_lfs())?;
    let plan = tree.checked(Plan::of(job, &tree).await)?;
    Box::pin(plan.require_tools(job, &tree)).await?;
    if matches!(source, Source::RevisionWithoutBuild(_)) && !plan.artifacts.is_empty() {
        send(&Message::NeedsBuild);
        return Ok(Release::default());
    }
    let mode = if matches!(source, Source::DirectoryPreview(_)) { Mode::Preview } else { Mode::Build };
    let mut release = tree.checked(Box::pin(plan.release(job, &tree, &name, &workspace.scratch, mode)).await)?;
    (release.revision, release.subject, release.inputs) = (revision, subject, render::inputs::of_checkout(job, &tree));
    tree.checked(Ok(release))
}

/// Tests and builds for a leader of another architecture.
async fn images_only(job: &Job, revision: &Revision, workspace: &Workspace, root: &Path) -> Result<()> {
    let url = repository(job)?;
    let checked_out = git::check_out(job, &url, revision, workspace, root).await;
    // This node does not learn when the App is deleted, so it keeps no copy of the repository.
    remove_directory(&workspace.cache).map_err(Error::io("remove", &workspace.cache))?;
    checked_out?;
    let tree = Tree::scan(root)?;
    let plan = tree.checked(Plan::of(job, &tree).await)?;
    tree.checked(build::all(job, &tree, &plan.artifacts, SharedBy::Leader).await.map(drop))
}
