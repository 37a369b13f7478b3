//! A first release with a migration, and requests that arrive while a hook waits or runs.

use serde_json::Value;
use testkit::images;

use super::{Site, assert_has};

const FIRST: &str = include_str!("first-migration.yaml");

/// It uses an App and a namespace of its own, and so shares the cluster of another test.
pub fn runs_do_not_get_stuck(site: &Site) {
    site.load(1, &images::shell().unwrap().tag("docker.io/library/busybox:latest"));
    let (kubectl, repository) = (site.kubectl(), site.git.repository("public-first").unwrap());
    let command = |line: &str| {
        site.command(&Vec::from_iter(line.split(' ').take(1).chain(["-n", "first"]).chain(line.split(' ').skip(1))))
    };
    let cox = |line: &str| {
        let output = command(line).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success(), "cox {line}: {text}");
        text
    };
    let wait = |object: &str, what: &str, holds: &dyn Fn(&Value) -> bool| {
        let found = kubectl.wait(&["-n", "first", object], what, holds);
        assert!(found.is_ok(), "{found:?}\n{}", cox("app logs first"));
        found.unwrap()
    };
    let push = |manifests: &str| {
        let commit = repository.push("Change", &[("app.yaml", manifests)]).unwrap();
        cox(&format!("annotate --overwrite app/first reconcile.fluxcd.io/requestedAt={commit}"));
    };
    let outcomes = |app: &Value| {
        let runs = app["status"]["runs"].as_array().into_iter().flatten().rev();
        runs.filter_map(|run| run["outcome"].as_str()).collect::<Vec<_>>().join(" ")
    };
    cox("create namespace first");

    repository.push("Start", &[("app.yaml", FIRST)]).unwrap();
    cox(&format!("app create first --repo {} --interval=1h --settle=0s", repository.url));
    wait("app/first", "the first release", &|app| outcomes(app) == "Live");
    let log = cox("app logs first");
    let order = ["ConfigMap settings created", "container migrate:\nlive", "Deployment web created"];
    let positions = order.map(|line| log.find(line));
    assert!(positions[0].is_some() && positions.is_sorted(), "{log}");

    // A push replaces a hook that no node can run.
    push(&FIRST.replace("restartPolicy: Never", "restartPolicy: Never\n      nodeSelector: {disk: none}"));
    wait("job/migrate", "the second hook", &|job| job["spec"]["template"]["spec"]["nodeSelector"].is_object());
    let slow = "echo mode=$MODE; until [ -f /tmp/go ]; do sleep 0.1; done";
    push(&FIRST.replace("echo $MODE", slow).replace("MODE: live", "MODE: new"));
    wait("app/first", "the third run", &|app| outcomes(app) == "Live Canceled Running");
    let is_running = |pods: &Value| {
        let mut pods = pods["items"].as_array().into_iter().flatten();
        pods.any(|pod| pod["metadata"]["labels"]["job-name"] == "migrate" && pod["status"]["phase"] == "Running")
    };
    wait("pods", "the migration", &is_running);
    wait("app/first", "its step", &|app| app["status"]["runs"][0]["steps"].to_string().contains("pre-hooks"));

    // Suspending waits for the migration, and then applies nothing.
    assert_has(&cox("app suspend first"), &["waiting for Job migrate, which is still running"]);
    assert_has(&cox("app status first"), &["cox delete job migrate -n first"]);
    // The container's end may cut the connection.
    drop(kubectl.kubectl(&["exec", "-n", "first", "job/migrate", "--", "touch", "/tmp/go"]));
    wait("app/first", "the run to end", &|app| outcomes(app) == "Live Canceled Canceled");
    wait("job/migrate", "to be complete", &|job| job["status"]["succeeded"] == 1);
    assert_eq!(cox("logs job/migrate"), "mode=new\n");
    assert_eq!(cox("get configmap settings -o jsonpath={.data.MODE}"), "live");
    assert!(!cox("get configmaps -o name").contains("cox-hook"));
}
