//! Authentication, authorization and admission, put together from the room's parts and kept in step with the caches.

use std::sync::{Arc, OnceLock};

use api::{Object, Resource};
use apiserver_admission as admission;
use apiserver_auth::pki::blocks::blocks;
use apiserver_auth::authn::x509::ClientCertificates;
use apiserver_auth::rbac::Rbac;
use apiserver_auth::token::{Keys, Tokens};
use apiserver_auth::{Authenticator, Authorizer, Change, NodeAuthorizer, Objects};
use apiserver_login::{BuiltIn, Login};
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::CertificateDer;

use super::StartError;
use crate::admission::LiveReads;
use crate::cache::Observer;
use crate::config::Settings;
use crate::pipeline::registration::Registrations;

/// Who is it, may they, what else must hold.
pub struct Access {
    pub authenticator: Authenticator,
    /// The whole chain. It blocks the thread while a webhook responds, so async code uses [`Login::decide`].
    pub authorizer: Arc<dyn Authorizer>,
    /// OIDC issuers, and the authentication and authorization webhooks.
    pub login: Login,
    pub rbac: Arc<Rbac>,
    node: Arc<NodeAuthorizer>,
    pub registrations: Arc<Registrations>,
    pub admission: admission::Chain,
    /// Limits how often admission reads the store.
    pub live_reads: LiveReads,
    /// How TLS asks for client certificates.
    pub client_verifier: Arc<dyn ClientCertVerifier>,
}

impl Access {
    /// `objects` are the caches before the feed moves them; `indexes` is told of every later change, and `timed`
    /// of what admission takes.
    pub fn new(
        client_cas: &str,
        keys: Keys,
        settings: &Settings,
        objects: &dyn Objects,
        indexes: &Indexes,
        timed: Arc<dyn admission::Timed>,
    ) -> Result<Self, StartError> {
        let Settings { token_issuer: issuer, admission: plugins, security, .. } = settings;
        let client_cas: Vec<_> = blocks(client_cas).into_iter().map(|it| CertificateDer::from(it.contents)).collect();
        let certificates = ClientCertificates::new(&client_cas)?;
        let client_verifier = certificates.tls_verifier();
        let tokens = Tokens::new(keys, vec![issuer.to_owned()], vec![issuer.to_owned()]);
        let tokens = Arc::new(tokens.with_extended_expiration(security.extends_token_expiration));
        let rbac = Arc::new(Rbac::new(objects));
        let node = Arc::new(NodeAuthorizer::default());
        let built_in = BuiltIn { node: node.clone(), rbac: rbac.clone() };
        let login = Login::start(&security.login, issuer, built_in)?;
        let authorizer = login.authorizer().clone();
        if indexes.rbac.set(rbac.clone()).is_err() {
            unreachable!("indexes belong to one server");
        }
        Ok(Self {
            authenticator: Authenticator::new(certificates, tokens),
            admission: admission::standard(&authorizer, &rbac, plugins).timed(timed),
            live_reads: LiveReads::default(),
            authorizer,
            login,
            rbac,
            node,
            registrations: indexes.registrations.clone(),
            client_verifier,
        })
    }

    /// Forgets the credentials and users that have not been seen for a while.
    pub fn rest(&self) {
        self.authenticator.tokens().rest();
        self.authenticator.certificates().rest();
        self.rbac.rest();
        self.node.rest();
        self.live_reads.rest();
    }
}

/// The indexes that authorizers keep over objects.
#[derive(Default)]
pub struct Indexes {
    rbac: OnceLock<Arc<Rbac>>,
    registrations: Arc<Registrations>,
}

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

impl Observer for Indexes {
    fn wants(&self, resource: &Resource) -> bool {
        resource.group == RBAC_GROUP
    }

    fn noticed(&self, resource: &Resource, _: &str, name: &str, deleted: bool) {
        if resource.kind == "Node" && resource.group.is_empty() {
            if deleted { self.registrations.remove(name) } else { self.registrations.add(name) }
        }
    }

    fn changed(&self, resource: &Resource, namespace: &str, name: &str, object: Option<&Object>) {
        let gvr = resource.gvr();
        if let Some(rbac) = self.rbac.get() {
            rbac.changed(&Change { gvr: &gvr, namespace, name, object });
        }
    }
}
