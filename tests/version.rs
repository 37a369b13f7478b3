//! `cox --version` and the build script that finds the commit.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::net::run;

#[test]
fn the_version_shows_the_commit() {
    let version = run(Command::new(env!("CARGO_BIN_EXE_cox")).arg("--version")).unwrap();
    assert_eq!(version, format!("cox {} (commit {})\n", env!("CARGO_PKG_VERSION"), env!("COX_BUILD_COMMIT")));
}

fn git(dir: &Path, args: &str) -> String {
    let mut command = Command::new("git");
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).current_dir(dir);
    command.args(["-c", "user.name=test", "-c", "user.email=test@example.invalid"]).args(args.split(' '));
    run(&mut command).unwrap().trim().to_owned()
}

/// What the build script told Cargo.
struct Output {
    commit: String,
    watched: Vec<PathBuf>,
}

fn run_script(script: &Path, dir: &Path, variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(script);
    let output = run(command.current_dir(dir).env_remove("COX_COMMIT").envs(variables.iter().copied())).unwrap();
    let values = |prefix| output.lines().filter_map(move |line| line.strip_prefix(prefix));
    let watched = values("cargo::rerun-if-changed=").filter(|path| *path != "build.rs");
    Output {
        commit: values("cargo::rustc-env=COX_BUILD_COMMIT=").collect(),
        watched: watched.map(|path| dir.join(path)).collect(),
    }
}

/// The content of each file, or the names in each directory. Fails for a missing path, which would rebuild forever.
fn snapshot(paths: &[PathBuf]) -> Vec<String> {
    let read = |path: &PathBuf| match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| entry.unwrap().file_name().display().to_string()).collect(),
        Err(_) => std::fs::read_to_string(path).unwrap(),
    };
    paths.iter().map(read).collect()
}

#[test]
#[ignore = "needs git"]
fn the_build_script_follows_head_and_works_without_git() {
    let temp = tempfile::tempdir().unwrap();
    let (script, repo, worktree) = (temp.path().join("script"), temp.path().join("repo"), temp.path().join("worktree"));
    let mut rustc = Command::new(Path::new(env!("CARGO")).with_file_name("rustc"));
    run(rustc.args(["--edition=2024", concat!(env!("CARGO_MANIFEST_DIR"), "/build.rs"), "-o"]).arg(&script)).unwrap();
    git(temp.path(), "init --quiet repo");
    git(&repo, "commit --quiet --allow-empty -m first");
    git(&repo, "worktree add --quiet ../worktree");

    for dir in [&repo, &worktree] {
        for preparation in ["status", "pack-refs --all", "checkout --quiet --detach"] {
            git(dir, preparation);
            let Output { commit, watched } = run_script(&script, dir, &[]);
            assert_eq!(commit, git(dir, "rev-parse --short=12 HEAD"));
            let before = snapshot(&watched);
            std::fs::write(dir.join("file"), &commit).unwrap();
            git(dir, "add file");
            assert_eq!(snapshot(&watched), before, "staging must not cause a rebuild after `git {preparation}`");
            git(dir, "commit --quiet -m next");
            assert_ne!(snapshot(&watched), before, "a commit must cause a rebuild after `git {preparation}`");
        }
    }

    let unpacked = repo.join("unpacked-sources");
    std::fs::create_dir(&unpacked).unwrap();
    for (dir, variables, expected) in [
        (&unpacked, &[][..], "unknown"),
        (&repo, &[("PATH", "/nonexistent")], "unknown"),
        (&repo, &[("COX_COMMIT", "abc123")], "abc123"),
    ] {
        let Output { commit, watched } = run_script(&script, dir, variables);
        assert_eq!((commit.as_str(), watched.len()), (expected, 0));
    }
}
