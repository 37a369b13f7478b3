//! The services as clients with and without rights find them, over a real connection.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use futures::StreamExt as _;
use http::Uri;
use http::uri::PathAndQuery;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use prost::Message;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use store::Store;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tonic::client::Grpc;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use super::super::{Member, Serve, Server, Settings, tls};
use super::Config;
use crate::proto::*;

/// Of no user.
const NOBODY: &str = "";

type Http = hyper_util::client::legacy::Client<HttpsConnector<HttpConnector>, tonic::body::Body>;

struct Running {
    store: Arc<Store>,
    address: SocketAddr,
    http: Http,
    scheme: &'static str,
    stop: CancellationToken,
    _dir: tempfile::TempDir,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Running {
    async fn start(config: &Config, tls: Option<(TlsAcceptor, rustls::ClientConfig)>) -> Running {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(store::Config { dir: dir.path().to_owned(), ..Default::default() }).unwrap();
        let auth = Config { bcrypt_cost: 4, ..config.clone() };
        let settings = Settings { auth, ..Settings::default() };
        let server = Server::new(store.clone(), Member::default(), settings);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, stop) = (listener.local_addr().unwrap(), CancellationToken::new());
        let scheme = if tls.is_some() { "https" } else { "http" };
        let (acceptor, client) = tls.unzip();
        tokio::spawn(server.unwrap().serve(listener, acceptor, stop.clone()));
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        let http = hyper_util::client::legacy::Client::builder(TokioExecutor::new())
            .http2_only(true)
            .build(HttpsConnector::from((tcp, client.unwrap_or_else(|| client_config(None, None)))));
        Running { store, address, http, scheme, stop, _dir: dir }
    }

    fn grpc(&self) -> Grpc<Http> {
        let origin: Uri = format!("{}://{}", self.scheme, self.address).parse().unwrap();
        Grpc::with_origin(self.http.clone(), origin)
    }

    async fn ask<M, N>(&self, token: &str, path: &str, message: M) -> Result<N, Status>
    where
        M: Message + Default + 'static,
        N: Message + Default + 'static,
    {
        let path = PathAndQuery::try_from(format!("/etcdserverpb.{path}")).unwrap();
        let answer = self.grpc().unary(with(token, message), path, ProstCodec::<M, N>::default()).await;
        answer.map(tonic::Response::into_inner)
    }

    /// How a call ended: every answer begins with a header.
    async fn said<M: Message + Default + 'static>(&self, token: &str, path: &str, message: M) -> String {
        match self.ask::<M, AuthResponse>(token, path, message).await {
            Ok(_) => "ok".to_owned(),
            Err(status) => format!("{:?}: {}", status.code(), status.message()),
        }
    }

    async fn must<M: Message + Default + 'static>(&self, token: &str, path: &str, message: M) {
        assert_eq!(self.said(token, path, message).await, "ok", "{path}");
    }

    async fn log_in(&self, name: &str, password: &str) -> Result<String, Status> {
        let request = AuthenticateRequest { name: name.into(), password: password.into() };
        let answer: Result<AuthenticateResponse, Status> = self.ask(NOBODY, "Auth/Authenticate", request).await;
        answer.map(|answer| answer.token)
    }

    /// Root and ann, whose passwords are their names; ann may read and write below `a/`.
    async fn enable(&self) {
        for name in ["root", "ann"] {
            let user = AuthUserAddRequest { name: name.into(), password: name.into(), options: None };
            self.must(NOBODY, "Auth/UserAdd", user).await;
        }
        self.must(NOBODY, "Auth/RoleAdd", named("a")).await;
        self.must(NOBODY, "Auth/RoleGrantPermission", granting("a", PermissionType::ReadWrite, "a/", "a0")).await;
        self.must(NOBODY, "Auth/UserGrantRole", role("root", "root")).await;
        self.must(NOBODY, "Auth/UserGrantRole", role("ann", "a")).await;
        self.must(NOBODY, "Auth/AuthEnable", AuthRequest {}).await;
    }
}

fn with<M>(token: &str, message: M) -> Request<M> {
    let mut request = Request::new(message);
    if !token.is_empty() {
        request.metadata_mut().insert("token", token.parse().unwrap());
    }
    request
}

fn named(name: &str) -> AuthNameRequest {
    AuthNameRequest { name: name.into() }
}

fn role(user: &str, role: &str) -> AuthUserRoleRequest {
    AuthUserRoleRequest { user: user.into(), role: role.into() }
}

fn granting(
    role: &str,
    access: PermissionType,
    key: &'static str,
    end: &'static str,
) -> AuthRoleGrantPermissionRequest {
    let perm = Permission { perm_type: access as i32, key: key.into(), range_end: end.into() };
    AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(perm) }
}

fn put(key: &'static str, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), lease, ..Default::default() }
}

fn range(key: &'static str, end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() }
}

const OK: &str = "ok";
const UNKNOWN: &str = "InvalidArgument: etcdserver: user name is empty";
const DENIED: &str = "PermissionDenied: etcdserver: permission denied";
const INVALID: &str = "Unauthenticated: etcdserver: invalid auth token";

/// What nobody, ann and root are told.
macro_rules! told {
    ($running:ident, $tokens:ident, $path:literal, $message:expr, [$($expected:expr),*]) => {
        let mut told = Vec::new();
        for token in $tokens {
            told.push($running.said(token, $path, $message).await);
        }
        assert_eq!(told, [$($expected),*], "{} {:?}", $path, $message);
    };
}

#[tokio::test]
async fn everybody_gets_what_their_roles_allow() {
    let running = Running::start(&Config::default(), None).await;
    let refused = running.log_in("root", "root").await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: authentication is not enabled");
    // Without auth nobody is asked, and what a client shows does not matter.
    running.must("nonsense", "KV/Put", put("b", 0)).await;
    running.enable().await;
    for (name, password) in [("ann", "wrong"), ("nobody", "x"), ("ann", "")] {
        let refused = running.log_in(name, password).await.unwrap_err();
        assert_eq!(refused.message(), "etcdserver: authentication failed, invalid user ID or password", "{name}");
    }
    let (ann, root) = (running.log_in("ann", "ann").await.unwrap(), running.log_in("root", "root").await.unwrap());
    let tokens = [NOBODY, &ann, &root];
    for token in ["nonsense", "secret.1", "secret.x"] {
        assert_eq!(running.said(token, "KV/Range", range("a/", "")).await, INVALID, "{token}");
    }

    for lease in [1, 2] {
        running.must(&root, "Lease/LeaseGrant", LeaseGrantRequest { ttl: 600, id: lease }).await;
    }
    running.must(&root, "KV/Put", put("b", 2)).await;
    let ttl = |id, keys| LeaseTimeToLiveRequest { id, keys };
    told!(running, tokens, "KV/Range", range("a/", "a0"), [UNKNOWN, OK, OK]);
    told!(running, tokens, "KV/Range", range("a/", "b"), [UNKNOWN, DENIED, OK]);
    told!(running, tokens, "KV/Range", range("a/", "\0"), [UNKNOWN, DENIED, OK]);
    told!(running, tokens, "KV/Put", put("a/1", 1), [UNKNOWN, OK, OK]);
    told!(running, tokens, "KV/Put", put("a/2", 2), [UNKNOWN, DENIED, OK]);
    told!(running, tokens, "KV/Put", put("b", 2), [UNKNOWN, DENIED, OK]);
    let delete = DeleteRangeRequest { key: "a/2".into(), ..Default::default() };
    told!(running, tokens, "KV/DeleteRange", delete.clone(), [UNKNOWN, OK, OK]);
    let op = RequestOp { request: Some(request_op::Request::Range(range("b", ""))) };
    let nested = TxnRequest { failure: vec![op], ..Default::default() };
    let op = RequestOp { request: Some(request_op::Request::Txn(nested)) };
    let txn = TxnRequest { success: vec![op], ..Default::default() };
    told!(running, tokens, "KV/Txn", txn.clone(), [UNKNOWN, DENIED, OK]);
    told!(running, tokens, "KV/Compact", CompactionRequest { revision: 2, physical: false }, [UNKNOWN, DENIED, OK]);
    told!(running, tokens, "Lease/LeaseTimeToLive", ttl(1, true), [UNKNOWN, OK, OK]);
    told!(running, tokens, "Lease/LeaseTimeToLive", ttl(2, true), [UNKNOWN, DENIED, OK]);
    told!(running, tokens, "Lease/LeaseTimeToLive", ttl(2, false), [UNKNOWN, OK, OK]);
    told!(running, tokens, "Lease/LeaseLeases", LeaseLeasesRequest {}, [UNKNOWN, DENIED, OK]);
    told!(running, tokens, "Lease/LeaseRevoke", LeaseRevokeRequest { id: 2 }, [UNKNOWN, DENIED, OK]);
    running.must(&ann, "Lease/LeaseRevoke", LeaseRevokeRequest { id: 1 }).await;
    told!(running, tokens, "Cluster/MemberList", MemberListRequest::default(), [UNKNOWN, OK, OK]);
    told!(running, tokens, "Maintenance/Status", StatusRequest {}, [UNKNOWN, OK, OK]);
    told!(running, tokens, "Maintenance/Alarm", AlarmRequest::default(), [UNKNOWN, OK, OK]);
    told!(running, tokens, "Maintenance/Defragment", DefragmentRequest {}, [UNKNOWN, DENIED, OK]);
    told!(running, tokens, "Maintenance/HashKV", HashKvRequest { revision: 0 }, [UNKNOWN, DENIED, OK]);
    told!(running, tokens, "Auth/UserList", AuthRequest {}, [UNKNOWN, DENIED, OK]);
    told!(running, tokens, "Auth/UserGet", named("ann"), [UNKNOWN, OK, OK]);
    told!(running, tokens, "Auth/UserGet", named("root"), [UNKNOWN, DENIED, OK]);
    told!(running, tokens, "Auth/RoleGet", named("a"), [UNKNOWN, OK, OK]);
    told!(running, tokens, "Auth/AuthStatus", AuthRequest {}, [UNKNOWN, DENIED, OK]);
    told!(running, tokens, "Auth/AuthDisable", AuthRequest {}, [UNKNOWN, DENIED, OK]);
    running.must(NOBODY, "KV/Range", range("b", "")).await;
}

#[tokio::test]
async fn rights_change_at_once_and_tokens_stay() {
    let running = Running::start(&Config::default(), None).await;
    running.enable().await;
    let (ann, root) = (running.log_in("ann", "ann").await.unwrap(), running.log_in("root", "root").await.unwrap());
    assert_eq!(running.said(&ann, "KV/Put", put("b", 0)).await, DENIED);
    running.must(&root, "Auth/RoleGrantPermission", granting("a", PermissionType::Write, "b", "")).await;
    running.must(&ann, "KV/Put", put("b", 0)).await;
    assert_eq!(running.said(&ann, "KV/Put", PutRequest { prev_kv: true, ..put("b", 0) }).await, DENIED);
    running.must(&root, "Auth/UserRevokeRole", role("ann", "a")).await;
    assert_eq!(running.said(&ann, "KV/Put", put("b", 0)).await, DENIED);
    let change = AuthUserChangePasswordRequest { name: "ann".into(), password: "new".into(), ..Default::default() };
    running.must(&root, "Auth/UserChangePassword", change).await;
    assert_eq!(running.said(&ann, "KV/Put", put("b", 0)).await, INVALID);
    assert!(running.log_in("ann", "ann").await.is_err() && running.log_in("ann", "new").await.is_ok());
    let long = AuthUserAddRequest { name: "long".into(), password: "x".repeat(73), options: None };
    let said = running.said(&root, "Auth/UserAdd", long).await;
    assert_eq!(said, "Unknown: bcrypt: password length exceeds 72 bytes");
}

/// The first answers to a watch.
async fn watch(running: &Running, token: &str, key: &'static str, end: &'static str) -> WatchResponse {
    let create = WatchCreateRequest { key: key.into(), range_end: end.into(), ..Default::default() };
    let request = WatchRequest { request: Some(watch_request::Request::Create(create)) };
    let requests = futures::stream::iter([request]).chain(futures::stream::pending());
    let codec = ProstCodec::<WatchRequest, WatchResponse>::default();
    let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    let answers = running.grpc().streaming(with(token, requests), path, codec).await;
    answers.unwrap().into_inner().message().await.unwrap().unwrap()
}

#[tokio::test]
async fn streams_are_checked_at_each_request() {
    let running = Running::start(&Config::default(), None).await;
    running.enable().await;
    let ann = running.log_in("ann", "ann").await.unwrap();
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let unknown = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
    let table = [
        (&*ann, "a/", "a0", ""),
        (&*ann, "b", "", denied),
        (&*ann, "a/", "\0", denied),
        (&*ann, "", "\0", denied),
        (NOBODY, "a/", "", unknown),
    ];
    for (token, key, end, reason) in table {
        let answer = watch(&running, token, key, end).await;
        assert!(answer.created, "{key}");
        assert_eq!((answer.canceled, &*answer.cancel_reason), (!reason.is_empty(), reason), "{key} {end}");
    }

    let root = running.log_in("root", "root").await.unwrap();
    running.must(&root, "Lease/LeaseGrant", LeaseGrantRequest { ttl: 600, id: 5 }).await;
    running.must(&root, "KV/Put", put("b", 5)).await;
    for (token, expected) in [(&root, Ok(600)), (&ann, Err("etcdserver: permission denied".to_owned()))] {
        let requests = futures::stream::iter([LeaseKeepAliveRequest { id: 5 }]);
        let codec = ProstCodec::<LeaseKeepAliveRequest, LeaseKeepAliveResponse>::default();
        let path = PathAndQuery::from_static("/etcdserverpb.Lease/LeaseKeepAlive");
        let answers = running.grpc().streaming(with(token, requests), path, codec).await.unwrap();
        let answer = answers.into_inner().message().await;
        let renewed = answer.map(|answer| answer.unwrap().ttl).map_err(|status| status.message().to_owned());
        assert_eq!(renewed, expected);
    }
}

#[tokio::test]
async fn a_signed_token_ends_when_rights_change() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("key");
    std::fs::write(&key, "secret").unwrap();
    let token = format!("jwt,sign-method=HS256,priv-key={}", key.display());
    let running = Running::start(&Config { token, ..Config::default() }, None).await;
    running.enable().await;
    let (ann, root) = (running.log_in("ann", "ann").await.unwrap(), running.log_in("root", "root").await.unwrap());
    running.must(&ann, "KV/Put", put("a/1", 0)).await;
    running.must(&format!("Bearer {ann}"), "KV/Range", range("a/1", "")).await;
    running.must(&root, "Auth/RoleAdd", named("more")).await;
    let old = "InvalidArgument: etcdserver: revision of auth store is old";
    assert_eq!(running.said(&ann, "KV/Put", put("a/1", 0)).await, old);
    assert_eq!(running.said(&ann, "KV/Range", range("a/1", "")).await, old);
    // What only root may do is checked as it is now.
    running.must(&root, "Auth/RoleAdd", named("another")).await;
    let ann = running.log_in("ann", "ann").await.unwrap();
    running.must(&ann, "KV/Put", put("a/1", 0)).await;
}

fn client_config(authority: Option<&Path>, identity: Option<(&Path, &Path)>) -> rustls::ClientConfig {
    let provider = Arc::new(tls_provider::ring());
    let builder = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let roots = authority.map_or_else(rustls::RootCertStore::empty, |path| tls::authorities(path).unwrap());
    let builder = builder.with_root_certificates(roots);
    let mut config = match identity {
        Some((certificate, key)) => {
            builder.with_client_auth_cert(tls::certificates(certificate).unwrap(), tls::key(key).unwrap()).unwrap()
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    config
}

#[tokio::test]
async fn a_certificate_names_its_user() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let generated = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let authority = CertifiedIssuer::self_signed(params, generated).unwrap();
    std::fs::write(path("ca"), authority.pem()).unwrap();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    std::fs::write(path("key"), key.serialize_pem()).unwrap();
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, "ann");
    std::fs::write(path("certificate"), params.signed_by(&key, &authority).unwrap().pem()).unwrap();
    let (certificate, key, ca) = (path("certificate"), path("key"), path("ca"));
    for client_cert_auth in [true, false] {
        let files =
            tls::Files { cert_file: certificate.clone(), key_file: key.clone(), trusted_ca_file: Some(ca.clone()) };
        let acceptor = TlsAcceptor::from(tls::server_config(&files, &tls::Policy::default()).unwrap());
        let client = client_config(Some(&ca), Some((&certificate, &key)));
        let running = Running::start(&Config { client_cert_auth, ..Config::default() }, Some((acceptor, client))).await;
        running.enable().await;
        let expected = if client_cert_auth { [OK, DENIED] } else { [UNKNOWN, UNKNOWN] };
        for (key, expected) in ["a/1", "b"].into_iter().zip(expected) {
            assert_eq!(running.said(NOBODY, "KV/Put", put(key, 0)).await, expected, "{key} {client_cert_auth}");
        }
        // A token counts more.
        let root = running.log_in("root", "root").await.unwrap();
        running.must(&root, "KV/Put", put("b", 0)).await;
        running.store.close().await;
    }
}
