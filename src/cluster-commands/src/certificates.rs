//! `cox certificates`: when this machine's certificates expire. It reads only files, so nothing needs to run.

use anyhow::{Context as _, Result};
use config::args::common::ReportFormat;
use datadir::layout::Layout;
use host::progress::{note, print};
use jiff::{SignedDuration, Timestamp};
use keys::inspect::{Certificate, renewal_time};
use serde_json::json;
use util::sort::Sort;

use crate::args::ReportArgs;
use crate::kubeconfig::view::Kubeconfig;
use crate::session::require_node;

struct Entry {
    /// The path below the data directory.
    file: String,
    certificate: Result<Certificate>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Valid,
    /// Still valid, but a running `cox` should have renewed it.
    RenewalDue,
    Expired,
    /// The clock is behind.
    NotYetValid,
    Unreadable,
}

impl Status {
    fn of(certificate: &Certificate, now: Timestamp) -> Self {
        if now >= certificate.not_after {
            Self::Expired
        } else if now < certificate.not_before {
            Self::NotYetValid
        } else if now >= renewal_time(certificate) {
            Self::RenewalDue
        } else {
            Self::Valid
        }
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Valid => "Valid",
            Self::RenewalDue => "RenewalDue",
            Self::Expired => "Expired",
            Self::NotYetValid => "NotYetValid",
            Self::Unreadable => "Unreadable",
        }
    }
}

impl Entry {
    fn status(&self, now: Timestamp) -> Status {
        self.certificate.as_ref().map_or(Status::Unreadable, |certificate| Status::of(certificate, now))
    }

    fn to_json(&self, now: Timestamp) -> serde_json::Value {
        let (file, status) = (&self.file, self.status(now).as_str());
        match &self.certificate {
            Ok(c) => json!({"file": file, "status": status, "subject": c.common_name, "groups": c.organizations,
                "issuer": c.issuer, "isCA": c.is_ca, "names": c.names, "notBefore": c.not_before.to_string(),
                "notAfter": c.not_after.to_string(), "renewAfter": renewal_time(c).to_string()}),
            Err(error) => json!({"file": file, "status": status, "error": client::error::message(&**error)}),
        }
    }

    fn to_row(&self, now: Timestamp) -> String {
        let (file, status) = (&self.file, self.status(now).as_str());
        let Ok(certificate) = &self.certificate else { return format!("{file}\t-\t-\t-\t-\t{status}\n") };
        let (subject, left) = (&certificate.common_name, remaining(now.duration_until(certificate.not_after)));
        let expires = certificate.not_after.strftime("%Y-%m-%d %H:%M UTC");
        let renewal = renewal_time(certificate).strftime("%Y-%m-%d");
        format!("{file}\t{subject}\t{expires}\t{left}\t{renewal}\t{status}\n")
    }
}

/// The lines of `cox status` about certificates that do not work, or that should have been renewed.
pub fn problems(layout: &Layout) -> Vec<String> {
    match read_all(layout) {
        Ok(entries) => entries.iter().filter_map(|entry| problem(entry, Timestamp::now())).collect(),
        Err(error) => vec![format!("cannot check the certificates: {}", client::error::message(&*error))],
    }
}

fn problem(entry: &Entry, now: Timestamp) -> Option<String> {
    let state = match &entry.certificate {
        Err(error) => format!("cannot be read: {}", client::error::message(&**error)),
        Ok(certificate) => match Status::of(certificate, now) {
            Status::Expired => "has expired".to_owned(),
            Status::NotYetValid => "is not valid yet, so the clock is probably behind".to_owned(),
            // Halfway from the renewal time to expiry, a renewal is failing and not merely pending.
            Status::RenewalDue
                if renewal_time(certificate).duration_until(now) > now.duration_until(certificate.not_after) =>
            {
                format!("expires in {} and was not renewed", remaining(now.duration_until(certificate.not_after)))
            }
            _ => return None,
        },
    };
    Some(format!("certificate {} {state}; see `cox certificates`", entry.file))
}

fn remaining(left: SignedDuration) -> String {
    match left.as_hours() {
        _ if left.is_negative() => "-".to_owned(),
        0 => format!("{}m", left.as_mins()),
        hours @ 1..48 => format!("{hours}h"),
        hours => format!("{}d", hours / 24),
    }
}

pub fn run(args: &ReportArgs) -> Result<()> {
    let layout = Layout::at(&args.dir.data_dir)?;
    require_node(&layout, "certificates")?;
    let (entries, now) = (read_all(&layout)?, Timestamp::now());
    if args.output == ReportFormat::Json {
        let certificates: Vec<_> = entries.iter().map(|entry| entry.to_json(now)).collect();
        return print(&format!("{:#}", json!({ "certificates": certificates })));
    }
    let rows: String = entries.iter().map(|entry| entry.to_row(now)).collect();
    print(ctl::align_table(&format!("FILE\tSUBJECT\tEXPIRES\tLEFT\tRENEWAL DUE\tSTATUS\n{rows}")).trim_end())?;
    for entry in &entries {
        if let Err(error) = &entry.certificate {
            note(&format!("warning: cannot read {}: {}", entry.file, client::error::message(&**error)));
        }
    }
    if entries.iter().any(|entry| matches!(entry.status(now), Status::RenewalDue | Status::Expired)) {
        note(&match layout.running()? {
            Some(_) => format!("hint: {} says why a renewal failed", layout.log_file().display()),
            None => "hint: start cox to renew them. An agent whose client certificate expired needs a token".to_owned(),
        });
    }
    Ok(())
}

fn read_all(layout: &Layout) -> Result<Vec<Entry>> {
    let stored = keys::inspect::stored(layout)?.into_iter();
    let mut entries: Vec<Entry> = stored.map(|(file, certificate)| Entry { file, certificate }).collect();
    if util::fs::exists(layout.kubeconfig())? {
        let config = ctl::kubeconfig_file::read(&layout.kubeconfig());
        let certificate = config
            .and_then(|config| Kubeconfig::of(&config).users().first().context("it has no user")?.user().certificate());
        entries.push(Entry { file: "kubeconfig".to_owned(), certificate });
    }
    let is_ca = |entry: &Entry| entry.certificate.as_ref().is_ok_and(|certificate| certificate.is_ca);
    entries.order_by_key(|entry| (is_ca(entry), entry.file.clone()));
    Ok(entries)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use apiserver_auth::pki::certificate::EARLIEST;
    use apiserver_auth::pki::{self, LIFETIME, Pki};

    use super::*;

    #[test]
    fn the_status_follows_the_dates_at_which_certificates_are_renewed() {
        let (dir, issued) = (tempfile::tempdir().unwrap(), Timestamp::from_second(1_800_000_000).unwrap());
        let layout = Layout::create(dir.path()).unwrap();
        let made = Pki::ensure(&layout.pki(), &[], issued).unwrap();
        std::fs::write(layout.pki().join("damaged.crt"), "not PEM").unwrap();
        let entries = read_all(&layout).unwrap();
        let entry = |name: &str| entries.iter().find(|entry| entry.file == format!("pki/{name}.crt")).unwrap();

        let due = pki::renew_at(&made.serving).unwrap();
        assert_eq!(renewal_time(entry("apiserver").certificate.as_ref().unwrap()), due);
        let hour = SignedDuration::from_hours(1);
        let cases = [
            ("apiserver", EARLIEST - hour, Status::NotYetValid),
            ("apiserver", due - hour, Status::Valid),
            ("apiserver", due, Status::RenewalDue),
            ("apiserver", issued + LIFETIME, Status::Expired),
            ("ca", issued + LIFETIME * 8 - hour, Status::Valid),
            ("ca", issued + LIFETIME * 8 + hour, Status::RenewalDue),
            ("damaged", issued, Status::Unreadable),
        ];
        for (name, now, expected) in cases {
            assert_eq!(entry(name).status(now), expected, "{name} at {now}");
        }
    }
}
