//! What to do about one tag, from this node's record of it, the image store and the cluster's object. No IO.

use kubelet::sharing::local::{LocalTag, Scope};
use kubelet::sharing::object::Spec;

/// What is known about how an image came to this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct History {
    pub used_credentials: bool,
    pub has_registry_digest: bool,
    /// Earlier releases did not record the use of a node's credentials.
    pub is_from_earlier_release: bool,
}

/// Why an image is not shared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    Credentials,
    UnknownCredentials,
}

impl History {
    pub fn refusal(self) -> Option<Refusal> {
        if self.used_credentials {
            return Some(Refusal::Credentials);
        }
        (self.has_registry_digest && self.is_from_earlier_release).then_some(Refusal::UnknownCredentials)
    }
}

/// What the client may do with SharedImages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rights {
    Read,
    Write,
}

/// Everything about one tag.
#[derive(Clone, Copy, Debug)]
pub(super) struct Input<'a> {
    pub record: Option<&'a LocalTag>,
    /// The ID of the image that has the tag in the store.
    pub tagged: Option<&'a str>,
    pub shared: Option<&'a Spec>,
    pub node: &'a str,
    pub rights: Rights,
    /// Whether a command has just changed the tag, so that it is newer than the object whatever the clocks say.
    pub is_fresh: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    None,
    /// Write the record's spec to the object.
    Publish,
    /// Delete the object.
    Withdraw,
    /// Tell the user that the tag, although removed here, remains shared.
    ReportShared,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    pub action: Action,
    /// The record once the action has succeeded.
    pub record: Option<LocalTag>,
}

pub(super) fn plan(input: Input<'_>) -> Plan {
    let Input { record, tagged, shared, node, rights, is_fresh } = input;
    let is_ours = rights == Rights::Write && shared.is_some_and(|spec| spec.node == node);
    let is_same_image = shared.is_some_and(|spec| Some(spec.image_id.as_str()) == tagged);
    let Some(record) = record.filter(|record| Some(record.spec.image_id.as_str()) == tagged) else {
        let action = match shared {
            Some(_) if is_ours && !is_same_image => Action::Withdraw,
            Some(_) if is_fresh && tagged.is_none() => Action::ReportShared,
            _ => Action::None,
        };
        return Plan { action, record: None };
    };
    let with_scope = |scope| LocalTag { scope, ..record.clone() };
    let overriding = |scope| LocalTag { replaces: shared.map(|spec| spec.shared_at.clone()), ..with_scope(scope) };
    let is_newest = is_fresh || shared.is_none_or(|spec| record.is_newer_than(spec));
    let (action, record) = match (record.scope, rights) {
        (Scope::Pending, Rights::Write) if is_newest => (Action::Publish, with_scope(Scope::Shared)),
        (Scope::Pending, Rights::Write) => (Action::None, with_scope(Scope::Shared)),
        (Scope::Pending, Rights::Read) if is_same_image => (Action::None, with_scope(Scope::Shared)),
        (Scope::Pending, Rights::Read) if is_fresh => (Action::None, overriding(Scope::Node)),
        (Scope::Private, _) if is_ours => (Action::Withdraw, record.clone()),
        (Scope::Private, _) if is_fresh => (Action::None, overriding(Scope::Private)),
        _ => (Action::None, record.clone()),
    };
    Plan { action, record: Some(record) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EARLY: &str = "2026-01-01T00:00:00Z";
    const MIDDLE: &str = "2026-01-02T00:00:00Z";
    const LATE: &str = "2026-01-03T00:00:00Z";

    fn spec(image_id: &str, node: &str, shared_at: &str) -> Spec {
        Spec { image_id: image_id.into(), node: node.into(), shared_at: shared_at.into(), ..Spec::default() }
    }

    #[test]
    fn images_that_may_have_needed_credentials_are_refused() {
        let cases = [
            ("built", false, false, false, None),
            ("pulled anonymously", false, true, false, None),
            ("loaded by an earlier release", false, false, true, None),
            ("pulled by an earlier release", false, true, true, Some(Refusal::UnknownCredentials)),
            ("pulled with credentials", true, true, false, Some(Refusal::Credentials)),
        ];
        for (case, used_credentials, has_registry_digest, is_from_earlier_release, expected) in cases {
            let history = History { used_credentials, has_registry_digest, is_from_earlier_release };
            assert_eq!(history.refusal(), expected, "{case}");
        }
    }

    #[test]
    fn a_tag_that_the_store_has() {
        use Action::{None as Nothing, Publish, Withdraw};
        use Rights::{Read, Write};
        use Scope::{Node, Pending, Private, Shared};
        let (older, newer) = (spec("other", "m2", EARLY), spec("other", "m2", LATE));
        let (same, ours) = (spec("own", "m2", EARLY), spec("other", "m1", EARLY));
        let cases = [
            ("first build", Pending, None, Write, true, (Publish, Shared, None)),
            ("the other clock is ahead", Pending, Some(&newer), Write, true, (Publish, Shared, None)),
            ("built while down", Pending, Some(&older), Write, false, (Publish, Shared, None)),
            ("replaced while down", Pending, Some(&newer), Write, false, (Nothing, Shared, None)),
            ("the object was deleted", Shared, None, Write, false, (Nothing, Shared, None)),
            ("agent, not shared", Pending, None, Read, true, (Nothing, Node, None)),
            ("agent, after sharing", Pending, Some(&newer), Read, true, (Nothing, Node, Some(LATE))),
            ("agent, the same image", Pending, Some(&same), Read, true, (Nothing, Shared, None)),
            ("an agent became a server", Node, None, Write, false, (Nothing, Node, None)),
            ("private", Private, None, Write, true, (Nothing, Private, None)),
            ("private, over another's", Private, Some(&older), Write, true, (Nothing, Private, Some(EARLY))),
            ("private, over our own", Private, Some(&ours), Write, true, (Withdraw, Private, None)),
        ];
        for (case, scope, shared, rights, is_fresh, (action, new_scope, replaces)) in cases {
            let old = LocalTag { spec: spec("own", "", MIDDLE), scope, replaces: None };
            let input = Input { record: Some(&old), tagged: Some("own"), shared, node: "m1", rights, is_fresh };
            let record = LocalTag { scope: new_scope, replaces: replaces.map(str::to_owned), ..old.clone() };
            assert_eq!(plan(input), Plan { action, record: Some(record) }, "{case}");
        }
    }

    #[test]
    fn a_tag_that_the_store_has_lost() {
        let record = LocalTag { spec: spec("own", "", MIDDLE), scope: Scope::Shared, replaces: None };
        let (ours, theirs) = (spec("own", "m1", MIDDLE), spec("other", "m2", LATE));
        let cases = [
            ("at the origin", Some(&record), None, Some(&ours), Rights::Write, Action::Withdraw),
            ("pulled over it", Some(&record), Some("pulled"), Some(&ours), Rights::Write, Action::Withdraw),
            ("without a record", None, None, Some(&ours), Rights::Write, Action::Withdraw),
            ("only the record is lost", None, Some("own"), Some(&ours), Rights::Write, Action::None),
            ("without the right", Some(&record), None, Some(&ours), Rights::Read, Action::ReportShared),
            ("shared by another node", Some(&record), None, Some(&theirs), Rights::Write, Action::ReportShared),
            ("never shared", Some(&record), None, None, Rights::Write, Action::None),
        ];
        for (case, record, tagged, shared, rights, action) in cases {
            let input = Input { record, tagged, shared, node: "m1", rights, is_fresh: true };
            assert_eq!(plan(input), Plan { action, record: None }, "{case}");
        }
    }
}
