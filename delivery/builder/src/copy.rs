//! COPY and ADD.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, ensure};
use dockerfile::Ignore;

use crate::build::Build;
use crate::download::{Version, download};
use crate::files::owner::{self, Owner};
use crate::files::select::{Selection, Selector};
use crate::files::target::{DIRECTORY_MODE, Target, set_attributes};
use crate::files::tree::Tree;
use crate::files::{archive, clean};
use crate::input::{Input, Matching, Query};
use crate::plan::{Copy, CopySource};
use crate::step::{Done, Job, Workspace};

/// Where the download or here-document of a source is stored.
fn temporary_name(position: usize) -> String {
    format!("source-{position}")
}

pub async fn run(build: &Arc<Build>, job: Arc<Job>, copy: Copy) -> Result<Done> {
    let copy = Arc::new(copy);
    let mut downloads = Downloads { build, job: &job, workspace: None, digests: Vec::new() };
    downloads.identify(&copy).await?;
    let (key, inputs) = {
        let (job, copy, digests) = (Arc::clone(&job), Arc::clone(&copy), downloads.digests.clone());
        build.blocking(move |build| hash(build, &job, &copy, &digests)).await?
    };
    if let Some(done) = job.lookup(build, &key) {
        return Ok(done);
    }
    let key = downloads.complete(&copy).await?.then_some(key);
    let (workspace, shared) = (downloads.workspace, Arc::clone(&job));
    let (done, outcome) = build
        .blocking(move |build| {
            let workspace = workspace.map_or_else(|| Workspace::new(build), Ok)?;
            let outcome = write(build, &shared, &copy, inputs, &workspace)?;
            Ok((shared.commit(build, &workspace, key.filter(|_| !outcome.sources_changed))?, outcome))
        })
        .await?;
    if outcome.options_unused {
        job.report(build, "note: --chmod and --exclude do not apply to the contents of an archive").await;
    }
    if outcome.sources_changed {
        job.report(build, "note: a source changed while it was copied, so this step is not cached").await;
    }
    Ok(done)
}

/// Returns the step's key, and the files of each source that is a path.
fn hash(build: &Build, job: &Job, copy: &Copy, downloads: &[(usize, String)]) -> Result<(String, Vec<Input>)> {
    let mut key = job.key(build, "copy");
    key.add(&copy.destination).add(copy.chown.as_deref().unwrap_or("-")).list(&copy.exclude);
    key.add(copy.chmod.as_ref().map(ToString::to_string).unwrap_or_default());
    key.number(copy.link.into()).number(copy.parents.into());
    let mut inputs = Vec::new();
    for source in &copy.sources {
        match source {
            CopySource::Path { pattern, unpack } => {
                let matching = if copy.parents { Matching::Parents } else { Matching::Wildcards };
                let query =
                    Query { from: copy.from.clone(), path: pattern.clone(), matching, exclude: copy.exclude.clone() };
                let input = query.hash(build, job)?;
                key.add("path").add(&input.digest).number((*unpack).into());
                inputs.push(input);
            }
            CopySource::Url { name, unpack, .. } => _ = key.add("url").add(name).number((*unpack).into()),
            CopySource::Inline { name, content } => _ = key.add("inline").add(name).add(content),
        }
    }
    Ok((downloads.iter().fold(&mut key, |key, (_, digest)| key.add(digest)).finish(), inputs))
}

#[derive(Default)]
struct Outcome {
    sources_changed: bool,
    /// An archive was extracted although the instruction has options that do not apply to that.
    options_unused: bool,
}

fn write(build: &Build, job: &Job, copy: &Copy, inputs: Vec<Input>, workspace: &Workspace) -> Result<Outcome> {
    let lower = job.lower(build);
    let chown = copy.chown.as_deref().map(|text| owner::resolve(text, &lower)).transpose()?;
    let (mut inputs, mut outcome) = (inputs.into_iter(), Outcome::default());
    let temporary = Tree::directory(workspace.path())?;
    let temporary_file = |position: usize, name: &str| {
        let selector = Selector { tree: &temporary, exclude: &Ignore::default(), cancel: &build.cancel };
        let name = clean(Path::new(name)).file_name().ok_or_else(|| anyhow!("invalid file name {name:?}"))?.to_owned();
        anyhow::Ok(Selection { name, ..selector.path(Path::new(&temporary_name(position)))? })
    };
    workspace.write(if copy.link { &[] } else { &lower }, |root| {
        let target = Target { root: root.to_owned(), chown, chmod: copy.chmod.as_ref(), cancel: &build.cancel };
        let mut place = |tree: &Tree, selection: &Selection, unpack: bool| {
            let file = &selection.root;
            if !(unpack && file.metadata.is_file() && archive::is_archive(tree.read(file)?)) {
                return target.copy(tree, selection, &copy.destination);
            }
            outcome.options_unused |= copy.chmod.is_some() || !copy.exclude.is_empty();
            let directory = target.resolve(Path::new(&copy.destination))?;
            target.make_directories(&directory, DIRECTORY_MODE)?;
            archive::extract(tree.read(file)?, &Target { root: root.join(directory), ..target })
                .with_context(|| format!("unpack {}", selection.name.display()))
        };
        for (position, source) in copy.sources.iter().enumerate() {
            match source {
                CopySource::Path { unpack, .. } => {
                    let files = inputs.next().context("a source was not hashed")?.open(build, job)?;
                    files.selections.iter().try_for_each(|selection| place(&files.tree, selection, *unpack))?;
                    outcome.sources_changed |= !files.are_unchanged(build);
                }
                CopySource::Url { name, unpack, .. } => place(&temporary, &temporary_file(position, name)?, *unpack)?,
                CopySource::Inline { name, content } => {
                    let path = workspace.path().join(temporary_name(position));
                    fs::write(&path, content).and_then(|()| set_attributes(&path, Owner::default(), Some(0o644)))?;
                    place(&temporary, &temporary_file(position, name)?, false)?;
                }
            }
        }
        Ok(())
    })?;
    Ok(outcome)
}

/// The URLs of one ADD.
struct Downloads<'a> {
    build: &'a Build,
    job: &'a Job,
    workspace: Option<Workspace>,
    /// The position of each URL among the sources, and the digest of its content.
    digests: Vec<(usize, String)>,
}

impl Downloads<'_> {
    /// Finds the digests. A checksum needs no request, and an unchanged ETag no download.
    async fn identify(&mut self, copy: &Copy) -> Result<()> {
        for (position, source) in copy.sources.iter().enumerate() {
            let CopySource::Url { url, checksum, .. } = source else { continue };
            let digest = match checksum {
                Some(checksum) => checksum.clone(),
                None => {
                    let memo = self.build.cache.read_memo(&self.build.key("url").add(url).finish());
                    self.fetch(position, url, memo.and_then(|memo| serde_json::from_slice(&memo).ok())).await?
                }
            };
            self.digests.push((position, digest));
        }
        Ok(())
    }

    /// Downloads what is still missing. Returns whether all files have the digests that were found before.
    async fn complete(&mut self, copy: &Copy) -> Result<bool> {
        let mut unchanged = true;
        for (position, expected) in std::mem::take(&mut self.digests) {
            let Some(CopySource::Url { url, checksum, .. }) = copy.sources.get(position) else { continue };
            if !util::fs::exists(self.path(position)?)? {
                let digest = self.fetch(position, url, None).await?;
                ensure!(digest == expected || checksum.is_none(), "digest mismatch: got {digest}, expected {expected}");
                unchanged &= digest == expected;
            }
        }
        Ok(unchanged)
    }

    fn path(&mut self, position: usize) -> Result<PathBuf> {
        let workspace = self.workspace.take().map_or_else(|| Workspace::new(self.build), Ok)?;
        Ok(self.workspace.insert(workspace).path().join(temporary_name(position)))
    }

    async fn fetch(&mut self, position: usize, url: &str, known: Option<Version>) -> Result<String> {
        let path = self.path(position)?;
        let check = self.build.address_check().await?;
        let egress = self.build.request.isolation.as_ref().and_then(|it| it.restriction.egress.as_ref());
        let reach = check.as_ref().map(|check| crate::download::Reach { check, egress });
        let version = self.build.cancel.run_until_cancelled(download(url, &path, known, reach)).await;
        let version = version.ok_or(crate::Error::Canceled)?.context("download failed")?;
        if let Ok(metadata) = path.metadata() {
            self.job.report(self.build, &format!("downloaded {}", util::size::display(metadata.len()))).await;
            self.build.cache.write_memo(&self.build.key("url").add(url).finish(), &serde_json::to_vec(&version)?);
        }
        Ok(version.digest)
    }
}
