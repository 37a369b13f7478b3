//! Decisions of a key rotation, from the servers' keys. No IO.

use keys::rotation::{Phase, Rotation};
use keys::stored::UNENCRYPTED;

use super::KeyStatus;

/// Whether a server can read the values that have this key ID.
pub fn can_decrypt(server: &KeyStatus, id: &str) -> bool {
    id == UNENCRYPTED || server.active == id || server.staged.iter().chain(&server.retired).any(|key| key == id)
}

/// Whether a server has done its part of the rotation's phase.
pub fn has_reached(server: &KeyStatus, rotation: &Rotation) -> bool {
    match rotation.phase {
        Phase::Distributing => can_decrypt(server, &rotation.key),
        Phase::Activating | Phase::Complete => server.active == rotation.key,
    }
}

/// Whether to finish this rotation instead of starting another. An unfinished record can also come from a restored
/// snapshot, and then its key may be lost or long retired.
pub fn is_resumable(rotation: &Rotation, servers: &[KeyStatus]) -> bool {
    rotation.phase != Phase::Complete
        && servers.iter().any(|server| can_decrypt(server, &rotation.key))
        && !servers.iter().any(|server| server.retired.contains(&rotation.key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(active: &str, staged: &[&str], retired: &[&str]) -> KeyStatus {
        let ids = |ids: &[&str]| ids.iter().map(|id| (*id).to_owned()).collect();
        KeyStatus { name: String::new(), active: active.to_owned(), staged: ids(staged), retired: ids(retired) }
    }

    #[test]
    fn only_a_rotation_whose_key_is_still_new_is_resumed() {
        let (without, staged) = (server("old", &[], &[]), server("old", &["new"], &[]));
        let (active, retired) = (server("new", &[], &["old"]), server("newer", &[], &["new", "old"]));
        let cases = [
            (Phase::Distributing, [&staged, &without], true),
            (Phase::Activating, [&active, &staged], true),
            (Phase::Activating, [&active, &active], true),
            (Phase::Complete, [&active, &active], false),
            (Phase::Distributing, [&without, &without], false),
            (Phase::Activating, [&retired, &staged], false),
        ];
        for (phase, servers, expected) in cases {
            let rotation = Rotation { key: "new".to_owned(), phase };
            assert_eq!(is_resumable(&rotation, &servers.map(Clone::clone)), expected, "{phase:?} {servers:?}");
        }
    }
}
