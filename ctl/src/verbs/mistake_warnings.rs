//! Warns of the mistakes in what a command has written, and leaves its output and exit code alone.

use std::time::Duration;

use json::Value;
use mistakes_files::{Cluster, Manifests};

use crate::error::Result;
use crate::flags::Args;
use crate::manifest;
use crate::session::Session;
use crate::target::{self, Target};

/// For all requests together.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The same after scaling, where a request is only sent for a workload with a claim.
const SCALING_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_WARNINGS: usize = 10;

/// The objects that a command has written, with their files.
pub(super) struct Written(Manifests, Duration);

impl Written {
    /// As [`target::of_manifests`], and keeps the files for their line numbers.
    pub(super) async fn read(session: &Session, args: &Args) -> Result<(Vec<Target>, Self)> {
        let mut files = Vec::new();
        let manifests = manifest::read_into(args, &mut files).await?;
        let targets = target::of_read(session, args, manifests).await?;
        Ok((targets, Self(Manifests::new(&session.namespace, files), TIMEOUT)))
    }

    /// For `scale` and `autoscale`, which warn only of a claim's second writer.
    pub(super) fn by_scaling(session: &Session) -> Self {
        let mut manifests = Manifests::new(&session.namespace, Vec::new());
        manifests.check_only_writers();
        Self(manifests, SCALING_TIMEOUT)
    }

    /// Records an object that is in no file.
    pub(super) fn add_object(&mut self, namespace: &str, mut object: Value) {
        object["metadata"]["namespace"] = namespace.into();
        self.0.add(object, None);
    }

    /// Records an object that the server has accepted. `stored` replaces the manifest if that may be only a part.
    pub(super) fn add(&mut self, target: &Target, stored: Option<&Value>) {
        if let Some(object) = stored.or(target.object.as_ref()) {
            self.0.add(object.clone(), target.source.as_deref());
        }
    }

    /// Prints the warnings. They are not the server's, so `--warnings-as-errors` does not count them.
    pub(super) async fn warn(mut self, session: &Session, args: &Args) {
        if args.failures.has_failed() {
            self.0.mark_incomplete();
        }
        let is_client_only = matches!(args.get("dry-run"), Some("client" | "unchanged" | "true"));
        let cluster = Cluster { client: &session.client, timeout: self.1, replaced_labels: &[] };
        let report = mistakes_files::check(&self.0, (!is_client_only).then_some(cluster)).await;
        for finding in report.findings.iter().take(MAX_WARNINGS) {
            let unless = if finding.is_about_absence { "unless a file that you apply next provides it, " } else { "" };
            eprintln!("Warning: {}\n  fix: {unless}{}", finding.headline(), finding.fix);
        }
        if let Some(rest) = report.rest(MAX_WARNINGS) {
            eprintln!("Warning: {rest}");
        }
    }
}
