//! Recognizes a forge's rate limit, and decides when a failed request is repeated. No IO.

use std::time::Duration;

use http::{HeaderMap, StatusCode, header};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;

/// The waits between attempts, unless the forge asks for longer ones.
const DELAYS: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(5), Duration::from_secs(25)];
/// What GitHub asks for after a secondary rate limit without a stated wait. It doubles with each retry.
const SECONDARY_DELAY: Duration = Duration::from_secs(60);
/// GitHub's primary rate limit resets within an hour.
const MAX_DELAY: Duration = Duration::from_secs(65 * 60);

/// Whether and when another attempt can succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    Never,
    Soon,
    /// The forge stated this wait.
    After(Duration),
    /// The forge reported a rate limit only in its message.
    Slowly,
}

impl Retry {
    /// The wait before the next attempt, after `retries` earlier retries. `None` means to give up.
    pub fn delay(self, retries: usize) -> Option<Duration> {
        let least = *DELAYS.get(retries)?;
        match self {
            Self::Never => None,
            Self::Soon => Some(least),
            Self::After(wait) => (wait <= MAX_DELAY).then(|| wait.max(least)),
            Self::Slowly => Some(SECONDARY_DELAY * (1 << retries)),
        }
    }
}

/// A response that is not a success.
pub(super) struct Refusal<'a> {
    pub status: StatusCode,
    pub headers: &'a HeaderMap,
    pub body: &'a str,
    pub received: Timestamp,
}

impl Refusal<'_> {
    /// GitHub responds with 403 both to a rate limit and to a missing permission.
    pub fn is_rate_limit(&self) -> bool {
        let has_marks = || self.is_exhausted() || self.headers.contains_key(header::RETRY_AFTER) || self.names_limit();
        self.status == StatusCode::TOO_MANY_REQUESTS || (self.status == StatusCode::FORBIDDEN && has_marks())
    }

    pub fn retry(&self) -> Retry {
        if !(self.is_rate_limit() || self.status.is_server_error() || matches!(self.status.as_u16(), 408 | 409)) {
            return Retry::Never;
        }
        match self.stated_wait() {
            Some(wait) => Retry::After(wait),
            None if self.is_exhausted() || self.names_limit() => Retry::Slowly,
            None => Retry::Soon,
        }
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    fn is_exhausted(&self) -> bool {
        self.header("x-ratelimit-remaining") == Some("0")
    }

    /// A secondary rate limit may have no header.
    fn names_limit(&self) -> bool {
        self.body.to_ascii_lowercase().contains("rate limit")
    }

    fn stated_wait(&self) -> Option<Duration> {
        let date = |name| DateTimeParser::new().parse_timestamp(self.header(name)?).ok().map(Timestamp::as_second);
        // Times are by the forge's clock, which may differ from ours.
        let now = date("date").unwrap_or_else(|| self.received.as_second());
        let until = |second: i64| u64::try_from(second.saturating_sub(now)).unwrap_or(0);
        let retry_after = self.header("retry-after").and_then(|seconds| seconds.parse().ok());
        let retry_after = retry_after.or_else(|| date("retry-after").map(until));
        let reset = self.header("x-ratelimit-reset").filter(|_| self.is_exhausted());
        let reset = reset.and_then(|second| second.parse().ok()).map(|second| until(second) + 1);
        retry_after.max(reset).map(Duration::from_secs)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn rate_limits_are_told_from_other_refusals() {
        let after = |seconds| Retry::After(Duration::from_secs(seconds));
        let (exhausted, left) = (("x-ratelimit-remaining", "0"), ("x-ratelimit-remaining", "4999"));
        let (reset, date) = (("x-ratelimit-reset", "1600"), ("date", "Thu, 01 Jan 1970 00:25:00 GMT"));
        for (status, headers, body, is_rate_limit, retry) in [
            (403, vec![exhausted, reset], "", true, after(601)),
            (429, vec![exhausted, reset, date], "", true, after(101)),
            (403, vec![exhausted, ("x-ratelimit-reset", "-9223372036854775808")], "", true, after(1)),
            (403, vec![exhausted, ("x-ratelimit-reset", "soon")], "", true, Retry::Slowly),
            (403, vec![left, reset, ("retry-after", "30")], "", true, after(30)),
            (403, vec![left, reset], "You have exceeded a secondary rate limit.", true, Retry::Slowly),
            (403, vec![left, reset], "Resource not accessible by personal access token", false, Retry::Never),
            (401, vec![exhausted, reset], "", false, Retry::Never),
            (429, vec![], "", true, Retry::Soon),
            (503, vec![("retry-after", date.1)], "", false, after(500)),
        ] {
            let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
            let (status, received) = (StatusCode::from_u16(status).unwrap(), Timestamp::from_second(1000).unwrap());
            let refusal = Refusal { status, headers: &headers, body, received };
            assert_eq!((refusal.is_rate_limit(), refusal.retry()), (is_rate_limit, retry), "{status} {headers:?}");
        }
    }

    #[test]
    fn retries_are_bounded_in_number_and_in_wait() {
        for (retry, expected) in [
            (Retry::Never, &[][..]),
            (Retry::Soon, &[1, 5, 25]),
            (Retry::Slowly, &[60, 120, 240]),
            (Retry::After(Duration::from_secs(3)), &[3, 5, 25]),
            (Retry::After(Duration::from_secs(3601)), &[3601; 3]),
            (Retry::After(Duration::MAX), &[]),
        ] {
            let delays = (0..10).map_while(|retries| retry.delay(retries));
            assert_eq!(delays.map(|delay| delay.as_secs()).collect::<Vec<_>>(), expected);
        }
    }
}
