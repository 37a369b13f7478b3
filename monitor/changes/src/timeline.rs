//! Decides what an object was at a time, from the changes on both sides of it. No IO.

use std::cmp::Ordering;

use json::Value;

use crate::read::Version;
use crate::{SECOND, display_time};

/// How far the clocks of two servers may differ.
const CLOCK_SKEW: u64 = 60 * SECOND.unsigned_abs();

/// Which of two changes came first. Revisions decide unless the times are far apart: a restore turns revisions back.
pub(crate) fn order(a: &Version, b: &Version) -> Ordering {
    if a.time.abs_diff(b.time) <= CLOCK_SKEW { a.revision.cmp(&b.revision) } else { a.time.cmp(&b.time) }
}

/// An object at a time.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct State {
    pub content: Option<Value>,
    /// Why `content` may be wrong.
    pub doubt: Option<String>,
    /// The time in which a lost change would make `content` wrong.
    pub relies_on: (i64, i64),
    /// When an absent object had been deleted.
    pub deleted: Option<i64>,
    /// When an absent object was created afterwards.
    pub created: Option<i64>,
}

/// `previous` is the object after the last recorded change up to `at`. `next` is the object before the first recorded
/// change after that, or as it is now. The two are equal unless a change between them was not recorded.
pub(crate) fn state_at(at: i64, previous: Option<Version>, next: Version) -> State {
    let created_later = next.content.is_some() && next.age.created > at;
    let backward = next.content.filter(|_| !created_later);
    let is_newer = backward.is_some() && next.age.written > at;
    let unrecorded = |from: i64, to: i64| {
        let (from, to) = (display_time(from), display_time(to));
        Some(format!("the object was changed between {from} and {to}, and history has no record of that"))
    };
    let state = match previous {
        None => {
            let doubt = if is_newer { unrecorded(at, next.time) } else { None };
            State { content: backward, doubt, relies_on: (at, next.time), ..State::default() }
        }
        Some(previous) => {
            let doubt = if previous.content == backward { None } else { unrecorded(previous.time, next.time) };
            let deleted = previous.content.is_none().then_some(previous.time);
            // The object's own times suggest on which side of `at` an unrecorded change was.
            let content = if backward.is_some() && !is_newer { backward } else { previous.content };
            State { content, doubt, relies_on: (previous.time, at), deleted, created: None }
        }
    };
    match state.content {
        Some(_) => State { deleted: None, ..state },
        None => State { created: created_later.then_some(next.age.created), ..state },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Age;

    fn version(time: i64, content: Option<&str>, created: i64, written: i64) -> Version {
        Version { time, content: content.map(Value::from), age: Age { created, written }, ..Version::default() }
    }

    #[test]
    fn a_result_is_right_or_doubted() {
        let after = |content: Option<&str>| Some(version(10, content, 0, 0));
        for (case, previous, next, content, is_doubted) in [
            ("both sides agree", after(Some("a")), version(90, Some("a"), 5, 10), Some("a"), false),
            ("older than history", None, version(90, Some("a"), 5, 5), Some("a"), false),
            ("deleted", after(None), version(90, None, 0, 0), None, false),
            ("not yet created", None, version(90, Some("a"), 60, 60), None, false),
            ("never recorded", None, version(90, None, 0, 0), None, false),
            ("a lost change before", after(Some("a")), version(90, Some("b"), 5, 40), Some("b"), true),
            ("a lost change after", after(Some("a")), version(90, Some("b"), 5, 60), Some("a"), true),
            ("the only change is lost", None, version(90, Some("b"), 5, 60), Some("b"), true),
            ("a lost deletion", after(Some("a")), version(90, None, 0, 0), Some("a"), true),
            ("a lost creation", after(None), version(90, Some("b"), 40, 40), Some("b"), true),
        ] {
            let state = state_at(50, previous, next);
            assert_eq!((state.content, state.doubt.is_some()), (content.map(Value::from), is_doubted), "{case}");
        }
    }

    #[test]
    fn revisions_order_close_changes_and_times_distant_ones() {
        let change = |seconds: i64, revision: i64| Version { time: seconds * SECOND, revision, ..Version::default() };
        assert!(order(&change(100, 2), &change(105, 1)).is_gt());
        assert!(order(&change(100, 900), &change(5000, 7)).is_lt());
    }
}
