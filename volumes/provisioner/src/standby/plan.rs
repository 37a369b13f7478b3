//! Pure: which volumes share a standby copy, which node gets it, and what their state becomes.

use std::cmp::Reverse;

use json::Value;
use views::core::v1::{Node, PersistentVolume, Pod};
use volume_api::standby::{CopyStatus, MAX_DELAY_SECONDS, Phase, Place, State};
use volume_transfer::objects;
use volume_transfer::standby::state_of;

const ZONE: &str = "topology.kubernetes.io/zone";
/// A copy is rebuilt elsewhere when its node has not been Ready for this long. A reboot is often shorter.
pub const LOST_SECONDS: i64 = 60;
/// With fewer servers, the loss of one stops the control plane.
const REDUNDANT_SERVERS: usize = 3;
/// The oldest entries are dropped from the lists of copies. `cox volume list` then shows those as leftovers.
const MAX_PLACES: usize = 8;
/// The time of a copy is computed from its age, so it varies by this much without a change.
const JITTER_SECONDS: u64 = 5;

fn claim_of(volume: PersistentVolume<'_>) -> &str {
    volume.spec().claim_ref().name()
}

fn set_of(volume: PersistentVolume<'_>) -> Option<String> {
    Some(state_of(volume)?.place?.set)
}

/// `volume`, and those of `neighbours` that share a Pod or a copy with it, directly or through another one. They are in
/// the order of their names. The neighbours are the volumes with a standby of the same node and namespace.
pub fn members<'a>(
    volume: PersistentVolume<'a>,
    neighbours: &[PersistentVolume<'a>],
    pods: &[Value],
) -> Vec<PersistentVolume<'a>> {
    let (mut found, mut done) = (vec![volume], 0);
    while let Some(&next) = found.get(done) {
        let users: Vec<Pod<'_>> = pods.iter().map(Pod::of).filter(|pod| objects::uses(*pod, claim_of(next))).collect();
        for &other in neighbours {
            let is_tied = users.iter().any(|pod| objects::uses(*pod, claim_of(other)))
                || set_of(next).is_some_and(|set| set_of(other) == Some(set));
            if is_tied && !found.iter().any(|known| known.metadata().name() == other.metadata().name()) {
                found.push(other);
            }
        }
        done += 1;
    }
    found.sort_unstable_by_key(|volume| volume.metadata().name());
    found
}

/// What the choice of a node depends on.
pub struct Demand<'a> {
    pub home: Node<'a>,
    /// The Pods that use the volumes.
    pub users: Vec<Pod<'a>>,
    /// All Pods of the namespace that have a claim.
    pub pods: &'a [Value],
    pub is_automatic: bool,
    /// How many nodes are servers.
    pub servers: usize,
}

impl Demand<'_> {
    /// Why a node is not to get, or keep, the copy, whatever the Pods need. `unready_seconds` is how long it has not
    /// been Ready.
    pub fn objection(&self, node: &volume_machine::Node, unready_seconds: i64) -> Option<&'static str> {
        let is_lost = node.is_out_of_service || unready_seconds >= LOST_SECONDS;
        if is_lost { Some("it is not Ready") } else { node.is_cordoned.then_some("it is cordoned") }
    }

    /// Nodes with a lower rank are better.
    pub fn rank(&self, node: Node<'_>) -> impl Ord + use<> {
        let zone = |node: Node<'_>| node.metadata().labels().get(ZONE).map(str::to_owned);
        let owner = |pod: Pod<'_>| pod.metadata().controller().map(|owner| owner.uid().to_owned());
        let is_sibling =
            |pod: Pod<'_>| owner(pod).is_some() && self.users.iter().any(|user| owner(*user) == owner(pod));
        let mut there = self.pods.iter().map(Pod::of).filter(|pod| pod.spec().node_name() == node.metadata().name());
        let is_other_zone = zone(node).is_some() && zone(node) != zone(self.home);
        // An agent can renew the lease while all servers are down.
        let is_server = self.is_automatic && node.metadata().labels().get(views::CONTROL_PLANE_LABEL).is_some();
        // Without a Pod, nothing says which taints it tolerates.
        let is_doubtful = self.users.is_empty() && !node.spec().taints().is_empty();
        (
            self.is_automatic && self.is_vital(node),
            is_doubtful,
            Reverse(is_other_zone),
            is_server,
            there.any(is_sibling),
        )
    }

    /// Whether the control plane stops with this node.
    fn is_vital(&self, node: Node<'_>) -> bool {
        self.servers < REDUNDANT_SERVERS && node.metadata().labels().get(views::CONTROL_PLANE_LABEL).is_some()
    }

    /// Why a failover to `standby` would not start the Pod, or cannot be automatic. `stranded` is another local-path
    /// claim of the Pods that has no standby with these.
    pub fn obstacle(&self, standby: Node<'_>, stranded: Option<&str>) -> Option<String> {
        if let Some(claim) = stranded {
            return Some(format!("its Pod also needs claim {claim}, which has no standby"));
        } else if !self.is_automatic {
            return None;
        } else if let Some(pod) = self.users.iter().find(|pod| pod.metadata().controller().is_none()) {
            return Some(format!("Pod {} has no controller that would start it again", pod.metadata().name()));
        }
        // The volume's node could not tell the loss of such a standby from being cut off, and would stop the app.
        let vital = [self.home, standby].into_iter().find(|node| self.is_vital(*node))?.metadata().name();
        Some(format!(
            "automatic failover needs three servers, or the volume and its copy on agents; {vital} is a server"
        ))
    }
}

/// Gives the volume's copy another place, or none. A whole copy is kept until the new one is, if it `stays_usable`.
pub fn relocate(state: &mut State, place: Option<&Place>, stays_usable: bool) {
    if state.place.as_ref() == place {
        return;
    }
    let is_whole = state.phase != Phase::Pending;
    if let Some(old) = std::mem::replace(&mut state.place, place.cloned()) {
        if is_whole && stays_usable { &mut state.earlier } else { &mut state.obsolete }.insert(0, old);
    }
    state.earlier.truncate(MAX_PLACES);
    state.obsolete.truncate(MAX_PLACES);
    (state.phase, state.copied, state.problem, state.lease) = (Phase::Pending, None, None, None);
}

/// What the controller has learnt of a copy.
pub enum Observation<'a> {
    /// Its node has responded. The text is why the volume's node has not.
    Reported(Option<&'a CopyStatus>, Option<&'a str>),
    /// Why it has not, and the copy's time when it last did.
    Unknown(&'a str, Option<i64>),
}

/// Updates the phase of `volume`'s copy. It stays `Current` through a failure that is shorter than the allowed delay.
pub fn observe(state: &mut State, volume: &str, observation: &Observation<'_>, interval: u64, now: i64) {
    let (copied, problem) = match *observation {
        Observation::Reported(copy, of_home) => {
            let problem = of_home.or(copy.and_then(|copy| copy.error.as_deref()));
            let Some(copy) = copy.filter(|copy| copy.has(volume)) else {
                (state.phase, state.copied, state.problem) = (Phase::Pending, None, problem.map(str::to_owned));
                return;
            };
            state.obsolete.append(&mut state.earlier);
            (Some(now.saturating_sub_unsigned(copy.age_seconds)), problem)
        }
        Observation::Unknown(why, _) if state.phase == Phase::Pending => return state.problem = Some(why.to_owned()),
        Observation::Unknown(why, copied) => (copied.or(state.copied), Some(why)),
    };
    if copied.is_some_and(|copied| now.saturating_sub(copied) <= (interval + MAX_DELAY_SECONDS).cast_signed()) {
        (state.phase, state.copied, state.problem) = (Phase::Current, None, None);
        return;
    }
    let is_same = state.copied.zip(copied).is_some_and(|(old, new)| old.abs_diff(new) <= JITTER_SECONDS);
    state.copied = if is_same { state.copied } else { copied };
    state.problem = Some(problem.unwrap_or("an update takes longer than its interval").to_owned());
    state.phase = Phase::Behind;
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    fn node(name: &str, labels: Value, spec: Value) -> Value {
        json!({"metadata": {"name": name, "labels": labels}, "spec": spec,
            "status": {"conditions": [{"type": "Ready", "status": "True"}]}})
    }

    fn demand(home: &Value, servers: usize) -> Demand<'_> {
        Demand { home: Node::of(home), users: Vec::new(), pods: &[], is_automatic: true, servers }
    }

    #[test]
    fn another_zone_is_preferred_unless_the_control_plane_would_stop_with_its_node() {
        let home = node("home", json!({ZONE: "a"}), json!({}));
        let near = node("near", json!({ZONE: "a"}), json!({}));
        let far = node("far", json!({ZONE: "b", views::CONTROL_PLANE_LABEL: ""}), json!({}));
        let (near, far) = (Node::of(&near), Node::of(&far));
        assert!(demand(&home, 3).rank(far) < demand(&home, 3).rank(near));
        assert!(demand(&home, 1).rank(far) > demand(&home, 1).rank(near));
        assert_eq!(demand(&home, 3).obstacle(far, None), None);
        assert!(demand(&home, 2).obstacle(far, None).is_some_and(|why| why.ends_with("far is a server")));
    }

    #[test]
    fn a_copy_leaves_a_drained_or_lost_node_but_not_one_that_restarts() {
        let home = node("home", json!({}), json!({}));
        for (is_cordoned, unready_seconds, leaves) in
            [(false, LOST_SECONDS - 1, false), (false, LOST_SECONDS, true), (true, 0, true)]
        {
            let node = volume_machine::Node { is_cordoned, ..Default::default() };
            assert_eq!(demand(&home, 3).objection(&node, unready_seconds).is_some(), leaves, "{node:?}");
        }
    }

    #[test]
    fn the_state_changes_only_when_the_copy_falls_behind_or_catches_up() {
        let place = |node: &str| Place { node: node.to_owned(), set: node.to_owned() };
        let mut state = State { place: Some(place("a")), phase: Phase::Current, ..State::default() };
        relocate(&mut state, Some(&place("b")), true);
        assert_eq!((state.phase, &state.earlier[..]), (Phase::Pending, &[place("a")][..]));
        let see = |state: &mut State, age_seconds: u64, now: i64| {
            let copy = CopyStatus { volumes: vec!["pvc-1".to_owned()], age_seconds, ..CopyStatus::default() };
            observe(state, "pvc-1", &Observation::Reported(Some(&copy), None), 30, now);
            (state.phase, state.copied)
        };
        assert_eq!(see(&mut state, 1, 1000), (Phase::Current, None));
        assert_eq!((state.earlier.len(), state.obsolete.len()), (0, 1));
        observe(&mut state, "pvc-1", &Observation::Unknown("timeout", Some(999)), 30, 1010);
        assert_eq!(state.phase, Phase::Current);
        assert_eq!(see(&mut state, 100, 1100), (Phase::Behind, Some(1000)));
        assert_eq!(see(&mut state, 109, 1110), (Phase::Behind, Some(1000)));
        assert_eq!(see(&mut state, 3, 1120), (Phase::Current, None));
    }
}
