//! Runs as Cargo's `RUSTC_WRAPPER`, and gives each crate its options for profile-guided optimization.
//!
//! `RUSTFLAGS` would apply to every crate. Another Cargo profile would change the symbols' names, by which LLVM finds a
//! function's counters.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

/// Holds the pass's option while Cargo runs.
const VARIABLE: &str = "COX_PGO_OPTION";
const INSTRUMENT: &str = "-Cprofile-generate=";
const OPTIMIZE: &str = "-Cprofile-use=";
/// With a profile, LLVM otherwise inlines hot functions of any size. Across crates that turns the whole path of a
/// request into one function of 300,000 instructions, whose register allocation does not finish.
const LIMIT_INLINING: &str = "-Cllvm-args=-inline-enable-cost-benefit-analysis=false";
/// Skips LLVM's optional passes, which shortens the build of a crate that gets no counters. `opt-level=0` would also
/// change the generic code that other crates take from it, and their counters would no longer match.
const SKIP_PASSES: &str = "-Cllvm-args=-opt-bisect-limit=0 -opt-bisect-verbose=false";

/// Crates that must be fast, but that the training hardly runs. A profile would have them optimized for size.
/// Cargo does not notice a change of this list, so delete `target/pgo` after one.
const UNTRAINED: [&str; 18] = [
    "apiserver_audit",
    "base64",
    "blowfish",
    "chacha20",
    "diagnose",
    "diagnose_fetch",
    "memchr",
    "monitor_archive",
    "monitor_load",
    "monitor_logs",
    "monitor_usage",
    "revocation",
    "ring",
    "salsa20",
    "scrypt",
    "sha2",
    "zlib_rs",
    "zstd_sys",
];

/// One of the two builds.
#[derive(Clone, Copy)]
pub enum Pass<'a> {
    /// The programs write their counters into this directory when they exit.
    Instrument(&'a Path),
    /// With this merged profile.
    Optimize(&'a Path),
}

impl Pass<'_> {
    /// Makes `cargo` compile through this program.
    pub fn apply(self, cargo: &mut Command) -> Result<()> {
        let (name, path) = match self {
            Self::Instrument(directory) => (INSTRUMENT, directory),
            Self::Optimize(profile) => (OPTIMIZE, profile),
        };
        let mut option = OsString::from(name);
        option.push(path);
        cargo.env("RUSTC_WRAPPER", std::env::current_exe().context("find this program")?).env(VARIABLE, option);
        Ok(())
    }
}

/// If Cargo started this program as its wrapper, replaces the process with rustc. Otherwise does nothing.
pub fn exec_if_wrapper(words: &[&str]) -> Result<()> {
    let (Ok(option), [rustc, words @ ..]) = (std::env::var(VARIABLE), words) else { return Ok(()) };
    Err(Command::new(rustc).args(arguments(words, &option)).exec()).with_context(|| format!("run {rustc}"))
}

/// Cargo's arguments for rustc, adapted to the pass that has `option`.
fn arguments<'a>(words: &[&'a str], option: &'a str) -> Vec<&'a str> {
    let values = |name: &'static str| words.windows(2).filter(move |pair| pair[0] == name).map(|pair| pair[1]);
    // Build scripts and procedural macros.
    if values("--target").next().is_none() {
        return words.to_vec();
    }
    let mut adapted = words.to_vec();
    let is_fast = values("-C").any(|value| matches!(value, "opt-level=2" | "opt-level=3" | "opt-level=s"));
    if option.starts_with(INSTRUMENT) {
        // Counters are inserted before link-time optimization, which would only add half an hour.
        let is_lto = |pair: &[&str]| matches!(pair, ["-C", "linker-plugin-lto" | "lto" | "lto=fat"]);
        while let Some(at) = adapted.windows(2).position(is_lto) {
            adapted.drain(at..at + 2);
        }
        adapted.extend(["-Cembed-bitcode=no", "-Clink-arg=-Wl,--gc-sections,-z,nostart-stop-gc"]);
        adapted.extend((!is_fast).then_some(SKIP_PASSES));
    } else if values("-C").any(|value| matches!(value, "lto" | "lto=fat")) {
        adapted.push(LIMIT_INLINING);
    }
    if is_fast && !values("--crate-name").any(|name| UNTRAINED.contains(&name)) {
        adapted.push(option);
    }
    adapted
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adapt(line: &str, option: &str) -> String {
        arguments(&Vec::from_iter(line.split(' ')), option).join(" ")
    }

    #[test]
    fn only_fast_and_trained_crates_of_the_target_get_the_profile() {
        let fast = "--crate-name api -C opt-level=3 -C linker-plugin-lto --target t";
        assert_eq!(adapt(fast, "-Cprofile-use=p"), format!("{fast} -Cprofile-use=p"));
        for line in [fast.replace("=3", "=z"), fast.replace("api", "sha2"), fast.replace(" --target t", "")] {
            assert_eq!(adapt(&line, "-Cprofile-use=p"), line);
        }
    }

    #[test]
    fn inlining_across_crates_is_limited() {
        let link = "--crate-name cox -C opt-level=3 -C lto=fat --target t";
        assert_eq!(adapt(link, "-Cprofile-use=p"), format!("{link} {LIMIT_INLINING} -Cprofile-use=p"));
    }

    #[test]
    fn the_instrumented_build_skips_link_time_optimization() {
        for lto in ["linker-plugin-lto", "lto=fat"] {
            let line = adapt(&format!("--crate-name api -C {lto} -C opt-level=s --target t"), "-Cprofile-generate=d");
            assert!(line.starts_with("--crate-name api -C opt-level=s --target t -Cembed-bitcode=no "), "{line}");
            assert!(line.ends_with(" -Cprofile-generate=d"), "{line}");
        }
    }

    #[test]
    fn the_instrumented_build_optimizes_only_fast_crates() {
        let adapted = |level| adapt(&format!("--crate-name a -C opt-level={level} --target t"), "-Cprofile-generate=d");
        assert!(adapted("z").ends_with(SKIP_PASSES));
        assert!(!adapted("s").contains(SKIP_PASSES));
    }

    #[test]
    fn every_untrained_crate_has_its_own_level() {
        let manifest = include_str!("../../../../Cargo.toml").replace('-', "_");
        for name in UNTRAINED {
            assert!(manifest.contains(&format!("\n{name}.opt_level = ")), "{name}");
        }
    }
}
