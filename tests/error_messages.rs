//! Events, conditions and the log show the API server's message, without Rust's Debug output. No command prints the
//! control characters of an object or the values of a Secret.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use serde_json::Value;
use testkit::cluster::Cluster;

const COX: &str = env!("CARGO_BIN_EXE_cox");

const DEPLOYMENT_WITHOUT_ACCOUNT: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: nosa}
spec:
  selector: {matchLabels: {a: b}}
  template:
    metadata: {labels: {a: b}}
    spec: {serviceAccountName: nope, containers: [{name: c, image: nginx}]}
";

/// The disruption controller looks up the owner's kind through `kube` itself, not through `client::Api`.
const BUDGET_OF_UNKNOWN_KIND: &str = "
apiVersion: v1
kind: Pod
metadata:
  name: owned
  labels: {app: owned}
  ownerReferences:
    - {apiVersion: example.com/v1, kind: Thing, name: t, uid: 7c9e6679-7425-40de-944b-e07fc1f90ae7, controller: true}
spec:
  schedulingGates: [{name: example.com/hold}]
  containers: [{name: c, image: nginx}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: owned}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: owned}}}
";

/// Waits until the list at `pointer` has an entry with this reason, and returns the entry's message.
fn message(cluster: &Cluster, get: &[&str], pointer: &str, reason: &str) -> String {
    let find = |object: &Value| {
        let entry = object.pointer(pointer)?.as_array()?.iter().find(|entry| entry["reason"] == reason)?;
        entry["message"].as_str().map(str::to_owned)
    };
    find(&cluster.wait(get, reason, |object| find(object).is_some()).unwrap()).unwrap()
}

#[test]
#[ignore = "needs root, 1 node"]
fn api_errors_reach_users_as_plain_messages() {
    let cluster = Cluster::up(COX, &[]).unwrap();
    cluster.wait(&["serviceaccount", "default"], "the default account", |_| true).unwrap();

    cluster.apply(DEPLOYMENT_WITHOUT_ACCOUNT).unwrap();
    for text in [
        message(&cluster, &["events"], "/items", "FailedCreate"),
        message(&cluster, &["replicasets"], "/items/0/status/conditions", "FailedCreate"),
        message(&cluster, &["deployment", "nosa"], "/status/conditions", "FailedCreate"),
    ] {
        assert!(text.ends_with(r#"serviceaccount "nope" not found"#), "{text}");
        assert_eq!(text.matches("is forbidden").count(), 1, "{text}");
    }

    cluster.apply(BUDGET_OF_UNKNOWN_KIND).unwrap();
    for text in [
        message(&cluster, &["events"], "/items", "CalculateExpectedPodCountFailed"),
        message(&cluster, &["poddisruptionbudget", "owned"], "/status/conditions", "SyncFailed"),
    ] {
        assert!(text.contains("discover Thing in example.com/v1: "), "{text}");
        assert!(!text.contains("ApiError") && !text.contains('{'), "{text}");
    }

    // The work queue logs a key that keeps failing.
    let line = testkit::wait_for("the failure in the log", testkit::cluster::PATIENCE, || {
        Ok(cluster.log().lines().find(|line| line.contains("default/nosa-")).map(str::to_owned))
    });
    let line = line.unwrap();
    assert!(line.contains("is forbidden") && !line.contains("ApiError") && !line.contains('{'), "{line}");
}

const ESCAPE_CODES: &str = r#"
{apiVersion: v1, kind: ConfigMap, metadata: {name: c, annotations: {a: "\e[2Jgone"}}, data: {a: "\e[2Jgone\x9b\a\r"}}
---
apiVersion: v1
kind: Event
metadata: {name: e}
involvedObject: {kind: ConfigMap, name: c, namespace: default}
type: Warning
message: "\e[2Jgone\x9b\a"
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: "\e[2Jgone"}}
---
apiVersion: v1
kind: Secret
metadata: {name: bootstrap-token-abcdef, namespace: kube-system}
type: bootstrap.kubernetes.io/token
stringData: {token-id: abcdef, description: "\e[2Jgone"}
"#;

/// Standard output, then standard error.
fn printed(mut command: std::process::Command) -> String {
    let output = command.output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
#[ignore = "needs root, 1 node"]
fn commands_print_no_control_characters_and_no_secrets() {
    let cluster = Cluster::up(COX, &[]).unwrap();
    cluster.apply(ESCAPE_CODES).unwrap();
    let cox = |line: &str| printed(cluster.cox(&line.split(' ').collect::<Vec<_>>()));
    let has_control = |text: &str| text.contains(|c: char| c.is_control() && c != '\n' && c != '\t');
    for line in [
        "describe configmap c",
        "describe roles",
        "get events",
        "get events -o wide",
        "get events --watch --request-timeout=1",
        "get configmap c -o custom-columns=A:.data.a",
        "get roles -o name",
        "events",
        "annotate configmap c --list",
        "token list",
    ] {
        let text = cox(line);
        assert!(text.contains("^[[2Jgone") && !has_control(&text), "{line}: {text:?}");
    }
    for line in ["why c", "status", "get configmap \x1b[2J", "token delete \x1b[2J"] {
        let text = cox(line);
        assert!(!text.is_empty() && !has_control(&text), "{line}: {text:?}");
    }
    assert_eq!(printed(cluster.verb(&["__complete", "get", "role", ""])), ":4\n");
    for form in ["jsonpath={.data.a}", "go-template={{.data.a}}"] {
        assert_eq!(cox(&format!("get configmap c -o {form}")), "\x1b[2Jgone\u{9b}\x07\r");
    }

    let file = cluster.home().join("secret.yaml");
    let apply = |flags: &str, body: &str| {
        std::fs::write(&file, format!("{{apiVersion: v1, kind: Secret, metadata: {{name: s}}, {body}}}")).unwrap();
        cox(&format!("apply {flags} {}", file.display()))
    };
    assert_eq!(apply("-f", "stringData: {a: hunter2}"), "secret/s created\n");
    for (flags, body, cause) in [
        ("-f", "stringData: {a: hunter2, b: 1}", "cannot convert int64 to string"),
        ("-f", "stringData: {a: hunter2}, dta: {}", "unknown field"),
        ("--server-side -f", "stringData: 'a:hunter2'", ".stringData: expected map"),
    ] {
        let text = apply(flags, body);
        assert!(text.contains(cause) && !text.contains("hunter2") && !text.contains("aHVudGVyMg"), "{text}");
    }
    let text = cox(r#"patch secret s --type=merge -p {"type":1}"#);
    assert!(text.contains("patch: Invalid value") && !text.contains("aHVudGVyMg"), "{text}");
    assert!(cox("delete secret s --grace-period=5s").contains("deleted"));

    // An add-on's error reaches `cox status`, an event and the log.
    let addon = "{apiVersion: v1, kind: Secret, metadata: {name: addon}, stringData: 'a:hunter2'}";
    std::fs::create_dir_all(cluster.dir.join("manifests")).unwrap();
    std::fs::write(cluster.dir.join("manifests/\x1b[2J.yaml"), addon).unwrap();
    let reports: [&dyn Fn() -> String; 3] = [&|| cox("status"), &|| cox("events -A"), &|| cluster.log()];
    for report in reports {
        let find = || Ok(Some(report()).filter(|text| text.contains(".stringData: expected map")));
        let text = testkit::wait_for("the add-on's error", testkit::cluster::PATIENCE, find).unwrap();
        assert!(text.contains(".yaml: Secret") && !has_control(&text) && !text.contains("hunter2"), "{text:?}");
    }

    // An agent has its own certificate, and neither the CA's key nor a kubeconfig.
    let agent = cluster.home().join("agent");
    std::fs::create_dir_all(agent.join("pki")).unwrap();
    std::fs::write(agent.join("pki/kubelet-client.crt"), "").unwrap();
    let mut get = cluster.verb(&["get", "pods"]);
    get.env_remove("KUBECONFIG").env_remove("KUBERNETES_SERVICE_HOST").env("COX_DATA_DIR", agent);
    let text = printed(get);
    assert!(text.contains("this machine is an agent") && text.contains("on a server"), "{text}");
}

#[test]
#[ignore = "needs root, 1 node"]
fn why_finds_objects_by_name() {
    let cluster = Cluster::up(COX, &[]).unwrap();
    cluster.apply(DEPLOYMENT_WITHOUT_ACCOUNT).unwrap();
    for words in ["create service clusterip nosa --tcp=80", "create configmap pods", "create namespace other"] {
        cluster.kubectl(&words.split(' ').collect::<Vec<_>>()).unwrap();
    }
    for (line, expected) in [
        ("why nosa", &["Deployment nosa", "Service nosa"][..]),
        ("why nosa -n other -A", &["Deployment default/nosa"]),
        ("why other nosa", &["Namespace other", "Deployment default/nosa"]),
        ("why nosa -n other", &["no object of that name in namespace other", "-A"]),
        ("why nosb", &["no resource type \"nosb\"", "did you mean deployment/nosa?"]),
        // The type wins over the ConfigMap.
        ("why pods", &["No problems found"]),
    ] {
        let text = printed(cluster.cox(&line.split(' ').collect::<Vec<_>>()));
        assert!(expected.iter().all(|part| text.contains(part)), "{line}: {text}");
    }
}

/// A parent can leave SIGCHLD ignored, and the kernel then discards the exit status of every child.
#[test]
fn a_childs_exit_status_is_reported_when_sigchld_was_ignored() {
    let exec = serde_json::json!({
        "apiVersion": "client.authentication.k8s.io/v1",
        "command": "sh",
        "args": ["-c", "exit 7"],
        "interactiveMode": "Never",
    });
    let kubeconfig = serde_json::json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "c",
        "clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:1"}}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "users": [{"name": "u", "user": {"exec": exec}}],
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), kubeconfig.to_string()).unwrap();

    let mut command = std::process::Command::new("env");
    command.args(["--ignore-signal=CHLD", COX, "get", "pods"]).env("KUBECONFIG", file.path());
    let stderr = String::from_utf8(command.output().unwrap().stderr).unwrap();
    assert!(stderr.contains("credential plugin failed (exit status: 7)"), "{stderr}");
}
