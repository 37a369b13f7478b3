//! The certificates with which the servers' stores authenticate each other.

use anyhow::Result;
use apiserver_auth::pki::{Pair, PkiError, Profile, ensure_authority, ensure_pair_for};
use datadir::layout::Layout;
use jiff::{SignedDuration, Timestamp};
use startup::machine::Machine;

/// The authority of the stores alone: who has its certificate writes past all rights.
pub const AUTHORITY: &str = "store-ca";

pub const OWN: &str = "store-peer";

/// Whether this is a server's directory.
pub fn is_server(layout: &Layout) -> std::io::Result<bool> {
    util::fs::exists(layout.pki().join(format!("{AUTHORITY}.key")))
}

/// The store's certificate among its peers, made or renewed when that is due.
pub fn identity(
    layout: &Layout,
    machine: &Machine,
    lifetime: SignedDuration,
    now: Timestamp,
) -> Result<(Pair, Option<PkiError>), PkiError> {
    let names = vec![machine.name.clone(), machine.ip.to_string()];
    let profile = Profile { client: true, ..Profile::server(&machine.name, &names) };
    let (authority, late) = ensure_authority(&layout.pki(), AUTHORITY, AUTHORITY, now)?;
    let (pair, later) = ensure_pair_for(&layout.pki(), OWN, &profile, &authority, lifetime, now)?;
    Ok((pair, late.or(later)))
}
