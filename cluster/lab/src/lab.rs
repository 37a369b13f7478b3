//! Creates, opens and removes labs, and switches their machines on.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use host::progress::note;
use kubelet_runtime::syscall::process;
use namespaces::Process;
use util::cidr::Ipv4Net;

use crate::cgroups::Group;
use crate::files::{self, Files, LABS, Record};
use crate::forwarding::HostLock;
use crate::node::{self, Node};
use crate::plan::{Network, Spec, check_name};
use crate::supervisor::{self, Supervisor};
use crate::teardown::{destroy, switch_off, wait_for_exit};
use crate::{router, uplink};

/// A lab that exists. Its machines may be switched off.
pub struct Lab {
    files: Files,
    record: Record,
    /// Set while the lab ends with this value.
    supervisor: Option<Supervisor>,
}

impl Lab {
    /// Creates the network and switches the machines on, but starts no `cox` in them. Until [`Self::keep`], the lab is
    /// removed when it is dropped, or when this process ends in any way.
    pub fn create(data_dir: &Path, spec: Spec) -> Result<Self> {
        spec.check()?;
        let files = Files::create(data_dir, &spec.name)?;
        let lock = files::create_and_lock(&files.dir)?;
        let name = &files.name;
        match files.read()?.map(|record| record.owner) {
            Some(None) => bail!(
                "lab {name} exists already\nhint: `cox lab start` starts its nodes, `cox lab down` removes it, and \
                 --name selects another lab"
            ),
            Some(Some(owner)) => ensure!(!owner.is_running(), "process {} is creating lab {name}", owner.pid()),
            None => ensure!(files.contents()?.is_empty(), "{} exists and is not a lab", files.dir.display()),
        }
        let mut lab = Self::build(&files, spec).inspect_err(|_| warn_of_leftovers(&files, destroy(&files)))?;
        drop(lock);
        lab.supervisor.iter_mut().try_for_each(Supervisor::wait_until_ready)?;
        Ok(lab)
    }

    fn build(files: &Files, spec: Spec) -> Result<Self> {
        // An earlier creation was interrupted, or the directory of a running lab was deleted.
        if files.exists()? || uplink::exists(files)? {
            switch_off(files)?;
            files.remove_contents()?;
        }
        let Spec { nodes, network, ipv6, mut avoid, .. } = spec;
        let host = HostLock::take()?;
        // After a reboot, the other labs have no routes.
        let others = Self::names(&files.data_dir)?.into_iter().filter(|name| *name != files.name);
        for other in others.filter_map(|name| Self::open(&files.data_dir, &name).ok()) {
            avoid.push(other.subnet().into());
        }
        let subnet = uplink::free_subnet(files, avoid, &host)?;
        let owner = Process::find(std::process::id().cast_signed()).context("find this process in /proc")?;
        let record = Record { nodes, network, ipv6, subnet, owner: Some(owner) };
        files.write(&record)?;
        let supervisor = Supervisor::spawn(files)?;
        start_network(files, &record, host)?;
        node::for_each(&Node::all(files, &record), |node| node.create_files().and_then(|()| boot(node)))?;
        Ok(Self { files: files.clone(), record, supervisor: Some(supervisor) })
    }

    /// Lets a new lab outlive this process.
    pub fn keep(&mut self) -> Result<()> {
        let _lock = self.files.lock()?;
        ensure!(self.is_current()?, "lab {} was removed", self.name());
        self.files.write(&Record { owner: None, ..self.record.clone() })?;
        (self.record.owner, self.supervisor) = (None, None);
        Ok(())
    }

    /// Whether the directory still has this lab, and not a later one of the same name.
    fn is_current(&self) -> Result<bool> {
        Ok(self.files.read()?.is_some_and(|record| record.owner == self.record.owner))
    }

    pub fn open(data_dir: &Path, name: &str) -> Result<Self> {
        let files = Files::at(data_dir, name)?;
        let missing = || format!("there is no lab named {name}\nhint: see `cox lab list`, or run `cox lab up`");
        Ok(Self { record: files.read()?.with_context(missing)?, files, supervisor: None })
    }

    /// The names of the labs in a data directory, sorted.
    pub fn names(data_dir: &Path) -> Result<Vec<String>> {
        let folders = match util::fs::list(data_dir.join(LABS)) {
            // Labs are root's, and other users have none.
            Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::NotADirectory) => Vec::new(),
            folders => folders?,
        };
        let mut names = Vec::new();
        for name in folders.into_iter().filter_map(|entry| entry.name.into_string().ok()) {
            if check_name(&name).is_ok() && Files::at(data_dir, &name)?.exists()? {
                names.push(name);
            }
        }
        Ok(names)
    }

    /// Removes a lab in any state, even with a damaged record. Returns whether there was one.
    pub fn remove(data_dir: &Path, name: &str) -> Result<bool> {
        let files = Files::at(data_dir, name)?;
        let lock = files::lock(&files.dir)?;
        if lock.is_some() && (files.exists()? || files.contents()?.is_empty()) {
            end_creator(&files)?;
            return destroy(&files).map(|()| true);
        }
        // Its directory was deleted while it ran.
        let is_orphan = !files.exists()? && uplink::exists(&files)?;
        if is_orphan {
            switch_off(&files)?;
        }
        Ok(is_orphan)
    }

    /// Removes the lab with all its data.
    pub fn down(mut self) -> Result<()> {
        self.remove_if_current()
    }

    fn remove_if_current(&mut self) -> Result<()> {
        let _supervisor = self.supervisor.take();
        let lock = files::lock(&self.files.dir)?;
        if lock.is_some() && self.is_current()? { destroy(&self.files) } else { Ok(()) }
    }

    /// Switches on those of `nodes` that are off, and restores the network after a reboot.
    pub(crate) fn switch_on(&self, nodes: &[Node<'_>]) -> Result<()> {
        let (files, name) = (&self.files, self.name());
        let lock = files.lock()?;
        ensure!(
            self.is_complete() && self.is_current()?,
            "lab {name} is not complete\nhint: wait for the command that creates it, or run `cox lab up` again"
        );
        if !router::is_running(files)? || !uplink::exists(files)? {
            Group::of_lab(&files.id)?.remove()?;
            start_network(files, &self.record, HostLock::take()?)?;
        }
        let mut supervisor = (!supervisor::is_running(files)?).then(|| Supervisor::spawn(files)).transpose()?;
        node::for_each(nodes, |node| if node.init()?.is_some() { Ok(()) } else { boot(node) })?;
        drop(lock);
        supervisor.iter_mut().try_for_each(Supervisor::wait_until_ready)
    }

    /// Whether its creator has kept it.
    pub fn is_complete(&self) -> bool {
        self.record.owner.is_none()
    }

    /// Whether its creator has ended without keeping or removing it.
    pub fn is_abandoned(&self) -> bool {
        self.record.owner.as_ref().is_some_and(|owner| !owner.is_running())
    }

    /// Whether the process runs that serves DNS and the Ingress's address.
    pub fn has_supervisor(&self) -> bool {
        // This is only shown.
        supervisor::is_running(&self.files).unwrap_or(false)
    }

    pub fn name(&self) -> &str {
        &self.files.name
    }

    /// Its directory, which the nodes cannot see. Callers may keep files there.
    pub fn dir(&self) -> &Path {
        &self.files.dir
    }

    pub fn network(&self) -> Network {
        self.record.network
    }

    pub fn subnet(&self) -> Ipv4Net {
        self.record.subnet.range()
    }

    /// The value for `--api-address`.
    pub fn api_address(&self) -> Ipv4Addr {
        self.record.subnet.api()
    }

    /// The nodes' gateway, whose ports 80 and 443 lead to the Ingress.
    pub fn router_address(&self) -> Ipv4Addr {
        self.record.subnet.router()
    }

    /// The value for `--load-balancer-range`.
    pub fn load_balancer_range(&self) -> String {
        self.record.subnet.load_balancers()
    }

    /// In the order of the [`Spec`].
    pub fn nodes(&self) -> Vec<Node<'_>> {
        Node::all(&self.files, &self.record)
    }

    pub fn node(&self, name: &str) -> Result<Node<'_>> {
        self.nodes().into_iter().find(|node| node.name() == name).with_context(|| {
            let names: Vec<_> = self.nodes().iter().map(Node::name).collect();
            format!("lab {} has no node \"{name}\"\nhint: its nodes are {}", self.name(), names.join(", "))
        })
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if self.supervisor.is_some() {
            let removed = self.remove_if_current();
            warn_of_leftovers(&self.files, removed);
        }
    }
}

/// Kills the command that is still creating the lab, which would go on writing to its directory.
fn end_creator(files: &Files) -> Result<()> {
    let creator = files.read().ok().flatten().and_then(|record| record.owner).filter(Process::is_running);
    let Some(creator) = creator else { return Ok(()) };
    note(&format!("ending process {}, which is creating lab {}", creator.pid(), files.name));
    process::signal(creator.pid(), nix::libc::SIGKILL).with_context(|| format!("kill process {}", creator.pid()))?;
    wait_for_exit(&creator)
}

fn boot(node: &Node<'_>) -> Result<()> {
    node.boot().with_context(|| format!("cannot switch on {}", node.name()))
}

fn start_network(files: &Files, record: &Record, host: HostLock) -> Result<()> {
    let bridge = uplink::create(files, record, &host).context("cannot connect the lab to this machine")?;
    drop(host);
    router::start(files, record, bridge).context("cannot start the lab's router")
}

fn warn_of_leftovers(files: &Files, removed: Result<()>) {
    if let Err(error) = removed {
        note(&format!("warning: cannot remove the lab: {error:#}\nhint: run `cox lab down --name {}`", files.name));
    }
}
