//! Opens a server's store, embedded or external, and keeps a server away from a store that is not its cluster's.

use std::sync::Arc;

use anyhow::{Context, Result, bail};
use apiserver_auth::pki::{self, LIFETIME, Pki};
use authorities::Directory;
use config::data_dir::place;
use config::external_etcd::ExternalEtcd;
use datadir::layout::Layout;
use jiff::Timestamp;
use keys::peer;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use startup::cluster_record::{self, Stored};
use startup::machine::Machine;
use store::{Kv, Store};

use crate::member::{self, Member};

/// Every API server publishes its CA here. That identifies a cluster that has never been on an external etcd.
const AUTHENTICATION_KEY: &str = "/registry/configmaps/kube-system/extension-apiserver-authentication";
/// The files of `pki/` that a server must share with the cluster.
const KEYS: [&str; 4] = ["ca.crt", "ca.key", "sa.key", "encryption.key"];

/// An open store.
pub enum Datastore {
    Embedded(Embedded),
    /// The etcd of `cox server`.
    External {
        etcd: ExternalEtcd,
        kv: Arc<dyn Kv>,
    },
    /// The etcd of `cox apiserver`, whose operator distributes the keys.
    Unmanaged {
        etcd: ExternalEtcd,
        kv: Arc<dyn Kv>,
    },
}

impl Datastore {
    /// Connects `cox server` to its etcd, and generates a new cluster's keys if both have no cluster yet.
    pub async fn external(mut etcd: ExternalEtcd, layout: &Layout, machine: &Machine) -> Result<Self> {
        let kv = startup::external_etcd::connect(&etcd).await?;
        let stored = Stored::read(&*kv).await?;
        let has = |name: &str| util::fs::exists(layout.pki().join(name));
        // An operator may provide the CA of a new cluster. An agent has the CA's certificate without its key.
        let is_new = !has("encryption.key")? && (!has("ca.crt")? || has("ca.key")?);
        if matches!(stored, Stored::Empty) && (etcd.creating || is_new && ExternalEtcd::saved(layout)?.is_none()) {
            etcd.creating = true;
            etcd.save(layout)?;
            let names = machine.api_names();
            Pki::ensure(&layout.pki(), &names, Timestamp::now()).context("create the cluster's certificates")?;
        }
        let datastore = Self::External { etcd, kv };
        datastore.claim(layout, &stored).await?;
        // Server tokens carry the store's CA too, which a later move to the embedded store needs.
        peer::identity(layout, machine, LIFETIME, Timestamp::now()).context("create the store's certificate")?;
        Ok(datastore)
    }

    pub fn kv(&self) -> Arc<dyn Kv> {
        match self {
            Self::Embedded(embedded) => embedded.store().clone(),
            Self::External { kv, .. } | Self::Unmanaged { kv, .. } => Arc::clone(kv),
        }
    }

    pub fn embedded(&self) -> Option<&Arc<Store>> {
        match self {
            Self::Embedded(embedded) => Some(embedded.store()),
            Self::External { .. } | Self::Unmanaged { .. } => None,
        }
    }

    /// Checks that this server may use what is `stored`, and returns the CA hash for the cluster's record.
    pub async fn claim(&self, layout: &Layout, stored: &Stored) -> Result<Option<String>> {
        let recorded = stored.record().and_then(|record| record.ca_key_hash);
        let (etcd, kv) = match self {
            Self::Embedded(_) => return Ok(None),
            Self::Unmanaged { .. } if recorded.is_none() => return Ok(None),
            Self::External { etcd, kv } | Self::Unmanaged { etcd, kv } => (etcd, kv),
        };
        let content = match (stored, recorded) {
            (Stored::Empty, _) => Content::Empty,
            (_, Some(hash)) => Content::Cluster(hash),
            (_, None) => published_ca(&**kv).await?.map_or(Content::Unknown, Content::Cluster),
        };
        let own = own_ca(layout)?;
        let directory = Directory::new(layout.pki());
        // The record keeps the old CA's hash until a server drops that CA. It then refuses servers that were left out.
        if let Content::Cluster(hash) = &content
            && own.is_some()
            && directory.former()?.contains(hash)
        {
            return Ok(if directory.is_rotating()? { Some(hash.clone()) } else { own });
        }
        match refusal(&content, own.as_deref(), etcd.creating) {
            None => Ok(own),
            Some(refusal) => bail!("cannot use {etcd}: {}", refusal.explain(&place(layout))),
        }
    }

    /// Remembers an external etcd once it holds this cluster's record.
    pub fn claimed(&self, layout: &Layout) -> Result<()> {
        match self {
            Self::External { etcd, .. } => ExternalEtcd { creating: false, ..etcd.clone() }.save(layout),
            Self::Embedded(_) | Self::Unmanaged { .. } => Ok(()),
        }
    }
}

/// What an etcd holds below the prefix.
#[derive(Debug)]
enum Content {
    Empty,
    /// A cluster, identified by the hash of its CA's public key.
    Cluster(String),
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refusal {
    ClusterMissing,
    KeysMissing,
    OtherCluster,
    ForeignData,
}

/// `own` is the hash of this server's CA, if it has a cluster's keys.
fn refusal(content: &Content, own: Option<&str>, creating: bool) -> Option<Refusal> {
    match (content, own) {
        (Content::Empty, Some(_)) if creating => None,
        (Content::Empty, _) => Some(Refusal::ClusterMissing),
        (Content::Cluster(hash), Some(own)) => (hash != own).then_some(Refusal::OtherCluster),
        (Content::Cluster(_), None) => Some(Refusal::KeysMissing),
        (Content::Unknown, _) => Some(Refusal::ForeignData),
    }
}

impl Refusal {
    fn explain(self, place: &str) -> String {
        let join = "--join URL --token TOKEN, with a token from `cox token create --server`";
        match self {
            Self::ClusterMissing => format!(
                "it is empty, but this machine belongs to an existing cluster\nhint: check --etcd-servers and \
                 --etcd-prefix, or restore etcd from a snapshot; `cox reset{place}` deletes the cluster's keys and \
                 volumes from this machine"
            ),
            Self::KeysMissing => format!(
                "it holds a cluster whose keys this machine does not have\nhint: to join that cluster, add {join}; \
                 for a separate cluster, set another --etcd-prefix"
            ),
            Self::OtherCluster => format!(
                "it holds a cluster with other keys than this machine's\nhint: check --etcd-servers and \
                 --etcd-prefix; to join that cluster, run `cox reset{place}`, which deletes this machine's keys and \
                 volumes, and add {join}. A server that was left out of a CA rotation needs only those flags, and no \
                 reset"
            ),
            Self::ForeignData => {
                "it holds data that is not a Coxswain cluster\nhint: set another --etcd-prefix".to_owned()
            }
        }
    }
}

fn own_ca(layout: &Layout) -> Result<Option<String>> {
    for name in KEYS {
        if !util::fs::exists(layout.pki().join(name))? {
            return Ok(None);
        }
    }
    let path = layout.pki().join("ca.crt");
    let pem = util::text::read(&path).with_context(|| format!("read {}", path.display()))?;
    key_hash(&pem).map(Some).with_context(|| format!("{} is not a certificate", path.display()))
}

async fn published_ca(kv: &dyn Kv) -> Result<Option<String>> {
    let Some(found) = cluster_record::get(kv, AUTHENTICATION_KEY).await? else { return Ok(None) };
    let object: json::Value = json::from_slice(&found.value).unwrap_or_default();
    Ok(views::core::v1::ConfigMap::of(&object).data().get("client-ca-file").and_then(key_hash))
}

fn key_hash(pem: &str) -> Option<String> {
    pki::public_key_hash(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?).ok()
}

/// The store in this process.
pub enum Embedded {
    Alone(Arc<Store>),
    /// Of a server, which others may join.
    Member(Member),
}

impl Embedded {
    /// Opens a store that nobody joins.
    pub fn alone(layout: &Layout) -> Result<Self> {
        let store = Store::open(startup::embedded_store::config(layout.store()))
            .with_context(|| format!("open the store in {}", layout.store().display()))?;
        member::alone(&store)?;
        Ok(Self::Alone(store))
    }

    pub fn store(&self) -> &Arc<Store> {
        match self {
            Self::Alone(store) => store,
            Self::Member(member) => &member.store,
        }
    }

    pub async fn close(self) {
        match self {
            Self::Alone(store) => store.close().await,
            Self::Member(member) => member.close().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_uses_only_its_own_cluster_or_creates_one_on_purpose() {
        let cluster = || Content::Cluster("a".to_owned());
        for (content, own, creating, expected) in [
            (Content::Empty, Some("a"), true, None),
            (Content::Empty, Some("a"), false, Some(Refusal::ClusterMissing)),
            (Content::Empty, None, false, Some(Refusal::ClusterMissing)),
            (cluster(), Some("a"), false, None),
            (cluster(), Some("a"), true, None),
            (cluster(), Some("b"), true, Some(Refusal::OtherCluster)),
            (cluster(), None, false, Some(Refusal::KeysMissing)),
            (Content::Unknown, Some("a"), true, Some(Refusal::ForeignData)),
        ] {
            assert_eq!(refusal(&content, own, creating), expected, "{content:?} {own:?} {creating}");
        }
    }
}
