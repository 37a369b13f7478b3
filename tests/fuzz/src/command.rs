//! The command line of the fuzzer, which `cargo xtask fuzz` passes on. It runs in the workspace's directory.

use std::path::{PathBuf, absolute};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, Result, bail, ensure};

use crate::run::{self, Bounds, Outcome};
use crate::{Target, targets};

const USAGE: &str = "usage: cargo xtask fuzz [--target T]... [--seconds N] [--jobs N] [--seed S]
       cargo xtask fuzz --target T --replay FILE";
/// It has a directory for each target.
const DIRECTORY: &str = "target/fuzz";
const SECONDS: u64 = 180;

struct Options {
    targets: Vec<Target>,
    bounds: Bounds,
    jobs: usize,
    replay: Option<PathBuf>,
}

fn parse(arguments: &[String]) -> Result<Options> {
    let bounds = Bounds { seed: 0, inputs: None, seconds: SECONDS };
    let mut options = Options { targets: Vec::new(), bounds, jobs: 1, replay: None };
    for pair in arguments.chunks(2) {
        let invalid = || format!("{} is invalid", pair.join(" "));
        match (pair[0].as_str(), pair.get(1)) {
            ("--target", Some(name)) => options.targets.push(targets::find(name)?),
            ("--seconds", Some(number)) => options.bounds.seconds = number.parse().with_context(invalid)?,
            ("--seed", Some(number)) => options.bounds.seed = number.parse().with_context(invalid)?,
            ("--jobs", Some(number)) => options.jobs = number.parse().with_context(invalid)?,
            ("--replay", Some(file)) => options.replay = Some(absolute(file).with_context(invalid)?),
            (option, _) => bail!("unknown or incomplete option {option}\n{USAGE}"),
        }
    }
    ensure!(options.bounds.seconds > 0 && options.jobs > 0, "--seconds and --jobs must be at least 1");
    ensure!(options.replay.is_none() || options.targets.len() == 1, "--replay needs one --target");
    if options.targets.is_empty() {
        options.targets = targets::all();
    }
    Ok(options)
}

/// Runs the chosen targets and prints a line for each. Fails unless all of them passed.
pub fn run(arguments: &[String]) -> Result<()> {
    let (options, next) = (parse(arguments)?, AtomicUsize::new(0));
    let passed = AtomicUsize::new(0);
    let work = || {
        while let Some(target) = options.targets.get(next.fetch_add(1, Ordering::Relaxed)) {
            let outcome = run_one(target, &options);
            passed.fetch_add(matches!(outcome, Ok(Outcome::Passed(_))).into(), Ordering::Relaxed);
            let line = outcome.map_or_else(|error| format!("error: {error:#}"), |outcome| outcome.to_string());
            println!("{:<26} {line}", target.name);
        }
    };
    std::thread::scope(|scope| (0..options.jobs.min(options.targets.len())).for_each(|_| drop(scope.spawn(work))));
    let failed = options.targets.len() - passed.into_inner();
    ensure!(
        failed == 0,
        "{failed} of {} targets did not pass; see {DIRECTORY}/TARGET/log\n\
         hint: `cargo xtask fuzz --target TARGET --replay FILE` runs a saved input again",
        options.targets.len()
    );
    Ok(())
}

fn run_one(target: &Target, options: &Options) -> Result<Outcome> {
    // This path stays valid when a build replaces the program's file during a long run.
    let (program, dir) = (PathBuf::from("/proc/self/exe"), absolute(DIRECTORY)?.join(target.name));
    match &options.replay {
        Some(file) => run::replay(&program, target, file, &dir),
        None => run::fuzz(&program, target, options.bounds, &dir),
    }
}
