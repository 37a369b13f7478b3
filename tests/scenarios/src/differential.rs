//! Records scenarios on upstream, replays them on `cox`, tells free choices from differences, and shrinks failures.

use std::path::Path;

use anyhow::Result;
use reference::Programs;

use crate::plane;
use crate::record::Record;
use crate::run::{Job, Outcome, Replay};
use crate::step::{Placement, Scenario, Then};

/// The scenarios on one control plane. Their objects are not removed, so a larger batch would slow it down.
const BATCH: usize = 100;
/// Each round of shrinking records and replays a batch.
const SHRINK_ROUNDS: usize = 8;

/// A record, and what else is worth knowing about its run.
pub struct Recording {
    pub record: Record,
    /// Why the record ends early, and which invariants upstream broke.
    pub notes: Vec<String>,
}

/// Runs each scenario `runs` times on upstream. A record ends before the first step at which upstream had a free
/// choice: where its runs differ, or its scheduler had a tie.
pub fn record(programs: &Programs, scenarios: &[Scenario], runs: usize) -> Result<Vec<Recording>> {
    let mut recordings = Vec::new();
    for batch in scenarios.chunks((BATCH / runs).max(1)) {
        // A scenario without checkpoints checks only invariants, such as a backoff that upstream lacks.
        let compared = batch.iter().filter(|scenario| scenario.checkpoints() > 0);
        let repeated: Vec<&Scenario> = compared.flat_map(|scenario| vec![scenario; runs]).collect();
        let plane::Recorded { outcomes, tied } = plane::on_upstream(programs, &repeated)?;
        let mut outcomes = outcomes.into_iter();
        for scenario in batch {
            let record = Record { scenario: scenario.clone(), checkpoints: Vec::new() };
            let mut recording = Recording { record, notes: Vec::new() };
            for (run, outcome) in outcomes.by_ref().take(if scenario.checkpoints() > 0 { runs } else { 0 }).enumerate()
            {
                let ties = outcome.bound_in.iter().filter(|(pod, _)| tied.contains(*pod)).map(|(_, step)| *step);
                let tie = ties.min().filter(|_| scenario.header.placement == Placement::Exact);
                let other = Record { scenario: scenario.clone(), checkpoints: outcome.checkpoints };
                if run == 0 {
                    recording.record = other.clone();
                }
                recording.notes.extend(outcome.violations.iter().map(|line| format!("upstream broke {line}")));
                if let Some(error) = outcome.error {
                    recording.end(outcome.step, &format!("upstream failed: {error}"));
                }
                if let Some(step) = tie {
                    recording.end(step, "nodes were tied");
                }
                recording.keep_common(&other);
            }
            recordings.push(recording);
        }
    }
    Ok(recordings)
}

impl Recording {
    fn end(&mut self, step: usize, reason: &str) {
        if step < self.record.scenario.steps.len() {
            self.record.truncate(step);
            self.notes.push(format!("ends before step {}: {reason}", step + 1));
        }
    }

    /// Ends the record where another run on upstream differs from it.
    fn keep_common(&mut self, other: &Record) {
        if let Some((step, lines)) = self.record.first_difference(other) {
            self.end(step, &format!("upstream's runs differ\n    {}", lines.join("\n    ")));
        }
    }
}

/// Replays the records on `cox`, and returns an outcome for each. The components' logs are added to `log`.
pub fn replay(cox: &Path, records: &[Record], replay: Replay<'_>, log: &Path) -> Result<Vec<Outcome>> {
    let mut outcomes = Vec::new();
    for batch in records.chunks(BATCH) {
        let jobs: Vec<Job<'_>> = batch.iter().map(|record| Job::Replay(record, replay)).collect();
        outcomes.extend(plane::on_cox(cox, &jobs, replay.faults, log)?);
    }
    Ok(outcomes)
}

/// Records the steps up to each failure `runs` more times. A record comes back shorter if upstream had a free choice in
/// them, and then the difference is not a fault.
pub fn confirm(programs: &Programs, failures: &[(&Record, usize)], runs: usize) -> Result<Vec<Recording>> {
    let prefix = |(record, step): &(&Record, usize)| Scenario {
        header: record.scenario.header.clone(),
        steps: record.scenario.steps[..=*step].to_vec(),
    };
    let again = record(programs, &failures.iter().map(prefix).collect::<Vec<_>>(), runs)?;
    let merge = |((record, step), again): (&(&Record, usize), Recording)| {
        let mut recording = Recording { record: (*record).clone(), notes: Vec::new() };
        recording.keep_common(&again.record);
        let length = again.record.scenario.steps.len();
        if length <= *step {
            recording.end(length, again.notes.last().map_or("", String::as_str));
        }
        recording
    };
    Ok(failures.iter().zip(again).map(merge).collect())
}

/// Removes steps from a scenario for as long as it still fails. `test` returns the step at which each candidate fails.
pub fn shrink(
    mut scenario: Scenario,
    mut test: impl FnMut(&[Scenario]) -> Result<Vec<Option<usize>>>,
) -> Result<Scenario> {
    for _ in 0..SHRINK_ROUNDS {
        let singles: Vec<usize> = (0..scenario.steps.len().saturating_sub(1)).collect();
        let candidates: Vec<Scenario> = singles.iter().map(|index| without(&scenario, &[*index])).collect();
        let results = test(&candidates)?;
        let spare: Vec<usize> = singles.into_iter().filter(|index| results[*index].is_some()).collect();
        // Steps that can go one by one cannot always go together, so this tries ever longer runs of them.
        let candidates: Vec<Scenario> = (1..=spare.len()).map(|count| without(&scenario, &spare[..count])).collect();
        let results = if candidates.is_empty() { Vec::new() } else { test(&candidates)? };
        let Some((shorter, step)) =
            candidates.into_iter().zip(results).filter_map(|(it, step)| Some((it, step?))).next_back()
        else {
            break;
        };
        scenario = shorter;
        scenario.steps.truncate(step + 1);
    }
    Ok(scenario)
}

fn without(scenario: &Scenario, removed: &[usize]) -> Scenario {
    let mut steps: Vec<crate::step::Step> = Vec::new();
    for (index, step) in scenario.steps.iter().enumerate() {
        match steps.last_mut() {
            // The steps before it must still settle there.
            Some(last)
                if removed.contains(&index) && matches!((last.then, step.then), (Then::Race(_), Then::Settle(_))) =>
            {
                last.then = step.then;
            }
            _ if removed.contains(&index) => {}
            _ => steps.push(step.clone()),
        }
    }
    Scenario { header: scenario.header.clone(), steps }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::step::{Action, Step};

    #[test]
    fn shrinking_keeps_only_the_steps_that_a_failure_needs() {
        let step = |load| Step { action: Action::Load(load), then: Then::default() };
        let scenario = Scenario { steps: (0..12).map(step).collect(), ..crate::generate::scenario(0) };
        // It fails at 9, after 2 and one of 4 and 5.
        let failure = |scenario: &Scenario| {
            let has = |load| scenario.steps.iter().position(|it| *it == step(load));
            has(2).and(has(4).or(has(5))).and(has(9))
        };
        let shrunk = shrink(scenario, |candidates| Ok(candidates.iter().map(failure).collect())).unwrap();
        assert_eq!(shrunk.steps, [2, 5, 9].map(step));
    }
}
