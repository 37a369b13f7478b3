//! Runs a command that works on a data directory in a lab, and keeps it from a lab's files on this machine.

use std::ffi::OsString;
use std::io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};
use clap::ArgMatches;
use host::progress::note;
use lab::Lab;

const DATA_DIR: &str = "data_dir";

/// Whether [`enter`] can work in this process.
pub fn can_enter() -> bool {
    nix::unistd::geteuid().is_root() && !lab::is_inside_node()
}

/// Replaces this process with `cox ARGS` on a server of the lab that the context names.
///
/// # Errors
/// That lab is stopped, damaged or missing.
pub fn enter(name: &str, data_dir: &Path, args: &[OsString]) -> Result<ExitCode> {
    // Going on would act on this machine's own cluster.
    if !Lab::names(data_dir)?.iter().any(|known| known == name) {
        bail!(
            "the current context is lab {name}, which is not in {}\nhint: set COX_DATA_DIR to the lab's data \
             directory, or pass --data-dir to use this machine's own cluster",
            data_dir.display()
        );
    }
    let lab = Lab::open(data_dir, name)?;
    let node = lab.server()?;
    note(&format!("note: using lab {}; --data-dir selects this machine's own cluster", lab.name()));
    let mut inside =
        node.user_command("cox".as_ref(), &std::env::current_dir().context("find the working directory")?)?;
    Err(inside.args(args).exec()).context("start `nsenter`")
}

/// Fails if the command names the data directory of a lab's node. The process IDs in its files mean other processes on
/// the host, which `cox down` would kill.
pub fn refuse_node(matches: &ArgMatches) -> Result<()> {
    let innermost = std::iter::successors(Some(matches), |outer| Some(outer.subcommand()?.1)).last().unwrap_or(matches);
    let Ok(Some(data_dir)) = innermost.try_get_one::<PathBuf>(DATA_DIR) else { return Ok(()) };
    let path = match data_dir.canonicalize() {
        Ok(path) => path,
        // The command itself explains these.
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => return Ok(()),
        Err(error) => return Err(error).with_context(|| format!("resolve {}", data_dir.display())),
    };
    // DATA/labs/NAME/NUMBER/data
    let open = || Lab::open(path.ancestors().nth(4)?, path.iter().nth_back(2)?.to_str()?).ok();
    if let Some(lab) = open()
        && let Some(node) = lab.nodes().iter().find(|node| node.data_dir() == path)
    {
        let (path, node, lab) = (path.display(), node.name(), lab.name());
        bail!("{path} belongs to a node of a lab\nhint: run the command in `cox lab shell {node} --name {lab}`");
    }
    Ok(())
}
