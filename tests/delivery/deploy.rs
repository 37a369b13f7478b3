//! `cox deploy` on a real node: good and bad versions under load, hooks, and interruptions.

mod hooks;
mod postgres;

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::load::Connections;
use testkit::net::run;
use testkit::{Cluster, Load, images, wait_for};

use crate::COX;
use crate::visitors::{self, Visitors};

const PASSWORD: &str = "correct-horse-battery";
/// It has no probe and no strategy, as a first manifest seldom has.
const WEB: &str = r#"
apiVersion: v1
kind: Secret
metadata: {name: db}
stringData: {PASSWORD: correct-horse-battery}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 4
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: web, envFrom: [{secretRef: {name: db}}], @CONTAINER}]
"#;
const HOOK: &str = r#"
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, annotations: {argocd.argoproj.io/hook: PreSync}}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers: [{name: migrate, image: "shell:dev", command: [sh, -c, "@SCRIPT"]}]
"#;
const DATABASE: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  minReadySeconds: 0
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - {name: db, image: shop, command: [sleep, "3600"], readinessProbe: {exec: {command: [cat, /ready]}}}
"#;
const MISSING_SECRET: &str = r#"
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: "0 0 1 1 *"
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers: [{name: report, image: "shell:dev", envFrom: [{secretRef: {name: mail}}]}]
"#;

struct Lab {
    dir: PathBuf,
    cluster: Cluster,
}

impl Lab {
    fn start() -> Self {
        let cluster = Cluster::up(COX, &[]).unwrap();
        cluster.load(&images::shell().unwrap()).unwrap();
        let dir = cluster.home().join("shop");
        fs::create_dir_all(dir.join("k8s")).unwrap();
        Self { dir, cluster }
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.dir.join(file), text).unwrap();
    }

    fn command(&self, flags: &str) -> Command {
        let mut command = self.cluster.verb(&["deploy"]);
        command.args(flags.split_whitespace()).current_dir(&self.dir);
        command
    }

    /// Returns all output.
    #[track_caller]
    fn deploy(&self, flags: &str, code: i32) -> String {
        let output = self.command(flags).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        println!("$ cox deploy {flags}\n{text}");
        assert_eq!(output.status.code(), Some(code));
        assert!(!text.contains(PASSWORD));
        text
    }
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

/// Programs that only print an old version stand in for the tools.
fn old_tools_are_reported_before_the_build(lab: &Lab) {
    let script = r"mkdir bin old; cd old
        for tool in helm kustomize; do printf '#!/bin/sh\necho v2.1.0' >../bin/$tool; chmod 755 ../bin/$tool; done
        printf 'FROM shell:dev AS test\nRUN false\nFROM shell:dev' >Dockerfile
        echo 'helmCharts: [{name: a}]' >kustomization.yaml";
    let home = lab.cluster.home();
    run(Command::new("sh").args(["-ec", script]).current_dir(home)).unwrap();
    let mut deploy = lab.command("");
    deploy.current_dir(home.join("old")).env("PATH", testkit::tools::search_path(&[&home.join("bin")]));
    let error = format!("{:#}", run(&mut deploy).unwrap_err());
    for part in ["kustomize 2.1 on ", "is older than 5.3; run `cox cluster apply --kustomize`", "helm 2.1 on "] {
        assert_has(&error, part);
    }
}

#[test]
#[ignore = "needs root, 1 node, git"]
fn bad_versions_are_rolled_back_and_lose_no_request() {
    let lab = Lab::start();
    let cluster = &lab.cluster;
    cluster.load(&images::web().unwrap()).unwrap();
    let version = |container: &str| lab.write("k8s/web.yaml", &WEB.replace("@CONTAINER", container));
    let script = |script: &str| format!("image: 'shell:dev', command: [sh, -c, \"{script}\"]");
    // Another app's trouble is not this one's.
    cluster.kubectl(&["create", "deployment", "other", "--image=shell:dev", "--", "false"]).unwrap();
    version("image: 'web:dev', args: ['8080']");
    lab.write("k8s/hook.yaml", &HOOK.replace("@SCRIPT", "echo schema is current"));
    let preview = run(&mut lab.command("--dry-run -o yaml")).unwrap();
    lab.write("preview.txt", &preview);
    let tried = cluster.kubectl(&["apply", "--dry-run=server", "-f", lab.dir.join("preview.txt").to_str().unwrap()]);
    assert_has(&tried.unwrap(), "deployment.apps/web created");
    let output = lab.deploy("--settle 1s", 0);
    assert_has(&output, "schema is current");
    assert_has(&output, "default/shop is live");
    let pods = || {
        let template = "jsonpath={range .items[*]}{.metadata.name}{.metadata.deletionTimestamp} {end}";
        cluster.kubectl(&["get", "pods", "-l", "app=web", "-o", template]).unwrap()
    };
    let good = pods();
    let address = cluster.get(&["service", "web"]).unwrap()["spec"]["clusterIP"].as_str().unwrap().to_owned();
    let url = format!("http://{address}/");
    let get = || run(cluster.network.command("curl").args(["--silent", "--fail", "--max-time", "2", &url])).map(Some);
    wait_for("the Service to respond", TIMEOUT, get).unwrap();
    let target = format!("{address}:80").parse().unwrap();
    let load = Load::new().client(&cluster.network, target, Connections::New, Duration::from_millis(2)).unwrap();

    lab.write("k8s/hook.yaml", &HOOK.replace("@SCRIPT", &format!("echo login with {PASSWORD} refused; exit 4")));
    let expected = "hook Job migrate failed: container migrate exits with code 4: login with [hidden] refused";
    assert_has(&lab.deploy("", 1), expected);
    fs::remove_file(lab.dir.join("k8s/hook.yaml")).unwrap();

    version(&script("echo $PASSWORD; echo KeyError: DB_URL; exit 1"));
    let output = lab.deploy("", 1);
    assert_has(&output, "rollout failed: container web exits with code 1: KeyError: DB_URL\nrolled back");
    assert_has(&output, "does not undo migrations");
    version(&script("sleep 1; exit 2"));
    assert_has(&lab.deploy("", 1), "container web exits with code 2");

    // A version that never becomes ready, ended by the user.
    version(&script("sleep 3600"));
    let mut child = lab.command("").stderr(Stdio::null()).spawn().unwrap();
    let command = |deployment: &Value| deployment["spec"]["template"]["spec"]["containers"][0]["command"][2].clone();
    cluster.wait(&["deployment", "web"], "to change", |it| command(it) == "sleep 3600").unwrap();
    run(Command::new("kill").args(["-INT", &child.id().to_string()])).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));
    assert!(command(&cluster.get(&["deployment", "web"]).unwrap()).is_null());

    wait_for("2,000 requests", TIMEOUT, || Ok((load.requests() >= 2000).then_some(()))).unwrap();
    let tally = load.end().unwrap();
    assert_eq!(tally.failed, 0, "{:?}", tally.reasons);
    wait_for("only the first Pods to be left", TIMEOUT, || Ok((pods() == good).then_some(()))).unwrap();

    a_version_that_passes_its_probe_and_fails_requests_reaches_one_replica(&lab);
}

fn a_version_that_passes_its_probe_and_fails_requests_reaches_one_replica(lab: &Lab) {
    let deploy = |version: &str, script: &str, code: i32| {
        lab.write("k8s/web.yaml", &visitors::manifests(1, version, script));
        lab.deploy(if version == "first" { "-n visited --create-namespace --settle 0s" } else { "-n visited" }, code)
    };
    let network = &lab.cluster.network;
    let pod = || lab.cluster.kubectl(&["get", "pods", "-n", "visited", "-o", "name"]).unwrap();
    deploy("first", visitors::GOOD, 0);
    let words = ["--silent", "--fail", "--header", "Host: site.test", "http://127.0.0.1/cgi-bin/page"];
    wait_for("the Ingress to respond", TIMEOUT, || run(network.command("curl").args(words)).map(Some)).unwrap();
    let (first, visits) =
        (pod(), Visitors::start(network.open().unwrap(), vec![([127, 0, 0, 1], 80).into()], &["GET"]));

    let output = deploy("second", visitors::FAILING, 1);
    assert_has(&output, "Deployment site: the new replica failed ");
    assert_has(&output, "no such column");
    wait_for("only the first Pod to be left", TIMEOUT, || Ok((pod() == first).then_some(()))).unwrap();
    assert_has(&deploy("third", visitors::GOOD, 0), "passed with one new replica: the new replica failed 0 of ");

    let visits = visits.end();
    assert!(visitors::failed(&visits, "GET").is_empty(), "{:?}", visitors::failed(&visits, "GET"));
    assert!(visits.iter().any(|visit| visit.response.contains("third")));
    let deployment = lab.cluster.get(&["deployment", "site", "-n", "visited"]).unwrap();
    assert!(!deployment.to_string().to_lowercase().contains("canary"), "{deployment}");
}

#[test]
#[ignore = "needs root, 1 node, git"]
fn a_built_stateful_set_is_deployed_restored_and_deleted() {
    let lab = Lab::start();
    old_tools_are_reported_before_the_build(&lab);
    let cluster = &lab.cluster;
    lab.write("k8s/db.yaml", DATABASE);
    lab.write("Dockerfile", "FROM shell:dev\nRUN touch /ready\n");
    lab.deploy("--settle 0s", 0);
    let image = || cluster.get(&["pod", "db-1"]).unwrap()["spec"]["containers"][0]["image"].clone();
    let good = image();

    // Its Pod crashes, and so would block the StatefulSet for ever.
    lab.write("k8s/db.yaml", &DATABASE.replace("[sleep, \"3600\"]", "[cat, /ready]"));
    lab.write("Dockerfile", "FROM shell:dev\nENV BROKEN=1\n");
    assert_has(&lab.deploy("", 1), "container db exits with code 1: cat: can't open '/ready'");
    assert_eq!(image(), good);
    cluster.wait_ready("db-1").unwrap();

    run(&mut cluster.verb(&["app", "create", "taken", "--repo", "https://git.invalid/a.git", "--suspend"])).unwrap();
    assert_has(&lab.deploy("--name taken", 1), "an App of that name exists");
    // With a copy of the kubeconfig, nothing leads to the node's data directory.
    let copy = cluster.home().join("copy");
    fs::copy(cluster.dir.join("kubeconfig"), &copy).unwrap();
    assert_has(&lab.deploy(&format!("--kubeconfig {}", copy.display()), 1), "node");

    assert_has(&lab.deploy("--delete", 0), "default/shop deleted");
    assert_eq!(cluster.get(&["statefulsets,secrets"]).unwrap()["items"], Value::Array(Vec::new()));

    mistakes_are_reported_in_a_new_namespace(&lab);
    the_render_runs_under_the_memory_limit(&lab);
}

/// It changes the settings of all Apps, so it comes last.
fn the_render_runs_under_the_memory_limit(lab: &Lab) {
    run(&mut lab.cluster.verb(&["app", "settings", "--memory", "32Mi"])).unwrap();
    let value = "x".repeat(15 << 20);
    lab.write(
        "k8s/db.yaml",
        &format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: a}}\ndata: {{a: {value}}}\n"),
    );
    assert_has(&lab.deploy("", 1), "by its memory limit of 32");
}

/// It starts no Pod, so it shares the cluster of another test.
fn mistakes_are_reported_in_a_new_namespace(lab: &Lab) {
    fs::remove_file(lab.dir.join("Dockerfile")).unwrap();
    lab.write("k8s/db.yaml", MISSING_SECRET);
    assert_has(&lab.deploy("-n new", 1), "pass --create-namespace");
    assert_has(&lab.deploy("-n new --create-namespace --settle 0s", 0), "warning: CronJob report: ");

    let cox = |line: &str| {
        let output = lab.cluster.verb(&Vec::from_iter(line.split(' '))).current_dir(&lab.dir).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
    };
    let (code, stdout, _) = cox("why -f k8s");
    assert!(code == 1 && stdout.starts_with("k8s/db.yaml:12: CronJob report: "), "{stdout}");
    assert_eq!(cox("why -f k8s --local").0, 0);
    let (code, stdout, stderr) = cox("apply -f k8s --warnings-as-errors");
    assert_eq!((code, stdout.as_str()), (0, "cronjob.batch/report created\n"), "{stderr}");
    assert_has(&stderr, "Warning: k8s/db.yaml:12: CronJob report: ");
    lab.cluster.kubectl(&["create", "secret", "generic", "mail", "--from-literal=TOKEN=a"]).unwrap();
    assert_eq!(cox("why -f k8s").0, 0);
    assert_eq!(cox("apply -f k8s").2, "");
}
