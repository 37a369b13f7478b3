//! Tells the user when a request that cancels a run has to wait for a running migration.

use std::time::Duration;

use app::status::Outcome;
use app::{Status, Step};
use app_objects::object::AWAITING_JOB;
use tokio::time::{Instant, sleep};
use util::terminal::escape_line;

use crate::commands::Session;
use crate::output::note;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// For the controller to take up the request. `cox app status` shows a wait that starts later.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Call it after the request, with the status from `before` it. It returns once the run of that status has ended, or
/// waits for a Job. The request is stored, so a failure to find out is no error.
pub async fn report(session: &Session, name: &str, before: &Status) {
    let may_have_job = |run: &&app::status::Run| run.steps.last().is_some_and(|time| time.step >= Step::PreHooks);
    let Some(run) = before.runs.first().filter(|run| run.outcome == Outcome::Running).filter(may_have_job) else {
        return;
    };
    let deadline = Instant::now() + TIMEOUT;
    while let Ok((_, status)) = session.get(name).await {
        if let Some(wait) = status.conditions.iter().find(|condition| condition.reason == AWAITING_JOB) {
            return note(&format!("note: the request takes effect later: {}", escape_line(&wait.message)));
        }
        if !status.runs.iter().any(|it| it.number == run.number && it.outcome == Outcome::Running) {
            return;
        }
        if Instant::now() >= deadline {
            let flag = &session.namespace_flag;
            return note(&format!("note: run {} has not ended yet; see `cox app status {name}{flag}`", run.number));
        }
        sleep(POLL_INTERVAL).await;
    }
}
