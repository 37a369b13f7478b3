//! The record of an app's starts, stops and acknowledged commits, which is kept outside its volumes.
//!
//! All machines of a test share a kernel. So they append to one file, whose order is that of the events, and they have
//! one clock. A line is `TIME RUN NODE EVENT`, where the run is the time at which the container started.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

use crate::kubectl::PATIENCE as TIMEOUT;

const TAIL_BYTES: u64 = 1024;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The time as a [`Log`] has it: seconds since the kernel started, in steps of 10 ms.
pub fn now() -> Result<f64> {
    let text = fs::read_to_string("/proc/uptime").context("read /proc/uptime")?;
    text.split(' ').next().unwrap_or_default().parse().context("parse /proc/uptime")
}

/// A commit that the database has acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct Commit {
    pub time: f64,
    /// One more than that of the previous commit in the same data.
    pub number: u64,
}

/// One life of an app's container.
#[derive(Clone, Debug)]
pub struct Run {
    pub node: String,
    /// Before the database starts.
    pub started: f64,
    /// After the database has stopped. `None` if it still runs, or was killed.
    pub stopped: Option<f64>,
    pub commits: Vec<Commit>,
}

/// The runs that committed something, oldest first.
#[derive(Clone, Debug)]
pub struct History(pub Vec<Run>);

/// An app's log file.
pub struct Log(pub PathBuf);

impl Log {
    /// Fails if the app has found its data damaged, or if a run committed after a later one had.
    pub fn history(&self) -> Result<History> {
        let text = fs::read_to_string(&self.0).with_context(|| format!("read {}", self.0.display()))?;
        History::parse(&text).with_context(|| format!("check {}", self.0.display()))
    }

    /// Makes the app stop committing, or go on.
    pub fn set_idle(&self, is_idle: bool) -> Result<()> {
        let flag = self.0.with_extension("idle");
        let result = if is_idle { fs::write(&flag, "") } else { fs::remove_file(&flag) };
        result.with_context(|| format!("change {}", flag.display()))
    }

    /// Waits until the latest event is a commit on this node, at or after `time`.
    pub fn wait_for_commit(&self, node: &str, time: f64) -> Result<()> {
        let deadline = time.max(now()?) + TIMEOUT.as_secs_f64();
        loop {
            let line = self.last_line().unwrap_or_default();
            match line.split(' ').collect::<Vec<_>>()[..] {
                [at, _, writer, "commit", _] if writer == node && at.parse::<f64>()? >= time => return Ok(()),
                [_, _, _, "damaged", ..] => bail!("the data is damaged: {}: {line}", self.0.display()),
                _ => ensure!(now()? < deadline, "no commit on {node} after {time:.2}: {}: {line}", self.0.display()),
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn last_line(&self) -> Option<String> {
        let (mut file, mut tail) = (File::open(&self.0).ok()?, String::new());
        file.seek(SeekFrom::Start(file.metadata().ok()?.len().saturating_sub(TAIL_BYTES))).ok()?;
        file.read_to_string(&mut tail).ok()?;
        complete_lines(&tail).last().map(str::to_owned)
    }
}

fn complete_lines(text: &str) -> impl Iterator<Item = &str> {
    text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'))
}

impl History {
    fn parse(text: &str) -> Result<Self> {
        let mut runs: Vec<Run> = Vec::new();
        for line in complete_lines(text) {
            let [time, started, node, event] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else {
                bail!("the line `{line}` is too short");
            };
            let (time, started) = (time.parse()?, started.parse()?);
            let is_this_run = |run: &Run| run.started == started && run.node == node;
            if let Some(number) = event.strip_prefix("commit ") {
                let commit = Commit { time, number: number.parse().with_context(|| format!("parse `{line}`"))? };
                if let Some(run) = runs.last_mut().filter(|run| is_this_run(run)) {
                    run.commits.push(commit);
                    continue;
                }
                ensure!(!runs.iter().any(is_this_run), "a second writer: `{line}` follows another run's commit");
                runs.push(Run { node: node.to_owned(), started, stopped: None, commits: vec![commit] });
            } else if event == "stop" {
                runs.iter_mut().filter(|run| is_this_run(run)).for_each(|run| run.stopped = Some(time));
            } else {
                ensure!(event == "start", "the data is damaged: `{line}`");
            }
        }
        Ok(Self(runs))
    }

    /// The node of each run.
    pub fn nodes(&self) -> Vec<&str> {
        self.0.iter().map(|run| run.node.as_str()).collect()
    }

    /// The last two runs, the older one first.
    pub fn last_change(&self) -> Result<(&Run, &Run)> {
        let [.., old, new] = &self.0[..] else { bail!("the app has run only on {:?}", self.nodes()) };
        Ok((old, new))
    }
}

impl Run {
    /// The commits of this run that the data of the next one lacks.
    pub fn lost_in(&self, next: &Self) -> &[Commit] {
        let resumed = next.commits.first().map_or(0, |commit| commit.number);
        &self.commits[self.commits.partition_point(|commit| commit.number < resumed)..]
    }

    /// The time from the first to the last of [`Self::lost_in`].
    pub fn seconds_lost_in(&self, next: &Self) -> f64 {
        let lost = self.lost_in(next);
        lost.first().zip(lost.last()).map_or(0.0, |(first, last)| last.time - first.time)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const FAILOVER: &str = "1 1 m2 start\n2 1 m2 commit 1\n3 1 m2 commit 2\n5 1 m2 commit 3\n\
        6 6 m3 start\n7 6 m3 commit 2\n";

    #[test]
    fn a_history_shows_lost_commits_second_writers_and_damage() {
        let history = History::parse(FAILOVER).unwrap();
        let (old, new) = history.last_change().unwrap();
        assert_eq!((old.lost_in(new).len(), old.seconds_lost_in(new)), (2, 2.0));
        for (line, expected) in [("8 1 m2 commit 4\n", "second writer"), ("8 8 m3 damaged no table\n", "damaged")] {
            let error = History::parse(&format!("{FAILOVER}{line}")).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
