//! The Gateway API on a real cluster, from the arrival of its definitions to their removal. The routing rules
//! themselves are tested in the crate `ingress`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use anyhow::{Result, ensure};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::{Value, json};
use testkit::kubectl::{PATIENCE as TIMEOUT, condition};
use testkit::net::run;
use testkit::{Machines, load, wait_for};

use crate::COX;

const DEFINITIONS: &str = include_str!("gateway-crds.yaml");
const AGENT: &str = "172.31.99.2";

const APP: &str = r"
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec: {containers: [{name: web, image: 'hello:dev', imagePullPolicy: Never}], terminationGracePeriodSeconds: 0}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
";

const GATEWAYS: &str = r"
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: first}
spec:
  gatewayClassName: cox
  listeners:
    - {name: http, port: 8080, protocol: HTTP}
    - {name: https, port: 443, protocol: HTTPS, hostname: hello.example, tls: {certificateRefs: [{name: tls}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: second}
spec: {gatewayClassName: cox, listeners: [{name: http, port: 8080, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec: {parentRefs: [{name: first}], rules: [{backendRefs: [{name: web, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: moved}
spec:
  parentRefs: [{name: second}]
  rules: [{filters: [{type: RequestRedirect, requestRedirect: {hostname: moved.example}}]}]
";

/// Connects from the first machine.
fn connect(machines: &Machines, ip: &str, port: u16) -> Result<TcpStream> {
    let network = machines.machine(1).network()?;
    let open = || load::enter(&network).and_then(|()| Ok(TcpStream::connect((ip, port))?));
    let stream = std::thread::scope(|scope| scope.spawn(open).join().unwrap())?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

fn get(mut stream: impl Read + Write) -> Result<String> {
    stream.write_all(b"GET / HTTP/1.1\r\nHost: hello.example\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

fn wait_text(expected: &str, mut read: impl FnMut() -> Result<String>) {
    let has_text = || {
        let text = read()?;
        ensure!(text.contains(expected), "{text}");
        Ok(Some(()))
    };
    wait_for(expected, TIMEOUT, has_text).unwrap();
}

#[test]
#[ignore = "needs root, 2 nodes"]
fn gateways_are_served_from_when_their_definitions_appear_until_they_go() {
    let machines = Machines::new(COX, 2).unwrap();
    let cox = |number: usize, words: &[&str]| run(&mut machines.cox(number, words)?);
    let image = machines.home().join("hello.tar");
    testkit::hello::image().unwrap().write(&image).unwrap();
    cox(1, &["server", "--detach"]).unwrap();
    cox(1, &["image", "load", image.to_str().unwrap()]).unwrap();
    let kubectl = machines.kubectl().unwrap();
    kubectl.apply(APP).unwrap();
    kubectl.wait_ready("web").unwrap();
    let token = cox(1, &["token", "create"]).unwrap();
    cox(2, &["agent", "--detach", "--server", "https://172.31.99.1:6443", "--token", token.trim()]).unwrap();

    kubectl.apply(DEFINITIONS).unwrap();
    let is_accepted = |class: &Value| condition(class, "Accepted") == Some("True");
    kubectl.wait(&["gatewayclass", "cox"], "Accepted", is_accepted).unwrap();
    assert!(kubectl.get(&["configmap", "-n", "cox-ingress", "cox-ingress"]).is_err());
    wait_for("the kinds to be served", TIMEOUT, || kubectl.apply(GATEWAYS).map(Some)).unwrap();
    wait_text("Hello from web", || get(connect(&machines, AGENT, 8080)?));
    assert!(connect(&machines, AGENT, 80).is_err());

    let lacks_secret = |it: &Value| it["status"]["listeners"][1].to_string().contains("InvalidCertificateRef");
    kubectl.wait(&["gateway", "first"], "the missing Secret", lacks_secret).unwrap();
    wait_text("cannot use Secret tls", || cox(1, &["why", "httproute/web"]));
    let made = rcgen::generate_simple_self_signed(["hello.example".to_owned()]).unwrap();
    let data = json!({"tls.crt": made.cert.pem(), "tls.key": made.signing_key.serialize_pem()});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "tls"}, "stringData": data});
    kubectl.apply(&secret.to_string()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    let builder = ClientConfig::builder_with_provider(tls_provider::ring().into());
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let trust = Arc::new(builder.with_root_certificates(roots).with_no_client_auth());
    wait_text("Hello from web", || {
        let session = ClientConnection::new(Arc::clone(&trust), "hello.example".try_into()?)?;
        get(StreamOwned::new(session, connect(&machines, AGENT, 443)?))
    });

    // The second Gateway repeats a listener of the first, so it gets an address of its own.
    let has_three = |it: &Value| it["status"]["addresses"].as_array().is_some_and(|all| all.len() == 3);
    let second = kubectl.wait(&["gateway", "second"], "its own address and the nodes'", has_three).unwrap();
    let own = second["status"]["addresses"][0]["value"].as_str().unwrap();
    wait_text("http://moved.example:8080/", || get(connect(&machines, own, 8080)?));

    let local_ports = || kubectl.get(&["endpointslices", "-n", "cox-ingress"]).unwrap()["items"][0]["ports"].clone();
    let before = local_ports();
    cox(1, &["down"]).unwrap();
    cox(1, &["server", "--detach"]).unwrap();
    wait_text("Hello from web", || get(connect(&machines, "172.31.99.1", 8080)?));
    assert_eq!(local_ports(), before);

    kubectl.feed(&["delete", "-f", "-"], DEFINITIONS).unwrap();
    wait_for("the port to close", TIMEOUT, || Ok(connect(&machines, AGENT, 8080).is_err().then_some(()))).unwrap();
    let is_empty = |list: &Value| list["items"] == json!([]);
    kubectl.wait(&["secrets,services", "-n", "cox-ingress"], "the copy and the Service to go", is_empty).unwrap();
}
