//! Protocols, headers, TLS, metrics and the access log.

use super::*;
use crate::table::Protocol;

#[tokio::test]
async fn bodies_stream_both_ways_with_trailers_for_every_pair_of_protocols() {
    let (plain, tls) = (echo_backend(Scheme::Http).await, echo_backend(Scheme::Https).await);
    let backends = [
        ("http", plain, Protocol::Http, "HTTP/1.1"),
        ("https", tls, Protocol::Https, "HTTP/1.1"),
        ("grpc", plain, Protocol::Grpc, "HTTP/2.0"),
        ("grpcs", tls, Protocol::Grpcs, "HTTP/2.0"),
    ];
    let routes = backends.map(|(name, to, protocol, _)| route(name, &[to], Options { protocol, ..Options::default() }));
    let fixture = Fixture::start(routes.into());
    let large: Bytes = (0..1_000_000_u32).map(|number| (number % 251) as u8).collect();
    for mut client in [fixture.http1().await, fixture.http2().await] {
        for (name, _, _, version) in backends {
            let (path, (sender, body)) = (format!("/{name}"), streamed());
            let mut response = client.open("POST", &path, &[("te", "trailers")], body).await;
            assert_eq!(response.headers()["got-version"], version);
            for message in ["a", "b"] {
                sender.send(Frame::data(message.into())).unwrap();
                assert_eq!(response.frame().await.unwrap().unwrap().into_data().unwrap(), message);
            }
            drop(sender);
            let trailers = response.into_body().collect().await.unwrap().trailers().cloned();
            assert_eq!(trailers.unwrap()["grpc-status"], "0", "{name}");

            let first = client.send("PUT", &path, &[], full(large.clone())).await;
            assert!(first.body == large, "{name}: {} bytes", first.body.len());
            let second = client.send("HEAD", &path, &[], full("")).await;
            assert_eq!(second.status, 200);
            assert_eq!(first.header("got-peer"), second.header("got-peer"), "{name} is pooled");
        }
    }
}

#[tokio::test]
async fn a_client_cannot_forge_forwarding_headers() {
    let routes = vec![route("a", &[echo_backend(Scheme::Http).await], Options::default())];
    let fixture = Fixture::with(routes, |config| config.source = Some(Arc::new(|_| Ok(Some([127, 0, 0, 2].into())))));
    let forged =
        ["x-forwarded-for", "x_forwarded_for", "x-forwarded-proto", "x-real-ip", "forwarded", "x-hop", "x_own"];
    let mut headers = forged.map(|name| (name, "forged")).to_vec();
    headers.extend([("connection", "x-hop, x-real-ip"), ("keep-alive", "1"), ("proxy-authorization", "a")]);
    let reply = fixture.http1().await.get("/a?b", &headers).await;
    for (name, expected) in [
        ("target", "/a?b"),
        ("host", HOST),
        ("x-forwarded-for", "127.0.0.1"),
        ("x-real-ip", "127.0.0.1"),
        ("x-forwarded-proto", "http"),
        ("x-forwarded-host", HOST),
        ("x-forwarded-port", &fixture.http.port().to_string()),
        ("x_own", "forged"),
    ] {
        assert_eq!(reply.header(&format!("got-{name}")), expected, "{name}");
    }
    for name in ["x_forwarded_for", "forwarded", "x-hop", "connection", "keep-alive", "proxy-authorization"] {
        assert_eq!(reply.header(&format!("got-{name}")), "", "{name}");
    }
    assert_eq!(reply.header("got-x-request-id").len(), 32);
    assert!(reply.header("got-peer").starts_with("127.0.0.2:"));

    let reply = fixture.http2().await.get("/a", &[("cookie", "a=1"), ("cookie", "b=2")]).await;
    let got = ["got-cookie", "got-x-forwarded-proto", "got-host"].map(|name| reply.header(name));
    assert_eq!(got, ["a=1; b=2", "https", HOST]);
}

#[tokio::test]
async fn without_its_source_address_the_proxy_does_not_connect() {
    let routes = vec![route("a", &[echo_backend(Scheme::Http).await], Options::default())];
    let unknown = |_| Err(std::io::Error::other("the Pod range is unknown"));
    let fixture = Fixture::with(routes, |config| config.source = Some(Arc::new(unknown)));
    assert_eq!(fixture.http1().await.get("/a", &[]).await.status, 502);
}

#[tokio::test]
async fn a_websocket_is_tunnelled_but_no_upgrade_to_http2() {
    let (address, mut connections) = manual_backend().await;
    let fixture = Fixture::start(vec![route("a", &[address], Options::default())]);
    let mut client = fixture.write("GET /a HTTP/1.1|Host: app.test|Connection: Upgrade|Upgrade: websocket||").await;
    let mut backend = connections.recv().await.unwrap();
    assert!(read_head(&mut backend).await.contains("Connection: Upgrade\r\nUpgrade: websocket\r\n"));
    let switching = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello ";
    backend.write_all(switching).await.unwrap();
    let head = read_head(&mut client).await;
    assert!(head.starts_with("HTTP/1.1 101") && head.contains("Upgrade: websocket"), "{head}");
    client.write_all(b"ping").await.unwrap();
    client.shutdown().await.unwrap();
    assert_eq!(read_to_end(&mut backend).await, "ping");
    backend.write_all(b"pong").await.unwrap();
    drop(backend);
    assert_eq!(read_to_end(&mut client).await, "hello pong");
    fixture.wait_for_metric(r#"cox_ingress_requests_total{namespace="default",ingress="a",status="101"} 1"#).await;

    let mut client = fixture.write("GET /a HTTP/1.1|Host: app.test|Connection: Upgrade|Upgrade: h2c||").await;
    let mut backend = connections.recv().await.unwrap();
    assert!(!read_head(&mut backend).await.contains("Upgrade"));
    backend.write_all(switching).await.unwrap();
    assert!(read_head(&mut client).await.starts_with("HTTP/1.1 502"));
}

#[tokio::test]
async fn a_response_that_is_cut_off_does_not_look_complete() {
    let (address, mut connections) = manual_backend().await;
    let fixture = Fixture::start(vec![route("a", &[address], Options::default())]);
    let mut client = fixture.write("GET /a HTTP/1.1|Host: app.test||").await;
    let mut backend = connections.recv().await.unwrap();
    read_head(&mut backend).await;
    let start = b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n";
    backend.write_all(start).await.unwrap();
    assert!(read_head(&mut client).await.starts_with("HTTP/1.1 200"));
    drop(backend);
    assert!(!read_to_end(&mut client).await.contains("0\r\n\r\n"));
}

#[tokio::test]
async fn an_upload_that_is_cut_off_does_not_look_complete() {
    let (address, mut connections) = manual_backend().await;
    let fixture = Fixture::start(vec![route("a", &[address], Options::default())]);
    let (mut client, connection) = h2::client::handshake(fixture.tls(HOST, b"h2").await).await.unwrap();
    client::spawn(connection);
    for reason in [h2::Reason::CANCEL, h2::Reason::NO_ERROR] {
        client = client.ready().await.unwrap();
        let request = Request::put(format!("https://{HOST}/a")).body(()).unwrap();
        let (_response, mut upload) = client.send_request(request, false).unwrap();
        upload.send_data("part".into(), false).unwrap();
        let mut backend = connections.recv().await.unwrap();
        read_head(&mut backend).await;
        upload.send_reset(reason);
        assert!(!read_to_end(&mut backend).await.contains("0\r\n\r\n"), "{reason}");
    }
}

#[tokio::test]
async fn a_new_certificate_drops_no_connection() {
    let backend = echo_backend(Scheme::Http).await;
    let (fallback, old, new) = (certificate(), certificate(), certificate());
    let fixture = Fixture::with(Vec::new(), |config| config.fallback_certificate = fallback.clone());
    let shows = async |name, expected: &CertifiedKey| {
        assert_eq!(fixture.tls(name, b"http/1.1").await.get_ref().1.peer_certificates().unwrap(), expected.cert);
    };
    fixture.publish(vec![route("a", &[backend], Options::default())], Some(old.clone()));
    shows(HOST, &old).await;
    shows("other.test", &fallback).await;
    let mut client = Client::http1(Box::new(fixture.tls(HOST, b"http/1.1").await)).await;
    assert_eq!(client.get("/a", &[]).await.status, 200);
    fixture.publish(vec![route("b", &[backend], Options::default())], Some(new.clone()));
    shows(HOST, &new).await;
    assert_eq!(client.get("/a", &[]).await.status, 404);
    assert_eq!(client.get("/b", &[]).await.status, 200);

    let reply = fixture.raw("GET /b?c HTTP/1.1|Host: app.test:80|Connection: close||").await;
    assert!(reply.starts_with("HTTP/1.1 308") && reply.contains("Location: https://app.test/b?c\r\n"), "{reply}");
}

#[tokio::test]
async fn requests_are_counted_and_logged() {
    let directory = tempfile::tempdir().unwrap();
    let (log, backend) = (directory.path().join("access.log"), echo_backend(Scheme::Http).await);
    let routes = vec![route("a", &[backend], Options::default()), route("empty", &[], Options::default())];
    let fixture = Fixture::with(routes, |config| config.access_log = Some(log.clone()));
    let mut client = fixture.http1().await;
    client.send("POST", "/a?b", &[("user-agent", "a \"quoted\" agent")], full("12345")).await;
    for path in ["/a", "/empty", "/unknown"] {
        client.get(path, &[]).await;
    }
    for line in [
        r#"requests_total{namespace="default",ingress="a",status="200"} 2"#,
        r#"requests_total{namespace="default",ingress="empty",status="503"} 1"#,
        r#"requests_total{namespace="",ingress="",status="404"} 1"#,
        r#"request_duration_seconds_count{namespace="default",ingress="a"} 2"#,
        r#"response_bytes_total{namespace="default",ingress="a"} 5"#,
        "connections 1",
    ] {
        fixture.wait_for_metric(&format!("cox_ingress_{line}")).await;
    }
    wait_for("the log", || std::fs::read_to_string(&log).unwrap().matches('\n').count() == 4).await;
    let text = std::fs::read_to_string(&log).unwrap();
    let entry: serde_json::Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    let expected = serde_json::json!({
        "client": "127.0.0.1", "method": "POST", "host": HOST, "path": "/a?b", "status": 200, "bytes": 5,
        "ingress": "default/a", "endpoint": backend, "user_agent": "a \"quoted\" agent",
    });
    expected.as_object().unwrap().iter().for_each(|(name, value)| assert_eq!(&entry[name], value, "{name}"));
}

#[tokio::test]
async fn a_request_that_crosses_the_stop_is_served_and_ends_its_connection() {
    let fixture = Fixture::start(Vec::new());
    let mut unused = fixture.write("").await;
    let mut kept = fixture.write("HEAD / HTTP/1.1|Host: app.test||").await;
    read_head(&mut kept).await;
    fixture.stop.cancel();
    // As if the requests were still on the network.
    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    for stream in [&mut kept, &mut unused] {
        stream.write_all(b"HEAD / HTTP/1.1\r\nHost: app.test\r\n\r\n").await.unwrap();
        let response = read_to_end(stream).await;
        assert!(response.starts_with("HTTP/1.1 404") && response.contains("Connection: close"), "{response}");
    }
}

#[tokio::test]
async fn a_stop_closes_a_websocket_and_waits_for_an_http2_request() {
    let (address, mut connections) = manual_backend().await;
    let mut fixture = Fixture::start(vec![route("a", &[address], Options::default())]);
    let mut websocket = fixture.write("GET /a HTTP/1.1|Host: app.test|Connection: Upgrade|Upgrade: websocket||").await;
    let mut tunnel = connections.recv().await.unwrap();
    read_head(&mut tunnel).await;
    tunnel.write_all(b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n").await.unwrap();
    assert!(read_head(&mut websocket).await.starts_with("HTTP/1.1 101"));
    let mut client = fixture.http2().await;
    let respond_late = async {
        let mut backend = connections.recv().await.unwrap();
        read_head(&mut backend).await;
        fixture.stop.cancel();
        assert_eq!(read_to_end(&mut websocket).await, "");
        backend.write_all(OK).await.unwrap();
    };
    let (reply, ()) = tokio::join!(client.get("/a", &[]), respond_late);
    assert_eq!(reply.body, "ok");
    for serving in fixture.serving.drain(..) {
        serving.await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn stopping_closes_the_port_and_finishes_requests() {
    let (address, mut connections) = manual_backend().await;
    let mut fixture = Fixture::start(vec![route("a", &[address], Options::default())]);
    let mut idle = fixture.write("HEAD /unknown HTTP/1.1|Host: app.test||").await;
    assert!(read_head(&mut idle).await.starts_with("HTTP/1.1 404"));
    let mut busy = fixture.write("GET /a HTTP/1.1|Host: app.test||").await;
    let mut backend = connections.recv().await.unwrap();
    read_head(&mut backend).await;
    fixture.stop.cancel();
    assert_eq!(read_to_end(&mut idle).await, "");
    backend.write_all(OK).await.unwrap();
    assert!(read_to_end(&mut busy).await.ends_with("\r\n\r\nok"));
    for serving in fixture.serving.drain(..) {
        serving.await.unwrap().unwrap();
    }
    assert_eq!(read_to_end(&mut backend).await, "", "the pool is closed");
    assert!(fixture.proxy.0.workers.lock().upgrade().is_none());
}
