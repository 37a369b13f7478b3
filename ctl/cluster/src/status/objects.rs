//! The problems of API objects, as the `diagnose` engine finds them.

use std::collections::BTreeSet;

use diagnose::{Cause, Key, Reason, Style, World};
use diagnose_fetch::Question;
use views::ConditionType;
use views::core::v1::Pod;

use super::report::Report;

/// Adds a line for each chain of causes. `known` are the lines of the Ingress and load balancer controllers, which are
/// not repeated. Nor are the certificates and backups of `own_node`, which are checked in its files.
pub async fn report(report: &mut Report, client: &kube::Client, world: &mut World, known: &[String], own_node: &str) {
    let style = Style { default_namespace: Some("default".to_owned()), ..Style::default() };
    let now = jiff::Timestamp::now().as_second();
    let chains = diagnose_fetch::explain(client, world, &Question::Status, &style, now).await;
    let mut pods = BTreeSet::new();
    for mut chain in chains {
        if chain.object == Key::new("Node", "", own_node) && !chain.causes.is_empty() {
            chain.causes.retain(|cause| !matches!(cause.reason, Reason::CertificateExpiring | Reason::BackupFailed));
            if !chain.causes.iter().any(|cause| cause.health.is_problem()) {
                continue;
            }
        }
        let problems = chain.walk().into_iter().filter(|cause| cause.health.is_problem());
        let keys = problems.flat_map(|cause| cause.alike.iter().chain([&cause.object]));
        pods.extend(keys.filter(|key| key.kind == "Pod").cloned());
        let (key, root) = (&chain.object, chain.root_cause());
        let title = format!("{} {}/{}: ", key.kind, key.namespace, key.name);
        let is_known = root.object == *key && known.iter().any(|line| line.starts_with(&title));
        // The list of nodes has a line for one that is not Ready.
        let is_down = key.kind == "Node" && chain.reason == Reason::NodeNotReady && chain.causes.is_empty();
        if is_known || is_down {
            let start = if is_known { title } else { format!("node {} is not Ready", key.name) };
            report.attach(&start, chain);
            continue;
        }
        let state = world.get(key).filter(|_| key.kind == "Pod").and_then(|pod| waiting_reason(Pod::of(pod)));
        let summary = match state {
            Some(state) if pods.remove(key) => {
                format!("{title}{}; {}", diagnose::clean(state), root.text)
            }
            _ => chain.summary(),
        };
        let failed = chain.causes.iter().find(|cause| cause.reason == Reason::BackupFailed);
        let why = failed.and_then(Cause::main_detail).map(|why| format!(" ({why})")).unwrap_or_default();
        report.chain(format!("{summary}{why}; see `{}`", why_command(&chain)), chain);
    }
    // Scripts look for a line for each Pod that waits.
    let line =
        |key: &Key| Some(format!("Pod {}/{}: {}", key.namespace, key.name, waiting_reason(Pod::of(world.get(key)?))?));
    report.problems("pods", pods.iter().filter_map(line));
}

fn why_command(chain: &Cause) -> String {
    match chain.object.namespace.as_str() {
        "" | "default" => format!("cox why {}", chain.object.argument()),
        namespace => format!("cox why {} -n {namespace}", chain.object.argument()),
    }
}

/// The reason for which a container waits, or the scheduler's message.
fn waiting_reason(pod: Pod<'_>) -> Option<&str> {
    let statuses = pod.status().container_statuses().iter().chain(pod.status().init_container_statuses());
    let mut reasons = statuses.map(|status| status.state().waiting().reason());
    reasons.find(|reason| !matches!(*reason, "" | "ContainerCreating" | "PodInitializing")).or_else(|| {
        let scheduled = pod.status().conditions().find(ConditionType::PodScheduled)?;
        Some(scheduled.message()).filter(|message| scheduled.is_false() && !message.is_empty())
    })
}
