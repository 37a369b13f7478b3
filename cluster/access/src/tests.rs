//! Tests of the service on a real store.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use apiserver::Issuance;
use apiserver_auth::pki::{LIFETIME, Pki, Profile};
use datadir::layout::Layout;
use jiff::Timestamp;
use revocation::{Certificate, Gate, NodeCredentials, RevokedCertificate, RevokedName};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::service::{Action, Service};
use crate::{Record, Source, ledger, pending, plan};

struct Fixture {
    layout: Layout,
    pki: Pki,
    store: Arc<store::Store>,
    gate: Arc<Gate>,
    service: Service,
    _dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::create(dir.path()).unwrap();
        let pki = Pki::ensure(&layout.pki(), &[], Timestamp::now()).unwrap();
        let store = store::Store::open(store::Config { dir: layout.store(), ..store::Config::default() }).unwrap();
        let gate = Arc::new(Gate::default());
        let service = Service::new(&layout, "m1", store.clone(), gate.clone(), Arc::default());
        Self { layout, pki, store, gate, service, _dir: dir }
    }

    fn sign(&self, user: &str) -> String {
        self.pki.ca.issue(&Profile::client(user, &[]), LIFETIME, Timestamp::now()).unwrap().certificate
    }

    fn create(&self, user: &str) -> Record {
        pending::add(&self.layout, &self.sign(user), Source::Kubeconfig).unwrap()
    }

    async fn revoke(&self, user: &str, node: NodeCredentials) {
        let name = RevokedName { generation: self.gate.current().list.next_generation(user), node };
        self.service.handle(Action::RevokeName { user: user.to_owned(), name }).await.unwrap();
    }

    /// Whether a request gets its certificate, while every Node has the UID `uid`.
    async fn issues(&self, subject: &str, requester: &str, credential: &str, uid: &'static str) -> bool {
        let issuance = Issuance {
            pem: self.sign(subject).into_bytes(),
            signer: "kubernetes.io/kube-apiserver-client".to_owned(),
            requester: requester.to_owned(),
            extra: [(plan::CREDENTIAL_ID.to_owned(), vec![format!("X509SHA256={credential}")])].into(),
            node_uid: Box::new(move |_| Some(uid.to_owned())),
        };
        self.service.issue(&issuance).await.unwrap().is_none()
    }
}

#[tokio::test]
async fn the_id_does_not_depend_on_the_signature() {
    let mut der = CertificateDer::from_pem_slice(Fixture::new().sign("jane").as_bytes()).unwrap().to_vec();
    let original = Certificate::from_der(&der).unwrap();
    *der.last_mut().unwrap() ^= 1;
    assert_eq!(Certificate::from_der(&der), Some(original));
}

#[tokio::test]
async fn a_certificate_from_before_a_revocation_stays_revoked_if_its_record_arrives_later() {
    let fixture = Fixture::new();
    let before = fixture.create("jane");
    fixture.revoke("jane", NodeCredentials::default()).await;
    let after = fixture.create("jane");
    fixture.service.handle(Action::Sync).await.unwrap();
    assert_eq!([&before, &after].map(|it| fixture.gate.current().list.refuses(&it.id, "jane")), [true, false]);
    assert_eq!(after.issuer, fixture.pki.ca.public_key_hash());

    for (credential, expected) in [(&*before.fingerprint, false), ("altered", false), (&after.fingerprint, true)] {
        assert_eq!(fixture.issues("joe", "jane", credential, "").await, expected, "{credential}");
    }
    let stale = RevokedName { generation: 1, ..RevokedName::default() };
    assert!(ledger::revoke_name(&*fixture.store, "jane", &stale).await.is_err());
}

#[tokio::test]
async fn catching_up_enforces_a_revocation_that_another_server_has_stored() {
    let fixture = Fixture::new();
    let (_, before) = ledger::list(&*fixture.store).await.unwrap();
    fixture.service.catch_up(before).await.unwrap();
    let name = RevokedName { generation: 1, ..RevokedName::default() };
    ledger::revoke_name(&*fixture.store, "jane", &name).await.unwrap();
    for (revision, generation) in [(before, 0), (before + 1, 1)] {
        fixture.service.catch_up(revision).await.unwrap();
        assert_eq!(fixture.gate.current().list.generation("jane"), generation);
    }
}

#[tokio::test]
async fn a_revoked_node_needs_a_new_token_and_a_new_node_object() {
    let fixture = Fixture::new();
    let node = NodeCredentials { uid: Some("old".to_owned()), join_tokens: ["old".to_owned()].into() };
    fixture.revoke("system:node:n1", node).await;
    for (token, uid, expected) in [("old", "new", false), ("new", "old", false), ("new", "new", true)] {
        assert_eq!(fixture.issues("system:node:n1", &format!("system:bootstrap:{token}"), "", uid).await, expected);
    }
    let listed = ledger::certificates(&*fixture.store).await.unwrap();
    assert_eq!(listed.iter().map(|it| it.revoked).collect::<Vec<_>>(), [false]);
}

#[tokio::test]
async fn ten_thousand_revocations_are_stored_and_pruned_after_they_expire() {
    let fixture = Fixture::new();
    let (kv, record) = (&*fixture.store, fixture.create("jane"));
    let entry = RevokedCertificate { user: "jane".to_owned(), expires: record.expires.as_second() };
    let by_id = (0..10_000).map(|number| (format!("{number:032x}"), entry.clone())).collect();
    fixture.service.handle(Action::RevokeCertificates { by_id, records: vec![record.clone()] }).await.unwrap();
    for (now, records, revoked) in [(record.expires, 1, 10_000), (record.expires + LIFETIME, 0, 0)] {
        ledger::prune_records(kv, now).await.unwrap();
        ledger::prune_list(kv, &fixture.gate.current().list, now).await.unwrap();
        assert_eq!(ledger::records(kv).await.unwrap().len(), records);
        assert_eq!(ledger::list(kv).await.unwrap().0.certificates.len(), revoked);
    }
}

#[tokio::test]
async fn a_node_that_keeps_renewing_has_bounded_records_and_keeps_its_certificate() {
    let (fixture, node) = (Fixture::new(), "system:node:n1");
    fixture.revoke(node, NodeCredentials::default()).await;
    assert!(fixture.issues(node, "system:bootstrap:new", "", "new").await);
    let first = ledger::records(&*fixture.store).await.unwrap().remove(0);
    for _ in 0..ledger::MAX_PER_NODE + 3 {
        assert!(fixture.issues(node, node, &first.fingerprint, "new").await);
    }
    let (list, _) = ledger::list(&*fixture.store).await.unwrap();
    assert_eq!(ledger::records(&*fixture.store).await.unwrap().len(), ledger::MAX_PER_NODE);
    assert_eq!(list.exceptions.len(), ledger::MAX_PER_NODE);
    assert!(!list.refuses(&first.id, node));
}
