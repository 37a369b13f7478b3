//! Logins, client certificates and the other annotations, from an Ingress through the plan to the proxy's responses.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::{ClientConfig, HandshakeKind};
use serde_json::Value;

use super::*;
use crate::plan::secrets::Usage;
use crate::plan::testing::{Cluster, With as _, data, ingress};
use crate::plan::{BackendKind, Reason};

/// An authentication server that responds with the status in the cookie `status`, or 401. It reports what it was asked
/// in `x-asked`.
async fn auth_server() -> SocketAddr {
    let respond = |request: Request<Incoming>| async move {
        let get = |name: &str| request.headers().get(name).map_or("-", |value| value.to_str().unwrap());
        let asked = ["host", "x-original-method", "x-original-url", "x-extra", "content-length"].map(get).join(" ");
        let response = Response::builder()
            .status(crate::table::cookie(request.headers(), "status").unwrap_or("401"))
            .header("x-asked", format!("{} {} {asked}", request.method(), request.uri()))
            .header("x-user", "ann")
            .header("x-unlisted", "1")
            .header("www-authenticate", "Bearer")
            .header("set-cookie", "a=1")
            .header("set-cookie", "b=2");
        response.body(full("private"))
    };
    listen(move |stream| async move {
        let _ =
            auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service_fn(respond)).await;
    })
    .await
}

/// A proxy for these Ingresses, with the Services `a/web`, `a/secure` (TLS) and `sso/login`.
async fn site(ingresses: impl IntoIterator<Item = Value>) -> (Cluster, Fixture) {
    let mut cluster =
        Cluster::with(ingresses.into_iter().chain([ingress("sso/portal", &["portal.test Prefix / login"])]));
    cluster.allow(&[BackendKind::Loopback]);
    cluster.endpoints("web", &[echo_backend(Scheme::Http).await]);
    cluster.endpoints("secure", &[echo_backend(Scheme::Https).await]);
    cluster.endpoints("sso/login", &[auth_server().await]);
    let fixture = Fixture::with(Vec::new(), |config| config.table = cluster.table.clone());
    (cluster, fixture)
}

fn app(annotations: &[(&str, &str)]) -> Value {
    ingress("app", &["app.test Prefix / web"]).annotated(annotations)
}

const LOGIN: (&str, &str) = ("auth-url", "http://login.sso.svc.cluster.local/check");
const IDENTITY: (&str, &str) = ("auth-response-headers", "X-User, X-Groups, X-Asked");
const ACCEPTED: (&str, &str) = ("cookie", "status=202");

async fn get(fixture: &Fixture, path: &str, headers: &[(&str, &str)]) -> Reply {
    fixture.http1().await.get(path, headers).await
}

#[tokio::test]
async fn only_the_authentication_server_admits_a_request_and_names_its_user() {
    let snippet = ("auth-snippet", "proxy_set_header X-Extra \"${request_method}!\";");
    let (mut cluster, fixture) = site([app(&[LOGIN, IDENTITY, snippet])]).await;
    let forged = [
        ACCEPTED,
        ("x-user", "root"),
        ("x_user", "root"),
        ("x-groups", "admins"),
        ("x-original-url", "http://app.test/public"),
        ("x-original-method", "GET"),
        ("connection", "x-user"),
    ];
    let reply = fixture.http1().await.send("POST", "/public/../admin?a=b", &forged, full("body")).await;
    assert_eq!(reply.body, "body");
    let got = ["got-x-user", "got-x_user", "got-x-groups", "got-x-unlisted", "set-cookie"].map(|it| reply.header(it));
    assert_eq!(got, ["ann", "", "", "", "a=1 + b=2"]);
    let asked = "GET /check login.sso.svc.cluster.local POST http://app.test/admin?a=b POST! -";
    assert_eq!(reply.header("got-x-asked"), asked);
    for (status, expected) in [("401", 401), ("403", 403), ("302", 500), ("404", 500), ("503", 500)] {
        let reply = get(&fixture, "/", &[("cookie", &format!("status={status}"))]).await;
        assert_eq!((reply.status.as_u16(), reply.header("set-cookie").as_str()), (expected, ""), "{status}");
        assert_eq!(reply.header("www-authenticate") == "Bearer", expected == 401);
    }
    cluster.endpoints("sso/login", &[listen(|_| async {}).await]);
    assert_eq!(get(&fixture, "/", &[ACCEPTED]).await.status, 500);
    cluster.endpoints("sso/login", &[]);
    assert_eq!(get(&fixture, "/", &[ACCEPTED]).await.status, 503);
}

#[tokio::test]
async fn a_client_without_a_session_is_sent_to_sign_in_unless_its_address_suffices() {
    let (mut cluster, fixture) = site([]).await;
    for (signin, expected) in [
        ("https://$host/start?rd=$escaped_request_uri", "https://app.test/start?rd=%2Fa%3Fb%3Dc%26d"),
        ("https://sso.test?rm=$request_method", "https://sso.test?rm=GET&rd=http://app.test%2Fa%3Fb%3Dc%26d"),
    ] {
        cluster.apply(app(&[LOGIN, ("auth-signin", signin)]));
        let reply = get(&fixture, "/a?b=c&d", &[]).await;
        assert_eq!((reply.status.as_u16(), reply.header("location").as_str()), (302, expected));
    }
    for (satisfy, range, cookie, expected) in [
        ("any", "127.0.0.1", "", 200),
        ("any", "192.0.2.1", "", 401),
        ("any", "192.0.2.1", ACCEPTED.1, 200),
        ("all", "127.0.0.1", "", 401),
        ("all", "192.0.2.1", ACCEPTED.1, 403),
    ] {
        cluster.apply(app(&[LOGIN, IDENTITY, ("satisfy", satisfy), ("allowlist-source-range", range)]));
        let reply = get(&fixture, "/", &[("cookie", cookie), ("x-groups", "admins")]).await;
        assert_eq!((reply.status.as_u16(), reply.header("got-x-groups").as_str()), (expected, ""), "{satisfy} {range}");
    }
}

#[tokio::test]
async fn an_authentication_url_on_the_host_of_an_ingress_goes_straight_to_its_service() {
    let own = ("auth-url", "https://$host/oauth2/auth");
    let (mut cluster, fixture) = site([app(&[own, IDENTITY]), ingress("z/rest", &[]).default_backend("web")]).await;
    cluster.endpoints("z/web", &[echo_backend(Scheme::Http).await]);
    assert_eq!(get(&fixture, "/", &[ACCEPTED]).await.status, 503, "the URL is behind the login itself");
    cluster.expect_problem("app", Reason::RequestsRefused, "serve /oauth2/auth of this host with a separate");
    cluster.apply(ingress("app", &["app.test Prefix /admin web"]).annotated(&[own]));
    cluster.apply(ingress("any", &["- Prefix / web"]));
    assert_eq!(get(&fixture, "/admin", &[]).await.status, 503, "a rule without a host must not admit it");
    cluster.apply(app(&[own, IDENTITY]));
    cluster.endpoints("login", &[auth_server().await]);
    cluster.apply(ingress("oauth2", &["app.test Prefix /oauth2 login"]));
    assert!(get(&fixture, "/", &[ACCEPTED]).await.header("got-x-asked").starts_with("GET /oauth2/auth app.test "));
    assert_eq!(get(&fixture, "/", &[]).await.status, 401);

    cluster.apply(app(&[("auth-url", "https://sso.test/auth")]));
    assert_eq!(get(&fixture, "/", &[]).await.status, 503, "the default backend must not admit it");
    cluster.expect_problem("app", Reason::RequestsRefused, "--ingress-allow-backends external-name");
    cluster.apply(ingress("wide", &["*.test Prefix / web"]).annotated(&[("coxswain/share-with-namespaces", "*")]));
    assert_eq!(get(&fixture, "/", &[]).await.status, 503, "the name may be that of a server outside");
    let update = cluster.apply(ingress("z/claim", &["sso.test Prefix / web"]));
    assert!(update.ingresses.iter().any(|key| key.name == "app"));
    assert_eq!(get(&fixture, "/", &[]).await.status, 503, "any namespace can claim a name");
    cluster.expect_problem("app", Reason::RequestsRefused, "http://SERVICE.z.svc:PORT");
    cluster.delete("z/claim");
    cluster.apply(ingress("login", &["sso.test Prefix / login"]));
    assert_eq!(cluster.problems("app", Reason::RequestsRefused), [""; 0]);
    assert_eq!([get(&fixture, "/", &[ACCEPTED]).await.status, get(&fixture, "/", &[]).await.status], [200, 401]);
}

#[tokio::test]
async fn an_authentication_url_neither_passes_nor_trusts_another_namespace() {
    let guest = ingress("app", &["app.test Prefix /guest web"]).annotated(&[("auth-url", "http://$host/admin")]);
    let owner = || ingress("sso/admin", &["app.test Prefix /admin login"]);
    let (mut cluster, fixture) = site([owner(), guest.clone()]).await;
    assert_eq!(get(&fixture, "/guest", &[ACCEPTED]).await.status, 200);
    cluster.apply(owner().annotated(&[("allowlist-source-range", "192.0.2.1")]));
    assert_eq!(get(&fixture, "/guest", &[ACCEPTED]).await.status, 503);
    cluster.expect_problem("app", Reason::RequestsRefused, "another namespace serves the authentication URL");

    cluster.delete("sso/admin");
    cluster.apply(owner());
    assert_eq!(get(&fixture, "/guest", &[ACCEPTED]).await.status, 503, "it has only added a free path");
    cluster.expect_problem("app", Reason::RequestsRefused, "coxswain/share-with-namespaces");
    cluster.apply(guest.annotated(&[("coxswain/share-with-namespaces", "sso")]));
    assert_eq!(get(&fixture, "/guest", &[ACCEPTED]).await.status, 200);
}

#[tokio::test]
async fn the_server_gets_the_headers_of_a_config_map_and_the_host_that_routing_used() {
    let (mut cluster, fixture) = site([app(&[LOGIN, IDENTITY, ("auth-proxy-set-headers", "a/headers")])]).await;
    assert_eq!(get(&fixture, "/", &[ACCEPTED]).await.status, 503, "the ConfigMap is missing");
    cluster.secret("headers", Usage::AuthHeaders, &data(&[("X-Extra", "a:$request_method\n")]));
    let reply = fixture.raw("GET / HTTP/1.1|Host: APP.test.:80|Cookie: status=200|Connection: close||").await;
    assert!(reply.contains(" GET http://app.test:80/ a:GET -\r"), "{reply}");
    cluster.secret("headers", Usage::AuthHeaders, &data(&[("X-Extra", "a\nb: c")]));
    assert_eq!(get(&fixture, "/", &[ACCEPTED]).await.status, 503);
}

#[tokio::test]
async fn a_cached_decision_is_only_for_the_same_key_route_and_credentials() {
    let cached = |key| {
        let rules = ["app.test Prefix / web", "app.test Prefix /admin web"];
        ingress("app", &rules).annotated(&[LOGIN, IDENTITY, ("auth-cache-key", key)])
    };
    let (mut cluster, fixture) = site([cached("$remote_user$http_x_token")]).await;
    let server = listen(|mut stream| async move {
        read_head(&mut stream).await;
        let response = b"HTTP/1.1 200 OK\r\nX-User: ann\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
        stream.write_all(response).await.unwrap();
    });
    cluster.endpoints("sso/login", &[server.await]);
    let ann = [("x-token", "é"), ("cookie", "session=1")];
    assert_eq!(get(&fixture, "/", &ann).await.status, 200);
    cluster.endpoints("sso/login", &[]);
    assert_eq!(get(&fixture, "/other", &ann).await.header("got-x-user"), "ann");
    for (path, headers) in [("/admin", &ann[..]), ("/", &ann[..1]), ("/", &ann[1..])] {
        assert_eq!(get(&fixture, path, headers).await.status, 503, "{path} {headers:?}");
    }
    cluster.apply(cached("$http_x_token"));
    assert_eq!(get(&fixture, "/", &ann).await.status, 503, "an edit empties the cache");
}

#[tokio::test]
async fn an_error_service_replaces_listed_errors_and_a_backend_without_endpoints() {
    let pages = [("default-backend", "pages"), ("custom-http-errors", "401, 404")];
    let (mut cluster, fixture) = site([app(&pages).annotated(&[LOGIN, IDENTITY])]).await;
    cluster.expect_problem("app", Reason::InvalidBackend, "Service pages: the Service does not exist");
    assert_eq!(get(&fixture, "/", &[]).await.status, 401);
    cluster.endpoints("pages", &[echo_backend(Scheme::Http).await]);
    let described = |reply: &Reply| {
        let names = ["target", "x-code", "x-original-uri", "x-ingress-name", "x-service-name", "x-user"];
        names.map(|name| reply.header(&format!("got-{name}"))).join(" ")
    };
    let reply = fixture.http1().await.send("POST", "/a?b", &[("x-user", "root"), ("x-code", "1")], full("body")).await;
    assert_eq!([described(&reply), reply.header("www-authenticate")], ["/ 401 /a?b app web ", "Bearer"]);
    assert_eq!(get(&fixture, "/", &[("cookie", "status=403")]).await.status, 403);
    cluster.endpoints("web", &[]);
    assert_eq!(described(&get(&fixture, "/a", &[ACCEPTED]).await), "/a 503 /a app web ann");

    cluster.endpoints("web", &[auth_server().await]);
    for (is_disabled, code) in [("false", "404"), ("true", "")] {
        cluster.apply(app(&pages).annotated(&[("disable-proxy-intercept-errors", is_disabled)]));
        assert_eq!(get(&fixture, "/", &[("cookie", "status=404")]).await.header("got-x-code"), code);
    }
}

type Ca = CertifiedIssuer<'static, KeyPair>;

fn parameters(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::new([HOST.to_owned()]).unwrap();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

fn ca(name: &str) -> Ca {
    let mut parameters = parameters(name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(parameters, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap()
}

fn issue(parameters: &CertificateParams, ca: &Ca) -> Arc<CertifiedKey> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let chain = vec![parameters.signed_by(&key, ca).unwrap().der().clone()];
    server::tls::certified_key(chain, key.serialize_der().try_into().unwrap()).unwrap()
}

/// A client that resumes its sessions.
fn identity(key: Option<Arc<CertifiedKey>>, version: &'static rustls::SupportedProtocolVersion) -> TlsConnector {
    let builder = ClientConfig::builder_with_provider(tls_provider::ring().into());
    let builder = builder.with_protocol_versions(&[version]).unwrap().dangerous();
    let builder = builder.with_custom_certificate_verifier(client::tls::any_server());
    let mut config = match key {
        Some(key) => builder.with_client_cert_resolver(server::tls::Certificate::new(key)),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config).into()
}

/// An HTTP/2 connection with this server name, whose requests are for `app.test`, and whether it was resumed.
async fn connect(fixture: &Fixture, identity: &TlsConnector, name: &'static str) -> (Client, bool) {
    let stream = TcpStream::connect(fixture.https).await.unwrap();
    let stream = identity.connect(ServerName::try_from(name).unwrap(), stream).await.unwrap();
    let is_resumed = stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
    let io = TokioIo::new(Box::new(stream) as Box<dyn Io>);
    let (sender, connection) = http2::handshake(TokioExecutor::new(), io).await.unwrap();
    client::spawn(connection);
    (Client::Http2(sender), is_resumed)
}

const CLIENTS: (&str, &str) = ("auth-tls-secret", "a/ca");

#[tokio::test]
async fn a_client_certificate_counts_only_for_its_own_host_and_the_current_ca() {
    for version in rustls::ALL_VERSIONS {
        let (ours, theirs) = (ca("ours"), ca("theirs"));
        let other = ingress("z/other", &["other.test Prefix / web"]).annotated(&[("auth-tls-secret", "ca")]);
        let sibling = ingress("sibling", &["app.test Prefix /sibling web"]);
        let (mut cluster, fixture) = site([app(&[CLIENTS]), sibling, other]).await;
        assert_eq!(get(&fixture, "/sibling", &[]).await.status, 503, "the Secret is missing");
        cluster.secret("ca", Usage::ClientCa, &data(&[("ca.crt", &ours.pem())]));
        cluster.secret("z/ca", Usage::ClientCa, &data(&[("ca.crt", &theirs.pem())]));
        let ann = identity(Some(issue(&parameters("ann,O=admins"), &ours)), version);
        let (eve, nobody) = (identity(Some(issue(&parameters("eve"), &theirs)), version), identity(None, version));
        for (identity, name, expected) in
            [(&eve, HOST, 400), (&nobody, HOST, 400), (&eve, "other.test", 421), (&nobody, "open.test", 421)]
        {
            for path in ["/", "/sibling"] {
                assert_eq!(connect(&fixture, identity, name).await.0.get(path, &[]).await.status, expected, "{name}");
            }
        }
        assert_eq!(get(&fixture, "/", &[]).await.status, 400, "plain HTTP");
        let (mut open, _) = connect(&fixture, &ann, HOST).await;
        let reply = open.get("/", &[("ssl-client-subject-dn", "CN=root"), ("ssl_client_cert", "x")]).await;
        let got = ["verify", "subject-dn", "issuer-dn"].map(|name| reply.header(&format!("got-ssl-client-{name}")));
        assert_eq!(got, ["SUCCESS", r"CN=ann\,O=admins", "CN=ours"]);
        assert_eq!(reply.header("got-ssl_client_cert"), "");
        let (mut resumed, is_resumed) = connect(&fixture, &ann, HOST).await;
        assert!(is_resumed && resumed.get("/", &[]).await.status == 200);

        cluster.secret("ca", Usage::ClientCa, &data(&[("ca.crt", &theirs.pem())]));
        for client in [&mut open, &mut resumed, &mut connect(&fixture, &ann, HOST).await.0] {
            assert_eq!(client.get("/", &[]).await.status, 400);
        }
    }
}

#[tokio::test]
async fn client_certificates_follow_their_mode_dates_and_revocation_list() {
    let (ours, (mut cluster, fixture)) = (ca("ours"), site([]).await);
    let (mut expired, mut revoked) = (parameters("expired"), parameters("revoked"));
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    revoked.serial_number = Some(200.into());
    let list = rcgen::CertificateRevocationListParams {
        this_update: rcgen::date_time_ymd(2001, 1, 1),
        next_update: rcgen::date_time_ymd(2201, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![rcgen::RevokedCertParams {
            serial_number: 200.into(),
            revocation_time: rcgen::date_time_ymd(2001, 1, 1),
            reason_code: None,
            invalidity_date: None,
        }],
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    let list = list.signed_by(&ours).unwrap().pem().unwrap();
    cluster.secret("ca", Usage::ClientCa, &data(&[("ca.crt", &ours.pem()), ("ca.crl", &list)]));
    // As `openssl req -x509 -CA` marks it.
    let mut ann = parameters("ann");
    ann.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issued = [ann, expired, revoked].map(|parameters| Some(issue(&parameters, &ours)));
    let keys = issued.into_iter().chain([Some(issue(&parameters("ann"), &ca("theirs"))), None]);
    let identities: Vec<_> = keys.map(|key| identity(key, &rustls::version::TLS13)).collect();
    for (annotation, expected) in [
        (("auth-tls-verify-client", "on"), [200, 400, 400, 400, 400]),
        (("auth-tls-verify-client", "optional"), [200, 400, 400, 400, 200]),
        (("auth-tls-verify-client", "optional_no_ca"), [200, 400, 400, 200, 200]),
        (("auth-tls-verify-client", "off"), [200; 5]),
        (("auth-tls-match-cn", "CN=(bob|eve)"), [403, 400, 400, 400, 400]),
        (("auth-tls-match-cn", "CN=("), [503; 5]),
        (("auth-tls-error-page", "https://help.test"), [200, 302, 302, 302, 302]),
    ] {
        cluster.apply(app(&[CLIENTS, annotation]));
        for (index, (identity, expected)) in identities.iter().zip(expected).enumerate() {
            let reply = connect(&fixture, identity, HOST).await.0.get("/", &[("ssl-client-cert", "forged")]).await;
            assert_eq!(reply.header("got-ssl-client-cert"), "", "{annotation:?}");
            assert_eq!(reply.status, expected, "{annotation:?} {index}");
        }
    }
}

#[tokio::test]
async fn a_verified_backend_shares_no_connection_with_an_unverified_route() {
    let (ours, (mut cluster, fixture)) = (ca("ours"), site([]).await);
    let secure = |name: &str, annotations: &[(&str, &str)]| {
        let rule = format!("app.test Prefix /{name} secure");
        ingress(name, &[&rule]).annotated(&[("backend-protocol", "HTTPS")]).annotated(annotations)
    };
    let verified = |name| [("proxy-ssl-secret", "a/ca"), ("proxy-ssl-verify", "on"), ("proxy-ssl-name", name)];
    cluster.apply(secure("any", &[("proxy-ssl-verify", "false")]));
    cluster.apply(secure("right", &verified(HOST)));
    cluster.apply(secure("wrong", &verified("other.test")));
    assert_eq!(get(&fixture, "/right", &[]).await.status, 503, "the Secret is missing");
    cluster.secret("ca", Usage::BackendTls, &data(&[("ca.crt", &ours.pem())]));
    let mut client = fixture.http1().await;
    for (path, status) in [("/any", 200), ("/right", 502)] {
        assert_eq!(client.get(path, &[]).await.status, status, "{path} with a self-signed backend");
    }

    let mut roots = rustls::RootCertStore::empty();
    roots.add(ours.der().clone()).unwrap();
    let provider = tls_provider::ring().into();
    let clients = rustls::server::WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build().unwrap();
    let own = server::tls::Certificate::new(issue(&parameters("backend"), &ours));
    let tls = server::tls::Settings { clients, ..Default::default() }.server_config(own).unwrap();
    let tls = TlsAcceptor::from(Arc::new(tls));
    let backend = listen(move |stream| {
        let accepted = tls.accept(stream);
        async move {
            let Ok(stream) = accepted.await else { return };
            let service = service_fn(|_| async { Ok::<_, Infallible>(Response::new(full(""))) });
            let _ = auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await;
        }
    });
    cluster.endpoints("secure", &[backend.await]);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let pem = parameters("proxy").signed_by(&key, &ours).unwrap().pem();
    let secret = data(&[("ca.crt", &ours.pem()), ("tls.crt", &pem), ("tls.key", &key.serialize_pem())]);
    cluster.secret("ca", Usage::BackendTls, &secret);
    for (path, status) in [("/right", 200), ("/wrong", 502), ("/any", 502)] {
        assert_eq!(client.get(path, &[]).await.status, status, "{path}");
    }
}

#[tokio::test]
async fn a_backends_chain_is_verified_to_the_given_depth() {
    let (root, (mut cluster, fixture)) = (ca("root"), site([]).await);
    let below = |name: &str, issuer: &Ca| {
        let mut parameters = parameters(name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::signed_by(parameters, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), issuer)
            .unwrap()
    };
    let upper = below("upper", &root);
    let lower = below("lower", &upper);
    let mut key = Arc::unwrap_or_clone(issue(&parameters("backend"), &lower));
    key.cert.extend([lower.der().clone(), upper.der().clone()]);
    cluster.endpoints("web", &[echo_backend_with(Scheme::Https, Arc::new(key)).await]);
    cluster.secret("ca", Usage::BackendTls, &data(&[("ca.crt", &root.pem())]));
    let verified = [
        ("backend-protocol", "HTTPS"),
        ("proxy-ssl-secret", "ca"),
        ("proxy-ssl-verify", "on"),
        ("proxy-ssl-name", HOST),
    ];
    for (depth, status) in [("2", 200), ("1", 502)] {
        cluster.apply(app(&verified).annotated(&[("proxy-ssl-verify-depth", depth)]));
        assert_eq!(get(&fixture, "/", &[]).await.status, status, "{depth}");
    }
}

#[tokio::test]
async fn passthrough_shows_the_backends_certificate_unless_the_host_is_restricted() {
    let relayed = ingress("app", &["app.test Prefix / secure"]).annotated(&[("ssl-passthrough", "true")]);
    let (mut cluster, fixture) = site([relayed]).await;
    let reply = fixture.http2().await.get("/", &[]).await;
    assert_eq!([reply.header("got-version"), reply.header("got-x-real-ip")], ["HTTP/2.0", ""]);
    cluster.apply(ingress("admin", &["app.test Prefix /admin secure"]).annotated(&[LOGIN]));
    assert_eq!(fixture.http2().await.get("/admin", &[]).await.status, 401);
    cluster.expect_problem("app", Reason::InvalidAnnotation, "ssl-passthrough is ignored");
}

#[tokio::test]
async fn preflight_requests_need_no_login_and_errors_are_readable_across_origins() {
    let cors = [LOGIN, ("enable-cors", "true"), ("cors-allow-origin", "https://a.test, https://*.b.test")];
    let (_cluster, fixture) = site([app(&cors)]).await;
    for (method, origin, status, allowed) in [
        ("OPTIONS", "https://x.b.test", 204, "https://x.b.test"),
        ("OPTIONS", "https://c.test", 401, ""),
        ("GET", "https://a.test", 401, "https://a.test"),
    ] {
        let reply = fixture.http1().await.send(method, "/", &[("origin", origin)], full("")).await;
        assert_eq!((reply.status.as_u16(), reply.header("access-control-allow-origin").as_str()), (status, allowed));
        assert_eq!(reply.header("access-control-allow-credentials") == "true", !allowed.is_empty());
    }
}

#[tokio::test]
async fn redirects_are_those_of_ingress_nginx() {
    let (mut cluster, fixture) = site([]).await;
    for (rule, annotation, path, expected) in [
        (
            "app.test Any /old/(.*)",
            ("rewrite-target", "https://b.test/$1"),
            "/old/a%20b?c",
            "302 https://b.test/a%20b?c",
        ),
        ("app.test Any /old/(.*)", ("rewrite-target", "https://b.test/$1"), "/old/a%2Fb", "302 https://b.test/a%2Fb"),
        (
            "app.test Any /old(/.*)",
            ("rewrite-target", "https://b.test$1"),
            "/old%2F.c.test",
            "302 https://b.test/.c.test",
        ),
        ("app.test Prefix /", ("rewrite-target", "$scheme://$host/new?"), "/a?c", "302 http://app.test/new"),
        ("app.test Prefix /", ("permanent-redirect", "https://b.test$request_uri"), "/a?c", "301 https://b.test/a?c"),
        ("app.test Prefix /ui", ("app-root", "/ui"), "/", "302 /ui"),
        ("www.app.test Prefix /ui", ("from-to-www-redirect", "true"), "/a?c", "308 http://www.app.test:PORT/a?c"),
    ] {
        cluster.apply(ingress("app", &[&format!("{rule} web")]).annotated(&[annotation, LOGIN]));
        let reply = get(&fixture, path, &[]).await;
        let expected = expected.replace("PORT", &fixture.http.port().to_string());
        assert_eq!(format!("{} {}", reply.status.as_u16(), reply.header("location")), expected);
    }
}

#[tokio::test]
async fn a_backends_redirects_and_cookies_are_rewritten_and_a_key_keeps_its_endpoint() {
    let (mut cluster, fixture) = site([app(&[
        ("proxy-redirect-from", "http://$host/in/"),
        ("proxy-redirect-to", "https://$host/out/"),
        ("proxy-cookie-path", "/in /out"),
        ("proxy-cookie-domain", "inner.test $host"),
        ("upstream-hash-by", "$arg_user"),
    ])])
    .await;
    let backend = listen(|mut stream| async move {
        read_head(&mut stream).await;
        let head = "HTTP/1.1 302 Found|Location: http://app.test/in/x|Set-Cookie: path=/in; Path=/in/a; \
                    domain=.Inner.test; Secure|Content-Length: 0|Connection: close||";
        stream.write_all(head.replace('|', "\r\n").as_bytes()).await.unwrap();
    });
    cluster.endpoints("web", &[backend.await]);
    let reply = get(&fixture, "/", &[]).await;
    assert_eq!(reply.header("location"), "https://app.test/out/x");
    assert_eq!(reply.header("set-cookie"), "path=/in; Path=/out/a; domain=app.test; Secure");

    let addresses = vec![echo_backend(Scheme::Http).await, echo_backend(Scheme::Http).await];
    cluster.route("app.test/").unwrap().backend.set_endpoints(addresses);
    let (mut client, mut used) = (fixture.http1().await, std::collections::BTreeSet::new());
    for user in 0..40 {
        let endpoint = client.get(&format!("/a?user={user}"), &[]).await.header("got-endpoint");
        assert_eq!(client.get(&format!("/b?user={user}"), &[]).await.header("got-endpoint"), endpoint);
        used.insert(endpoint);
    }
    assert_eq!(used.len(), 2);
}
