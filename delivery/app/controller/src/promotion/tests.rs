//! Drives the plan through the histories of an App that gets promotions.
#![allow(clippy::unwrap_used, clippy::panic)]

use app::status::Outcome;
use app::{Failure, Fault, Release, Step};

use super::*;
use crate::plan::{self, Action, Activity, Facts};
use crate::runs;

fn revision(id: &str) -> Revision {
    Revision { id: id.to_owned(), reference: String::new() }
}

/// An App whose runs end at once. A revision that starts with `bad` is rolled back.
#[derive(Default)]
struct Model {
    app: App,
    status: Status,
    polled: Option<Revision>,
    lost: Option<Revision>,
    /// No run can start, as during a migration.
    is_busy: bool,
    history: Vec<Stored>,
    /// What each run did, such as `build:a`.
    log: Vec<String>,
}

impl Model {
    fn happen(&mut self, index: usize, event: &str) {
        let (app, unique) = (&mut self.app, index.to_string());
        match event.split_once(' ').unwrap_or((event, "")) {
            ("push", id) => self.polled = Some(revision(id)),
            ("promote", id) => {
                let (namespace, name, revision) = ("staging".into(), "shop".into(), id.into());
                app.spec_hash.clone_from(&unique);
                app.spec.promotion =
                    Some(Promotion { namespace, name, revision, requested_at: unique, ..Promotion::default() });
            }
            ("set", _) => app.spec_hash = unique,
            ("only", _) => app.spec.promote_only = true,
            ("follow", _) => app.spec.promote_only = false,
            ("retry", _) => app.retry_request = Some(unique),
            ("rollback", id) => app.rollback_request = Some(format!("{id}@{unique}")),
            ("lose", id) => self.lost = Some(revision(id)),
            ("drop", _) => (app.spec.promotion, app.spec_hash) = (None, unique),
            ("recreate", _) => (app.generation, self.status) = (1, Status::default()),
            ("busy", _) => self.is_busy = true,
            ("idle", _) => self.is_busy = false,
            ("downgrade", _) => self.status.promotion = None,
            _ => panic!("unknown event {event}"),
        }
        for _ in 0..10 {
            update(&mut self.status, &self.app, self.polled.as_ref());
            let head = head(&self.app, &self.status, self.polled.as_ref());
            match plan::next(&Facts {
                app: &self.app,
                status: &self.status,
                activity: if self.is_busy { Activity::Ending } else { Activity::Idle },
                head: head.as_ref(),
                lost: self.lost.as_ref(),
                is_run_blocked: false,
                is_disabled: false,
                is_retry_due: true,
                is_upkeep_due: false,
            }) {
                Action::Wait => return,
                Action::Start(trigger, revision) => {
                    self.lost = None;
                    runs::start(&mut self.status, &self.app, trigger, revision, String::new());
                }
                Action::Execute => self.execute(),
                action => panic!("unexpected {action:?}"),
            }
        }
        panic!("the plan does not settle");
    }

    fn execute(&mut self) {
        let run = &self.status.runs[0];
        let (verb, promoted_from) = match images(&self.app, run, in_force(&self.app, &self.status), &self.history) {
            _ if run.trigger == Trigger::Rollback => ("rollback", None),
            Images::Build => ("build", None),
            Images::Promote(promotion) => ("promote", Some(promotion.source().to_string())),
            Images::Keep(stored) => ("keep", origin(stored).map(str::to_owned)),
            other => panic!("unexpected {other:?}"),
        };
        assert_eq!(run.promoted_from.is_some(), verb == "promote");
        self.log.push(format!("{verb}:{}", run.revision));
        if run.revision.starts_with("bad") {
            let failure = Failure::new(Step::Rollout, Fault::Revision, "why");
            return runs::finish(&mut self.status, Outcome::RolledBack, Some(failure));
        }
        let images = vec![Image { promoted_from, ..Image::default() }];
        let release = Release { revision: revision(&run.revision), images, ..Release::default() };
        self.history.insert(0, Stored::new(&release, String::new(), &[]));
        runs::finish(&mut self.status, Outcome::Live, None);
    }
}

#[track_caller]
fn assert_histories(cases: &[(&str, &str)]) {
    for (events, expected) in cases {
        let mut model = Model::default();
        events.split(", ").enumerate().for_each(|(index, event)| model.happen(index, event));
        assert_eq!(model.log.join(" "), *expected, "{events}");
    }
}

#[test]
fn an_app_that_changes_only_by_promotion_never_builds() {
    assert_histories(&[
        ("only, push a, set, retry", ""),
        ("only, promote a, push b, set, retry", "promote:a promote:a promote:a"),
        ("only, promote a, lose a", "promote:a keep:a"),
        ("push a, only, push b", "build:a"),
        ("push a, only, push b, set, lose a", "build:a keep:a keep:a"),
        ("push a, push bad, only, retry", "build:a build:bad keep:a"),
        ("only, promote a, push b, follow", "promote:a build:b"),
        ("push a, promote b, push c, only, set", "build:a promote:b build:c keep:c"),
    ]);
}

#[test]
fn a_rollback_ends_a_promotion_for_good() {
    assert_histories(&[
        ("only, promote a, promote b, rollback a, push c", "promote:a promote:b rollback:a"),
        ("only, promote a, promote b, rollback a, set, retry", "promote:a promote:b rollback:a keep:a keep:a"),
        ("only, promote a, promote b, rollback a, promote b", "promote:a promote:b rollback:a promote:b"),
        ("only, promote a, promote bad, set", "promote:a promote:bad promote:bad"),
        ("only, promote a, promote bad, rollback a, set", "promote:a promote:bad rollback:a keep:a"),
    ]);
}

#[test]
fn of_a_rollback_and_a_promotion_that_both_wait_the_later_one_wins() {
    assert_histories(&[
        ("only, promote a, busy, promote b, rollback a, idle", "promote:a rollback:a keep:a"),
        ("only, promote a, promote b, busy, set, rollback a, idle", "promote:a promote:b rollback:a keep:a"),
        ("only, promote a, promote b, busy, rollback a, promote c, idle", "promote:a promote:b rollback:a promote:c"),
    ]);
}

#[test]
fn a_manifest_may_drop_a_promotion_or_bring_one_along() {
    assert_histories(&[
        ("only, promote a, push b, drop, set", "promote:a keep:a keep:a"),
        ("push a, promote b, drop", "build:a promote:b build:a"),
        ("only, promote a, recreate", "promote:a promote:a"),
        ("push a, promote b, push c, recreate, set", "build:a promote:b build:c build:c build:c"),
    ]);
}

#[test]
fn a_promotion_overrides_a_branch_until_that_moves() {
    assert_histories(&[
        ("push a, promote b, push a, set", "build:a promote:b promote:b"),
        ("push a, promote a, set", "build:a promote:a promote:a"),
        ("push a, promote b, push c, set, push a", "build:a promote:b build:c build:c build:a"),
        ("push a, promote b, push b, set, push c", "build:a promote:b promote:b build:c"),
        ("push a, promote b, lose b", "build:a promote:b keep:b"),
        ("push a, promote b, push c, lose c", "build:a promote:b build:c build:c"),
        ("push a, promote b, rollback a, push a, push c", "build:a promote:b rollback:a build:c"),
        ("push a, promote b, push c, downgrade", "build:a promote:b build:c"),
    ]);
}

#[test]
fn an_interrupted_run_does_not_build_what_it_may_not() {
    let (mut app, run) = (App::default(), Run { revision: "a".into(), ..Run::default() });
    let promoted = Run { promoted_from: Some("staging/shop".into()), ..run.clone() };
    assert_eq!(images(&app, &promoted, None, &[]), Images::Obsolete);
    app.spec.promote_only = true;
    assert_eq!(images(&app, &run, None, &[]), Images::Missing);
}

#[test]
fn only_the_sources_images_get_a_name_of_the_app() {
    let id = Id { namespace: "production".into(), name: "live".into() };
    for (namespace, name, reference, expected) in [
        ("staging", "shop", "staging/shop/web:1-2", Some("production/live/web:1-2")),
        ("staging", "shop", "staging/shop/shop:1", Some("production/live/live:1")),
        ("staging", "shop", "other/shop/web:1", None),
        ("staging", "shop", "staging/shop-2/web:1", None),
        ("staging/shop", "a", "staging/shop/a/web:1", None),
    ] {
        let promotion = Promotion { namespace: namespace.into(), name: name.into(), ..Promotion::default() };
        let image = Image { reference: format!("{}/{reference}", app_image::HOST), ..Image::default() };
        let actual = renamed(&id, &promotion, &image).map(|image| image.reference);
        assert_eq!(actual, expected.map(|name| format!("{}/{name}", app_image::HOST)), "{reference}");
    }
}
