//! Which hosts an upgrade changes, and in which order. No IO.

use anyhow::{Result, bail};
use semver::Version;

use crate::package::Installed;

/// The first release that `cox cluster` can check and restart.
const OLDEST: Version = Version::new(0, 2, 0);
/// The first release that serves Kubernetes 1.37.
const FIRST_WITH_1_37: Version = Version::new(0, 4, 1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Replace,
    /// An interrupted run has restarted it with the new binary, which has yet to prove healthy.
    Verify,
}

/// What a host needs in order to run the binary with this checksum.
pub fn action(installed: &Installed, checksum: &str) -> Option<Action> {
    if installed.file != checksum || installed.running != checksum {
        return Some(Action::Replace);
    }
    installed.is_unfinished.then_some(Action::Verify)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// To a newer version, or to another build of the same one.
    Up,
    Down,
}

/// Fails for a downgrade that was not asked for, and for a version that is too old.
pub fn direction(from: Option<&Version>, to: &Version, allow_downgrade: bool) -> Result<Direction> {
    if let Some(version) = from.into_iter().chain([to]).find(|version| **version < OLDEST) {
        bail!("`cox cluster` needs {OLDEST} or later, not {version}\nhint: the upgrade guide has the manual steps");
    }
    match from.filter(|from| *from > to) {
        None => Ok(Direction::Up),
        Some(_) if allow_downgrade => Ok(Direction::Down),
        Some(from) => bail!(
            "it runs {from}, so {to} would be a downgrade\nhint: use a newer cox or --package, or pass \
             --allow-downgrade"
        ),
    }
}

/// Whether the change takes a server back from Kubernetes 1.37 to 1.36.
pub fn returns_to_1_36(from: Option<&Version>, to: &Version) -> bool {
    from.is_some_and(|from| *from >= FIRST_WITH_1_37) && *to < FIRST_WITH_1_37
}

/// What decides a host's turn.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    pub is_server: bool,
    pub is_leader: bool,
    pub action: Action,
}

impl Candidate {
    /// The lowest goes next. No agent is ever newer than a server, and the leader changes only once.
    pub fn rank(self, direction: Direction) -> impl Ord {
        (self.action == Action::Replace, self.is_server == (direction == Direction::Down), self.is_leader)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_host_is_done_only_when_it_runs_the_binary_and_was_verified() {
        for (file, running, is_unfinished, expected) in [
            ("new", "new", false, None),
            ("old", "old", false, Some(Action::Replace)),
            ("new", "old", false, Some(Action::Replace)),
            ("old", "new", true, Some(Action::Replace)),
            ("new", "new", true, Some(Action::Verify)),
        ] {
            let installed = Installed { file: file.into(), running: running.into(), version: None, is_unfinished };
            assert_eq!(action(&installed, "new"), expected, "{installed:?}");
        }
    }

    #[test]
    fn a_downgrade_must_be_asked_for() {
        for (from, to, allowed, expected) in [
            ("0.3.0", "0.3.0", false, Some(Direction::Up)),
            ("0.9.0", "0.10.0", false, Some(Direction::Up)),
            ("0.3.0", "0.3.0-rc.1", false, None),
            ("0.3.0", "0.2.0", false, None),
            ("0.3.0", "0.2.0", true, Some(Direction::Down)),
            ("0.1.0", "0.3.0", true, None),
        ] {
            let found = direction(Some(&from.parse().unwrap()), &to.parse().unwrap(), allowed);
            assert_eq!(found.ok(), expected, "{from} to {to}");
        }
    }

    #[test]
    fn only_a_step_across_the_kubernetes_version_returns_to_1_36() {
        for (from, to, expected) in
            [("0.4.1", "0.4.0", true), ("0.5.0", "0.3.0", true), ("0.5.0", "0.4.1", false), ("0.4.0", "0.3.0", false)]
        {
            assert_eq!(returns_to_1_36(Some(&from.parse().unwrap()), &to.parse().unwrap()), expected, "{from} to {to}");
        }
    }

    #[test]
    fn agents_follow_the_leader_unless_the_version_goes_down() {
        let follower = Candidate { is_server: true, is_leader: false, action: Action::Replace };
        let (leader, agent) = (Candidate { is_leader: true, ..follower }, Candidate { is_server: false, ..follower });
        let resumed = Candidate { action: Action::Verify, ..leader };
        for (direction, order) in
            [(Direction::Up, [resumed, follower, leader, agent]), (Direction::Down, [resumed, agent, follower, leader])]
        {
            assert!(order.is_sorted_by(|a, b| a.rank(direction) < b.rank(direction)), "{direction:?}");
        }
    }
}
