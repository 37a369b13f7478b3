//! Members that come and go while clients go on.

use history::Operation;
use raft::eraftpb::ConfState;

use super::{Cluster, Member};
use crate::core::cluster::Member as Named;
use crate::core::membership::Change;
use crate::engine::Input;

impl Cluster {
    /// Another member takes the place of `old`. One that will not come back goes first.
    pub(super) fn replace(&mut self, old: u64, is_lost: bool) {
        self.newest_member += 1;
        let id = self.newest_member;
        let member = Named { id, peer_urls: vec![format!("https://{id}:2380")], ..Named::default() };
        let (add, promote) = (Change::Add { member, learner: true }, Change::Promote { id });
        if is_lost {
            self.moves.extend([Change::Remove { id: old }, add, promote]);
        } else if (old + id) % 2 == 1 {
            self.moves.extend([add, Change::Replace { old, new: id }]);
        } else {
            self.moves.extend([add, promote, Change::Remove { id: old }]);
        }
    }

    /// Asks the leader for the next change until somebody has applied it.
    pub(super) fn go_on_moving(&mut self) {
        let Some(change) = self.moves.front().cloned() else { return };
        let is_made =
            |member: &Member| member.engine.as_ref().is_some_and(|engine| engine.state().cluster.has_made(&change));
        if self.members.values().any(is_made) {
            self.moves.pop_front();
            match change {
                Change::Add { member, .. } => self.found(member.id, ConfState::default()),
                Change::Remove { id } | Change::Replace { old: id, .. } => {
                    // It may go on for a while, and not know.
                    let until = self.now + self.random.below(2000);
                    self.members.get_mut(&id).unwrap().leaves_at = Some(until);
                }
                Change::Promote { .. } | Change::Update { .. } => {}
            }
        } else if self.random.below(5) == 0 {
            let number = self.number();
            let leads = |member: &&mut Member| member.engine.as_ref().is_some_and(|engine| engine.is_leader());
            if let Some(leader) = self.members.values_mut().find(leads) {
                leader.inbox.push((number, Input::ChangeMembers(change)));
            }
        }
    }

    /// Whoever was removed ends when it learns of it, or when somebody switches it off.
    pub(super) fn part(&mut self) {
        let (now, is_calm) = (self.now, self.is_calm);
        let is_over = |id: u64, member: &Member| {
            let knows = member.engine.as_ref().is_some_and(|engine| engine.state().cluster.removed.contains(&id));
            member.leaves_at.is_some_and(|at| at <= now || is_calm || knows || member.engine.is_none())
        };
        let gone: Vec<u64> =
            self.members.iter().filter(|(id, member)| is_over(**id, member)).map(|(id, _)| *id).collect();
        for id in gone {
            self.end(id);
            self.members.remove(&id);
        }
    }

    /// Says for the checker what each member has at the end.
    pub(super) fn ask_everybody(&mut self) {
        let ids: Vec<u64> = self.members.keys().copied().collect();
        for id in ids {
            let range = history::Range { keys: history::Keys::all(), serializable: true, ..Default::default() };
            let (call, request) = (self.time(), history::Request::Range(range.clone()));
            let member = self.members[&id].process;
            self.history.operations.push(Operation { client: 99, member, call, request, reply: None });
            self.read(self.history.operations.len() - 1, &range, id);
        }
    }
}
