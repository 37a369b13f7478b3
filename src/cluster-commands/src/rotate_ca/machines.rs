//! Observes how far each machine is, and gives the next ones their orders.

use anyhow::{Context as _, Result};
use authorities::order::{self, ORDER_ANNOTATION, REPORT_ANNOTATION, Report};
use authorities::plan::{self, Machine};
use authorities::{Phase, Staged, names};
use client::Objects;
use config::external_etcd::ExternalEtcd;
use control_plane::encryption::rotator;
use control_plane::request::Request;
use datadir::layout::Layout;
use json::{Value, json};
use views::core::v1::Node;

use crate::secrets;
use crate::session::Session;

/// The cluster's machines at one moment.
pub struct Machines<'a> {
    /// Sorted by name, as the API lists them.
    nodes: Vec<Value>,
    /// The store's members. With an external etcd, only the servers that run.
    pub servers: Vec<rotator::Report>,
    left_out: &'a [String],
}

/// `None` if the node has never reported.
pub fn report(node: Node<'_>) -> Option<Report> {
    serde_json::from_str(node.metadata().annotations().get(REPORT_ANNOTATION)?).ok()
}

fn has_finished(node: Node<'_>, id: &str, phase: Phase) -> bool {
    report(node).is_some_and(|report| report.rotation.as_deref() == Some(id) && report.phase >= Some(phase))
}

impl<'a> Machines<'a> {
    pub async fn observe(session: &Session, api: &Objects, left_out: &'a [String]) -> Result<Self> {
        let servers = secrets::rotator(session).ask_all(&Request::KeyStatus).await?;
        Ok(Self { nodes: api.list("/api/v1/nodes").await.context("list the nodes")?, servers, left_out })
    }

    fn nodes(&self) -> impl Iterator<Item = Node<'_>> {
        self.nodes.iter().map(Node::of)
    }

    fn node(&self, name: &str) -> Option<Node<'_>> {
        self.nodes().find(|node| node.metadata().name() == name)
    }

    fn server(&self, name: &str) -> Option<&rotator::Report> {
        self.servers.iter().find(|report| report.server.name == name)
    }

    pub fn server_names(&self) -> Vec<String> {
        self.servers.iter().map(|report| report.server.name.clone()).collect()
    }

    fn is_left_out(&self, node: Node<'_>) -> bool {
        self.left_out.iter().any(|name| name == node.metadata().name())
    }

    /// Why `--leave-out` cannot be obeyed.
    pub fn invalid_leave_out(&self, layout: &Layout) -> Result<Option<String>> {
        let is_embedded = ExternalEtcd::saved(layout)?.is_none();
        Ok(self.left_out.iter().find_map(|name| {
            let why = match self.server(name) {
                Some(_) if is_embedded => {
                    format!(
                        "it is a server, and counts towards the quorum\nhint: run `cox member remove {name}` instead"
                    )
                }
                Some(_) => "it is a running server\nhint: stop it first".to_owned(),
                None if self.node(name).is_none() => "there is no such node".to_owned(),
                None => return None,
            };
            Some(format!("cannot leave out {name}: {why}"))
        }))
    }

    /// The nodes that have never reported that they can take part.
    pub fn unable(&self) -> Vec<&str> {
        let unable = self.nodes().filter(|node| report(*node).is_none() && !self.is_left_out(*node));
        unable.map(|node| node.metadata().name()).collect()
    }

    /// The nodes that were left out, and have no certificate of the new CA.
    pub fn excluded(&self, id: &str) -> Vec<&str> {
        let excluded = self.nodes().filter(|node| self.is_left_out(*node) && !has_finished(*node, id, Phase::Issue));
        excluded.map(|node| node.metadata().name()).collect()
    }

    /// Describes a server that does not run. No other may restart meanwhile, or the store could lose its quorum.
    pub fn missing_server(&self) -> Option<String> {
        let listed = self.servers.iter().find_map(|report| {
            let name = &report.server.name;
            match &report.keys {
                Err(_) => Some(format!("server {name} to respond; if it is lost, run `cox member remove {name}`")),
                Ok(_) => self.node(name).is_none().then(|| format!("server {name} to register its Node")),
            }
        });
        listed.or_else(|| {
            let servers =
                self.nodes().filter(|node| report(*node).is_some_and(|it| it.server) && !self.is_left_out(*node));
            let name = servers.map(|node| node.metadata().name()).find(|name| self.server(name).is_none())?;
            Some(format!("server {name} to start; to go on without it, pass --leave-out {name}"))
        })
    }

    /// How far each node is with a phase.
    pub fn progress(&self, staged: &Staged, phase: Phase) -> Vec<Machine> {
        let rotation = &staged.rotation;
        let machine = |node: Node<'_>| {
            let metadata = node.metadata();
            let order = metadata.annotations().get(ORDER_ANNOTATION);
            let order = order.and_then(|text| order::verify(text, metadata.uid(), rotation.new.get(names::CA)).ok());
            Machine {
                name: metadata.name().to_owned(),
                is_server: self.server(metadata.name()).is_some(),
                is_ready: node.is_ready(),
                is_left_out: self.is_left_out(node),
                is_ordered: order.is_some_and(|it| it.rotation.id == rotation.id && it.phase >= phase),
                is_done: has_finished(node, &rotation.id, phase),
            }
        };
        self.nodes().map(machine).collect()
    }

    /// Writes the orders that are due. Returns what the phase waits for, or `None` if it is finished.
    pub async fn advance(
        &self,
        api: &Objects,
        staged: &Staged,
        phase: Phase,
        progress: &[Machine],
    ) -> Result<Option<String>> {
        if let Some(server) = self.missing_server() {
            return Ok(Some(server));
        }
        let mut awaited = Vec::new();
        for machine in plan::due(progress) {
            let name = &machine.name;
            let Some(node) = self.node(name) else { continue };
            if !machine.is_ordered {
                let order = order::sign(staged, phase, node.metadata().uid())?;
                let version = node.metadata().resource_version();
                let patch = json!({"metadata": {"resourceVersion": version, "annotations": {ORDER_ANNOTATION: order}}});
                let path = client::objects::path("v1", None, "nodes", name);
                api.merge_patch(&path, &patch).await.with_context(|| format!("annotate Node {name}"))?;
            }
            if !machine.is_left_out {
                awaited.push(describe(machine, report(node)));
            }
        }
        Ok((!awaited.is_empty()).then(|| awaited.join("\n  and for ")))
    }
}

fn describe(machine: &Machine, report: Option<Report>) -> String {
    let state = match report {
        _ if !machine.is_ready => ", which is not Ready".to_owned(),
        Some(Report { error: Some(error), .. }) => format!(", which reports: {}", error.replace('\n', "; ")),
        Some(_) => String::new(),
        None => ", which may run an older version of cox".to_owned(),
    };
    let name = &machine.name;
    if machine.is_server {
        return format!("server {name}{state}");
    }
    format!("node {name}{state}; to go on without it, pass --leave-out {name}")
}
