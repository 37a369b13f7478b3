//! A server that listens on loopback, and clients of it with real certificates.
#![allow(dead_code, clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use apiserver::{Config, Server};
use apiserver_auth::pki::{LIFETIME, Pki, Profile};
use http::Request;
use http_body_util::Full;
use json::Value;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::PATIENCE;
use super::https::Https;
use super::memory::Memory;

pub struct Listening {
    pub dir: tempfile::TempDir,
    pub address: SocketAddr,
    pub server: Server,
    pub store: Arc<Memory>,
    pub stop: CancellationToken,
    pub serving: tokio::task::JoinHandle<()>,
}

/// A server with the default settings.
pub async fn listening() -> Listening {
    listening_with(|_| {}).await
}

/// A server whose settings are adjusted before it starts.
pub async fn listening_with(adjust: impl FnOnce(&mut Config)) -> Listening {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::ensure(&dir.path().join("pki"), &[], jiff::Timestamp::now()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut config = Config::new(pki, address);
    adjust(&mut config);
    let store = Memory::new();
    let server = Server::start(config, store.clone()).await.unwrap();
    let stop = CancellationToken::new();
    let (serving, stopping) = (server.clone(), stop.clone());
    let serving = tokio::spawn(async move { serving.serve(listener, stopping).await.unwrap() });
    Listening { dir, address, server, store, stop, serving }
}

async fn listed(admin: &Https, path: &str) -> Vec<Value> {
    let (_, _, body) = admin.send(Request::get(path).body(Full::default()).unwrap()).await;
    json::from_slice::<Value>(&body).unwrap()["items"].as_array().unwrap().to_vec()
}

/// Whether a definition has a status, and an APIService for each version that it serves.
fn has_api_services(definition: &Value, services: &[Value]) -> bool {
    let spec = &definition["spec"];
    let is_for = |service: &Value, version: &Value| {
        service["spec"]["group"] == spec["group"] && service["spec"]["version"] == version["name"]
    };
    let mut served = spec["versions"].as_array().unwrap().iter().filter(|version| version["served"] == true);
    definition["status"]["conditions"].is_array()
        && served.all(|version| services.iter().any(|service| is_for(service, version)))
}

impl Listening {
    pub fn pki(&self) -> Pki {
        Pki::ensure(&self.dir.path().join("pki"), &[], jiff::Timestamp::now()).unwrap()
    }

    /// A client with a certificate for a user of some groups.
    pub fn client(&self, user: &str, groups: &[&str]) -> Https {
        let pair = self.pki().ca.issue(&Profile::client(user, groups), LIFETIME, jiff::Timestamp::now()).unwrap();
        Https::new(self.address, Some((&pair.certificate, &pair.key)), None)
    }

    /// A client who may do everything.
    pub fn admin(&self) -> Https {
        self.client("admin", &["system:masters"])
    }

    /// Returns when the server has no writes of its own left. After a start, the conditions of FlowSchemas come last.
    /// A new custom resource is served before its definition's status and its APIServices are written.
    pub async fn settled(&self) {
        self.until("the server's own objects are there", async |admin| {
            let schemas = listed(admin, "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas").await;
            !schemas.is_empty() && schemas.iter().all(|schema| schema["status"]["conditions"].is_array())
        })
        .await;
        self.until("each custom resource has its APIServices", async |admin| {
            let services = listed(admin, "/apis/apiregistration.k8s.io/v1/apiservices").await;
            let definitions = listed(admin, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions").await;
            definitions.iter().all(|definition| has_api_services(definition, &services))
        })
        .await;
    }

    async fn until(&self, what: &str, is_so: impl AsyncFn(&Https) -> bool) {
        let admin = self.admin();
        let wait = async {
            while !is_so(&admin).await {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(PATIENCE, wait).await.expect(what);
    }

    pub fn kubeconfig(&self) -> String {
        let server = format!("https://{}", self.address);
        self.pki().kubeconfig(&server, &Pki::admin(), jiff::Timestamp::now()).unwrap()
    }
}
