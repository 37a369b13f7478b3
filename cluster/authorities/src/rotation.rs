//! What a rotation consists of, and how a new one is generated. These types are stored, so only add fields.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context as _, Result, ensure};
use apiserver_auth::pki::certificate::pem;
use apiserver_auth::pki::machine_key::MachineKey;
use apiserver_auth::pki::{AUTHORITY_LIFETIME, Authority, Pair};
use apiserver_auth::token::Keys;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::names::{CA, CA_KEY, CHAIN, FRONT_PROXY_CA};
use crate::{bundle, supplied};

/// The most earlier CAs that a cluster remembers. The first is always among them, because backups are named after it.
const MAX_FORMER: usize = 256;

/// A rotation goes through these in order, and never back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Phase {
    /// Machines trust the old and the new keys. The old ones sign.
    Trust,
    /// The new keys sign, and machines replace their certificates.
    Issue,
    /// Machines trust only the new keys. This is a machine's last phase.
    Drop,
    /// The tokens and the encryption key were replaced too.
    Complete,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Trust => "phase 1 of 3: trust both CAs",
            Self::Issue => "phase 2 of 3: issue new certificates",
            Self::Drop => "phase 3 of 3: drop the old CA",
            Self::Complete => "complete",
        })
    }
}

/// The contents of files in `pki/`, by name. An empty content stands for a file that does not exist.
#[derive(Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Files(pub BTreeMap<String, String>);

impl Files {
    pub fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn set(&mut self, name: &str, content: impl Into<String>) {
        self.0.insert(name.to_owned(), content.into());
    }

    /// The cluster CA, followed by its issuers.
    pub(crate) fn chain(&self) -> String {
        bundle::join(&[self.get(CA), self.get(CHAIN)])
    }
}

/// Leaves out the contents, which may be keys.
impl fmt::Debug for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

/// The public part of a rotation.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Rotation {
    /// Identifies the rotation. It is the key hash of the new front proxy CA, because two commands may be given the
    /// same cluster CA.
    pub id: String,
    /// The key hash of the new cluster CA.
    pub ca: String,
    /// The key hashes of the earlier cluster CAs, oldest first. The last is the one that this rotation replaces.
    pub former: Vec<String>,
    pub old: Files,
    pub new: Files,
    /// The certificates with which a client that knows only the old CA verifies those of the new one.
    pub bridge: String,
    /// The names of the servers that were sent the new keys.
    #[serde(default)]
    pub recipients: Vec<String>,
    /// The old CA's signature of `ca`, in base64.
    endorsement: String,
}

impl Rotation {
    /// Whether the new CA is one of `cas`, or one of them chose it as its successor.
    pub(crate) fn is_endorsed_by(&self, cas: &str) -> bool {
        let is_signed = |signature: Vec<u8>| bundle::has_signed(cas, &endorsed_text(&self.ca), &signature);
        bundle::hashes(self.new.get(CA)) == [self.ca.as_str()]
            && (bundle::hashes(cas).contains(&self.ca) || STANDARD.decode(&self.endorsement).is_ok_and(is_signed))
    }
}

fn endorsed_text(ca: &str) -> String {
    format!("coxswain: the next CA is {ca}")
}

/// The last rotation that a machine took part in, and the phase that its files are in.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct State {
    pub rotation: Rotation,
    pub phase: Phase,
}

/// A rotation with its private keys. Only servers have it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Staged {
    pub rotation: Rotation,
    pub keys: Files,
}

impl Staged {
    /// Generates successors for the public files `old`. `supplied` becomes the cluster CA, if it is given.
    pub(crate) fn generate(
        old: Files,
        old_ca: &Authority,
        mut former: Vec<String>,
        supplied: Option<&Pair>,
        now: Timestamp,
    ) -> Result<Self> {
        let (mut new, mut keys) = (Files::default(), Files::default());
        for (file, name) in [("ca", "kubernetes-ca"), ("front-proxy-ca", "front-proxy-ca"), ("store-ca", "store-ca")] {
            // Some clients try only the first CA of a name, so the names differ from the old ones.
            let pair = Authority::generate(&format!("{name}-{}", now.as_second()), AUTHORITY_LIFETIME, now)?;
            new.set(&format!("{file}.crt"), pair.certificate);
            keys.set(&format!("{file}.key"), pair.key);
        }
        if let Some(supplied) = supplied {
            let mut chain = bundle::split(&supplied.certificate).into_iter();
            new.set(CA, chain.next().unwrap_or_default());
            new.set(CHAIN, chain.collect::<String>());
            keys.set(CA_KEY, &supplied.key);
        }
        let token_key = MachineKey::generate()?;
        new.set("sa.pub", pem("PUBLIC KEY", Keys::from_pem(token_key.as_bytes(), &[])?.signing_key().spki()));
        keys.set("sa.key", token_key);

        let new_ca = Authority::from_pem(new.get(CA), keys.get(CA_KEY))?;
        let (id, ca) = (bundle::hashes(new.get(FRONT_PROXY_CA)).concat(), new_ca.public_key_hash());
        former.push(old_ca.public_key_hash());
        ensure!(!former.contains(&ca), "the cluster has used this CA's key before\nhint: request a CA with a new key");
        if former.len() > MAX_FORMER {
            former.remove(1);
        }
        // Under a common root, the new chain is enough. Intermediate CAs are often not allowed to sign other CAs.
        let has_common_root = supplied::verify_server(&new_ca, &[], &new.chain(), &old.chain(), now).is_ok();
        let bridge = if has_common_root { new.chain() } else { old_ca.cross_sign(&new_ca)? };
        let endorsement = STANDARD.encode(old_ca.sign_message(&endorsed_text(&ca))?);
        Ok(Self { rotation: Rotation { id, ca, former, old, new, bridge, recipients: Vec::new(), endorsement }, keys })
    }

    /// The new cluster CA.
    pub fn authority(&self) -> Result<Authority> {
        Authority::from_pem(self.rotation.new.get(CA), self.keys.get(CA_KEY)).context("load the new CA")
    }

    /// Fails if clients that know only the old CA would reject the new one's certificates before the last phase.
    pub fn check_bridge(&self, now: Timestamp) -> Result<()> {
        supplied::verify_server(&self.authority()?, &[], &self.rotation.bridge, &self.rotation.old.chain(), now)
    }
}
