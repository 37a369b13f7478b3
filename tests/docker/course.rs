//! The course's two exercises, with its Dockerfiles and manifest unchanged. Base images come from a registry on
//! loopback, which stands in for Docker Hub.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use testkit::docker::Docker;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::registry::Registry;
use testkit::{Cluster, Image, Machines, toolchains, wait_for};

use crate::COX;

const MIRROR: &str = "--registry-mirror=docker.io=http://127.0.0.1:5000";

fn exercise(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/docker/course").join(name)
}

/// Sends `request` from a network namespace, and returns all that comes back.
fn exchange(network: &File, address: &str, request: &str) -> anyhow::Result<String> {
    let connect = || -> anyhow::Result<TcpStream> {
        testkit::load::enter(network)?;
        Ok(TcpStream::connect_timeout(&address.parse()?, Duration::from_secs(5))?)
    };
    let mut connection = std::thread::scope(|scope| scope.spawn(connect).join().unwrap())?;
    connection.set_read_timeout(Some(Duration::from_secs(30)))?;
    connection.write_all(request.as_bytes())?;
    if !request.starts_with("GET ") {
        connection.shutdown(Shutdown::Write)?;
    }
    let mut response = String::new();
    connection.read_to_string(&mut response)?;
    Ok(response)
}

#[test]
#[ignore = "needs root, busybox, docker, registry, skopeo"]
fn the_echo_server_builds_in_two_stages_and_responds_on_its_port() {
    let host = Cluster::prepare(COX, &[]).unwrap();
    let context = exercise("echo");
    let registry = Registry::start(&host.network, host.home()).unwrap();
    let debian = toolchains::gcc(&context.join("servidor_echo.c")).unwrap();
    registry.push(&host.network, &debian, "library/debian:latest", host.home()).unwrap();
    let alpine = Image::named("docker.io/library/alpine:latest").busybox().unwrap();
    registry.push(&host.network, &alpine, "library/alpine:latest", host.home()).unwrap();
    let exports = run(host.cox(&["docker-env", MIRROR]).env("SHELL", "/bin/sh")).unwrap();
    let docker = Docker::new(host.network.entry(), &exports, host.home()).unwrap();

    let output = run(docker.command(&["build", "-t", "servidor_echo", "."]).current_dir(&context)).unwrap();
    assert!(output.contains("gcc is already the newest version"), "{output}");
    docker.run(&["run", "-d", "-p", "8080:8080", "--name", "echo", "servidor_echo"]).unwrap();
    let network = host.network.open().unwrap();
    let echo = wait_for("the echo", TIMEOUT, || exchange(&network, "127.0.0.1:8080", "hola\n").map(Some)).unwrap();
    assert_eq!(echo, "hola\n");
    // Nothing else of the first stage is in the image.
    let files = docker.run(&["exec", "echo", "sh", "-c", "ls /app; ls /usr/bin/gcc || true"]).unwrap();
    assert_eq!(files, "servidor_echo.o\n");
}

#[test]
#[ignore = "long; needs root, 2 nodes, docker, nodejs, registry, skopeo"]
fn the_node_server_builds_and_five_replicas_on_two_nodes_respond_in_turn() {
    let machines = Machines::new(COX, 3).unwrap();
    let cox = |number: usize, words: &[&str]| run(&mut machines.cox(number, words).unwrap()).unwrap();
    let (server, kubectl) = (machines.machine(1), machines.kubectl().unwrap());
    cox(1, &["server", "--detach", MIRROR]);
    let (url, token) = (format!("https://{}:6443", server.ip), cox(1, &["token", "create"]));
    // The agent has no way to any registry. Its engine is enabled, and starts with it.
    cox(2, &["docker-env"]);
    cox(2, &["down", "--pods"]);
    cox(2, &["agent", "--detach", "--server", &url, "--token", token.trim()]);
    let has_engine = || Ok(run(&mut machines.cox(2, &["status"])?)?.contains("docker    process").then_some(()));
    wait_for("the agent's engine", TIMEOUT, has_engine).unwrap();
    let registry = Registry::on(server, machines.home()).unwrap();
    registry.push_on(server, &toolchains::node().unwrap(), "library/node:latest").unwrap();
    let context = exercise("node");
    let exports = run(machines.cox(1, &["docker-env"]).unwrap().env("SHELL", "/bin/sh")).unwrap();
    let docker = Docker::new(kubectl.entry.clone(), &exports, machines.home()).unwrap();

    docker.run(&["build", "-t", "node-server", "--label=course", context.to_str().unwrap()]).unwrap();
    // Prune spares a tag that other nodes may need.
    docker.run(&["image", "prune", "-af", "--filter=label=course"]).unwrap();
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/manifests/node-deployment.yml");
    kubectl.kubectl(&["apply", "-f", manifest]).unwrap();
    kubectl.kubectl(&["expose", "deployment", "node-deployment", "--type=LoadBalancer"]).unwrap();
    let address = |service: &Value| service["status"]["loadBalancer"]["ingress"][0]["ip"].as_str().map(str::to_owned);
    let service = kubectl.wait(&["service", "node-deployment"], "an address", |it| address(it).is_some()).unwrap();
    let (address, client) = (format!("{}:8080", address(&service).unwrap()), machines.machine(3).network().unwrap());

    let each_responds_in_turn = |greeting: &str| {
        kubectl.kubectl(&["rollout", "status", "deployment/node-deployment", "--timeout=5m"]).unwrap();
        let pods = kubectl.get(&["pods", "-l", "app=node-server"]).unwrap();
        let pods = pods["items"].as_array().unwrap().iter().filter(|it| it["metadata"]["deletionTimestamp"].is_null());
        let nodes: BTreeSet<&str> = pods.clone().map(|pod| pod["spec"]["nodeName"].as_str().unwrap()).collect();
        assert_eq!(nodes, BTreeSet::from(["m1", "m2"]));
        let expected: BTreeSet<String> =
            pods.map(|pod| format!("{greeting} {}", pod["metadata"]["name"].as_str().unwrap())).collect();
        assert_eq!(expected.len(), 5);
        wait_for("five requests to reach five replicas", TIMEOUT, || {
            let get = |_| exchange(&client, &address, "GET / HTTP/1.0\r\n\r\n");
            let responses = (0..5).map(get).collect::<anyhow::Result<Vec<_>>>()?;
            let bodies: BTreeSet<String> = responses.iter().filter_map(|it| Some(it.lines().last()?.into())).collect();
            anyhow::ensure!(bodies == expected, "the responses are {bodies:?}");
            Ok(Some(()))
        })
        .unwrap();
    };
    each_responds_in_turn("first");

    // The same tag, built again, means the new image on both nodes.
    let edited = machines.home().join("edited");
    std::fs::create_dir(&edited).unwrap();
    let source = std::fs::read_to_string(context.join("server.js")).unwrap();
    std::fs::write(edited.join("server.js"), source.replace("first", "second")).unwrap();
    let dockerfile = context.join("Dockerfile");
    cox(1, &["build", "-t", "node-server", "-f", dockerfile.to_str().unwrap(), edited.to_str().unwrap()]);
    kubectl.kubectl(&["rollout", "restart", "deployment/node-deployment"]).unwrap();
    each_responds_in_turn("second");
}
