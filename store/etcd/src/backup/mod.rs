//! The store's state as the file in which etcd keeps its own (`member/snap/db`): what `etcdctl snapshot save` gets, and
//! `etcdutl snapshot restore` makes a member of etcd from. And back: the state that such a file has.
//!
//! Members and alarms are not in it: whoever restores it says who the members are.

mod auth;
mod bolt;
mod read;
mod restore;
mod save;

pub use read::Malformed;
pub use restore::state;
pub use save::{Unfinished, save};

use std::iter;

use bolt::{Bucket, Entry, File, Value};
use prost::Message as _;
use store::core::state::{Lease, State};

use crate::keys::{place, stored};
use crate::proto::StoredLease;

/// The release of etcd whose layout of the file this is.
pub const LAYOUT: &str = "3.6.0";

/// The file, planned: its length is known before it is written.
pub fn file(state: &State) -> File<'_> {
    let none = || bucket("", iter::empty);
    let named = |name| Bucket { name, ..none() };
    // In the order of their names.
    File::plan(vec![
        named("alarm"),
        bucket("auth", || auth::about(&state.auth).into_iter()),
        bucket("authRoles", || auth::roles(&state.auth).into_iter()),
        bucket("authUsers", || auth::users(&state.auth).into_iter()),
        named("cluster"),
        bucket("key", || changes(state)),
        bucket("lease", || leases(state).into_iter()),
        named("members"),
        named("members_removed"),
        bucket("meta", || about(state).into_iter()),
    ])
}

fn bucket<'a, I: Iterator<Item = Entry> + 'a>(name: &'static str, entries: impl Fn() -> I + 'a) -> Bucket<'a> {
    Bucket { name, entries: Box::new(move || Box::new(entries())) }
}

/// Every retained change under its revision.
fn changes(state: &State) -> impl Iterator<Item = Entry> {
    state.mvcc.changes().iter().map(|(at, change)| (place(*at, change.deleted), Value::Change(stored(change))))
}

fn leases(state: &State) -> Vec<Entry> {
    let entry = |(id, lease): (&i64, &Lease)| {
        let stored = StoredLease { id: *id, ttl: lease.ttl, remaining_ttl: lease.remaining };
        (id.to_be_bytes().to_vec(), Value::Bytes(stored.encode_to_vec()))
    };
    let mut leases: Vec<Entry> = state.leases.iter().map(entry).collect();
    // A negative number's bytes are larger than a positive one's.
    leases.sort_by(|(a, _), (b, _)| a.cmp(b));
    leases
}

/// How far the log was applied, and up to where history was compacted.
fn about(state: &State) -> Vec<Entry> {
    let number = |number: u64| number.to_be_bytes().to_vec();
    let members: Vec<String> = state.cluster.roles.voters.iter().map(u64::to_string).collect();
    let members = format!(r#"{{"voters":[{}],"auto_leave":false}}"#, members.join(","));
    let compacted = state.mvcc.compacted();
    let compaction = |name| (compacted > 0).then(|| (name, place((compacted, 0), false)));
    // What is marked as scheduled only is done by whoever goes on from here.
    let finished = compaction("finishedCompactRev").filter(|_| !state.mvcc.needs_purge());
    let all = [
        Some(("confState", members.into_bytes())),
        Some(("consistent_index", number(state.applied_index))),
        finished,
        compaction("scheduledCompactRev"),
        Some(("storageVersion", LAYOUT.into())),
        Some(("term", number(state.applied_term))),
    ];
    all.into_iter().flatten().map(|(name, value)| (name.into(), Value::Bytes(value))).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use std::sync::Arc;

    use bytes::Bytes;
    use store::core::auth::{Access, Change, Permission};
    use store::core::mvcc::Mvcc;

    use super::*;

    /// Three levels of pages, values longer than a page, deletions, and history that is compacted.
    fn example() -> State {
        let mut state = State::default();
        let key = |number: u32| Bytes::copy_from_slice(&number.to_be_bytes());
        for number in 0..500 {
            state.mvcc.advance();
            let length = if number % 50 == 0 { 9000 } else { 1500 };
            state.mvcc.put(0, &key(number), vec![number as u8; length].into(), i64::from(number % 3) - 1);
            state.mvcc.put(1, &key(number / 2), Bytes::new(), 0);
        }
        state.mvcc.advance();
        state.mvcc.delete(0, &key(7)).unwrap();
        state.mvcc.compact(100).unwrap();
        for id in [5, -5, 1] {
            state.leases.insert(id, Lease { ttl: 60, remaining: id });
        }
        state.attach_all();
        let auth = Arc::make_mut(&mut state.auth);
        let permission = Permission { access: Access::Write, key: "a".into(), end: "\0".into() };
        let root = || "root".to_owned();
        for change in [
            Change::AddUser { name: root(), password: Some("hash".into()) },
            Change::AddUser { name: "ann".into(), password: None },
            Change::AddRole { name: "writer".into() },
            Change::Grant { role: "writer".into(), permission },
            Change::GrantRole { user: "ann".into(), role: "writer".into() },
            Change::GrantRole { user: root(), role: root() },
            Change::Enable,
        ] {
            auth.apply(change, 0).unwrap();
        }
        state
    }

    fn written(state: &State) -> Vec<u8> {
        let (file, mut bytes) = (file(state), Vec::new());
        file.write(&mut bytes).unwrap();
        assert_eq!(bytes.len() as u64, file.len());
        bytes
    }

    #[test]
    fn a_state_comes_back_as_it_was() {
        for state in [State::default(), example()] {
            let read = super::state(written(&state).into(), true).unwrap();
            let whole = |mvcc: &Mvcc| (mvcc.revision(), mvcc.compacted(), mvcc.bytes());
            assert_eq!(whole(&read.mvcc), whole(&state.mvcc));
            assert!(read.mvcc.changes() == state.mvcc.changes() && read.leases == state.leases);
            assert!(read.attached == state.attached);
            assert_eq!(read.auth, state.auth);
        }
    }

    #[test]
    fn files_that_go_round_in_circles_or_are_cut_are_refused() {
        let whole = written(&example());
        for end in (0..whole.len()).step_by(4096 * 7 + 1000) {
            assert!(super::state(whole[..end].to_vec().into(), true).is_err(), "cut at {end}");
        }
        // Every page below a branch is the branch itself.
        let branch = whole.chunks(4096).position(|page| page[8] == 1).unwrap();
        let mut circle = whole.clone();
        let page = &mut circle[branch * 4096..];
        for element in 0..usize::from(page[10]) {
            page[16 + element * 16 + 8..][..8].copy_from_slice(&(branch as u64).to_le_bytes());
        }
        let refused = super::state(circle.into(), true).err().unwrap().to_string();
        assert!(refused.contains("too deep") || refused.contains("twice"), "{refused}");
    }
}
