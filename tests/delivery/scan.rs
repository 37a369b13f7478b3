//! Scans with the real trivy, in network namespaces with no route out.

use std::process::Command;

use serde_json::{Value, json};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::registry::{self, Registry};
use testkit::{Cluster, Image, Service, tools, wait_for};

use crate::{COX, trivy};

/// Whether it succeeded, and its standard output with single spaces.
fn outcome(command: &mut Command) -> (bool, String) {
    let output = command.output().unwrap();
    eprintln!("{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    (output.status.success(), text.split_whitespace().collect::<Vec<_>>().join(" "))
}

#[test]
#[ignore = "needs root, busybox, registry, skopeo, trivy"]
fn an_image_is_scanned_from_the_store_or_a_registry() {
    let cluster = Cluster::prepare(COX, &[]).unwrap();
    let cache = cluster.home().join("cache");
    std::fs::write(cluster.home().join(".trivyignore"), "CVE-2099-0002\n").unwrap();
    std::fs::write(cluster.home().join("trivy.yaml"), "severity: [MEDIUM]\n").unwrap();
    let scan = |line: &str| {
        let mut command = cluster.cox(&["image", "scan"]);
        command.args(line.split(' ')).env("PATH", tools::search_path(&[])).env("TRIVY_CACHE_DIR", "cache");
        command.env("TRIVY_SKIP_JAVA_DB_UPDATE", "true");
        outcome(command.env("TRIVY_SKIP_DB_UPDATE", "true").current_dir(cluster.home()))
    };
    let registry = Registry::start(&cluster.network, cluster.home()).unwrap();
    registry.push(&cluster.network, &trivy::alpine("docker.io/library/web:2", 2), "web:2", cluster.home()).unwrap();
    let fixed = format!("{}/web:2", registry::ADDRESS);
    let (has_succeeded, text) = scan(&fixed);
    assert!(!has_succeeded && text.starts_with(&format!("{fixed}: unknown: trivy failed (exit status: 1)")), "{text}");

    trivy::write_database(&cache);
    // Before there is a store, trivy reads the registry itself. Afterwards the node pulls the image.
    assert_eq!(scan(&fixed), (true, format!("{fixed}: clean")));
    cluster.load(&trivy::alpine("docker.io/library/web:0", 0)).unwrap();
    let (has_succeeded, text) = scan(&format!("{fixed} --max-db-age=1h -o json"));
    let report: Value = serde_json::from_str(&text).unwrap();
    assert!(!has_succeeded && report["state"] == "unknown" && text.contains("is older than 1h"), "{text}");

    let expected = "SEVERITY ID PACKAGE INSTALLED FIXED IN CRITICAL CVE-2099-0002 musl 1.2.5-r0 1.2.5-r1 \
        LOW CVE-2099-0001 musl 1.2.5-r0 1.2.5-r2 web:0: 1 CRITICAL, 1 LOW";
    assert_eq!(scan("web:0"), (true, expected.to_owned()));
    assert_eq!(scan("web:0 --fail-on=high"), (false, expected.to_owned()));

    let image = |name: &str| Image::named(&format!("docker.io/library/{name}"));
    let ubuntu = image("ubuntu:23.04").file("/etc/lsb-release", b"DISTRIB_ID=Ubuntu\nDISTRIB_RELEASE=23.04\n", 0o644);
    let installed = b"Package: bash\nStatus: install ok installed\nVersion: 5.2\nArchitecture: amd64\n\n";
    let fedora = image("fedora:40").file("/etc/fedora-release", b"Fedora release 40 (Forty)\n", 0o644);
    for (name, image, reason) in [
        ("ubuntu:23.04", ubuntu.file("/var/lib/dpkg/status", installed, 0o644), "past its end of life"),
        ("fedora:40", fedora, "does not support fedora 40"),
        ("java:1", image("java:1").file("/app.jar", b"PK", 0o644), "need trivy's Java database"),
    ] {
        cluster.load(&image).unwrap();
        let (has_succeeded, text) = scan(name);
        assert!(!has_succeeded && text.starts_with(&format!("{name}: unknown: ")) && text.contains(reason), "{text}");
    }
}

const WORKLOADS: &str = "
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {pod-security.kubernetes.io/enforce: restricted}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
      containers:
        - {name: web, image: 'web:0', securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}
        - name: private
          image: 'private:1'
          command: [sleep, '9999']
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
---
apiVersion: v1
kind: Pod
metadata: {name: tool, namespace: default}
spec:
  terminationGracePeriodSeconds: 0
  imagePullSecrets: [{name: login}]
  containers:
    - {name: tool, image: '127.0.0.1:5001/tool:2', securityContext: {capabilities: {add: [NET_ADMIN]}}}
    - {name: private, image: 'private:1', command: [sleep, '9999']}
";

/// Serves the registry's images on port 5001 too, to `user` with the password `secret`.
fn require_login(cluster: &Cluster) -> Service {
    let users = cluster.home().join("users");
    std::fs::write(&users, "user:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n").unwrap();
    let mut command = cluster.network.command("docker-registry");
    command.arg("serve").arg(cluster.home().join("registry.yml")).env("REGISTRY_HTTP_ADDR", "127.0.0.1:5001");
    command.env("REGISTRY_AUTH_HTPASSWD_REALM", "test").env("REGISTRY_AUTH_HTPASSWD_PATH", &users);
    let service = Service::start(&mut command, &users.with_extension("log")).unwrap();
    let challenge = || run(cluster.network.command("curl").args(["--silent", "http://127.0.0.1:5001/v2/"]));
    wait_for("the registry", TIMEOUT, || Ok(challenge()?.find("UNAUTHORIZED"))).unwrap();
    service
}

/// Waits until `cox scan -A` has these states for the two images of the Deployment and of the Pod, and returns its
/// workloads.
fn wait_states(cluster: &Cluster, states: [&str; 4]) -> Value {
    let look = || {
        let mut report: Value = serde_json::from_str(&run(&mut cluster.verb(&["scan", "-A", "-o", "json"]))?)?;
        let state = |(name, index): (&str, usize)| {
            let workload = report["workloads"].as_array()?.iter().find(|workload| workload["name"] == name)?;
            workload["images"][index]["state"].as_str()
        };
        anyhow::ensure!([("web", 0), ("web", 1), ("tool", 0), ("tool", 1)].map(state) == states.map(Some), "{report}");
        Ok(Some(report["workloads"].take()))
    };
    wait_for(&format!("the states {states:?}"), 3 * TIMEOUT, look).unwrap()
}

/// Builds and deploys a version with the vulnerable base image. `cox deploy` runs an App's checks.
fn deploy(cluster: &Cluster, version: u32, flags: &[&str]) -> Result<String, String> {
    let dir = cluster.home().join("site");
    let pod = "{metadata: {labels: {app: site}}, spec: {containers: [{name: site, image: site}]}}";
    let spec = format!("{{replicas: 0, selector: {{matchLabels: {{app: site}}}}, template: {pod}}}");
    let manifest = format!("apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: site}}\nspec: {spec}\n");
    std::fs::create_dir_all(dir.join("k8s")).unwrap();
    std::fs::write(dir.join("k8s/site.yaml"), manifest).unwrap();
    std::fs::write(dir.join("Dockerfile"), format!("FROM base:0\nENV VERSION={version}\n")).unwrap();
    run(cluster.cox(&["deploy", "--settle=0s"]).args(flags).current_dir(&dir)).map_err(|error| error.to_string())
}

fn wait_alert(cluster: &Cluster, parts: &[&str]) {
    let look = || {
        let text = run(&mut cluster.verb(&["alerts", "list", "-o", "json"]))?;
        anyhow::ensure!(parts.iter().all(|part| text.contains(part)), "{text}");
        Ok(Some(()))
    };
    wait_for("an alert", TIMEOUT, look).unwrap();
}

#[test]
#[ignore = "needs root, 1 node, git, registry, skopeo, trivy"]
fn the_cluster_scans_running_images_and_reports_new_findings() {
    let cluster = Cluster::up(COX, &[]).unwrap();
    let cox = |line: &str| run(&mut cluster.verb(&line.split(' ').collect::<Vec<_>>())).unwrap();
    let registry = Registry::start(&cluster.network, cluster.home()).unwrap();
    registry.push(&cluster.network, &trivy::alpine("docker.io/library/tool:2", 2), "tool:2", cluster.home()).unwrap();
    cluster.load(&trivy::alpine("docker.io/library/web:0", 0).tag("docker.io/library/base:0")).unwrap();
    cluster.load(&trivy::alpine("docker.io/library/private:1", 1)).unwrap();
    cluster.load(&trivy::scanner()).unwrap();
    let _private = require_login(&cluster);
    cox("create secret docker-registry login --docker-server=127.0.0.1:5001 --docker-username=user \
        --docker-password=secret");
    cluster.apply(WORKLOADS).unwrap();
    wait_states(&cluster, ["unknown"; 4]);
    let text = cox("scan");
    assert!(
        text.contains("unknown: scanning is off") && text.contains("tool runs as root, the image's user"),
        "{text}"
    );
    assert!(text.contains("adds the capabilities NET_ADMIN") && !text.contains("shop"), "{text}");

    // The scan is of what runs, not of what the tag now names.
    cluster.load(&trivy::alpine("docker.io/library/web:0", 2)).unwrap();
    let cache = cluster.home().join("cache");
    trivy::write_database(&cache);
    cox(&format!("scan enable --image=trivy:dev --db-repository={}", trivy::serve_database(&cluster, &cache)));
    cox("alerts add webhook http://127.0.0.1:9/");
    cox("alerts set --grace=1s");
    // The restricted namespace refuses a scan as root, which the private package database needs.
    let workloads = wait_states(&cluster, ["vulnerable", "unknown", "clean", "vulnerable"]);
    let (worst, finding) = (&workloads[0], &workloads[0]["images"][0]["findings"][0]);
    assert_eq!(
        (&worst["kind"], &worst["name"], &worst["practices"]),
        (&json!("Deployment"), &json!("web"), &json!([]))
    );
    assert_eq!((&finding["id"], &finding["fixedVersion"]), (&json!("CVE-2099-0002"), &json!("1.2.5-r1")));
    let (_, text) = outcome(&mut cluster.verb(&["-n", "shop", "scan", "--severity=high"]));
    assert!(text.contains("FIXED IN CRITICAL CVE-2099-0002 (new) musl 1.2.5-r0 1.2.5-r1 image"), "{text}");
    wait_alert(&cluster, &["NewVulnerability", "1 new vulnerability of severity HIGH or above"]);

    let error = deploy(&cluster, 1, &["--scan=critical"]).unwrap_err();
    assert!(
        error.contains("new vulnerability: CRITICAL CVE-2099-0002 in musl 1.2.5-r0 (fixed in 1.2.5-r1)"),
        "{error}"
    );
    deploy(&cluster, 1, &[]).unwrap();
    // The last good version has the finding too.
    deploy(&cluster, 2, &["--scan=critical"]).unwrap();

    cox("scan enable --interval=30m --max-db-age=1h");
    wait_states(&cluster, ["unknown"; 4]);
    wait_alert(&cluster, &["ScanFailed", "is older than 1h"]);
    let error = deploy(&cluster, 3, &["--scan=critical"]).unwrap_err();
    assert!(error.contains("the scan's result is unknown: the vulnerability database of"), "{error}");

    cox("scan disable");
    assert_eq!(cox("get configmaps -A -l coxswain.io/scan-result -o name"), "");
    assert!(cox("scan").contains("unknown: scanning is off"));

    // The node now has every kind of image that a prune tells apart.
    let image = |line: &str| run(cluster.cox(&["image"]).args(line.split(' '))).unwrap();
    cluster.load(&trivy::alpine("docker.io/library/old:1", 3)).unwrap();
    cluster.load(&trivy::alpine("docker.io/library/nightly:1", 4)).unwrap();
    cox("create cronjob nightly --image=nightly:1 --schedule=@yearly");
    let pulled = trivy::alpine("docker.io/library/pulled:1", 5);
    registry.push(&cluster.network, &pulled, "pulled:1", cluster.home()).unwrap();
    image(&format!("pull {}/pulled:1", registry::ADDRESS));
    let removed = image("prune --all");
    assert!(removed.contains("/pulled:1") && !removed.contains("old:1") && !removed.contains("tool:2"), "{removed}");
    let removed = image("prune --all --include-local");
    assert!(removed.contains("removed old:1"), "{removed}");
    let list = image("list");
    assert!(["nightly:1", "private:1", "tool:2"].iter().all(|it| list.contains(it)), "{list}");
}
