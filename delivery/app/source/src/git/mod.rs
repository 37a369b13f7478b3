//! Polls and checks out a Git repository with the real git.

mod access;
pub mod listing;
pub mod refs;

use std::fs;
use std::path::{Path, PathBuf};

use app::Revision;
use futures::future::{OptionFuture, join};
use sandbox_spec::Command;

use self::listing::Listing;
use crate::error::{Error, Result};
use crate::job::Job;
use crate::programs::{self, Net, set_env, too_large};
use crate::state::{Workspace, create_directory, remove_directory};
use crate::tree::MAX_FILES;
use crate::url::Url;

/// A namespace's caches may take this many times the size limit of a repository.
const REPOSITORIES_PER_NAMESPACE: u64 = 4;
/// Names the cached commit, so that the next fetch transfers only what has changed.
const LAST: &str = "refs/heads/last";
/// Is in the cache while git works on it. A cache that has it at the start may be damaged, and is discarded.
const IN_USE: &str = "in-use";
/// Each fetch adds up to three.
const MAX_PACK_FILES: usize = 150;
const MAX_SUBMODULES: usize = 32;
/// How far back a commit is looked for, on a server that serves only what a branch or tag points to.
const FALLBACK_DEPTH: &str = "--depth=50";
const MAX_SUBJECT: usize = 200;
const LISTING_BYTES: usize = 32 << 20;
const SHA256_DIGITS: usize = 64;

/// The commit that the spec's branch or tag points to.
pub async fn poll(job: &Job, url: &Url) -> Result<Revision> {
    let wanted = job.input.spec.reference.clone().unwrap_or_default();
    let args = match &wanted {
        app::spec::Reference { branch: Some(_), .. } => vec!["ls-remote", "--heads", "--", &url.text],
        app::spec::Reference { tag: None, semver: None, .. } => {
            vec!["ls-remote", "--symref", "--", &url.text, "HEAD", "refs/heads/*"]
        }
        _ => vec!["ls-remote", "--tags", "--", &url.text],
    };
    let output = programs::run(job, access::command(&job.input, url, &args)?, Net::On).await?;
    if output.code != 0 {
        return Err(access::explain(job, url, &output.stderr).await);
    }
    let selected = refs::select(&String::from_utf8_lossy(&output.stdout), &wanted);
    selected.map_err(|problem| Error::environment(format!("{} {problem}", url.text)))
}

/// A commit to check out: the App's, or a submodule's.
struct Checkout {
    url: Url,
    revision: Revision,
    /// Relative to the root. Empty for the App's own repository.
    path: String,
    /// The bare repository.
    cache: PathBuf,
}

/// Writes the files of a commit and of its submodules into `root`, and returns its subject.
pub async fn check_out(job: &Job, url: &Url, revision: &Revision, work: &Workspace, root: &Path) -> Result<String> {
    let cache = work.cache.join("app");
    let (count, size) = packs(&work.cache);
    // Nothing in the cache is synced, so it is not trusted after a reboot.
    let boot = util::fs::read_to_string("/proc/sys/kernel/random/boot_id")?.unwrap_or_default();
    let origin = format!("{}\n{}\n{boot}", job.input.cache_scope(), url.text);
    let is_other = fs::read(work.cache.join("url")).ok().as_deref() != Some(origin.as_bytes());
    if is_other || util::fs::exists(work.cache.join(IN_USE))? || count > MAX_PACK_FILES || size > limit(job) {
        remove_directory(&work.cache).map_err(Error::io("remove", &work.cache))?;
    }
    create_directory(&work.cache)?;
    fs::write(work.cache.join(IN_USE), "").map_err(Error::io("write in", &work.cache))?;
    fs::write(work.cache.join("url"), origin).map_err(Error::io("write in", &work.cache))?;

    let top = Checkout { url: url.clone(), revision: revision.clone(), path: String::new(), cache };
    let result = Box::pin(check_out_all(job, top, &work.cache, root)).await;
    // After a failure, a partial download should not stay on the disk.
    let keeps = result.is_ok() && is_within_share(job);
    let cleaned = if keeps { fs::remove_file(work.cache.join(IN_USE)) } else { remove_directory(&work.cache) };
    let subject = result?;
    cleaned.map_err(Error::io("write in", &work.cache))?;
    Ok(subject)
}

async fn check_out_all(job: &Job, top: Checkout, caches: &Path, root: &Path) -> Result<String> {
    let (mut pending, mut subject) = (vec![top], None);
    let (mut files, mut bytes, mut submodules, before) = (0, 0, 0, packs(caches).1);
    while let Some(checkout) = pending.pop() {
        let within = |error: Error| match checkout.path.as_str() {
            "" => error,
            path => Error { message: format!("submodule {path}: {}", error.message), ..error },
        };
        let downloaded = packs(caches).1.saturating_sub(before);
        checkout.fetch(job, limit(job).saturating_sub(downloaded).max(1)).await.map_err(within)?;
        let commit = checkout.revision.id.as_str();
        let list = ["ls-tree", "-r", "-t", "-l", "-z", commit];
        let first = OptionFuture::from(subject.is_none().then(|| checkout.subject(job)));
        let (first, listing) = join(first, checkout.local(job, &list, None)).await;
        subject = subject.or(first.transpose()?);
        let listing = Listing::parse(&listing.map_err(within)?);
        (files, bytes) = (files + listing.entries, listing.bytes.saturating_add(bytes));
        if bytes > limit(job) {
            return Err(too_large(job, &format!("the checkout of {}", util::size::display(bytes))));
        }
        if files > MAX_FILES {
            return Err(Error::revision(format!("the repository has more than {MAX_FILES} files and directories")));
        }
        let directory = root.join(&checkout.path);
        let real = match directory.canonicalize() {
            Err(error) if !crate::tree::is_bad_path(&error) => return Err(Error::io("resolve", &directory)(error)),
            real => real.ok(),
        };
        if real != Some(directory.components().collect()) {
            return Err(within(Error::revision("its path is not a directory of the repository")));
        }
        checkout.local(job, &["read-tree", "--reset", "-u", commit], Some(&directory)).await.map_err(within)?;
        job.note(&format!("checked out {commit} of {} ({})", checkout.url.text, util::size::display(listing.bytes)));
        if listing.submodules.is_empty() {
            continue;
        }
        submodules += listing.submodules.len();
        if submodules > MAX_SUBMODULES {
            return Err(Error::revision(format!("the repository has more than {MAX_SUBMODULES} submodules")));
        }
        pending.extend(checkout.submodules(job, listing, caches).await.map_err(within)?);
    }
    Ok(subject.unwrap_or_default())
}

fn limit(job: &Job) -> u64 {
    job.input.settings.repository_bytes
}

/// Whether the caches of the namespace's Apps fit its share of the disk.
fn is_within_share(job: &Job) -> bool {
    let total: u64 = crate::state::caches_of_namespace(&job.input).iter().map(|cache| packs(cache).1).sum();
    total <= limit(job).saturating_mul(REPOSITORIES_PER_NAMESPACE)
}

/// The number and size of the pack files of all cached repositories.
fn packs(caches: &Path) -> (usize, u64) {
    // An estimate: each download has a limit of its own.
    let entries = |path: &Path| util::fs::list(path).unwrap_or_default().into_iter();
    let files = entries(caches).flat_map(|cache| entries(&cache.path.join("objects/pack")));
    files.fold((0, 0), |(count, size), file| {
        (count + 1, size + file.path.symlink_metadata().map_or(0, |metadata| metadata.len()))
    })
}

/// Creates a bare repository for commit IDs with so many digits. Unlike `git init`, it needs no process.
pub fn create_repository(path: &Path, digits: usize) -> Result<()> {
    create_directory(&path.join("objects"))?;
    create_directory(&path.join("refs"))?;
    let format = "\trepositoryformatversion = 1\n[extensions]\n\tobjectformat = sha256\n";
    let config = format!("[core]\n\tbare = true\n{}", if digits == SHA256_DIGITS { format } else { "" });
    fs::write(path.join("config"), config).map_err(Error::io("write in", path))?;
    fs::write(path.join("HEAD"), "ref: refs/heads/none\n").map_err(Error::io("write in", path))
}

impl Checkout {
    /// Brings the commit into the cache, without its history.
    async fn fetch(&self, job: &Job, budget: u64) -> Result<()> {
        let Revision { id, reference } = &self.revision;
        if !refs::is_commit(id) {
            return Err(Error::revision(format!("{id:?} is not the ID of a commit")));
        }
        if fs::read_to_string(self.cache.join(LAST)).is_ok_and(|last| last.trim() == id) {
            return Ok(());
        }
        create_repository(&self.cache, id.len())?;
        let attempt = async |depth: &str, source: &str| {
            let target = format!("+{source}");
            let args = ["fetch", "--quiet", "--no-tags", depth, "--", &self.url.text, &target];
            let mut git = self.in_cache(access::command(&job.input, &self.url, &args)?);
            git.limits.disk_bytes = budget;
            programs::run(job, git, Net::On).await
        };
        let mut output = attempt("--depth=1", &format!("{id}:{LAST}")).await?;
        if output.code != 0 && ["not our ref", "unadvertised object"].iter().any(|it| output.stderr.contains(it)) {
            let is_named = reference.starts_with("refs/") && crate::validate::is_ref(reference);
            let source = if is_named { reference } else { "HEAD" };
            output = attempt(FALLBACK_DEPTH, &format!("{source}:refs/fallback")).await?;
            let is_gone = output.stderr.contains("couldn't find remote ref")
                || output.code == 0 && self.local(job, &["update-ref", LAST, id], None).await.is_err();
            if is_gone {
                let message = format!("{} does not have the commit {id}", self.url.text);
                return Err(Error::environment(format!("{message}; it was not pushed, or a force push removed it")));
            }
        }
        if output.code == 0 {
            return Ok(());
        }
        job.note(&output.stderr);
        Err(access::explain(job, &self.url, &output.stderr).await)
    }

    /// The first line of the commit's message.
    async fn subject(&self, job: &Job) -> Result<String> {
        let text = self.local(job, &["cat-file", "commit", &self.revision.id], None).await?;
        let line = text.split_once("\n\n").and_then(|(_, message)| message.lines().next()).unwrap_or_default();
        Ok(line.chars().filter(|c| !c.is_control()).take(MAX_SUBJECT).collect())
    }

    fn in_cache(&self, mut git: Command) -> Command {
        set_env(&mut git, "GIT_DIR", &self.cache.to_string_lossy());
        git.write.push(self.cache.clone());
        git
    }

    /// Runs git on the cache without a network, and returns its output.
    async fn local(&self, job: &Job, args: &[&str], work_tree: Option<&Path>) -> Result<String> {
        let mut git = self.in_cache(access::local_command(args));
        git.output_bytes = LISTING_BYTES;
        if let Some(directory) = work_tree {
            set_env(&mut git, "GIT_WORK_TREE", &directory.to_string_lossy());
            git.write.push(directory.to_owned());
            git.directory = Some(directory.to_owned());
            // Attributes can make files larger than their blobs, and each file takes whole blocks.
            git.limits.disk_bytes = limit(job).saturating_mul(2).saturating_add(MAX_FILES * 4096);
            // With the index of the last checkout, git would take files for unchanged that are not there.
            util::fs::remove_file(self.cache.join("index"))?;
        }
        let output = programs::run(job, git, Net::Off).await?;
        if output.code == 0 {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let message = format!("git {}: {}", args[0], access::reason(&output.stderr));
        let is_bad_name = ["invalid path", "File name too long", "too deep"].iter().any(|it| message.contains(it));
        Err(if is_bad_name { Error::revision(message) } else { Error::environment(message) })
    }

    async fn submodules(&self, job: &Job, listing: Listing, caches: &Path) -> Result<Vec<Self>> {
        let blob = format!("--blob={}:.gitmodules", self.revision.id);
        let config = match listing.has_gitmodules {
            true => self.local(job, &["config", "--null", "--list", &blob], None).await,
            false => Ok(String::new()),
        };
        let config = config.map_err(|error| Error::judged(error.message))?;
        let mut all = Vec::new();
        for (path, id) in listing.submodules {
            let setting = |name: &str| listing::submodule_setting(&config, &path, name);
            let Some(address) = setting("url").filter(|_| setting("update") != Some("none")) else {
                job.note(&format!("warning: {path} stays empty: .gitmodules has no URL for it, or `update = none`"));
                continue;
            };
            let url = self.url.join(address);
            let url = url.map_err(|problem| Error::revision(format!("the URL of the submodule {path}: {problem}")))?;
            let cache = caches.join(distribution::digest_of(url.text.as_bytes()).replace(':', "-"));
            let path = crate::tree::join(if self.path.is_empty() { "." } else { &self.path }, &path);
            all.push(Self { url, revision: Revision { id, reference: String::new() }, path, cache });
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::*;

    #[test]
    fn only_the_namespaces_own_caches_count_against_its_share() {
        let (data, mut job) = (tempfile::tempdir().unwrap(), Job::for_test(app::Spec::default()));
        (job.input.data_dir, job.input.settings.repository_bytes) = (Some(data.path().to_owned()), 10);
        for (app, bytes, expected) in [("other/a", 99, true), ("default/a", 40, true), ("default/shop", 1, false)] {
            let packs = data.path().join(format!("apps/{app}/git/app/objects/pack"));
            fs::create_dir_all(&packs).unwrap();
            fs::write(packs.join("1.pack"), vec![0_u8; bytes]).unwrap();
            assert_eq!(is_within_share(&job), expected, "{app}");
        }
    }
}
