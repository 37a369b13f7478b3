//! Links the binary without relocations, and records the commit that it is built from.
//!
//! A shim, one for each Pod, is this binary run again. A position-independent executable of this size would have
//! about a megabyte of pointers to relocate, and each process would dirty its own copy of them.
//!
//! Identical functions are not merged (`--icf`). That makes the file 3% smaller, but moves code that runs often into
//! crates that are otherwise unused, whose pages then add 5 MB to the idle memory.

use std::path::Path;
use std::process::Command;

/// The client's build script calls it too.
pub fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").as_deref() == Ok("linux") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
    println!("cargo::rerun-if-env-changed=COX_COMMIT");
    let given = std::env::var("COX_COMMIT").ok().and_then(|text| text.split_whitespace().next().map(str::to_owned));
    let commit = given.or_else(commit_from_git).unwrap_or_else(|| "unknown".to_owned());
    println!("cargo::rustc-env=COX_BUILD_COMMIT={commit}");
}

/// Returns the abbreviated commit of HEAD, and tells Cargo to rerun this script when HEAD moves.
fn commit_from_git() -> Option<String> {
    let commit = git(&["rev-parse", "--short=12", "HEAD"])?;
    // Absolute, because Cargo resolves a path against the package, which need not be the working directory.
    let git_path = |name: &str| std::path::absolute(git(&["rev-parse", "--git-path", name])?).ok();
    // Cargo reruns the script on every build if a watched path is missing, so only existing paths are watched.
    let watch = |path: &Path| println!("cargo::rerun-if-changed={}", path.display());
    // Only repositories in the reftable format have `reftable`.
    ["HEAD", "reftable"].into_iter().filter_map(git_path).filter(|path| path.exists()).for_each(|path| watch(&path));
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]).and_then(|name| git_path(&name));
    // A packed branch has no file until the next commit creates one in the nearest directory.
    if let Some(path) = branch.as_deref().and_then(|branch| branch.ancestors().find(|path| path.exists())) {
        watch(path);
    }
    Some(commit)
}

/// Runs git on this package's own repository. Returns `None` if git or the repository is missing.
fn git(args: &[&str]) -> Option<String> {
    // Without --git-dir, sources unpacked inside another repository would get that repository's commit.
    let output = Command::new("git").arg("--git-dir=.git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
