//! The list of revoked certificates and names, and its copy on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use util::file::{Durability, Replace, Temporary};
use x509_parser::prelude::{FromDer as _, X509Certificate};

const NODE_PREFIX: &str = "system:node:";

/// The SHA-256 of `bytes`, in hex.
pub fn sha256(bytes: &[u8]) -> String {
    ring::digest::digest(&ring::digest::SHA256, bytes).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// What a revocation can name of a client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// A hash of the signed part. It leaves out the signature, because anyone can turn an ECDSA signature into a second
    /// valid one.
    pub id: String,
    pub user: String,
}

impl Certificate {
    /// The number of hex digits in an ID.
    pub const ID_LENGTH: usize = 32;

    /// Parses a certificate without verifying it. As in authentication, the last common name is the user.
    pub fn from_der(der: &[u8]) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let user = parsed.subject().iter_common_name().last()?.as_str().ok()?.to_owned();
        Some(Self { id: sha256(parsed.tbs_certificate.as_ref())[..Self::ID_LENGTH].to_owned(), user })
    }
}

/// Everything that is revoked. Machines of different versions exchange it, so only add fields.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default)]
pub struct List {
    /// By ID.
    pub certificates: BTreeMap<String, RevokedCertificate>,
    /// By user name.
    pub names: BTreeMap<String, RevokedName>,
    /// By ID.
    pub exceptions: BTreeMap<String, Exception>,
    /// Set in place of a list that cannot be read. Every certificate is then refused.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unknown: bool,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct RevokedCertificate {
    /// Empty if only the ID is known.
    pub user: String,
    /// In Unix seconds.
    pub expires: i64,
}

/// Refuses all certificates of a name, except those with an [`Exception`] of at least this generation.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub struct RevokedName {
    /// Rises with each revocation of the name. Dates cannot order certificates, because `notBefore` is backdated.
    pub generation: u64,
    pub node: NodeCredentials,
}

/// What a revoked node may hold besides its certificates. Empty for other names.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeCredentials {
    /// The UID of its Node. Its machine key and its Pods' tokens are tied to that object.
    pub uid: Option<String>,
    /// The IDs of the join tokens that existed.
    pub join_tokens: BTreeSet<String>,
}

/// A certificate that was issued after its name was revoked.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Exception {
    pub user: String,
    pub generation: u64,
    /// In Unix seconds.
    pub expires: i64,
}

impl List {
    /// Whether nothing is revoked.
    pub fn is_empty(&self) -> bool {
        self.certificates.is_empty() && self.names.is_empty()
    }

    /// The generation of a name's last revocation, or 0.
    pub fn generation(&self, user: &str) -> u64 {
        self.names.get(user).map_or(0, |name| name.generation)
    }

    /// The lowest generation that refuses all present certificates of `user`.
    pub fn next_generation(&self, user: &str) -> u64 {
        let exceptions = self.exceptions.values().filter(|it| it.user == user).map(|it| it.generation);
        exceptions.fold(self.generation(user), u64::max) + 1
    }

    /// Whether the certificate with this ID and user is revoked.
    pub fn refuses(&self, id: &str, user: &str) -> bool {
        let generation = self.exceptions.get(id).map_or(0, |exception| exception.generation);
        self.unknown || self.certificates.contains_key(id) || generation < self.generation(user)
    }

    /// The last revocation of a node.
    pub fn node(&self, name: &str) -> Option<&RevokedName> {
        if self.names.is_empty() { None } else { self.names.get(&format!("{NODE_PREFIX}{name}")) }
    }

    /// Whether a user with this `extra` has a service account token that was issued to a revoked node. Once a name was
    /// revoked, only tokens for a Node that was registered later are valid. `node_uid` looks up a Node's UID.
    pub fn refuses_token(
        &self,
        extra: &BTreeMap<String, Vec<String>>,
        node_uid: &dyn Fn(&str) -> Option<String>,
    ) -> bool {
        let claim = |key: &str| extra.get(key).and_then(|values| values.first());
        let Some(name) = claim(crate::TOKEN_NODE_NAME) else { return false };
        let Some(revoked) = self.node(name) else { return false };
        let uid = claim(crate::TOKEN_NODE_UID);
        uid.is_none() || uid == revoked.node.uid.as_ref() || uid != node_uid(name).as_ref()
    }

    /// The revocations that `other` lacks, each as the arguments of `cox access revoke`, escaped for a terminal.
    pub fn missing_from(&self, other: &Self) -> Vec<String> {
        let names = self.names.iter().filter(|(user, name)| other.generation(user) < name.generation);
        let names = names.map(|(user, _)| match user.strip_prefix(NODE_PREFIX) {
            Some(node) => format!("node {node}"),
            None => format!("user {user}"),
        });
        let ids = self.certificates.keys().filter(|id| !other.certificates.contains_key(*id));
        let all = names.chain(ids.map(|id| format!("certificate {id}")));
        all.map(|line| util::terminal::escape_line(&line).into_owned()).collect()
    }

    /// Names the first few revocations, for a message of one line.
    pub fn summary(&self) -> String {
        const SHOWN: usize = 5;
        let all = self.missing_from(&Self::default());
        match all.split_at_checked(SHOWN).filter(|(_, rest)| !rest.is_empty()) {
            Some((first, rest)) => format!("{} and {} more", first.join(", "), rest.len()),
            None => all.join(", "),
        }
    }

    /// Reads a saved list. Without the file, nothing is revoked.
    pub fn read(path: &Path) -> io::Result<Self> {
        match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            read => Ok(serde_json::from_slice(&read?)?),
        }
    }

    /// Saves the list durably, unless [`Self::read`] returns it already.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        if Self::read(path).is_ok_and(|saved| saved == *self) {
            return Ok(());
        }
        if let Some(dir) = path.parent() {
            util::fs::create_dir_all(dir)?;
            util::file::sync_parent(dir)?;
        }
        // A server's API server and kubelet both write the file.
        Replace::private(Temporary::Random(".tmp"), Durability::FileAndDirectory)
            .write(path, &serde_json::to_vec(self)?)
    }
}
