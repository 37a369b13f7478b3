//! The steps of `cargo xtask vms --arm64`: an amd64 server with an arm64 agent.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use testkit::{Service, git};

use super::encryption;
use super::machine::{Lan, Machine, retry};
use super::scenario::Report;
use super::suites::Suites;
use crate::dist::Arch;

const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /busybox
CMD ["/busybox", "httpd", "-f"]"#;
const APP_DOCKERFILE: &str = r#"FROM scratch
ARG TARGETARCH
COPY --chmod=755 busybox-$TARGETARCH /busybox
EXPOSE 8080
CMD ["/busybox", "httpd", "-f", "-p", "8080"]"#;
const REPLICAS: usize = 4;
const REGISTRY_PORT: u16 = 5000;

pub struct Input {
    pub server_deb: PathBuf,
    pub agent_deb: PathBuf,
    /// Built for the agent.
    pub suites: Suites,
}

/// Runs all steps on machines that were just switched on.
pub fn run(lan: &Lan, machines: &[Machine<'_>; 2], input: &Input, work: &Path) -> Result<()> {
    let [server, agent] = machines;
    let is_on_both = |nodes: &[&str]| nodes.contains(&&*server.name) && nodes.contains(&&*agent.name);
    let mut report = Report::default();
    report.require("install the packages", || {
        install(server, &input.server_deb)?;
        install(agent, &input.agent_deb)
    })?;
    report.check("the agent has 16 KiB pages", || agent.run("test $(getconf PAGESIZE) = 16384").map(drop));
    report.check("cox check", || agent.run("cox check server").map(drop));
    report.require("join the arm64 agent", || {
        server.run("cox install server")?;
        let token = server.run("cox token create")?;
        agent.run(&format!("echo '{token}' >token"))?;
        agent.run(&format!("cox install agent --server https://{}:6443 --token-file token", server.ip))?;
        retry(|| server.run("cox get nodes -l kubernetes.io/arch=arm64 --no-headers | grep -w Ready")).map(drop)
    })?;
    report.check("an image built on amd64 runs only there", || {
        build(server)?;
        server.run(&format!("cox create deployment web --image web:dev --replicas {REPLICAS}"))?;
        wait_for_pods(server, "web", |nodes| nodes.iter().all(|node| *node == server.name))
    });
    report.check("built on both, it runs on both", || {
        // An agent shares its images only with an administrator's kubeconfig.
        let kubeconfig = server.run("cox config view --raw")?.replace("127.0.0.1", &server.ip);
        agent.run(&format!("cat >admin.yaml <<'END'\n{kubeconfig}\nEND"))?;
        build(agent)?;
        server.run("cox rollout restart deployment web")?;
        wait_for_pods(server, "web", is_on_both)
    });
    report.check("an App is built for both, and runs on both", || {
        let git = lan.git_server()?;
        let (repository, registry) = (git.repository("public")?, format!("{}:{REGISTRY_PORT}", git.ip));
        let _registry = start_registry(&git, work)?;
        let mirrors = format!(r#"mirrors: {{"{registry}": {{endpoint: ["http://{registry}"]}}}}"#);
        for (machine, arch) in [(server, Arch::Amd64), (agent, Arch::Arm64)] {
            machine.run(&format!("mkdir -p /etc/cox; echo '{mirrors}' >/etc/cox/registries.yaml"))?;
            machine.fetch("/bin/busybox", &repository.dir.join(format!("busybox-{}", arch.debian())))?;
        }
        repository.push("Serve files", &[("Dockerfile", APP_DOCKERFILE)])?;
        server.run(&format!("cox app create shop --repo {} --push {registry}/team --wait", repository.url))?;
        let log = server.run("cox app logs shop")?;
        ensure!(!log.contains("warning"), "{log}");
        let image = server.run("cox get deployment shop -o 'jsonpath={.spec.template.spec.containers[0].image}'")?;
        let pushed = format!("docker://{registry}/team/{}", image.rsplit('/').next().unwrap_or_default());
        for arch in [Arch::Amd64, Arch::Arm64].map(Arch::debian) {
            let flags = format!("--override-arch {arch} --tls-verify=false --format '{{{{.Architecture}}}}'");
            let found = server.run(&format!("skopeo inspect {flags} {pushed}"))?;
            ensure!(found == arch, "for {arch}, {pushed} has an image for {found}");
        }
        server.run(&format!("cox app suspend shop; cox scale deployment shop --replicas {REPLICAS}"))?;
        wait_for_pods(server, "shop", is_on_both)
    });
    report.check("cox check --network", || server.run("cox check --network").map(drop));
    encryption::run(lan, machines, work, &mut report)?;
    input.suites.run(agent, &mut report)?;
    report.finish()
}

fn install(machine: &Machine<'_>, deb: &Path) -> Result<()> {
    retry(|| machine.run("true"))?;
    machine.copy(&[deb.to_owned()])?;
    machine.run(&format!("dpkg -i '{}'", deb.display())).map(drop)
}

/// Starts a registry at the Git server's address.
fn start_registry(git: &git::Server, work: &Path) -> Result<Service> {
    let (config, storage) = (work.join("registry.yaml"), work.join("registry"));
    let storage = format!("storage: {{filesystem: {{rootdirectory: '{}'}}}}", storage.display());
    let text = format!("version: 0.1\n{storage}\nhttp: {{addr: ':{REGISTRY_PORT}'}}\n");
    std::fs::write(&config, text).with_context(|| format!("write {}", config.display()))?;
    let mut command = git.network.command("docker-registry");
    let registry = Service::start(command.arg("serve").arg(config), &work.join("registry.log"))?;
    git.wait_for_port(REGISTRY_PORT)?;
    Ok(registry)
}

/// Builds `web:dev` from the machine's own busybox.
fn build(machine: &Machine<'_>) -> Result<()> {
    let script = format!(
        "mkdir web; cp /bin/busybox web; echo '{DOCKERFILE}' >web/Dockerfile
         test ! -e admin.yaml || export KUBECONFIG=admin.yaml
         cox build -t web:dev web"
    );
    machine.run(&script).map(drop)
}

/// Waits until all replicas run, on nodes that `is_expected` accepts.
fn wait_for_pods(server: &Machine<'_>, deployment: &str, is_expected: impl Fn(&[&str]) -> bool) -> Result<()> {
    retry(|| {
        server.run(&format!("cox rollout status deployment {deployment} --timeout 60s"))?;
        let columns = "--no-headers -o custom-columns=:.metadata.name,:.spec.nodeName";
        let text = server.run(&format!("cox get pods {columns} | sed -n 's/^{deployment}-[^ ]*//p'"))?;
        let nodes: Vec<&str> = text.split_whitespace().collect();
        ensure!(nodes.len() == REPLICAS && is_expected(&nodes), "the Pods are on: {text}");
        Ok(())
    })
}
