//! Query parameters of API requests, read once.

use std::borrow::Cow;
use std::num::IntErrorKind;
use std::time::Duration;

use api::Status;
use api::field::go_quote;

/// The parameters that the pipeline knows; others are ignored, as upstream does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Params<'a> {
    pub label_selector: Cow<'a, str>,
    pub field_selector: Cow<'a, str>,
    pub watch: bool,
    pub allow_bookmarks: bool,
    pub send_initial_events: Option<bool>,
    pub timeout_seconds: Option<i64>,
    pub resource_version: Cow<'a, str>,
    pub resource_version_match: Cow<'a, str>,
    pub limit: u64,
    pub continues: Cow<'a, str>,
    pub dry_run: bool,
    /// All that was asked for as `dryRun`; only `All` is known, which [`crate::pipeline::options`] checks.
    pub dry_runs: Vec<Cow<'a, str>>,
    pub field_manager: Cow<'a, str>,
    pub field_validation: Cow<'a, str>,
    pub force: Option<bool>,
    pub pretty: Cow<'a, str>,
    pub propagation_policy: Option<Cow<'a, str>>,
    /// A precondition of a delete.
    pub uid: Cow<'a, str>,
    pub orphan_dependents: Option<bool>,
    pub ignore_read_errors: Option<bool>,
    pub grace_period_seconds: Option<i64>,
    pub include_object: Cow<'a, str>,
    /// How long the client waits for an answer, as [`Self::patience`] reads it.
    pub timeout: Cow<'a, str>,
    /// Numbers that are none; an error only where the request has such an option, which [`Self::check`] says.
    pub malformed: Vec<(&'static str, Cow<'a, str>)>,
}

/// Options of lists and watches that are numbers, in upstream's order.
pub const OF_LISTS: &[&str] = &["timeoutSeconds", "limit"];

/// Options of deletes that are numbers.
pub const OF_DELETES: &[&str] = &["gracePeriodSeconds"];

impl<'a> Params<'a> {
    /// Reads a query string.
    pub fn parse(query: &'a str) -> Self {
        let mut params = Self::default();
        // Of a key that stands there twice the first counts.
        for (key, value) in pairs(query).rev() {
            match &*key {
                "labelSelector" => params.label_selector = value,
                "fieldSelector" => params.field_selector = value,
                "watch" => params.watch = boolean(&value),
                "allowWatchBookmarks" => params.allow_bookmarks = boolean(&value),
                "sendInitialEvents" => params.send_initial_events = Some(boolean(&value)),
                "timeoutSeconds" => params.timeout_seconds = params.number("timeoutSeconds", value),
                "resourceVersion" => params.resource_version = value,
                "resourceVersionMatch" => params.resource_version_match = value,
                "limit" => {
                    params.limit = params.number("limit", value).and_then(|n| u64::try_from(n).ok()).unwrap_or(0)
                }
                "continue" => params.continues = value,
                "dryRun" => {
                    params.dry_run = true;
                    params.dry_runs.push(value);
                }
                "fieldManager" => params.field_manager = value,
                "fieldValidation" => params.field_validation = value,
                "force" => params.force = Some(boolean(&value)),
                "pretty" => params.pretty = value,
                "propagationPolicy" => params.propagation_policy = Some(value),
                "uid" => params.uid = value,
                "orphanDependents" => params.orphan_dependents = Some(boolean(&value)),
                "ignoreStoreReadErrorWithClusterBreakingPotential" => params.ignore_read_errors = Some(boolean(&value)),
                "gracePeriodSeconds" => params.grace_period_seconds = params.number("gracePeriodSeconds", value),
                "includeObject" => params.include_object = value,
                "timeout" => params.timeout = value,
                _ => {}
            }
        }
        params.dry_runs.reverse();
        params
    }

    fn number(&mut self, key: &'static str, value: Cow<'a, str>) -> Option<i64> {
        self.malformed.retain(|(malformed, _)| *malformed != key);
        let read = number(&value).ok();
        if read.is_none() {
            self.malformed.push((key, value));
        }
        read
    }

    /// 400 when one of these numbers is none.
    pub fn check(&self, keys: &[&str]) -> Result<(), Status> {
        let malformed = keys.iter().find_map(|key| self.malformed.iter().find(|(malformed, _)| malformed == key));
        malformed.map_or(Ok(()), |(_, value)| number(value).map(drop))
    }

    /// How long the client waits, if it says so; 400 when it says it in no form that is known.
    pub fn patience(&self) -> Result<Option<Duration>, Status> {
        let asked = &*self.timeout;
        if asked.is_empty() {
            return Ok(None);
        }
        let nanoseconds = util::duration::parse_saturating(asked)
            .map_err(|why| Status::bad_request(format!("invalid timeout specified in the request URL - {why}")))?;
        Ok(u64::try_from(nanoseconds).ok().filter(|n| *n > 0).map(Duration::from_nanos))
    }
}

/// Upstream's conversion: `false` and `0` are false, all else (also nothing) is true.
fn boolean(value: &str) -> bool {
    !matches!(value.to_ascii_lowercase().as_str(), "false" | "0")
}

/// A boolean parameter. Its first value counts, and it is false if absent.
pub fn flag(query: &str, name: &str) -> bool {
    pairs(query).find(|(key, _)| key == name).is_some_and(|(_, value)| boolean(&value))
}

/// A number, as Go's `strconv.ParseInt` reads it; a 400 in its words.
pub fn number(value: &str) -> Result<i64, Status> {
    value.parse::<i64>().map_err(|error| {
        let why = match error.kind() {
            IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
            _ => "invalid syntax",
        };
        Status::bad_request(format!("strconv.ParseInt: parsing {}: {why}", go_quote(value)))
    })
}

/// Keys and values of a query string, decoded. Pairs with malformed escapes or semicolons are passed over, as Go does.
pub fn pairs(query: &str) -> impl DoubleEndedIterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    query.split('&').filter(|p| !p.is_empty() && !p.contains(';')).filter_map(|pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        Some((unquote(key)?, unquote(value)?))
    })
}

/// Decodes `+` and percent escapes; `None` when an escape is malformed. Invalid UTF-8 is replaced, because a selector
/// that is passed over would select everything.
fn unquote(text: &str) -> Option<Cow<'_, str>> {
    if !text.contains(['+', '%']) {
        return Some(Cow::Borrowed(text));
    }
    let spaced = text.replace('+', " ");
    let is_valid = util::percent::find_malformed(&spaced).is_none();
    is_valid.then(|| Cow::Owned(util::percent::decode_lossy(&spaced).into_owned()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn reads_what_kubectl_sends() {
        let query = "labelSelector=app%3Dweb%2Ctier+in+%28a%29&limit=500&watch=true&fieldManager=kubectl-create&x=1";
        let params = Params::parse(query);
        assert_eq!(params.label_selector, "app=web,tier in (a)");
        assert_eq!((params.limit, params.watch, &*params.field_manager), (500, true, "kubectl-create"));
        assert_eq!(Params::parse("dryRun=Some").dry_runs, ["Some"]);
        assert!(Params::parse("dryRun=All").dry_run);
        assert_eq!(Params::parse("limit=3&limit=4").limit, 3);
        assert!(Params::parse("limit=3&limit=x").check(OF_LISTS).is_ok());
    }

    #[test]
    fn numbers_are_wrong_only_where_they_count() {
        let params = Params::parse("limit=x&gracePeriodSeconds=1");
        assert!(params.check(OF_LISTS).is_err() && params.check(OF_DELETES).is_ok());
    }

    #[test]
    fn durations_are_gos() {
        let patience = |query| Params::parse(query).patience();
        assert_eq!(patience("timeout=2s").unwrap(), Some(Duration::from_secs(2)));
        assert!(patience("timeout=9999999h").unwrap().is_some());
        assert_eq!(patience("timeout=-2s").unwrap(), None);
        assert!(patience("timeout=soon").is_err() && patience("").unwrap().is_none());
    }
}
