//! HTTP probes and hooks against servers on the loopback address.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use api::version::MAJOR_MINOR;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::Outcome;
use super::http::probe;
use super::request::Target;
use crate::hooks::{self, Done};

const TIMEOUT: Duration = Duration::from_secs(30);
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";

fn target(port: u16, mut action: Value) -> Target {
    action["port"] = json!(port);
    Target::new(&serde_json::from_value(action).unwrap(), &Default::default(), "127.0.0.1").unwrap()
}

async fn listen() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

/// Sends each response on a connection of its own. `PORT` stands for the port in them, and in the recorded requests.
async fn server(responses: &[&str]) -> (u16, Arc<Mutex<Vec<String>>>) {
    let (listener, port) = listen().await;
    let responses: Vec<_> = responses.iter().map(|it| it.replace("PORT", &port.to_string())).collect();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let recorded = requests.clone();
    client::spawn(async move {
        for response in responses {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = vec![0; 8192];
            let length = stream.read(&mut head).await.unwrap();
            let text = String::from_utf8_lossy(&head[..length]).replace(&port.to_string(), "PORT");
            recorded.lock().push(text.trim_end().replace("\r\n", "|"));
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    (port, requests)
}

fn redirect(status: u16, location: &str) -> String {
    format!("HTTP/1.1 {status} Moved\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n")
}

fn headers(pairs: &[(&str, &str)]) -> Value {
    pairs.iter().map(|(name, value)| json!({"name": name, "value": value})).collect()
}

#[test]
fn paths_are_read_as_urls() {
    for (path, expected) in [
        ("", "/"),
        ("healthz", "/healthz"),
        ("?full=1", "/?full=1"),
        ("/a b/ü?q=a b", "/a%20b/%C3%BC?q=a%20b"),
        ("/a%2Fb/../(c)", "/a%2Fb/../(c)"),
        ("/100%?x", "/100%25%3Fx"),
        ("/{a}", "/%7Ba%7D"),
        ("/#/login", "/"),
        ("http://localhost:8080/ready?x", "/ready?x"),
        ("//health", "/"),
        ("/to/http://x/y", "/to/http://x/y"),
    ] {
        assert_eq!(target(80, json!({"path": path})).path, expected, "{path}");
    }
}

#[tokio::test]
async fn requests_have_upstreams_headers() {
    let default = format!("Host: 127.0.0.1:PORT|User-Agent: kube-probe/{MAJOR_MINOR}");
    for (given, expected) in [
        (&[][..], format!("{default}|Accept: */*|Connection: close")),
        (&[("accept", ""), ("User-Agent", ""), ("Host", "")], "Host: 127.0.0.1:PORT|Connection: close".to_owned()),
        (
            &[("x-b", "2"), ("host", "a"), ("Host", "b"), ("X-B", "1"), ("Accept", "x"), ("user-agent", "me")],
            "Host: a|User-Agent: me|Accept: x|X-B: 2|X-B: 1|Connection: close".to_owned(),
        ),
        (&[("Content-Length", "9"), ("Connection", "close")], format!("{default}|Accept: */*|Connection: close")),
    ] {
        let (port, requests) = server(&[OK]).await;
        assert_eq!(probe(&target(port, json!({"httpHeaders": headers(given)})), TIMEOUT).await, Outcome::Success);
        assert_eq!(*requests.lock(), [format!("GET / HTTP/1.1|{expected}")]);
    }
}

#[tokio::test]
async fn redirects_on_the_same_host_are_followed() {
    for (location, path, host) in [
        ("login", "/app/login", "custom"),
        ("../up?x=1#top", "/up?x=1", "custom"),
        ("?page=2", "/app/start?page=2", "custom"),
        ("/é x", "/%C3%A9%20x", "custom"),
        ("//127.0.0.1:PORT/b", "/b", "custom"),
        ("HTTP://127.0.0.1:PORT", "/", "127.0.0.1:PORT"),
    ] {
        let (port, requests) = server(&[&redirect(302, location), OK]).await;
        let action = json!({"path": "/app/start", "httpHeaders": headers(&[("Host", "custom")])});
        assert_eq!(probe(&target(port, action), TIMEOUT).await, Outcome::Success, "{location}");
        let referer = "Referer: http://127.0.0.1:PORT/app/start";
        let rest = format!("User-Agent: kube-probe/{MAJOR_MINOR}|Accept: */*|{referer}|Connection: close");
        assert_eq!(requests.lock()[1], format!("GET {path} HTTP/1.1|Host: {host}|{rest}"));
    }
    let from = target(80, json!({"host": "fd00::5"}));
    assert_eq!(from.redirect("http://[fd00::5]:8080/ready").unwrap().unwrap().url(), "http://[fd00::5]:8080/ready");
}

#[tokio::test]
async fn responses_decide_the_outcome() {
    let warning = || Outcome::Warning("Probe terminated redirects, Response body: ".to_owned());
    let many_headers = format!("HTTP/1.1 200 OK\r\n{}\r\n", "A: b\r\n".repeat(200));
    for (response, expected) in [
        ("HTTP/1.0 200\n\nok", Outcome::Success),
        ("HTTP/1.1 200 OK\r\nA : b\r\n c\r\n\r\n", Outcome::Success),
        (&many_headers, Outcome::Success),
        ("HTTP/1.1 503 No\r\n\r\n", Outcome::Failure("HTTP probe failed with statuscode: 503".to_owned())),
        ("HTTP/1.1 302 Found\r\n\r\n", warning()),
        (&redirect(300, "/choice"), warning()),
        (&redirect(302, "http://127.0.0.2:PORT/"), warning()),
        (&redirect(302, "//127.0.0.2:PORT/"), warning()),
    ] {
        let (port, _) = server(&[response]).await;
        assert_eq!(probe(&target(port, json!({})), TIMEOUT).await, expected, "{response}");
    }
    let (port, _) = server(&["HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nshort"]).await;
    assert!(matches!(probe(&target(port, json!({})), TIMEOUT).await, Outcome::Error(_)));
}

#[tokio::test]
async fn the_tenth_redirect_fails() {
    let again = redirect(307, "/");
    for (redirects, succeeds) in [(9, true), (10, false)] {
        let (port, _) = server(&[vec![again.as_str(); redirects], vec![OK]].concat()).await;
        assert_eq!(probe(&target(port, json!({})), TIMEOUT).await == Outcome::Success, succeeds);
    }
}

#[tokio::test]
async fn a_silent_server_fails_a_probe() {
    let (_listener, port) = listen().await;
    let outcome = probe(&target(port, json!({})), Duration::from_millis(100)).await;
    assert!(matches!(outcome, Outcome::Failure(message) if message.contains("context deadline exceeded")));
}

fn acceptor(protocols: &[&[u8]]) -> TlsAcceptor {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = rcgen::CertificateParams::default().self_signed(&key).unwrap();
    let builder = rustls::ServerConfig::builder_with_provider(Arc::new(tls_provider::ring()));
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let mut config = builder.with_single_cert(vec![certificate.der().clone()], key).unwrap();
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    TlsAcceptor::from(Arc::new(config))
}

#[tokio::test]
async fn an_https_server_may_close_abruptly_or_speak_only_http2() {
    let (listener, port) = listen().await;
    client::spawn(async move {
        let mut stream = acceptor(&[]).accept(listener.accept().await.unwrap().0).await.unwrap();
        assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
        stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nok").await.unwrap();
        stream.flush().await.unwrap();
        drop(stream);
        let stream = acceptor(&[b"h2"]).accept(listener.accept().await.unwrap().0).await.unwrap();
        let service = hyper::service::service_fn(|_| async { http::Response::builder().body(String::new()) });
        let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        drop(builder.serve_connection(TokioIo::new(stream), service).await);
    });
    for server in ["without close_notify", "HTTP/2"] {
        assert_eq!(probe(&target(port, json!({"scheme": "HTTPS"})), TIMEOUT).await, Outcome::Success, "{server}");
    }
}

#[tokio::test]
async fn a_hook_accepts_any_status_and_falls_back_to_http() {
    let (port, requests) = server(&["HTTP/1.1 400 Bad Request\r\n\r\n", "HTTP/1.1 500 No\r\n\r\n"]).await;
    let action = json!({"scheme": "HTTPS", "httpHeaders": headers(&[("Authorization", "secret")])});
    assert_eq!(hooks::get(target(port, action)).await, Ok(Done::OverPlainHttp(format!("127.0.0.1:{port}"))));
    let rest = format!("User-Agent: kube-lifecycle/{MAJOR_MINOR}|Accept: */*|Accept-Encoding: gzip");
    assert_eq!(requests.lock()[1], format!("GET / HTTP/1.1|Host: 127.0.0.1:PORT|{rest}"));
}

#[tokio::test(start_paused = true)]
async fn a_hook_has_no_timeout_of_its_own() {
    let (_listener, port) = listen().await;
    assert!(tokio::time::timeout(Duration::from_secs(3600), hooks::get(target(port, json!({})))).await.is_err());
}
