//! Which release `cox app promote` takes, and whether it may. No IO.

use anyhow::{Context as _, Result, bail, ensure};
use app::promotion::Promotion;
use app::status::{Outcome, Run};
use app::{Id, Image, Spec, Status};
use app_objects::object::App;
use app_objects::words::short;
use app_releases::{History, Stored};

use crate::commands::spec_run;

/// The App's name and namespace, for a command in a hint.
fn words(id: &Id) -> String {
    format!("{} -n {}", id.name, id.namespace)
}

/// What an App's revisions are of. It is the same for a repository's HTTPS and SSH addresses.
fn origin(spec: &Spec) -> String {
    let chart = spec.chart.as_ref().map(|it| format!("the chart {} of {}", it.name, app_source::location(&it.url)));
    Vec::from_iter(chart.into_iter().chain(spec.url.as_deref().map(app_source::location))).join(" with values from ")
}

/// Fails unless `target` can deploy a revision of `source` now.
pub fn ensure_compatible(source: &App, target: &App) -> Result<()> {
    ensure!(source.id != target.id, "they are the same App\nhint: name each as NAMESPACE/NAME");
    ensure!(!target.is_deleted, "{} is being deleted", target.id);
    if let Some(why) = &target.invalid {
        bail!("{} is invalid: {why}", target.id);
    }
    ensure!(!target.spec.suspend, "{} is suspended\nhint: run `cox app resume {}`", target.id, words(&target.id));
    let (theirs, own) = (origin(&source.spec), origin(&target.spec));
    ensure!(
        theirs == own,
        "{} deploys {theirs}, but {} deploys {own}\nhint: both need the same source; `cox app set --repo` changes it",
        source.id,
        target.id
    );
    Ok(())
}

/// The source's good release whose revision starts with `revision`, or else the live one.
pub fn release<'a>(source: &App, status: &Status, history: &'a History, revision: Option<&str>) -> Result<&'a Stored> {
    let (id, words) = (&source.id, words(&source.id));
    let none = || format!("{id} has no live release\nhint: see `cox app status {words}`");
    let live = history.good.first().with_context(none)?;
    let named = format!("pass `--revision {}` for its last good release", short(&live.revision.id));
    let release = match revision {
        Some(start) => {
            let stored = Vec::from_iter(history.good.iter().map(|it| short(&it.revision.id))).join(", ");
            let mut found = history.good.iter().filter(|it| !start.is_empty() && it.matches(start));
            let newest = found.next().with_context(|| format!("{id} has no good release {start}; stored: {stored}"))?;
            ensure!(
                found.all(|other| other.matching(start) == newest.matching(start)),
                "several revisions of {id} start with {start}; stored: {stored}"
            );
            newest
        }
        // The user may have tested either version.
        None => match status.runs.first().filter(|run| run.outcome == Outcome::Running && run.retries == 0) {
            Some(run) => bail!(
                "{id} is still deploying {}\nhint: wait with `cox app logs -f {words}`, or {named}",
                short(&run.revision)
            ),
            None if history.is_dirty => bail!("{id} runs a release that has not passed\nhint: {named}"),
            None => live,
        },
    };
    ensure!(
        source.spec.chart.is_some() || !release.revision.reference.is_empty(),
        "that release came from `cox deploy`, so it has no commit\nhint: run `cox app retry {words}` first"
    );
    Ok(release)
}

/// A note if the source has rejected a revision that is newer than its live `release`.
pub fn newer_failure(source: &Id, status: &Status, release: &Stored) -> Option<String> {
    let run = status.runs.first().filter(|run| run.failure.is_some() && !release.matches(&run.revision))?;
    Some(format!(
        "note: {} has failed in {source}, where {} is live",
        short(&run.revision),
        short(&release.revision.id)
    ))
}

/// The value of `spec.promotion`. `revision` may name an earlier commit that gave the source the same release. A later
/// one may differ for the target, which has manifests of its own.
pub fn promotion(source: &Id, release: &Stored, revision: Option<&str>, now: String) -> Promotion {
    Promotion {
        namespace: source.namespace.clone(),
        name: source.name.clone(),
        revision: revision.and_then(|start| release.matching(start)).unwrap_or(&release.revision.id).to_owned(),
        reference: release.revision.reference.clone(),
        images: release.images.iter().map(|image| Image { promoted_from: None, ..image.clone() }).collect(),
        requested_at: now,
    }
}

/// The run of an earlier promotion of the same release, unless something has replaced that.
pub fn repeated<'a>(target: &App, status: &'a Status, promotion: &Promotion) -> Option<&'a Run> {
    let earlier = target.spec.promotion.as_ref()?;
    let is_same = Promotion { requested_at: promotion.requested_at.clone(), ..earlier.clone() } == *promotion;
    let run = spec_run(target, status).filter(|run| Some(*run) == status.runs.first())?;
    (is_same && earlier.is_in_force(status.promotion.as_ref())).then_some(run)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use app::promotion::State;
    use app::status::Trigger;
    use app::{Release, Revision};
    use json::{Value, json};

    use super::*;

    fn app(namespace: &str, spec: Value) -> App {
        App::parse(&json!({"metadata": {"namespace": namespace, "name": "shop"}, "spec": spec}))
    }

    fn git(url: &str) -> Value {
        json!({"url": url, "secretRef": {"name": "git"}})
    }

    fn stored(id: &str, reference: &str) -> Stored {
        let revision = Revision { id: id.into(), reference: reference.into() };
        Stored::new(&Release { revision, ..Release::default() }, String::new(), &[])
    }

    #[test]
    fn both_apps_need_the_same_source() {
        const URL: &str = "https://git.example/team/shop.git";
        let chart = |name: &str| json!({"chart": {"url": "oci://registry.example/charts", "name": name}});
        for (source, target, expected) in [
            (git(URL), git("git@Git.example:team/shop"), ""),
            (git(URL), git("ssh://git@git.example:2222/team/shop.git/"), ""),
            (git(URL), git("https://git.example/team/blog.git"), "but production/shop deploys git.example/team/blog"),
            (git(URL), json!({"url": URL, "suspend": true}), "cox app resume shop -n production"),
            (git(URL), chart("redis"), "deploys the chart redis of registry.example/charts"),
            (chart("redis"), chart("redis"), ""),
            (chart("redis"), chart("mysql"), "both need the same source"),
        ] {
            let result = ensure_compatible(&app("staging", source), &app("production", target));
            let message = result.err().map(|error| error.to_string()).unwrap_or_default();
            assert!(message.contains(expected) && message.is_empty() == expected.is_empty(), "{expected}: {message}");
        }
        assert!(ensure_compatible(&app("staging", git(URL)), &app("staging", git(URL))).is_err());
    }

    #[test]
    fn only_a_release_that_has_passed_is_taken() {
        let source = app("staging", git("https://git.example/shop"));
        let good = [stored("bb", "refs/heads/main"), stored("aa", "refs/heads/main"), stored("dd", "")];
        for (count, outcome, is_dirty, revision, expected) in [
            (3, Outcome::Live, false, None, Ok("bb")),
            (3, Outcome::RolledBack, false, None, Ok("bb")),
            (3, Outcome::Running, true, Some("a"), Ok("aa")),
            (0, Outcome::Failed, false, None, Err("has no live release")),
            (3, Outcome::Running, false, None, Err("is still deploying cc")),
            (3, Outcome::Failed, true, None, Err("pass `--revision bb`")),
            (3, Outcome::RolledBack, false, Some("cc"), Err("no good release cc; stored: bb, aa, dd")),
            (3, Outcome::Live, false, Some(""), Err("no good release")),
            (3, Outcome::Live, false, Some("dd"), Err("came from `cox deploy`")),
        ] {
            let mut history = History::default();
            (history.good, history.is_dirty) = (good[..count].to_vec(), is_dirty);
            let status =
                Status { runs: vec![Run { revision: "cc".into(), outcome, ..Run::default() }], ..Status::default() };
            match (release(&source, &status, &history, revision), expected) {
                (Ok(release), Ok(id)) => assert_eq!(release.revision.id, id),
                (Err(error), Err(text)) => assert!(error.to_string().contains(text), "{error}"),
                (result, _) => unreachable!("{expected:?}: {result:?}"),
            }
        }
    }

    #[test]
    fn a_named_revision_is_never_taken_for_another() {
        let source = app("staging", json!({"chart": {"url": "oci://registry.example/charts", "name": "redis"}}));
        for (good, start, expected) in [
            ("1.2.10 1.2.1", "1.2.1", "1.2.1"),
            ("1.2.10 1.2.1-rc.1", "1.2.1", "has no good release 1.2.1"),
            ("1.2.10@aa 1.2.1@bb", "1.2.1", "1.2.1@bb"),
            ("1.2.1@aa 1.2.1@bb", "1.2.1@b", "1.2.1@bb"),
            ("1.2.1@aa 1.2.1@bb", "1.2.1", "several revisions"),
            ("ab ac", "a", "several revisions"),
            ("ab ab", "a", "ab"),
        ] {
            let mut history = History::default();
            history.good = good.split(' ').map(|id| stored(id, "")).collect();
            match release(&source, &Status::default(), &history, Some(start)) {
                Ok(release) => assert_eq!(release.revision.id, expected, "{start} among {good}"),
                Err(error) => assert!(expected.contains(' ') && error.to_string().contains(expected), "{error}"),
            }
        }
    }

    #[test]
    fn a_named_commit_is_promoted_although_a_later_one_has_the_same_release() {
        let (mut release, later) = (stored("aa", ""), Revision { id: "bb".into(), ..Revision::default() });
        release.rename(&Release { revision: later, ..Release::default() });
        let promoted = |revision| promotion(&Id::default(), &release, revision, String::new()).revision;
        assert_eq!([promoted(None), promoted(Some("a"))], ["bb", "aa"]);
    }

    #[test]
    fn a_promotion_is_repeated_only_while_its_run_is_the_newest() {
        let source = Id { namespace: "staging".into(), name: "shop".into() };
        let of = |revision: &str, now: &str| promotion(&source, &stored(revision, "refs/heads/main"), None, now.into());
        let target = app("production", json!({"url": "https://git.example/shop", "promotion": of("aa", "earlier")}));
        let run = Run { spec_hash: target.spec_hash.clone(), outcome: Outcome::Live, ..Run::default() };
        let state = State { request: of("aa", "earlier").request(), ..State::default() };
        let mut status = Status { runs: vec![run.clone()], promotion: Some(state), ..Status::default() };
        assert_eq!(repeated(&target, &status, &of("aa", "now")), Some(&run));
        assert_eq!(repeated(&target, &status, &of("bb", "now")), None);
        status.runs.insert(0, Run { trigger: Trigger::Rollback, ..run });
        assert_eq!(repeated(&target, &status, &of("aa", "now")), None);
    }
}
