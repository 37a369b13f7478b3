//! What the members' health means for the quorum, and whether a member may be removed. No IO.

use std::fmt;
use std::time::Duration;

use control_plane::members::Member;

const QUORUM_HINT: &str = "hint: start the servers that are down. If they are gone for good, stop this server and run \
    `cox store recover --force-new-cluster --data-dir DIR`";

/// A server as this machine sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// Its store responds, and its `/readyz` passes.
    Healthy,
    /// Its store responds, so it can vote, but its API server is starting or not ready.
    NotReady,
    Unreachable,
}

impl Health {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "Healthy",
            Self::NotReady => "NotReady",
            Self::Unreachable => "Unreachable",
        }
    }
}

#[derive(Clone, Debug)]
pub struct Row {
    pub member: Member,
    pub health: Health,
    /// How long its store's writes take, if its disk is slow.
    pub slow_disk: Option<Duration>,
}

impl Row {
    /// The member's ID as etcd's tools print it.
    pub fn id(&self) -> String {
        format!("{:x}", self.member.id)
    }
}

/// All members with their health.
#[derive(Clone, Debug)]
pub struct Observed {
    pub rows: Vec<Row>,
    /// The ID of this machine's member.
    pub local: u64,
    /// `None` if this machine's server knows no leader, or could not be asked.
    pub leader: Option<u64>,
}

/// Why a member is not removed.
#[derive(Debug, PartialEq, Eq)]
pub enum Refusal {
    NotFound {
        members: Vec<String>,
    },
    Ambiguous,
    OnlyServer,
    ThisMachine,
    /// A membership change is a write, so it needs the quorum from before it.
    NoQuorum {
        summary: String,
    },
    WouldLoseQuorum {
        reachable: usize,
        remaining: usize,
    },
    Running,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFound { members } => write!(
                f,
                "it is not a member; the members are {}\nhint: to remove an agent, or the Node of a former server, \
                 run `kubectl delete node NAME`",
                members.join(", ")
            ),
            Self::Ambiguous => f.write_str("several members have that name\nhint: pass an ID from `cox member list`"),
            Self::OnlyServer => {
                f.write_str("it is the only server\nhint: `cox reset` deletes the whole cluster with its volumes")
            }
            Self::ThisMachine => f.write_str("it is this machine\nhint: run the command on a server that stays"),
            Self::NoQuorum { summary } => f.write_str(summary),
            Self::WouldLoseQuorum { reachable, remaining } => write!(
                f,
                "the cluster would lose quorum: only {reachable} of the {remaining} remaining servers would be \
                 reachable\nhint: first start or remove the servers that are down"
            ),
            Self::Running => f.write_str(
                "it is running\nhint: drain its Node and stop it with `cox down --pods` first. If the quorum needs \
                 it to run, as with two servers, pass --force",
            ),
        }
    }
}

impl Observed {
    pub fn voters(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| !row.member.is_learner)
    }

    pub fn reachable_voters(&self) -> usize {
        self.voters().filter(|row| row.health != Health::Unreachable).count()
    }

    /// How many voters must run.
    pub fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// A healthy server proves a quorum where this machine's could not be asked for the leader.
    pub fn has_quorum(&self) -> bool {
        let is_any_healthy = self.rows.iter().any(|row| row.health == Health::Healthy);
        self.leader.is_some() || (is_any_healthy && self.reachable_voters() >= self.quorum())
    }

    pub fn role(&self, row: &Row) -> &'static str {
        match self.leader {
            _ if row.member.is_learner => "learner",
            Some(leader) if leader == row.member.id => "leader",
            Some(_) => "follower",
            None => "voter",
        }
    }

    /// The state of the quorum, with a hint if it is lost.
    pub fn summary(&self) -> String {
        let (voters, reachable, quorum) = (self.voters().count(), self.reachable_voters(), self.quorum());
        let counts = format!("{reachable} of {voters} servers reachable, {quorum} needed");
        if voters == 1 {
            return "This is the only server. Others can join it while it runs as `cox server`.".to_owned();
        }
        let slow = self.rows.iter().find(|row| row.slow_disk.is_some());
        if let Some(slow) = slow.filter(|_| !self.has_quorum() && reachable >= quorum) {
            let name = &slow.member.name;
            return format!("no quorum: {counts}, but they have no leader\nhint: check the slow disk of server {name}");
        }
        match reachable.saturating_sub(quorum) {
            _ if !self.has_quorum() && reachable < quorum => format!("no quorum: {counts}\n{QUORUM_HINT}"),
            _ if !self.has_quorum() => format!(
                "no quorum: {counts}, but they have no leader\nhint: if this lasts, check that the servers reach \
                 each other on TCP port 2380, and read their logs"
            ),
            0 => format!("Quorum: {counts}. The loss of another would stop the cluster."),
            spare => format!("Quorum: {counts}. The cluster tolerates the loss of {spare}."),
        }
    }

    /// Lines for `cox status`.
    pub fn problems(&self) -> Vec<String> {
        if self.rows.len() == 1 {
            return Vec::new();
        }
        let down = self.rows.iter().filter(|row| row.health == Health::Unreachable);
        let down = down.map(|row| format!("server {} is unreachable; see `cox member list`", row.member.name));
        let quorum = (!self.has_quorum()).then(|| self.summary().replace("\nhint:", ";"));
        quorum.into_iter().chain(down).collect()
    }

    /// A line for `cox status` about each server whose disk is slow.
    pub fn slow_disks(&self) -> Vec<String> {
        let describe = |row: &Row| {
            Some(format!(
                "server {} has a slow disk: the store waits up to {:.1} s for a sync; reduce other load on that disk, \
                 or move the data directory to a faster one",
                row.member.name,
                row.slow_disk?.as_secs_f64()
            ))
        };
        self.rows.iter().filter_map(describe).collect()
    }

    /// The cluster after a removal.
    pub fn without(&self, id: u64) -> Self {
        Self { rows: self.rows.iter().filter(|row| row.member.id != id).cloned().collect(), ..*self }
    }

    /// Finds the member with this name or ID, if it may be removed. `force` allows one that is running.
    pub fn removable(&self, name: &str, force: bool) -> Result<&Row, Refusal> {
        let matches: Vec<&Row> = self.rows.iter().filter(|row| row.member.name == name || row.id() == name).collect();
        let row = match matches.as_slice() {
            [row] => *row,
            [] => {
                let members = self.rows.iter().map(|row| row.member.name.clone()).collect();
                return Err(Refusal::NotFound { members });
            }
            _ => return Err(Refusal::Ambiguous),
        };
        let after = self.without(row.member.id);
        if after.rows.is_empty() {
            Err(Refusal::OnlyServer)
        } else if row.member.id == self.local {
            Err(Refusal::ThisMachine)
        } else if !self.has_quorum() {
            Err(Refusal::NoQuorum { summary: self.summary() })
        } else if after.reachable_voters() < after.quorum() {
            Err(Refusal::WouldLoseQuorum { reachable: after.reachable_voters(), remaining: after.voters().count() })
        } else if row.health != Health::Unreachable && !force {
            Err(Refusal::Running)
        } else {
            Ok(row)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter for each of m1, m2, …: Healthy, NotReady, Unreachable, or an unreachable Learner. m1 is local.
    fn cluster(letters: &str, leader: Option<u64>) -> Observed {
        let rows = (1..).zip(letters.chars()).map(|(number, letter)| {
            let (id, name, is_learner) = (0xa0 + number, format!("m{number}"), letter == 'L');
            let health = match letter {
                'H' => Health::Healthy,
                'N' => Health::NotReady,
                _ => Health::Unreachable,
            };
            Row {
                member: Member { id, name, peer_urls: Vec::new(), api_url: None, is_learner },
                health,
                slow_disk: None,
            }
        });
        Observed { rows: rows.collect(), local: 0xa1, leader }
    }

    #[test]
    fn removals_keep_the_quorum() {
        let would_lose = |reachable, remaining| Err(Refusal::WouldLoseQuorum { reachable, remaining });
        let cases = [
            ("HHU", "m3", false, Ok(0xa3)),
            ("HHU", "a3", false, Ok(0xa3)),
            ("HHU", "m2", true, would_lose(1, 2)),
            ("HHHUU", "m2", true, would_lose(2, 4)),
            ("HHHUU", "m5", false, Ok(0xa5)),
            ("HHH", "m2", false, Err(Refusal::Running)),
            ("HHN", "m3", false, Err(Refusal::Running)),
            ("HH", "m2", true, Ok(0xa2)),
            ("HL", "m2", false, Ok(0xa2)),
            ("HHH", "m1", true, Err(Refusal::ThisMachine)),
            ("H", "m1", true, Err(Refusal::OnlyServer)),
            ("H", "m9", true, Err(Refusal::NotFound { members: vec!["m1".to_owned()] })),
        ];
        for (letters, name, force, expected) in cases {
            let observed = cluster(letters, Some(0xa1));
            assert_eq!(observed.removable(name, force).map(|row| row.member.id), expected, "{letters} {name}");
        }
        assert!(matches!(cluster("NUU", None).removable("m2", true), Err(Refusal::NoQuorum { .. })));
    }

    #[test]
    fn a_slow_disk_is_named_instead_of_the_peer_port() {
        let mut observed = cluster("NNU", None);
        observed.rows[1].slow_disk = Some(Duration::from_millis(1500));
        assert!(observed.summary().ends_with("no leader\nhint: check the slow disk of server m2"));
        assert!(observed.slow_disks().concat().starts_with("server m2 has a slow disk: the store waits up to 1.5 s"));
    }

    #[test]
    fn the_summary_states_what_the_cluster_tolerates() {
        let cases = [
            ("HHH", Some(0xa1), "tolerates the loss of 1"),
            ("HHHL", Some(0xa1), "3 of 3 servers"),
            ("HHU", Some(0xa1), "loss of another would stop"),
            ("HHH", None, "tolerates the loss of 1"),
            ("NUU", None, "no quorum: 1 of 3 servers reachable, 2 needed\nhint: start"),
            ("NNU", None, "they have no leader"),
            ("H", Some(0xa1), "the only server"),
        ];
        for (letters, leader, expected) in cases {
            let summary = cluster(letters, leader).summary();
            assert!(summary.contains(expected), "{letters}: {summary}");
        }
    }
}
