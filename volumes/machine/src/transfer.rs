//! The steps of a transfer from its request to its commit, and the writes that end it.

use std::time::Duration;

use volume_api::standby::{CopyStatus, Former, State};
use volume_api::transfer::{CLIENT, Chore, Goal, Location, Method, Note, Outcome, Task, Transfer};

use crate::lease::{DURATION, FENCING_TIME};
use crate::{Action, Call, Data, Flow, Halt, Health, Machine, Manner, Reply, View, Volume, act, fail, home, standby};

/// How long a call is repeated while the app is stopped, and while it runs.
const HELD_TIMEOUT: Duration = Duration::from_secs(10);
const COPY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a user's failover waits for the servers to declare the node down.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a Pod may take to stop beyond its grace period, and a budget to allow that again after the first copy.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
/// For the last changes, which may be large files that were written all the time.
const FINISH_TIMEOUT: Duration = Duration::from_secs(3600);
/// A node forgets its part in a mirror when it restarts.
const FEED_INTERVAL: Duration = Duration::from_secs(2);
/// A wait is a tenth of the time in its location, within these limits.
const SHORTEST_WAIT: Duration = Duration::from_millis(20);
const LONGEST_WAIT: Duration = Duration::from_millis(500);
/// The oldest entries are dropped beyond this. Their data stays, and `cox volume list` shows it.
const MAX_ENTRIES: usize = 64;

impl Machine {
    /// A step of the server that drives the transfer.
    pub(crate) fn drive(&mut self, view: &View, transfer: &Transfer) -> Flow<Action> {
        let (goal, home) = (transfer.goal, view.home());
        if transfer.location == Location::Copied && transfer.to == view.volume.node {
            // A restore has replaced the data in place, which no write can undo.
            return Ok(commit(&view.volume, transfer, view.time));
        } else if transfer.location == Location::Receiving {
            return fail("its upload has not ended; the claim has all of its old data, or all of the new");
        } else if transfer.is_cancelled {
            return fail("it was cancelled");
        } else if !view.members().all(|volume| volume.is_bound) {
            return fail("its claim was deleted");
        } else if matches!(goal, Goal::Drain | Goal::Handover)
            && !(transfer.location.is_held() || home.is_cordoned || home.is_shutting_down)
        {
            return fail(format!("node {} is no longer cordoned", view.volume.node));
        } else if goal.is_failover() && view.data == Data::Present {
            let (node, to) = (&view.volume.node, view.volume.standby.place.as_ref().map_or("NODE", |it| &it.node));
            let command = view.volume.command("move", &format!(" {to}"));
            return fail(format!("its node {node} is up\nhint: {command} loses nothing"));
        }
        align(view, transfer)?;
        let mut next = transfer.clone();
        match transfer.location {
            Location::Requested => return self.requested(view, transfer),
            Location::Copying => self.copying(view, &mut next)?,
            Location::Held => self.held(view, &mut next)?,
            Location::Fenced => self.fenced(view, &mut next)?,
            Location::Copied if view.node(&transfer.to).health == Health::Ready => {
                return Ok(commit(&view.volume, transfer, view.time));
            }
            Location::Copied | Location::Receiving => return fail(format!("node {} is not Ready", transfer.to)),
        }
        Ok(view.volume.with(next))
    }

    fn pause<T>(&self) -> Flow<T> {
        act(Action::Wait((self.since(self.entered) / 10).clamp(SHORTEST_WAIT, LONGEST_WAIT)))
    }

    fn requested(&self, view: &View, transfer: &Transfer) -> Flow<Action> {
        if let Some(action @ (Action::Call(_) | Action::Write(_))) = self.chores(view) {
            return Ok(action);
        }
        let (name, home, mut to, mut set) = (&view.volume.node, view.home(), &transfer.to, "");
        let is_off = home.health == Health::Gone || home.is_out_of_service;
        match transfer.goal {
            Goal::Failover | Goal::AutomaticFailover => {
                let is_lost = is_off || home.health == Health::Down || view.data == Data::Lost;
                let is_waiting = self.since(self.entered) < DETECTION_TIMEOUT && view.volume.standby.place.is_some();
                let place = match standby::usable(view) {
                    Ok((place, _)) if is_lost => place,
                    Err(none) if none.is_certain && is_lost || !is_waiting => return fail(none.why),
                    _ if is_waiting => return self.pause(),
                    _ => {
                        return fail(format!(
                            "node {name} does not respond, but its machine does, and may still run the Pod\nhint: turn \
                             the machine off, or run `kubectl taint node {name} \
                             node.kubernetes.io/out-of-service=:NoExecute` if you are sure that its Pods have stopped"
                        ));
                    }
                };
                (to, set) = (&place.node, &place.set);
            }
            // Its disk may only be busy.
            _ if home.health == Health::Ready
                && view.data == Data::Unknown
                && self.since(self.entered) < HELD_TIMEOUT =>
            {
                return self.pause();
            }
            Goal::Restore { is_confirmed, .. } if view.data != Data::Present => {
                // The standby would be updated to the new content, and it may be the last copy of the old.
                match standby::usable(view) {
                    Ok((place, copy)) => {
                        return fail(format!(
                            "node {} has a standby copy that is {} s old, which this would overwrite\nhint: run {}; a \
                             restore after that keeps its data",
                            place.node,
                            copy.age_seconds,
                            view.volume.command("failover", "")
                        ));
                    }
                    Err(none) if !none.is_certain => return fail(none.why),
                    Err(_) if view.data == Data::Unknown && !is_off && !is_confirmed => {
                        return fail(format!(
                            "its node {name} does not respond, and may still run the Pod, which would then run twice\n\
                             hint: make sure that the machine is off, and confirm that with --yes"
                        ));
                    }
                    Err(_) => {}
                }
            }
            Goal::Restore { .. } | Goal::Move | Goal::Drain | Goal::Handover => {}
        }
        let check = Call::Check { goal: transfer.goal, to: to.clone(), set: set.to_owned() };
        if transfer.goal == Goal::Drain && home.is_shutting_down {
            return fail(format!("node {name} is shutting down"));
        } else if transfer.goal == Goal::Drain && view.data == Data::Present {
            // Like an eviction, it waits for as long as it takes, so the check comes afterwards. A failover must not.
            self.budgets(view, transfer, Duration::MAX)?;
        }
        Ok(start(view, transfer.clone(), self.need(&check, Duration::ZERO)?.0))
    }

    fn budgets(&self, view: &View, transfer: &Transfer, timeout: Duration) -> Flow<()> {
        let refusal = self.attempts.iter().find(|it| it.call == Call::Budgets).and_then(|it| it.result.as_ref().err());
        if let Some(why) = refusal {
            announce(view, transfer, format!("waiting: {why}"))?;
        }
        self.need(&Call::Budgets, timeout).map(drop)
    }

    /// Former data on the target would otherwise be set aside later, and then be the volume's.
    fn clear_target(&self, view: &View, transfer: &Transfer) -> Flow<()> {
        for volume in view.members().filter(|_| transfer.plan.method != Method::Adopt) {
            if let Some(former) = home::waiting(volume).find(|former| former.node == transfer.to) {
                return act(self.set_aside(volume, former, HELD_TIMEOUT)?);
            }
        }
        Ok(())
    }

    fn copying(&mut self, view: &View, next: &mut Transfer) -> Flow<()> {
        require_both(view, next)?;
        self.clear_target(view, next)?;
        if next.set().is_some() && !self.mirror(view, next, COPY_TIMEOUT, &|copy| copy.is_caught_up)? {
            let (from, to) = (&view.volume.node, &next.to);
            let text = format!("{to} cannot reach {from}, so the app is stopped and its data goes through a server");
            next.plan.method = Method::Stopped;
            next.note(Note::Info(text));
            return Ok(());
        }
        if next.goal == Goal::Drain {
            self.budgets(view, next, STOP_TIMEOUT)?;
        }
        if self.since(self.entered) > HELD_TIMEOUT {
            self.need(&Call::Fit, HELD_TIMEOUT)?;
        }
        if let Some(why) = obstacle(view, &next.to) {
            return fail(format!("node {} cannot take it: {why}", next.to));
        }
        hold(view, next);
        Ok(())
    }

    /// Returns true once the target's copy `is_ready`, and false if the target cannot connect to the home.
    fn mirror(
        &mut self,
        view: &View,
        it: &Transfer,
        timeout: Duration,
        is_ready: &dyn Fn(&CopyStatus) -> bool,
    ) -> Flow<bool> {
        let (copy, troubled) = (view.copy(&it.to, it.set().unwrap_or_default()), self.troubled.take());
        if copy.is_some_and(is_ready) {
            return Ok(true);
        }
        self.forget(FEED_INTERVAL, |call| *call == Call::Feed);
        // While a node does not respond to the servers, the other's errors tell nothing new.
        let is_fed = self.attempts.iter().all(|it| it.call != Call::Feed || it.result.is_ok());
        let error = copy.and_then(|copy| Some((copy.error.as_ref()?, copy.is_cut_off))).filter(|_| is_fed);
        self.troubled = error.map(|_| troubled.unwrap_or(self.now));
        self.need(&Call::Feed, timeout)?;
        match (error, self.since(troubled.unwrap_or(self.now))) {
            (Some((_, true)), time) if time > FEED_INTERVAL * 2 => Ok(false),
            (Some((why, _)), time) if time > HELD_TIMEOUT => fail(format!("copy to {}: {why}", it.to)),
            _ => self.pause(),
        }
    }

    fn held(&mut self, view: &View, next: &mut Transfer) -> Flow<()> {
        let (home, is_lost) = (&view.volume.node, next.plan.is_home_lost);
        let has_all = |copy: &CopyStatus| copy.finished.as_ref() == Some(&next.id);
        // With all changes on the target, the home is no longer needed.
        if !next.set().and_then(|set| view.copy(&next.to, set)).is_some_and(has_all) {
            require_both(view, next)?;
            let manner = if next.goal == Goal::Drain { Manner::Evict } else { Manner::Delete };
            let (_, stopping) = self.need(&Call::Stop(if is_lost { Manner::Force } else { manner }), HELD_TIMEOUT)?;
            if let Some(pod) = view.pods.iter().find(|pod| pod.is_terminating && !pod.node.is_empty()) {
                let is_late = stopping > STOP_TIMEOUT.saturating_add(Duration::from_secs(pod.grace_seconds));
                return if is_late { fail(format!("Pod {} has not stopped", pod.name)) } else { self.pause() };
            }
            // Data that only the target has may bear the mark of an undone transfer, whose chore would remove it.
            let holder = if next.plan.method == Method::Adopt { Some(&next.to) } else { (!is_lost).then_some(home) };
            if let Some(node) = holder
                && self.need(&Call::Mark { node: node.clone() }, HELD_TIMEOUT)?.1 > FINISH_TIMEOUT
            {
                return fail("its last changes have not arrived within an hour");
            }
            if next.set().is_some() && !self.mirror(view, next, HELD_TIMEOUT, &has_all)? {
                return fail(format!("node {} cannot reach {home}", next.to));
            }
        }
        match next.plan.method {
            Method::Upload => {
                self.clear_target(view, next)?;
                (next.location, next.driver) = (Location::Receiving, CLIENT.to_owned());
                Ok(())
            }
            Method::Adopt => {
                next.location = Location::Copied;
                Ok(())
            }
            _ => self.install(next),
        }
    }

    fn install(&self, next: &mut Transfer) -> Flow<()> {
        let (reply, _) = self.need(&Call::Install, HELD_TIMEOUT)?;
        reply.notes.iter().for_each(|note| next.note(note.clone()));
        // The original is not deleted if it has something that the copy lacks.
        (next.location, next.sets_aside) = (Location::Copied, reply.is_lossy);
        Ok(())
    }

    fn fenced(&self, view: &View, next: &mut Transfer) -> Flow<()> {
        let (home, is_automatic) = (&view.volume.node, next.goal == Goal::AutomaticFailover);
        let mut fenced = Duration::MAX;
        for state in view.members().map(|volume| &volume.standby) {
            let (Some(place), Some(lease)) = (&state.place, &state.lease) else { continue };
            let grantor = view.node(&place.node);
            // An earlier copy takes over then. The two nodes may only be cut off together, which a user can rule out.
            let is_off =
                !is_automatic && (matches!(grantor.health, Health::Down | Health::Gone) || grantor.is_out_of_service);
            let revoke = Call::Revoke { place: place.clone(), lease: lease.id.clone() };
            fenced = fenced.min(if is_off { self.since(self.entered) } else { self.need(&revoke, HELD_TIMEOUT)?.1 });
        }
        self.clear_target(view, next)?;
        if is_automatic && fenced > DURATION {
            // The target may have got other Pods during the wait.
            self.need(&Call::Fit, HELD_TIMEOUT)?;
        }
        if fenced < FENCING_TIME {
            announce(view, next, format!("waiting {} s for the lease of node {home} to end", FENCING_TIME.as_secs()))?;
            return act(Action::Wait((FENCING_TIME - fenced).min(LONGEST_WAIT)));
        }
        if !self.attempts.iter().any(|it| it.call == Call::Install) {
            let is_back = view.home().health == Health::Ready && view.data != Data::Lost;
            let copy = standby::usable(view).ok().filter(|(place, _)| Some(&*place.set) == next.set() && !is_back);
            // The node of the copy may have restarted, and have renewed the lease again.
            let has_ended = |copy: &CopyStatus| copy.renewed_seconds_ago.is_none_or(|ago| ago > DURATION.as_secs());
            match copy.filter(|(_, copy)| !is_automatic || has_ended(copy)) {
                Some((place, copy)) if is_automatic && !standby::is_recent(view, place, copy) => return too_old(view),
                Some(_) => {}
                None if self.since(self.entered) < FENCING_TIME + HELD_TIMEOUT => return self.pause(),
                None if is_back => return fail(format!("node {home} is back, and keeps the volume")),
                None => return fail(format!("the standby copy on node {} is no longer usable", next.to)),
            }
        }
        self.need(&Call::Install, HELD_TIMEOUT)?;
        self.need(&Call::Stop(Manner::Force), HELD_TIMEOUT)?;
        self.install(next)
    }
}

pub(crate) fn too_old<T>(view: &View) -> Flow<T> {
    fail(format!("the standby copy is too old\nhint: {} uses it all the same", view.volume.command("failover", "")))
}

/// Why a node takes no volume, whatever its Pods are.
pub(crate) fn obstacle(view: &View, node: &str) -> Option<&'static str> {
    match view.node(node) {
        node if node.health != Health::Ready => Some("it is not Ready"),
        node => node.is_cordoned.then_some("it is cordoned"),
    }
}

fn require_both(view: &View, transfer: &Transfer) -> Flow<()> {
    let home = (!transfer.plan.is_home_lost).then_some(&view.volume.node);
    let target = Some(&transfer.to).filter(|node| view.node(node).health != Health::Ready);
    match home.filter(|node| !view.node(node).health.may_respond()).or(target) {
        Some(node) => fail(format!("node {node} is not Ready")),
        None => Ok(()),
    }
}

/// Tells the user, once.
fn announce(view: &View, transfer: &Transfer, text: String) -> Flow<()> {
    let mut next = transfer.clone();
    next.note(Note::Info(text));
    if next == *transfer { Ok(()) } else { act(view.volume.with(next)) }
}

fn hold(view: &View, next: &mut Transfer) {
    next.location = Location::Held;
    for pod in view.pods.iter().filter(|pod| !pod.node.is_empty()) {
        next.note(Note::Info(format!("stopping Pod {}", pod.name)));
    }
}

/// The write that takes a request to its first location, by the result of its check.
pub(crate) fn start(view: &View, mut next: Transfer, checked: &Reply) -> Action {
    (next.to, next.plan) = (checked.to.clone(), checked.plan.clone());
    checked.notes.iter().for_each(|note| next.note(note.clone()));
    match &mut next.plan.method {
        _ if checked.plan.members.is_empty() => return end(view.volume.clone(), &next, None, Vec::new()),
        Method::Standby { set, copied } => {
            let age = view.copy(&checked.to, set).map_or(0, |copy| copy.age_seconds);
            (*copied, next.location) = (view.time.saturating_sub_unsigned(age), Location::Fenced);
            next.note(Note::Info(format!("the standby copy on {} is {age} s old", checked.to)));
        }
        Method::Upload => hold(view, &mut next),
        // The standby has been given up since the check, and nothing would remove its copy a second time.
        Method::Mirror { set } if view.volume.standby.place.as_ref().is_none_or(|place| place.set != *set) => {
            (*set, next.location) = (next.id.clone(), Location::Copying);
        }
        Method::Mirror { .. } | Method::Stopped | Method::Adopt => next.location = Location::Copying,
    }
    view.volume.with(next)
}

/// Gives the other members the location of the first, before anything is done in it.
fn align(view: &View, lead: &Transfer) -> Flow<()> {
    for member in lead.plan.members.iter().skip(1) {
        let other = view.others.iter().find(|it| it.name == member.volume && it.hostname == view.volume.hostname);
        let other =
            other.ok_or_else(|| Halt::Fail(format!("claim {} has just been moved or deleted", member.claim)))?;
        match &other.transfer {
            Some(own) if own.id == lead.id && (own.location, &own.plan) == (lead.location, &lead.plan) => continue,
            Some(own) if own.id == lead.id => {}
            None if matches!(lead.location, Location::Copying | Location::Fenced) => {}
            _ => return fail(format!("claim {} has another transfer", member.claim)),
        }
        return act(other.with(Transfer { notes: Vec::new(), ..lead.clone() }));
    }
    Ok(())
}

/// A step of another member than the first. Any server ends it as the first has ended, so that a Pod's volumes never
/// stay on different nodes.
pub(crate) fn follow(view: &View, transfer: &Transfer) -> Action {
    match view.others.iter().find(|it| transfer.plan.members.first().is_some_and(|lead| lead.volume == it.name)) {
        Some(lead) if lead.transfer.as_ref().is_some_and(|it| it.id == transfer.id) => Action::Wait(crate::WATCH),
        Some(lead) if transfer.location == Location::Copied && lead.hostname == transfer.plan.hostname => {
            commit(&view.volume, transfer, view.time)
        }
        _ => undo(&view.volume, transfer, "the transfer of another claim of its Pod was undone".to_owned()),
    }
}

/// The write that leaves the volume at its home.
pub(crate) fn undo(volume: &Volume, transfer: &Transfer, why: String) -> Action {
    let (Transfer { id, to, sets_aside, location, plan, .. }, mut tasks) = (transfer, Vec::new());
    // The target has only a part of the data, or keeps all of it in the standby copy.
    let is_spare = transfer.set().is_some_and(|set| set != id || *location == Location::Copying);
    if *location != Location::Requested {
        tasks.push((&volume.node, Task::Claim));
        tasks.push((if plan.method == Method::Adopt { to } else { &volume.node }, Task::Keep));
    }
    if *location != Location::Requested && plan.method != Method::Adopt && *to != volume.node && !to.is_empty() {
        tasks.push((to, Task::Discard { sets_aside: *sets_aside, is_spare }));
    }
    end(volume.clone(), transfer, Some(why), tasks)
}

/// The write that makes the target the volume's home.
fn commit(old: &Volume, transfer: &Transfer, time: i64) -> Action {
    let (Transfer { id, to, plan, .. }, from) = (transfer, &old.node);
    let (mut volume, mut next) = (old.clone(), transfer.clone());
    let member = plan.members.iter().find(|member| member.volume == old.name).cloned().unwrap_or_default();
    (volume.node, volume.hostname, volume.path) = (to.clone(), plan.hostname.clone(), member.path);
    let (claim, mut tasks) = (&old.claim, vec![(to, Task::Claim), (to, Task::Keep)]);
    if from != to && !plan.is_home_lost {
        let sets_aside = transfer.sets_aside || plan.method == Method::Upload;
        tasks.push((from, Task::Discard { sets_aside, is_spare: false }));
    }
    // What an earlier transfer has left may be newer than the new content, or all that remains of the old.
    for chore in volume.outcome.chores.iter_mut().filter(|_| plan.is_home_lost || plan.method == Method::Upload) {
        if let Task::Discard { sets_aside, is_spare: false } = &mut chore.task {
            *sets_aside = true;
        }
    }
    let state = &mut volume.standby;
    state.disk_failed = None;
    state.former.retain(|former| former.node != *to || !former.path.is_empty());
    next.note(Note::Info(match &plan.method {
        Method::Standby { copied, .. } => {
            let State { place, earlier, mut obsolete, mut former, .. } = std::mem::take(state);
            former.push(Former {
                id: id.clone(),
                node: from.clone(),
                copied: *copied,
                ended: time,
                path: String::new(),
            });
            former.drain(..former.len().saturating_sub(MAX_ENTRIES));
            // The other copies are of another history than the volume from now on, so they must not replace it.
            obsolete.extend(place.into_iter().chain(earlier));
            *state = State { obsolete, former, ..State::default() };
            format!(
                "claim {claim} failed over from {from} to the copy of {} on {to}; if {from} returns, it keeps what was \
                 written after that",
                api::time::rfc3339(*copied)
            )
        }
        Method::Upload if plan.is_home_lost && from != to => {
            format!("if node {from} returns, it keeps the former data in {}", old.path)
        }
        Method::Upload => format!("claim {claim} has its new content"),
        Method::Adopt => format!("claim {claim} now uses the data that {to} already had"),
        Method::Mirror { .. } | Method::Stopped => format!("moved claim {claim} from {from} to {to}"),
    }));
    end(volume, &next, None, tasks)
}

fn end(mut volume: Volume, transfer: &Transfer, error: Option<String>, tasks: Vec<(&String, Task)>) -> Action {
    let (id, mut chores) = (&transfer.id, std::mem::take(&mut volume.outcome.chores));
    chores.extend(tasks.into_iter().map(|(node, task)| Chore { id: id.clone(), node: node.clone(), task }));
    chores.drain(..chores.len().saturating_sub(MAX_ENTRIES));
    let (plan, notes) = (transfer.plan.clone(), transfer.notes.clone());
    (volume.transfer, volume.outcome) = (None, Outcome { id: id.clone(), error, plan, notes, chores });
    Action::Write(Box::new(volume))
}
