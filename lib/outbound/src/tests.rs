//! The policy, against servers on loopback.
#![allow(clippy::unwrap_used)]

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::PrivatePkcs8KeyDer;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use trust::Verifier;

use super::*;

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

async fn respond(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await?.into());
    }
    let (status, rest) = match head.split(' ').nth(1).unwrap() {
        "/moved" => (302, "location: /five||"),
        "/loop" => (302, "location: /loop||"),
        "/five" => (200, "transfer-encoding: chunked||2|ab|3|cde|0||"),
        "/stalled" => (200, "content-length: 5||ab"),
        absolute if absolute.starts_with("http://") => (203, "|"),
        _ => (404, "|"),
    };
    stream.write_all(format!("HTTP/1.1 {status} x|connection: close|{rest}").replace('|', "\r\n").as_bytes()).await?;
    stream.read_u8().await.map(drop)
}

/// Starts a server, and returns its URL under the name that [`builder`] resolves.
async fn serve(tls: Option<TlsAcceptor>) -> Url {
    let listener = TcpListener::bind((LOOPBACK, 0)).await.unwrap();
    let (scheme, port) = (if tls.is_some() { "https" } else { "http" }, listener.local_addr().unwrap().port());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            match tls.clone() {
                Some(tls) => tokio::spawn(async move { respond(tls.accept(stream).await?).await }),
                None => tokio::spawn(respond(stream)),
            };
        }
    });
    format!("{scheme}://server.test:{port}/").parse().unwrap()
}

fn builder() -> Builder {
    Builder::new(Timeout::Total(Duration::from_secs(60))).direct().resolve("server.test", LOOPBACK)
}

async fn get(builder: Builder, server: &Url, path: &str) -> Result<Response, Error> {
    builder.build().unwrap().get(server.join(path).unwrap()).send().await
}

#[tokio::test]
async fn redirects_are_followed_only_on_request_and_never_past_an_address_check() {
    let server = serve(None).await;
    assert_eq!(get(builder(), &server, "moved").await.unwrap().status(), 302);
    assert_eq!(get(builder().follow_redirects(), &server, "moved").await.unwrap().status(), 200);
    assert!(get(builder().follow_redirects(), &server, "loop").await.unwrap_err().is_redirect());
    let restricted = builder().restrict(&server, &|_| Ok(None)).await.unwrap();
    assert_eq!(get(restricted.follow_redirects(), &server, "moved").await.unwrap().status(), 302);
}

#[tokio::test]
async fn a_restricted_client_connects_from_the_address_that_the_check_chooses() {
    let source = IpAddr::from([127, 0, 0, 9]);
    for host in ["127.0.0.1", "server.test"] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url: Url = format!("http://{host}:{}/", listener.local_addr().unwrap().port()).parse().unwrap();
        let direct = Builder::new(Timeout::ByCaller).direct().resolve("server.test", [127, 0, 0, 1].into());
        let restricted = direct.restrict(&url, &|_| Ok(Some(source))).await.unwrap();
        tokio::select! {
            accepted = listener.accept() => assert_eq!(accepted.unwrap().1.ip(), source),
            response = get(restricted, &url, "") => unreachable!("{response:?}"),
        }
    }
}

#[tokio::test]
async fn a_denied_address_is_refused_in_any_spelling() {
    let check = |address: IpAddr| if address.is_loopback() { Err("denied".to_owned()) } else { Ok(None) };
    for host in ["server.test", "localhost", "127.0.0.1", "2130706433", "[::1]"] {
        let result = builder().restrict(&format!("http://{host}/").parse().unwrap(), &check).await;
        assert!(matches!(result, Err(AddressError::Denied(_))), "{host}");
    }
}

#[tokio::test]
async fn the_chosen_proxy_gets_the_request_unless_the_client_is_direct() {
    let server = serve(None).await;
    let proxied = || {
        let mut builder = builder();
        builder.proxy = |url| Some(format!("http://127.0.0.1:{}", url.port()?));
        builder
    };
    assert_eq!(get(proxied(), &server, "five").await.unwrap().status(), 203);
    assert_eq!(get(proxied().direct(), &server, "five").await.unwrap().status(), 200);
}

#[tokio::test]
async fn a_socks_proxy_fails_the_request_and_is_not_bypassed() {
    let (server, mut builder) = (serve(None).await, builder());
    builder.proxy = |url| Some(format!("socks5://127.0.0.1:{}", url.port()?));
    let cause = root_cause(get(builder, &server, "five").await.unwrap_err());
    assert!(cause.contains("socks5"), "{cause}");
}

#[tokio::test]
async fn a_body_is_limited_in_size_and_time() {
    let server = serve(None).await;
    let body = async |builder: Builder, path: &str, limit| read(&mut get(builder, &server, path).await?, limit).await;
    assert_eq!(body(builder(), "five", 5).await.unwrap(), b"abcde");
    for path in ["five", "stalled"] {
        assert!(matches!(body(builder(), path, 4).await, Err(ReadError::TooLarge { .. })), "{path}");
    }
    for timeout in [Timeout::Total, Timeout::Read] {
        let builder = Builder::new(timeout(Duration::from_millis(50))).direct().resolve("server.test", LOOPBACK);
        assert!(matches!(body(builder, "stalled", 5).await, Err(ReadError::Interrupted(it)) if it.is_timeout()));
    }
}

#[tokio::test]
async fn an_untrusted_certificate_is_recognized_and_reported_without_the_url() {
    let made = rcgen::generate_simple_self_signed(["server.test".to_owned()]).unwrap();
    let (chain, key) = (vec![made.cert.der().clone()], PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()));
    let config = rustls::ServerConfig::builder_with_provider(tls_provider::ring().into());
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config.with_no_client_auth().with_single_cert(chain.clone(), key.into());
    let server = serve(Some(Arc::new(config.unwrap()).into())).await;
    let error = get(builder(), &server, "five?secret").await.unwrap_err();
    assert!(rejection(&error).unwrap().is_unknown_authority);
    let cause = root_cause(error);
    assert!(cause.contains(trust::UNKNOWN_AUTHORITY) && !cause.contains("secret"), "{cause}");
    assert_eq!(get(builder().verifier(Verifier::only(chain)), &server, "five").await.unwrap().status(), 200);
}
