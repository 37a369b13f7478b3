//! `cox kubeconfig merge`: finds the user's kubeconfig files, and writes what [`plan`] adds to them.

use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use config::data_dir;
use ctl::kubeconfig_file;
use datadir::layout::{DEFAULT_DIR, FORMER_CAS, Layout};
use json::Value;
use util::output::{note, say};

use super::plan::{self, Import, Options};
use super::quoted;
use super::sudo::SudoUser;
use crate::args::KubeconfigMergeArgs;
use crate::local::require_server;

const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_RETRY: Duration = Duration::from_millis(20);

pub fn run(args: &KubeconfigMergeArgs) -> Result<()> {
    let mut former_cas = args.former_ca.clone();
    let source = match &args.file {
        Some(file) => std::path::absolute(file).with_context(|| format!("resolve {}", file.display()))?,
        None => {
            let dir = if args.data_dir.is_some() { args.data_dir.clone() } else { data_dir::configured()? };
            let layout = Layout::at(dir.as_deref().unwrap_or(Path::new(DEFAULT_DIR)))?;
            require_server(&layout, "kubeconfig merge")?;
            former_cas = read_former_cas(&layout)?;
            layout.kubeconfig()
        }
    };
    let import = Import::new(&kubeconfig_file::read(&source)?, source.parent().unwrap_or(Path::new("/")));
    let import = import.with_context(|| format!("cannot merge {}", source.display()))?;

    let sudo = SudoUser::detect();
    let listed = listed_files(&source)?;
    let paths = match &args.kubeconfig {
        Some(path) if is_same_file(path, &source) => bail!("cannot merge {} into itself", source.display()),
        Some(path) => vec![std::path::absolute(path).with_context(|| format!("resolve {}", path.display()))?],
        None if listed.is_empty() => vec![default_file(sudo.as_ref())?],
        None => listed.clone(),
    };
    let target = paths.iter().position(|path| kubeconfig_file::may_exist(path)).unwrap_or(0);
    if let Some(user) = sudo.as_ref().filter(|user| user.controls(&paths[target])) {
        user.drop_privileges()?;
    }

    let _lock = Lock::take(&paths[target])?;
    let before: Vec<Value> = paths.iter().map(|path| read(path)).collect::<Result<_>>()?;
    let mut files = before.clone();
    let options = Options { target, name: args.name.as_deref(), switch: args.use_context };
    plan::replace_rotated(&mut files, &import, &former_cas);
    let merged = plan::merge(&mut files, &import, &options)?;
    if let Some(path) = &args.record_file {
        plan::record_cluster_file(&mut files, &merged.context, path);
    }
    for ((path, old), new) in paths.iter().zip(&before).zip(&files) {
        if old != new {
            kubeconfig_file::write(path, new)?;
            say(&format!("Updated {}.", path.display()));
        }
    }
    if before == files {
        say(&format!("{} is up to date.", paths[target].display()));
    }
    if let Some(user) = sudo.filter(|user| !user.owns(&paths[target])) {
        let (path, SudoUser { uid, gid }) = (quoted(&paths[target].to_string_lossy()), user);
        note(&format!("warning: you cannot read {path} without sudo\nhint: `sudo chown {uid}:{gid} {path}`"));
    }
    let context = quoted(&merged.context);
    say(&match merged.is_current {
        true => format!("The current context is {context}."),
        false => format!("To switch to it, run: kubectl config use-context {context}"),
    });
    if args.kubeconfig.is_none() && listed.is_empty() && std::env::var_os("KUBECONFIG").is_some_and(|v| !v.is_empty()) {
        say("KUBECONFIG is set, so kubectl reads that file only after `unset KUBECONFIG`.");
    }
    Ok(())
}

fn read_former_cas(layout: &Layout) -> Result<Vec<String>> {
    let path = layout.pki().join(FORMER_CAS);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error).with_context(|| format!("read {}", path.display())),
    }
}

/// The files in `KUBECONFIG`, without the source: the cluster's own kubeconfig is rewritten at every start.
pub fn listed_files(source: &Path) -> Result<Vec<PathBuf>> {
    let list = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let paths = std::env::split_paths(&list).filter(|path| !path.as_os_str().is_empty() && !is_same_file(path, source));
    paths.map(|path| std::path::absolute(path).context("resolve a path in KUBECONFIG")).collect()
}

fn is_same_file(a: &Path, b: &Path) -> bool {
    matches!((fs::canonicalize(a), fs::canonicalize(b)), (Ok(a), Ok(b)) if a == b)
}

pub fn default_file(sudo: Option<&SudoUser>) -> Result<PathBuf> {
    let home = sudo.map_or_else(std::env::home_dir, SudoUser::home);
    let home = home.context("cannot find your home directory\nhint: pass --kubeconfig ~/.kube/config")?;
    Ok(home.join(".kube/config"))
}

/// A file that does not exist is an empty kubeconfig. One that is not a kubeconfig is an error, and stays as it is.
pub fn read(path: &Path) -> Result<Value> {
    if !path.try_exists().with_context(|| format!("read {}", path.display()))? {
        return Ok(Value::Null);
    }
    let config = kubeconfig_file::read(path)?;
    if !plan::is_kubeconfig(&config) {
        bail!("{} is not a valid kubeconfig\nhint: fix it, or pass another file with --kubeconfig", path.display());
    }
    Ok(config)
}

/// kubectl's lock on a kubeconfig: the file `NAME.lock` exists.
pub struct Lock(PathBuf);

impl Lock {
    pub fn take(kubeconfig: &Path) -> Result<Self> {
        if let Some(directory) = kubeconfig.parent() {
            let created = util::fs::create_dir_all_with_mode(directory, 0o700);
            created.with_context(|| format!("create {}", directory.display()))?;
        }
        let (path, start) = (kubeconfig.with_added_extension("lock"), Instant::now());
        loop {
            match OpenOptions::new().write(true).create_new(true).open(&path) {
                Ok(_) => return Ok(Self(path)),
                Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                    return Err(error).with_context(|| format!("lock {}", kubeconfig.display()));
                }
                Err(_) if start.elapsed() < LOCK_TIMEOUT => std::thread::sleep(LOCK_RETRY),
                Err(_) => bail!(
                    "cannot update {}: another program has locked it\nhint: if none is running, delete {}",
                    kubeconfig.display(),
                    path.display()
                ),
            }
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.0) {
            note(&format!("warning: cannot delete {}: {error}", self.0.display()));
        }
    }
}
