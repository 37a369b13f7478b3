//! Programs that `scripts/install test` put into target/tools, because no package of the system has them.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

/// The workspace's folder of such programs.
pub fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools")
}

/// `$PATH` with further folders and the workspace's tools before it.
pub fn search_path(first: &[&Path]) -> OsString {
    let system = std::env::var_os("PATH").unwrap_or_default();
    let first = first.iter().map(|folder| (*folder).to_owned()).chain([folder()]);
    let folders = first.chain(std::env::split_paths(&system));
    std::env::join_paths(folders).unwrap_or(system)
}

/// The path of a program in that folder or on `$PATH`, or its bare name if it is missing.
pub fn program(name: &str) -> PathBuf {
    let found = std::env::split_paths(&search_path(&[])).map(|folder| folder.join(name)).find(|path| path.exists());
    found.unwrap_or_else(|| PathBuf::from(name))
}

/// Debian's libfaketime, for `LD_PRELOAD`. Panics if it is not installed.
pub fn faketime() -> String {
    let path = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    assert!(Path::new(&path).exists(), "{path} is missing; run `scripts/install test`");
    path
}

/// An example program of the workspace, which `cargo test` builds in a directory above the test programs.
pub fn example(name: &str) -> Result<PathBuf> {
    let test = std::env::current_exe().context("find the test program")?;
    let path = test.ancestors().map(|dir| dir.join("examples").join(name)).find(|path| path.exists());
    path.with_context(|| format!("the example {name} is missing: run `cargo build --workspace --examples`"))
}
