//! Seeds on all processors for as long as somebody wants: what `cargo xtask simulate` runs.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use super::histories;

/// How long, in seconds, and the first seed.
const SECONDS: &str = "STORE_SIMULATE_SECONDS";
const SEED: &str = "STORE_SIMULATE_SEED";

/// The tests that run the same seed again: of so many members, for so many steps.
const RUNS: [(&str, u64, u64); 2] =
    [("clients_of_one_member", 1, histories::STEPS_ALONE), ("clients_of_three_members", 3, histories::STEPS)];

/// What went wrong, if something did.
fn failure(seed: u64, members: u64, steps: u64) -> Option<String> {
    match catch_unwind(AssertUnwindSafe(|| histories::run(seed, members, steps).map(drop))) {
        Ok(result) => result.err().map(|wrong| wrong.to_string()),
        Err(_) => Some("it panicked: see above".into()),
    }
}

#[test]
#[ignore = "manual: cargo xtask simulate runs it"]
fn simulate() {
    let number = |name: &str, otherwise| std::env::var(name).ok().map_or(otherwise, |text| text.parse().unwrap());
    let (began, time) = (Instant::now(), Duration::from_secs(number(SECONDS, 60)));
    let (first, failures) = (number(SEED, 0), AtomicU64::new(0));
    let next = AtomicU64::new(first);
    std::thread::scope(|scope| {
        for _ in 0..available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while began.elapsed() < time {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    for (test, members, steps) in RUNS {
                        let Some(text) = failure(seed, members, steps) else { continue };
                        failures.fetch_add(1, Ordering::Relaxed);
                        let end = seed + 1;
                        println!(
                            "seed {seed}: {text}\n  again: STORE_SEEDS={seed}-{end} cargo test -p store --lib {test}"
                        );
                    }
                }
            });
        }
    });
    let (seeds, failures) = (next.into_inner() - first, failures.into_inner());
    let each_minute = seeds as f64 * 60.0 / began.elapsed().as_secs_f64();
    println!("{seeds} seeds from {first} on, {each_minute:.0} a minute, {failures} failures");
    assert_eq!(failures, 0);
}
