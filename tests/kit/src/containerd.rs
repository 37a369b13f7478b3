//! Debian's containerd on a test's machine, with runc and CNI plugins.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::kubectl::PATIENCE;
use crate::machines::Machine;
use crate::net::run;
use crate::{Image, Service, registry, wait_for};

/// What tells `cox` of it. Each machine has a `/run` of its own.
pub const FLAG: &str = "--container-runtime-endpoint=unix:///run/containerd/containerd.sock";
const PAUSE: &str = "registry.k8s.io/pause:3.6";

/// A network of CNI plugins for the machine's Pods; who has which address lies in `ipam/pods` on its disk.
pub fn network(machine: &Machine, subnet: &str) -> Value {
    let ipam = json!({"type": "host-local", "subnet": subnet, "dataDir": machine.dir.join("ipam")});
    let bridge = json!({"type": "bridge", "isDefaultGateway": true, "hairpinMode": true, "ipam": ipam});
    let ports = json!({"type": "portmap", "capabilities": {"portMappings": true}});
    json!({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge, ports]})
}

/// Starts it, or starts it again. It pulls everything from the machine's own registry.
pub fn start(machine: &Machine) -> Result<Service> {
    let path = |name: &str| machine.dir.join(name);
    let config = format!(
        r#"version = 2
root = "{dir}/containerd"
[plugins."io.containerd.internal.v1.opt"]
path = "{dir}/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE}"
restrict_oom_score_adj = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{dir}/net.d", conf_template = "{dir}/network.json" }}
[plugins."io.containerd.grpc.v1.cri".registry.mirrors."*"]
endpoint = ["http://{registry}"]
"#,
        dir = machine.dir.display(),
        registry = registry::ADDRESS,
    );
    std::fs::write(path("containerd.toml"), config).context("write containerd's configuration")?;
    std::fs::write(path("network.json"), network(machine, "{{.PodCIDR}}").to_string()).context("write its network")?;
    let mut command = machine.command("containerd")?;
    let service = Service::start(command.arg("--config").arg(path("containerd.toml")), &path("containerd.log"))?;
    wait_for("containerd to answer", PATIENCE, || ctr(machine, &["version"]).map(Some))?;
    let pause = Image::named(PAUSE).busybox()?.entrypoint(&["/bin/sleep", "1000000"]);
    pause.write(&path("pause.tar"))?;
    load(machine, &path("pause.tar"))?;
    Ok(service)
}

/// Gives it the images of an archive.
pub fn load(machine: &Machine, archive: &Path) -> Result<()> {
    ctr(machine, &["images", "import", &archive.to_string_lossy()]).map(drop)
}

/// Runs its own client.
pub fn ctr(machine: &Machine, words: &[&str]) -> Result<String> {
    run(machine.command("ctr")?.args(["--namespace", "k8s.io"]).args(words))
}
