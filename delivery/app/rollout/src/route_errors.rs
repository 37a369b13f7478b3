//! Reads the errors that the proxies have recently returned for a release's Ingresses and Gateway routes.

use std::time::Duration;

use monitor_api::evidence::{self, RouteErrors};

use crate::Context;
use crate::plan::{Object, Plan};

const TIMEOUT: Duration = Duration::from_secs(3);

/// The routes in the App's namespace whose last error was at `since` or later, in seconds since the epoch. It is empty
/// if the cluster does not report them.
pub async fn since(cx: Context<'_>, plan: &Plan, since: i64) -> Vec<RouteErrors> {
    let is_route = |object: &&Object| object.key.group.ends_with("networking.k8s.io");
    let names: Vec<&str> = plan.objects.iter().filter(is_route).map(|object| &*object.key.name).collect();
    if names.is_empty() {
        return Vec::new();
    }
    let report = tokio::time::timeout(TIMEOUT, evidence::ingresses(cx.client, &cx.id.namespace)).await;
    let mut routes = report.ok().and_then(Result::ok).map(|report| report.routes).unwrap_or_default();
    // A Gateway's route is named `KIND/NAME`.
    routes.retain(|it| it.last_error >= since && it.name.rsplit('/').next().is_some_and(|name| names.contains(&name)));
    routes
}

/// Whether so many requests failed that it is an outage, and not the app's usual errors.
pub fn are_frequent(failures: u64, requests: u64) -> bool {
    failures > 0 && failures.saturating_mul(20) >= requests
}
