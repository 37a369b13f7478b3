//! Makes a cluster of a lab's machines, with the commands that a user would run on real ones.

use std::process::Stdio;
use std::sync::Mutex;

use anyhow::{Context as _, Result};
use config::network::{ClusterNetwork, DEFAULT_HTTPS_PORT};
use datadir::layout::Layout;

use crate::lab::Lab;
use crate::node::{self, Node, output};
use crate::plan::Role;

/// Flags for the first start of the nodes, which remember them.
#[derive(Clone, Debug, Default)]
pub struct FirstFlags {
    pub servers: Vec<String>,
    pub all: Vec<String>,
}

impl FirstFlags {
    /// The flags for a node of this role.
    pub fn of(&self, role: Role) -> Vec<String> {
        self.servers.iter().filter(|_| role == Role::Server).chain(&self.all).cloned().collect()
    }
}

/// How far [`Lab::start`] got.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Started {
    Ready,
    /// The nodes run, and wait for more servers.
    WithoutQuorum,
}

impl Lab {
    /// The first server's flags for the addresses that outlive any one node.
    pub fn cluster_args(&self) -> Vec<String> {
        let (api, range) = (self.api_address(), self.load_balancer_range());
        vec![format!("--api-address={api}"), format!("--load-balancer-range={range}")]
    }

    /// The first server whose `cox` runs, or else the first node.
    pub fn server(&self) -> Result<Node<'_>> {
        let nodes = self.nodes();
        let running = nodes.iter().find(|node| node.role() == Role::Server && node.runs_cox());
        running.or(nodes.first()).copied().context("the lab has no nodes")
    }

    fn api_port(&self) -> Result<u16> {
        let network = ClusterNetwork::saved(&Layout::at(&self.server()?.data_dir())?)?;
        Ok(network.map_or(DEFAULT_HTTPS_PORT, |network| network.https_port))
    }

    /// The URL at which the host reaches the API.
    pub fn api_url(&self) -> Result<String> {
        Ok(format!("https://{}:{}", self.api_address(), self.api_port()?))
    }

    /// Starts the first server and joins the other nodes. Returns when all are Ready.
    pub fn start_cluster(&self, flags: &FirstFlags) -> Result<()> {
        let nodes = self.nodes();
        let (first, others) = nodes.split_first().context("the lab has no nodes")?;
        first.start_cox(&[self.cluster_args(), flags.of(Role::Server)].concat())?;
        self.join(others, flags)
    }

    /// Joins nodes to the running server. Returns when they are Ready.
    pub fn join(&self, nodes: &[Node<'_>], flags: &FirstFlags) -> Result<()> {
        let server = self.server()?;
        let url = format!("https://{}:{}", server.address(), self.api_port()?);
        // Before any server joins, because a write may fail while the store's members change.
        let token = |role: Role| {
            if nodes.iter().all(|node| node.role() != role) {
                return Ok(String::new());
            }
            output(server.cox(&["token", "create"])?.args((role == Role::Server).then_some("--server")))
                .context("cannot create a join token")
        };
        let (server_token, agent_token) = (token(Role::Server)?, token(Role::Agent)?);
        // The store admits one new member at a time.
        let servers_turn = Mutex::new(());
        node::for_each(nodes, |node| {
            let token = if node.role() == Role::Server { &server_token } else { &agent_token };
            let _turn = (node.role() == Role::Server).then(|| servers_turn.lock());
            let mut start = node.start_command(&flags.of(node.role()))?;
            // Every user of the host can read a command line.
            node.run_start(start.args(["--server", &url]).env("COX_TOKEN", token.trim()))
        })
    }

    /// Switches nodes on and starts their `cox`, unless it runs. It waits for them only if they can become Ready.
    pub fn start(&self, nodes: &[Node<'_>]) -> Result<Started> {
        self.switch_on(nodes)?;
        let stopped: Vec<_> = nodes.iter().copied().filter(|node| !node.runs_cox()).collect();
        if self.has_quorum() {
            return node::for_each(&stopped, |node| node.start_cox(&[])).map(|()| Started::Ready);
        }
        for node in stopped {
            let started = node.start_command(&[])?.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
            started.with_context(|| format!("cannot start {}", node.name()))?;
        }
        Ok(Started::WithoutQuorum)
    }

    /// Whether most of the servers are switched on.
    pub fn has_quorum(&self) -> bool {
        let servers: Vec<_> = self.nodes().into_iter().filter(|node| node.role() == Role::Server).collect();
        servers.iter().filter(|node| node.is_running()).count() > servers.len() / 2
    }
}
