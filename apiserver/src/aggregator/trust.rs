//! The ConfigMap `extension-apiserver-authentication`, from which extension servers learn whom to trust.
//!
//! Servers can have different front-proxy CAs and flags, so each adds its own values to those that are there.

use std::sync::Arc;

use api::{Gvr, Object, Reason, Status, object};
use apiserver_auth::Objects as _;
use apiserver_auth::pki::{Pki, certificate};
use http::{HeaderMap, HeaderName};
use jiff::Timestamp;
use json::{Value, json};
use views::Field as _;
use views::core::v1::ConfigMap;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::settings::{Aggregation, RequestHeader, certificates};
use crate::bootstrap::{self, Failure};
use crate::pipeline::{create, decode, managed, update};
use crate::server::Shared;

pub const NAMESPACE: &str = "kube-system";
pub const NAME: &str = "extension-apiserver-authentication";

const CLIENT_CA: &str = "client-ca-file";
const FRONT_PROXY_CA: &str = "requestheader-client-ca-file";
const ALLOWED_NAMES: &str = "requestheader-allowed-names";
/// The keys whose values are JSON lists of header names or prefixes.
const HEADER_KEYS: [&str; 4] = [
    "requestheader-username-headers",
    "requestheader-uid-headers",
    "requestheader-group-headers",
    "requestheader-extra-headers-prefix",
];

/// What this server needs in the ConfigMap.
#[derive(Clone, PartialEq, Eq)]
pub struct Trust {
    client_ca: String,
    front_proxy_cas: String,
    dropped_front_proxy_ca: String,
    allowed_names: Vec<String>,
    /// In the order of [`HEADER_KEYS`].
    headers: [Vec<String>; 4],
}

/// Why the ConfigMap is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Occasion {
    /// A cluster's only server then drops all other values, so that removing a flag removes the trust.
    Start,
    Change,
}

impl Trust {
    /// `client_name` is the common name of this server's certificate for extension servers.
    pub fn new(settings: &Aggregation, pki: &Pki, client_name: Option<String>) -> Self {
        let mut allowed_names = Vec::from_iter(client_name);
        let lists = |it: RequestHeader| [it.username_headers, it.uid_headers, it.group_headers, it.extra_prefixes];
        let mut headers = lists(RequestHeader::new(String::new()));
        if let Some(configured) = &settings.request_header {
            add_missing(&mut allowed_names, &configured.allowed_names);
            headers.iter_mut().zip(lists(configured.clone())).for_each(|(list, more)| add_missing(list, &more));
        }
        Self {
            client_ca: pki.bundles.cluster.clone(),
            dropped_front_proxy_ca: pki.bundles.dropped_front_proxy.clone(),
            front_proxy_cas: settings.front_proxy_cas(pki),
            allowed_names,
            headers,
        }
    }

    pub fn renewed(&self, settings: &Aggregation, pki: &Pki) -> Self {
        Self { client_ca: pki.bundles.cluster.clone(), front_proxy_cas: settings.front_proxy_cas(pki), ..self.clone() }
    }

    /// Removes the front proxy CA that a rotation dropped. Servers that still trust it add it again until they restart.
    fn remove_dropped(&self, data: &mut Object) {
        let key = |der: &_| certificate::public_key_hash(der).ok();
        let dropped = certificates(&self.dropped_front_proxy_ca);
        let stored = Value::Object(data.clone());
        let mut cas = certificates(Data::read(&stored).get(FRONT_PROXY_CA).unwrap_or_default());
        cas.retain(|ca| dropped.iter().all(|old| key(old) != key(ca)));
        let bundle: String = cas.iter().map(|der| certificate::pem("CERTIFICATE", der)).collect();
        data.insert(FRONT_PROXY_CA, bundle.into());
    }

    /// Adds this server's values to the ConfigMap's `data`.
    fn merge_into(&self, data: &mut Object, now: Timestamp) {
        let stored = Value::Object(data.clone());
        let stored = Data::read(&stored);
        for (key, own) in [(CLIENT_CA, &self.client_ca), (FRONT_PROXY_CA, &self.front_proxy_cas)] {
            let merged = merge_bundles(stored.get(key).unwrap_or_default(), own, now);
            data.insert(key, merged.into());
        }
        for (key, own) in HEADER_KEYS.into_iter().zip(&self.headers).chain([(ALLOWED_NAMES, &self.allowed_names)]) {
            let mut merged = list(stored, key);
            add_missing(&mut merged, own);
            data.insert(key, json!(merged).to_string().into());
        }
    }
}

fn add_missing<T: Clone + PartialEq>(list: &mut Vec<T>, more: &[T]) {
    for item in more {
        if !list.contains(item) {
            list.push(item.clone());
        }
    }
}

/// The ConfigMap's `data`.
type Data<'a> = views::Map<'a, &'a str>;

fn list(data: Data<'_>, key: &str) -> Vec<String> {
    data.get(key).and_then(|list| json::from_str(list).ok()).unwrap_or_default()
}

/// Both bundles in one, without the certificates that expired over a day ago. The margin keeps servers whose clocks
/// differ from undoing each other's writes for long.
fn merge_bundles(stored: &str, own: &str, now: Timestamp) -> String {
    let mut all = certificates(stored);
    add_missing(&mut all, &certificates(own));
    all.retain(|der| {
        X509Certificate::from_der(der)
            .is_ok_and(|(_, it)| it.validity().not_after.timestamp() + 86_400 > now.as_second())
    });
    all.iter().map(|der| certificate::pem("CERTIFICATE", der)).collect()
}

/// Removes every header in which an extension server would look for an identity, on any server's behalf.
pub fn remove_identity_headers(server: &Shared, headers: &mut HeaderMap) {
    let mut prefixes = vec!["x-remote-".to_owned()];
    prefixes.extend(server.aggregator.trust.load().headers.iter().flatten().cloned());
    let map = server.get(&Gvr::new("", "v1", "configmaps"), NAMESPACE, NAME);
    if let Some(data) = map.as_ref().map(|map| ConfigMap::of_map(map).data()) {
        prefixes.extend(HEADER_KEYS.into_iter().flat_map(|key| list(data, key)));
    }
    prefixes.retain(|prefix| !prefix.is_empty());
    prefixes.iter_mut().for_each(|prefix| prefix.make_ascii_lowercase());
    let is_identity = |name: &&HeaderName| prefixes.iter().any(|prefix| name.as_str().starts_with(prefix));
    for name in headers.keys().filter(is_identity).cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
}

/// Creates or completes the ConfigMap. Sends no write if it is complete.
///
/// # Errors
/// The write failed.
pub async fn publish(server: &Arc<Shared>, occasion: Occasion) -> Result<(), Failure> {
    let written = write(server, occasion).await;
    match written {
        // Another writer was faster, and its change causes the next attempt.
        Err(status) if status.is(Reason::AlreadyExists) || status.is(Reason::NotFound) => Ok(()),
        other => other.map_err(|status| (format!("write ConfigMap {NAMESPACE}/{NAME}"), status)),
    }
}

async fn write(server: &Arc<Shared>, occasion: Occasion) -> Result<(), Status> {
    let Some(row) = server.rows.load().find("", "v1", "configmaps").cloned() else { return Ok(()) };
    let trust = server.aggregator.trust.load_full();
    let completed = |old: &Object| {
        let mut new = old.clone();
        let data = object::child_mut(&mut new, "data");
        match occasion {
            Occasion::Start if !server.settings.has_others => data.clear(),
            // All servers share this CA. Another one is left from the cluster of a restored snapshot.
            Occasion::Start => {
                data.remove(CLIENT_CA);
                trust.remove_dropped(data);
            }
            Occasion::Change => {}
        }
        trust.merge_into(data, Timestamp::now());
        new
    };
    let (user, headers) = (bootstrap::identity(), HeaderMap::new());
    let Some(stored) = row.cache.get(&row.key(NAMESPACE, NAME)) else {
        let call = bootstrap::call(server, &row, &user, &headers, "create", (NAMESPACE, ""));
        let metadata = json!({"name": NAME, "namespace": NAMESPACE});
        let empty = [("apiVersion", Value::from("v1")), ("kind", Value::from("ConfigMap")), ("metadata", metadata)];
        let mut new = completed(&empty.into_iter().map(|(key, value)| (key.to_owned(), value)).collect());
        decode::default(&call, &mut new);
        managed::note(&call, &mut new, None);
        return create::store(&call, new).await.map(drop);
    };
    let stored = stored.decode().map_err(Status::internal)?;
    if completed(&stored) == stored {
        return Ok(());
    }
    let call = bootstrap::call(server, &row, &user, &headers, "update", (NAMESPACE, NAME));
    update::apply_change(&call, "", &|old: &Object| Ok(completed(old)), "UpdateOptions").await.map(drop)
}
