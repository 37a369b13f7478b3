//! A node and `cox image pull` behind a proxy that plays Docker Hub: Secrets, Docker's login, flags and progress.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::process::Stdio;
use std::sync::{Arc, RwLock};

use nix::sched::{CloneFlags, setns};
use testkit::Cluster;
use testkit::net::run;

use crate::mock::{Image, Reply, Request, Server};

const COX: &str = env!("CARGO_BIN_EXE_cox");

pub fn listen(cluster: &Cluster, handler: impl Fn(&Request) -> Reply + Send + Sync + 'static) -> Server {
    let network = cluster.network.open().unwrap();
    let bind = move || setns(network, CloneFlags::CLONE_NEWNET).map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    Server::on(std::thread::spawn(bind).join().unwrap().unwrap(), None, handler)
}

pub fn wait_for_event(cluster: &Cluster, pod: &str, text: &str) {
    let selector = format!("--field-selector=involvedObject.name={pod}");
    cluster.wait(&["events", &selector], text, |events| events.to_string().contains(text)).unwrap();
}

#[test]
#[ignore = "needs root, 1 node"]
fn a_node_pulls_with_secrets_its_docker_login_and_its_registries_file() {
    let cluster = Cluster::prepare(COX, &[]).unwrap();
    let (image, slow_image, gate) = (Image::new(1), Image::new(2), Arc::new(RwLock::new(())));
    let held = Arc::clone(&gate);
    let hub = listen(&cluster, move |request| match request.target.strip_prefix("http://registry-1.docker.io/v2/") {
        Some(path) if path.starts_with("library/") && request.header("authorization").is_empty() => {
            image.reply(request)
        }
        Some(_) => image.private_reply(request),
        None => Reply::status(403),
    });
    let local = listen(&cluster, move |request| {
        if slow_image.is_layer(request) {
            drop(held.read());
        }
        slow_image.reply(request)
    });
    let cox = |words: &[&str]| {
        let mut command = cluster.cox(words);
        for name in ["NO_PROXY", "no_proxy", "http_proxy", "DOCKER_CONFIG"] {
            command.env_remove(name);
        }
        command.env("HTTP_PROXY", format!("http://{}", hub.address));
        command
    };
    let fails = |words: &[&str], expected: &str| {
        let error = format!("{:#}", run(&mut cox(words)).unwrap_err());
        assert!(error.contains(expected), "{error}");
    };
    let file = cluster.home().join("registries.yaml");
    let flag = format!("--private-registry={}", file.display());
    let up = ["up", "--detach", "--node-name=node-1", "--node-ip", &cluster.network.ip, &flag];
    fails(&["image", "pull", "me/x", &flag], "registries.yaml: No such file");
    std::fs::write(&file, "mirrors:\n  docker.io:\n    endpoints: [http://docker.io]\n").unwrap();
    fails(&up, "unknown field `endpoints`");
    std::fs::write(&file, "mirrors:\n  docker.io:\n    endpoint: [http://docker.io]\n").unwrap();
    let external = [&up[..], &["--container-runtime-endpoint=unix:///absent"]].concat();
    fails(&external, "applies only to the built-in runtime");
    run(&mut cox(&up)).unwrap();

    // The slow pulls wait at the gate while the other checks run.
    let closed = gate.write().unwrap();
    let slow = format!("{}/slow", local.address);
    cluster.kubectl(&["run", "slow", "--image", &slow]).unwrap();
    let mut command = cox(&["image", "pull", &slow]).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();

    cluster
        .kubectl(&["create", "secret", "docker-registry", "hub", "--docker-username=me", "--docker-password=secret"])
        .unwrap();
    let overrides = r#"--overrides={"spec": {"imagePullSecrets": [{"name": "hub"}]}}"#;
    cluster.kubectl(&["run", "secret", "--image=docker.io/me/x", overrides]).unwrap();
    wait_for_event(&cluster, "secret", "Successfully pulled");

    // From here on, `cox image pull` finds the file through the node's settings.
    fails(&["image", "pull", "me/y"], "pull access denied");
    let docker = cluster.home().join(".docker");
    std::fs::create_dir(&docker).unwrap();
    let log_in = |entry: &str| {
        let text = format!(r#"{{"auths": {{"https://index.docker.io/v1/": {entry}}}}}"#);
        std::fs::write(docker.join("config.json"), text).unwrap();
    };
    log_in("{}");
    fails(&["image", "pull", "me/y"], "credential helpers are not supported");
    log_in(r#"{"registrytoken": "expired"}"#);
    run(&mut cox(&["image", "pull", "public"])).unwrap();
    log_in(r#"{"auth": "bWU6c2VjcmV0"}"#);
    run(&mut cox(&["image", "pull", "me/y"])).unwrap();
    cluster.kubectl(&["run", "login", "--image=me/z"]).unwrap();
    wait_for_event(&cluster, "login", "Successfully pulled");

    let progress = "0 B of 197.0 KiB, 0 of 1 layers";
    let mut lines = BufReader::new(command.stderr.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap() == format!("pulling {slow}: {progress}")));
    wait_for_event(&cluster, "slow", progress);
    drop(closed);
    assert!(command.wait().unwrap().success());
    wait_for_event(&cluster, "slow", "Successfully pulled");
    assert!(hub.take().iter().all(|request| !request.target.contains("127.0.0.1")), "loopback bypasses the proxy");
}
