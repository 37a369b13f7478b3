//! Runs libFuzzer on one target, in a process of its own, and reads its result.
//!
//! | In the target's directory | Content |
//! |---|---|
//! | `seeds/`, `dictionary` | The target's own inputs and words, which each run writes again |
//! | `corpus/` | The inputs that reached new code, in this run or an earlier one |
//! | `findings/` | The inputs that failed |
//! | `log` | The output of the last run |
//! | `tmp/` | The process's temporary directory |

use std::fmt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::Target;

/// Names the target of a process. Its arguments are then libFuzzer's.
pub const TARGET_VARIABLE: &str = "COX_FUZZ_TARGET";
/// If set, the process does not [isolate](crate::confine::isolate) itself.
pub const UNCONFINED_VARIABLE: &str = "COX_FUZZ_UNCONFINED";
/// The exit code of a process that could not isolate itself. It has run no input.
pub const CANNOT_ISOLATE: i32 = 69;

/// Targets whose input can name an address to connect to, as that of a webhook. They run only without a network.
const CONNECTING: [&str; 1] = ["request"];
/// The timeout for one input is generous, because the machine may be busy.
const LIMITS: [&str; 2] = ["-timeout=60", "-rss_limit_mb=1024"];
/// For an input, unless a seed is longer.
const MAX_BYTES: usize = 256 << 10;
/// Added to every dictionary.
const ODD_WORDS: [&str; 10] =
    ["\0", "\u{7f}", "\u{80}", "\u{2028}", "\u{1f600}", "\u{202e}", " ", "\n", "\t", "-9223372036854775808"];
/// How much of the log a finding quotes.
const QUOTED_LINES: usize = 4;
const QUOTED_CHARACTERS: usize = 400;

/// When a run ends. It always runs all seeds first.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Of the random choices. With 0, libFuzzer picks one and logs it.
    pub seed: u32,
    /// With the seeds.
    pub inputs: Option<u64>,
    pub seconds: u64,
}

/// The result of a run.
#[derive(Debug)]
pub enum Outcome {
    Passed(Statistics),
    Failed(Statistics, Finding),
    /// The target needs namespaces, which this machine does not allow.
    Skipped,
}

#[derive(Debug)]
pub struct Statistics {
    pub inputs: u64,
    /// The edges that were reached. Without instrumentation there are none.
    pub edges: u64,
    pub was_isolated: bool,
}

#[derive(Debug)]
pub struct Finding {
    pub status: ExitStatus,
    /// The lines of the log that name the failure.
    pub message: String,
    /// `None` if the process died before libFuzzer could save it.
    pub input: Option<PathBuf>,
}

impl fmt::Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Passed(statistics) | Self::Failed(statistics, _)) = self else {
            return write!(out, "skipped: it needs a network namespace, and none can be created");
        };
        let isolation = if statistics.was_isolated { "" } else { "without namespaces, " };
        write!(out, "{:>9} inputs {:>7} edges  {isolation}", statistics.inputs, statistics.edges)?;
        let Self::Failed(_, Finding { status, message, input }) = self else { return write!(out, "nothing found") };
        let input = input.as_ref().map_or("no input was saved".into(), |path| path.to_string_lossy());
        write!(out, "FAILED ({status}): {input}\n{message}")
    }
}

/// Fuzzes a target. `program` is the fuzzer, and `dir` is the target's directory. Both paths are absolute.
pub fn fuzz(program: &Path, target: &Target, bounds: Bounds, dir: &Path) -> Result<Outcome> {
    let longest = prepare(target, dir).with_context(|| format!("write the seeds to {}", dir.display()))?;
    let mut command = Command::new(program);
    command.args(["-dict=dictionary", "-artifact_prefix=findings/", "-print_final_stats=1", "-print_funcs=0"]);
    // Long inputs would otherwise take most of the time. A run of a fixed length must not depend on the clock.
    command.arg(bounds.inputs.map_or("-entropic_scale_per_exec_time=1".to_owned(), |inputs| format!("-runs={inputs}")));
    command.args([format!("-seed={}", bounds.seed), format!("-max_total_time={}", bounds.seconds)]);
    command.arg(format!("-max_len={}", longest.max(MAX_BYTES))).args(["corpus", "seeds"]);
    execute(command, target, dir)
}

/// Runs a target on one file, whose path is absolute.
pub fn replay(program: &Path, target: &Target, file: &Path, dir: &Path) -> Result<Outcome> {
    ensure!(util::fs::is_file(file)?, "{} is not a file", file.display());
    let mut command = Command::new(program);
    command.arg("-print_final_stats=1").arg(file);
    let mut outcome = execute(command, target, dir)?;
    if let Outcome::Failed(_, finding) = &mut outcome {
        finding.input = Some(file.to_owned());
    }
    Ok(outcome)
}

/// Returns the length of the longest seed.
fn prepare(target: &Target, dir: &Path) -> Result<usize> {
    util::fs::remove_dir_all(dir.join("seeds"))?;
    for name in ["seeds", "corpus", "findings"] {
        util::fs::create_dir_all(dir.join(name))?;
    }
    let seeds = (target.corpus)();
    for (number, seed) in seeds.iter().enumerate() {
        fs::write(dir.join(format!("seeds/{number}")), seed)?;
    }
    let escape = |word: &str| word.bytes().map(|byte| format!("\\x{byte:02x}")).collect::<String>();
    let words = target.words.iter().chain(&ODD_WORDS).filter(|word| !word.is_empty());
    fs::write(dir.join("dictionary"), words.map(|word| format!("\"{}\"\n", escape(word))).collect::<String>())?;
    Ok(seeds.iter().map(Vec::len).max().unwrap_or_default())
}

fn execute(mut command: Command, target: &Target, dir: &Path) -> Result<Outcome> {
    let (log, temporary) = (dir.join("log"), dir.join("tmp"));
    util::fs::create_dir_all(&temporary)?;
    let output = File::create(&log).with_context(|| format!("create {}", log.display()))?;
    command.args(LIMITS).current_dir(dir).stdin(Stdio::null()).stdout(Stdio::null()).stderr(output);
    command.env(TARGET_VARIABLE, target.name).env_remove(UNCONFINED_VARIABLE).env("TMPDIR", &temporary);
    let mut status = command.status().context("start the fuzzer")?;
    let was_isolated = status.code() != Some(CANNOT_ISOLATE);
    if !was_isolated {
        if CONNECTING.contains(&target.name) {
            return Ok(Outcome::Skipped);
        }
        status = command.env(UNCONFINED_VARIABLE, "1").status().context("start the fuzzer")?;
    }
    util::fs::remove_dir_all(&temporary)?;
    let log = fs::read(&log).with_context(|| format!("read {}", log.display()))?;
    let log = String::from_utf8_lossy(&log);
    let last = |label: &str| log.rsplit_once(label).and_then(|(_, rest)| rest.split_whitespace().next());
    let number = |label: &str| last(label).and_then(|word| word.parse().ok()).unwrap_or_default();
    let statistics =
        Statistics { inputs: number("stat::number_of_executed_units:"), edges: number(" cov: "), was_isolated };
    if status.success() {
        return Ok(Outcome::Passed(statistics));
    }
    // libFuzzer also saves slow inputs, and goes on.
    let input = last("Test unit written to ").filter(|path| !path.contains("slow-unit")).map(|path| dir.join(path));
    Ok(Outcome::Failed(statistics, Finding { status, message: message(&log), input }))
}

/// The first lines about a failure, or else the last lines.
fn message(log: &str) -> String {
    const SIGNS: [&str; 4] = ["panicked at", "memory allocation of", "ERROR: ", "overflowed its stack"];
    let lines: Vec<&str> = log.lines().collect();
    let first = lines.iter().position(|line| SIGNS.iter().any(|sign| line.contains(sign)));
    let quoted = lines.iter().skip(first.unwrap_or(lines.len().saturating_sub(QUOTED_LINES))).take(QUOTED_LINES);
    quoted.map(|line| format!("    {line:.QUOTED_CHARACTERS$}")).collect::<Vec<_>>().join("\n")
}
