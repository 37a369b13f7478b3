//! Why a Job or CronJob fails.

use util::sort::Sort;

use super::{admission, pod, workload};
use crate::cause::{Cause, Health, Reason, group};
use crate::engine::{Engine, last_seen};
use crate::fields::Fields as _;
use crate::text::{count, with_message};
use crate::world::Object;

fn is_complete(job: &Object) -> bool {
    job.condition_if("Complete", "True").or(job.condition_if("SuccessCriteriaMet", "True")).is_some()
}

fn failure(job: &Object) -> Option<&json::Value> {
    job.condition_if("Failed", "True").or(job.condition_if("FailureTarget", "True"))
}

pub(super) fn diagnose<'w>(engine: &Engine<'w>, job: &'w Object) -> Cause {
    let title = engine.title(&job.key);
    if is_complete(job) {
        return Cause::state(job, format!("{title} has completed"), Vec::new());
    }
    let mut pods = engine.pods_of(&job.key);
    pods.order_by_key(|pod| std::cmp::Reverse(pod.created()));
    let is_failed =
        |pod: &Object| pod.text("status.phase") == "Failed" && !pod::was_disrupted(pod) && !pod.is_deleting();
    let of_failed = || group(pods.iter().filter(|pod| is_failed(pod)).flat_map(|pod| pod::causes(engine, pod)));
    if let Some(condition) = failure(job) {
        let cause = match condition.text("reason") {
            "DeadlineExceeded" => {
                let deadline = job.number("spec.activeDeadlineSeconds").unwrap_or(0);
                let text = format!("{title} has failed: it did not finish within its deadline of {deadline} s");
                Cause::broken(job, Reason::JobDeadlineExceeded, text).suggest("raise activeDeadlineSeconds")
            }
            "BackoffLimitExceeded" => {
                let attempts =
                    job.number("status.failed").unwrap_or(0).max(job.number("spec.backoffLimit").unwrap_or(0) + 1);
                Cause::broken(
                    job,
                    Reason::JobFailed,
                    format!("{title} has failed after {}", count(attempts, "attempt")),
                )
            }
            _ => Cause::broken(
                job,
                Reason::JobFailed,
                with_message(format!("{title} has failed"), condition.text("message")),
            ),
        };
        let is_unexplained = cause.reason == Reason::JobFailed && pods.is_empty();
        let note = "its Pods were deleted; with restartPolicy: Never, a Job keeps them and their logs";
        return cause.detail(if is_unexplained { note } else { "" }).because(of_failed());
    }
    if job.flag("spec.suspend") {
        let resume = engine.command_on("patch", &job.key, r#"-p '{"spec":{"suspend":false}}'"#);
        return Cause::notice(job, Reason::State, format!("{title} is suspended"))
            .suggest(format!("if it should run now: {resume}"));
    }
    let mut causes = group(pods.iter().filter(|pod| !pod::has_ended(pod)).flat_map(|pod| pod::causes(engine, pod)));
    causes.extend(workload::creation_failure(engine, job, &pods, 1));
    if pods.first().is_some_and(|newest| is_failed(newest)) {
        causes.extend(of_failed().into_iter().map(|cause| cause.at_most(Health::Degraded)));
    }
    let (succeeded, completions) = (job.number("status.succeeded").unwrap_or(0), job.number("spec.completions"));
    let state = Cause::state(
        job,
        format!("{title} has {succeeded} of {}", count(completions.unwrap_or(1), "completion")),
        causes,
    );
    match job.number("status.failed").filter(|failed| *failed > 0) {
        Some(failed) => state.aside(count(failed, "failed attempt")),
        None => state,
    }
    .at_least(Health::Progressing)
}

pub(super) fn diagnose_cron_job<'w>(engine: &Engine<'w>, cron_job: &'w Object) -> Cause {
    let title = engine.title(&cron_job.key);
    if cron_job.flag("spec.suspend") {
        return Cause::notice(cron_job, Reason::State, format!("{title} is suspended"));
    }
    let scheduled = cron_job.time("status.lastScheduleTime");
    let warning = engine.events(cron_job).find(|event| event.text("type") == "Warning");
    let warning = warning.filter(|event| scheduled.is_none_or(|scheduled| last_seen(event) > scheduled));
    let mut causes: Vec<Cause> = Vec::from_iter(warning.map(|event| match event.text("reason") {
        "FailedCreate" if !event.text("message").contains("already exists") => {
            admission::refusal(engine, cron_job, event.text("message"))
        }
        reason => Cause::notice(cron_job, Reason::WarningEvent, with_message(reason, event.text("message"))),
    }));
    // The runs in progress count, and the last one that finished.
    let mut jobs = engine.owned_of_kind(cron_job, "Job");
    jobs.order_by_key(|job| std::cmp::Reverse((job.created(), job.name())));
    let (finished, running): (Vec<_>, Vec<_>) =
        jobs.into_iter().partition(|it| is_complete(it) || failure(it).is_some());
    // The history limit may have removed the success that followed a failure.
    let succeeded = cron_job.time("status.lastSuccessfulTime");
    let last = finished.into_iter().next().filter(|job| succeeded.is_none_or(|time| time < job.created()));
    let has_failed = last.is_some_and(|job| failure(job).is_some());
    causes.extend(running.into_iter().chain(last).filter_map(|job| engine.diagnose(job)));
    let text = match scheduled {
        _ if has_failed => format!("{title}: its last run failed"),
        Some(time) => format!("{title} last started a Job {} ago", engine.since(time)),
        None => format!("{title} has not run yet"),
    };
    Cause::state(cron_job, text, causes)
}
