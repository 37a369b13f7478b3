//! Reads the state of a transfer that a command of release 0.5 has begun, so that the servers finish or undo it.

use serde::Deserialize;

use crate::standby::State;
use crate::transfer::{Goal, Location, Member, Method, Plan, Transfer};

#[derive(Deserialize)]
struct Stored {
    id: String,
    held: bool,
    #[serde(default)]
    failover: bool,
    /// The node whose copy goes if the transfer ends as it stands.
    other: String,
    aside: bool,
    #[serde(default)]
    renewals: u64,
    prepared: Option<Prepared>,
}

/// The commit that is due if the volume `follows` has moved.
#[derive(Deserialize)]
struct Prepared {
    follows: String,
    commit: Commit,
}

#[derive(Deserialize)]
struct Commit {
    hostname: String,
    path: String,
    aside: bool,
    standby: Option<String>,
}

/// One that was committed or undone becomes a cancelled copy, because both only leave a copy on `other` to remove.
pub(crate) fn transfer(text: &str, volume: &str) -> Option<Transfer> {
    let Stored { id, held, failover, other, aside, renewals, prepared } = json::from_str(text).ok()?;
    let member = |volume: &str, path: &str| Member { volume: volume.into(), path: path.into(), ..Member::default() };
    let mut transfer = Transfer {
        id,
        goal: if failover { Goal::Failover } else { Goal::Move },
        to: other,
        is_cancelled: true,
        location: if held { Location::Held } else { Location::Copying },
        plan: Plan { members: vec![member(volume, "")], ..Plan::default() },
        sets_aside: aside,
        // The command may still be at work.
        driver: "(command)".to_owned(),
        beat: renewals,
        ..Transfer::default()
    };
    if let Some(Prepared { follows, commit }) = prepared {
        let state = commit.standby.and_then(|text| json::from_str::<State>(&text).ok());
        let copied = state.and_then(|state| Some(state.former.last()?.copied));
        let method = match copied {
            Some(copied) => Method::Standby { set: String::new(), copied },
            None if transfer.to.is_empty() => Method::Adopt,
            None => Method::Stopped,
        };
        let members = vec![member(&follows, ""), member(volume, &commit.path)];
        transfer.plan = Plan { members, hostname: commit.hostname, method, ..Plan::default() };
        (transfer.location, transfer.sets_aside) = (Location::Copied, commit.aside);
    }
    Some(transfer)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn each_stored_state_of_0_5_is_read() {
        let read = |fields: &str| Transfer::parse(&format!(r#"{{"id":"1","other":"b",{fields}}}"#), "pvc-2").unwrap();
        let copying = read(r#""held":false,"copying":true,"aside":false,"renewals":7"#);
        assert_eq!((copying.location, copying.beat, copying.is_cancelled), (Location::Copying, 7, true));
        let committed = read(r#""held":false,"aside":true"#);
        assert_eq!((committed.location, &*committed.to, committed.sets_aside), (Location::Copying, "b", true));
        assert!(read(r#""held":true,"failover":true,"aside":false"#).is_fenced());
        let commit = r#"{"hostname":"host-b","path":"/b/pvc-2","other":"a","aside":false}"#;
        let prepared =
            read(&format!(r#""held":true,"aside":false,"prepared":{{"follows":"pvc-1","commit":{commit}}}"#));
        assert_eq!((prepared.location, &*prepared.plan.hostname), (Location::Copied, "host-b"));
        assert_eq!((&*prepared.plan.members[0].volume, &*prepared.plan.members[1].path), ("pvc-1", "/b/pvc-2"));
        assert!(Transfer::parse(r#"{"id":"1"}"#, "pvc-1").is_err());
    }
}
