//! What goes wrong, and what users do meanwhile.

use volume_api::transfer::{Goal, Transfer};

use super::cluster::ApiPod;
use super::{NODES, SECOND, SERVERS, World, name, number};

/// What follows a fault.
#[derive(Clone, Copy, Debug)]
pub enum Repair {
    Start(usize),
    Connect(usize),
    FreeSpace(usize),
    Uncordon(usize),
    StartServer(usize),
    Undo,
    /// A second fault comes instead.
    CutPower(usize),
}

impl World {
    pub fn cut_power(&mut self, node: usize) {
        self.hosts[node].switch_off();
    }

    /// Cuts a node off from the other nodes, and from the servers too if `is_whole`.
    pub fn isolate(&mut self, node: usize, is_whole: bool) {
        self.hosts.iter_mut().for_each(|host| host.links[node] = false);
        let host = &mut self.hosts[node];
        (host.links, host.inbound, host.outbound) =
            ([false; NODES], host.inbound && !is_whole, host.outbound && !is_whole);
    }

    /// The disk is replaced by an empty one at once.
    pub fn kill_disk(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        (host.directories, host.marks) = Default::default();
        host.copies.clear();
        host.aside.clear();
        self.record.dead_disk = Some(node);
    }

    /// As `kubectl drain`.
    pub fn drain(&mut self, node: usize) {
        (self.nodes[node].is_cordoned, self.revision) = (true, self.revision + 1);
        if let Some(pod) = self.pod.filter(|pod| pod.node == Some(node)) {
            self.set_pod(Some(ApiPod { is_terminating: true, ..pod }));
        }
    }

    fn request(&mut self, goal: Goal, to: Option<usize>) {
        let (index, id) = (self.random.usize(..self.volumes.len()), self.new_id());
        let transfer = Transfer { id, goal, to: to.map(name).unwrap_or_default(), ..Transfer::default() };
        self.edit(index, |volume| _ = volume.transfer.get_or_insert(transfer));
    }

    /// One fault or request. The nodes that have data are hit most often.
    pub fn disturb(&mut self) {
        let (home, other, server) = (self.home(), self.random.usize(..NODES), self.random.usize(..SERVERS));
        let standby = self.volumes[0].standby.place.as_ref().map_or(other, |place| number(&place.node));
        let target =
            self.volumes[0].transfer.as_ref().filter(|it| !it.to.is_empty()).map_or(standby, |it| number(&it.to));
        let (node, choice) =
            ([home, home, home, standby, target, other][self.random.usize(..6)], self.random.u32(..24));
        self.trace(format_args!("FAULT {choice} at n{node}, other n{other}, s{server}"));
        let is_off = !self.hosts[home].is_on;
        let repair = match choice {
            0 | 1 => {
                self.cut_power(node);
                Repair::Start(node)
            }
            2 => {
                self.hosts[node].stop_cox();
                Repair::Start(node)
            }
            3 | 4 if self.hosts[node].has_cox => {
                self.hosts[node].shutdown.get_or_insert(self.now);
                Repair::Start(node)
            }
            5..=7 => {
                self.isolate(node, choice != 7);
                if choice == 7 && self.random.bool() {
                    let due = self.now + self.random.u64(..70 * SECOND);
                    return self.repairs.extend([(due, Repair::CutPower(node)), (due, Repair::Connect(node))]);
                }
                Repair::Connect(node)
            }
            // One-way partitions.
            8 | 9 => {
                let host = &mut self.hosts[node];
                match self.random.u32(..3) {
                    0 => host.inbound = false,
                    1 => host.outbound = false,
                    _ => host.links[if node == home { standby } else { home }] = false,
                }
                Repair::Connect(node)
            }
            10 => {
                self.hosts[node].is_full = true;
                Repair::FreeSpace(node)
            }
            11 if self.record.dead_disk.is_none() => return self.kill_disk(node),
            12 | 13 => {
                if self.random.bool() {
                    self.drain(node);
                } else {
                    self.nodes[node].is_cordoned = true;
                    self.request(Goal::Drain, Some(other));
                }
                Repair::Uncordon(node)
            }
            14 => {
                (self.servers[server].is_up, self.servers[server].workers) = (false, [None, None]);
                Repair::StartServer(server)
            }
            15 => return self.servers[server].paused_until = self.now + self.random.u64(..40 * SECOND),
            16 => return self.request(Goal::Move, Some(standby)),
            17 | 18 => return self.request(Goal::Move, Some(other)),
            19 => return self.edit(0, |volume| volume.transfer.iter_mut().for_each(|it| it.is_cancelled = true)),
            // A user who fails over by hand first makes sure that the machine is off, and leaves it off.
            20 if is_off => {
                self.repairs.retain(|(_, repair)| !matches!(repair, Repair::Start(node) if *node == home));
                self.nodes[home].is_out_of_service = self.random.bool();
                return self.request(Goal::Failover, None);
            }
            20 | 21 if self.volumes.len() == 1 => {
                return self.request(Goal::Restore { is_confirmed: false, is_new: false }, Some(other));
            }
            22 => {
                (0..self.volumes.len()).for_each(|index| self.edit(index, |volume| volume.is_bound = false));
                Repair::Undo
            }
            // No check can cover what changes between it and the commit.
            23 if node != home
                && self.messages.is_empty()
                && !self.is_held()
                && self.volumes.iter().all(|it| it.transfer.is_none()) =>
            {
                return self.nodes[node].is_forbidden = true;
            }
            _ => return self.hosts[node].aside.clear(),
        };
        let length = [5, 20, 60, 120][self.random.usize(..4)] * SECOND;
        self.repairs.push((self.now + self.random.u64(..length), repair));
    }

    /// Ends the faults that are due by `time`.
    pub fn repair(&mut self, time: u64) {
        for (_, repair) in self.repairs.extract_if(.., |(due, _)| *due <= time).collect::<Vec<_>>() {
            self.trace(format_args!("REPAIR {repair:?}"));
            self.revision += 1;
            match repair {
                Repair::Start(node) => {
                    self.hosts[node].start(self.now);
                    self.nodes[node].is_out_of_service = false;
                }
                Repair::Connect(node) => {
                    self.hosts.iter_mut().for_each(|host| host.links[node] = true);
                    let host = &mut self.hosts[node];
                    (host.links, host.inbound, host.outbound) = ([true; NODES], true, true);
                }
                Repair::CutPower(node) if time < u64::MAX => self.cut_power(node),
                Repair::CutPower(_) => {}
                Repair::FreeSpace(node) => self.hosts[node].is_full = false,
                Repair::Uncordon(node) => self.nodes[node].is_cordoned = false,
                Repair::StartServer(server) => self.servers[server].is_up = true,
                Repair::Undo => {
                    (0..self.volumes.len()).for_each(|index| self.edit(index, |volume| volume.is_bound = true))
                }
            }
        }
    }

    pub fn heal(&mut self) {
        self.hosts.iter_mut().filter(|host| host.shutdown.is_some()).for_each(|host| host.switch_off());
        self.repairs.extend((0..NODES).map(|node| (0, Repair::Start(node))));
        self.repair(u64::MAX);
        self.loss = 0;
    }
}
