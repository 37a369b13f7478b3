//! The age of trivy's vulnerability database.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use json::Value;

use crate::install::{NAMESPACE, PORT, SERVER};

/// How far a database's date may be ahead of this clock.
const MAX_SKEW: i64 = 24 * 3600;

views::view! {
    struct Version<'a> { database: Database<'a> = "VulnerabilityDB" }
    struct Database<'a> { updated_at: &'a str = "UpdatedAt" }
}

/// When the database was built, from what `trivy version` or a server's `/version` returns.
pub(crate) fn date(version: &Value) -> Result<i64> {
    let date = Version::of(version).database().updated_at().parse::<jiff::Timestamp>();
    Ok(date.ok().context("trivy has no vulnerability database")?.as_second())
}

/// Fails if a database of this date cannot be trusted at `now`.
pub(crate) fn require_fresh(date: i64, max_age: Duration, now: i64) -> Result<()> {
    let (age, day) = (now.saturating_sub(date), api::time::rfc3339(date));
    let limit = util::duration::display(max_age);
    ensure!(age <= max_age.as_secs().cast_signed(), "the vulnerability database of {day} is older than {limit}");
    ensure!(age >= -MAX_SKEW, "the vulnerability database of {day} is from the future; check the clock");
    Ok(())
}

/// The date of the cluster's database, if it is fresh.
pub(crate) async fn of_cluster(client: &client::Objects, max_age: Duration) -> Result<i64> {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/services/{SERVER}:{PORT}/proxy/version");
    let version = client.get(&path).await;
    let hint = || format!("the vulnerability database is not available (see `cox why -n {NAMESPACE}`)");
    let date = date(&version.with_context(hint)?)?;
    require_fresh(date, max_age, crate::now())?;
    Ok(date)
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn a_missing_stale_or_future_database_is_not_trusted() {
        let check = |version: Value, now: i64| {
            date(&version).and_then(|date| require_fresh(date, Duration::from_secs(3600), now)).is_ok()
        };
        let version = || json!({"VulnerabilityDB": {"UpdatedAt": "1970-01-03T00:00:00.5Z"}});
        assert_eq!([172_800, 176_400, 176_401, 0].map(|now| check(version(), now)), [true, true, false, false]);
        assert!(!check(json!({"Version": "0.70.0"}), 0));
    }
}
