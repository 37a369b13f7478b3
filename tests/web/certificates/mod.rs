//! Certificates by ACME, from a real CA and a real DNS server on the test's own network. Also adopting a class.

mod internet;

use std::collections::HashSet;
use std::time::Instant;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use internet::{Internet, KEY, curl};
use serde_json::{Value, json};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::service::Service;
use testkit::{Kubectl, Machines, wait_for};

use crate::COX;

const ORDER: &str = "Added order";
const ISSUED: &str = "Issued certificate serial";

/// cert-manager has promised a Secret, and not written it yet.
const CERT_MANAGER: &str = r"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: certificates.cert-manager.io}
spec:
  group: cert-manager.io
  scope: Namespaced
  names: {kind: Certificate, plural: certificates}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: managed}
spec: {secretName: managed}
";

fn cox(machines: &Machines, number: usize, words: &[&str]) -> String {
    run(&mut machines.cox(number, words).unwrap()).unwrap()
}

fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, TIMEOUT, || Ok(holds().then_some(()))).unwrap();
}

/// Waits until `cox why` prints a text about an object, and returns all of its output.
fn wait_why(machines: &Machines, number: usize, object: &str, text: &str) -> String {
    wait_for(&format!("`cox why {object}` to print {text:?}"), TIMEOUT, || {
        let output = machines.cox(number, &["why", object])?.output()?;
        let output = String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
        anyhow::ensure!(output.contains(text), "{output}");
        Ok(Some(output))
    })
    .unwrap()
}

fn events(kubectl: &Kubectl, name: &str) -> String {
    kubectl.get(&["events", "-A", "--field-selector", &format!("involvedObject.name={name}")]).unwrap().to_string()
}

fn wait_event(kubectl: &Kubectl, name: &str, text: &str) {
    wait_until(&format!("an event of {name} with {text:?}"), || events(kubectl, name).contains(text));
}

/// Whether the ledger has the URL of an order for a Secret in `default`, or that order has ended.
fn has_order(kubectl: &Kubectl, name: &str) -> bool {
    let is_proof = |secret: &Value| {
        let ledger = BASE64_STANDARD.decode(secret["data"]["state.json"].as_str().unwrap_or_default()).unwrap();
        let ledger: Value = serde_json::from_slice(&ledger).unwrap_or_default();
        ledger["orders"][format!("default/{name}")]["url"].is_string() || secret["metadata"]["name"] == name
    };
    kubectl.get(&["secrets", "-A"]).unwrap()["items"].as_array().unwrap().iter().any(is_proof)
}

/// An Ingress that asks for a certificate in the Secret of its own name. It redirects with 301, so it needs no Pod.
fn site(namespace: &str, name: &str, hosts: &[&str]) -> Value {
    let backend = json!({"resource": {"apiGroup": "example.com", "kind": "None", "name": "none"}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    let rules: Vec<Value> = hosts.iter().map(|host| json!({"host": host, "http": {"paths": paths}})).collect();
    let annotations = json!({
        "kubernetes.io/tls-acme": "true",
        "nginx.ingress.kubernetes.io/permanent-redirect": "https://elsewhere.test",
    });
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"namespace": namespace, "name": name, "annotations": annotations},
        "spec": {"rules": rules, "tls": [{"hosts": hosts, "secretName": name}]},
    })
}

fn apply(kubectl: &Kubectl, object: &Value) {
    kubectl.apply(&object.to_string()).unwrap();
}

fn secret(namespace: &str, name: &str, data: &Value) -> Value {
    let metadata = json!({"namespace": namespace, "name": name});
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": data})
}

#[test]
#[ignore = "needs root, 3 nodes, knot, pebble"]
fn three_nodes_get_certificates_by_both_challenges_and_a_new_leader_orders_nothing_twice() {
    let mut machines = Machines::new(COX, 4).unwrap();
    let internet = Internet::start(&machines, json!({}));
    let directory = internet.directory();
    cox(&machines, 1, &["server", "--detach", "--acme-email", "admin@site.test", "--acme-directory", &directory]);
    let token = cox(&machines, 1, &["token", "create", "--server"]);
    for number in [2, 3] {
        cox(&machines, number, &["server", "--detach", "--join", "https://172.31.99.1:6443", "--token", token.trim()]);
    }
    let kubectl = machines.kubectl().unwrap();
    let server = json!({"server": internet.ip, "keyName": "acme", "secret": KEY});
    let zones = json!([{"zone": "private.site.test", "namespaces": ["default"], "rfc2136": server}]).to_string();
    let config = json!({"ca.crt": internet.server_certificate, "zones.yaml": zones});
    apply(&kubectl, &secret("kube-system", "cox-acme", &config));
    let wait_trusted = |machines: &Machines, node: usize, host: &str| {
        wait_for(&format!("a certificate for {host}"), TIMEOUT, || internet.visit(machines, node, host, &[]).map(Some))
            .unwrap()
    };

    // The CA asks each node for one name. Every other request is redirected or refused.
    let mut guarded = site("default", "guarded", &["n1.site.test", "n2.site.test", "n3.site.test"]);
    for (name, value) in [("auth-type", "basic"), ("auth-secret", "absent"), ("force-ssl-redirect", "true")] {
        guarded["metadata"]["annotations"][format!("nginx.ingress.kubernetes.io/{name}")] = json!(value);
    }
    let wildcard =
        site("default", "wildcard", &["*.private.site.test", "private.site.test", "a.delegated.private.site.test"]);
    for (ingress, host) in [(guarded, "n2.site.test"), (wildcard, "any.private.site.test")] {
        let start = Instant::now();
        apply(&kubectl, &ingress);
        (1..=3).for_each(|node| drop(wait_trusted(&machines, node, host)));
        println!("{host} was trusted on all nodes after {:?}", start.elapsed());
    }
    assert!(!internet.zone(&machines).unwrap().contains("TXT"));
    assert_eq!((internet.count(ORDER), internet.count(ISSUED)), (2, 2));

    // None of these is ordered.
    kubectl.kubectl(&["create", "namespace", "other"]).unwrap();
    wait_for("cert-manager's kind", TIMEOUT, || kubectl.apply(CERT_MANAGER).map(Some)).unwrap();
    apply(&kubectl, &site("default", "managed", &["managed.web.site.test"]));
    apply(&kubectl, &site("other", "taken", &["n1.site.test"]));
    apply(&kubectl, &site("other", "unlisted", &["*.other.private.site.test"]));
    // cert-manager once wrote it, and no longer renews it.
    let mut own = secret("default", "own", &json!({"tls.crt": "mine"}));
    own["metadata"]["annotations"] = json!({"cert-manager.io/certificate-name": "deleted"});
    apply(&kubectl, &own);
    apply(&kubectl, &site("default", "own", &["own.web.site.test"]));
    wait_event(&kubectl, "taken", "cannot get a certificate for n1.site.test: namespace default claimed it first");
    wait_event(&kubectl, "unlisted", "a wildcard needs DNS-01");
    wait_event(&kubectl, "own", "CertificateNotManaged");
    assert_eq!(kubectl.get(&["secret", "own"]).unwrap()["data"], json!({"tls.crt": "bWluZQ=="}));

    // One order fails, and the next has only the name that works.
    let before_failure = Instant::now();
    apply(&kubectl, &site("default", "partly", &["good.web.site.test", "absent.site.test"]));
    assert!(wait_trusted(&machines, 3, "good.web.site.test").starts_with("301"));
    wait_why(&machines, 1, "ingress/partly", "cannot get a certificate for absent.site.test: the CA reports");

    // The leader dies with a certificate that it could not store, and in the middle of another order.
    kubectl.kubectl(&["create", "quota", "full", "-n", "other", "--hard=secrets=0"]).unwrap();
    kubectl.wait(&["quota", "full", "-n", "other"], "its usage", |it| it["status"]["used"].is_object()).unwrap();
    apply(&kubectl, &site("other", "late", &["late.web.site.test"]));
    wait_event(&kubectl, "late", "exceeded quota");
    let lease = kubectl.get(&["lease", "cox-ingress", "-n", "kube-system"]).unwrap();
    let leads = |number: &usize| lease["spec"]["holderIdentity"].as_str().unwrap().starts_with(&format!("m{number}"));
    let leader = (1..=3).find(leads).unwrap();
    let survivor = leader % 3 + 1;
    let midway = format!("midway.n{survivor}.site.test");
    apply(&kubectl, &site("default", "midway", &[&midway]));
    wait_until("the order to be recorded", || has_order(&kubectl, "midway"));
    machines.cut_power(leader);
    let kubectl = machines.kubectl_on(survivor).unwrap();
    let delete = ["delete", "quota", "full", "-n", "other", "--ignore-not-found"];
    wait_for("the API", TIMEOUT, || kubectl.kubectl(&delete).map(Some)).unwrap();
    wait_trusted(&machines, survivor, "late.web.site.test");
    wait_trusted(&machines, survivor, &midway);
    wait_why(&machines, survivor, "ingress/partly", "absent.site.test: the CA reports");
    let (orders, elapsed) = (internet.count(ORDER), before_failure.elapsed().as_secs());
    // On a slow machine the failing name is retried, and the leader can die before it has recorded that order.
    let retries = [60, 60, 360].into_iter().filter(|after| elapsed + 1 >= *after).count();
    assert!((6..=6 + retries).contains(&orders), "{orders} orders after {elapsed} s");
    assert_eq!(internet.count(ISSUED), 5);
}

/// The page also shows that the build has got its argument and its secret.
fn assert_an_app_gets_a_certificate(machines: &Machines, internet: &Internet) {
    const DOCKERFILE: &str = r#"FROM shell:dev
ARG GREETING
RUN --mount=type=secret,id=key mkdir /www && echo "$GREETING $(wc -c </run/secrets/key)" >/www/index.html
EXPOSE 80
CMD ["sh", "-c", "trap exit TERM; httpd -f -h /www & wait"]
"#;
    let file = |name: &str| machines.home().join(name).to_str().unwrap().to_owned();
    let (directory, image, key, host) = (file("shop"), file("shell.tar"), file("key"), "shop.web.site.test");
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(file("shop/Dockerfile"), DOCKERFILE).unwrap();
    std::fs::write(&key, "12345").unwrap();
    testkit::images::shell().unwrap().write(image.as_ref()).unwrap();
    cox(machines, 1, &["image", "load", &image]);
    let build = ["--build-arg=GREETING=hello", &format!("--build-secret=id=key,src={key}")];
    cox(machines, 1, &[&["deploy", &directory, "--host", host, "--settle=0s"], &build[..]].concat());
    wait_until("the App's page", || internet.visit(machines, 1, host, &[]).is_ok_and(|it| it.starts_with("200")));
    let page = machines.kubectl().unwrap().kubectl(&["exec", "deployment/shop", "--", "cat", "/www/index.html"]);
    assert_eq!(page.unwrap().trim(), "hello 5");
    cox(machines, 1, &["deploy", &directory, "--delete"]);
}

#[test]
#[ignore = "needs root, 1 node, git, knot, pebble, python3"]
fn certificates_are_renewed_without_losing_a_request_and_what_cannot_work_is_explained() {
    let machines = Machines::new(COX, 2).unwrap();
    let pebble = json!({
        "certificateValidityPeriod": 24,
        "externalAccountBindingRequired": true, "externalAccountMACKeys": {"customer": KEY},
    });
    let internet = Internet::start(&machines, pebble);
    let (mut python, log) = (machines.machine(1).command("python3").unwrap(), machines.home().join("cloudflare.log"));
    python.args(["-c", include_str!("cloudflare.py")]).arg(internet.socket()).arg(&internet.ip);
    let _cloudflare = Service::start(&mut python, &log).unwrap();
    cox(&machines, 1, &["up", "--detach"]);
    let kubectl = machines.kubectl().unwrap();

    // A chart's Ingress, in a cluster that has no ACME account.
    let mut chart = site("default", "chart", &["chart.web.site.test"]);
    chart["spec"]["ingressClassName"] = json!("nginx");
    let mut theirs = site("default", "theirs", &["theirs.web.site.test"]);
    theirs["spec"]["ingressClassName"] = json!("traefik");
    kubectl.kubectl(&["create", "service", "clusterip", "traefik", "--tcp=80"]).unwrap();
    apply(&kubectl, &theirs);
    apply(&kubectl, &chart);
    wait_event(&kubectl, "chart", "cox ingress adopt nginx");
    wait_why(&machines, 1, "ingress/chart", "cox ingress adopt nginx");
    assert!(cox(&machines, 1, &["ingress", "adopt", "nginx"]).contains("now served"));
    wait_why(&machines, 1, "ingress/chart", "--acme-email");
    assert!(!events(&kubectl, "theirs").contains("ClassNotServed"));
    kubectl.kubectl(&["delete", "ingress", "theirs"]).unwrap();

    cox(&machines, 1, &["down"]);
    let (directory, default) = (internet.directory(), "--default-tls-secret=default/wildcard");
    cox(&machines, 1, &["up", "--detach", "--acme-email=admin@site.test", "--acme-directory", &directory, default]);
    wait_why(&machines, 1, "ingress/chart", "the CA's server is not trusted");
    wait_until("the mock of Cloudflare", || std::fs::read_to_string(&log).unwrap().contains("listening"));
    let configure = |token: &str| {
        let account = json!({"apiToken": token, "apiUrl": "http://127.0.0.1:8053/client/v4"});
        let zones = json!([{"zone": "cdn.site.test", "namespaces": ["*"], "cloudflare": account}]).to_string();
        let root = &internet.server_certificate;
        let config = json!({"ca.crt": root, "eab-key-id": "customer", "eab-hmac-key": KEY, "zones.yaml": zones});
        apply(&kubectl, &secret("kube-system", "cox-acme", &config));
    };
    configure("wrong-token");
    // As in the guide, its rule has no paths.
    let mut wildcard = site("default", "wildcard", &["*.cdn.site.test"]);
    wildcard["spec"]["rules"] = json!([{"host": "*.cdn.site.test"}]);
    apply(&kubectl, &wildcard);
    wait_why(&machines, 1, "ingress/wildcard", "403 Forbidden: Authentication error");
    configure("right-token");

    kubectl.apply(include_str!("../gateway-crds.yaml")).unwrap();
    let tls = json!({"certificateRefs": [{"name": "gateway"}]});
    let listener = json!({"name": "web", "protocol": "HTTPS", "port": 443, "hostname": "gw.web.site.test", "tls": tls});
    let (tls, all) = (json!({"certificateRefs": [{"name": "unused"}]}), json!({"namespaces": {"from": "All"}}));
    let shared = json!({"name": "shared", "protocol": "HTTPS", "port": 443, "tls": tls, "allowedRoutes": all});
    let gateway = json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway",
        "metadata": {"name": "gateway", "annotations": {"kubernetes.io/tls-acme": "true"}},
        "spec": {"gatewayClassName": "cox", "listeners": [listener, shared]},
    });
    wait_for("the kind Gateway", TIMEOUT, || kubectl.apply(&gateway.to_string()).map(Some)).unwrap();
    kubectl.kubectl(&["create", "namespace", "team"]).unwrap();
    let route = json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute",
        "metadata": {"namespace": "team", "name": "route"},
        "spec": {"parentRefs": [{"namespace": "default", "name": "gateway"}], "hostnames": ["team.web.site.test"]},
    });
    wait_for("the kind HTTPRoute", TIMEOUT, || kubectl.apply(&route.to_string()).map(Some)).unwrap();
    for host in ["chart.web.site.test", "a.cdn.site.test", "gw.web.site.test", "team.web.site.test"] {
        wait_for(&format!("a certificate for {host}"), TIMEOUT, || internet.visit(&machines, 1, host, &[]).map(Some))
            .unwrap();
    }
    assert_an_app_gets_a_certificate(&machines, &internet);

    // These requests do not verify, because a slow machine can let so short a certificate expire.
    let mut served = HashSet::new();
    wait_until("a renewed certificate", || {
        let response = internet.visit(&machines, 1, "chart.web.site.test", &["--insecure"]).unwrap();
        assert!(response.starts_with("301") && response.contains("chart.web.site.test"), "{response}");
        served.insert(response);
        served.len() > 1
    });
    wait_until("the default certificate", || {
        internet.visit(&machines, 1, "unknown.test", &["--insecure"]).is_ok_and(|it| it.contains("*.cdn.site.test"))
    });
    // Another solver's token reaches the Ingress's own route.
    let token = "http://172.31.99.1/.well-known/acme-challenge/theirs";
    let status = curl(machines.machine(2), &[token, "-H", "Host: chart.web.site.test", "-w", "%{http_code}"]).unwrap();
    assert!(status.ends_with("301"), "{status}");
    assert!(std::fs::read_to_string(&log).unwrap().contains("DELETE /client/v4/zones/"));
}
