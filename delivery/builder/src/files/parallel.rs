//! Spreads blocking work over a few threads.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Result, anyhow};
use util::sort::Sort;

/// A thread is worth starting only for this many inputs.
const INPUTS_PER_THREAD: usize = 8;
const MAX_THREADS: usize = 8;

static CORES: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));

/// Applies `work` to every input. The results are in the order of the inputs, and an error is that of the first input
/// that failed.
pub fn map<I: Sync, O: Send>(inputs: &[I], work: impl Fn(&I) -> Result<O> + Sync) -> Result<Vec<O>> {
    let threads = (inputs.len() / INPUTS_PER_THREAD).min(MAX_THREADS);
    if threads < 2 {
        return inputs.iter().map(work).collect();
    }
    let next = AtomicUsize::new(0);
    let drain = || {
        let indexes = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        indexes.map_while(|index| Some((index, work(inputs.get(index)?)))).collect::<Vec<_>>()
    };
    std::thread::scope(|scope| {
        // If a thread cannot be started, the others do its share.
        let start = |_| std::thread::Builder::new().spawn_scoped(scope, drain).ok();
        let others: Vec<_> = (1..threads.min(*CORES)).filter_map(start).collect();
        let mut results = drain();
        for thread in others {
            results.extend(thread.join().map_err(|_| anyhow!("a thread that reads files panicked"))?);
        }
        results.order_by_key(|(index, _)| *index);
        results.into_iter().map(|(_, result)| result).collect()
    })
}
