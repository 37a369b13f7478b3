//! `drain`: cordons a node and evicts its Pods.

pub mod plan;
pub mod simulation;
mod surge;
mod volumes;

use std::time::Duration;

use anyhow::{anyhow, bail};
use json::{Value, json};
use tokio::time::{Instant, sleep_until};
use views::core::v1::Pod;

use self::plan::{Exemption, LookupFailure, LookupFailures, Options, Verdict, daemon_set_path, eviction, verdict};
pub use self::surge::preview;
use super::pods::{items, pod_resource, text};
use super::taint::{node_words, set_one};
use super::wait::until_gone;
use crate::Target;
use crate::error::{Exit, Result, has_reason};
use crate::flags::Args;
use crate::output::{DryRun, line};
use crate::session::{Query, Session};
use crate::target;

pub(super) const FLAGS: &str = "
      --surge                          Start replacements first, move claims with a standby; fail if an app stays down
      --with-volumes                   With --surge, move all of the node's local-path claims to other nodes
      --allow-downtime                 With --surge, only warn of the apps that stay down while the node is cordoned
      --ignore-daemonsets              Skip Pods managed by a DaemonSet
      --delete-emptydir-data           Also evict Pods with emptyDir volumes; their data is lost
      --delete-local-data              Old name of --delete-emptydir-data
      --force                          Also evict Pods without a controller; they are not recreated
      --grace-period=                  Time each Pod gets to terminate, such as 30s (default: the Pod's own setting)
      --timeout=                       How long to wait before giving up (default: no limit)
      --pod-selector=                  Evict only Pods that match this label selector
      --disable-eviction               Delete Pods instead of evicting them, bypassing PodDisruptionBudgets
      --skip-wait-for-delete-timeout=  Skip Pods whose deletion timestamp is older than this, such as 60s
      --chunk-size=                    Fetch lists in pages of this size (default 500); 0 disables paging
";

/// After an eviction that a budget does not allow now.
const AGAIN: Duration = Duration::from_secs(5);

pub(super) async fn run(args: &Args) -> Result<()> {
    if args.words.is_empty() && !args.has("selector") {
        bail!("USAGE: drain NODE [flags]\nSee 'cox drain -h' for help and examples");
    }
    let session = Session::open(args).await?;
    let nodes = target::targets(&session, args, &node_words(args)).await?;
    for node in &nodes {
        set_one(&session, args, node, true).await?;
    }
    let mut pending: Vec<(String, String)> = Vec::new();
    let mut report = |node: &Target, error: &anyhow::Error| {
        eprintln!("error: unable to drain node {:?} due to error: {error:#}, continuing command...", node.name);
        let why = match error.downcast_ref::<Refused>() {
            Some(Refused(reasons)) => reasons.join("\n"),
            None => format!("{error:#}"),
        };
        pending.push((node.name.clone(), why));
    };
    if args.on("surge") {
        surge::drain(&session, args, &nodes, simulation::simulator(), report).await?;
    } else {
        for node in &nodes {
            if let Err(error) = one(&session, args, node).await {
                report(node, &error);
            }
        }
    }
    if pending.is_empty() {
        return Ok(());
    }
    eprintln!("There are pending nodes to be drained:");
    pending.iter().for_each(|(name, _)| eprintln!(" {name}"));
    pending.iter().for_each(|(_, why)| eprintln!("{why}"));
    Err(Exit(1).into())
}

/// Pods that may not be deleted as the flags are, by reason.
#[derive(Debug)]
struct Refused(Vec<String>);

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0.as_slice() {
            [one] => f.write_str(one),
            several => write!(f, "[{}]", several.join(", ")),
        }
    }
}

impl std::error::Error for Refused {}

/// Reads the DaemonSet of each Pod in a list: one that is gone no longer manages its Pods.
async fn look_up_daemon_sets(session: &Session, pods: &Value) -> LookupFailures {
    let mut failures = LookupFailures::new();
    for path in items(pods, "/items").map(Pod::of).filter_map(daemon_set_path) {
        if let Err(error) = session.get(&path).await {
            let failure = LookupFailure { is_not_found: has_reason(&error, "NotFound"), message: error.to_string() };
            failures.insert(path, failure);
        }
    }
    failures
}

fn options(args: &Args) -> Options {
    Options {
        ignore_daemon_sets: args.on("ignore-daemonsets"),
        delete_emptydir_data: args.on("delete-emptydir-data") || args.on("delete-local-data"),
        force: args.on("force"),
    }
}

/// Nobody makes such a Pod again.
fn is_alone(pod: &Value) -> bool {
    let is_over = matches!(text(pod, "/status/phase"), "Succeeded" | "Failed");
    !is_over && !items(pod, "/metadata/ownerReferences").any(|owner| owner["controller"] == Value::Bool(true))
}

/// Whether the Pod's deletion timestamp is more than `limit` seconds before `now`.
fn is_stuck(pod: &Value, now: i64, limit: i64) -> bool {
    let deleted = text(pod, "/metadata/deletionTimestamp").parse::<jiff::Timestamp>();
    deleted.is_ok_and(|deleted| now - deleted.as_second() > limit)
}

async fn one(session: &Session, args: &Args, node: &Target) -> Result<()> {
    let pods = pods_to_evict(session, args, node).await?;
    let dry = DryRun::of(args)?;
    let deadline = args.seconds("timeout")?.filter(|s| *s > 0.0).map(|s| Instant::now() + Duration::from_secs_f64(s));
    evict_all(session, args, node, &pods, dry, deadline).await
}

/// The Pods that must leave the node. Prints the warnings about them, and fails if the flags do not allow one to go.
async fn pods_to_evict(session: &Session, args: &Args, node: &Target) -> Result<Vec<Target>> {
    let query = Query::new()
        .with("fieldSelector", format!("spec.nodeName={}", node.name))
        .with_some("labelSelector", args.get("pod-selector"));
    let list = session.list("/api/v1/pods", &query).await?;
    let failures = look_up_daemon_sets(session, &list).await;
    let (mut evicted, mut refused, mut left): (Vec<Target>, Vec<(&str, String)>, Vec<String>) = Default::default();
    let skip_after = args.whole_seconds("skip-wait-for-delete-timeout")?.filter(|seconds| *seconds > 0);
    let now = jiff::Timestamp::now().as_second();
    for pod in items(&list, "/items").filter(|pod| !skip_after.is_some_and(|limit| is_stuck(pod, now, limit))) {
        let name = format!("{}/{}", text(pod, "/metadata/namespace"), text(pod, "/metadata/name"));
        match verdict(Pod::of(pod), options(args), &failures) {
            Verdict::Evict => evicted.push(Target::of(&pod_resource(), pod.clone())),
            Verdict::Refuse(why) => refused.push((why.message(), name)),
            Verdict::Leave(Exemption::DaemonSet) => left.push(name),
            Verdict::Leave(Exemption::StaticPod) => {}
        }
    }
    if !refused.is_empty() {
        let mut reasons: Vec<&str> = Vec::new();
        for (why, _) in &refused {
            if !reasons.contains(why) {
                reasons.push(why);
            }
        }
        let why = |reason: &str| {
            let names = refused.iter().filter(|(why, _)| *why == reason).map(|(_, name)| name.as_str());
            format!("cannot delete {reason}: {}", names.collect::<Vec<_>>().join(", "))
        };
        return Err(Refused(reasons.into_iter().map(why).collect()).into());
    }
    let alone = evicted.iter().filter(|pod| pod.object.as_ref().is_some_and(is_alone));
    let alone: Vec<String> = alone.map(|pod| format!("{}/{}", pod.namespace, pod.name)).collect();
    let mut warnings = Vec::new();
    if !left.is_empty() {
        warnings.push(format!("ignoring DaemonSet-managed Pods: {}", left.join(", ")));
    }
    if !alone.is_empty() {
        warnings.push(format!("deleting Pods that declare no controller: {}", alone.join(", ")));
    }
    if !warnings.is_empty() {
        eprintln!("Warning: {}", warnings.join("; "));
    }
    let pods: Vec<&Value> = evicted.iter().filter_map(|pod| pod.object.as_ref()).collect();
    volumes::warn(session, args, &node.name, &pods).await;
    Ok(evicted)
}

/// Evicts the node's remaining Pods, and prints that it is drained.
async fn evict_all(
    session: &Session,
    args: &Args,
    node: &Target,
    pods: &[Target],
    dry: DryRun,
    deadline: Option<Instant>,
) -> Result<()> {
    let evictions = pods.iter().map(|pod| evict(session, args, pod, dry, deadline));
    futures::future::try_join_all(evictions).await?;
    line(format!("node/{} drained{}", node.name, suffix(dry)))
}

fn suffix(dry: DryRun) -> &'static str {
    match dry {
        DryRun::No => "",
        DryRun::Client => " (dry run)",
        DryRun::Server => " (server dry run)",
    }
}

async fn evict(session: &Session, args: &Args, pod: &Target, dry: DryRun, deadline: Option<Instant>) -> Result<()> {
    let by_deletion = args.on("disable-eviction");
    let place = format!("{}/{}", pod.namespace, pod.name);
    line(format!("{} pod {place}{}", if by_deletion { "deleting" } else { "evicting" }, suffix(dry)))?;
    if dry == DryRun::Client {
        return Ok(());
    }
    let mut options = json!({});
    if let Some(seconds) = args.whole_seconds("grace-period")?.filter(|seconds| *seconds >= 0) {
        options["gracePeriodSeconds"] = seconds.into();
    }
    if dry == DryRun::Server {
        options["dryRun"] = json!(["All"]);
    }
    loop {
        let asked = match by_deletion {
            true => session.delete(&pod.path(), &options).await,
            false => {
                let eviction = eviction(&pod.namespace, &pod.name, &options);
                session.post(&format!("{}/eviction", pod.path()), &eviction).await
            }
        };
        match asked {
            Ok(_) => break,
            Err(error) if has_reason(&error, "NotFound") => return Ok(()),
            Err(error) if has_reason(&error, "TooManyRequests") => {
                let what = format!("error when evicting pods/{:?} -n {:?}", pod.name, pod.namespace);
                eprintln!("{what} (will retry after 5s): {error}");
                let again = Instant::now() + AGAIN;
                if let Some(deadline) = deadline.filter(|deadline| *deadline < again) {
                    sleep_until(deadline).await;
                    let timeout = args.get("timeout").unwrap_or_default();
                    return Err(anyhow!("{what}: global timeout reached: {timeout}"));
                }
                sleep_until(again).await;
            }
            Err(error) => {
                return Err(error.context(format!("error when evicting pods/{:?} -n {:?}", pod.name, pod.namespace)));
            }
        }
    }
    if dry == DryRun::No {
        let uid = pod.object.as_ref().map(|o| text(o, "/metadata/uid").to_owned()).unwrap_or_default();
        let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        until_gone(session, pod, &uid, left).await?;
        line(format!("pod/{} {}", pod.name, if by_deletion { "deleted" } else { "evicted" }))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::plan::{MIRROR, Refusal};
    use super::*;

    #[test]
    fn only_pods_deleted_long_enough_ago_are_skipped() {
        let pod = json!({"metadata": {"deletionTimestamp": "1970-01-01T00:01:00Z"}});
        assert!(is_stuck(&pod, 100, 39) && !is_stuck(&pod, 100, 40) && !is_stuck(&json!({}), 100, 1));
    }

    #[test]
    fn what_becomes_of_pods() {
        let owned_by = |version: &str, kind: &str, name: &str| {
            let owner = json!({"apiVersion": version, "kind": kind, "name": name, "controller": true});
            json!({"metadata": {"namespace": "n", "ownerReferences": [owner]}})
        };
        let owned = |kind: &str| owned_by("apps/v1", kind, "x");
        let of_daemon_set = |name: &str| owned_by("apps/v1", "DaemonSet", name);
        let failures = LookupFailures::from([("gone", true), ("forbidden", false)].map(|(name, is_not_found)| {
            let path = daemon_set_path(Pod::of(&of_daemon_set(name))).unwrap();
            (path, LookupFailure { is_not_found, message: name.to_owned() })
        }));
        let mut local = owned("ReplicaSet");
        local["spec"] = json!({"volumes": [{"emptyDir": {}}]});
        let mut over = json!({});
        over["status"] = json!({"phase": "Succeeded"});
        let mirror = json!({"metadata": {"annotations": {MIRROR: "x"}}});
        for (pod, flags, expected) in [
            (owned("ReplicaSet"), "", Verdict::Evict),
            (owned("DaemonSet"), "", Verdict::Refuse(Refusal::DaemonSet)),
            (owned("DaemonSet"), "--ignore-daemonsets", Verdict::Leave(Exemption::DaemonSet)),
            (of_daemon_set("gone"), "--ignore-daemonsets", Verdict::Refuse(Refusal::Lookup("gone"))),
            (of_daemon_set("gone"), "--force", Verdict::Evict),
            (of_daemon_set("forbidden"), "--force --ignore-daemonsets", Verdict::Refuse(Refusal::Lookup("forbidden"))),
            (owned_by("example.com/v1", "DaemonSet", "x"), "", Verdict::Evict),
            (owned_by("batch/v1", "Job", "x"), "", Verdict::Evict),
            (local.clone(), "", Verdict::Refuse(Refusal::LocalStorage)),
            (local, "--delete-emptydir-data", Verdict::Evict),
            (json!({}), "", Verdict::Refuse(Refusal::NoController)),
            (json!({}), "--force", Verdict::Evict),
            (over, "", Verdict::Evict),
            (mirror, "", Verdict::Leave(Exemption::StaticPod)),
        ] {
            let words = flags.split_whitespace().map(str::to_owned).collect();
            let args = Args::parse("drain", &[FLAGS], words).unwrap();
            assert_eq!(verdict(Pod::of(&pod), options(&args), &failures), expected, "{pod} {flags}");
        }
    }
}
