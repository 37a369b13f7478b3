//! Reads Kubernetes objects directly from a state of the store, for work that is done while no API server runs.

use std::collections::BTreeMap;

use apiserver_auth::Transformer as _;
use apiserver_auth::seal::{AesGcm, SealError};
use bytes::Bytes;
use json::Value;
use store::core::change::Change;
use store::core::state::State;
use store::keys::KeyRange;

pub const CLAIMS: &str = "/registry/persistentvolumeclaims/";
pub const LEASES: &str = "/registry/leases/";
pub const NODES: &str = "/registry/minions/";
pub const PODS: &str = "/registry/pods/";
pub const SERVER_ADDRESSES: &str = "/registry/masterleases/";
pub const SHARED_IMAGES: &str = "/registry/coxswain.io/sharedimages/";
pub const VOLUMES: &str = "/registry/persistentvolumes/";
const SECRETS: &str = "/registry/secrets/";

/// An object and its key in the store.
#[derive(Clone, Debug, PartialEq)]
pub struct Stored {
    pub key: Bytes,
    pub value: Value,
}

impl Stored {
    pub fn name(&self) -> &str {
        views::Object::of(&self.value).metadata().name()
    }
}

/// The current values of the keys below `prefix`, which ends with a slash.
pub fn below<'a>(state: &'a State, prefix: &str) -> Vec<&'a Change> {
    let end = format!("{}0", prefix.trim_end_matches('/'));
    let range = KeyRange::new(prefix.to_owned().into(), end.into());
    state.mvcc.live(&range).map(|change| &**change).collect()
}

/// The objects below `prefix`, decoded one at a time. Values that are not JSON are left out.
pub fn objects<'a>(state: &'a State, prefix: &str) -> impl Iterator<Item = Stored> + use<'a> {
    below(state, prefix).into_iter().filter_map(|change| {
        let value = json::from_slice(&change.value()).ok()?;
        Some(Stored { key: Bytes::copy_from_slice(&change.key), value })
    })
}

/// Warns of the Secrets that `key_file`, the content of an `encryption.key`, does not decrypt: one line per cause.
pub fn undecryptable_secrets(state: &State, key_file: &str) -> Vec<String> {
    let keys = AesGcm::from_file_content(key_file).ok();
    let mut causes = BTreeMap::<String, usize>::new();
    for secret in below(state, SECRETS) {
        let value = secret.value();
        let error = match &keys {
            Some(keys) => keys.open(&secret.key, &value).err(),
            None => apiserver_auth::seal::key_id(&value).map(|id| SealError::UnknownKey(id.to_owned())),
        };
        let cause = match error {
            Some(SealError::UnknownKey(id)) => format!("key {id} is not in pki/encryption.key"),
            Some(_) => "the stored data is damaged".to_owned(),
            None => continue,
        };
        *causes.entry(cause).or_default() += 1;
    }
    let line = |(cause, count)| format!("{} cannot be decrypted: {cause}", crate::count(count, "Secret"));
    causes.into_iter().map(line).collect()
}
