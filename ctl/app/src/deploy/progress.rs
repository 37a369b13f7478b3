//! Prints the steps of a run and their output to standard error, as they happen.

use app::{Log, Step};
use app_objects::words;
use parking_lot::Mutex;
use util::output::note;

/// Output without a line break is printed once it is this long.
const MAX_LINE: usize = 16 << 10;

#[derive(Default)]
pub struct Progress {
    /// The start of a line whose end has not arrived.
    pending: Mutex<String>,
    step: Mutex<Option<Step>>,
}

impl Progress {
    pub fn current_step(&self) -> Step {
        self.step.lock().unwrap_or(Step::Fetch)
    }

    /// Prints what is left of the current step.
    pub fn finish(&self) {
        let rest = std::mem::take(&mut *self.pending.lock());
        rest.lines().for_each(|line| note(&format!("    {line}")));
    }
}

impl Log for Progress {
    fn step(&self, step: Step) {
        self.finish();
        *self.step.lock() = Some(step);
        note(&format!("==> {}", words::step(step)));
    }

    fn write(&self, text: &str) {
        let mut pending = self.pending.lock();
        pending.push_str(text);
        let end = if pending.len() > MAX_LINE { pending.len() } else { pending.rfind('\n').map_or(0, |at| at + 1) };
        pending.drain(..end).as_str().lines().for_each(|line| note(&format!("    {line}")));
    }
}
