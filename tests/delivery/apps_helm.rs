//! Charts in Apps: the cluster after an install and an upgrade is the one that the real helm leaves.
//!
//! `COX_TEST_CHARTS` may name a directory of further charts, one in each subdirectory. Its `*.tar` files are loaded as
//! images. A chart's `install.yaml` and `upgrade.yaml`, if they exist, are its values in the two steps.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use testkit::git::{Repository, Server, TOKEN};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Cluster, Service, tools, wait_for};

use crate::COX;

const REGISTRY: &str = "172.31.98.2:5000";
const PASSWORD: &str = "correct-horse-battery";
const CHART: (&str, &str) = ("Chart.yaml", "apiVersion: v2\nname: shop\nversion: 1.0.0\n");

const KEPT_PASSWORD: &str = r#"apiVersion: v1
kind: Secret
metadata: {name: db}
data:
  password: {{ dig "data" "password" (randAlphaNum 20 | b64enc) (lookup "v1" "Secret" .Release.Namespace "db") }}
"#;

const CRD: &str = "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.shop.test}
spec:
  group: shop.test
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
";

const FACTS: &str = r#"apiVersion: shop.test/v1
kind: Widget
metadata: {name: facts}
spec:
  release: {{ .Release.Revision }} {{ .Release.IsInstall }} {{ .Release.IsUpgrade }} {{ .Release.Service }}
  kinds: {{ .Capabilities.APIVersions.Has "shop.test/v1/Widget" }} {{ .Capabilities.APIVersions.Has "policy/v1beta1" }}
  widgets: {{ len (lookup "shop.test/v1" "Widget" .Release.Namespace "").items }}
  {{- if .Values.old }}
  old: true
---
apiVersion: v1
kind: ConfigMap
metadata: {name: old}
  {{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: "hook-{{ .Release.Revision }}", annotations: {helm.sh/hook: pre-upgrade}}
"#;

/// Parts of the paths of fields that name the tool, or are ours by design.
const IGNORED: [&str; 6] = [
    "delivery.coxswain.io/",
    "meta.helm.sh/",
    "app.kubernetes.io/managed-by",
    "deployment.kubernetes.io/",
    "/rollingUpdate/maxUnavailable",
    "controller-uid",
];
/// The same for safeguards, which count only where the chart sets them.
const SAFEGUARDS: [&str; 2] = ["/minReadySeconds", "/readinessProbe/"];
/// The same for fields that may be random. Only whether the upgrade keeps them is compared.
const RANDOM: [&str; 6] = ["/clusterIP", "/nodePort", "/caBundle", "/volumeName", "/annotations/checksum", "/secrets/"];

/// The fields of some objects, by `KIND NAME/PATH`.
type Snapshot = BTreeMap<String, Value>;

struct Setup {
    cluster: Cluster,
    git: Server,
}

impl Setup {
    fn helm(&self, words: &[&str]) -> String {
        let mut helm = self.cluster.network.command(tools::program("helm"));
        helm.env("KUBECONFIG", self.cluster.dir.join("kubeconfig")).env("HOME", self.cluster.home());
        run(helm.args(words).current_dir(self.cluster.home())).unwrap()
    }

    /// A repository that needs no login, and its first commit.
    fn repository(&self, name: &str, files: &[(&str, &str)]) -> (Repository, String) {
        let repository = self.git.repository(&format!("public-{name}")).unwrap();
        let commit = repository.push("First", files).unwrap();
        (repository, commit)
    }

    /// Creates an App that polls only when [`Setup::poll`] asks.
    fn app(&self, name: &str, mut spec: Value) {
        (spec["settle"], spec["interval"]) = ("1s".into(), "1h".into());
        let app =
            json!({"apiVersion": "delivery.coxswain.io/v1", "kind": "App", "metadata": {"name": name}, "spec": spec});
        self.cluster.apply(&app.to_string()).unwrap();
    }

    fn poll(&self, name: &str, reason: &str) {
        let annotation = format!("reconcile.fluxcd.io/requestedAt={reason}");
        self.cluster.kubectl(&["annotate", "--overwrite", "app", name, &annotation]).unwrap();
    }

    /// Waits for the App's newest run, and returns it.
    fn wait_run(&self, name: &str, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let found = wait_for(&format!("{name}: {what}"), TIMEOUT, || {
            let status = self.cluster.get(&["app", name])?["status"].take();
            anyhow::ensure!(holds(&status["runs"][0]), "{status}");
            Ok(Some(status["runs"][0].clone()))
        });
        found.unwrap()
    }

    fn live(&self, name: &str, revision: &str) -> Value {
        self.wait_run(name, revision, |run| run["revision"] == revision && run["outcome"] == "Live")
    }

    fn fails(&self, name: &str, cause: &str) -> Value {
        self.wait_run(name, cause, |run| run["failure"]["message"].as_str().is_some_and(|it| it.contains(cause)))
    }

    fn value(&self, config_map: &str) -> Value {
        self.cluster.get(&["configmap", config_map]).unwrap()["data"]["value"].take()
    }

    /// Those of the objects in `manifests` that exist.
    fn snapshot(&self, manifests: &str) -> Snapshot {
        let found = self.cluster.feed(&["get", "--ignore-not-found", "-o", "json", "-f", "-"], manifests).unwrap();
        let found: Value = serde_json::from_str(&found).unwrap_or_else(|_| json!({"items": []}));
        let mut snapshot = Snapshot::new();
        for mut object in found["items"].as_array().cloned().unwrap_or_else(|| vec![found.clone()]) {
            let metadata = object["metadata"].take();
            let title = format!("{} {}", object["kind"].as_str().unwrap(), metadata["name"].as_str().unwrap());
            object["metadata"] = json!({"labels": metadata["labels"], "annotations": metadata["annotations"]});
            object["status"].take();
            flatten(title, &object, &mut snapshot);
        }
        snapshot.retain(|path, _| !IGNORED.iter().any(|part| path.contains(part)));
        snapshot
    }

    /// Installs and upgrades a chart with helm, removes it, and does the same with an App. Returns the differences.
    fn compare(&self, name: &str, repository: &Repository) -> Vec<String> {
        let chart = repository.dir.to_str().unwrap();
        let values = ["install.yaml", "upgrade.yaml"].map(|file| fs::read_to_string(repository.dir.join(file)).ok());
        let values = values.map(|text| text.unwrap_or_else(|| "{}\n".to_owned()));
        // Helm would take `.git` for a part of the chart, and store it in the release.
        let ignored = fs::read_to_string(repository.dir.join(".helmignore")).unwrap_or_default();
        repository.write(".helmignore", format!("{ignored}\n.git/\n")).unwrap();

        let mut manifests = self.helm(&["show", "crds", chart]);
        let theirs = values.each_ref().map(|values| {
            repository.write("step.yaml", values).unwrap();
            self.helm(&["upgrade", "--install", name, chart, "--reset-values", "-f", &format!("{chart}/step.yaml")]);
            for part in ["manifest", "hooks"] {
                manifests += &format!("\n---\n{}", self.helm(&["get", part, name]));
            }
            (manifests.clone(), self.snapshot(&manifests))
        });
        self.helm(&["uninstall", name]);
        // Hooks, CRDs and kept objects remain. A kind may vanish with its CRD before its objects are asked for.
        drop(self.cluster.feed(&["delete", "--ignore-not-found", "-f", "-"], &manifests));

        let ours = [0, 1].map(|step| {
            let files = [("step.yaml", values[step].as_str()), ("README.md", ["one", "two"][step])];
            let commit = repository.push("A step", &files).unwrap();
            let spec = json!({"url": repository.url, "valuesFiles": ["step.yaml"], "serviceAccountName": "installer"});
            if step == 0 {
                self.app(name, spec)
            } else {
                self.poll(name, &commit)
            }
            self.live(name, &commit);
            self.snapshot(&theirs[step].0)
        });
        let theirs = theirs.map(|(_, snapshot)| snapshot);
        assert!(!theirs[1].is_empty(), "{name} has no objects");
        differences(&theirs, &ours).into_iter().map(|difference| format!("{name}: {difference}")).collect()
    }
}

fn flatten(path: String, value: &Value, snapshot: &mut Snapshot) {
    match value {
        Value::Object(map) => map.iter().for_each(|(key, value)| flatten(format!("{path}/{key}"), value, snapshot)),
        Value::Array(items) => {
            items.iter().enumerate().for_each(|(index, item)| flatten(format!("{path}/{index}"), item, snapshot));
        }
        Value::Null => {}
        _ => drop(snapshot.insert(path, value.clone())),
    }
}

/// Each argument has the snapshots after the install and after the upgrade.
fn differences(theirs: &[Snapshot; 2], ours: &[Snapshot; 2]) -> Vec<String> {
    let paths: BTreeSet<&String> = theirs.iter().chain(ours).flat_map(Snapshot::keys).collect();
    let differs = |path: &String| {
        let [theirs, ours] = [theirs, ours].map(|steps| steps.each_ref().map(|snapshot| snapshot.get(path)));
        let is_secret = path.starts_with("Secret ") && path.contains("/data/");
        let is_random = is_secret || RANDOM.iter().any(|part| path.contains(part));
        let history = |steps: [Option<&Value>; 2]| (steps.map(|value| value.is_some()), steps[0] == steps[1]);
        let is_safeguard = theirs == [None, None] && SAFEGUARDS.iter().any(|part| path.contains(part));
        let is_same = if is_random { history(theirs) == history(ours) } else { theirs == ours || is_safeguard };
        (!is_same).then(|| format!("{path} is {} with helm, and {} with an App", json!(theirs), json!(ours)))
    };
    paths.into_iter().filter_map(differs).collect()
}

fn config_map(name: &str, value: &str) -> String {
    format!("apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {name}\ndata:\n  value: \"{value}\"\n")
}

fn further_charts(setup: &Setup) -> Vec<(String, Repository)> {
    let Some(directory) = std::env::var_os("COX_TEST_CHARTS") else { return Vec::new() };
    let paths: BTreeSet<PathBuf> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    for image in paths.iter().filter(|path| path.extension().is_some_and(|it| it == "tar")) {
        run(setup.cluster.cox(&["image", "load"]).arg(image)).unwrap();
    }
    let copy = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        let repository = setup.git.repository(&format!("public-{name}")).unwrap();
        run(Command::new("cp").arg("-rL").arg(path.join(".")).arg(&repository.dir)).unwrap();
        // It may list the downloaded dependencies.
        repository.write(".gitignore", "").unwrap();
        (name, repository)
    };
    paths.iter().filter(|path| path.join("Chart.yaml").exists()).map(copy).collect()
}

/// Adds a version of the chart `base` to the Helm repository, which needs a login, and to the registry.
fn publish(setup: &Setup, version: &str) {
    let (base, charts) = (setup.cluster.home().join("base"), setup.git.files().join("charts"));
    fs::create_dir_all(base.join("templates")).unwrap();
    fs::write(base.join("Chart.yaml"), format!("apiVersion: v2\nname: base\nversion: {version}\n")).unwrap();
    let template = config_map("{{ .Release.Name }}", "{{ .Chart.Version }} {{ .Values.greeting }}");
    fs::write(base.join("templates/a.yaml"), template).unwrap();
    let charts = charts.to_str().unwrap();
    setup.helm(&["package", "base", "--destination", charts]);
    setup.helm(&["repo", "index", charts]);
    setup.helm(&["push", "--plain-http", &format!("{charts}/base-{version}.tgz"), &format!("oci://{REGISTRY}/charts")]);
}

fn lookups_have_the_apps_rights_and_reach_no_log(setup: &Setup) {
    let cluster = &setup.cluster;
    cluster.kubectl(&["create", "secret", "generic", "read", &format!("--from-literal=password={PASSWORD}")]).unwrap();
    let leak = r#"{{ fail (print "bad: " ((lookup "v1" "Secret" "default" "read").data.password | b64dec)) }}"#;
    let (leak, _) = setup.repository("leak", &[CHART, ("templates/a.yaml", leak)]);
    setup.app("leak", json!({"url": leak.url}));
    let forbidden = config_map("forbidden", r#"{{ len (lookup "v1" "Secret" "kube-system" "other") }}"#);
    let (forbidden, _) = setup.repository("forbidden", &[CHART, ("templates/a.yaml", &forbidden)]);
    setup.app("forbidden", json!({"url": forbidden.url}));

    setup.fails("leak", "bad: ");
    let failed = setup.fails("forbidden", "get secrets named other in kube-system");
    assert_eq!(failed["failure"]["missingRights"][0]["namespace"], "kube-system");
    let visible = cluster.kubectl(&["get", "apps,events,configmaps", "-o", "json"]).unwrap();
    assert!(!visible.contains(PASSWORD) && !cluster.log().contains(PASSWORD));
    cluster.kubectl(&["delete", "app", "forbidden", "--wait=false"]).unwrap();
}

fn schemas_dependencies_and_values_come_from_other_servers(setup: &Setup, registry_log: &Path) {
    let (cluster, ip) = (&setup.cluster, &setup.git.ip);
    publish(setup, "1.0.0");
    let logins = json!({"auths": {format!("http://{ip}"): {"username": "me", "password": TOKEN}}});
    let entry = format!("--from-literal=.dockerconfigjson={logins}");
    cluster.kubectl(&["create", "secret", "generic", "pull", &entry]).unwrap();
    fs::write(setup.git.files().join("public.json"), r#"{"properties": {"size": {"type": "integer"}}}"#).unwrap();
    let dependency = format!("dependencies: [{{name: base, version: 1.x, repository: 'http://{ip}/charts'}}]");
    let (chart, schema) = (format!("{}{dependency}\n", CHART.1), format!(r#"{{"$ref": "http://{ip}/public.json"}}"#));
    let files = [("Chart.yaml", chart.as_str()), ("values.schema.json", &schema), ("values.yaml", "size: 1\n")];
    let (parent, commit) = setup.repository("parent", &files);
    let pull = json!({"secretRef": {"name": "pull"}});
    setup.app("parent", json!({"url": parent.url, "pull": pull}));
    setup.app("invalid", json!({"url": parent.url, "pull": pull, "values": {"size": "large"}}));
    let (values, first) = setup.repository("values", &[("prod.yaml", "greeting: hello\n")]);
    let chart = json!({"url": format!("oci://{REGISTRY}/charts"), "name": "base", "version": "1.x", "insecure": true});
    setup.app("valued", json!({"chart": chart, "url": values.url, "valuesFiles": ["prod.yaml"]}));

    setup.live("parent", &commit);
    setup.fails("invalid", "size");
    setup.live("valued", &format!("1.0.0@{first}"));
    assert_eq!(setup.value("valued"), "1.0.0 hello");

    let requests = |part: &str| {
        fs::read_to_string(registry_log).unwrap().matches(&format!("\"GET /v2/charts/base/{part}")).count()
    };
    let manifests = requests("manifests");
    // The second poll shows that the first has ended.
    for reason in ["one", "two"] {
        let before = requests("tags");
        setup.poll("valued", reason);
        wait_for("a poll", TIMEOUT, || Ok((requests("tags") > before).then_some(()))).unwrap();
    }
    assert!(manifests > 0 && requests("manifests") == manifests);

    publish(setup, "1.1.0");
    let second = values.push("Second", &[("prod.yaml", "greeting: again\n")]).unwrap();
    setup.poll("valued", &second);
    setup.live("valued", &format!("1.1.0@{second}"));
    assert_eq!(setup.value("valued"), "1.1.0 again");
}

#[test]
#[ignore = "needs root, 1 node, git, helm, openssl, python3, registry"]
fn a_chart_has_the_effect_that_helm_gives_it() {
    let cluster = Cluster::up(COX, &[]).unwrap();
    let git = Server::beside(&cluster.network).unwrap();
    let (config, registry_log) = (cluster.home().join("registry.yml"), cluster.home().join("registry.log"));
    fs::write(&config, format!("version: 0.1\nstorage: {{inmemory: {{}}}}\nhttp: {{addr: '{REGISTRY}'}}\n")).unwrap();
    let mut serve = git.network.command("docker-registry");
    let _registry = Service::start(serve.arg("serve").arg(config), &registry_log).unwrap();
    git.wait_for_port(5000).unwrap();
    run(&mut cluster.verb(&["app", "enable"])).unwrap();
    cluster.kubectl(&["create", "serviceaccount", "installer"]).unwrap();
    let binding = "create clusterrolebinding installer --clusterrole=cluster-admin --serviceaccount=default:installer";
    cluster.kubectl(&binding.split(' ').collect::<Vec<_>>()).unwrap();
    let setup = Setup { cluster, git };

    let facts = [CHART, ("crds/widget.yaml", CRD), ("templates/facts.yaml", FACTS), ("install.yaml", "old: true\n")];
    let own = [("kept-password", &[CHART, ("templates/secret.yaml", KEPT_PASSWORD)][..]), ("facts", &facts[..])];
    let own = own.map(|(name, files)| (name.to_owned(), setup.repository(name, files).0));
    let mut differences = Vec::new();
    for (name, repository) in own.into_iter().chain(further_charts(&setup)) {
        let found = setup.compare(&name, &repository);
        println!("{name}: {} differences\n{}", found.len(), found.join("\n"));
        differences.extend(found);
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));

    lookups_have_the_apps_rights_and_reach_no_log(&setup);
    schemas_dependencies_and_values_come_from_other_servers(&setup, &registry_log);
}
