//! The steps of a volume without a transfer: the chores of earlier ones, and the handovers and failovers that no user
//! asks for.

use std::time::Duration;

use volume_api::standby::{Former, Place};
use volume_api::transfer::{Chore, Goal, Task, Transfer};

use crate::{Action, Attempt, Call, Data, Flow, Halt, Health, Machine, Manner, View, Volume, act, standby, transfer};

/// How often a volume is looked at while its home is in trouble. Reports of copies arrive only when they are asked for.
const POLL: Duration = Duration::from_secs(1);
const BLOCKED_POLL: Duration = Duration::from_secs(5);
const UNDONE_PAUSE: Duration = Duration::from_secs(30);
/// The result of a call is used at once, or not at all.
const FRESH: Duration = Duration::from_secs(3);

impl Machine {
    pub(crate) fn at_home(&mut self, view: &View) -> Action {
        self.forget(FRESH, |_| true);
        let chores = self.chores(view);
        if let Some(action @ (Action::Call(_) | Action::Write(_))) = chores {
            return action;
        }
        let is_troubled = view.volume.standby.place.is_some()
            && (view.home().health != Health::Ready || view.home().is_cordoned || view.data != Data::Present);
        let has_chores = !view.volume.outcome.chores.is_empty() || waiting(&view.volume).next().is_some();
        match self.begin(view) {
            Err(Halt::Act(action)) => action,
            Err(Halt::Fail(why)) => Action::Blocked(BLOCKED_POLL, why),
            Ok(()) if is_troubled && standby::is_automatic(view) && view.data != Data::Present => Action::Wait(POLL),
            Ok(()) if is_troubled || has_chores => chores.unwrap_or(Action::Wait(BLOCKED_POLL)),
            Ok(()) => Action::Idle,
        }
    }

    /// Begins the transfer that is due, if there is one.
    fn begin(&self, view: &View) -> Flow<()> {
        let Some((goal, place)) = due(view)? else { return Ok(()) };
        // Its cause may last. A node that shuts down has no time to wait.
        if let Some(why) = view.volume.outcome.error.as_ref().filter(|_| goal == Goal::Handover)
            && self.handover.is_some_and(|time| self.since(time) < UNDONE_PAUSE && !view.home().is_shutting_down)
        {
            return crate::fail(why);
        }
        let call = Call::Check { goal, to: place.node.clone(), set: place.set.clone() };
        let checked = match (self.need(&call, Duration::MAX), self.attempts.iter().find(|it| it.call == call)) {
            (Err(Halt::Act(Action::Wait(left))), Some(Attempt { result: Err(why), .. })) => {
                return act(Action::Blocked(left, why.clone()));
            }
            (checked, _) => checked?.0,
        };
        let request = Transfer { id: view.new_id.clone(), goal, driver: self.server.clone(), ..Transfer::default() };
        act(transfer::start(view, request, checked))
    }

    /// The next action for the chores that can be done now, and for former data. One that fails holds up no other.
    pub(crate) fn chores(&self, view: &View) -> Option<Action> {
        let (volume, mut wait) = (&view.volume, None);
        let chores = volume.outcome.chores.iter().filter(|chore| is_due(view, chore)).map(|it| self.chore(view, it));
        // Otherwise it may be the only data, which a user can still move the claim to.
        let returned = waiting(volume).filter(|it| view.node(&it.node).health == Health::Ready);
        let formers =
            returned.filter(|_| view.data == Data::Present).map(|it| self.set_aside(volume, it, Duration::MAX));
        for flow in chores.chain(formers) {
            match flow {
                Ok(action) | Err(Halt::Act(action @ Action::Call(_))) => return Some(action),
                Err(Halt::Act(action)) => wait = wait.or(Some(action)),
                Err(Halt::Fail(_)) => {}
            }
        }
        wait
    }

    fn chore(&self, view: &View, chore: &Chore) -> Flow<Action> {
        let mut volume = view.volume.clone();
        // A later transfer may have made the copy's node the home. Only its mirror is left to remove then.
        let is_replaced = chore.node == volume.node && chore.task != Task::Claim;
        let call = Chore { task: if is_replaced { Task::Keep } else { chore.task.clone() }, ..chore.clone() };
        if view.node(&chore.node).health != Health::Gone || chore.task == Task::Claim {
            let is_discard = matches!(call.task, Task::Discard { .. });
            // The scheduler may have bound a Pod there before it saw the hold.
            if is_discard && view.pods.iter().any(|pod| pod.node == chore.node && !pod.is_terminating) {
                self.need(&Call::Stop(Manner::Strays), Duration::MAX)?;
            }
            let (reply, _) = self.need(&Call::Chore(call), Duration::MAX)?;
            volume.outcome.notes.extend(reply.notes.iter().filter(|_| chore.id == view.volume.outcome.id).cloned());
        }
        volume.outcome.chores.retain(|other| other != chore);
        Ok(Action::Write(Box::new(volume)))
    }

    /// Returns the write that records where the former data has gone, or that there was none.
    pub(crate) fn set_aside(&self, volume: &Volume, former: &Former, timeout: Duration) -> Flow<Action> {
        let (reply, _) = self.need(&Call::SetAside { volume: volume.name.clone(), former: former.clone() }, timeout)?;
        let mut volume = volume.clone();
        for entry in volume.standby.former.iter_mut().filter(|entry| *entry == former) {
            entry.path = reply.aside.clone().unwrap_or_default();
        }
        volume.standby.former.retain(|entry| entry != former);
        Ok(Action::Write(Box::new(volume)))
    }
}

/// The former data that is still where the volume was.
pub(crate) fn waiting(volume: &Volume) -> impl Iterator<Item = &Former> {
    volume.standby.former.iter().filter(|former| former.path.is_empty() && former.node != volume.node)
}

fn is_due(view: &View, chore: &Chore) -> bool {
    let health = view.node(&chore.node).health;
    let is_kept = !view.volume.outcome.chores.iter().any(|it| it.id == chore.id && it.task == Task::Keep);
    match chore.task {
        Task::Claim => true,
        _ if health == Health::Gone => true,
        _ if !health.may_respond() => false,
        Task::Keep | Task::Discard { is_spare: true, .. } => true,
        // The home's mark goes first, so that an annotation from a restored backup cannot remove its copy too.
        Task::Discard { .. } => view.data == Data::Present && (is_kept || chore.id != view.volume.outcome.id),
    }
}

/// The transfer that the cluster owes the volume. Fails if a failover is due and impossible.
fn due(view: &View) -> Flow<Option<(Goal, &Place)>> {
    let (volume, home) = (&view.volume, view.home());
    let Some(place) = volume.standby.place.as_ref().filter(|_| view.is_first && volume.is_bound) else {
        return Ok(None);
    };
    let mut pods = view.pods.iter().filter(|pod| pod.node == volume.node);
    if view.data == Data::Present {
        let is_drained = home.is_cordoned && !view.pods.is_empty() && pods.all(|pod| pod.is_terminating);
        let is_due = (home.is_shutting_down || is_drained) && place.node != volume.node && volume.mode.is_some();
        return match transfer::obstacle(view, &place.node).filter(|_| is_due) {
            Some(why) => crate::fail(format!("node {} cannot take it: {why}", place.node)),
            None => Ok(is_due.then_some((Goal::Handover, place))),
        };
    } else if !home.is_out_of_service {
        if !standby::is_automatic(view) || home.health == Health::Ready && view.data != Data::Lost {
            return Ok(None);
        }
        // The copy may lack what the app wrote last. The Pods of a dead node stay, because it cannot confirm their end.
        if (home.is_shutting_down || home.is_cordoned && pods.next().is_none()) && view.data != Data::Lost {
            return crate::fail("its node was drained or shut down, so the app waits for it");
        }
    }
    let (place, copy) = standby::usable(view).map_err(|it| Halt::Fail(it.why))?;
    if home.is_out_of_service {
        Ok(Some((Goal::Failover, place)))
    } else if !standby::has_failed(view, copy) {
        Ok(None)
    } else if standby::is_recent(view, place, copy) {
        Ok(Some((Goal::AutomaticFailover, place)))
    } else {
        transfer::too_old(view)
    }
}
