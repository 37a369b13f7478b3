//! Carries out the requests to `/networkCheck/NAMESPACE/POD`: `PUT` starts the responder, `POST` runs probes.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;

use super::responder::Responder;
use super::{LABEL, MAX_PROBES, MAX_TIMEOUT_SECONDS, Probe, ProbeResult, Request, SandboxPending, namespace, probes};
use crate::agent::Agent;
use crate::pod::registry::Entry;
use crate::spec;

/// How often the work checks that its Pod still runs. Open sockets would keep the Pod's namespace and link alive.
const POD_POLL: Duration = Duration::from_millis(100);
/// Ends a responder whose kubelet was restarted inside this process, and so no longer updates the Pod's entry.
const MAX_LIFETIME: Duration = Duration::from_secs(3600);

struct CheckPod {
    entry: Arc<Entry>,
    addresses: Vec<IpAddr>,
    namespace: File,
}

async fn find(agent: &Agent, namespace: &str, name: &str) -> Result<CheckPod> {
    let entry =
        agent.pods.find(namespace, name).with_context(|| format!("Pod {namespace}/{name} is not on this node"))?;
    let snapshot = entry.snapshot();
    let is_labelled = snapshot.pod.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(LABEL));
    ensure!(is_labelled && !spec::host_network(&snapshot.pod), "Pod {namespace}/{name} is not a network check Pod");
    let addresses: Vec<IpAddr> = snapshot.status.pod_ips.iter().flatten().filter_map(|it| it.ip.parse().ok()).collect();
    let sandbox = snapshot.sandbox_id.as_ref().filter(|_| !addresses.is_empty()).ok_or(SandboxPending)?;
    let path = format!("/proc/{}/ns/net", agent.runtime.sandbox_pid(sandbox).await?);
    let namespace = File::open(&path).with_context(|| format!("open the Pod's network namespace {path}"))?;
    Ok(CheckPod { entry, addresses, namespace })
}

async fn stopped(entry: &Entry) {
    while entry.snapshot().active && !entry.is_terminating() && !entry.is_dismissed() {
        tokio::time::sleep(POD_POLL).await;
    }
}

/// Starts echoing in the Pod, until it stops. Does nothing if that has been done.
pub async fn respond(agent: &Agent, namespace: &str, name: &str) -> Result<()> {
    let CheckPod { entry, addresses, namespace } = find(agent, namespace, name).await?;
    let bind = async move { addresses.into_iter().map(Responder::bind).collect::<io::Result<Vec<_>>>() };
    let responders = match namespace::run(namespace, bind).await {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Ok(()),
        bound => bound.context("listen in the Pod's network namespace")?,
    };
    client::spawn(async move {
        let serve = futures::future::try_join_all(responders.into_iter().map(Responder::serve));
        tokio::select! {
            Err(error) = serve => tracing::warn!(%error, "the responder of a network check failed"),
            _ = tokio::time::timeout(MAX_LIFETIME, stopped(&entry)) => {}
        }
    });
    Ok(())
}

/// Runs the probes concurrently, and returns their results in the same order.
pub async fn probe(agent: &Agent, namespace: &str, name: &str, request: Request) -> Result<Vec<ProbeResult>> {
    let timeout = Duration::from_millis(request.timeout_millis);
    ensure!(request.probes.len() <= MAX_PROBES, "a request may have at most {MAX_PROBES} probes");
    ensure!(timeout.as_secs() <= MAX_TIMEOUT_SECONDS, "the timeout may be at most {MAX_TIMEOUT_SECONDS} s");
    let pod = find(agent, namespace, name).await?;
    let config = &agent.config;
    let dns_server = config.cluster_dns.first().copied();
    let context = probes::Context { dns_server, cluster_domain: config.cluster_domain.clone(), timeout };
    let is_from_node = |probe: &Probe| matches!(probe, Probe::NodeToPod { .. });
    let (of_node, of_pod): (Vec<Probe>, Vec<Probe>) = request.probes.iter().cloned().partition(is_from_node);
    let on_node = join_all(of_node.iter().map(|probe| probes::run(probe, &context)));
    let pod_context = context.clone();
    let in_pod = namespace::run(pod.namespace, async move {
        Ok(join_all(of_pod.iter().map(|probe| probes::run(probe, &pod_context))).await)
    });
    let (on_node, in_pod) = tokio::select! {
        outcomes = futures::future::join(on_node, in_pod) => outcomes,
        () = stopped(&pod.entry) => anyhow::bail!("the Pod was stopped"),
    };
    let (mut on_node, mut in_pod) = (on_node.into_iter(), in_pod.context("probe from the Pod")?.into_iter());
    let routes = std::fs::read_to_string("/proc/thread-self/net/route").unwrap_or_default();
    let routes6 = std::fs::read_to_string("/proc/thread-self/net/ipv6_route").unwrap_or_default();
    let result = |probe: &Probe| {
        let outcome = if is_from_node(probe) { on_node.next() } else { in_pod.next() }?;
        let link = match probe {
            Probe::Pod { address: IpAddr::V4(address), .. } => link_to(&routes, *address),
            Probe::Pod { address: IpAddr::V6(address), .. } => ipv6_link_to(&routes6, *address),
            _ => None,
        };
        Some(ProbeResult { outcome, link })
    };
    Ok(request.probes.iter().filter_map(result).collect())
}

/// The link of the most specific route to `address` in the text of /proc/net/route. Default routes do not count.
fn link_to(routes: &str, address: Ipv4Addr) -> Option<String> {
    // The table prints addresses in the machine's byte order.
    let address = u32::from_ne_bytes(address.octets());
    let matching = routes.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let number = |index: usize| u32::from_str_radix(fields.get(index)?, 16).ok();
        let (destination, mask) = (number(1)?, number(7)?);
        (mask != 0 && address & mask == destination).then_some((mask.count_ones(), *fields.first()?))
    });
    matching.max().map(|(_, link)| link.to_owned())
}

/// As [`link_to`], for the text of /proc/net/ipv6_route.
fn ipv6_link_to(routes: &str, address: Ipv6Addr) -> Option<String> {
    let matching = routes.lines().filter_map(|line| {
        let mut fields = line.split_whitespace();
        let destination = u128::from_str_radix(fields.next()?, 16).ok()?;
        let prefix = u32::from_str_radix(fields.next()?, 16).ok()?;
        (prefix != 0 && (destination ^ address.to_bits()).leading_zeros() >= prefix).then_some((prefix, fields.last()?))
    });
    matching.max().map(|(_, link)| link.to_owned())
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_route_names_the_link() {
        let routes = "Iface Destination Gateway Flags RefCnt Use Metric Mask\n\
                      eth0 00000000 0100000A 3 0 0 0 00000000\n\
                      wg0 0000F40A 00000000 1 0 0 0 0000FFFF\n\
                      vx 0001F40A 00000000 1 0 0 0 00FFFFFF";
        for (address, link) in [([10, 244, 1, 2], Some("vx")), ([10, 244, 2, 2], Some("wg0")), ([10, 1, 1, 1], None)] {
            assert_eq!(link_to(routes, address.into()).as_deref(), link);
        }
    }
}
