//! The real buildx with its container driver. Neither Debian nor conda-forge has BuildKit, so its image is a stand-in
//! that relays the gRPC connection to a server which only lists a worker.

use testkit::docker::Docker;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::registry::{ADDRESS, Registry};
use testkit::{Cluster, Image, Service, tools, wait_for};

use crate::COX;

const BUILDKITD: &str = r#"#!/bin/sh
[ "$1" != --version ] || exec echo buildkitd github.com/moby/buildkit v0.20.0 0
trap 'exit 0' TERM; mount -t tmpfs tmpfs /tmp && touch /tmp/ready; sleep 3600 & wait
"#;

const BUILDCTL: &str = r#"#!/bin/sh
[ "$1" = dial-stdio ] || exec test -e /tmp/ready
exec nc $(ip route | awk '/^default/ { print $3 }') 1234
"#;

const SERVER: &str = r"
const field = (number, ...parts) => {
  const bytes = Buffer.concat(parts.map((part) => Buffer.from(part)));
  return Buffer.concat([Buffer.from([(number << 3) | 2, bytes.length]), bytes]);
};
const workers = field(1, field(1, 'worker'), field(2, field(1, 'origin'), field(2, 'stand-in')));
require('http2').createServer((request, response) => {
  const lists = request.url.endsWith('/ListWorkers');
  request.resume();
  response.setHeader('content-type', 'application/grpc');
  response.addTrailers({ 'grpc-status': lists ? 0 : 12, 'grpc-message': 'the stand-in builds nothing' });
  response.end(lists ? Buffer.concat([Buffer.from([0, 0, 0, 0, workers.length]), workers]) : '');
}).on('sessionError', () => {}).listen(1234, '0.0.0.0', () => console.log('listening'));
";

#[test]
#[ignore = "needs root, busybox, docker, docker-buildx, nodejs, registry, skopeo"]
fn the_container_driver_creates_reaches_and_removes_its_builder() -> anyhow::Result<()> {
    let host = Cluster::prepare(COX, &[])?;
    let home = host.home();
    let registry = Registry::start(&host.network, home)?;
    let image = Image::named("docker.io/library/stand-in:dev").busybox()?.entrypoint(&["buildkitd"]);
    let image =
        image.file("/bin/buildkitd", BUILDKITD.as_bytes(), 0o755).file("/bin/buildctl", BUILDCTL.as_bytes(), 0o755);
    registry.push(&host.network, &image, "moby/buildkit:buildx-stable-1", home)?;
    let mirror = format!("--registry-mirror=docker.io=http://{ADDRESS}");
    run(&mut host.cox(&["docker-env", &mirror, "--disable-default-registry-endpoint"]))?;
    let docker = Docker::of(&host)?;
    std::os::unix::fs::symlink(tools::folder().join("docker-buildx"), home.join(".docker/cli-plugins/docker-buildx"))?;
    let log = home.join("server.log");
    let _server = Service::start(docker.program("node").args(["-e", SERVER]), &log)?;
    wait_for("the server", TIMEOUT, || Ok(std::fs::read_to_string(&log)?.contains("listening").then_some(())))?;

    // Without a builder of the user's, buildx falls back to this driver.
    std::fs::create_dir(home.join("app"))?;
    std::fs::write(home.join("app/Dockerfile"), "FROM scratch\n")?;
    let failure = docker.fail(&["buildx", "build", "--load", "app"])?;
    assert!(failure.contains("the stand-in builds nothing"), "{failure}");
    let default = docker.inspect("buildx_buildkit_default")?;
    let cgroups = std::fs::read_to_string(format!("/proc/{}/cgroup", default["State"]["Pid"]))?;
    assert!(cgroups.contains(&format!(":/docker/buildx/{}\n", default["Id"].as_str().unwrap())), "{cgroups}");

    std::fs::write(home.join("buildkitd.toml"), "debug = true\n")?;
    let options = "--driver-opt=memory=64m,cpu-quota=50000,cpuset-cpus=0,restart-policy=always,env.A=b";
    docker.run(&["buildx", "create", "--name=own", "--buildkitd-config=buildkitd.toml", options, "--bootstrap"])?;
    let config = docker.run(&["exec", "buildx_buildkit_own0", "cat", "/etc/buildkit/buildkitd.toml"])?;
    assert!(config.contains("debug = true"), "{config}");
    docker.run(&["buildx", "stop", "own"])?;
    let description = docker.run(&["buildx", "inspect", "--bootstrap", "own"])?;
    assert!(description.contains("v0.20.0") && description.contains("stand-in"), "{description}");
    docker.run(&["buildx", "rm", "own"])?;
    assert_eq!(docker.run(&["ps", "-a", "--format={{.Names}}"])?, "buildx_buildkit_default\n");
    assert_eq!(docker.run(&["volume", "ls", "-q"])?, "buildx_buildkit_default_state\n");
    Ok(())
}
