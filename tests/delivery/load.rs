//! `cox load` against a Service and an Ingress of a real cluster.

use std::process::{Command, Stdio};

use serde_json::{Value, json};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Cluster, git, images, wait_for};

use crate::COX;

const CERTIFICATE: &str = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=web.test \
    -addext subjectAltName=DNS:web.test -out tls.crt -keyout tls.key";

fn command(cluster: &Cluster, line: &str) -> Command {
    let mut command = cluster.verb(&["load", "--timeout=2m"]);
    command.args(line.split(' ')).current_dir(cluster.home());
    command
}

/// The exit code, and both outputs.
fn load(cluster: &Cluster, line: &str) -> (i32, String) {
    let output = command(cluster, line).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Waits until ten requests in a row succeed, because routes follow the objects.
fn succeeds(cluster: &Cluster, line: &str) -> Value {
    let line = format!("{line} --rate=20 --duration=500ms --threshold=http_req_failed:rate==0 --quiet -o json");
    let text = wait_for(&line, TIMEOUT, || run(&mut command(cluster, &line)).map(Some)).unwrap();
    let report: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(report["statuses"], json!({"200": 10}), "{report}");
    report
}

/// A machine that is no node must not send to a cluster IP.
fn from_another_machine(cluster: &Cluster) {
    let (laptop, node) = (git::Server::beside(&cluster.network).unwrap(), &cluster.network.ip);
    run(laptop.network.command("ip").args(["route", "replace", node, "via", "172.31.98.1"])).unwrap();
    let kubeconfig = std::fs::read_to_string(cluster.dir.join("kubeconfig")).unwrap().replace("127.0.0.1", node);
    std::fs::write(cluster.home().join("laptop"), kubeconfig).unwrap();
    let load = |service: &str| {
        let mut command = laptop.network.command(COX);
        command.args(["load", service, "--duration=50ms", "--timeout=2m", "--kubeconfig=laptop"]);
        run(command.env_remove("KUBERNETES_SERVICE_HOST").current_dir(cluster.home()))
    };
    let error = load("service/web").unwrap_err().to_string();
    assert!(error.contains("this machine is not a node"), "{error}");
    cluster.kubectl(&["expose", "deployment", "web", "--name=open", "--port=8080", "--type=NodePort"]).unwrap();
    wait_for("the node port", TIMEOUT, || Ok(load("service/open/passwd")?.find("responses  200: 5"))).unwrap();
}

/// `cox deploy` runs an App's checks.
fn as_a_check(cluster: &Cluster) {
    let dir = cluster.home().join("shop");
    std::fs::create_dir(&dir).unwrap();
    let deploy = |version: u32, target: &str| {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("v{version}")}});
        std::fs::write(dir.join("app.yaml"), object.to_string()).unwrap();
        let mut command =
            cluster.verb(&["deploy", "--settle=0s", "--load-rate=5", "--load-duration=1s", "--load", target]);
        run(command.current_dir(&dir)).map_err(|error| error.to_string())
    };
    deploy(1, "ingress/web/passwd").unwrap();
    let error = deploy(2, "service/web/absent").unwrap_err();
    assert!(error.contains("failed the load test: http_req_failed:rate<0.01 (measured 1)"), "{error}");
    cluster.kubectl_fails(&["get", "configmap", "v2"]).unwrap();
    cluster.apply("{apiVersion: v1, kind: Service, metadata: {name: manual}, spec: {ports: [{port: 80}]}}").unwrap();
    let error = deploy(3, "service/manual").unwrap_err();
    assert!(error.contains("the Service has no selector"), "{error}");
}

#[test]
#[ignore = "needs root, 1 node, git, openssl, python3"]
fn load_reaches_services_and_ingresses_and_judges_thresholds() {
    let cluster = Cluster::up(COX, &[]).unwrap();
    cluster.load(&images::web().unwrap()).unwrap();
    run(Command::new("openssl").args(CERTIFICATE.split_whitespace()).current_dir(cluster.home())).unwrap();
    for line in [
        "create deployment web --image=web:dev --replicas=2 -- httpd -f -p 8080 -h /etc",
        "expose deployment web --port=80 --target-port=8080",
        "create secret tls web --cert=tls.crt --key=tls.key",
        "create ingress web --rule=web.test/*=web:80,tls=web",
        "autoscale deployment web --min=2 --max=5",
        "rollout status deployment/web --timeout=5m",
    ] {
        run(cluster.verb(&line.split(' ').collect::<Vec<_>>()).current_dir(cluster.home())).unwrap();
    }

    assert_eq!(succeeds(&cluster, "service/web/passwd")["url"], "http://web.default.svc/passwd");
    assert_eq!(succeeds(&cluster, "ingress/web/passwd --ca-file=tls.crt")["url"], "https://web.test/passwd");
    succeeds(&cluster, "ingress/web/passwd --ca-file=tls.crt --http2");
    succeeds(&cluster, "https://127.0.0.1/passwd --insecure --header=Host:web.test");

    let (code, text) = load(&cluster, "ingress/web --rate=10 --duration=300ms");
    assert!(code == 1 && text.contains("TLS error: 3") && text.contains("no request to https://web.test/"), "{text}");
    let (code, text) =
        load(&cluster, "svc/web:80/absent -r 0..20 -d 1s -t http_req_failed:rate<0.5 -t http_reqs:count==10");
    assert!(code == 99 && text.contains("404: 10") && text.contains("FAILED     http_req_failed"), "{text}");
    assert!(text.contains("passed     http_reqs:count==10"), "{text}");
    let (code, text) = load(&cluster, "service/web:81");
    assert!(code == 1 && text.contains("one of the Service's ports (80)"), "{text}");

    from_another_machine(&cluster);
    as_a_check(&cluster);

    // The first line of progress with the replicas shows that they were sampled.
    let progress = cluster.home().join("progress");
    let mut command = command(&cluster, "service/web/passwd --rate=5 --duration=20m");
    let child = command.stdout(Stdio::piped()).stderr(std::fs::File::create(&progress).unwrap()).spawn().unwrap();
    let shown = wait_for("progress", TIMEOUT, || Ok(std::fs::read_to_string(&progress)?.find("2/2 ready")));
    run(Command::new("kill").args(["-INT", &child.id().to_string()])).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(shown.is_ok() && output.status.code() == Some(105), "{text}");
    assert!(["interrupted", "responses  200: ", " 2/2 ", " of 2-5"].iter().all(|part| text.contains(part)), "{text}");
}
