//! What to tell the user about a client certificate, and the command that replaces it.

use jiff::{SignedDuration, Timestamp};

const NOTICE: SignedDuration = SignedDuration::from_hours(30 * 24);
/// A certificate for up to a week is short-lived on purpose, so only its last third has a warning. The extra hour
/// allows for backdating.
const SHORT_LIFETIME: SignedDuration = SignedDuration::from_hours(7 * 24 + 1);
const TIME_FORMAT: &str = "%Y-%m-%d %H:%M UTC";

/// The client certificate of a kubeconfig.
pub(super) struct Certificate {
    pub user: String,
    pub groups: Vec<String>,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// Whether the kubeconfig is the one in a server's data directory.
    pub is_servers_own: bool,
}

impl Certificate {
    /// The warning and its hint, if the certificate expires soon or has expired. `subject` begins the sentence.
    pub fn warning(&self, subject: &str, now: Timestamp) -> Option<String> {
        let (lifetime, left) = (self.not_before.duration_until(self.not_after), now.duration_until(self.not_after));
        let notice = if lifetime <= SHORT_LIFETIME { lifetime / 3 } else { NOTICE };
        let state = match left.as_hours() / 24 {
            _ if left > notice => return None,
            _ if left.is_negative() => "expired".to_owned(),
            0 | 1 => "expires".to_owned(),
            days => format!("expires in {days} days,"),
        };
        let end = self.not_after.strftime(TIME_FORMAT);
        Some(format!("{subject} for {} {state} on {end}\nhint: {}", self.user, self.remedy()))
    }

    /// The hint for a 401. `None` if the certificate has expired, which the warning has reported.
    pub fn rejected(&self, now: Timestamp) -> Option<String> {
        if now < self.not_before {
            let start = self.not_before.strftime(TIME_FORMAT);
            return Some(format!(
                "the certificate is not valid before {start}; check the clocks of this machine and the servers"
            ));
        }
        (now <= self.not_after)
            .then(|| format!("the certificate may have been revoked, or the cluster's CA rotated; {}", self.remedy()))
    }

    /// The hint for a server whose certificate the kubeconfig's CA did not sign.
    pub fn unknown_server(&self) -> String {
        format!("the cluster's CA may have been rotated, or the server belongs to another cluster; {}", self.remedy())
    }

    fn remedy(&self) -> String {
        if self.user.starts_with("system:node:") {
            return "a running node renews its certificate; otherwise join it again with a new token".to_owned();
        }
        if self.user == "kubernetes-admin" && self.groups == ["cox:cluster-admins"] {
            let remedy = if self.is_servers_own {
                "a running server renews this file; `sudo cox certificates` shows its status"
            } else {
                "run `sudo cox kubeconfig merge` on a server, or copy a server's kubeconfig here and run `cox \
                 kubeconfig merge FILE`"
            };
            return remedy.to_owned();
        }
        let groups: String = self.groups.iter().map(|group| format!(" --group {}", shell_word(group))).collect();
        // The certificate does not show which kind of cluster issued it.
        format!(
            "ask an administrator for a new kubeconfig (on a Coxswain server: `sudo cox kubeconfig create --user \
             {}{groups}`)",
            shell_word(&self.user)
        )
    }
}

/// Quotes a word of a suggested command for the shell, if it needs that.
pub fn shell_word(word: &str) -> String {
    if word.chars().all(|c| c.is_ascii_alphanumeric() || "@:._-/+".contains(c)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(hours: i64) -> Timestamp {
        Timestamp::UNIX_EPOCH + SignedDuration::from_hours(hours)
    }

    fn certificate(user: &str, group: &str, days: i64) -> Certificate {
        let (user, groups) = (user.to_owned(), vec![group.to_owned()]);
        Certificate { user, groups, not_before: at(0), not_after: at(days * 24), is_servers_own: false }
    }

    #[test]
    fn the_warning_begins_30_days_before_expiry_or_in_the_last_third_of_a_short_lifetime() {
        for (days, hours, expected) in [
            (90, 60 * 24 - 1, None),
            (90, 60 * 24, Some("it for jane expires in 30 days, on 1970-04-01 00:00 UTC")),
            (90, 90 * 24 + 1, Some("it for jane expired on 1970-04-01 00:00 UTC")),
            (1, -1, None),
            (1, 15, None),
            (1, 16, Some("it for jane expires on 1970-01-02 00:00 UTC")),
        ] {
            let warning = certificate("jane", "dev", days).warning("it", at(hours)).unwrap_or_default();
            assert_eq!(warning.lines().next(), expected, "{days} days, after {hours} hours");
        }
    }

    #[test]
    fn the_hint_fits_the_holder_and_the_time() {
        let admin = || certificate("kubernetes-admin", "cox:cluster-admins", 1);
        for (certificate, hours, expected) in [
            (admin(), -1, "not valid before 1970-01-01 00:00 UTC"),
            (admin(), 1, "CA rotated; run `sudo cox kubeconfig merge`"),
            (Certificate { is_servers_own: true, ..admin() }, 1, "a running server renews"),
            (certificate("Jane Doe", "a;b", 1), 1, "create --user 'Jane Doe' --group 'a;b'`"),
        ] {
            let hint = certificate.rejected(at(hours)).unwrap_or_default();
            assert!(hint.contains(expected), "{hint}");
        }
        assert_eq!(admin().rejected(at(25)), None);
    }
}
