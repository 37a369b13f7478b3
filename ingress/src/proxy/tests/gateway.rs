//! Gateways from their objects to the wire.

use serde_json::{Value, json};

use super::*;
use crate::plan::BackendKind;
use crate::plan::gateway::testing::{Lab, gateway, object, of_kind, route as http_route};
use crate::plan::secrets::Usage;
use crate::plan::testing::{self, data};

/// A proxy, and a cluster in which the Service `web` leads to `backend`.
fn start(backend: SocketAddr) -> (Fixture, Lab) {
    let mut lab = Lab::with([]);
    lab.cluster.allow(&[BackendKind::Loopback]);
    lab.cluster.endpoints("web", &[backend]);
    lab.cluster.secret("tls", Usage::Tls, &testing::certificate(HOST));
    let fixture = Fixture::start(Vec::new());
    lab.cluster.table = Arc::clone(&fixture.table);
    (fixture, lab)
}

fn terminating(fixture: &Fixture, protocol: &str, hostname: &str) -> String {
    let (port, tls) = (fixture.https.port(), "{certificateRefs: [{name: tls}]}");
    format!("name: {hostname}, hostname: {hostname}, port: {port}, protocol: {protocol}, tls: {tls}")
}

fn to_web(name: &str, more: &str) -> Value {
    http_route(name, "gw", &format!("rules: [{{backendRefs: [{{name: web, port: 80}}], {more}}}]"))
}

#[tokio::test]
async fn filters_of_the_rule_and_of_the_backend_apply_and_requests_are_counted() {
    let (fixture, mut lab) = start(echo_backend(Scheme::Http).await);
    let port = fixture.http.port();
    lab.apply(gateway("gw", &[&format!("port: {port}")]));
    let rules = "rules: [
        {matches: [{path: {value: /old}}], filters: [{type: RequestRedirect, requestRedirect: {hostname: new.test}}]},
        {matches: [{path: {value: /api}}],
         filters: [
           {type: URLRewrite,
            urlRewrite: {hostname: in.test, path: {type: ReplacePrefixMatch, replacePrefixMatch: /v2}}},
           {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: a, value: rule}], remove: [b]}},
           {type: ResponseHeaderModifier, responseHeaderModifier: {add: [{name: c, value: added}]}}],
         backendRefs: [{name: web, port: 80, filters: [
           {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: a, value: backend}]}}]}]},
        {matches: [{path: {value: /half}}], backendRefs: [{name: web, port: 80}, {name: gone, port: 80}]}]";
    lab.apply(http_route("r", "gw", &rules.replace('\n', " ")));
    let mut client = fixture.http1().await;
    let reply = client.get("/api/x?q", &[("a", "client"), ("b", "client")]).await;
    let seen = ["got-target", "got-host", "got-a", "got-b", "c"].map(|name| reply.header(name));
    assert_eq!(seen, ["/v2/x?q", "in.test", "backend", "", "added"]);
    assert_eq!(client.get("/old/x", &[]).await.header("location"), format!("http://new.test:{port}/old/x"));
    fixture.wait_for_metric(r#"cox_ingress_requests_total{namespace="a",ingress="HTTPRoute/r",status="302"} 1"#).await;
    let mut statuses = std::collections::BTreeSet::new();
    for _ in 0..64 {
        statuses.insert(client.get("/half", &[]).await.status.as_u16());
    }
    assert_eq!(Vec::from_iter(statuses), [200, 500]);
}

#[tokio::test]
async fn a_canary_that_hangs_fails_no_get_and_the_timeout_of_the_route_counts_as_its_failure() {
    let old = echo_backend(Scheme::Http).await;
    // A Service's endpoints share their port. This one never accepts a connection.
    let canary = TcpListener::bind(("127.0.101.2", old.port())).await.unwrap();
    let (fixture, mut lab) = start(old);
    lab.cluster.store.marks = Some("127.0.101.2=a1");
    lab.cluster.endpoints("web", &[old, canary.local_addr().unwrap()]);
    lab.apply(gateway("gw", &[&format!("port: {}", fixture.http.port())]));
    lab.apply(to_web("r", "timeouts: {request: 1h}"));
    let tallies = lab.cluster.store.tallies.clone();
    let counts = || tallies.read("a").remove("a1").unwrap().new;
    let mut client = fixture.http1().await;
    for _ in (0..100).take_while(|_| counts().requests() < 1) {
        assert_eq!(client.get("/", &[]).await.header("got-endpoint"), old.to_string());
    }
    assert_eq!((counts().requests(), counts().failures), (1, 0));

    lab.apply(to_web("r", "timeouts: {request: 50ms}"));
    for _ in (0..100).take_while(|_| counts().requests() < 2) {
        client.send("POST", "/", &[], full("")).await;
    }
    assert_eq!((counts().requests(), counts().failures), (2, 1));
}

#[tokio::test]
async fn grpc_goes_to_http2_and_another_listeners_host_gets_421() {
    let (fixture, mut lab) = start(echo_backend(Scheme::Http).await);
    let listeners = [HOST, "other.test"].map(|hostname| terminating(&fixture, "HTTPS", hostname));
    lab.apply(gateway("gw", &[&listeners[0], &listeners[1]]));
    lab.apply(of_kind("GRPCRoute", to_web("r", "")));
    assert_eq!(fixture.http2().await.get("/p.S/Get", &[]).await.header("got-version"), "HTTP/2.0");
    let mut other = Client::http1(Box::new(fixture.tls("other.test", b"http/1.1").await)).await;
    assert_eq!(other.get("/p.S/Get", &[]).await.status, StatusCode::MISDIRECTED_REQUEST);
}

#[tokio::test]
async fn tls_routes_pass_through_or_terminate_by_server_name() {
    let (fixture, mut lab) = start(echo_backend(Scheme::Https).await);
    lab.cluster.endpoints("plain", &[echo_backend(Scheme::Http).await]);
    let raw = format!("name: raw, port: {}, protocol: TLS, tls: {{mode: Passthrough}}", fixture.https.port());
    lab.apply(gateway("gw", &[&raw, &terminating(&fixture, "TLS", "end.test")]));
    for (host, service) in [("raw.test", "web"), ("end.test", "plain")] {
        let spec = format!("hostnames: [{host}], rules: [{{backendRefs: [{{name: {service}, port: 80}}]}}]");
        lab.apply(of_kind("TLSRoute", http_route(service, "gw", &spec)));
    }
    for (host, is_negotiated) in [("raw.test", true), ("end.test", false)] {
        let stream = fixture.tls(host, b"http/1.1").await;
        assert_eq!(stream.get_ref().1.alpn_protocol().is_some(), is_negotiated, "{host}");
        let reply = Client::http1(Box::new(stream)).await.get("/x", &[]).await;
        assert_eq!([reply.header("got-target"), reply.header("got-x-forwarded-for")], ["/x", ""], "{host}");
    }
    fixture.wait_for_metric(r#"cox_ingress_requests_total{namespace="a",ingress="TLSRoute/web",status="200"} 1"#).await;
    let stream = TcpStream::connect(fixture.https).await.unwrap();
    let connecting = TlsConnector::from(client::tls::to_anyone()).connect("no.test".try_into().unwrap(), stream);
    assert!(connecting.await.is_err());
}

#[tokio::test]
async fn a_policy_verifies_the_backend_also_on_pooled_connections() {
    let made = rcgen::generate_simple_self_signed(["web.test".to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let key = server::tls::certified_key(vec![made.cert.der().clone()], key).unwrap();
    let tls = server::tls::Settings::default().server_config(server::tls::Certificate::new(key)).unwrap();
    let tls = TlsAcceptor::from(Arc::new(tls));
    let backend = listen(move |stream| {
        let accepting = tls.accept(stream);
        async move {
            let Ok(stream) = accepting.await else { return };
            let service = service_fn(|_| async { Ok::<_, Infallible>(Response::new(full("ok"))) });
            let _ = auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await;
        }
    });
    let (fixture, mut lab) = start(backend.await);
    lab.cluster.secret("ca", Usage::BackendCa, &data(&[("ca.crt", &made.cert.pem())]));
    lab.apply(gateway("gw", &[&format!("port: {}", fixture.http.port())]));
    lab.apply(to_web("r", ""));
    let mut policy = object("BackendTLSPolicy", "p", "{targetRefs: [{kind: Service, name: web, sectionName: http}]}");
    let mut client = fixture.http1().await;
    for (hostname, expected) in [("web.test", 200), ("other.test", 502)] {
        policy["spec"]["validation"] = json!({"hostname": hostname, "caCertificateRefs": [{"name": "ca"}]});
        lab.apply(policy.clone());
        assert_eq!(client.get("/", &[]).await.status, expected, "{hostname}");
    }
}

#[tokio::test]
async fn a_timeout_ends_a_request_whose_backend_is_never_silent() {
    for start_of_response in ["HTTP/1.1 200 OK\r\nSlow: ", "HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n"] {
        let backend = listen(move |mut stream| async move {
            read_head(&mut stream).await;
            let mut written = stream.write_all(start_of_response.as_bytes()).await;
            while written.is_ok() {
                tokio::time::sleep(Duration::from_millis(20)).await;
                written = stream.write_all(b"x").await;
            }
        });
        let (fixture, mut lab) = start(backend.await);
        lab.apply(gateway("gw", &[&format!("port: {}", fixture.http.port())]));
        lab.apply(to_web("r", "timeouts: {request: 300ms}"));
        let response = tokio::time::timeout(Duration::from_secs(120), fixture.raw("GET / HTTP/1.0|Host: h||"));
        let response = response.await.unwrap();
        assert!(response.contains(" 504 ") || start_of_response.contains("Length"), "{response}");
    }
}

#[tokio::test]
async fn a_mirror_gets_the_changed_request_and_its_silence_does_not_matter() {
    let (fixture, mut lab) = start(echo_backend(Scheme::Http).await);
    let (mirror, mut connections) = manual_backend().await;
    lab.cluster.endpoints("copy", &[mirror]);
    lab.cluster.endpoints("b/copy", &[mirror]);
    lab.apply(gateway("gw", &[&format!("port: {}", fixture.http.port())]));
    let filters = "filters: [
        {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: a, value: rule}]}},
        {type: URLRewrite, urlRewrite: {hostname: in.test}},
        {type: RequestMirror, requestMirror: {backendRef: {name: copy, port: 80}, percent: 0}},
        {type: RequestMirror, requestMirror: {backendRef: {namespace: b, name: copy, port: 80}}},
        {type: RequestMirror, requestMirror: {backendRef: {name: copy, port: 80}}}]";
    lab.apply(to_web("r", &filters.replace('\n', " ")));
    assert_eq!(lab.faults("r"), "ResolvedRefs=RefNotPermitted");
    let (mut client, mut open) = (fixture.http1().await, Vec::new());
    assert_eq!(client.send("POST", "/large", &[], full(vec![0; 300_000])).await.body.len(), 300_000);
    for (method, body) in [("GET", ""), ("POST", "some data")] {
        assert_eq!(client.send(method, "/x?q", &[], full(body)).await.body, body);
        let mut copy = connections.recv().await.unwrap();
        let (head, mut copied) = (read_head(&mut copy).await, vec![0; body.len()]);
        assert!(head.starts_with(&format!("{method} /x?q HTTP/1.1\r\nHost: in.test\r\n")), "{head}");
        copy.read_exact(&mut copied).await.unwrap();
        assert!(head.contains("\r\nA: rule\r\n") && copied == body.as_bytes(), "{head}");
        open.push(copy);
    }
}
