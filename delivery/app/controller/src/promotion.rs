//! Decides when a promotion is in force, and which images a run uses. No IO.
//!
//! A promotion only replaces the source's newest revision, so the plan treats it like any other change of the spec.

use app::promotion::{Promotion, State};
use app::status::{Run, Trigger};
use app::{Id, Image, Revision, Status};
use app_rollout::Stored;
use distribution::app_image;

use crate::object::App;

/// The promotion that decides what the App runs.
pub fn in_force<'a>(app: &'a App, status: &Status) -> Option<&'a Promotion> {
    app.spec.promotion.as_ref().filter(|promotion| promotion.is_in_force(status.promotion.as_ref()))
}

/// Records a new promotion, or the end of one. `polled` is the source's newest revision, if that is known.
pub fn update(status: &mut Status, app: &App, polled: Option<&Revision>) {
    let polled = polled.filter(|_| !app.spec.promote_only).map(|head| head.id.clone());
    if app.invalid.is_some() || (polled.is_none() && !app.spec.promote_only) {
        return;
    }
    let Some(promotion) = &app.spec.promotion else {
        status.promotion = None;
        return;
    };
    let (request, is_attempted) = (promotion.request(), status.last_attempted_spec.as_ref() == Some(&app.spec_hash));
    let known = status.promotion.take().filter(|state| state.request == request);
    let wants_rollback = app.spec.promote_only && app.wanted_rollback(status).is_some();
    if wants_rollback && known.is_none() {
        // The promotion came second, so it is recorded once the rollback has started.
        return;
    }
    // A leader of version 0.5 drops the state, and what it has dealt with is not new. Neither is what an App that was
    // copied or restored brings along: its source may have replaced that promotion long ago.
    let ended = is_attempted || (app.generation == 1 && !app.spec.promote_only);
    let mut state = known.unwrap_or_else(|| State { request, overrides: polled.clone(), ended });
    if polled.as_ref() == Some(&promotion.revision) {
        state.overrides.clone_from(&polled);
    }
    // With a source to follow, the end of the promotion would undo the rollback.
    let is_rolled_back = wants_rollback || (status.held && is_attempted);
    state.ended |= if app.spec.promote_only { is_rolled_back } else { state.overrides != polled };
    status.promotion = Some(state);
}

/// The revision that the App should run, if it should start a run for any.
pub fn head(app: &App, status: &Status, polled: Option<&Revision>) -> Option<Revision> {
    let promoted = in_force(app, status).map(Promotion::revision);
    if !app.spec.promote_only {
        return polled.map(|polled| promoted.unwrap_or_else(|| polled.clone()));
    }
    // The live revision is rendered again only on request, so that a rollback also restores the variables.
    let is_wanted = |live: &&String| {
        status.last_attempted_revision.as_ref() == Some(*live)
            || status.last_attempted_spec.as_ref() != Some(&app.spec_hash)
            || app.wants_retry(status)
    };
    let live = status.last_applied_revision.as_ref().filter(is_wanted);
    promoted.or(live.map(|id| Revision { id: id.clone(), reference: String::new() }))
}

/// Where a run gets its images.
#[derive(Debug, PartialEq, Eq)]
pub enum Images<'a> {
    Build,
    Promote(&'a Promotion),
    /// Those of one of the App's own releases.
    Keep(&'a Stored),
    /// The run's promotion has ended or was replaced.
    Obsolete,
    /// The App may not build them, and has none.
    Missing,
}

/// `promotion` is the one [`in_force`], and `history` has the good releases, the live one first.
pub fn images<'a>(app: &App, run: &Run, promotion: Option<&'a Promotion>, history: &'a [Stored]) -> Images<'a> {
    let is_rebuild = run.trigger == Trigger::Rebuild;
    if let Some(promotion) = promotion.filter(|promotion| promotion.revision == run.revision && !is_rebuild) {
        return Images::Promote(promotion);
    }
    match history.iter().find(|stored| stored.revision.id == run.revision) {
        Some(stored) if app.spec.promote_only || (is_rebuild && origin(stored).is_some()) => Images::Keep(stored),
        _ if run.promoted_from.is_some() => Images::Obsolete,
        _ if app.spec.promote_only => Images::Missing,
        _ => Images::Build,
    }
}

/// The App from which a release was promoted, if it has images.
pub fn origin(stored: &Stored) -> Option<&str> {
    stored.images.first()?.promoted_from.as_deref()
}

/// A promoted image under the name that it gets in the App `id`. `None` if it is no image of the promotion's source.
pub fn renamed(id: &Id, promotion: &Promotion, image: &Image) -> Option<Image> {
    let prefix = format!("{}/{}/{}/", app_image::HOST, promotion.namespace, promotion.name);
    let (name, tag) = image.reference.strip_prefix(&prefix)?.split_once(':')?;
    let owner = app_image::Owner { namespace: &promotion.namespace, app: &promotion.name };
    // An image without a name of its own has that of its App.
    let name = if name == promotion.name { id.name.as_str() } else { name };
    (app_image::owner(&image.reference) == Some(owner)).then(|| Image {
        reference: format!("{}/{id}/{name}:{tag}", app_image::HOST),
        promoted_from: Some(promotion.source().to_string()),
        ..image.clone()
    })
}

/// The images of `spec.promotion`. They are kept also after a failed run, so that a retry does not need the source.
pub fn kept_images(app: &App) -> Vec<Image> {
    let Some(promotion) = &app.spec.promotion else { return Vec::new() };
    promotion.images.iter().filter_map(|image| renamed(&app.id, promotion, image)).collect()
}

#[cfg(test)]
mod tests;
