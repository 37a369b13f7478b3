//! Every case of `cases.yaml` in one cluster, and the ways to ask about them.

use anyhow::ensure;
use serde_json::{Value, json};
use testkit::cluster::PATIENCE;
use testkit::net::run;
use testkit::{Cluster, wait_for};

use super::fixtures::{self, Case, apply};
use super::{failure, wait_for_text};
use crate::COX;

fn start(cases: &[Case]) -> Cluster {
    let cluster = Cluster::up(COX, &[]).unwrap();
    cluster.load(&testkit::images::web().unwrap()).unwrap();
    fixtures::start_registry(&cluster.network);
    fixtures::prepare(&cluster, cases);
    cluster
}

/// The cause and all below it.
fn flatten(cause: &Value) -> Vec<&Value> {
    std::iter::once(cause).chain(cause["causes"].as_array().into_iter().flatten().flat_map(flatten)).collect()
}

fn is_diagnosed(case: &Case, report: &Value) -> bool {
    let mut chains = report["chains"].as_array().unwrap().iter().map(flatten);
    chains.any(|causes| {
        let is_own = causes.iter().any(|cause| cause["object"]["namespace"] == case.name);
        let lines = causes.iter().flat_map(|cause| {
            let lists =
                [&cause["details"], &cause["try"]].into_iter().flat_map(|list| list.as_array().into_iter().flatten());
            lists.chain([&cause["text"]]).filter_map(Value::as_str)
        });
        let text = lines.collect::<Vec<_>>().join("\n");
        is_own && causes.iter().any(|it| it["reason"] == case.reason) && case.says.iter().all(|it| text.contains(it))
    })
}

/// Waits until admission refuses a plain Pod in the namespace.
fn wait_for_refusal(cluster: &Cluster, namespace: &str, flags: &[&str], message: &str) {
    let words = [&["run", "probe", "--image=web:dev", "--dry-run=server", "-n", namespace], flags].concat();
    let is_refused = || run(&mut cluster.verb(&words)).is_err_and(|error| format!("{error:#}").contains(message));
    wait_for(message, PATIENCE, || Ok(is_refused().then_some(()))).unwrap();
}

#[test]
#[ignore = "needs root, 1 node"]
fn each_broken_app_is_explained() {
    let cases = fixtures::parse(include_str!("cases.yaml"));
    let mut pending: Vec<&Case> = cases.iter().collect();
    let cluster = start(&cases);
    // The quota's status comes from a controller, after the other preparations have reached the caches.
    wait_for_refusal(&cluster, "quota", &[], "exceeded quota");
    wait_for_refusal(&cluster, "quota-requests", &[], "must specify");
    wait_for_refusal(&cluster, "dead-webhook", &[], "failed calling webhook");
    // A Pod that these two admit too early would run, and nothing would be left to explain.
    wait_for_refusal(&cluster, "pod-security", &["--privileged"], "violates PodSecurity");
    let large = json!({"name": "probe", "image": "web:dev", "resources": {"limits": {"memory": "1Gi"}}});
    let overrides = format!("--overrides={}", json!({"spec": {"containers": [large]}}));
    wait_for_refusal(&cluster, "limit-range", &[&overrides], "maximum memory usage");
    cluster.kubectl(&["delete", "configmap/held", "-n", "finalizer", "--wait=false"]).unwrap();
    apply(&cluster, cases.iter().flat_map(Case::app));
    // A full diagnosis is expensive in a debug build, so the first one waits for a case that takes long.
    wait_for_text(cluster.verb(&["why", "-n", "finalizer"]), &["has not been removed"]);

    wait_for("every diagnosis", 2 * PATIENCE, || {
        let text = run(&mut cluster.verb(&["why", "-o", "json"]))?;
        assert!(!text.contains("hunter2") && !text.contains("\\u001b") && !text.contains("\\u0007"), "{text}");
        let report: Value = serde_json::from_str(&text)?;
        pending.retain(|case| !is_diagnosed(case, &report));
        let missing: Vec<_> = pending.iter().map(|case| &case.name).collect();
        ensure!(missing.is_empty(), "{missing:?} are not explained as expected");
        Ok(Some(()))
    })
    .unwrap_or_else(|error| panic!("{error:#}\n{}", run(&mut cluster.verb(&["why"])).unwrap()));

    // The chain continues into the webhook's configuration, which no namespace holds.
    let parts = ["Pods cannot be created: admission webhook", "ValidatingWebhookConfiguration dead does not work"];
    wait_for_text(cluster.verb(&["why", "deploy", "app", "-n", "dead-webhook"]), &parts);
    status_has_the_same_causes(&cluster);
}

fn status_has_the_same_causes(cluster: &Cluster) {
    let lines = [
        "\nproblems: Pod secret-env/app: CreateContainerConfigError; container c needs Secret nope",
        "\nproblems: Service mismatch/app has no ready endpoints: its selector app=wbe matches no Pod; see `cox why \
         service/app -n mismatch`",
    ];
    let text = wait_for_text(cluster.cox(&["status"]), &lines);
    assert!(!text.contains("hunter2"), "{text}");
    let checked = cluster.cox(&["status", "--check", "-o", "json"]).output().unwrap();
    let report: Value = serde_json::from_slice(&checked.stdout).unwrap();
    assert_eq!((checked.status.code(), &report["healthy"]), (Some(1), &json!(false)));
    assert_eq!(report["nodes"], json!([{"name": "node-1", "ready": true}]));
    assert!(report["problems"].as_array().unwrap().iter().any(|it| it["chain"]["reason"] == "JobFailed"), "{report:#}");
}

#[test]
#[ignore = "needs root, 1 node"]
fn a_bad_change_is_traced_from_the_service_and_heals() {
    let cases = fixtures::parse(include_str!("shop.yaml"));
    let cluster = start(&cases);
    apply(&cluster, cases[0].app());
    let cox = |line: &str| cluster.verb(&line.split(' ').collect::<Vec<_>>());
    let kubectl = |words: &[&str]| cluster.kubectl(&[&["-n", "shop"], words].concat()).unwrap();
    kubectl(&["rollout", "status", "deployment/app"]);
    // A proxy for the internet does not come between cox and the cluster on its own machine.
    let mut proxied = cox("why svc/app -n shop");
    proxied.env("HTTPS_PROXY", "http://127.0.0.1:1").env_remove("NO_PROXY").env_remove("no_proxy");
    wait_for_text(proxied, &["Service app has 3 ready endpoints\n"]);
    // The Pods declare no port, so only a connection shows this.
    wait_for_text(
        cox("why service wrong-port -A"),
        &["port 80 goes to targetPort 80, where the Pods refuse connections"],
    );

    kubectl(&["patch", "deployment/app", "-p", r#"{"spec":{"strategy":{"type":"Recreate","rollingUpdate":null}}}"#]);
    kubectl(&["set", "env", "deployment/app", "DB_HOST=db", "DB_PASSWORD=hunter2-new"]);
    let parts = [
        "Service app has no ready endpoints\n└─ Deployment app: 0 of 3 Pods are ready\n   \
         └─ container c exits with code 3 ",
        ", 3 Pods alike)\n      │  last output: cannot connect to db:5432\n      │  changed ",
        " ago, revision 2: env DB_HOST \"postgres\" → \"db\"\n      │  also changed: env DB_PASSWORD has another value\n",
        "└─ the variable DB_HOST names db, but the namespace shop has no Service db\n",
        " cox rollout undo deployment/app -n shop\n",
    ];
    assert!(!wait_for_text(cox("why service/app -n shop"), &parts).contains("hunter2"));

    // The role `view` reads logs but no Secrets, so the log cannot be masked.
    let parts = [
        "exits with code 3",
        "output not shown: it could contain values of Secret db",
        "undo deployment/app -n shop --as=dev\n",
        "note: causes may be missing",
    ];
    let text = wait_for_text(cox("why -n shop --as=dev"), &parts);
    assert!(!text.contains("cannot connect"), "{text}");
    run(&mut cox("config set-context --current --namespace=shop")).unwrap();
    wait_for_text(cox("why --as=dev"), &["exits with code 3", "note: only namespace shop was examined"]);
    assert!(failure(cox("why --as=nobody")).contains("cannot list anything in namespace shop"));
    assert!(failure(cox("why deployment/apq")).contains("does not exist in namespace shop\nhint: did you mean app?"));
    assert!(failure(cox("why -n shpo")).contains("namespace \"shpo\" does not exist\nhint: did you mean shop?"));
    assert!(failure(cox("why -o yaml")).contains("unknown output format"));
    wait_for_text(cox("__complete why deployment/a"), &["deployment/app\n"]);

    let ready = json!({"type": "Ready", "status": "False", "reason": "NoDisk", "message": "\u{1b}[2Jdisk is full",
        "lastTransitionTime": "2020-01-01T00:00:00Z"});
    let database = json!({"apiVersion": "example.com/v1", "kind": "Database", "metadata": {"name": "main"},
        "status": {"conditions": [ready]}});
    wait_for("the custom kind", PATIENCE, || cluster.apply(&database.to_string()).map(Some)).unwrap();
    let condition = "is not healthy\n└─ condition Ready is False (NoDisk): disk is full\n";
    wait_for_text(cox("why db/main"), &[condition]);
    wait_for_text(cox("why"), &["Database shop/main is not healthy", "Service shop/app has no ready endpoints"]);

    kubectl(&["delete", "database/main", "service/wrong-port"]);
    run(&mut cox("rollout undo deployment/app")).unwrap();
    wait_for_text(cox("why"), &["No problems found.\n"]);
    wait_for_text(cluster.cox(&["status", "--check"]), &["\nproblems: none\n"]);

    std::fs::write(cluster.dir.join("pki/extra.crt"), "damaged").unwrap();
    wait_for_text(cluster.cox(&["status"]), &["problems: certificate pki/extra.crt cannot be read"]);
    run(&mut cluster.cox(&["down"])).unwrap();
    failure(cluster.cox(&["status", "--check"]));
    wait_for_text(cluster.cox(&["status", "-o", "json"]), &["\"running\": false"]);
}
