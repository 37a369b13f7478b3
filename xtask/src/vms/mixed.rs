//! The steps of `cargo xtask vms --arm64`: an amd64 server with an arm64 agent.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use super::encryption;
use super::machine::{Lan, Machine, retry};
use super::scenario::Report;
use super::suites::Suites;

const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /busybox
CMD ["/busybox", "httpd", "-f"]"#;
const REPLICAS: usize = 4;

pub struct Input {
    pub server_deb: PathBuf,
    pub agent_deb: PathBuf,
    /// Built for the agent.
    pub suites: Suites,
}

/// Runs all steps on machines that were just switched on.
pub fn run(lan: &Lan, machines: &[Machine<'_>; 2], input: &Input, work: &Path) -> Result<()> {
    let [server, agent] = machines;
    let mut report = Report::default();
    report.require("install the packages", || {
        install(server, &input.server_deb)?;
        install(agent, &input.agent_deb)
    })?;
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
        wait_for_pods(server, |nodes| nodes.iter().all(|node| *node == server.name))
    });
    report.check("built on both, it runs on both", || {
        // An agent shares its images only with an administrator's kubeconfig.
        let kubeconfig = server.run("cox config view --raw")?.replace("127.0.0.1", &server.ip);
        agent.run(&format!("cat >admin.yaml <<'END'\n{kubeconfig}\nEND"))?;
        build(agent)?;
        server.run("cox rollout restart deployment web")?;
        wait_for_pods(server, |nodes| nodes.contains(&&*server.name) && nodes.contains(&&*agent.name))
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
fn wait_for_pods(server: &Machine<'_>, is_expected: impl Fn(&[&str]) -> bool) -> Result<()> {
    retry(|| {
        server.run("cox rollout status deployment web --timeout 60s")?;
        let text = server.run("cox get pods -o 'jsonpath={.items[*].spec.nodeName}'")?;
        let nodes: Vec<&str> = text.split_whitespace().collect();
        ensure!(nodes.len() == REPLICAS && is_expected(&nodes), "the Pods are on: {text}");
        Ok(())
    })
}
