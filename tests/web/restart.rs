//! Requests to a Service, an Ingress, a Gateway and cluster DNS while `cox` restarts, stops or dies. No client retries.

use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context as _, Result};
use serde_json::Value;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::load::{Connections, Load};
use testkit::net::{Network, run};
use testkit::traffic::{
    Client, INTERVAL, REQUEST_TIMEOUT, SERVICE_IP, get, inside, look_up_tcp, look_up_udp, udp_socket,
};
use testkit::{Machines, wait_for};

use crate::COX;

const OBJECTS: &str = r"
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec: {containers: [{name: web, image: 'hello:dev', imagePullPolicy: Never}], terminationGracePeriodSeconds: 0}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {clusterIP: 10.96.0.80, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: alias}
spec: {type: ExternalName, externalName: web.default.svc.cluster.local}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: alias, port: {number: 80}}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: client}
spec:
  podSelector: {matchLabels: {machine: m2}}
  egress: [{to: [{podSelector: {}}, {namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web}
spec:
  gatewayClassName: cox
  addresses: [{value: 172.31.99.200}]
  listeners: [{name: http, port: 8080, protocol: HTTP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec: {parentRefs: [{name: web}], rules: [{backendRefs: [{name: web, port: 80}]}]}
";

/// Runs `restart` under load from a Pod of the node, and from the third machine.
#[track_caller]
fn assert_nothing_is_lost(machines: &Machines, node: usize, pod: &File, restart: impl FnOnce() -> Result<String>) {
    let (outside, ingress) = (machines.machine(3).network().unwrap(), format!("{}:80", machines.machine(node).ip));
    let clients = [
        Client { name: "Service", network: pod, request: &|| get(&SocketAddr::from((SERVICE_IP, 80)).to_string()) },
        Client { name: "DNS over UDP", network: pod, request: &|| look_up_udp(&udp_socket()?) },
        Client { name: "DNS over TCP", network: pod, request: &look_up_tcp },
        Client { name: "Ingress", network: &outside, request: &|| get(&ingress) },
        Client { name: "Gateway", network: &outside, request: &|| get("172.31.99.200:8080") },
    ];
    let wait_until_served =
        || clients.iter().try_for_each(|it| wait_for(it.name, TIMEOUT, || inside(it.network, it.request).map(Some)));
    wait_until_served().unwrap();
    // A request waits in the queue for as long as the restart takes, as those of the other clients do.
    let kept = Load::new().with_timeout(REQUEST_TIMEOUT);
    let kept = kept.client_in(outside.try_clone().unwrap(), ingress.parse().unwrap(), Connections::Kept, INTERVAL);
    let (kept, stop) = (kept.unwrap(), &AtomicBool::new(false));
    let mut failures: Vec<String> = std::thread::scope(|scope| {
        let running = clients.each_ref().map(|client| scope.spawn(move || client.run(stop)));
        let started = wait_for("the load", TIMEOUT, || Ok((kept.requests() > 20).then_some(())));
        let result = started.and_then(|()| restart()).and_then(|_| wait_until_served());
        stop.store(true, Relaxed);
        let failed_restart = result.err().map(|error| format!("the restart: {error:#}"));
        running.into_iter().filter_map(|client| client.join().unwrap()).chain(failed_restart).collect()
    });
    failures.extend(kept.end().unwrap().reasons.into_iter().take(1));
    // They show whether the Gateway's address has moved, which resets its connections.
    let events = || machines.kubectl()?.kubectl(&["get", "events", "--all-namespaces"]);
    assert!(failures.is_empty(), "{failures:#?}\n{}", events().unwrap_or_else(|error| format!("{error:#}")));
}

#[test]
#[ignore = "needs root, 2 nodes, nft"]
fn a_restart_loses_no_request_and_lookups_leave_a_node_without_cox() {
    host::limits::allow_files();
    let machines = Machines::new(COX, 3).unwrap();
    let cox = |number, line: &str| run(&mut machines.cox(number, &line.split_whitespace().collect::<Vec<_>>())?);
    let image = machines.home().join("hello.tar");
    testkit::hello::image().unwrap().write(&image).unwrap();
    cox(1, "server --detach --ingress-allow-backends external-name --load-balancer-range 172.31.99.192/28").unwrap();
    cox(1, &format!("image load {}", image.display())).unwrap();
    let kubectl = machines.kubectl().unwrap();
    kubectl.apply(include_str!("gateway-crds.yaml")).unwrap();
    wait_for("the kinds to be served", TIMEOUT, || kubectl.apply(OBJECTS).map(Some)).unwrap();
    let pod_on = |node: usize| File::open(&machines.start_idle_pods(node).unwrap()[node - 1].network).unwrap();
    let server_pod = pod_on(1);
    // With no other node, the Service's rules send this socket's query to the stopped server.
    let server_socket = inside(&server_pod, udp_socket).unwrap();
    assert_nothing_is_lost(&machines, 1, &server_pod, || {
        cox(1, "down")?;
        std::thread::scope(|scope| {
            let lookup = scope.spawn(|| look_up_udp(&server_socket));
            cox(1, "server --detach").and_then(|output| lookup.join().unwrap().map(|()| output))
        })
    });

    let agent = format!("agent --detach --server https://172.31.99.1:6443 --token {}", cox(1, "token create").unwrap());
    cox(2, &agent).unwrap();
    let (pod, host) = (pod_on(2), machines.machine(2).network().unwrap());
    let has_both = |slices: &Value| slices["items"][0]["endpoints"].as_array().is_some_and(|all| all.len() == 2);
    kubectl.wait(&["endpointslices", "-n", "cox-ingress"], "the Gateway to use both nodes", has_both).unwrap();
    assert_nothing_is_lost(&machines, 2, &pod, || cox(2, "down").and_then(|_| cox(2, &agent)));
    // The lookups then go to a node that restarts too.
    assert_nothing_is_lost(&machines, 2, &pod, || {
        std::thread::scope(|scope| {
            let server = scope.spawn(|| cox(1, "down").and_then(|_| cox(1, "server --detach")));
            cox(2, "down").and_then(|_| cox(2, &agent)).and(server.join().unwrap())
        })
    });

    // These keep their source ports, and so their conntrack entries.
    let sockets = [inside(&pod, udp_socket).unwrap(), inside(&host, udp_socket).unwrap(), server_socket];
    let assert_lookups_work = |when: &str| {
        for socket in &sockets {
            look_up_udp(socket).with_context(|| format!("from {}", socket.local_addr().unwrap())).expect(when);
        }
        for network in [&pod, &host, &server_pod] {
            inside(network, || look_up_udp(&udp_socket()?).and_then(|()| look_up_tcp())).expect(when);
        }
    };
    assert_lookups_work("while both nodes run");
    let pid_file = machines.machine(2).data().join("cox.pid");
    let kill = "pid=$(cat $0); kill -9 $pid; while [ -e /proc/$pid ]; do sleep 0.02; done";
    run(machines.machine(2).command("sh").unwrap().args(["-ec", kill]).arg(pid_file)).unwrap();
    assert_lookups_work("after the agent was killed");
    cox(2, &agent).unwrap();
    let tables = || run(machines.machine(2).command("nft")?.args(["list", "tables"]));
    wait_for("the agent's DNS server", TIMEOUT, || Ok(tables()?.contains("-dns").then_some(()))).unwrap();
    wait_for("the agent's Ingress", TIMEOUT, || inside(&host, || get("172.31.99.2:80")).map(Some)).unwrap();
    cox(1, "down").unwrap();
    assert_lookups_work("after the server has stopped");

    let bind = |node| inside(&machines.machine(node).network()?, || Ok(TcpListener::bind("0.0.0.0:80")?));
    cox(2, "down --pods").unwrap();
    bind(2).expect("a stop with the Pods frees the ports at once");
    wait_for("the server's ports to be free", REQUEST_TIMEOUT / 2, || bind(1).map(Some)).unwrap();
}

#[test]
#[ignore = "needs root"]
fn a_start_makes_the_socket_holders_wait_before_it_waits_for_the_disk() {
    let network = Network::lonely().unwrap();
    for start in [&["server"][..], &["agent", "--server", "https://172.31.99.1:6443"]] {
        let data = tempfile::tempdir().unwrap();
        let (holders, pid_file) = (data.path().join("run/handover"), data.path().join("cox.pid"));
        std::fs::create_dir_all(&holders).unwrap();
        // The pid file is the first that a start syncs. As a FIFO, it stops the start there, like a slow disk.
        nix::unistd::mkfifo(&pid_file, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let mut cox = network.command(COX).args(start).arg("--data-dir").arg(data.path()).spawn().unwrap();
        let open = || Ok(Some(File::options().write(true).custom_flags(nix::libc::O_NONBLOCK).open(&pid_file)?));
        let stalled = wait_for("the start to reach its pid file", TIMEOUT, open);
        let is_attached = File::open(&holders).unwrap().try_lock().is_err();
        cox.kill().unwrap();
        cox.wait().unwrap();
        stalled.unwrap();
        assert!(is_attached, "cox {}", start[0]);
    }
}
