//! The demo's requests to the API server of the data directory's cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use client::Objects;
use config::data_dir::place;
use datadir::layout::Layout;
use host::progress::Progress;
use json::Value;
use util::sort::Sort;
use views::apps::v1::Deployment;
use views::core::v1::{Event, Namespace, Node, Pod, Service};

use super::manifest::{self, DEPLOYMENT_PATH, MANAGER, NAMESPACE, NAMESPACE_PATH, SERVICE_PATH};
use super::{Poll, client_command, poll, rollout};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to wait for the Pods of an outdated image to terminate.
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(20);
/// How many warning events to show when the Pods' status does not explain a timeout.
const MAX_EVENTS: usize = 3;

/// An administrator's connection to the cluster.
pub struct Cluster<'a> {
    api: Objects,
    /// The name of this machine's Node.
    node: String,
    layout: &'a Layout,
    /// The timeout of each wait.
    timeout: Duration,
    progress: &'a Progress,
}

impl<'a> Cluster<'a> {
    /// Waits until the API server responds and this machine's Node is Ready: the cluster may still be starting.
    ///
    /// # Errors
    /// The cluster stops or is not ready in time, or the node uses an external container runtime.
    pub async fn connect(layout: &'a Layout, timeout: Duration, progress: &'a Progress) -> Result<Self> {
        // An error means that a provider is already installed.
        drop(tls_provider::ring().install_default());
        let attempt = async || -> Result<(Self, Value)> {
            let client = client::from_kubeconfig(&layout.kubeconfig()).await?;
            let api = Objects::new(client).with_timeout(REQUEST_TIMEOUT);
            let cluster = Self { api, node: node_name(layout)?, layout, timeout, progress };
            let node = cluster.api.get(&format!("/api/v1/nodes/{}", cluster.node)).await?;
            if !Node::of(&node).is_ready() {
                bail!("node {} is not Ready", cluster.node);
            }
            Ok((cluster, node))
        };
        let mut reported = false;
        let ready = poll(timeout, async || match attempt().await {
            Ok(connected) => Ok(Poll::Ready(connected)),
            Err(_) if !layout.is_taken()? => bail!("its process exited; see {}", layout.log_file().display()),
            Err(error) => {
                if !std::mem::replace(&mut reported, true) {
                    progress.reached("waiting for the cluster to become ready");
                }
                Ok(Poll::pending(&error))
            }
        });
        let (cluster, node) = ready.await.map_err(|error| {
            anyhow!("the cluster is not ready: {error}\nhint: run `cox status{}` for details", place(layout))
        })?;
        let runtime = Node::of(&node).status().node_info().container_runtime_version();
        if !runtime.starts_with("cox://") {
            bail!(
                "cannot load the demo image: node {} uses an external container runtime ({runtime})\n\
                 hint: the demo needs a cluster that was started without --container-runtime-endpoint",
                cluster.node
            );
        }
        Ok(cluster)
    }

    /// Fails if the demo's namespace belongs to somebody else. Waits if it is being deleted.
    pub async fn check_namespace(&self) -> Result<()> {
        let mut reported = false;
        poll(self.timeout, async || {
            let Some(namespace) = self.api.get_opt(NAMESPACE_PATH).await? else { return Ok(Poll::Ready(())) };
            let namespace = Namespace::of(&namespace);
            if namespace.metadata().is_terminating() {
                if !std::mem::replace(&mut reported, true) {
                    self.progress.reached(&format!("waiting for the deletion of namespace {NAMESPACE} to finish"));
                }
                return Ok(Poll::Pending(format!("namespace {NAMESPACE} is still terminating")));
            }
            if !manifest::is_managed(namespace) {
                bail!(
                    "namespace {NAMESPACE} already exists and was not created by `cox demo`\n\
                     hint: if you do not need it, delete it with `{}`",
                    client_command(self.layout, &format!("delete namespace {NAMESPACE}"))
                );
            }
            Ok(Poll::Ready(()))
        })
        .await
    }

    /// Creates or updates the demo's objects with server-side apply.
    pub async fn apply(&self, image: &str) -> Result<()> {
        for object in manifest::objects(image, &self.node)? {
            let kind = views::Object::of(&object.body).kind();
            let applied = self.api.apply(object.path, MANAGER, &object.body).await;
            applied.with_context(|| format!("cannot apply the demo's {kind}"))?;
        }
        Ok(())
    }

    /// Waits until the Deployment is rolled out, and prints progress and problems as they appear.
    pub async fn wait_for_pods(&self) -> Result<()> {
        let (mut reported, mut problems) = (BTreeSet::new(), BTreeSet::new());
        let waited = poll(self.timeout, async || {
            let deployment = self.api.get(DEPLOYMENT_PATH).await?;
            let state = rollout::summarize(Deployment::of(&deployment), &self.list("pods").await?);
            let count = format!("{} of {} Pods ready", state.ready, state.desired);
            for line in [&count].into_iter().chain(&state.problems) {
                if reported.insert(line.clone()) {
                    self.progress.reached(line);
                }
            }
            problems = state.problems;
            Ok(if state.is_complete { Poll::Ready(()) } else { Poll::Pending(count) })
        });
        let Err(error) = waited.await else { return Ok(()) };
        if problems.is_empty() {
            problems = self.recent_warnings().await;
        }
        bail!(
            "the demo app did not become ready: {}{}\nhint: run `{}` for details, or raise --timeout",
            client::error::message(&*error),
            problems.iter().map(|problem| format!("\n  {problem}")).collect::<String>(),
            client_command(self.layout, &format!("describe pods -n {NAMESPACE}"))
        )
    }

    /// The newest warning events of the namespace. Sandbox and probe failures appear only there.
    async fn recent_warnings(&self) -> BTreeSet<String> {
        let events = self.list("events").await.unwrap_or_default();
        let mut events: Vec<_> = events.iter().map(Event::of).filter(|event| event.type_() == "Warning").collect();
        events.order_by(|a, b| b.last_timestamp().cmp(a.last_timestamp()));
        events.iter().take(MAX_EVENTS).map(|event| rollout::describe(event.reason(), event.message())).collect()
    }

    /// The cluster IP and port of the demo's Service.
    pub async fn service_address(&self) -> Result<SocketAddr> {
        let service = self.api.get(SERVICE_PATH).await.context("cannot read the demo's Service")?;
        let spec = Service::of(&service).spec();
        let ip = spec.cluster_ip().parse().ok();
        let port = spec.ports().first().and_then(|port| u16::try_from(port.port()?).ok());
        ip.zip(port).map(|(ip, port)| SocketAddr::new(ip, port)).context("the demo's Service has no cluster IP")
    }

    /// Waits until no Pod of the demo uses one of these images.
    pub async fn wait_until_unused(&self, images: &[String]) -> Result<()> {
        let uses_one = |pod: Pod<'_>| images.iter().any(|image| rollout::image(pod.spec()) == Some(image));
        poll(TERMINATION_TIMEOUT, async || {
            let in_use = self.list("pods").await?.iter().map(Pod::of).any(uses_one);
            Ok(if in_use { Poll::Pending("old Pods are still terminating".to_owned()) } else { Poll::Ready(()) })
        })
        .await
    }

    /// Lists a core resource in the demo's namespace.
    async fn list(&self, resource: &str) -> Result<Vec<Value>> {
        Ok(self.api.list(&format!("{NAMESPACE_PATH}/{resource}")).await?)
    }
}

/// The name of this machine's Node, from the kubelet's certificate. It can differ from the host name.
fn node_name(layout: &Layout) -> Result<String> {
    let path = layout.pki().join("kubelet-server.crt");
    let bytes = std::fs::read(&path).with_context(|| format!("read {}", path.display()))?;
    let parse = || {
        let (_, pem) = x509_parser::pem::parse_x509_pem(&bytes).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let common_name = certificate.subject().iter_common_name().next()?.as_str().ok()?;
        common_name.strip_prefix("system:node:").map(str::to_owned)
    };
    parse().with_context(|| format!("{} is not a kubelet certificate", path.display()))
}
