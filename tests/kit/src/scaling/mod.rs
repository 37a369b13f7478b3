//! A cluster of servers with web apps behind the Ingress, for the tests and the benchmark of moves and autoscaling.

mod app;
mod request;

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

pub use self::app::{App, IMAGE};
pub use self::request::{Request, Response};
use crate::kubectl::{PATIENCE as TIMEOUT, condition};
use crate::load::Connections;
use crate::net::run;
use crate::{Kubectl, Load, Machines, wait_for};

/// A new cluster with default settings. Nodes are given by their numbers, from 1, and apps by their names.
pub struct Site {
    pub machines: Machines,
    pub kubectl: Kubectl,
    /// The machine on which commands run.
    operator: usize,
    servers: usize,
}

impl Site {
    /// Returns when every server takes Pods and has the apps' image. The first one wins the elections.
    pub fn start(cox: impl AsRef<Path>, servers: usize) -> Result<Self> {
        Self::start_with_spares(cox, servers, 0)
    }

    /// As [`Self::start`], with further machines that run nothing. Their numbers follow those of the servers.
    pub fn start_with_spares(cox: impl AsRef<Path>, servers: usize, spares: usize) -> Result<Self> {
        let machines = Machines::new(cox, servers + spares)?;
        let image = machines.home().join("app.tar");
        app::image()?.write(&image)?;
        run(&mut machines.cox(1, &["server", "--detach"])?)?;
        let url = format!("https://{}:6443", machines.machine(1).ip);
        for node in 2..=servers {
            let token = run(&mut machines.cox(1, &["token", "create", "--server"])?)?;
            run(&mut machines.cox(node, &["server", "--join", &url, "--token", token.trim(), "--detach"])?)?;
        }
        let site = Self { kubectl: machines.kubectl()?, machines, operator: 1, servers };
        for node in 1..=servers {
            site.prepare(node)?;
        }
        Ok(site)
    }

    fn prepare(&self, node: usize) -> Result<()> {
        run(self.machines.cox(node, &["image", "load"])?.arg(self.machines.home().join("app.tar")))?;
        self.wait_for_node(node)
    }

    /// Joins a spare machine as an agent, and waits until it takes Pods and has the apps' image.
    pub fn join(&self, spare: usize) -> Result<()> {
        let url = format!("https://{}:6443", self.machines.machine(self.operator).ip);
        let token = run(&mut self.cox("token create")?)?;
        run(&mut self.machines.cox(spare, &["agent", "--server", &url, "--token", token.trim(), "--detach"])?)?;
        self.prepare(spare)
    }

    /// Runs later commands on this server.
    pub fn operate_from(&mut self, node: usize) -> Result<()> {
        (self.operator, self.kubectl) = (node, self.machines.kubectl_on(node)?);
        Ok(())
    }

    /// The servers whose machines are switched on.
    pub fn nodes(&self) -> Vec<usize> {
        (1..=self.servers).filter(|node| self.machines.machine(*node).network().is_ok()).collect()
    }

    /// `cox LINE` as the administrator. Spaces separate the arguments.
    pub fn cox(&self, line: &str) -> Result<Command> {
        self.machines.cox(self.operator, &line.split(' ').collect::<Vec<_>>())
    }

    /// Runs `kubectl LINE`. Spaces separate the arguments.
    pub fn run_kubectl(&self, line: &str) -> Result<String> {
        self.kubectl.kubectl(&line.split(' ').collect::<Vec<_>>())
    }

    /// Waits until a node is Ready and has no taint.
    pub fn wait_for_node(&self, node: usize) -> Result<()> {
        let takes_pods = |it: &Value| condition(it, "Ready") == Some("True") && it["spec"]["taints"][0].is_null();
        self.kubectl.wait(&["node", &format!("m{node}")], "the node to take Pods", takes_pods).map(drop)
    }

    /// Switches a machine off. Commands then run on another.
    pub fn cut_power(&mut self, node: usize) -> Result<()> {
        // The cable goes first, because killed processes would close their connections in order.
        self.machines.unplug(node)?;
        self.machines.cut_power(node);
        if node == self.operator {
            self.operate_from(*self.nodes().first().context("no machine is left")?)?;
        }
        Ok(())
    }

    /// Starts a stopped `cox`, and waits until its node takes Pods.
    pub fn start_server(&self, node: usize) -> Result<()> {
        run(&mut self.machines.cox(node, &["server", "--detach"])?)?;
        self.wait_for_node(node)
    }

    /// Creates the apps, and waits until the Ingress of every node serves them.
    pub fn deploy(&self, apps: &[App]) -> Result<()> {
        for app in apps {
            self.kubectl.apply(&app.manifest())?;
        }
        for App { name, .. } in apps {
            self.wait_for_rollout(name)?;
            for node in self.nodes() {
                let respond = || self.send(node, &Request::page(name))?.pod().map(Some);
                wait_for(&format!("m{node} to serve {name}"), TIMEOUT, respond)?;
            }
        }
        Ok(())
    }

    /// As [`Self::deploy`], with all Pods on one node. They can run on others after [`Self::allow`].
    pub fn deploy_on(&self, node: usize, apps: &[App]) -> Result<()> {
        self.allow(&[node], apps)?;
        let restrict = |app: &App| app.clone().pod("nodeSelector", json!({(app.name.as_str()): "allowed"}));
        self.deploy(&apps.iter().map(restrict).collect::<Vec<_>>())
    }

    /// Labels nodes so that the apps of [`Self::deploy_on`] can run there.
    pub fn allow(&self, nodes: &[usize], apps: &[App]) -> Result<()> {
        let labels = apps.iter().map(|app| format!("{}=allowed", app.name));
        let words: Vec<String> = nodes.iter().map(|node| format!("m{node}")).chain(labels).collect();
        self.run_kubectl(&format!("label --overwrite node {}", words.join(" "))).map(drop)
    }

    /// As [`Self::deploy`], and then waits until autoscalers with at most one replica have put the apps to sleep.
    pub fn deploy_asleep(&self, apps: &[App]) -> Result<()> {
        self.deploy(apps)?;
        for app in apps {
            self.kubectl.apply(&app.autoscaler(1))?;
        }
        apps.iter().try_for_each(|app| self.wait_until_asleep(&app.name))
    }

    /// Deletes the apps with their autoscalers, and waits until their Pods are gone.
    pub fn remove(&self, apps: &[App]) -> Result<()> {
        let names: Vec<&str> = apps.iter().map(|app| app.name.as_str()).collect();
        self.run_kubectl(&format!("delete --ignore-not-found hpa,ingress,service,deployment {}", names.join(" ")))?;
        names.into_iter().try_for_each(|name| self.wait_for_no_pods(name))
    }

    /// Waits until a Deployment has just the replicas that its spec asks for, and all are current and available.
    pub fn wait_for_rollout(&self, app: &str) -> Result<()> {
        let is_complete = |deployment: &Value| {
            let (status, desired) = (&deployment["status"], deployment["spec"]["replicas"].as_u64());
            let has_all = |field: &str| Some(status[field].as_u64().unwrap_or(0)) == desired;
            status["observedGeneration"] == deployment["metadata"]["generation"]
                && ["replicas", "updatedReplicas", "availableReplicas"].into_iter().all(has_all)
        };
        self.kubectl.wait(&["deployment", app], "the rollout", is_complete).map(drop)
    }

    /// Waits until an app has no Pod, not even a terminating one.
    pub fn wait_for_no_pods(&self, app: &str) -> Result<()> {
        let is_empty = |list: &Value| list["items"][0].is_null();
        self.kubectl.wait(&["pods", "-l", &format!("app={app}")], "the Pods to be gone", is_empty).map(drop)
    }

    /// Waits until an app's autoscaler has scaled it to 0, and its Pods are gone.
    pub fn wait_until_asleep(&self, app: &str) -> Result<()> {
        self.kubectl.wait(&["hpa", app], "the app to sleep", |hpa| condition(hpa, "ScaledToZero") == Some("True"))?;
        self.kubectl.wait(&["deployment", app], "no replicas", |deployment| deployment["spec"]["replicas"] == 0)?;
        self.wait_for_no_pods(app)
    }

    /// The names of an app's Pods that are not terminating, each with the name of its node.
    pub fn pods(&self, app: &str) -> Result<BTreeMap<String, String>> {
        let list = self.kubectl.get(&["pods", "-l", &format!("app={app}")])?;
        let pods = list["items"].as_array().context("the list of Pods has no items")?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let active = pods.iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
        Ok(active.map(|pod| (text(&pod["metadata"]["name"]), text(&pod["spec"]["nodeName"]))).collect())
    }

    /// The cluster IP and port of an app's Service.
    pub fn service(&self, app: &str) -> Result<SocketAddr> {
        let service = self.kubectl.get(&["service", app])?;
        let ip = service["spec"]["clusterIP"].as_str().unwrap_or_default();
        Ok(SocketAddr::new(ip.parse().with_context(|| format!("read the address of Service {app}"))?, 80))
    }

    /// The address of a node's Ingress.
    pub fn ingress(&self, node: usize) -> Result<SocketAddr> {
        Ok(SocketAddr::new(self.machines.machine(node).ip.parse().context("read the machine's address")?, 80))
    }

    /// [`Request::send`] to a node's Ingress.
    pub fn send(&self, node: usize, request: &Request) -> Result<Response> {
        request.send(&self.machines.machine(node).network()?, self.ingress(node)?)
    }

    /// [`Request::open`] at a node's Ingress.
    pub fn open(&self, node: usize, request: &Request) -> Result<TcpStream> {
        request.open(&self.machines.machine(node).network()?, self.ingress(node)?)
    }

    /// Starts a client at the Ingress of each of these nodes, which waits for `pause` after each response.
    pub fn load(&self, app: &str, nodes: &[usize], pause: Duration) -> Result<Load> {
        let mut load = Load::new().with_timeout(TIMEOUT).with_host(&app::host(app));
        for &node in nodes {
            let network = self.machines.machine(node).network()?;
            load = load.client_in(network, self.ingress(node)?, Connections::New, pause)?;
        }
        Ok(load)
    }
}
