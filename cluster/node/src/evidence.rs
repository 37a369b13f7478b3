//! The node's routes below `evidence/`: it gathers what its kubelet, proxy, DNS server and Ingress have seen.

use std::collections::HashSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use datadir::layout::Layout;
use extension::{Error, Query, Request, Response};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ContainerStatus;
use kubelet::{InspectedPod, Inspector};
use kubelet_runtime::disk_usage;
use monitor_api::evidence::{
    Certificate, Consumer, Container, Dropped, ExecFailure, FailedLookup, INGRESS_ROUTE, Kill, Node, POD_ROUTE, Pod,
    RouteErrors, Socket, Space, UnsavedData, Volume,
};
use monitor_evidence::disks::{self, Measured};
use monitor_evidence::{canaries, files, sockets};
use parking_lot::Mutex;
use util::sort::Sort;

/// How long after a new measurement of what fills the disks was due the previous one is still reported.
const MEASUREMENT_GRACE: Duration = Duration::from_secs(300);
/// How long a request waits for a new one.
const MEASUREMENT_WAIT: Duration = Duration::from_secs(2);

/// Why this server's last scheduled backup failed. The schedule sets it.
pub static BACKUP_FAILURE: Mutex<Option<String>> = Mutex::new(None);

/// When the next measurement is due, and the last result.
static MEASUREMENT: Mutex<(Option<Instant>, Vec<Measured>)> = Mutex::new((None, Vec::new()));

/// The last kill for a failed probe, by Pod UID and container, oldest first.
static KILLS: Mutex<Vec<([String; 2], Kill)>> = Mutex::new(Vec::new());
const MAX_KILLS: usize = 128;

/// Serves a route that [`monitor_evidence::server::serves`].
pub(crate) async fn serve(layout: &Layout, kubelet: Inspector, request: Request) -> Result<Response, Error> {
    let (layout, namespace) = (layout.clone(), request.query.text("namespace").to_owned());
    match request.route.as_str() {
        POD_ROUTE => Response::json(&blocking(move || pod(&layout, &kubelet, &request.query)).await??),
        INGRESS_ROUTE if canaries::are_requested(&request.query)? => {
            Response::json(&crate::ingress::TRAFFIC.canaries(&namespace))
        }
        INGRESS_ROUTE => Response::json(&routes(&namespace)),
        _ => Response::json(&node(layout, kubelet, &namespace).await?),
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    task::spawn_blocking(work).await.map_err(|error| Error::internal(format!("gather evidence: {error}")))
}

fn time_before(age: Duration) -> i64 {
    Timestamp::now().as_second().saturating_sub_unsigned(age.as_secs())
}

fn pod(layout: &Layout, kubelet: &Inspector, query: &Query) -> Result<Pod, Error> {
    let (namespace, name) = (query.text("namespace"), query.text("name"));
    let found = kubelet.pod(namespace, name).filter(|it| it.pod.metadata.uid.as_deref() == Some(query.text("uid")));
    let found = found.ok_or_else(|| Error::not_found(format!("this node does not run Pod {namespace}/{name}")))?;
    let mut evidence = Pod { containers: containers(layout, &found), ..Pod::default() };
    if found.pod.spec.as_ref().is_none_or(|spec| spec.host_network == Some(true)) {
        return Ok(evidence);
    }
    evidence.sockets = listening(&found);
    let Some(address) = found.status.pod_ip.as_ref().and_then(|ip| ip.parse::<IpAddr>().ok()) else {
        return Ok(evidence);
    };
    let lookups = kube_proxy::dns::failed_lookups(address).into_iter().map(|lookup| FailedLookup {
        name: lookup.name,
        code: if lookup.is_server_failure { "SERVFAIL" } else { "NXDOMAIN" }.to_owned(),
        first: time_before(lookup.first_age),
        last: time_before(lookup.age),
    });
    // Another Pod may have had the address before.
    let started = found.status.start_time.as_ref().map_or(i64::MAX, |time| time.0.as_second());
    let lookups = lookups.filter(|lookup| lookup.last >= started);
    evidence.failed_lookups = lookups.map(|it| FailedLookup { first: it.first.max(started), ..it }).collect();
    let addresses = found.status.pod_ips.iter().flatten().skip(1).filter_map(|it| it.ip.parse().ok());
    for address in std::iter::once(address).chain(addresses) {
        let refused = kube_proxy::metadata::has_refused(&layout.cluster_id(), address);
        let refused = refused.inspect_err(|error| tracing::debug!(%error, "failed to read the refused Pods"));
        evidence.is_refused_metadata |= refused.unwrap_or(false);
        let drops = kube_proxy::policy::dropped(&layout.cluster_id(), address);
        let drops = drops.inspect_err(|error| tracing::debug!(%error, "failed to read the dropped packets"));
        let dns_port = kube_proxy::dns::Config::new("").port;
        let drops = drops.unwrap_or_default().into_iter().map(|drop| Dropped {
            direction: if drop.is_ingress { "Ingress" } else { "Egress" }.to_owned(),
            peer: drop.peer.to_string(),
            protocol: drop.protocol.name().to_ascii_uppercase(),
            // Policies see the port that the DNS Service leads to, but their rules name port 53.
            port: if !drop.is_ingress && drop.port == dns_port { 53 } else { drop.port },
        });
        evidence.drops.extend(drops);
    }
    Ok(evidence)
}

fn listening(found: &InspectedPod) -> Option<Vec<Socket>> {
    // A sandboxed runtime has a network stack of its own, whose sockets the node does not see.
    found.pod.spec.as_ref().filter(|spec| spec.host_network != Some(true) && spec.runtime_class_name.is_none())?;
    found.running.iter().find_map(|container| sockets::listening(container.pid.as_deref()?))
}

fn kill_key(pod: &PodObject, container: &str) -> [String; 2] {
    [pod.metadata.uid.clone().unwrap_or_default(), container.to_owned()]
}

/// Keeps the state of a container that is about to be killed, because nothing of it runs during its back-off.
pub(crate) fn remember_kill(kubelet: &Inspector, pod: &PodObject, container: &str) {
    let [namespace, name] = [&pod.metadata.namespace, &pod.metadata.name].map(|it| it.as_deref().unwrap_or_default());
    let Some(found) = kubelet.pod(namespace, name) else { return };
    let Some(usage) = found.running.iter().find(|it| it.name == container).map(|it| it.usage) else { return };
    let kill = Kill { sockets: listening(&found), periods: usage.periods, throttled_periods: usage.throttled_periods };
    let (key, mut kills) = (kill_key(&found.pod, container), KILLS.lock());
    kills.retain(|(other, _)| *other != key);
    if kills.len() >= MAX_KILLS {
        kills.remove(0);
    }
    kills.push((key, kill));
}

/// What a running container keeps outside the claims that it mounts.
fn unsaved_data(layout: &Layout, found: &InspectedPod, status: &ContainerStatus) -> Option<UnsavedData> {
    // A sandboxed runtime keeps the container's mounts and files to itself.
    let spec = found.pod.spec.as_ref().filter(|spec| spec.runtime_class_name.is_none())?;
    let mut containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let container = containers.find(|container| container.name == status.name)?;
    let is_claim = |name: &str| {
        let volume = spec.volumes.iter().flatten().find(|volume| volume.name == name);
        volume.and_then(|it| it.persistent_volume_claim.as_ref()).is_some_and(|claim| claim.read_only != Some(true))
    };
    let mounts = container.volume_mounts.iter().flatten().filter(|it| it.read_only != Some(true) && is_claim(&it.name));
    let claims: Vec<&str> = mounts.map(|mount| mount.mount_path.as_str()).collect();
    let pid = found.running.iter().find(|it| it.name == status.name && !claims.is_empty())?.pid.as_deref()?;
    let started = status.state.as_ref()?.running.as_ref()?.started_at.as_ref()?.0.into();
    let id = status.container_id.as_ref()?.rsplit('/').next()?;
    let layer = layout.runtime().join("containers").join(id).join("upper");
    files::unsaved(&files::Container { pid, layer: &layer, started, claims: &claims })
}

fn containers(layout: &Layout, found: &InspectedPod) -> Vec<Container> {
    let statuses = found.status.init_container_statuses.iter().chain(&found.status.container_statuses).flatten();
    let containers = statuses.map(|status| {
        let running = found.running.iter().find(|running| running.name == status.name);
        let usage = running.map(|running| running.usage).unwrap_or_default();
        let last = status.state.iter().chain(&status.last_state).find_map(|state| state.terminated.as_ref());
        // Any other message is the container's own.
        let failed = last.filter(|last| running.is_none() && last.reason.as_deref() == Some("StartError"));
        let cause = failed.and_then(|failed| kubelet_runtime::exec_cause_in(failed.message.as_deref()?));
        let key = kill_key(&found.pod, &status.name);
        Container {
            last_kill: KILLS.lock().iter().find(|(other, _)| *other == key).map(|(_, kill)| kill.clone()),
            unsaved_data: unsaved_data(layout, found, status),
            name: status.name.clone(),
            periods: usage.periods,
            throttled_periods: usage.throttled_periods,
            exec_failure: cause
                .map(|(reason, cause)| ExecFailure { reason: reason.to_owned(), message: cause.to_owned() }),
        }
    });
    containers.collect()
}

/// A route with both errors and misses has two entries, which the server adds up.
fn routes(namespace: &str) -> Vec<RouteErrors> {
    let identify = |route: &ingress::table::Route| RouteErrors {
        namespace: route.source.namespace.to_string(),
        name: route.source.name.to_string(),
        uid: route.source.uid.to_string(),
        host: route.activity.host.to_string(),
        path: if route.path.is_empty() { "/".to_owned() } else { route.path.to_string() },
        ..RouteErrors::default()
    };
    let errors = crate::ingress::TRAFFIC.errors();
    let failing: HashSet<_> = errors.iter().map(|(route, _)| Arc::as_ptr(route)).collect();
    let misses = crate::ingress::TRAFFIC.misses().into_iter();
    let misses = misses.map(|(route, recent)| {
        let last = time_before(recent.since_last);
        // A route's errors, such as those from before its Pods were ready, already count all its requests.
        let (requests, not_found) =
            (if failing.contains(&Arc::as_ptr(&route)) { 0 } else { recent.count }, recent.count);
        RouteErrors { requests, not_found, last_not_found: last, last_success: last, ..identify(&route) }
    });
    let errors = errors.iter().map(|(route, recent)| RouteErrors {
        requests: recent.requests,
        errors: recent.errors,
        last_error: time_before(recent.since_error),
        last_success: recent.since_success.map_or(0, time_before),
        status: recent.last.status,
        cause: recent.last.cause.unwrap_or_default().to_owned(),
        backend: recent.last.endpoint.map(|endpoint| endpoint.to_string()).unwrap_or_default(),
        ..identify(route)
    });
    errors.chain(misses).filter(|route| namespace.is_empty() || route.namespace == namespace).collect()
}

async fn node(layout: Layout, kubelet: Inspector, namespace: &str) -> Result<Node, Error> {
    let config = kubelet.config();
    let directories = [layout.dir().to_owned(), layout.store(), config.storage_dir.clone(), kubelet.image_directory()];
    let files = layout.clone();
    let (mut disks, certificates) = blocking(move || (disks::of(&directories), certificates(&files))).await?;
    let name_largest = async {
        if disks.iter().any(|disk| disks::is_nearly_full(disk.space)) {
            let measured = measurement(layout, kubelet.clone()).await;
            let full = disks.iter_mut().filter(|disk| disks::is_nearly_full(disk.space) && !measured.is_empty());
            full.for_each(|disk| disk.largest = disks::largest(disk, &measured));
        }
    };
    // Each may wait 2 s, and the server waits 5 s for all nodes.
    let ((), claims) = futures::future::join(name_largest, kubelet.claims()).await;
    let mut volumes: Vec<Volume> = claims.into_iter().map(volume).collect();
    // Last, so that the newer measurement of a mounted claim is the one that stays.
    volumes.extend(kubelet.exceeded_claims().into_iter().map(|claim| Volume {
        namespace: claim.namespace,
        claim: claim.name,
        space: Space { capacity: claim.size_bytes, used: claim.used_bytes, available: 0, inodes: 0, inodes_free: 0 },
    }));
    volumes.retain(|volume| namespace.is_empty() || volume.namespace == namespace);
    volumes.order_by(|left, right| (&left.namespace, &left.claim).cmp(&(&right.namespace, &right.claim)));
    volumes.dedup_by(|left, right| left.namespace == right.namespace && left.claim == right.claim);
    let backup_failure = BACKUP_FAILURE.lock().clone();
    Ok(Node { name: config.node_name.clone(), disks, volumes, certificates, backup_failure })
}

fn volume(claim: kubelet::ClaimUsage) -> Volume {
    let usage = claim.usage;
    let space = Space {
        capacity: usage.capacity_bytes,
        used: usage.used_bytes,
        available: usage.available_bytes,
        inodes: usage.inodes,
        inodes_free: usage.inodes_free,
    };
    Volume { namespace: claim.pod.metadata.namespace.clone().unwrap_or_default(), claim: claim.claim, space }
}

fn certificates(layout: &Layout) -> Vec<Certificate> {
    let readable = keys::inspect::stored(layout).unwrap_or_default().into_iter().filter_map(|(name, certificate)| {
        let certificate = certificate.ok()?;
        Some(Certificate {
            name,
            not_before: certificate.not_before.as_second(),
            not_after: certificate.not_after.as_second(),
            renew_after: keys::inspect::renewal_time(&certificate).as_second(),
        })
    });
    readable.collect()
}

/// What takes space on the node. A scan can take minutes, so it goes on after the request, for the next one.
async fn measurement(layout: Layout, kubelet: Inspector) -> Vec<Measured> {
    static SCANNING: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(1);
    let is_stale = MEASUREMENT.lock().0.is_none_or(|due| due <= Instant::now());
    if let Some(permit) = SCANNING.try_acquire().ok().filter(|_| is_stale) {
        let scan = task::spawn(async move {
            let (began, layers) = (Instant::now(), kubelet.writable_layers().await);
            if let Ok(measured) = blocking(move || measure(&layout, &kubelet, layers)).await {
                *MEASUREMENT.lock() = (Some(Instant::now() + disks::pause_after(began.elapsed())), measured);
            }
            drop(permit);
        });
        drop(tokio::time::timeout(MEASUREMENT_WAIT, scan).await);
    }
    let (due, measured) = MEASUREMENT.lock().clone();
    if due.is_some_and(|due| due.elapsed() < MEASUREMENT_GRACE) { measured } else { Vec::new() }
}

type PodObject = k8s_openapi::api::core::v1::Pod;

fn measure(layout: &Layout, kubelet: &Inspector, layers: Vec<(Arc<PodObject>, u64)>) -> Vec<Measured> {
    let sized = |what: String, directory: PathBuf, bytes: u64| Measured {
        directory,
        consumer: Consumer { what, bytes, ..Consumer::default() },
    };
    let scanned = |what: String, directory: PathBuf| sized(what, directory.clone(), disk_usage(&directory).0);
    let (config, images) = (kubelet.config(), kubelet.image_directory());
    let mut all = vec![
        scanned("the cluster's store".to_owned(), layout.store()),
        scanned("history".to_owned(), layout.dir().join("history")),
        scanned("backups".to_owned(), layout.dir().join("backups")),
    ];
    let written: u64 = layers.iter().map(|(_, bytes)| bytes).sum();
    all.push(sized("images".to_owned(), images.clone(), disk_usage(&images).0.saturating_sub(written)));
    for (pod, bytes) in layers {
        let [namespace, name, uid] = [&pod.metadata.namespace, &pod.metadata.name, &pod.metadata.uid]
            .map(|field| field.as_deref().unwrap_or_default());
        let empty_dirs = config.pod_dir(uid).join("volumes/kubernetes.io~empty-dir");
        all.push(sized(format!("files written by Pod {namespace}/{name}"), images.clone(), bytes));
        all.push(scanned(format!("logs of Pod {namespace}/{name}"), config.pod_logs(namespace, name, uid)));
        all.push(scanned(format!("emptyDir volumes of Pod {namespace}/{name}"), empty_dirs));
    }
    // These sizes only explain a full disk.
    for volume in util::fs::list(&config.storage_dir).unwrap_or_default() {
        let bytes = match volume.path.symlink_metadata().ok().filter(std::fs::Metadata::is_file) {
            Some(image) => std::os::unix::fs::MetadataExt::blocks(&image) * 512,
            None => disk_usage(&volume.path).0,
        };
        if volume.name == volume_api::DELETED_DIRECTORY {
            all.push(sized("deleted volumes, which go first".to_owned(), volume.path, bytes));
            continue;
        }
        let consumer = disks::volume(&volume.name.to_string_lossy(), bytes);
        all.push(Measured { directory: volume.path, consumer });
    }
    all
}
