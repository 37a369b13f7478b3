//! What surrounds an App: admission, the namespace of its images, webhooks, commit statuses, failures, the dashboard.

use std::fs;

use anyhow::ensure;
use serde_json::{Value, json};
use testkit::browser::{Browser, start_dashboard};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Cluster, Kubectl, Machines, Service, git, images, wait_for};

use crate::COX;

/// Gitea's API for commit statuses, and a receiver of alerts. It logs each request that it accepts.
const FORGE: &str = r#"
import http.server, json, os, re, socketserver, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body, code = json.loads(self.rfile.read(int(self.headers["Content-Length"]))), 201
        if self.path != "/alerts":
            if not re.fullmatch("/api/v1/repos/org/shop/statuses/[0-9a-f]{40}", self.path): code = 404
            elif self.headers["Authorization"] != "token forge-token": code = 401
            elif body["state"] not in ("pending", "success", "error", "failure", "warning"): code = 422
        if code == 201: os.write(1, f"{self.path} {json.dumps(body, sort_keys=True)}\n".encode())
        self.send_response(code)
        self.send_header("Content-Length", "0")
        self.end_headers()
    def log_message(self, *arguments): pass
socketserver.ThreadingTCPServer((sys.argv[1], 3000), Handler).serve_forever()
"#;
/// The example in GitHub's documentation.
const WEBHOOK_SECRET: &str = "It's a Secret to Everybody";
const PAYLOAD: &str = "Hello, World!";
const SIGNATURE: &str = "757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
const POLL_ANNOTATION: &str = "reconcile.fluxcd.io/requestedAt";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn app(namespace: &str, spec: &Value) -> String {
    let metadata = json!({"namespace": namespace, "name": "shop"});
    json!({"apiVersion": "delivery.coxswain.io/v1", "kind": "App", "metadata": metadata, "spec": spec}).to_string()
}

fn wait_live(kubectl: &Kubectl, namespace: &str, commit: &str) {
    let is_live = |app: &Value| app["status"]["lastAppliedRevision"] == commit;
    kubectl.wait(&["-n", namespace, "app", "shop"], "to be live", is_live).unwrap();
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

struct Lab {
    _forge: Service,
    git: git::Server,
    cluster: Cluster,
}

impl Lab {
    fn kubectl(&self, line: &str) -> String {
        self.cluster.kubectl(&words(line)).unwrap()
    }

    fn cox(&self, line: &str) -> String {
        run(&mut self.cluster.verb(&words(line))).unwrap()
    }

    /// Sends a webhook through the Ingress, and returns the body and the status.
    fn post(&self, path: &str, headers: &[&str], body: &str) -> String {
        let mut curl = self.cluster.network.command("curl");
        curl.args(words(
            "--silent --insecure --path-as-is --write-out %{http_code} --resolve hooks.test:443:127.0.0.1",
        ));
        curl.args(headers.iter().flat_map(|header| ["--header", *header])).args(["--data-binary", body]);
        run(curl.arg(format!("https://hooks.test{path}"))).unwrap_or_else(|error| error.to_string())
    }

    fn last_poll_request(&self) -> Value {
        self.cluster.get(&["app", "shop"]).unwrap()["metadata"]["annotations"][POLL_ANNOTATION].clone()
    }

    /// Waits until the forge has accepted a request with all of `parts`, and returns it.
    fn received(&self, parts: &[&str]) -> String {
        let find = || {
            let log = fs::read_to_string(self.cluster.home().join("forge.log"))?;
            let line = log.lines().find(|line| parts.iter().all(|part| line.contains(part)));
            ensure!(line.is_some(), "the forge got:\n{log}");
            Ok(line.map(str::to_owned))
        };
        wait_for(&format!("a request with {parts:?}"), TIMEOUT, find).unwrap()
    }

    fn wait_for_event(&self, text: &str) {
        self.cluster.wait(&["events"], text, |events| events.to_string().contains(text)).unwrap();
    }
}

#[test]
#[ignore = "needs root, 1 node, chromium, git, openssl, python3"]
fn an_app_is_admitted_triggered_and_reported() {
    let cluster = Cluster::up(COX, &[]).unwrap();
    let git = git::Server::beside(&cluster.network).unwrap();
    let log = cluster.home().join("forge.log");
    let forge = Service::start(git.network.command("python3").args(["-c", FORGE, &git.ip]), &log).unwrap();
    git.wait_for_port(3000).unwrap();
    let lab = Lab { _forge: forge, git, cluster };

    // Alerts are on before the kind exists.
    lab.cox("alerts set --grace 1s");
    lab.cox(&format!("alerts add webhook http://{}:3000/alerts", lab.git.ip));
    lab.cox("alerts test");
    let annotation = "--annotation nginx.ingress.kubernetes.io/backend-protocol=HTTPS";
    lab.kubectl(&format!("create ingress cox-hooks --rule=hooks.test/cox/hooks/*=kubernetes:443 {annotation}"));
    let refused = || Ok(Some(lab.post("/cox/hooks/default/shop", &[], PAYLOAD)).filter(|it| it.ends_with("401")));
    let refusal = wait_for("the Ingress", TIMEOUT, refused).unwrap();
    lab.cox("app enable");
    an_author_needs_the_rights_of_the_app(&lab);

    let repository = lab.git.repository("public-shop").unwrap();
    let manifest = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: shop\n";
    let good = repository.push("good", &[("app.yaml", manifest)]).unwrap();
    lab.cluster
        .kubectl(&["create", "secret", "generic", "hook", &format!("--from-literal=token={WEBHOOK_SECRET}")])
        .unwrap();
    lab.kubectl("create secret generic forge --from-literal=token=forge-token");
    let address = format!("http://{}:3000/org/shop", lab.git.ip);
    let spec = json!({
        "url": repository.url, "interval": "1h", "settle": "0s", "webhook": {"secretRef": {"name": "hook"}},
        "commitStatus": {"type": "gitea", "address": address, "secretRef": {"name": "forge"}},
    });
    lab.cluster.apply(&app("default", &spec)).unwrap();
    wait_live(&lab.cluster, "default", &good);
    lab.received(&[&good, "\"success\"", "coxswain/default/shop"]);

    only_the_secret_triggers_a_poll(&lab, &refusal);
    let bad = repository.push("bad", &[("app.yaml", "kind: [")]).unwrap();
    assert_has(&lab.post("/cox/hooks/default/shop", &[&format!("X-Gitea-Signature: {SIGNATURE}")], PAYLOAD), "200");
    let status = lab.received(&[&bad, "\"failure\""]);
    assert!(status.ends_with(r#""description": "Failed step: render", "state": "failure"}"#), "{status}");
    the_failure_is_reported(&lab, &bad[..7]);
    the_dashboard_operates_the_app(&lab, &repository, &good, &bad[..7]);

    // The cluster's own API server stands for any address that an App may not reach.
    lab.kubectl(r#"patch app shop --type=merge -p {"spec":{"commitStatus":{"address":"https://127.0.0.1:6443/a/b"}}}"#);
    lab.cox("app retry shop");
    lab.wait_for_event("Apps may not reach the address of 127.0.0.1");
}

fn an_author_needs_the_rights_of_the_app(lab: &Lab) {
    lab.kubectl("create namespace team");
    lab.kubectl("-n team create role apps --verb=create,get,patch --resource=apps.delivery.coxswain.io");
    lab.kubectl("-n team create role ci --verb=impersonate --resource=serviceaccounts --resource-name=ci");
    for binding in ["apps --role=apps --user=jane", "ci --role=ci --user=jane", "edit --clusterrole=edit --user=ed"] {
        lab.kubectl(&format!("-n team create rolebinding {binding}"));
    }
    let create = |user: &str, mut spec: Value| {
        (spec["url"], spec["suspend"]) = (json!(format!("http://{}/none.git", lab.git.ip)), json!(true));
        let result = lab.cluster.feed(&["create", "--dry-run=server", "--as", user, "-f", "-"], &app("team", &spec));
        result.unwrap_or_else(|error| format!("{error:#}"))
    };
    let is_created =
        || Ok(Some(create("ed", json!({"secretRef": {"name": "git"}}))).filter(|it| it.contains("created")));
    wait_for("the role edit to include Apps", TIMEOUT, is_created).unwrap();
    for (user, spec, expected) in [
        ("jane", json!({"serviceAccountName": "ci"}), "created"),
        ("jane", json!({}), "would get the ClusterRole \"edit\""),
        ("ed", json!({"role": "admin"}), "would get the ClusterRole \"admin\""),
        ("jane", json!({"serviceAccountName": "default"}), "impersonate serviceaccounts \"default\""),
        ("jane", json!({"serviceAccountName": "ci", "secretRef": {"name": "git"}}), "get secrets \"git\""),
    ] {
        assert_has(&create(user, spec), expected);
    }
    lab.cluster.apply(&app("team", &json!({"url": format!("http://{}/a.git", lab.git.ip), "suspend": true}))).unwrap();
    lab.kubectl("-n team --as jane annotate app shop note=1");
    let moved = words(r#"-n team --as jane patch app shop --type=merge -p {"spec":{"path":"other"}}"#);
    assert_has(&lab.cluster.kubectl_fails(&moved).unwrap(), "would get the ClusterRole");
    lab.kubectl("-n team create role pods --verb=list --resource=pods");
    lab.kubectl("-n team create rolebinding pods --role=pods --user=joe");
    assert!(!lab.cox("why -n team --as joe").contains("apps"), "a user without the right gets no note");
}

fn only_the_secret_triggers_a_poll(lab: &Lab, refusal: &str) {
    let (path, github) = ("/cox/hooks/default/shop", format!("X-Hub-Signature-256: sha256={SIGNATURE}"));
    for (path, header, body) in [
        (path, "X-Gitlab-Token: wrong", PAYLOAD),
        (path, github.as_str(), "changed"),
        ("/cox/hooks/team/shop", github.as_str(), PAYLOAD),
        ("/cox/hooks/none/none", github.as_str(), PAYLOAD),
    ] {
        assert_eq!(lab.post(path, &[header], body), refusal, "{path} {header}");
    }
    assert_has(&lab.post(path, &[&github, "X-GitHub-Event: ping"], PAYLOAD), "pong");
    assert_eq!(lab.last_poll_request(), Value::Null);
    for path in ["/version", "/cox/hooks/../../version"] {
        assert!(lab.post(path, &[], "").ends_with("404"), "the Ingress exposes {path}");
    }
    for header in [github, format!("X-Gitlab-Token: {WEBHOOK_SECRET}")] {
        let before = lab.last_poll_request();
        assert_has(&lab.post(path, &[&header], PAYLOAD), "200");
        assert_ne!(lab.last_poll_request(), before, "{header}");
    }
}

fn the_failure_is_reported(lab: &Lab, commit: &str) {
    let alert = lab.received(&["/alerts", "AppUnhealthy", commit, "step render failed"]);
    assert!(!alert.contains("step render failed:"), "the alert quotes the step's output: {alert}");
    let why = lab.cox("why app/shop");
    for part in [format!("App shop could not deploy {commit}").as_str(), "step render failed: ", "cox app logs shop"] {
        assert_has(&why, part);
    }
    let status = lab.cluster.cox(&["status"]).output().unwrap();
    assert_has(&String::from_utf8_lossy(&status.stdout), "cox why app/shop");
}

fn the_dashboard_operates_the_app(lab: &Lab, repository: &git::Repository, good: &str, commit: &str) {
    let (_dashboard, link) = start_dashboard(&lab.cluster, &["--port=0"]).unwrap();
    let mut browser = Browser::start(&lab.cluster).unwrap();
    browser.call("Page.navigate", &json!({"url": link})).unwrap();
    let has = |text: &str| format!("document.querySelector('main').textContent.includes({text:?})");
    let click = |selector: &str| format!("document.querySelector({selector:?}).click() ?? true");
    // That of an open dialog comes last.
    let press = |label: &str| {
        format!("[...document.querySelectorAll('button')].findLast(b => b.textContent == {label:?}).click() ?? true")
    };
    let is_closed = || "!document.querySelector('dialog')".to_owned();
    let mut follow = |steps: &[String]| {
        for step in steps {
            wait_for(step, TIMEOUT, || Ok((browser.evaluate(step)? == true).then_some(()))).unwrap();
        }
    };
    follow(&[
        has("could not deploy"),
        click("nav a[title=Apps]"),
        has("public-shop"),
        has("step render failed"),
        click("main a[href*='App/default/shop']"),
        click(".tree a[href*='ConfigMap/default/shop']"),
        has("ConfigMap in default"),
        "history.back() ?? true".to_owned(),
        click(".tabs a[href*='App/default/shop/runs']"),
        has(&format!("Run 2 · {commit}")),
        click(".revision button"),
        "document.querySelector('.run-log').textContent.includes('app.yaml')".to_owned(),
        click("nav a[title=Alerts]"),
        press("Silence…"),
        press("Silence"),
        is_closed(),
        has("silenced"),
    ]);
    // The silence of one commit's alert does not cover the next commit.
    let next = repository.push("bad again", &[("app.yaml", "kind: {")]).unwrap();
    lab.kubectl("annotate --overwrite app shop reconcile.fluxcd.io/requestedAt=next");
    lab.received(&["/alerts", "AppUnhealthy", &format!("{}/render", &next[..7])]);
    assert_has(&lab.cox("alerts list"), "SILENCE");
    follow(&[press("End…"), press("End silence"), is_closed()]);
    assert!(!lab.cox("alerts list").contains("SILENCE"));
    // Nor does a silence by the App's name, unless the user asks for that.
    assert_has(&lab.cox("alerts silence app/shop"), "This does not cover a different failure of App default/shop");
    assert!(!lab.cox("alerts list").contains("firing"));
    let third = repository.push("still bad", &[("app.yaml", "kind: {{")]).unwrap();
    lab.kubectl("annotate --overwrite app shop reconcile.fluxcd.io/requestedAt=third");
    lab.received(&["/alerts", "AppUnhealthy", &format!("{}/render", &third[..7])]);
    assert_has(&lab.cox("alerts silence app/shop --all"), ", and all later ones");
    assert!(!lab.cox("alerts list").contains("firing"));

    let secret = "apiVersion: v1\nkind: Secret\nmetadata: {name: shop}\nstringData: {password: hunter2}\n";
    let manifest = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: shop}\ndata: {size: large, copy: hunter2}\n";
    let fixed = repository.push("fixed", &[("app.yaml", manifest), ("secret.yaml", secret)]).unwrap();
    follow(&["(location.hash = '#/object/App/default/shop/runs') != ''".to_owned(), press("Retry")]);
    follow(&[press("Retry"), is_closed()]);
    wait_live(&lab.cluster, "default", &fixed);
    follow(&[
        format!("document.querySelector('.revision').textContent.includes('{}Live')", &fixed[..7]),
        "document.querySelector('.revision button').textContent == 'Show changes'".to_owned(),
        click(".revision button"),
        has("size: large"),
        has("password: (hidden)"),
        format!("!{}", has("hunter2")),
        click(".tabs a[href*='summary']"),
        press("Roll back to this"),
        press("Roll back"),
        has("Rolled back until the next commit"),
    ]);
    wait_live(&lab.cluster, "default", good);
    follow(&[is_closed(), press("Suspend"), press("Suspend"), is_closed(), has("Suspended")]);
    assert_eq!(lab.kubectl("get app shop -o jsonpath={.spec.suspend}").trim(), "true");
    follow(&[press("Resume"), press("Resume"), is_closed(), has("Retry")]);
    // This App has no Pods, so both tabs get a made-up run with a canary.
    let draw = "const object = {metadata: {}, status: {runs: [{number: 9, revision: 'a', canary: '<i>0 of 9</i>'}]}};
        const subject = {key: {kind: 'App', namespace: 'default', name: 'shop'}, object, onChange: (draw) => draw()};
        const load = (file) => import(new URL(file, document.querySelector('script[type=module]').src));
        Promise.all([load('views/apps.js'), load('views/summary.js')]).then(([{runsTab}, {summaryTab}]) => {
            window.tabs = [runsTab, summaryTab].map((tab) => tab(subject, AbortSignal.abort()));
        });";
    follow(&[
        format!("{{ {draw} }} true"),
        "window.tabs?.every((tab) => tab.textContent.includes('<i>0 of 9</i>'))".to_owned(),
    ]);
    assert_eq!(browser.errors, Vec::<Value>::new());
}

#[test]
#[ignore = "needs root, 2 nodes, git, openssl, python3"]
fn an_apps_image_is_kept_for_its_namespace_alone() {
    let machines = Machines::new(COX, 2).unwrap();
    let (kubectl, git) = (machines.kubectl().unwrap(), git::Server::on_switch(&machines).unwrap());
    let cox = |number: usize, line: &str| run(&mut machines.cox(number, &words(line)).unwrap()).unwrap();
    let archive = machines.home().join("shell.tar");
    images::shell().unwrap().write(&archive).unwrap();
    cox(1, &format!("image load {}", archive.display()));
    cox(1, "server --detach --disable=ingress");
    let (server, token) = (&machines.machine(1).ip, cox(1, "token create"));
    let agent = format!("agent --server https://{server}:6443 --token {} --detach", token.trim());
    cox(2, &agent);
    cox(1, "app enable");

    // The Pods run on the node that did not build, and there is no registry to ask.
    let command = ["sleep", "3600"];
    let container =
        |image: &str, policy: &str| json!({"name": "c", "image": image, "imagePullPolicy": policy, "command": command});
    let on_m2 =
        |container: Value| json!({"nodeName": "m2", "terminationGracePeriodSeconds": 0, "containers": [container]});
    let labels = json!({"app": "shop"});
    let template = json!({"metadata": {"labels": labels}, "spec": on_m2(container("shop", "Always"))});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "shop"},
        "spec": {"selector": {"matchLabels": labels}, "template": template}});
    let repository = git.repository("public-shop").unwrap();
    let manifest = deployment.to_string();
    let files = [("Dockerfile", "FROM shell:dev\n"), ("app.yaml", manifest.as_str())];
    let commit = repository.push("first", &files).unwrap();
    for namespace in ["a", "b"] {
        kubectl.kubectl(&["create", "namespace", namespace]).unwrap();
        kubectl.apply(&app(namespace, &json!({"url": repository.url, "settle": "0s"}))).unwrap();
    }
    ["a", "b"].iter().for_each(|namespace| wait_live(&kubectl, namespace, &commit));
    let shared = |prefix: &str| {
        let all = kubectl.get(&["sharedimages"]).unwrap();
        let mut specs = all["items"].as_array().unwrap().iter().map(|object| &object["spec"]);
        specs.find(|spec| spec["tag"].as_str().unwrap().starts_with(prefix)).cloned()
    };
    let ours = shared("apps.coxswain.internal/a/shop/").unwrap();
    let (name, id) = (ours["tag"].as_str().unwrap(), ours["imageID"].as_str().unwrap());
    assert_ne!(shared("apps.coxswain.internal/b/shop/").unwrap()["imageID"], id);

    let create = |namespace: &str, pod: &str, spec: &Value| {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": pod}, "spec": spec});
        kubectl.feed(&["-n", namespace, "create", "-f", "-"], &pod.to_string()).unwrap();
    };
    let mut with_volume = on_m2(container("shell:dev", "Never"));
    with_volume["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    with_volume["volumes"] = json!([{"name": "v", "image": {"reference": id, "pullPolicy": "IfNotPresent"}}]);
    let pods = [
        ("name", on_m2(container(name, "IfNotPresent"))),
        ("id", on_m2(container(id, "IfNotPresent"))),
        ("never", on_m2(container(id, "Never"))),
        ("volume", with_volume),
    ];
    for (pod, spec) in &pods {
        ["a", "b"].iter().for_each(|namespace| create(namespace, pod, spec));
    }
    create("b", "digest", &on_m2(container(&format!("{name}@{id}"), "Always")));
    create("b", "debugged", &on_m2(container("shell:dev", "Never")));
    kubectl.kubectl(&words(&format!("-n b debug debugged --image={name} --profile=general"))).unwrap();
    let why = "it belongs to an App of namespace a";
    for pod in pods.iter().map(|(pod, _)| *pod).chain(["digest", "debugged"]) {
        kubectl.wait(&["-n", "b", "pod", pod], why, |pod| pod["status"].to_string().contains(why)).unwrap();
    }
    kubectl.wait(&["-n", "b", "events"], why, |events| events.to_string().contains(why)).unwrap();
    for (pod, _) in &pods {
        kubectl.wait(&["-n", "a", "pod", pod], "to run", |pod| pod["status"]["phase"] == "Running").unwrap();
    }

    kubectl.kubectl(&words("-n a delete app shop")).unwrap();
    let is_released = || Ok(shared("apps.coxswain.internal/a/").is_none().then_some(()));
    wait_for("the image to be released", TIMEOUT, is_released).unwrap();
    assert!(shared("apps.coxswain.internal/b/").is_some());

    // With no Pod left, only its SharedImage keeps the copy of b's image on m2, whose disk always counts as full.
    cox(1, "app suspend shop -n b");
    for namespace in ["a", "b"] {
        kubectl.kubectl(&["-n", namespace, "delete", "deployments,pods", "--all", "--ignore-not-found"]).unwrap();
        kubectl.wait(&["-n", namespace, "pods"], "to go", |pods| pods["items"] == json!([])).unwrap();
    }
    let config = machines.home().join("kubelet.yaml");
    let eager = "{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, imageMinimumGCAge: 1ns, \
                 evictionHard: {imagefs.available: 99.9%}}";
    fs::write(&config, eager).unwrap();
    cox(2, "down");
    cox(2, &format!("{agent} --kubelet-arg=config={}", config.display()));
    let is_collected = || Ok((!cox(2, "image list").contains(name)).then_some(()));
    wait_for("the released image to be collected", TIMEOUT, is_collected).unwrap();
    for number in [1, 2] {
        cox(number, "image prune --all");
        assert_has(&cox(number, "image list"), "apps.coxswain.internal/b/shop/");
    }
}
