//! `cox deploy` from a machine that is no node, by a user with `edit`: every failure ends it, and names the step.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use serde_json::{Value, json};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Cluster, images, wait_for};

use crate::COX;

/// It starts no Pod.
pub const WORKLOAD: &str = "apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 0
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec: {containers: [{name: shop, image: shop}]}
";
const FAILING_HOOK: &str = "apiVersion: batch/v1
kind: Job
metadata: {name: migrate, annotations: {argocd.argoproj.io/hook: PreSync}}
spec:
  backoffLimit: 0
  template:
    spec: {restartPolicy: Never, containers: [{name: migrate, image: 'shell:dev', command: ['false']}]}
";

#[track_caller]
pub fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

/// A user with `edit` in the namespace `team`, and a working directory.
pub struct Workstation {
    pub kubeconfig: PathBuf,
    dir: PathBuf,
    pub cluster: Cluster,
}

/// A `cox deploy` that runs. It is killed when dropped.
pub struct Deploy {
    child: Child,
    log: PathBuf,
}

impl Deploy {
    fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    fn wait_for_output(&self, part: &str) {
        wait_for(part, TIMEOUT, || Ok(self.output().contains(part).then_some(()))).unwrap();
    }

    /// Returns all output.
    #[track_caller]
    pub fn ends_with(self, code: i32) -> String {
        self.ends_within(TIMEOUT, code)
    }

    #[track_caller]
    fn ends_within(mut self, timeout: Duration, code: i32) -> String {
        let status = wait_for("cox deploy to end", timeout, || Ok(self.child.try_wait()?));
        let output = self.output();
        println!("$ cox deploy\n{output}");
        assert_eq!(status.unwrap().code(), Some(code), "{output}");
        output
    }
}

impl Drop for Deploy {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Workstation {
    pub fn start() -> Self {
        let cluster = Cluster::up(COX, &[]).unwrap();
        cluster.load(&images::shell().unwrap()).unwrap();
        let (dir, kubeconfig) = (cluster.home().join("shop"), cluster.home().join("jane"));
        let station = Self { kubeconfig, dir, cluster };
        station.kubectl("create namespace team");
        station.kubectl("-n team create serviceaccount jane");
        station.kubectl("-n team create rolebinding jane --clusterrole=edit --serviceaccount=team:jane");
        let mut config: Value = serde_json::from_str(&station.kubectl("config view --raw -o json")).unwrap();
        config["users"][0]["user"] = json!({"token": station.kubectl("-n team create token jane").trim()});
        config["contexts"][0]["context"]["namespace"] = json!("team");
        fs::write(&station.kubeconfig, config.to_string()).unwrap();
        let can_i = ["auth", "can-i", "-n", "team", "--as=system:serviceaccount:team:jane", "create", "deployments"];
        wait_for("the role edit", TIMEOUT, || station.cluster.kubectl(&can_i).map(Some)).unwrap();
        station
    }

    /// As the administrator.
    pub fn kubectl(&self, line: &str) -> String {
        self.cluster.kubectl(&Vec::from_iter(line.split(' '))).unwrap()
    }

    /// Makes these the only files of the working directory.
    pub fn write(&self, files: &[(&str, &str)]) {
        drop(fs::remove_dir_all(&self.dir));
        fs::create_dir(&self.dir).unwrap();
        files.iter().for_each(|(name, text)| fs::write(self.dir.join(name), text).unwrap());
    }

    /// The user's `cox deploy` in the working directory.
    pub fn command(&self) -> Command {
        let mut command = self.cluster.verb(&["deploy", "--settle=0s"]);
        command.env("KUBECONFIG", &self.kubeconfig).current_dir(&self.dir);
        command
    }

    pub fn spawn(&self, command: &mut Command) -> Deploy {
        let log = tempfile::NamedTempFile::new_in(self.cluster.home()).unwrap().keep().unwrap().1;
        let file = File::create(&log).unwrap();
        Deploy { child: command.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap(), log }
    }

    pub fn deploy(&self, files: &[(&str, &str)]) -> Deploy {
        self.write(files);
        self.spawn(&mut self.command())
    }

    /// Deploys an image with these instructions after its `FROM`.
    pub fn build(&self, instructions: &str) -> Deploy {
        self.deploy(&[("Dockerfile", &format!("FROM shell:dev\n{instructions}\n")), ("shop.yaml", WORKLOAD)])
    }

    fn signal_server(&self, signal: &str) {
        run(Command::new("kill").args([signal, &self.cluster.pid().unwrap().to_string()])).unwrap();
    }
}

/// It kills the server, so it comes last in the test whose cluster it shares.
pub fn a_failed_step_and_a_lost_server_end_the_command(station: &Workstation) {
    let output = station.build("RUN echo no compiler; exit 3").ends_with(1);
    assert_has(&output, "build failed: Dockerfile:2: RUN echo no compiler; exit 3: ");
    let deploy = station.build("RUN echo $((6 * 7)) seconds; sleep 1000");
    deploy.wait_for_output("42 seconds");
    station.cluster.kill().unwrap();
    assert_has(&deploy.ends_with(1), "build failed: cannot build on a server: the connection");
}

#[test]
#[ignore = "long; needs root, 1 node, git"]
fn every_failure_names_its_step() {
    let station = Workstation::start();
    for (instructions, expected) in [
        ("AS\n", "build failed: Dockerfile:2: "),
        ("COPY missing /", "build failed: Dockerfile:2: COPY missing /: "),
        ("FROM 127.0.0.1:1/base", "build failed: Dockerfile:2: FROM 127.0.0.1:1/base: "),
        ("FROM shell:dev AS test\nRUN false", "test failed: Dockerfile:3: RUN false: "),
    ] {
        assert_has(&station.build(instructions).ends_with(1), expected);
    }
    let built = [("Dockerfile", "FROM shell:dev\n"), ("shop.yaml", WORKLOAD)];
    let with = |file| station.deploy(&[built[0], built[1], file]).ends_with(1);
    assert_has(&with(("bad.yaml", "kind: [")), "render failed: ");
    assert_has(&with(("hook.yaml", FAILING_HOOK)), "pre-hooks failed: hook Job migrate failed");

    let first = station.build("RUN echo $((6 * 7)) seconds; sleep 1000");
    first.wait_for_output("42 seconds");
    let second = station.deploy(&built);
    second.wait_for_output("waiting for another run of team/shop");
    drop(first);
    second.ends_with(0);

    // The user cannot read this limit, so only the server can refuse the upload.
    run(&mut station.cluster.verb(&["app", "settings", "--repository-size=1Mi"])).unwrap();
    let large = "x".repeat(2 << 20);
    assert_has(&with(("large", &large)), "build failed: cannot build on a server: ");

    // A stopped process keeps its connections open, as a machine without power does.
    let pending = WORKLOAD.replace("replicas: 0", "replicas: 1").replace("spec: {c", "spec: {nodeSelector: {a: b}, c");
    let deploy = station.deploy(&[built[0], ("shop.yaml", &pending)]);
    deploy.wait_for_output("==> rollout");
    station.signal_server("-STOP");
    let ended = std::panic::catch_unwind(move || deploy.ends_within(Duration::from_secs(120), 1));
    station.signal_server("-CONT");
    let output = ended.unwrap();
    assert_has(&output, "warning: the API server does not respond");
    assert_has(&output, "rollout failed: the API server has not responded for");
}
