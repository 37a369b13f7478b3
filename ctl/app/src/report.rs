//! The text of `cox app status` and `cox app list`. No IO.

use app::status::{Condition, Outcome, READY, Run, Trigger};
use app::{Fault, Right, Status, Step};
use app_objects::object::{AWAITING_JOB, App, BLOCKED, Obstacle, QUEUED};
use app_objects::words::{self, short};
use diagnose_fetch::AppHealth;
use util::terminal::escape_line;

pub const MIGRATION_NOTE: &str = "note: a rollback undoes no migration";
/// `cox app grant` shows all.
const MAX_RIGHTS_SHOWN: usize = 20;

pub fn ready(status: &Status) -> Option<&Condition> {
    status.conditions.iter().find(|condition| condition.kind == READY)
}

/// The condition `Ready`, if it says why the App cannot start a run.
pub fn obstacle(status: &Status) -> Option<&Condition> {
    ready(status).filter(|ready| Obstacle::parse(&ready.reason).is_some())
}

/// A line for a command that has left an App with nothing to deploy.
pub fn awaits_promotion(id: &app::Id) -> String {
    format!("It deploys nothing until you run: cox app promote SOURCE {id}\n")
}

/// What changes the App's revision, unless that is simply the next commit.
fn next_change(app: &App, status: &Status) -> Option<String> {
    let promotion = app.spec.promotion.as_ref().filter(|it| it.is_in_force(status.promotion.as_ref()));
    let (id, name) = (&app.id, &app.id.name);
    Some(match (app.spec.promote_only, status.held) {
        (true, true) => format!("note: rolled back until the next `cox app promote SOURCE {id}`"),
        (true, false) => format!("note: it deploys no push, and waits for `cox app promote SOURCE {id}`"),
        (false, true) => format!("note: rolled back until the next commit, or `cox app retry {name}`"),
        (false, false) => format!("note: the promotion from {} lasts until the next commit", promotion?.source()),
    })
}

/// A line for each run, followed by what the runs do not show.
pub fn status(app: &App, status: &Status, is_wide: bool) -> String {
    let row = |run: &Run| {
        let (revision, outcome) = (short(&run.revision).to_owned(), outcome(run).to_owned());
        match is_wide {
            true => vec![
                run.number.to_string(),
                revision,
                outcome,
                run.started_at.clone(),
                run.subject.clone(),
                detail(run),
            ],
            false => vec![revision, outcome, detail(run)],
        }
    };
    let header = is_wide.then(|| cells(&["RUN", "REVISION", "OUTCOME", "STARTED", "SUBJECT", "DETAIL"]));
    let mut text = table(header.into_iter().chain(status.runs.iter().map(row)).collect());
    let newest = status.runs.first();
    if let Some(canary) = newest.and_then(|run| run.canary.as_deref()) {
        let end_of_row = text.split_inclusive('\n').take(1 + usize::from(is_wide)).map(str::len).sum();
        text.insert_str(end_of_row, &format!("  {}\n", escape_line(canary)));
    }
    let has_run_hooks = |run: &Run| run.steps.iter().any(|time| matches!(time.step, Step::PreHooks | Step::PostHooks));
    // After a force push to a bad revision, the newest run does not show why the App is not ready.
    let is_unexplained = |ready: &&Condition| {
        ready.status == app::status::ConditionStatus::False && newest.is_none_or(|run| run.failure.is_none())
    };
    let problem = obstacle(status).filter(|_| !app.awaits_promotion(status)).or(ready(status).filter(is_unexplained));
    let is_retried = |run: &&Run| run.failure.as_ref().is_some_and(|failure| failure.fault == Fault::Environment);
    let retried = newest.filter(|run| run.outcome == Outcome::Failed && !app.spec.suspend).filter(is_retried);
    let waiting = status.conditions.iter().find(|it| [QUEUED, BLOCKED, AWAITING_JOB].contains(&it.reason.as_str()));
    let notes = [
        newest.and_then(|run| missing_rights(&run.failure.as_ref()?.missing_rights)),
        waiting.map(|waiting| format!("note: {}", escape_line(&waiting.message))),
        retried.map(|_| "note: the revision is not at fault, so it is being retried".to_owned()),
        problem.map(|problem| format!("problem: {}", escape_line(&problem.message))),
        (problem.is_none() && newest.is_none()).then(|| "nothing has been deployed yet".to_owned()),
        app.is_deleted.then(|| "note: the App is being deleted".to_owned()),
        app.spec.suspend.then(|| format!("note: suspended until `cox app resume {}`", app.id.name)),
        next_change(app, status),
        newest
            .filter(|run| run.outcome == Outcome::RolledBack && has_run_hooks(run))
            .map(|_| MIGRATION_NOTE.to_owned()),
    ];
    text.extend(notes.into_iter().flatten().map(|note| note + "\n"));
    text.extend(warnings(status).iter().map(|warning| format!("warning: {}\n", escape_line(warning))));
    text
}

/// The last line of `cox app status`. `why` is the command that explains a problem.
pub fn health(health: &AppHealth, why: &str) -> String {
    let problem = health.problem.as_ref().map(|problem| format!(": {}; see `{why}`", escape_line(problem)));
    format!("health: {}{}\n", health.state.name(), problem.unwrap_or_default())
}

/// The warnings of the newest run, and those that still apply to what is deployed.
fn warnings(status: &Status) -> Vec<&str> {
    let has_passed = |run: &&Run| matches!(run.outcome, Outcome::Live | Outcome::Replaced);
    let applied = status.runs.iter().filter(has_passed).find(|run| !run.unchanged);
    let mut all: Vec<&str> = Vec::new();
    for warning in status.runs.first().into_iter().chain(applied).flat_map(|run| &run.warnings) {
        if !all.contains(&warning.as_str()) {
            all.push(warning);
        }
    }
    all
}

/// A heading and a line for each right, without a final line break. `None` if there are no rights.
pub fn missing_rights(rights: &[Right]) -> Option<String> {
    let line = |right: &Right| format!("\n  {}", escape_line(&right.to_string()));
    let lines: String = rights.iter().take(MAX_RIGHTS_SHOWN).map(line).collect();
    let more = match rights.len().saturating_sub(MAX_RIGHTS_SHOWN) {
        0 => String::new(),
        count => format!("\n  and {count} more"),
    };
    (!rights.is_empty()).then(|| format!("missing rights:{lines}{more}"))
}

pub fn outcome(run: &Run) -> &'static str {
    match run.outcome {
        Outcome::Running => "running",
        Outcome::Live => "live",
        Outcome::Replaced => "replaced",
        Outcome::Failed => "failed",
        Outcome::RolledBack => "rolled back",
        Outcome::Canceled => "canceled",
    }
}

fn detail(run: &Run) -> String {
    let step = run.steps.last().map(|time| words::step(time.step));
    match (run.outcome, &run.failure) {
        (Outcome::Running, None) => step.unwrap_or("queued").to_owned(),
        (Outcome::Running, Some(failure)) => format!("{}, after: {}", step.unwrap_or("queued"), failure.message),
        (Outcome::Canceled, _) => step.map(|step| format!("during {step}")).unwrap_or_default(),
        (Outcome::Failed, Some(failure)) => format!("{}: {}", words::step(failure.step), failure.message),
        (_, Some(failure)) => failure.message.clone(),
        (_, None) if run.unchanged => "unchanged, so nothing was applied".to_owned(),
        (_, None) => times(run),
    }
}

/// Such as `tested 12 s, built 31 s, rolled out 2 s`.
fn times(run: &Run) -> String {
    let groups: [(&str, &[Step]); 7] = [
        ("tested", &[Step::Test]),
        ("built", &[Step::Build]),
        ("scanned", &[Step::Scan]),
        ("ran hooks", &[Step::PreHooks, Step::PostHooks]),
        ("rolled out", &[Step::Apply, Step::Rollout]),
        ("load-tested", &[Step::Load]),
        ("drilled", &[Step::Drill]),
    ];
    let times = groups.into_iter().filter_map(|(verb, steps)| {
        let times = run.steps.iter().filter(|time| steps.contains(&time.step)).filter_map(|time| time.milliseconds);
        Some(format!("{verb} {} s", times.reduce(u64::saturating_add)?.saturating_add(500) / 1000))
    });
    let cause = match run.trigger {
        Trigger::Rollback => Some("rolled back to on request".to_owned()),
        Trigger::Rebuild => Some("its image was lost".to_owned()),
        _ => None,
    };
    let origin = run.promoted_from.as_ref().map(|source| format!("promoted from {source}"));
    cause.into_iter().chain(origin).chain(times).collect::<Vec<String>>().join(", ")
}

/// A table of Apps. `healths` has their order.
pub fn list(apps: &[(App, Status)], healths: &[AppHealth], has_namespace: bool) -> String {
    let row = |((app, status), health): (&(App, Status), &AppHealth)| {
        let source = app.spec.chart.as_ref().map(|chart| &chart.url).or(app.spec.url.as_ref());
        let message = ready(status).map_or("waiting for the controller", |ready| &ready.message);
        let is_ready = ready(status).is_some_and(|ready| ready.status == app::status::ConditionStatus::True);
        // What serves matters more than what is being delivered.
        let message = match &health.problem {
            Some(problem) if is_ready => problem.clone(),
            Some(problem) => format!("{problem}; {message}"),
            None => message.to_owned(),
        };
        vec![
            app.id.namespace.clone(),
            app.id.name.clone(),
            status.last_applied_revision.as_deref().map_or("-", short).to_owned(),
            health.state.name().to_owned(),
            source.map(|url| util::redact::url(url).into_owned()).unwrap_or_default(),
            format!("{}{message}", if app.spec.suspend { "suspended; " } else { "" }),
        ]
    };
    let header = cells(&["NAMESPACE", "NAME", "LIVE", "HEALTH", "SOURCE", "STATUS"]);
    let rows = [header].into_iter().chain(apps.iter().zip(healths).map(row));
    table(rows.map(|mut row| row.split_off(usize::from(!has_namespace))).collect())
}

pub fn cells(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

/// Aligns rows of equal length, and escapes their control characters.
pub fn table(mut rows: Vec<Vec<String>>) -> String {
    rows.iter_mut().flatten().for_each(|cell| *cell = escape_line(cell).into_owned());
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
    let line = |row: &Vec<String>| {
        let cells = row.iter().enumerate().map(|(column, cell)| format!("{cell:0$}  ", width(column).min(80)));
        cells.collect::<String>().trim_end().to_owned() + "\n"
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    fn text(fields: json::Value) -> String {
        status(&App::default(), &app_objects::object::status(&json!({"status": fields})), false)
    }

    #[test]
    fn each_run_is_one_line() {
        let failure = json!({"step": "rollout", "fault": "Revision", "message": "container web exits\n\u{1b}[2J"});
        let steps = [("fetch", 300), ("test", 12_000), ("build", 30_700), ("apply", 400), ("rollout", 1_500)];
        let steps = steps.map(|(step, milliseconds)| json!({"step": step, "milliseconds": milliseconds}));
        let runs = json!([
            {"revision": "4f2a9c1e".repeat(5), "outcome": "RolledBack", "failure": failure},
            {"revision": "b81d03e0".repeat(5), "outcome": "Live", "steps": steps},
        ]);
        let expected = "4f2a9c1  rolled back  container web exits\\n^[[2J\n\
                        b81d03e  live         tested 12 s, built 31 s, rolled out 2 s\n";
        assert_eq!(text(json!({"runs": runs})), expected);
    }

    #[test]
    fn a_list_shows_the_problem_of_a_deployed_app() {
        let ready = json!({
            "type": "Ready", "status": "True", "reason": "", "message": "a is deployed", "lastTransitionTime": "",
        });
        let fields = json!({"status": {"conditions": [ready], "lastAppliedRevision": "a"}});
        let apps = [(); 2].map(|()| (App::default(), app_objects::object::status(&fields)));
        let down = AppHealth { state: diagnose_fetch::AppState::Broken, problem: Some("no\nPod".to_owned()) };
        let expected = "NAME  LIVE  HEALTH   SOURCE  STATUS\n      a     broken           no\\nPod\n      \
                        a     unknown          a is deployed\n";
        assert_eq!(list(&apps, &[down.clone(), AppHealth::default()], false), expected);
        assert_eq!(health(&down, "cox why"), "health: broken: no\\nPod; see `cox why`\n");
    }

    #[test]
    fn only_the_newest_run_shows_its_canary() {
        let runs = json!([
            {"revision": "b", "outcome": "Running", "steps": [{"step": "rollout"}], "canary": "0 of 9\nfailed"},
            {"revision": "a", "outcome": "Live", "canary": "earlier"},
        ]);
        assert_eq!(text(json!({"runs": runs.clone()})), "b  running  rollout\n  0 of 9\\nfailed\na  live\n");
        let wide = status(&App::default(), &app_objects::object::status(&json!({"status": {"runs": runs}})), true);
        assert_eq!(wide.lines().nth(2), Some("  0 of 9\\nfailed"));
    }

    #[test]
    fn warnings_outlast_an_unchanged_run() {
        let runs = json!([
            {"revision": "c", "outcome": "Live", "unchanged": true, "warnings": ["one\nline"]},
            {"revision": "b", "outcome": "Replaced", "warnings": ["one\nline", "no probe"]},
            {"revision": "a", "outcome": "Replaced", "warnings": ["fixed since"]},
        ]);
        let expected = "c  live      unchanged, so nothing was applied\nb  replaced\na  replaced\n\
                        warning: one\\nline\nwarning: no probe\n";
        assert_eq!(text(json!({"runs": runs})), expected);
    }

    #[test]
    fn a_failing_poll_is_shown_although_it_has_no_run() {
        let ready = json!({
            "type": "Ready", "status": "False", "reason": "PollFailed", "message": "down", "lastTransitionTime": "",
        });
        assert_eq!(text(json!({"conditions": [ready]})), "problem: down\n");
        assert_eq!(text(json!({})), "nothing has been deployed yet\n");
    }
}
