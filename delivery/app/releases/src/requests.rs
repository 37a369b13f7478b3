//! The merge patches of an App by which a user retries, rolls back and suspends it. No IO.
//!
//! `now` is the current time as text. It makes a request differ from the one before.

use json::{Value, json};

use crate::History;

/// Polls the source, cancels the current run, and deploys the newest revision even if that has failed or is live.
/// `None` if the App is suspended, because the controller would not act on it.
pub fn retry(spec: &app::Spec, now: &str) -> Option<Value> {
    (!spec.suspend)
        .then(|| json!({"metadata": {"annotations": {app::RETRY_ANNOTATION: now, app::POLL_ANNOTATION: now}}}))
}

/// Deploys `history.good[index]` until the next commit. `None` if a request cannot name that release, because a newer
/// one has the same revision.
pub fn rollback(history: &History, index: usize, now: &str) -> Option<Value> {
    let revision = history.good.get(index)?.revision.id.as_str();
    let is_shadowed = history.good.iter().take(index).any(|newer| newer.revision.id == revision);
    let target = match is_shadowed {
        false => revision,
        // A change of the spec keeps the revision. An empty one selects the release before the live one.
        true if index == 1 && !history.is_dirty => "",
        true => return None,
    };
    Some(json!({"metadata": {"annotations": {app::ROLLBACK_ANNOTATION: format!("{target}@{now}")}}}))
}

/// Stops or resumes polling, deploying and correcting drift.
pub fn set_suspended(is_suspended: bool) -> Value {
    json!({"spec": {"suspend": is_suspended.then_some(true)}})
}

#[cfg(test)]
mod tests {
    use app::Spec;

    use super::*;
    use crate::history::tests::stored;

    #[test]
    fn a_rollback_names_exactly_the_chosen_release() {
        let mut history = History::default();
        history.good = vec![stored(4, "b"), stored(3, "b"), stored(2, "b"), stored(1, "a")];
        let request = |history: &History, index| {
            let patch = rollback(history, index, "now")?;
            patch["metadata"]["annotations"][app::ROLLBACK_ANNOTATION].as_str().map(str::to_owned)
        };
        let requests = [0, 1, 2, 3, 4].map(|index| request(&history, index));
        assert_eq!(requests.each_ref().map(Option::as_deref), [Some("b@now"), Some("@now"), None, Some("a@now"), None]);
        history.is_dirty = true;
        assert_eq!(request(&history, 1), None);
    }

    #[test]
    fn a_retry_is_refused_if_it_would_do_nothing() {
        assert_eq!(retry(&Spec { suspend: true, ..Spec::default() }, "now"), None);
        assert!(retry(&Spec::default(), "now").is_some());
    }
}
