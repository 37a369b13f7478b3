//! The functions that libFuzzer calls. libFuzzer provides `main`.

use std::process::exit;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use fuzz::{Target, command, confine, run, structure, targets};
use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};

static TARGET: OnceLock<Target> = OnceLock::new();
/// libFuzzer runs all seeds before its first mutation.
static HAS_MUTATED: AtomicBool = AtomicBool::new(false);

/// libFuzzer mutates only the inputs that reached new code, and aborts if there are none. So without instrumentation,
/// each seed gets a coverage counter of its own.
fn count_seed() {
    // SAFETY: libFuzzer only reads and clears this section, between inputs.
    #[unsafe(link_section = "__libfuzzer_extra_counters")]
    static COUNTERS: [AtomicU64; 4096] = [const { AtomicU64::new(0) }; 4096];
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    if !cfg!(feature = "coverage") && !HAS_MUTATED.load(Ordering::Relaxed) {
        COUNTERS[NEXT.fetch_add(1, Ordering::Relaxed) % COUNTERS.len()].store(1, Ordering::Relaxed);
    }
}

/// Returns only in the process of a target, before libFuzzer reads its flags.
fn start() {
    let Ok(name) = std::env::var(run::TARGET_VARIABLE) else {
        let arguments: Vec<String> = std::env::args().skip(1).collect();
        return exit_on_error(command::run(&arguments).map(|()| exit(0)), 1);
    };
    if std::env::var_os(run::UNCONFINED_VARIABLE).is_none() {
        exit_on_error(confine::isolate(), run::CANNOT_ISOLATE);
    }
    exit_on_error(confine::limit(), 1);
    let target = exit_on_error(targets::find(&name), 1);
    TARGET.get_or_init(|| target);
}

fn exit_on_error<T>(result: anyhow::Result<T>, code: i32) -> T {
    result.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        exit(code)
    })
}

fuzz_target!(init: start(), |input: &[u8]| {
    if let Some(target) = TARGET.get() {
        count_seed();
        (target.run)(input);
    }
});

fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
    HAS_MUTATED.store(true, Ordering::Relaxed);
    let words = TARGET.get().map_or(&[][..], |target| target.words);
    match structure::mutate(&data[..size], words, seed) {
        Some(input) if (1..=max_size).contains(&input.len()) => {
            data[..input.len()].copy_from_slice(&input);
            input.len()
        }
        _ => fuzzer_mutate(data, size, max_size),
    }
});
