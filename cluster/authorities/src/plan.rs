//! Decides what a machine's files hold in each phase, and which machines change next. No IO.

use crate::names::{CA, FORMER, PRIVATE, PUBLIC};
use crate::{Files, Phase, Rotation, State, bundle};

/// At most one in this many agents restarts at a time.
const AGENTS_PER_RESTART: usize = 10;

/// The files of a machine in `state`, whichever phase it was in before. `keys` are the new keys, on a server.
pub(crate) fn files(state: &State, keys: Option<&Files>) -> Files {
    let State { rotation, phase } = state;
    let mut files = Files::default();
    for name in PUBLIC.into_iter().filter(|name| keys.is_some() || *name == CA) {
        let (old, new) = (rotation.old.get(name), rotation.new.get(name));
        let content = match phase {
            Phase::Trust => bundle::join(&[old, new]),
            Phase::Issue => bundle::join(&[new, old]),
            Phase::Drop | Phase::Complete => new.to_owned(),
        };
        files.set(name, content);
    }
    if let Some(keys) = keys.filter(|_| *phase >= Phase::Issue) {
        PRIVATE.into_iter().for_each(|name| files.set(name, keys.get(name)));
    }
    files.set(FORMER, rotation.former.join("\n"));
    files
}

/// The first phase that a machine lacks, given the key hashes in its `ca.crt`. `None` if it has dropped the old CA.
pub fn missing_phase(rotation: &Rotation, trusted: &[String]) -> Option<Phase> {
    let old = trusted.iter().position(|hash| rotation.former.last() == Some(hash))?;
    Some(match trusted.iter().position(|hash| *hash == rotation.ca) {
        None => Phase::Trust,
        Some(new) if old < new => Phase::Issue,
        Some(_) => Phase::Drop,
    })
}

/// A node, as far as one phase is concerned.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub name: String,
    pub is_server: bool,
    pub is_ready: bool,
    /// The rotation does not wait for it.
    pub is_left_out: bool,
    /// Its Node has the order for this phase.
    pub is_ordered: bool,
    pub is_done: bool,
}

/// The machines whose turn it is. `machines` are sorted by name, so that concurrent commands choose the same ones.
///
/// Servers go one at a time, so that the store keeps its quorum. They go before the agents, whose certificates they
/// sign. A node that is off or left out holds up no other, and finds its order when it returns.
pub fn due(machines: &[Machine]) -> Vec<&Machine> {
    let mut pending: Vec<&Machine> = machines.iter().filter(|machine| !machine.is_done).collect();
    pending.sort_by_key(|machine| !machine.is_ordered);
    if let Some(server) = pending.iter().find(|machine| machine.is_server && !machine.is_left_out) {
        return vec![*server];
    }
    let (mut running, absent): (Vec<_>, Vec<_>) = pending.into_iter().partition(|it| it.is_ready && !it.is_left_out);
    running.truncate(machines.len().div_ceil(AGENTS_PER_RESTART));
    [running, absent].concat()
}
