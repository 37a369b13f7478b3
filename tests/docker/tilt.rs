//! The real Tilt, with the guide's Tiltfile, deploys an image that it has pushed nowhere.

use anyhow::{Context as _, Result};
use testkit::docker::Docker;
use testkit::net::run;
use testkit::{Cluster, images};

use crate::COX;

const GUIDE: &str = include_str!("../../docs/guides/docker.md");
const JOB: &str = "{apiVersion: batch/v1, kind: Job, metadata: {name: app},
  spec: {template: {spec: {restartPolicy: Never, containers: [{name: app, image: app}]}}}}";

#[test]
#[ignore = "needs root, 1 node, docker, git, tilt"]
fn the_guides_tiltfile_builds_on_the_node() -> Result<()> {
    let cluster = Cluster::up(COX, &[])?;
    cluster.load(&images::shell()?)?;
    let docker = Docker::of(&cluster)?;
    let lines = GUIDE.split("```python\n").nth(1).and_then(|rest| rest.split("```").next()).context("no Tiltfile")?;
    let project = cluster.home().join("project");
    std::fs::create_dir(&project)?;
    std::fs::write(project.join("Tiltfile"), format!("{lines}k8s_yaml('job.yaml')\n"))?;
    std::fs::write(project.join("job.yaml"), JOB)?;
    std::fs::write(project.join("Dockerfile"), "FROM shell:dev\nCMD echo built here\n")?;
    let mut tilt = docker.program("tilt");
    tilt.args(["ci", "--port=0", "--timeout=5m"])
        .current_dir(project)
        .env("KUBECONFIG", cluster.dir.join("kubeconfig"));
    // No analytics. The check for updates has no switch, so it goes to a closed port of this namespace.
    run(tilt.env("TILT_DISABLE_ANALYTICS", "1").env("TILT_CLOUD_ADDRESS", "localhost:1"))?;
    assert_eq!(cluster.kubectl(&["logs", "job/app"])?, "built here\n");
    Ok(())
}
