//! Who votes, learns and leads: how the leader puts changes of that into the log, and how every member applies them.

use std::sync::Arc;

use raft::eraftpb::{ConfChange, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType};

use super::apply::Applied;
use super::membership::{Change, MemberError, leave_joint};
use super::proposals::PATIENCE;
use super::{Answer, Core, decode_message, raft_error};
use crate::command::{self, Command};
use crate::kv::Error;

/// Who was heard within so many milliseconds counts as active when members change.
const ACTIVE: u64 = 2000;
/// A learner may vote when it has nine tenths of the leader's log, as in etcd.
const READY_TENTHS: u64 = 9;
/// It may not lack more entries than this either. A tenth of a long log is minutes of writes, and a quorum that needs
/// the new voter would commit nothing until it had them.
const READY_LAG: u64 = 5000;

/// Whether a learner may vote, by the last entry that it has and the last that the leader has.
fn has_caught_up(learner: u64, leader: u64) -> bool {
    learner * 10 > leader * READY_TENTHS && leader.saturating_sub(learner) <= READY_LAG
}

impl Core {
    /// Changes who is a member, after the changes before it. Only the leader does.
    pub fn change_members(&mut self, id: u64, change: Change) -> Result<(), Error> {
        if !self.is_leader() {
            return Err(Error::NoLeader);
        }
        self.changes.push_back((id, change, self.now + PATIENCE));
        Ok(())
    }

    /// Proposes the next change of members once the one before it is applied.
    pub(super) fn next_change(&mut self) {
        if !self.is_leader() {
            // These never reached the log, so their callers may ask the next leader instead of waiting for a timeout.
            self.answers.extend(self.changes.drain(..).map(|(id, ..)| (id, Err(Error::NoLeader))));
        }
        while self.is_leader() && !self.raft.raft.has_pending_conf() {
            if self.state.cluster.is_joint() {
                return self.finish_replacing();
            }
            let Some((id, change, until)) = self.changes.pop_front() else { return };
            match self.propose_change(id, &change) {
                Ok(()) => self.changing.push_back((id, until)),
                Err(error) => self.answers.push((id, Err(error))),
            }
        }
    }

    /// Whoever leads a joint configuration ends it, be it not the one who began it. One that is itself replaced hands
    /// over first: it might be gone before anybody knew that its vote is not needed any more.
    fn finish_replacing(&mut self) {
        if self.raft.raft.lead_transferee.is_some() {
            return;
        }
        let stays = self.state.cluster.roles.voters.contains(&self.raft.raft.id);
        let asked = if stays { self.step_entries(vec![leave_joint(None)]) } else { self.transfer_leader(0) };
        if let Err(error) = asked {
            tracing::debug!(%error, "the joint configuration is left at a later turn");
        }
    }

    fn propose_change(&mut self, id: u64, change: &Change) -> Result<(), Error> {
        self.state.cluster.allows(change)?;
        if change.leaver() == Some(self.raft.raft.id) && self.most_advanced().is_some() {
            // Another one leads first, and is asked again.
            return self.transfer_leader(0).and(Err(Error::NoLeader));
        }
        match self.may_change(change) {
            // Followers do not hear each other, so a new leader cannot tell yet which are down. The caller retries.
            Err(MemberError::NotEnoughStarted | MemberError::Unhealthy) if self.is_new_leader() => {
                return Err(Error::NoLeader);
            }
            verdict => verdict?,
        }
        match change.to_entry(id) {
            Some(entry) => self.step_entries(vec![entry]),
            None => self.propose([(id, command::encode(id, &Command::Member(change.clone())))]),
        }
    }

    fn is_new_leader(&self) -> bool {
        !self.leads() || self.now < self.leader_since + ACTIVE
    }

    /// What only the leader can judge: whether the cluster would still have a quorum, and whether a learner has learnt.
    fn may_change(&self, change: &Change) -> Result<(), MemberError> {
        let since = self.now.saturating_sub(ACTIVE);
        let heard = |id: &u64| *id == self.raft.raft.id || self.heard.get(id).is_some_and(|at| *at >= since);
        let matched = |id: u64| self.raft.raft.prs().get(id).map_or(0, |member| member.matched);
        let has_learnt = |id: u64| has_caught_up(matched(id), matched(self.raft.raft.id));
        let voters = &self.state.cluster.roles.voters;
        let (active, all) = (voters.iter().filter(|id| heard(id)).count(), voters.len());
        match change {
            Change::Promote { id } if !has_learnt(*id) => Err(MemberError::NotReady),
            // With the new one there, those after have a quorum if those before have.
            Change::Replace { new, .. } if !has_learnt(*new) || !heard(new) => Err(MemberError::NotReady),
            Change::Add { learner: false, .. } if all > 1 && active < all.div_ceil(2) + 1 => {
                Err(MemberError::Unhealthy)
            }
            Change::Remove { id } if voters.contains(id) && active - usize::from(heard(id)) <= (all - 1) / 2 => {
                Err(MemberError::NotEnoughStarted)
            }
            _ => Ok(()),
        }
    }

    /// Gives the leadership to another voter: this one, or the most advanced for 0.
    pub fn transfer_leader(&mut self, to: u64) -> Result<(), Error> {
        let to = if to == 0 { self.most_advanced().unwrap_or(0) } else { to };
        if !self.state.cluster.roles.voters.contains(&to) {
            return Err(MemberError::BadTransferee.into());
        }
        self.raft.transfer_leader(to);
        Ok(())
    }

    /// Applies an entry that changes roles.
    pub(super) fn apply_roles(&mut self, entry: &Entry) -> Result<(), Error> {
        if entry.get_entry_type() == EntryType::EntryConfChange {
            let change: ConfChange = decode_message(&entry.data)?;
            self.change_roles(&change.context, |core| core.raft.apply_conf_change(&change))?;
        } else {
            let change: ConfChangeV2 = decode_message(&entry.data)?;
            if change.leave_joint() {
                self.leave_joint(&change)?;
            } else {
                self.change_roles(&change.context, |core| core.raft.apply_conf_change(&change))?;
            }
        }
        if self.is_leader() && !self.state.cluster.votes(self.raft.raft.id) {
            self.step_down();
        }
        Ok(())
    }

    /// A change that is not valid (any more) is refused by every member alike; raft then never hears of it.
    fn change_roles(
        &mut self,
        context: &bytes::Bytes,
        tell_raft: impl FnOnce(&mut Core) -> raft::Result<ConfState>,
    ) -> Result<(), Error> {
        let (request, change) = Change::decode(context.clone())?;
        let allowed = self.state.cluster.allows(&change);
        if allowed.is_ok() {
            let roles = tell_raft(self);
            self.set_roles(roles)?;
            Arc::make_mut(&mut self.state.cluster).change(change);
        }
        self.answers.push((request, allowed.map(|()| Answer::Applied(Applied::Done)).map_err(Error::from)));
        Ok(())
    }

    fn leave_joint(&mut self, leave: &ConfChangeV2) -> Result<(), Error> {
        let stays = (!leave.context.is_empty()).then(|| Change::decode(leave.context.clone())).transpose()?;
        let stays = stays.map(|(_, change)| change.member());
        let outgoing: Vec<u64> = self.state.cluster.outgoing().copied().collect();
        let roles = self.raft.apply_conf_change(leave);
        self.set_roles(roles)?;
        for id in outgoing {
            if stays == Some(id) {
                let vote = ConfChange { change_type: ConfChangeType::AddNode, node_id: id, ..Default::default() };
                let roles = self.raft.apply_conf_change(&vote);
                self.set_roles(roles)?;
            } else {
                Arc::make_mut(&mut self.state.cluster).change(Change::Remove { id });
            }
        }
        Ok(())
    }

    fn set_roles(&mut self, roles: raft::Result<ConfState>) -> Result<(), Error> {
        let mut roles = roles.map_err(|error| raft_error("change members", &error))?;
        // Raft names them in any order; members are to have the same state.
        let ConfState { voters, learners, voters_outgoing, learners_next, .. } = &mut roles;
        [voters, learners, voters_outgoing, learners_next].into_iter().for_each(|ids| ids.sort_unstable());
        self.raft.mut_store().set_members(roles.clone());
        Arc::make_mut(&mut self.state.cluster).roles = roles;
        Ok(())
    }

    /// This member leads and was removed: the most advanced of the others campaigns at once. (Raft would go on to count
    /// this one's entries, and finds no such member.)
    fn step_down(&mut self) {
        if let Some(next) = self.most_advanced() {
            self.raft.raft.send_timeout_now(next);
        }
        let term = self.raft.raft.term;
        self.raft.raft.become_follower(term, raft::INVALID_ID);
    }

    fn most_advanced(&self) -> Option<u64> {
        let matched = |id: &u64| self.raft.raft.prs().get(*id).map_or(0, |member| member.matched);
        let others = self.state.cluster.roles.voters.iter().copied().filter(|id| *id != self.raft.raft.id);
        others.max_by_key(matched)
    }
}

#[cfg(test)]
mod tests {
    use super::has_caught_up;

    #[test]
    fn a_learner_votes_only_near_the_end_of_the_log() {
        assert!(!has_caught_up(0, 10));
        assert!(has_caught_up(95, 100));
        assert!(!has_caught_up(1_150_000, 1_200_000));
        assert!(has_caught_up(1_199_000, 1_200_000));
    }
}
