//! Converts the API's timestamps to the seconds that the rules compute with.

pub(crate) trait Timestamp {
    /// The seconds since the epoch. `None` if the timestamp is absent or not in RFC 3339.
    fn seconds(&self) -> Option<i64>;
}

impl Timestamp for str {
    fn seconds(&self) -> Option<i64> {
        if self.is_empty() { None } else { api::time::parse_rfc3339(self).ok() }
    }
}
