//! Brings a temporary copy of volumes to one instant: rounds while the Pods run, and one while they are paused.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};

use crate::blocks::Replica;
use crate::staging::Staging;
use crate::stamps::SETTLE_TIME;
use crate::{Attempt, Failure, Host, Survey, Tracker, priority};

/// How often a pause is tried. An fsync that outlasts one is usually over at the next.
const MAX_PAUSES: usize = 5;
/// How many pauses may be too short for the files. More would only stop the app again.
const MAX_SLOW_READS: usize = 2;
/// How many rounds come before each pause, at most.
const MAX_ROUNDS: usize = 4;
/// After a round that sent less than this, the pause starts.
pub const SMALL_ROUND: u64 = 32 << 20;
const CHEAP_ROUND: Duration = Duration::from_millis(100);

/// Volumes at one instant, apart from the files that stay in place.
pub(crate) struct Captured {
    pub tracker: Tracker,
    pub staging: Staging,
}

/// Raises `longest_pause` with each pause, also one that fails.
pub(crate) fn run(
    survey: &Survey,
    attempt: Attempt,
    host: &dyn Host,
    longest_pause: &mut Option<Duration>,
) -> Result<Captured> {
    let needed = survey.bytes.active;
    let cutoff = survey.cutoff(attempt, host.spare()?).ok_or(Failure::NoSpace(needed))?;
    let (mut tracker, staging) = (Tracker::new(survey, cutoff)?, Staging::create(&survey.storage)?);
    let on_resume = &mut |pause: Duration| *longest_pause = Some(pause).max(*longest_pause);
    converge(&mut tracker, survey, &mut staging.replica(host, needed), host, on_resume)?;
    survey.volumes.iter().try_for_each(|volume| volume.root.ensure_in_place())?;
    Ok(Captured { tracker, staging })
}

/// Returns the replica's instant.
pub(crate) fn converge(
    tracker: &mut Tracker,
    survey: &Survey,
    replica: &mut dyn Replica,
    host: &dyn Host,
    on_resume: &mut (dyn FnMut(Duration) + Send),
) -> Result<Instant> {
    let check = || Ok(host.check()?);
    let (mut pauses, mut slow_reads) = (0, 0);
    loop {
        for number in 0..=MAX_ROUNDS {
            let (started, is_first) = (Instant::now(), !tracker.has_started());
            let round = tracker.catch_up(survey, replica, &check)?;
            // The changes of a long wait need no second round if they are few, unless that may cheaply save the pause.
            let is_enough = number > 0 || !is_first && started.elapsed() > CHEAP_ROUND;
            if round.is_quiet {
                return Ok(started);
            } else if is_enough && round.bytes < SMALL_ROUND {
                break;
            }
        }
        let instant = Instant::now();
        // On a thread of its own, which takes its priority with it.
        let paused = std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("volume-pause".to_owned()).spawn_scoped(scope, || {
                priority::raise();
                tracker.finish(survey, replica, host.pause()?, on_resume)
            });
            thread.context("start a thread")?.join().map_err(|_| anyhow!("a thread crashed"))?
        });
        let Err(error) = paused else { return Ok(instant) };
        if !error.downcast_ref().is_some_and(Failure::is_of_pause) {
            return Err(error);
        }
        slow_reads += usize::from(matches!(error.downcast_ref(), Some(Failure::SlowRead(_))));
        pauses += 1;
        if pauses == MAX_PAUSES || slow_reads == MAX_SLOW_READS {
            return Err(error.downcast::<Failure>().map_or_else(|other| other, Into::into));
        }
        // The app catches up. If it writes nothing meanwhile, no pause is needed.
        std::thread::sleep(SETTLE_TIME + SETTLE_TIME / 10);
    }
}
