//! A web server on every host, and the clients that show whether an upgrade disturbs it or the API.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rustls::{ClientConnection, StreamOwned};
use serde_json::Value;

use super::{Hosts, ip};
use crate::kubectl::PATIENCE as TIMEOUT;
use crate::reader::Server;
use crate::traffic::{Client, SERVICE_IP, get, inside, look_up_udp, udp_socket};
use crate::{Kubectl, cloud, load, wait_for};

const WRITE_PAUSE: Duration = Duration::from_millis(200);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

const OBJECTS: &str = r"
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - {name: web, image: 'hello:dev', imagePullPolicy: Never}
        - name: idle
          command: [/bin/busybox, sleep, '86400']
          image: hello:dev
          imagePullPolicy: Never
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: MARKER, value: 'SHARED/$(NODE)'}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {clusterIP: 10.96.0.80, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
";

/// The running web servers. It is valid until a host reboots.
pub struct Workload {
    kubectl: Kubectl,
    workstation: File,
    /// The network of each host's Pod.
    pods: Vec<File>,
    containers: BTreeSet<String>,
}

/// What the clients saw.
#[derive(Debug)]
pub struct Report {
    /// The failed requests of each kind, if there were any.
    pub service: Option<String>,
    pub ingress: Option<String>,
    pub dns: Option<String>,
    /// The number of requests of all three kinds.
    pub requests: usize,
    pub writes: usize,
    /// The longest time that one write took, with its retries.
    pub longest_write: Duration,
}

impl Workload {
    /// Starts a Pod on each host. `kubectl` names the address to which the writes go.
    pub fn deploy(hosts: &Hosts, kubectl: Kubectl) -> Result<Self> {
        let (shared, numbers) = (hosts.shared().display().to_string(), 1..hosts.workstation());
        crate::hello::image()?.busybox()?.write(&hosts.shared().join("hello.tar"))?;
        for number in numbers.clone() {
            hosts.sh(number, &format!("cox image load {shared}/hello.tar"))?;
        }
        kubectl.apply(&OBJECTS.replace("SHARED", &shared))?;
        kubectl.wait(&["daemonset", "web"], "the Pods", |set| set["status"]["numberReady"] == numbers.len())?;
        let network = |number| {
            let process =
                wait_for("a Pod's process", TIMEOUT, || cloud::process_with(&format!("MARKER={shared}/m{number}")))?;
            File::open(process.join("ns/net")).context("open a Pod's network")
        };
        let (pods, workstation) = (numbers.map(network).collect::<Result<_>>()?, hosts.network(hosts.workstation())?);
        Ok(Self { containers: containers(&kubectl)?, kubectl, workstation, pods })
    }

    /// Fails if a container has restarted since [`Self::deploy`].
    pub fn require_same_containers(&self) -> Result<()> {
        let (before, after) = (&self.containers, containers(&self.kubectl)?);
        ensure!(*before == after, "containers were restarted\nbefore: {before:#?}\nafter: {after:#?}");
        Ok(())
    }

    /// Runs `change` under 200 requests a second of each kind, spread over the hosts, and writes to the API.
    ///
    /// # Errors
    /// An acknowledged write is missing, a container has restarted, or a host does not serve afterwards.
    pub fn under_load(&self, change: impl FnOnce() -> Result<()>) -> Result<Report> {
        let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
        let counts = [0, 0, 0].map(AtomicUsize::new);
        let next = |kind: usize| counts[kind].fetch_add(1, Relaxed) % self.pods.len();
        let in_pod = |kind| load::enter(&self.pods[next(kind)]);
        let (network, service) = (&self.workstation, SocketAddr::from((SERVICE_IP, 80)).to_string());
        let clients = [
            Client { name: "Service", network, request: &|| in_pod(0).and_then(|()| get(&service)) },
            Client { name: "Ingress", network, request: &|| get(&format!("{}:80", ip(next(1) + 1))) },
            Client { name: "DNS", network, request: &|| in_pod(2).and_then(|()| look_up_udp(&udp_socket()?)) },
        ];
        let on_all_hosts = |client: &Client<'_>| self.pods.iter().try_for_each(|_| inside(network, client.request));
        let served =
            || wait_for("every host to serve", TIMEOUT, || clients.iter().try_for_each(on_all_hosts).map(Some));
        served()?;
        let (server, stop) = (Server::of(&self.kubectl).context("read the kubeconfig")?, &AtomicBool::new(false));
        let (changed, [service, ingress, dns], writes) = std::thread::scope(|scope| {
            let running = clients.each_ref().map(|client| scope.spawn(move || client.run(stop)));
            let writer = scope.spawn(|| load::enter(network).map(|()| write_until(&server, stop)));
            // The clients must also stop if `change` panics.
            let changed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(change));
            stop.store(true, Relaxed);
            (changed, running.map(|client| client.join().unwrap_or(Some("it panicked".to_owned()))), writer.join())
        });
        changed.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        let (written, longest_write) = writes.map_err(|_| anyhow!("the API client panicked"))??;
        served()?;
        self.require_same_containers()?;
        let stored = self.kubectl.kubectl(&["get", "configmaps", "-o", "name"])?;
        let lost: Vec<&String> = written.iter().filter(|name| !stored.contains(&format!("/{name}\n"))).collect();
        ensure!(!written.is_empty() && lost.is_empty(), "of {} writes, these are missing: {lost:?}", written.len());
        let requests = counts.iter().map(|count| count.load(Relaxed)).sum();
        Ok(Report { service, ingress, dns, requests, writes: written.len(), longest_write })
    }
}

fn containers(kubectl: &Kubectl) -> Result<BTreeSet<String>> {
    let describe = |pod: &Value| {
        let statuses = pod["status"]["containerStatuses"].as_array().into_iter().flatten();
        statuses
            .flat_map(|status| ["containerID", "restartCount", "state"].map(|key| status[key].to_string()))
            .collect::<String>()
    };
    Ok(kubectl.get(&["pods", "--selector=app=web"])?["items"].as_array().into_iter().flatten().map(describe).collect())
}

/// Returns the names of the acknowledged ConfigMaps, and the longest wait for one.
fn write_until(server: &Server, stop: &AtomicBool) -> (Vec<String>, Duration) {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    let (mut written, mut longest, mut waiting) = (Vec::new(), Duration::ZERO, None);
    while !stop.load(Relaxed) {
        let since = *waiting.get_or_insert_with(Instant::now);
        let name = format!("write-{}", COUNT.fetch_add(1, Relaxed));
        if write(server, &name).is_ok() {
            written.push(name);
            waiting = None;
        }
        longest = longest.max(since.elapsed());
        std::thread::sleep(WRITE_PAUSE);
    }
    (written, longest)
}

fn write(server: &Server, name: &str) -> Result<()> {
    let socket = TcpStream::connect_timeout(&server.address, WRITE_TIMEOUT)?;
    socket.set_read_timeout(Some(WRITE_TIMEOUT))?;
    let mut stream = StreamOwned::new(ClientConnection::new(server.tls.clone(), server.address.ip().into())?, socket);
    let body = format!(r#"{{"metadata": {{"name": "{name}"}}}}"#);
    let request = format!(
        "POST /api/v1/namespaces/default/configmaps HTTP/1.1\r\nHost: api\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes())?;
    let mut status = [0; 12];
    stream.read_exact(&mut status)?;
    ensure!(&status == b"HTTP/1.1 201", "the write was refused");
    Ok(())
}
