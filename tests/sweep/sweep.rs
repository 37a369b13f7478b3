//! Repeats an operation until each of its file-system calls has failed once.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

use crate::injector::Injector;

/// A sweep whose paths are not reduced to patterns would not end.
const MAX_ROUNDS: usize = 2000;
const MAX_VIOLATIONS: usize = 25;
/// Some calls come from timers, so one round without a new call does not show that none is left.
const QUIET_ROUNDS: usize = 2;
/// The logs decide nothing, and `tests/faults` fails the store's writes.
const NEVER: [&str; 4] = ["!* log/cox.log", "!* /dev/*", "!* write store/*", "!* sync store/*"];

/// A cluster with state that must survive.
pub trait World: Sized {
    /// Starts it with this `cox`.
    fn start(cox: &Path) -> Result<Self>;
    /// Waits until it has recovered. Fails if a promise is broken.
    fn check(&mut self) -> Result<()>;
}

/// What is swept.
pub struct Operation<W> {
    /// Globs for the calls, as `ROLE KIND PATH`. The role is the first argument of `cox`.
    pub calls: &'static [&'static str],
    /// The most calls that fail in one round. An operation that takes long has several, each `spacing` after the last.
    pub per_round: i64,
    pub spacing: Duration,
    /// Runs it once. It may fail with an injected error, but what it reports must be true.
    pub run: fn(&mut W, &Faults<'_>) -> Result<()>,
}

/// The failures of one round.
pub struct Faults<'a> {
    injector: &'a Injector,
    count: i64,
    spacing: Duration,
    earlier: usize,
}

impl Faults<'_> {
    /// Calls fail only while `work` runs.
    pub fn during<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        self.injector.allow(self.count - i64::try_from(self.injected()?.len())?)?;
        let result = work();
        self.injector.allow(0)?;
        result
    }

    /// As [`Self::during`], for a step that waits and can be repeated. Each of the product's retries may meet the next
    /// failing call, so the step fails only if it does so without one.
    pub fn outlast<T>(&self, step: impl Fn() -> Result<T>) -> Result<T> {
        loop {
            let before = self.injected()?.len();
            let result = self.during(&step);
            if result.is_ok() || self.injected()?.len() == before {
                return result;
            }
        }
    }

    fn injected(&self) -> Result<Vec<String>> {
        Ok(self.injector.failed()?.split_off(self.earlier))
    }

    /// Runs a command with failing calls, and returns whether it succeeds. If not, it must name an injected error.
    pub fn attempt(&self, command: &mut Command) -> Result<bool> {
        let output = self.during(|| command.output().with_context(|| format!("start {command:?}")))?;
        if output.status.success() {
            return Ok(true);
        }
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        // nix has its own words for this error.
        let printed = printed.replace("EIO: I/O error", "Input/output error");
        let is_named = self.injected()?.iter().filter_map(|it| it.rsplit(": ").next()).any(|it| printed.contains(it));
        ensure!(is_named && !printed.contains("panicked"), "the command does not name the real error: {printed}");
        Ok(false)
    }

    /// Repeats [`Self::attempt`] until it succeeds, as a user or a service manager would.
    pub fn repeat(&self, command: &mut Command) -> Result<()> {
        for _ in 0..=self.count {
            if self.attempt(command)? {
                return Ok(());
            }
            std::thread::sleep(self.spacing);
        }
        bail!("it still fails after the last failed call: {:?}", command.output()?)
    }
}

/// Fails each call of the operation with each error that fits it. `SWEEP_CALLS=GLOB` selects other calls.
pub fn whole<W: World>(operation: &Operation<W>) -> Result<()> {
    let selected = std::env::var("SWEEP_CALLS").ok();
    let calls = selected.as_ref().map_or(operation.calls.to_vec(), |globs| globs.split(',').collect());
    let errors = std::env::var("SWEEP_ERRORS").map_or(Ok(3), |count| count.parse()).context("read SWEEP_ERRORS")?;
    let injector = Injector::new(errors)?;
    injector.select(&[&NEVER[..], &calls].concat(), operation.spacing)?;
    sweep(&injector, &mut None, operation, QUIET_ROUNDS)
}

/// Fails only the given calls of each operation, with one error each, on one cluster. Then runs `more` on it.
pub fn sample<W: World>(operations: &[(&Operation<W>, &[&str])], more: fn(&mut W) -> Result<()>) -> Result<()> {
    let (injector, mut world) = (Injector::new(1)?, None);
    for (operation, calls) in operations {
        injector.select(calls, operation.spacing)?;
        sweep(&injector, &mut world, operation, 1)?;
    }
    let mut world = world.context("the sample has no operation")?;
    more(&mut world)?;
    world.check()
}

/// Ends after `quiet_rounds` rounds in a row in which no new call was made.
fn sweep<W: World>(
    injector: &Injector,
    kept: &mut Option<W>,
    operation: &Operation<W>,
    quiet_rounds: usize,
) -> Result<()> {
    let (mut violations, mut rounds, mut quiet) = (Vec::new(), 0, 0);
    let (started, before) = (Instant::now(), injector.failed()?.len());
    while quiet < quiet_rounds && violations.len() < MAX_VIOLATIONS {
        rounds += 1;
        ensure!(rounds <= MAX_ROUNDS, "new calls keep coming");
        let mut world = kept.take().map_or_else(|| W::start(&injector.cox()), Ok)?;
        let faults = Faults {
            injector,
            count: operation.per_round,
            spacing: operation.spacing,
            earlier: injector.failed()?.len(),
        };
        let result = (operation.run)(&mut world, &faults).and_then(|()| world.check());
        let injected = faults.injected()?;
        println!("round {rounds} at {:.0?}: {}", started.elapsed(), injected.join("; "));
        quiet = if injected.is_empty() { quiet + 1 } else { 0 };
        match result {
            Ok(()) => *kept = Some(world),
            Err(error) if injected.is_empty() => return Err(error.context("no call has failed in this round")),
            // The cluster may be damaged, so the sweep goes on with a new one.
            Err(error) => {
                println!("violation: {error:#}");
                violations.push(format!("after {injected:#?}: {error:#}"));
            }
        }
    }
    let count = injector.failed()?.len() - before;
    println!("{count} calls failed in {rounds} rounds");
    ensure!(violations.is_empty(), "{} violations:\n{}", violations.len(), violations.join("\n"));
    ensure!(count > 0, "the operation made none of the selected calls");
    Ok(())
}

/// A script that runs `meanwhile` while the given processes can open no file.
pub fn without_descriptors(pids: &str, meanwhile: &str) -> String {
    format!(
        "pids=\"{pids}\"; limit=$(prlimit --pid ${{pids%% *}} --nofile --noheadings --output SOFT); \
         for pid in $pids; do prlimit --pid $pid --nofile=0:; done; {meanwhile}; \
         for pid in $pids; do prlimit --pid $pid --nofile=$((limit)):; done"
    )
}
