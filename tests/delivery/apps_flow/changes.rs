//! Commits that must do no harm, and sound ones that must not fail.

use serde_json::Value;
use testkit::net::run;
use testkit::{images, tools};

use super::{Site, assert_has};

const CHART: &str = "apiVersion: v2\nname: shop\nversion: 1.0.0\n";

const TEMPLATE: &str = r#"apiVersion: v1
kind: Secret
metadata: {name: password, annotations: {helm.sh/hook: pre-install}}
stringData: {password: "{{ randAlphaNum 16 }}"}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: migrated, annotations: {helm.sh/hook: pre-upgrade}}
data: {revision: "{{ .Release.Revision }}"}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: web}
data: {MODE: {{ .Values.mode }}, SIZE: "{{ required "size" .Values.size }}"}
---
apiVersion: v1
kind: Service
metadata: {name: unused}
spec: {ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ .Values.name }}}
spec:
  {{- with .Values.strategy }}
  strategy: {type: {{ . }}}
  {{- end }}
  selector: {matchLabels: {app: {{ .Values.name }}}}
  template:
    metadata: {labels: {app: {{ .Values.name }}}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: web
        image: shell:dev
        imagePullPolicy: Never
        ports: [{containerPort: 8080, hostPort: 8080}]
        envFrom: [{configMapRef: {name: web}}]
        command: [sh, -c, "test $MODE = good || exit 3; exec sleep 999"]
"#;

#[test]
#[ignore = "needs root, 1 node, git, helm, openssl, python3"]
fn a_helm_release_is_adopted_and_changed_without_harm() {
    let site = Site::new(1);
    site.start(1, &["server"]);
    site.load(1, &images::shell().unwrap());
    let get = |object: &str| -> Value { serde_json::from_str(&site.cox(&["get", object, "-o", "json"])).unwrap() };
    let deployments = || site.cox(&["get", "deployments", "-o", "name"]);
    let values = |values: &str| site.push(&[("k8s/values.yaml", values)]);
    let files = [
        ("k8s/Chart.yaml", CHART),
        ("k8s/templates/all.yaml", TEMPLATE),
        ("k8s/values.yaml", "{name: old, mode: good}"),
    ];
    site.repository.push("Open the shop", &files).unwrap();
    let mut helm = site.machines.machine(1).command(tools::program("helm")).unwrap();
    helm.env("KUBECONFIG", site.machines.machine(1).data().join("kubeconfig")).env("HOME", site.machines.home());
    run(helm.args(["install", "shop", "--set", "size=7"]).arg(site.repository.dir.join("k8s"))).unwrap();
    let password = get("secret/password")["data"].clone();

    // The first release already renames the Deployment, which has a host port.
    let first = site.repository.push("Rename", &[("k8s/values.yaml", "{name: web, mode: good}")]).unwrap();
    site.cox(&["label", "namespace", "default", "pod-security.kubernetes.io/enforce=privileged"]);
    site.create(&["--adopt"]);
    assert_eq!(get("secret/password")["data"], password);
    assert_eq!([&get("configmap/migrated")["data"]["revision"], &get("configmap/web")["data"]["SIZE"]], ["2", "7"]);
    assert_eq!(deployments().trim(), "deployment.apps/web");
    assert_has(&site.cox(&["app", "status", "shop"]), &["helm get values shop"]);

    let second = values("{name: web, mode: good, strategy: Recreate}");
    site.wait_run(&second, "Live");
    let status = site.wait_run(&values("{name: web, mode: broken, strategy: Recreate}"), "RolledBack");
    assert_has(status["runs"][0]["failure"]["message"].as_str().unwrap(), &["exits with code 3"]);
    let migrated = get("configmap/migrated");
    assert_eq!(site.wait_run(&site.push(&[("README.md", "1")]), "Failed")["runs"][0]["unchanged"], true);
    site.wait_run(&values("{name: web, mode: good, strategy: Recreate}"), "Live");

    site.cox(&["app", "rollback", "shop", &first]);
    site.wait_run(&first, "Live");
    let status = site.wait_run(&site.push(&[("other/values.yaml", "a: b")]), "Replaced");
    assert_eq!([&status["lastAppliedRevision"], &super::ready(&status)["reason"]], [&first, "ManualRollback"]);
    assert_eq!(get("deployment/web")["spec"]["strategy"]["type"], "RollingUpdate");
    assert_eq!(get("configmap/migrated"), migrated);
    the_list_follows_the_apps_health(&site);
}

/// The App is suspended, so that it undoes nothing.
fn the_list_follows_the_apps_health(site: &Site) {
    let cox = |line: &str| site.cox(&Vec::from_iter(line.split(' ')));
    let admin = site.machines.machine(1).data().join("kubeconfig").display().to_string();
    let wait_as = |kubeconfig: &str, line: &str, health: &str| {
        let listed = testkit::wait_for(health, testkit::kubectl::PATIENCE, || {
            let mut command = site.machines.machine(1).command(crate::COX)?;
            let list =
                run(command.env("HOME", site.machines.home()).env("KUBECONFIG", kubeconfig).args(line.split(' ')))?;
            anyhow::ensure!(list.contains(&format!("  {health}  ")), "{list}");
            Ok(Some(list))
        });
        listed.unwrap()
    };
    let wait = |line: &str, health: &str| wait_as(&admin, line, health);
    assert_has(&wait("app list -A", "broken"), &["Service default/unused has no selector"]);
    cox("app suspend shop");
    site.wait_status("the suspension", |status| status["conditions"][1]["reason"] == "Suspended");
    cox(r#"patch service/unused --type=merge -p {"spec":{"selector":{"app":"web"}}}"#);
    cox("scale deployment/web --replicas=0");
    wait("app list", "stopped");

    let serve = r#"{"name":"web","command":["httpd","-f","-p","80"]}"#;
    cox(&format!(
        r#"patch deployment/web -p {{"spec":{{"replicas":1,"template":{{"spec":{{"containers":[{serve}]}}}}}}}}"#
    ));
    cox("create role apps --verb=list --resource=apps.delivery.coxswain.io");
    for (user, role, health) in [("reader", "--clusterrole=view", "healthy"), ("guest", "--role=apps", "unknown")] {
        cox(&format!("create serviceaccount {user}"));
        cox(&format!("create rolebinding {user} {role} --serviceaccount=default:{user}"));
        let mut config: Value = serde_json::from_str(&cox("config view --raw --minify -o json")).unwrap();
        config["users"][0]["user"] = serde_json::json!({"token": cox(&format!("create token {user}")).trim()});
        std::fs::write(site.file(user), config.to_string()).unwrap();
        wait_as(&site.file(user), "app list", health);
    }

    cox("scale deployment/web --replicas=0");
    cox("set image deployment/web *=INVALID");
    cox("scale deployment/web --replicas=1");
    assert_has(&wait("app list", "broken"), &["Deployment web: 0 of 1 Pod is ready"]);
    assert_has(&cox("app status shop"), &["health: broken: Deployment web", "cox why app/shop"]);

    // An App whose only object is in another namespace.
    let far = serde_json::json!({"apiVersion": cox("get app shop -o jsonpath={.apiVersion}").trim(), "kind": "App",
        "metadata": {"name": "far"}, "spec": {"url": "http://127.0.0.1:1/far.git", "suspend": true}});
    std::fs::write(site.file("far.json"), far.to_string()).unwrap();
    cox(&format!("create -f {}", site.file("far.json")));
    cox("create deployment far -n kube-public --image=none --replicas=0");
    cox("label deployment far -n kube-public delivery.coxswain.io/name=far delivery.coxswain.io/namespace=default");
    wait("app list", "stopped");
}
