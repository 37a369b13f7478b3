//! Collects the steps and the output of a run while it executes.

use app::status::{MAX_WARNINGS, Run, StepTime};
use app::{Log, Step};
use app_rollout::Repeat;
use kubelet_runtime::faults;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::background::Wake;
use crate::conditions::Wait;
use crate::logs::Text;
use crate::object::{AWAITING_JOB, BLOCKED, QUEUED};
use crate::runs::MESSAGE_BYTES;
use crate::words;

const SUBJECT_BYTES: usize = 200;

pub struct Progress {
    state: Mutex<State>,
    /// Used when the run's entry in the status should change.
    changed: Wake,
}

struct State {
    run: Run,
    log: Text,
    /// When the last of `run.steps` started, and the milliseconds that the same step took earlier in the run.
    current: Option<(Instant, u64)>,
    /// What the run waits for: a slot, a Job that must not be cut off, and the end of a problem.
    slot: Option<String>,
    task: Option<String>,
    problem: Option<String>,
    is_held: bool,
}

impl State {
    fn end_step(&mut self) {
        if let (Some((started, earlier)), Some(last)) = (self.current.take(), self.run.steps.last_mut()) {
            last.milliseconds = Some(earlier + started.elapsed().as_millis() as u64);
        }
    }
}

impl Progress {
    /// Goes on from the steps that `run` has recorded.
    pub fn new(mut run: Run, changed: Wake) -> Self {
        run.steps.iter_mut().for_each(|time| time.milliseconds = time.milliseconds.or(Some(0)));
        let log = Text::default();
        let state = State { run, log, current: None, slot: None, task: None, problem: None, is_held: false };
        Self { state: Mutex::new(state), changed }
    }

    /// Puts the log of earlier attempts before what this one has written.
    pub fn prepend(&self, earlier: Text) {
        let log = &mut self.state.lock().log;
        let later = std::mem::replace(log, earlier);
        log.push(&later.since(0));
    }

    /// Writes a line of the controller's own.
    pub fn note(&self, line: &str) {
        self.state.lock().log.push_line(&format!("==> {line}"));
    }

    /// Records what only the source or the stored release knows.
    pub fn identify(&self, revision: &str, subject: &str) {
        let run = &mut self.state.lock().run;
        (run.revision, run.subject) = (revision.to_owned(), words::line(subject, SUBJECT_BYTES));
        self.changed.now();
    }

    /// Records the App from which a stored release was promoted.
    pub fn set_origin(&self, source: Option<&str>) {
        self.state.lock().run.promoted_from = source.map(str::to_owned);
    }

    /// Records that the run applies nothing, because an earlier one had the same objects.
    pub fn set_repeat(&self, repeat: &Repeat) {
        let mut state = self.state.lock();
        (state.run.unchanged, state.is_held) = (true, *repeat == Repeat::Held);
    }

    /// Whether the run has left a user's rollback in place.
    pub fn is_held(&self) -> bool {
        self.state.lock().is_held
    }

    pub fn warnings(&self) -> Vec<String> {
        self.state.lock().run.warnings.clone()
    }

    /// Records which slot the run waits for, or that it goes on. The wait does not count toward the last step's time.
    pub fn set_waiting(&self, why: Option<String>) {
        let mut state = self.state.lock();
        state.end_step();
        state.slot = why;
        self.changed.now();
    }

    /// What keeps the run from going on.
    pub fn waiting(&self) -> Option<Wait> {
        let state = self.state.lock();
        let waits = [(QUEUED, &state.slot), (AWAITING_JOB, &state.task), (BLOCKED, &state.problem)];
        waits.into_iter().find_map(|(reason, why)| Some(Wait { reason, why: why.clone()? }))
    }

    /// Whether a problem holds up the run.
    pub fn is_blocked(&self) -> bool {
        self.state.lock().problem.is_some()
    }

    pub fn end(&self) {
        self.state.lock().end_step();
    }

    /// The step that is running, or ran last.
    pub fn last_step(&self) -> Step {
        self.state.lock().run.steps.last().map_or(Step::Fetch, |time| time.step)
    }

    /// The log, unless its length is still `written`.
    pub fn log_after(&self, written: usize) -> Option<Text> {
        let log = &self.state.lock().log;
        (log.written() != written).then(|| log.clone())
    }

    pub fn copy_to(&self, run: &mut Run) {
        run.clone_from(&self.state.lock().run);
    }
}

impl Log for Progress {
    fn step(&self, step: Step) {
        {
            let mut state = self.state.lock();
            state.end_step();
            state.problem = None;
            let steps = &mut state.run.steps;
            let earlier = steps.iter().position(|time| time.step == step).and_then(|at| steps.remove(at).milliseconds);
            steps.push(StepTime { step, milliseconds: None });
            state.current = Some((Instant::now(), earlier.unwrap_or_default()));
        }
        self.note(words::step(step));
        self.changed.now();
        // Each step is a fault point, at which tests kill the leader.
        if cfg!(debug_assertions) && std::env::var_os(faults::VARIABLE).is_some() {
            tokio::task::block_in_place(|| faults::hold(words::step(step)));
        }
    }

    fn write(&self, text: &str) {
        self.state.lock().log.push(text);
    }

    fn canary(&self, text: &str) {
        let line = Some(words::line(text, MESSAGE_BYTES));
        if std::mem::replace(&mut self.state.lock().run.canary, line.clone()) != line {
            self.changed.now();
        }
    }

    fn blocked(&self, problem: Option<&str>) {
        self.state.lock().problem = problem.map(|text| words::line(text, MESSAGE_BYTES));
        self.changed.now();
    }

    fn awaits_task(&self, line: Option<&str>) {
        self.state.lock().task = line.map(|text| words::line(text, MESSAGE_BYTES));
        self.changed.now();
    }

    fn warn(&self, text: &str) {
        let (mut state, line) = (self.state.lock(), words::line(text, MESSAGE_BYTES));
        state.log.push_line(&format!("warning: {text}"));
        if state.run.warnings.len() < MAX_WARNINGS && !state.run.warnings.contains(&line) {
            state.run.warnings.push(line);
        }
    }
}
