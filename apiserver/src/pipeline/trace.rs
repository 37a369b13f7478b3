//! Who asked for what and how long it took: ids of requests, and what the slow ones spent their time with.

use std::time::{Duration, Instant};

use http::request::Parts;
use http::{HeaderName, HeaderValue, header};
use parking_lot::Mutex;
use smallvec::SmallVec;
use tracing::{Level, Span};

/// The header that names a request, in answers and, from clients who have a name for it already, in requests.
pub const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// Requests that take longer are told of in the log, step by step (upstream's threshold).
const SLOW: Duration = Duration::from_millis(500);

/// The request's id: the client's, or a new one.
pub fn id(parts: &Parts) -> HeaderValue {
    if let Some(given) = parts.headers.get(AUDIT_ID).filter(|given| !given.is_empty()) {
        return given.clone();
    }
    let mut text = [0; uuid::fmt::Hyphenated::LENGTH];
    let id: &str = uuid::Uuid::new_v4().hyphenated().encode_lower(&mut text);
    HeaderValue::from_str(id).unwrap_or_else(|_| unreachable!("an id is hexadecimal digits"))
}

/// The span that names a request in the log's lines. It is disabled unless `COX_LOG` has `debug` for this module, and
/// then no field is evaluated. The query is left out, because that of `exec` has the command.
pub fn span(parts: &Parts, id: &HeaderValue) -> Span {
    tracing::debug_span!(
        "request",
        audit_id = %String::from_utf8_lossy(id.as_bytes()),
        method = %parts.method,
        path = parts.uri.path(),
        user = tracing::field::Empty,
    )
}

/// Adds the authenticated user to the current request's span.
pub fn record_user(name: &str) {
    if tracing::span_enabled!(Level::DEBUG) {
        Span::current().record("user", name);
    }
}

/// Logs the status of the response, at the level of the span. A streamed body follows later.
pub fn responded(code: u16, began: Instant) {
    tracing::debug!(code, milliseconds = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX), "responded");
}

/// What a request has done so far, and when each step was over.
#[derive(Default)]
pub struct Steps(Mutex<SmallVec<(&'static str, Instant), 6>>);

impl Steps {
    pub fn done(&self, step: &'static str) {
        self.0.lock().push((step, Instant::now()));
    }

    /// The steps with what each took, and how long it is since the last.
    fn tell(&self, began: Instant, now: Instant) -> String {
        let (mut before, mut out) = (began, String::new());
        for (step, at) in self.0.lock().iter().chain([&("answer written", now)]) {
            out.push_str(if out.is_empty() { "" } else { ", " });
            out.push_str(&format!("{step} {} ms", at.saturating_duration_since(before).as_millis()));
            before = *at;
        }
        out
    }
}

/// Tells of a request that took long, and how it went.
pub fn tell_slow(parts: &Parts, id: &HeaderValue, steps: &Steps, began: Instant, code: u16) {
    let now = Instant::now();
    let took = now.saturating_duration_since(began);
    if took < SLOW {
        return;
    }
    let text = |value: Option<&HeaderValue>| String::from_utf8_lossy(value.map_or(b"", |v| v.as_bytes())).into_owned();
    tracing::info!(
        audit_id = text(Some(id)),
        method = %parts.method,
        path = parts.uri.path(),
        query = parts.uri.query().unwrap_or(""),
        user_agent = text(parts.headers.get(header::USER_AGENT)),
        code,
        milliseconds = u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
        steps = steps.tell(began, now),
        "a request was slow"
    );
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn clients_may_name_their_requests() {
        let (mut parts, ()) = http::Request::new(()).into_parts();
        let made = id(&parts);
        assert_eq!(made.len(), 36);
        assert_ne!(made, id(&parts));
        parts.headers.insert(AUDIT_ID, "mine".parse().unwrap());
        assert_eq!(id(&parts), "mine");
    }

    /// What a request logs with this filter.
    fn log_of_request(filter: &str) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        let logs = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false);
        tracing::subscriber::with_default(logs.with_writer(file.reopen().unwrap()).finish(), || {
            let (parts, ()) = http::Request::get("/api/v1/pods?command=hidden").body(()).unwrap().into_parts();
            span(&parts, &HeaderValue::from_static("mine")).in_scope(|| {
                record_user("admin");
                tracing::warn!("failed");
                responded(200, Instant::now());
            });
        });
        std::fs::read_to_string(file.path()).unwrap()
    }

    #[test]
    fn lines_name_their_request_only_while_the_span_is_on() {
        let (on, off) = (log_of_request("warn,apiserver::pipeline::trace=debug"), log_of_request("info"));
        let fields = r#"request{audit_id=mine method=GET path="/api/v1/pods" user="admin"}"#;
        assert_eq!(on.matches(fields).count(), 2, "{on}");
        assert!(off.contains("failed") && !off.contains("request{") && !off.contains("responded"), "{off}");
    }

    #[test]
    fn steps_are_told_with_what_each_took() {
        let began = Instant::now();
        let after = |millis| began + Duration::from_millis(millis);
        let steps = Steps::default();
        steps.0.lock().extend([("body read", after(20)), ("stored", after(520))]);
        assert_eq!(steps.tell(began, after(521)), "body read 20 ms, stored 500 ms, answer written 1 ms");
    }
}
