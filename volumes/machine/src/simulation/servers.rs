//! The servers: what their workers read, and what becomes of their writes and calls on the way.

use std::time::Duration;

use volume_api::transfer::{BEAT_SECONDS, CLIENT, Chore, Goal, Location, Member, Method, Plan, Task, Transfer};

use super::cluster::{ApiNode, ApiPod};
use super::nodes::Source;
use super::{Bug, NODES, SECOND, SERVERS, TICK, World, name, number};
use crate::{Action, Call, Data, Health, Machine, Manner, Node, Pod, Reply, View};

pub struct Server {
    pub is_up: bool,
    /// Its process and its clock stand still until then.
    pub paused_until: u64,
    pub workers: [Option<Worker>; 2],
    clock: u64,
    speed: u64,
}

impl Server {
    pub fn new(speed: u64) -> Self {
        Self { is_up: true, paused_until: 0, workers: [None, None], clock: 0, speed }
    }
}

pub struct Worker {
    machine: Machine,
    reply: Option<Result<Reply, String>>,
    /// It steps again at this time, or when the revision is another.
    wakes: (u64, u64),
    /// The message whose result it waits for.
    awaits: Option<u64>,
}

/// A write or a call that has yet to take effect.
pub struct Message {
    id: u64,
    server: usize,
    view: View,
    action: Action,
    sent: u64,
    arrives: u64,
    /// Of each node's `cox` when it was sent.
    starts: [u64; NODES],
}

impl World {
    /// Whether the next message is lost or late.
    pub fn is_lost(&mut self) -> bool {
        self.random.u32(..100) < self.loss
    }

    fn view(&mut self, index: usize) -> View {
        let volume = self.volumes[index].clone();
        let members = volume.transfer.iter().flat_map(|it| &it.plan.members).filter(|it| it.volume != volume.name);
        let others = members.map(|member| self.volumes[number(&member.volume)].clone()).collect();
        let hides_plans = self.has(Bug::PlannedStopIsFailure);
        let node = |(index, it): (usize, &ApiNode)| {
            let is_unready = it.health != Health::Ready;
            let node = Node {
                health: it.health,
                is_cordoned: it.is_cordoned && !hides_plans,
                is_out_of_service: it.is_out_of_service && is_unready,
                is_shutting_down: it.is_shutting_down && is_unready && !hides_plans,
                silent_seconds: if it.health.may_respond() { 0 } else { (self.now - it.since) / SECOND },
                leases: it.leases.clone(),
            };
            (name(index), node)
        };
        let pod = |pod: &ApiPod| Pod {
            name: pod.uid.to_string(),
            node: pod.node.map(name).unwrap_or_default(),
            is_terminating: pod.is_terminating,
            grace_seconds: 30,
        };
        let (nodes, pods) = (self.nodes.iter().enumerate().map(node).collect(), self.pod.iter().map(pod).collect());
        let (time, new_id) = ((self.now / SECOND).cast_signed(), self.new_id());
        let mut view = View { volume, others, is_first: index == 0, nodes, pods, time, new_id, ..View::default() };
        let home = number(&view.volume.node);
        if view.needs_data() && self.responds(home) && !self.is_lost() {
            view.data = if self.hosts[home].directories[index].is_some() { Data::Present } else { Data::Lost };
        }
        for node in view.copy_holders().into_iter().map(number).collect::<Vec<_>>() {
            if self.responds(node) && !self.is_lost() {
                view.reports.insert(name(node), self.hosts[node].report(self.volumes.len(), self.now));
            }
        }
        for copy in view.reports.values_mut().flat_map(|report| &mut report.copies) {
            match self.bug {
                Some(Bug::UsesOldCopy) => copy.age_seconds = copy.age_seconds.saturating_sub(570),
                Some(Bug::RollsBackHealthyApp) => (copy.age_seconds, copy.renewed_seconds_ago) = (0, Some(20)),
                Some(Bug::ShortFencing) if view.volume.transfer.is_some() => copy.renewed_seconds_ago = Some(20),
                _ => {}
            }
        }
        view
    }

    pub fn run_servers(&mut self) {
        for message in std::mem::take(&mut self.messages) {
            self.deliver(message);
        }
        for server in 0..SERVERS {
            if !self.servers[server].is_up || self.now < self.servers[server].paused_until {
                continue;
            }
            self.servers[server].clock +=
                TICK * self.servers[server].speed / if self.has(Bug::ShortFencing) { 300 } else { 1000 };
            for index in 0..self.volumes.len() {
                let is_own = |it: &Transfer| {
                    it.driver == format!("s{server}")
                        && it.plan.members.first().is_none_or(|lead| number(&lead.volume) == index)
                };
                if self.now.is_multiple_of(BEAT_SECONDS * SECOND)
                    && self.volumes[index].transfer.as_ref().is_some_and(is_own)
                {
                    self.edit(index, |volume| volume.transfer.iter_mut().for_each(|it| it.beat += 1));
                }
                self.step(server, index);
            }
        }
        self.run_client();
    }

    fn step(&mut self, server: usize, index: usize) {
        let new = || Worker { machine: Machine::new(&format!("s{server}")), reply: None, wakes: (0, 0), awaits: None };
        let worker = self.servers[server].workers[index].get_or_insert_with(new);
        if worker.awaits.is_some() || self.now < worker.wakes.0 && worker.wakes.1 == self.revision {
            return;
        }
        let (view, Server { clock, workers, .. }) = (self.view(index), &mut self.servers[server]);
        let worker = workers[index].as_mut().unwrap();
        let action = worker.machine.step(&view, worker.reply.take(), Duration::from_millis(*clock));
        worker.wakes = match &action {
            Action::Idle => (self.now + 60 * SECOND, self.revision),
            Action::Wait(wait) | Action::Blocked(wait, _) => (self.now + wait.as_millis() as u64, self.revision),
            Action::Write(_) | Action::Call(_) => {
                self.ids += 1;
                worker.awaits = Some(self.ids);
                let delay = if self.is_lost() { self.random.u64(..40 * SECOND) } else { 0 };
                let (id, sent, starts) = (self.ids, self.now, std::array::from_fn(|node| self.hosts[node].starts));
                return self.messages.push(Message { id, server, view, action, sent, arrives: sent + delay, starts });
            }
        };
    }

    fn deliver(&mut self, message: Message) {
        let (Message { id, server, view, action, sent, arrives, .. }, now) = (&message, self.now);
        // A node waits for the unmount.
        let is_waiting = matches!(action, Action::Call(Call::Mark { node })
            if self.hosts[number(node)].pod.is_some() && self.responds(number(node)) && now - sent < 120 * SECOND);
        let is_due = now >= *arrives && !is_waiting;
        let result = match action {
            _ if !is_due => (now - sent > 10 * SECOND && !is_waiting).then(|| Err("timeout".to_owned())),
            _ if self.is_lost() => Some(Err("the request was lost".to_owned())),
            Action::Write(volume) => {
                if self.volumes[number(&volume.name)].version == volume.version || self.has(Bug::UnconditionalWrites) {
                    self.store((**volume).clone());
                }
                Some(Ok(Reply::default()))
            }
            Action::Call(call) => {
                let result = self.perform(&message, call);
                self.trace(format_args!("s{server} {} {call:?}: {:?}", view.volume.name, result.as_ref().map(drop)));
                Some(if self.is_lost() { Err("the response was lost".to_owned()) } else { result })
            }
            _ => None,
        };
        let worker =
            self.servers[*server].workers[number(&view.volume.name)].as_mut().filter(|it| it.awaits == Some(*id));
        if let (Some(worker), Some(result)) = (worker, result) {
            (worker.awaits, worker.wakes) = (None, (0, 0));
            worker.reply = matches!(action, Action::Call(_)).then_some(result);
        }
        if !is_due {
            self.messages.push(message);
        }
    }

    /// The node, if the message reaches it.
    fn target(&mut self, message: &Message, node: &str) -> Result<usize, String> {
        let node = number(node);
        if self.has(Bug::ForgetsEndedTransfers) {
            self.hosts[node].ended.clear();
        }
        let is_reached = self.responds(node) && self.hosts[node].starts == message.starts[node];
        is_reached.then_some(node).ok_or_else(|| format!("n{node} does not respond"))
    }

    fn perform(&mut self, message: &Message, call: &Call) -> Result<Reply, String> {
        let (view, now, none) = (&message.view, self.now, Transfer::default());
        let transfer @ Transfer { id, to, plan, .. } = view.volume.transfer.as_ref().unwrap_or(&none);
        let members: Vec<usize> = plan.members.iter().map(|member| number(&member.volume)).collect();
        match call {
            Call::Check { goal, to, set } => return self.check_request(view, *goal, to, set),
            Call::Fit if self.nodes[number(to)].is_forbidden => return Err("it does not fit".into()),
            Call::Budgets if self.random.u32(..4) == 0 => return Err("a budget protects the Pod".into()),
            Call::Fit | Call::Budgets | Call::Chore(Chore { task: Task::Claim, .. }) => {}
            Call::Feed => {
                let (home, set) = (self.target(message, &view.volume.node)?, transfer.set().unwrap());
                if !self.hosts[home].has_ended(id, None) {
                    let source =
                        Source { set: set.to_owned(), reader: number(to), transfer: Some(id.clone()), time: now };
                    self.hosts[home].send(source, None, now);
                }
                let to = self.target(message, to)?;
                if !self.hosts[home].has_ended(id, None) && !self.hosts[to].has_ended(id, None) {
                    self.hosts[to].receive(set, home, None, Some(id), now);
                }
            }
            Call::Stop(manner) => {
                let seen = view.pods.iter().find(|pod| !pod.node.is_empty());
                if let Some((pod, seen)) = self.pod.zip(seen).filter(|(pod, seen)| pod.uid.to_string() == seen.name) {
                    match (manner, seen.node == view.volume.node) {
                        (Manner::Strays, true) => {}
                        (Manner::Force, true) => self.set_pod(None),
                        _ => self.set_pod(Some(ApiPod { is_terminating: true, ..pod })),
                    }
                }
            }
            Call::Mark { node } => {
                let host = &self.hosts[number(node)];
                host.pod.map_or(Ok(()), |_| Err("a Pod still has the volume mounted"))?;
                let node = self.target(message, node)?;
                members.iter().try_for_each(|volume| self.hosts[node].mark(*volume, id))?;
                self.hosts[node].sources.retain(|source| source.transfer.as_ref() == Some(id));
            }
            Call::Revoke { place, lease } => {
                let node = self.target(message, &place.node)?;
                self.hosts[node].revoke(&place.set, lease);
            }
            Call::Install => {
                let to = self.target(message, to)?;
                if let Some(set) = transfer.set() {
                    let finished = matches!(plan.method, Method::Mirror { .. }).then_some(&**id);
                    return self.hosts[to].promote(set, &members, id, finished).map(|()| Reply::default());
                }
                let home = self.target(message, &view.volume.node)?;
                for volume in members {
                    let original = self.hosts[home].directories[volume].as_ref().filter(|_| !self.hosts[to].is_full);
                    let writes = original.ok_or("the copy has failed")?.writes;
                    self.hosts[to].install(volume, id, writes)?;
                }
            }
            Call::Chore(Chore { id, node, task }) => {
                let (node, volume) = (self.target(message, node)?, number(&view.volume.name));
                self.hosts[node].end(
                    volume,
                    id,
                    if let Task::Discard { sets_aside, .. } = task { Some(*sets_aside) } else { None },
                )?;
            }
            Call::SetAside { volume, former } => {
                let (node, volume, is_forgotten) =
                    (self.target(message, &former.node)?, number(volume), self.has(Bug::ForgetsFormerData));
                let host = &mut self.hosts[node];
                host.pod.map_or(Ok(()), |_| Err("a Pod still has the volume mounted"))?;
                if host.directories[volume].is_some() {
                    host.mark(volume, &former.id)?;
                }
                host.end(volume, &former.id, Some(true))?;
                let last = host.aside.iter().rfind(|it| it.volume == volume && !is_forgotten).map(|it| it.path.clone());
                let is_new =
                    |path: &String| view.members().flat_map(|it| &it.standby.former).all(|it| it.path != *path);
                return Ok(Reply { aside: last.filter(is_new), ..Reply::default() });
            }
        }
        Ok(Reply::default())
    }

    /// As `provisioner/src/transfers/check.rs`.
    fn check_request(&mut self, view: &View, goal: Goal, to: &str, set: &str) -> Result<Reply, String> {
        let (own, node, is_home_lost) = (&view.volume, &self.nodes[number(to)], view.data != Data::Present);
        let is_unfit = node.is_cordoned || node.is_forbidden && !self.has(Bug::IgnoresScheduler);
        if node.health != Health::Ready || !self.responds(number(to)) || is_unfit && to != own.node {
            return Err(format!("node {to} cannot take it"));
        }
        let method = match goal {
            Goal::Restore { .. } => Method::Upload,
            Goal::Failover | Goal::AutomaticFailover => Method::Standby { set: set.to_owned(), copied: 0 },
            _ if to == own.node => return Ok(Reply { to: to.to_owned(), ..Reply::default() }),
            _ if is_home_lost || self.hosts[number(to)].is_full => return Err("it cannot be copied".into()),
            _ if goal != Goal::Handover && self.random.u32(..8) == 0 => Method::Stopped,
            _ => {
                let standby = own.standby.place.as_ref().filter(|place| place.node == to).map(|place| &place.set);
                Method::Mirror { set: standby.or(own.transfer.as_ref().map(|it| &it.id)).unwrap().clone() }
            }
        };
        let others = self.volumes.iter().filter(|it| it.name != own.name && it.node == own.node);
        let member = |it: &crate::Volume| Member { volume: it.name.clone(), ..Member::default() };
        let members = [own].into_iter().chain(others).map(member).collect();
        let plan = Plan { members, hostname: to.to_owned(), method, is_home_lost, ..Plan::default() };
        Ok(Reply { to: to.to_owned(), plan, ..Reply::default() })
    }

    /// The client of a restore sends its data at some time, or never.
    fn run_client(&mut self) {
        let Some(transfer) = self.volumes[0].transfer.as_ref().filter(|it| it.driver == CLIENT) else { return };
        let (id, to) = (transfer.id.clone(), number(&transfer.to));
        if self.random.u32(..30) == 0 && self.responds(to) && self.hosts[to].install(0, &id, 0).is_ok() {
            if to == self.home() {
                self.truncate(0);
            }
            self.edit(0, |volume| {
                volume.transfer.iter_mut().for_each(|it| (it.location, it.driver) = (Location::Copied, String::new()))
            });
        }
    }
}
