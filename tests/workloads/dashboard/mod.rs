//! `cox dashboard` in headless Chromium, against a real cluster.

mod browser;
mod operate;
mod screenshots;
mod storage;

use testkit::browser::start_dashboard;
use testkit::cluster::{Cluster, PATIENCE};
use testkit::net::run;
use testkit::wait_for;

use self::browser::Browser;
use crate::{COX, field, wait};

const MANIFEST: &str = r#"
apiVersion: v1
kind: List
items:
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: shop}
  spec:
    selector: {matchLabels: {app: shop}}
    template:
      metadata: {labels: {app: shop}}
      spec:
        terminationGracePeriodSeconds: 0
        # Chromium may abort its requests when a link appears or disappears in its network namespace.
        hostNetwork: true
        containers:
        - {name: app, image: "shell:dev", command: [sh, -c, "echo '<img id=markup>'; exec sleep 3600"]}
- {apiVersion: v1, kind: Service, metadata: {name: typo}, spec: {selector: {app: shpo}, ports: [{port: 80}]}}
- {apiVersion: v1, kind: Secret, metadata: {name: db}, stringData: {password: hunter2}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: viewer}}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: Role
  metadata: {name: viewer}
  rules: [{apiGroups: ["", apps], resources: [pods, deployments], verbs: [get, list, watch]}]
- apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  metadata: {name: viewer}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: viewer}
  subjects: [{kind: ServiceAccount, name: viewer, namespace: default}]
"#;

/// With it, the map of `shop` has five columns.
const ROUTE: &str = r#"
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Service, metadata: {name: shop}, spec: {selector: {app: shop}, ports: [{port: 8080}]}}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata: {name: shop}
  spec: {defaultBackend: {service: {name: shop, port: {number: 8080}}}}
"#;

const DEFINITION: &str = r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
    subresources: {scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size}}
"#;

/// It has `null` where a built-in kind cannot.
const WIDGET: &str = r#"
apiVersion: example.com/v1
kind: Widget
metadata: {name: odd}
spec: {size: 1, replicas: null, template: {spec: {containers: [null, {name: gear, image: "gear:1"}]}}}
"#;

fn refuses_other_clients(cluster: &Cluster, origin: &str, used_token: &str) {
    let own = format!("Origin: {origin}");
    for (path, arguments, status) in [
        ("/", &[][..], "200"),
        ("/", &["-H", "Host: rebound.example"][..], "403"),
        ("/api/state", &[][..], "401"),
        ("/api/edit", &["-H", &own, "-d", ""][..], "401"),
        ("/api/terminal", &["-H", &own, "-H", "Sec-WebSocket-Protocol: cox.session.wrong"][..], "401"),
        ("/api/terminal", &["-H", "Origin: http://127.0.0.1:1", "-H", "Upgrade: websocket"][..], "403"),
        ("/api/action", &["-H", &own, "-d", ""][..], "401"),
        ("/api/app", &["-H", &own, "-d", ""][..], "401"),
        ("/api/silence", &["-H", &own, "-d", ""][..], "401"),
        ("/api/undo", &["-H", &own, "-d", ""][..], "401"),
        ("/api/session", &["-H", &own, "-d", used_token][..], "401"),
        ("/api/link", &["-H", "Origin: http://127.0.0.1:1", "-d", ""][..], "403"),
    ] {
        let mut curl = cluster.network.command("curl");
        let response =
            run(curl.args(["-si", "--noproxy", "*"]).args(arguments).arg(format!("{origin}{path}"))).unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{path} {arguments:?}: {response}");
        assert!(response.contains("frame-ancestors 'none'"), "{response}");
    }
}

fn hides_secrets_until_asked(browser: &mut Browser, origin: &str) {
    browser.open(&format!("{origin}/#/kinds/Secret?ns=default"));
    browser.wait_for_text(&["Opaque"]);
    browser.open(&format!("{origin}/#/object/Secret/default/db/yaml"));
    let text = browser.wait_for_text(&["password: (hidden)", "last-applied-configuration"]);
    assert!(!text.contains("hunter2") && !text.contains("aHVudGVyMg"), "{text}");
    browser.click("Reveal values");
    browser.wait_for_text(&["password: aHVudGVyMg==", "hunter2"]);
}

fn changes_a_deployment(cluster: &Cluster, browser: &mut Browser, origin: &str) {
    browser.open(&format!("{origin}/#/object/Deployment/default/shop/history"));
    browser.click("Restart");
    browser.wait_for_text(&["Restart Deployment shop?"]);
    assert_eq!(field(cluster, "deployment/shop", "{.metadata.generation}"), "1");
    browser.click("Restart");
    browser.wait_for_text(&["Revision 2", "restartedAt"]);
    browser.click("Roll back to this");
    browser.click("Roll back");
    browser.wait_for_text(&["Revision 3"]);
    assert!(!field(cluster, "deployment/shop", "{.spec.template}").contains("restartedAt"));
    browser.click("Scale");
    browser.press(&["2"]);
    browser.click("Scale");
    wait(cluster, &["deployment/shop", "--for=jsonpath={.spec.replicas}=2"]);
}

fn charts_without_history(browser: &mut Browser, origin: &str) {
    browser.open(&format!("{origin}/#/object/Deployment/default/shop/charts"));
    browser.wait_for_text(&["rolled out revision 3"]);
    browser.open(&format!("{origin}/#/object/Node/-/node-1/charts"));
    browser.wait_for_text(&["capacity "]);
    browser.open(&format!("{origin}/#/object/Deployment/default/shop/changes"));
    browser.wait_for_text(&["This cluster keeps no history"]);
}

fn lists_nodes_workloads_events_and_kinds(browser: &mut Browser, origin: &str) {
    let pages = [("nodes", "node-1"), ("workloads", "shell:dev"), ("events", "Scheduled"), ("kinds", "configmaps")];
    for (page, text) in pages {
        browser.open(&format!("{origin}/#/{page}?ns=default&q={text}"));
        browser.wait_for_text(&[text]);
    }
}

fn shows_the_quorum_and_a_backup(cluster: &Cluster, browser: &mut Browser, origin: &str) {
    let file = cluster.home().join("manual.tar.zst").display().to_string();
    run(&mut cluster.cox(&["backup", "save", &file])).unwrap();
    browser.open(&format!("{origin}/#/"));
    browser.wait_for_text(&["Quorum", "1 server", "leader node-1", "Last backup", " on node-1"]);
}

fn fits_a_small_laptop(cluster: &Cluster, browser: &mut Browser, origin: &str) {
    cluster.apply(ROUTE).unwrap();
    let window = serde_json::json!({"width": 1280, "height": 720, "deviceScaleFactor": 1, "mobile": false});
    browser.0.call("Emulation.setDeviceMetricsOverride", &window).unwrap();
    let (table, map) = (".grid:has(a.row)", ".map-frame:has([data-columns='5'])");
    for (page, title, frame) in [
        ("nodes", "Roles", table),
        ("pods", "Restarts", table),
        ("workloads", "Images", table),
        ("services", "Cluster IP", table),
        ("ingresses", "Hosts", table),
        ("object/Ingress/default/shop", "Diagnosis", map),
    ] {
        browser.open(&format!("{origin}/#/{page}"));
        browser.wait_for_text(&[title]);
        browser.wait_until(&format!("(it => it?.scrollWidth <= it?.clientWidth)(document.querySelector({frame:?}))"));
    }
    browser.0.call("Emulation.clearDeviceMetricsOverride", &serde_json::json!({})).unwrap();
}

fn shows_a_custom_resource_with_nulls(cluster: &Cluster, browser: &mut Browser, origin: &str) {
    cluster.apply(DEFINITION).unwrap();
    wait(cluster, &["crd/widgets.example.com", "--for=condition=Established"]);
    // `apply` would drop the null field.
    let path = cluster.home().join("widget.yaml").display().to_string();
    std::fs::write(&path, WIDGET).unwrap();
    cluster.kubectl(&["create", "-f", &path]).unwrap();
    browser.open(&format!("{origin}/#/object/Widget.example.com/default/odd"));
    browser.wait_for_text(&["gear:1"]);
    browser.click("Scale");
    browser.wait_for_text(&["Choose the number of replicas."]);
    browser.click("Cancel");
}

/// The flag for a kubeconfig with the rights of the ServiceAccount `viewer`, which has some in one namespace.
fn viewer(cluster: &Cluster) -> String {
    let path = cluster.home().join("viewer.yaml").display().to_string();
    std::fs::copy(cluster.dir.join("kubeconfig"), &path).unwrap();
    let token = format!("--token={}", cluster.kubectl(&["create", "token", "viewer"]).unwrap().trim());
    let flag = format!("--kubeconfig={path}");
    cluster.kubectl(&["config", &flag, "set-credentials", "viewer", &token]).unwrap();
    cluster.kubectl(&["config", &flag, "set-context", "--current", "--user=viewer"]).unwrap();
    flag
}

#[test]
#[ignore = "needs root, 1 node, chromium"]
fn the_page_shows_and_changes_a_cluster() {
    // `operate` tests a cluster with history.
    let cluster = Cluster::up(COX, &["--disable", "history"]).unwrap();
    cluster.load(&testkit::images::shell().unwrap()).unwrap();
    cluster.apply(MANIFEST).unwrap();
    let (dashboard, link) = start_dashboard(&cluster, &[]).unwrap();
    let (origin, token) = link.split_once("/#token=").unwrap();
    let mut browser = Browser::start(&cluster).unwrap();
    browser.open(&link);
    browser.wait_for_text(&["Overview", "Service default/typo", "app=shpo"]);
    refuses_other_clients(&cluster, origin, token);

    wait(&cluster, &["deployment/shop", "--for=condition=Available"]);
    browser.open("about:blank");
    browser.open(&format!("{origin}/#/pods?ns=default"));
    browser.wait_for_text(&["shop-", "Running"]);
    browser.press(&["ArrowDown", "Enter"]);
    browser.wait_for_text(&["Map", "1/1 ready", "node-1"]);
    browser.press(&["]"]);
    browser.wait_for_text(&["<img id=markup>"]);
    assert_eq!(browser.evaluate("document.getElementById('markup') === null").unwrap(), true);

    browser.open(&format!("{origin}/#/object/Deployment/default/shop/logs"));
    browser.wait_for_text(&["History", "<img id=markup>"]);

    hides_secrets_until_asked(&mut browser, origin);
    lists_nodes_workloads_events_and_kinds(&mut browser, origin);
    shows_the_quorum_and_a_backup(&cluster, &mut browser, origin);
    fits_a_small_laptop(&cluster, &mut browser, origin);
    shows_a_custom_resource_with_nulls(&cluster, &mut browser, origin);
    changes_a_deployment(&cluster, &mut browser, origin);
    charts_without_history(&mut browser, origin);
    browser.open(&format!("{origin}/#/object/Service/default/typo"));
    browser.wait_for_text(&["Selector"]);
    browser.click("Delete");
    browser.click("Delete");
    browser.wait_for_text(&["does not exist, or was deleted"]);

    drop(dashboard);
    browser.wait_for_text(&["cox dashboard is not responding"]);
    let (_dashboard, link) = start_dashboard(&cluster, &[&viewer(&cluster)]).unwrap();
    browser.open("about:blank");
    browser.open(&link);
    browser.wait_for_text(&["only namespace default was examined", "No metrics"]);
    let origin = link.split_once("/#").unwrap().0;
    browser.open(&format!("{origin}/#/object/Deployment/default/shop"));
    browser.wait_for_text(&["Read-only"]);
    browser.open(&format!("{origin}/#/object/Deployment/default/shop/yaml"));
    browser.wait_for_text(&["Read-only", "replicas: 2"]);
    browser.wait_until("[...document.querySelectorAll('main button')].map((it) => it.textContent).join() == 'Copy'");

    cluster.kill().unwrap();
    browser.wait_for_text(&["No connection to the cluster"]);
    cluster.start().unwrap();
    let later = ["run", "later", "--image=shell:dev", r#"--overrides={"spec": {"hostNetwork": true}}"#];
    wait_for("a Pod to be created", PATIENCE, || cluster.kubectl(&later).map(Some)).unwrap();
    browser.open(&format!("{origin}/#/pods"));
    browser.wait_for_text(&["later", "Live"]);
    browser.open(&format!("{origin}/#/object/Pod/default/later/terminal"));
    browser.wait_until("document.querySelector('[aria-label=Container]').value == 'later'");
    browser.click("Open a shell");
    browser.wait_for_text(&["resource \"pods/exec\""]);
    assert_eq!(browser.0.errors, [] as [serde_json::Value; 0]);
}
