//! One machine of a lab: switching it on and off, and running commands in it.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, anyhow, bail};
use datadir::layout::Layout;
use datadir::state_file;
use kubelet_runtime::syscall::process;
use namespaces::isolation::LAB_BIN as BIN;
use namespaces::{Init, Process};

use crate::cgroups::{self, Group};
use crate::files::{self, Files, Record};
use crate::mounts::Tree;
use crate::plan::{Network, NodeSpec, Role, ipv6_of};
use crate::{router, teardown};

/// The cgroup of the node's processes that are not in a container.
const INIT_GROUP: &str = "init";
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const SHOWN_LOG_LINES: usize = 8;
const MAX_HOST_NAME: usize = 64;
/// The variables that a node's `cox` inherits, in either case.
const INHERITED: [&str; 7] = [
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "ALL_PROXY",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "COX_LOG",
    config::schema::TIMEOUT_VARIABLE,
];
/// The variables that would lead a user's command to the host's services, beside `COX_*`.
const WITHHELD: [&str; 3] = ["DOCKER_HOST", "DOCKER_CONTEXT", "NOTIFY_SOCKET"];

/// A node of a lab, running or not.
#[derive(Clone, Copy)]
pub struct Node<'a> {
    files: &'a Files,
    record: &'a Record,
    spec: &'a NodeSpec,
    /// From 1. Paths have it instead of the name, which may be too long for those of sockets.
    number: u8,
}

impl<'a> Node<'a> {
    pub(crate) fn all(files: &'a Files, record: &'a Record) -> Vec<Self> {
        (1..=u8::MAX).zip(&record.nodes).map(|(number, spec)| Self { files, record, spec, number }).collect()
    }

    pub fn name(&self) -> &'a str {
        &self.spec.name
    }

    pub fn role(&self) -> Role {
        self.spec.role
    }

    pub fn address(&self) -> Ipv4Addr {
        self.record.subnet.node(self.number)
    }

    /// `None` unless the lab has IPv6.
    pub fn ipv6_address(&self) -> Option<IpAddr> {
        self.record.ipv6.then(|| ipv6_of(self.address()).addr())
    }

    fn dir(&self) -> PathBuf {
        self.files.dir.join(self.number.to_string())
    }

    /// Its data directory, which has the same path on the host and in the node.
    pub fn data_dir(&self) -> PathBuf {
        self.dir().join("data")
    }

    /// The host's path of the node's /etc/cox.
    pub fn config_dir(&self) -> PathBuf {
        self.dir().join("etc/cox")
    }

    /// The host's path of the node's /var/lib.
    pub fn var_lib(&self) -> PathBuf {
        self.dir().join("var/lib")
    }

    pub(crate) fn init(&self) -> Result<Option<Process>> {
        files::running(&self.dir().join("init.json"))
    }

    /// Whether the machine is known to be switched on.
    pub fn is_running(&self) -> bool {
        matches!(self.init(), Ok(Some(_)))
    }

    /// Whether its `cox` process is known to run. The Node may still not be Ready.
    pub fn runs_cox(&self) -> bool {
        self.is_running() && Layout::at(&self.data_dir()).is_ok_and(|layout| matches!(layout.is_taken(), Ok(true)))
    }

    fn group(&self) -> Result<Group> {
        Ok(Group::of_lab(&self.files.id)?.child(&self.number.to_string()))
    }

    pub(crate) fn create_files(&self) -> Result<()> {
        files::create_private(&self.data_dir())?;
        files::create_private(&self.config_dir())?;
        let data_dir = self.data_dir().to_str().context("the data directory is not valid UTF-8")?.replace('\'', "''");
        let config = format!("data-dir: '{data_dir}'\nnode-name: '{}'\n", self.name());
        let written = fs::write(self.config_dir().join("config.yaml"), config)
            .and_then(|()| fs::write(self.dir().join("machine-id"), format!("{}\n", uuid::Uuid::new_v4().simple())));
        written.with_context(|| format!("write to {}", self.dir().display()))
    }

    /// Switches the machine on, with this program as its `cox`. The caller holds the lab's lock.
    pub(crate) fn boot(&self) -> Result<()> {
        let group = self.group()?;
        // An interrupted boot may have left processes.
        group.remove()?;
        let (entrance, tree) = (group.create()?, self.tree(&group)?);
        let start = || {
            tree.enter()?;
            nix::unistd::sethostname(self.host_name()).context("set the host name")?;
            // Pods' `mountPropagation` needs shared mounts. They stay slaves of the host's, so nothing goes there.
            Init::start_detached(&["--cgroup", "--mount-proc", "--propagation=shared"], |command| {
                entrance.apply(cgroups::detach(command.env_clear().env("PATH", SYSTEM_PATH)));
                Ok(())
            })
        };
        let init =
            std::thread::scope(|scope| scope.spawn(start).join()).map_err(|_| anyhow!("a thread panicked"))??;
        group.move_to(&group.child(INIT_GROUP))?;
        router::plug(self.files, self.record, &init, self.address())?;
        state_file::write(&self.dir().join("init.json"), &init)
    }

    fn host_name(&self) -> &str {
        self.name().get(..MAX_HOST_NAME).unwrap_or(self.name())
    }

    fn tree(&self, group: &Group) -> Result<Tree> {
        let read = |path: &Path| {
            util::fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned())
        };
        let (mut hosts, mut resolver) = (read("/etc/hosts".as_ref())?, read("/etc/resolv.conf".as_ref())?);
        // An isolated node resolves names only for pulls, in the host's network namespace.
        if self.record.network == Network::Connected {
            let nodes = Self::all(self.files, self.record);
            let nodes: Vec<_> = nodes.iter().map(|node| format!("{} {}", node.address(), node.name())).collect();
            hosts = format!("{}\n{hosts}", nodes.join("\n"));
            let kept: Vec<_> = resolver.lines().filter(|line| line.starts_with("search")).collect();
            resolver = format!("nameserver {}\n{}\n", self.record.subnet.router(), kept.join("\n"));
        }
        let configured = config::data_dir::configured().ok().flatten();
        Ok(Tree {
            node_dir: self.dir(),
            data_dir: self.data_dir(),
            hidden: configured.into_iter().chain([self.files.data_dir.clone()]).collect(),
            etc: vec![
                ("hostname", format!("{}\n", self.host_name())),
                ("machine-id", read(&self.dir().join("machine-id"))?),
                ("hosts", hosts),
                ("resolv.conf", resolver),
            ],
            cgroups: group.hierarchies(),
            has_pull_network: self.record.network == Network::Isolated,
        })
    }

    /// Cuts the power: all its processes are killed at once. Its files stay.
    pub fn stop(&self) -> Result<()> {
        let _lock = self.files.lock()?;
        let init = self.init()?;
        if let Some(init) = &init {
            // Otherwise the kernel would close the node's connections, which a machine without power cannot do.
            router::unplug(self.files, self.address())?;
            process::signal(init.pid(), nix::libc::SIGKILL).with_context(|| format!("kill process {}", init.pid()))?;
        }
        self.group()?.remove()?;
        // cgroup v2 may remove a group whose processes are still exiting, and a start would take the node for running.
        // PID 1 ends last.
        init.as_ref().map_or(Ok(()), teardown::wait_for_exit)
    }

    fn enter(&self, program: &OsStr, directory: &Path, variables: Vec<(OsString, OsString)>) -> Result<Command> {
        let (name, lab) = (self.name(), &self.files.name);
        let init = self.init()?;
        let init = init.with_context(|| format!("{name} is stopped\nhint: run `cox lab start {name} --name {lab}`"))?;
        let directory = format!("--wd=/proc/{}/root{}", init.pid(), directory.display());
        let entry = init.entry(&["--net", "--mount", "--uts", "--ipc", "--cgroup", "--pid", &directory]);
        let mut command = Command::new(&entry[0]);
        command.args(&entry[1..]).arg(program).env_clear().envs(variables);
        let path = std::env::var("PATH").ok().filter(|path| !path.is_empty()).map(|path| path + ":");
        command.env("PATH", format!("{BIN}:{}{SYSTEM_PATH}", path.unwrap_or_default()));
        if std::env::vars_os().any(|(name, _)| name.to_ascii_uppercase().as_encoded_bytes().ends_with(b"_PROXY")) {
            let listed = std::env::var("NO_PROXY").or_else(|_| std::env::var("no_proxy")).map(|list| list + ",");
            let direct = format!("{}{}", listed.unwrap_or_default(), self.record.subnet.range());
            command.env("NO_PROXY", &direct).env("no_proxy", &direct);
        }
        self.group()?.child(INIT_GROUP).open()?.apply(command.envs(&self.spec.env));
        Ok(command)
    }

    /// A command that runs in the node, in `/`, with almost none of this process's variables.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Result<Command> {
        let is_inherited = |name: &OsStr| INHERITED.iter().any(|inherited| name.eq_ignore_ascii_case(inherited));
        let variables = std::env::vars_os().filter(|(name, _)| is_inherited(name)).collect();
        let mut command = self.enter(program.as_ref(), Path::new("/"), variables)?;
        cgroups::detach(command.stdin(Stdio::null()));
        Ok(command)
    }

    /// As [`Self::command`] for the node's `cox`, which needs no `--data-dir`.
    pub fn cox(&self, words: &[&str]) -> Result<Command> {
        let mut command = self.command(format!("{BIN}/cox"))?;
        command.args(words);
        Ok(command)
    }

    /// Whether the running node has a directory with this absolute path.
    pub fn has_directory(&self, path: &Path) -> bool {
        // After an error, a command runs in `/` or is refused.
        let Ok(Some(init)) = self.init() else { return false };
        util::fs::is_dir(format!("/proc/{}/root{}", init.pid(), path.display())).unwrap_or(false)
    }

    /// A user's command in the node. It keeps the terminal, and the variables that select no other cluster.
    pub fn user_command(&self, program: &OsStr, directory: &Path) -> Result<Command> {
        let is_withheld =
            |name: &OsStr| name.as_encoded_bytes().starts_with(b"COX_") || WITHHELD.iter().any(|it| name == *it);
        let variables = std::env::vars_os().filter(|(name, _)| name == "COX_LOG" || !is_withheld(name)).collect();
        let mut command = self.enter(program, directory, variables)?;
        if !self.has_directory(directory) {
            bail!("{} is hidden from a lab's nodes\nhint: run the command in another directory", directory.display());
        }
        // An agent has no such file, but must not fall back to the user's own.
        command.env("KUBECONFIG", self.data_dir().join("kubeconfig"));
        Ok(command)
    }

    pub(crate) fn start_command(&self, flags: &[String]) -> Result<Command> {
        let mut command = self.cox(&[self.role().command(), "--detach"])?;
        command.args(&self.spec.args).args(flags).env(config::schema::SKIP_ADDRESS_PROBE_VARIABLE, "1");
        Ok(command)
    }

    /// Starts `cox server` or `cox agent`, which remembers `flags`, and returns when the Node is Ready.
    pub fn start_cox(&self, flags: &[String]) -> Result<()> {
        self.run_start(&mut self.start_command(flags)?)
    }

    /// Prints the end of the node's log, which is removed with a lab that failed to start.
    fn show_log(&self) {
        let text = Layout::at(&self.data_dir()).ok().and_then(|layout| fs::read_to_string(layout.log_file()).ok());
        let lines: Vec<_> = text.iter().flat_map(|text| text.lines()).collect();
        for line in &lines[lines.len().saturating_sub(SHOWN_LOG_LINES)..] {
            host::progress::note(&format!("{}: {line}", self.name()));
        }
    }

    pub(crate) fn run_start(&self, command: &mut Command) -> Result<()> {
        let progress = output(command).inspect_err(|_| self.show_log());
        let progress = progress.with_context(|| format!("cannot start {}", self.name()))?;
        // Only for display: the start's other lines would drown the warnings.
        for (_, warning) in progress.lines().filter_map(|line| line.split_once("warning: ")) {
            host::progress::note(&format!("warning: {}: {warning}", self.name()));
        }
        fs::write(self.dir().join("start.log"), progress).with_context(|| format!("write to {}", self.dir().display()))
    }
}

/// Runs a command of a node, and returns its standard output. A failure has the command's own message.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output().context("start `nsenter`, of the package util-linux")?;
    match String::from_utf8_lossy(&output.stderr).trim() {
        _ if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        "" => bail!("the command ended with {}", output.status),
        message => bail!("{}", message.trim_start_matches("error: ")),
    }
}

/// Runs `work` for all nodes in parallel, and returns the first node's error after all have finished.
pub fn for_each(nodes: &[Node<'_>], work: impl Fn(&Node<'_>) -> Result<()> + Sync) -> Result<()> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = nodes.iter().map(|node| scope.spawn(|| work(node))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| anyhow!("a thread panicked"))?)
    })
}
