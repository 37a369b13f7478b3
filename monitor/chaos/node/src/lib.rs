//! The node's side: it applies faults, and ends each at its deadline.
//!
//! A fault has a [`Record`] on disk from before it is applied until it is undone, so any process can end it. Three
//! things do so independently: a detached timer process, a thread of `cox`, and for dropped packets the kernel.

mod delay;
mod netns;
mod packets;
mod record;
mod signals;

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context as _, Result};
use extension::{Error, Request, Response};
use monitor_chaos::{Fault, Kind, START_ROUTE, STOP_ROUTE, Subject};
use nix::sys::signal::Signal;

use self::netns::Namespace;
use self::record::{Record, Records};

/// The first argument with which `cox` must call [`timer_main`].
pub const TIMER_COMMAND: &str = "__fault-timer";
const MAX_FAULTS_PER_SUBJECT: usize = 8;
/// Each fault has a process and a thread until its deadline, even if its Pod is deleted.
const MAX_FAULTS_PER_NAMESPACE: usize = 128;
/// How often a timer checks whether its fault was stopped.
const POLL: Duration = Duration::from_millis(100);
/// How often ending a fault is attempted, and the pause between the attempts.
const ATTEMPTS: usize = 300;
const RETRY: Duration = Duration::from_secs(1);
/// How long a node waits before it drops packets, so that its response gets out.
const ISOLATION_DELAY: Duration = Duration::from_millis(500);

/// A Pod that runs on this node.
#[derive(Clone, Debug, Default)]
pub struct Pod {
    pub uid: String,
    pub is_on_host_network: bool,
    /// Its runtime may have a network stack of its own, whose packets pass no netfilter hook.
    pub has_runtime_class: bool,
    /// The cgroup directories of its running containers.
    pub cgroups: Vec<PathBuf>,
}

/// The faults of one node. Its methods block.
#[derive(Clone, Debug)]
pub struct Faults {
    records: Records,
}

impl Faults {
    /// `directory` is created with the first fault.
    pub fn at(directory: PathBuf) -> Self {
        Self { records: Records(directory) }
    }

    /// Serves a route of [`monitor_chaos::serves`]. `pods` returns the subject if it is a Pod, or all Pods of the node.
    pub fn serve(&self, request: &Request, pods: &dyn Fn(&Subject) -> Vec<Pod>) -> Result<Response, Error> {
        match (request.route.as_str(), request.is_post) {
            (START_ROUTE, true) => {
                let (fault, subject) = Fault::parse(&request.query)?;
                let mut pods = pods(&subject);
                pods.retain(|pod| subject.is_node() || pod.uid == request.query.text("uid"));
                self.start(&fault, &subject, &pods, request.query.text("peers"))
            }
            (STOP_ROUTE, true) => {
                let (id, subject) = Subject::parse(&request.query)?;
                self.end(&|record| record.id == id && record.subject == subject.to_string()).map(drop)
            }
            _ => return Err(Error::not_found("404 page not found".to_owned())),
        }
        .map_err(|error| error.downcast().unwrap_or_else(|error| Error::internal(format!("{error:#}"))))?;
        Response::json(&json::json!({}))
    }

    /// Takes over the faults of an earlier process, whose timers may have been killed with it.
    pub fn resume(&self) {
        let faults = self.clone();
        let resume = move || match retry(&|| faults.records.all()) {
            Ok(records) => records.into_iter().for_each(|record| faults.watch(record.name, None)),
            Err(error) => tracing::error!(error = format!("{error:#}"), "cannot take over the injected faults"),
        };
        if let Err(error) = thread::Builder::new().name("fault".to_owned()).spawn(resume) {
            tracing::warn!(%error, "cannot start the thread that takes over the injected faults");
        }
    }

    /// Ends all faults, and returns their number.
    pub fn end_all(&self) -> Result<usize> {
        self.end(&|_| true)
    }

    /// One line for each active fault.
    pub fn describe(&self) -> Vec<String> {
        let records = match self.records.all() {
            Ok(records) => records.into_iter().filter(|record| !record.remaining().is_zero()),
            Err(error) => return vec![format!("cannot read the injected faults: {error:#}")],
        };
        let line = |it: Record| {
            let left = it.remaining().as_secs() + 1;
            format!("{} has an injected {} (fault {}, ends in {left}s)", it.subject, it.fault, it.id)
        };
        records.map(line).collect()
    }

    fn start(&self, fault: &Fault, subject: &Subject, pods: &[Pod], peers: &str) -> Result<()> {
        let mut cgroups: Vec<PathBuf> = pods.iter().flat_map(|pod| pod.cgroups.clone()).collect();
        let is_isolation = subject.is_node() && fault.kind.dropped_percent().is_some();
        if cgroups.is_empty() && !is_isolation {
            return Err(refusal(409, "it has no running container"));
        }
        let namespaces = match fault.kind {
            Kind::Kill => return signals::send(&cgroups, Signal::SIGKILL),
            Kind::Drain => return Err(refusal(400, "a drain is done by the API server")),
            Kind::Freeze => Vec::new(),
            _ if is_isolation => vec![Namespace::own()?],
            _ => pod_namespaces(subject, pods)?,
        };
        cgroups.retain(|_| fault.kind == Kind::Freeze);
        util::fs::create_dir_all(&self.records.0).with_context(|| format!("create {}", self.records.0.display()))?;
        let _lock = self.records.lock()?;
        let record = Record::new(fault, subject, cgroups, namespaces.iter().map(|it| it.inode).collect())?;
        check_limits(&self.records.all()?, &record, subject)?;
        self.records.write(&record)?;
        let applied = self.spawn_timer(&record).and_then(|()| match fault.kind {
            Kind::Freeze => signals::send(&record.cgroups, Signal::SIGSTOP),
            Kind::Delay(latency) => namespaces.iter().try_for_each(|it| it.enter(&|| delay::add(&fault.id, latency))),
            _ if is_isolation => isolate(fault, peers),
            _ => namespaces.iter().try_for_each(|it| {
                it.enter(&|| packets::prepare(fault, fault.duration, None).and_then(|()| packets::arm(fault)))
            }),
        });
        if applied.is_err() {
            self.undo(&record)?;
        }
        applied
    }

    /// The timer's name and arguments lack "cox", so that it survives whoever kills processes by that name.
    fn spawn_timer(&self, record: &Record) -> Result<()> {
        let mut command = Command::new("/proc/self/exe");
        command.arg0("fault-timer").args([TIMER_COMMAND, &record.name]).current_dir(&self.records.0).process_group(0);
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        self.watch(record.name.clone(), Some(child.context("start the fault's timer")?));
        Ok(())
    }

    /// Ends a fault at its deadline from a thread, in case its timer process does not.
    fn watch(&self, name: String, timer: Option<Child>) {
        let faults = self.clone();
        let spawned = thread::Builder::new().name("fault".to_owned()).spawn(move || {
            if let Err(error) = faults.wait_and_end(&name) {
                tracing::error!(error = format!("{error:#}"), "cannot end the fault {name}");
            }
            drop(timer.map(|mut timer| timer.wait()));
        });
        if let Err(error) = spawned {
            tracing::warn!(%error, "cannot start the thread that watches a fault");
        }
    }

    fn wait_and_end(&self, name: &str) -> Result<()> {
        let Some(record) = retry(&|| self.records.read(name))? else { return Ok(()) };
        while !record.remaining().is_zero() {
            if matches!(util::fs::exists(self.records.0.join(name)), Ok(false)) {
                return Ok(());
            }
            thread::sleep(record.remaining().min(POLL));
        }
        retry(&|| self.end(&|other| other.name == name)).map(drop)
    }

    /// Tries all selected faults, even if one fails.
    fn end(&self, is_selected: &dyn Fn(&Record) -> bool) -> Result<usize> {
        if !util::fs::exists(&self.records.0)? {
            return Ok(0);
        }
        let _lock = self.records.lock()?;
        let results: Vec<Result<()>> =
            self.records.all()?.iter().filter(|it| is_selected(it)).map(|it| self.undo(it)).collect();
        let count = results.len();
        results.into_iter().collect::<Result<()>>().map(|()| count)
    }

    /// The caller holds the lock. It can be repeated.
    fn undo(&self, record: &Record) -> Result<()> {
        if record.is_of_this_boot()? {
            let others: Vec<Record> = self.records.all()?.into_iter().filter(|it| it.name != record.name).collect();
            let mut thawed = record.cgroups.clone();
            thawed.retain(|cgroup| !others.iter().any(|other| other.cgroups.contains(cgroup)));
            signals::send(&thawed, Signal::SIGCONT)?;
            // A namespace that no process is in went away with its Pod.
            for inode in &record.namespaces {
                let Some(namespace) = Namespace::find(*inode)? else { continue };
                namespace
                    .enter(&|| if record.is_delay { delay::remove(&record.id) } else { packets::remove(&record.id) })?;
            }
        }
        self.records.remove(record)
    }
}

/// A fault that is not undone would last for ever, so one failed call must not end the attempt.
fn retry<T>(work: &dyn Fn() -> Result<T>) -> Result<T> {
    for _ in 1..ATTEMPTS {
        match work() {
            Err(_) => thread::sleep(RETRY),
            done => return done,
        }
    }
    work()
}

/// The timer process. Its working directory has the records, and its argument names one.
pub fn timer_main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    drop(fs::write("/proc/self/comm", "fault-timer"));
    let name = args.next().unwrap_or_default();
    match Faults::at(Path::new(".").to_owned()).wait_and_end(&name.to_string_lossy()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// Refuses a new fault if its subject, or the subject's Kubernetes namespace, has too many on this node.
fn check_limits(active: &[Record], new: &Record, subject: &Subject) -> Result<()> {
    let others: Vec<&Record> = active.iter().filter(|it| it.subject == new.subject).collect();
    if others.len() >= MAX_FAULTS_PER_SUBJECT || others.iter().any(|other| other.id == new.id) {
        return Err(refusal(409, &format!("it already has this fault, or {MAX_FAULTS_PER_SUBJECT} others")));
    }
    let Subject::Pod { namespace, .. } = subject else { return Ok(()) };
    let prefix = Subject::Pod { namespace: namespace.clone(), name: String::new() }.to_string();
    if active.iter().filter(|it| it.subject.starts_with(&prefix)).count() >= MAX_FAULTS_PER_NAMESPACE {
        return Err(refusal(
            409,
            &format!("namespace {namespace} already has {MAX_FAULTS_PER_NAMESPACE} faults there"),
        ));
    }
    Ok(())
}

/// The network namespaces of the Pods. For a node, those that cannot have a network fault are left out.
fn pod_namespaces(subject: &Subject, pods: &[Pod]) -> Result<Vec<Namespace>> {
    let of_pod = |pod: &Pod| {
        if pod.has_runtime_class {
            return Err(refusal(400, "it has a RuntimeClass, whose traffic may bypass the kernel's network stack"));
        }
        let namespace = Namespace::of(&pod.cgroups)?.ok_or_else(|| refusal(409, "it has no running container"))?;
        if pod.is_on_host_network || namespace.inode == Namespace::own()?.inode {
            return Err(refusal(400, "it uses the host's network, so the fault would hit the whole node"));
        }
        Ok(namespace)
    };
    if !subject.is_node() {
        return pods.iter().map(of_pod).collect();
    }
    let is_refused = |found: &Result<Namespace>| found.as_ref().is_err_and(|error| error.is::<Error>());
    let namespaces = pods.iter().map(of_pod).filter(|found| !is_refused(found)).collect::<Result<Vec<_>>>()?;
    if namespaces.is_empty() { Err(refusal(409, "it has no Pod with a network of its own")) } else { Ok(namespaces) }
}

/// Drops packets between this node and `peers`, starting after [`ISOLATION_DELAY`].
fn isolate(fault: &Fault, peers: &str) -> Result<()> {
    packets::prepare(fault, fault.duration.saturating_sub(ISOLATION_DELAY), Some(&packets::parse_peers(peers)?))?;
    let fault = fault.clone();
    let arm = move || {
        thread::sleep(ISOLATION_DELAY);
        if let Err(error) = packets::arm(&fault) {
            tracing::warn!(error = format!("{error:#}"), "fault {} did not begin; it may have been stopped", fault.id);
        }
    };
    thread::Builder::new().spawn(arm).map(drop).context("start a thread")
}

/// An error that reaches the user with this HTTP status.
fn refusal(code: u16, message: &str) -> anyhow::Error {
    Error { code, message: message.to_owned() }.into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// A process, and a directory that lists it as a cgroup would.
    struct Container {
        process: Child,
        directory: tempfile::TempDir,
    }

    impl Container {
        fn start() -> Self {
            let (process, directory) =
                (Command::new("sleep").arg("600").spawn().unwrap(), tempfile::tempdir().unwrap());
            fs::create_dir(directory.path().join("nested")).unwrap();
            fs::write(directory.path().join("nested/cgroup.procs"), format!("{}\n", process.id())).unwrap();
            Self { process, directory }
        }

        fn is_stopped(&self) -> bool {
            fs::read_to_string(format!("/proc/{}/stat", self.process.id())).unwrap().contains(") T ")
        }

        fn freeze(&self, faults: &Faults, duration: Duration) -> Record {
            let (fault, subject) = (Fault::new(Kind::Freeze, duration), Subject::Node("m1".to_owned()));
            let record = Record::new(&fault, &subject, vec![self.directory.path().to_owned()], Vec::new()).unwrap();
            faults.records.write(&record).unwrap();
            signals::send(&record.cgroups, Signal::SIGSTOP).unwrap();
            assert!((0..12_000).any(|_| {
                thread::sleep(Duration::from_millis(10));
                self.is_stopped()
            }));
            record
        }
    }

    impl Drop for Container {
        fn drop(&mut self) {
            drop(self.process.kill().and_then(|()| self.process.wait()));
        }
    }

    #[test]
    fn overlapping_freezes_end_with_the_last() {
        let (container, directory) = (Container::start(), tempfile::tempdir().unwrap());
        let faults = Faults::at(directory.path().to_owned());
        let short = container.freeze(&faults, Duration::from_millis(20));
        container.freeze(&faults, Duration::from_secs(1000));
        faults.wait_and_end(&short.name).unwrap();
        assert!(container.is_stopped());
        assert_eq!(faults.describe().len(), 1);
        assert_eq!(faults.end_all().unwrap(), 1);
        assert!(!container.is_stopped() && faults.describe().is_empty());
    }

    #[test]
    fn the_record_of_an_earlier_boot_is_removed_and_signals_nothing() {
        let (container, directory) = (Container::start(), tempfile::tempdir().unwrap());
        let faults = Faults::at(directory.path().to_owned());
        let record = Record { boot_id: "earlier".to_owned(), ..container.freeze(&faults, Duration::from_secs(1000)) };
        faults.records.write(&record).unwrap();
        faults.wait_and_end(&record.name).unwrap();
        assert!(container.is_stopped() && faults.records.all().unwrap().is_empty());
    }

    #[test]
    fn a_pod_in_the_nodes_network_namespace_is_refused_whatever_its_spec_says() {
        let container = Container::start();
        let pod = Pod { cgroups: vec![container.directory.path().to_owned()], ..Pod::default() };
        let subject = Subject::Pod { namespace: "a".to_owned(), name: "b".to_owned() };
        assert!(pod_namespaces(&subject, &[pod]).unwrap_err().to_string().contains("the host's network"));
    }

    #[test]
    fn a_namespace_with_many_faults_is_refused_and_others_are_not() {
        let pod =
            |namespace: &str, number: usize| Subject::Pod { namespace: namespace.into(), name: number.to_string() };
        let fault = Fault::new(Kind::Freeze, Duration::from_secs(1));
        let record = |subject: &Subject| Record::new(&fault, subject, Vec::new(), Vec::new()).unwrap();
        let active: Vec<Record> = (1..=MAX_FAULTS_PER_NAMESPACE).map(|number| record(&pod("team-a", number))).collect();
        let fits = |subject: Subject| check_limits(&active, &record(&subject), &subject).is_ok();
        assert_eq!([pod("team-a", 0), pod("team", 0), Subject::Node("m1".into())].map(fits), [false, true, true]);
    }

    #[test]
    fn a_freeze_keeps_its_record_while_its_processes_cannot_be_listed() {
        let (container, directory) = (Container::start(), tempfile::tempdir().unwrap());
        let faults = Faults::at(directory.path().to_owned());
        container.freeze(&faults, Duration::from_secs(1000));
        let unreadable = container.directory.path().join("cgroup.procs");
        fs::create_dir(&unreadable).unwrap();
        assert!(faults.end_all().is_err());
        fs::remove_dir(&unreadable).unwrap();
        assert_eq!(faults.end_all().unwrap(), 1);
        assert!(!container.is_stopped());
    }
}
