//! Decides which cluster a command with a `--data-dir` means, and runs it there unless that is this machine's.
//!
//! [`plan`] has the rule. This module adds the flags that select a cluster, and gathers the facts.

mod line;
mod over_ssh;
mod plan;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Result, bail, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args as _, Command, FromArgMatches as _, value_parser};
use ctl::connection::{ClusterArgs, SelectedContext};
use ctl::credential::shell_word;
use ctl::kubeconfig_file::may_exist;
use ctl_cluster::args::StatusArgs;
use ctl_cluster::kubeconfig::LAB_PREFIX;
use ctl_cluster::kubeconfig::sudo::SudoUser;
use ctl_images::build::Flag;
use ctl_images::build::args::BuildArgs;
use ctl_images::image::{ListArgs, LoadArgs};
use datadir::layout::{DEFAULT_DIR, FORMER_CAS, Layout};
use setup::remote::ServerArgs;
use util::output::note;

use self::line::Line;
use self::plan::{Clusterless, Context, Facts, Target, Way};

/// The IDs of the added flags. `cox build` has another argument named `context`.
const CONTEXT: &str = "target_context";
const KUBECONFIG: &str = "target_kubeconfig";
const PACKAGE: &str = "target_package";
const DATA_DIR: &str = "data_dir";
const HEADING: &str = "Target";

/// Replaces this process with `cox ARGS` in the lab of this name, below this data directory. It returns only an error.
pub type EnterLab = fn(&str, &Path, &[OsString]) -> Result<ExitCode>;

/// Adds the flags that select a cluster to every command that can mean another one.
pub fn add_flags(root: Command) -> Command {
    root.mut_subcommands(|command| add_below(command, ""))
}

fn add_below(mut command: Command, parent: &str) -> Command {
    let path = format!("{parent}{}", command.get_name());
    let way = plan::way(&path).filter(|way| *way != Way::Registry);
    if way.is_some() {
        let flag = |id: &'static str, long: &'static str| Arg::new(id).long(long).help_heading(HEADING);
        let help = "Kubeconfig context [default: this machine's cluster, or the current context]";
        command = command.arg(flag(CONTEXT, "context").value_name("NAME").help(help));
        // For `kubeconfig merge`, that flag names the file to change.
        if command.get_arguments().all(|arg| arg.get_long() != Some("kubeconfig")) {
            command = command.arg(flag(KUBECONFIG, "kubeconfig").value_name("FILE").help("Kubeconfig of the cluster"));
        }
    }
    if way == Some(Way::Ssh) {
        command = ServerArgs::augment_args(command);
    }
    if path == "backup restore" {
        let help = "Over SSH, the package for a new server, as for `cox cluster apply` (repeatable)";
        let package = Arg::new(PACKAGE).long("package").value_name("PATH").action(ArgAction::Append);
        command = command.arg(package.value_parser(value_parser!(PathBuf)).help(help));
    }
    let prefix = format!("{path} ");
    command.mut_subcommands(|inner| add_below(inner, &prefix))
}

/// The path of the parsed command, such as `backup save`, and its arguments.
fn innermost(matches: &ArgMatches) -> (String, &ArgMatches) {
    let (mut names, mut inner) = (Vec::new(), matches);
    while let Some((name, next)) = inner.subcommand() {
        names.push(name);
        inner = next;
    }
    (names.join(" "), inner)
}

/// A command line that can mean another cluster.
struct Request<'a> {
    path: String,
    way: Way,
    matches: &'a ArgMatches,
}

impl Request<'_> {
    /// Whether the user gave the argument. The command need not have it.
    fn has(&self, id: &str) -> bool {
        self.matches.ids().any(|known| known == id) && self.matches.value_source(id) == Some(ValueSource::CommandLine)
    }

    fn text(&self, id: &str) -> Option<String> {
        self.matches.try_get_one::<String>(id).ok().flatten().cloned()
    }

    fn has_ssh_flag(&self) -> bool {
        let flags = ServerArgs::augment_args(Command::new("ssh"));
        let is_given = flags.get_arguments().any(|arg| self.has(arg.get_id().as_str()));
        self.way == Way::Ssh && (is_given || self.has(PACKAGE))
    }

    /// Whether the full `cox` can run it on a machine without a cluster.
    fn needs_no_cluster(&self, own: &Own) -> bool {
        match self.path.as_str() {
            "backup verify" => true,
            "backup list" => self.has("folder"),
            // On a new machine, or with sudo forgotten, it must not roll back the cluster of the current context.
            "backup restore" => nix::unistd::geteuid().is_root() || own.is_unreadable(),
            _ => false,
        }
    }

    /// Whether it means this machine, which has no cluster, although the context is current.
    fn stays_here(&self, own: &Own, context: Option<&SelectedContext>) -> bool {
        let Some(layout) = own.layout.as_ref().filter(|_| nix::unistd::geteuid().is_root()) else { return false };
        let build = (self.path == "build").then(|| BuildArgs::from_arg_matches(self.matches).ok()).flatten();
        let machine = Clusterless {
            has_store: layout.is_ours().unwrap_or(true)
                || config::data_dir::configured().is_ok_and(|dir| dir.is_some()),
            has_docker: may_exist(&layout.dir().join("docker")),
            has_backups: may_exist(&layout.dir().join("backups")),
            needs_node: build.is_some_and(|args| ctl_images::build::needs_node(&args)),
            is_coxswain: context.is_some_and(|it| it.looks_like_coxswain),
        };
        machine.keeps(&self.path)
    }
}

/// This machine's own cluster, as far as the user can read it. After any other error it is taken to exist, so that a
/// command does not go to another cluster instead.
struct Own {
    layout: Option<Layout>,
    /// Of its present and former CAs.
    ca_hashes: Vec<String>,
}

impl Own {
    fn read() -> Result<Self> {
        let dir = match config::data_dir::configured() {
            _ if !util::program::has_server() => None,
            Ok(dir) => Some(dir.unwrap_or_else(|| DEFAULT_DIR.into())),
            Err(error) if nix::unistd::geteuid().is_root() => return Err(error),
            // Only root may be able to read the configuration.
            Err(_) => None,
        };
        let layout = match dir.map(|dir| Layout::at(&dir)).transpose() {
            // Without it, the command would go to the context's cluster.
            Err(error) if nix::unistd::geteuid().is_root() => return Err(error),
            layout => layout.ok().flatten(),
        };
        let text = |name: &str| layout.as_ref().and_then(|it| std::fs::read_to_string(it.pki().join(name)).ok());
        let mut ca_hashes = trust::certificate::key_hashes(&text("ca.crt").unwrap_or_default());
        ca_hashes.extend(text(FORMER_CAS).unwrap_or_default().lines().map(str::to_owned));
        Ok(Self { layout, ca_hashes })
    }

    /// A node that is still joining counts. For images, so does a Docker engine, which uses the same ones.
    fn exists(&self, is_for_images: bool) -> bool {
        self.layout.as_ref().is_some_and(|layout| {
            let has_docker = is_for_images && may_exist(&layout.dir().join("docker"));
            may_exist(&layout.pki().join("ca.crt")) || layout.is_taken().unwrap_or(true) || has_docker
        })
    }

    fn is_running(&self) -> bool {
        self.layout.as_ref().is_some_and(|layout| !matches!(layout.running(), Ok(None)))
    }

    /// Whether the full `cox` may have a cluster here that only root can see.
    fn is_unreadable(&self) -> bool {
        self.layout.as_ref().is_none_or(|layout| {
            util::fs::list(layout.pki()).is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
        })
    }

    fn has_ca_of(&self, context: &SelectedContext) -> bool {
        context.ca_hashes.iter().any(|ca| self.ca_hashes.contains(ca))
    }

    /// A restored copy has the same CA, so the address counts too.
    fn serves(&self, context: &SelectedContext) -> bool {
        let data_dir = self.layout.as_ref().map(|layout| layout.dir().display().to_string());
        let own = || ClusterArgs { data_dir, ..ClusterArgs::default() }.selected().ok().flatten();
        self.has_ca_of(context) && own().is_some_and(|own| own.server == context.server)
    }
}

/// Runs the command, unless it means this machine: then it returns `None`. Call it before any thread starts.
///
/// `root` is the command tree without the added flags. `labs` is `None` if this process cannot enter one.
pub fn run_elsewhere(root: fn() -> Command, matches: &ArgMatches, labs: Option<EnterLab>) -> Result<Option<ExitCode>> {
    let (path, matches) = innermost(matches);
    let Some(way) = plan::way(&path) else { return Ok(None) };
    let request = Request { path, way, matches };
    let (path, has_ssh_flag) = (request.path.as_str(), request.has_ssh_flag());
    let has_flag = request.has(CONTEXT) || request.has(KUBECONFIG) || has_ssh_flag;
    if request.has(DATA_DIR) || (path == "kubeconfig merge" && request.has("file")) {
        let what = if request.has(DATA_DIR) { "--data-dir" } else { "a file" };
        ensure!(!has_flag, "{what} cannot be combined with the flags that select another cluster");
        return Ok(None);
    }
    let name = path.split(' ').next().unwrap_or_default();
    let (own, is_for_images) = (Own::read()?, matches!(name, "build" | "builder" | "image"));
    let is_standalone = util::program::has_server() && request.needs_no_cluster(&own);
    let can_run_here = own.exists(is_for_images) || is_standalone;

    let mut cluster =
        ClusterArgs { context: request.text(CONTEXT), kubeconfig: request.text(KUBECONFIG), ..ClusterArgs::default() };
    let sudo = if cluster.kubeconfig.is_none() { sudo_user(name) } else { None };
    cluster.kubeconfig =
        cluster.kubeconfig.or_else(|| Some(sudo.as_ref()?.1.join(".kube/config").display().to_string()));
    let selected = match cluster.selected() {
        // A broken kubeconfig must not keep anybody from this machine's own cluster.
        Err(_) if !has_flag && (can_run_here || matches!(way, Way::Node | Way::Registry)) => None,
        Err(_) if !has_flag && request.stays_here(&own, None) => None,
        // The command then says that it needs root.
        Err(_) if !has_flag && own.is_unreadable() && ctl::connection::uses_local_kubeconfig() => None,
        result => result?,
    };
    let can_run_here = can_run_here || request.stays_here(&own, selected.as_ref());
    let lab = selected.as_ref().and_then(|it| it.name.strip_prefix(LAB_PREFIX)).zip(labs);
    let lab = lab.filter(|_| !has_ssh_flag && path != "kubeconfig merge");
    let context = match &selected {
        None => Context::None,
        Some(_) if lab.is_some() => Context::Lab,
        Some(it) if has_flag && !has_ssh_flag && it.cluster_file.is_none() && own.serves(it) => Context::OwnServer,
        Some(_) => Context::Other,
    };
    let line = || Line::of(&root(), path, matches);
    let (uses_no_cluster, is_destructive) = (is_standalone && path != "backup restore", plan::is_destructive(path));
    let data_dir = own.layout.as_ref().map_or(Path::new(DEFAULT_DIR), Layout::dir);
    let is_running_here = context == Context::Lab && !is_for_images && own.is_running();
    let facts = Facts { way, has_flag, can_run_here, is_running_here, uses_no_cluster, is_destructive, context };
    match (plan::choose(facts), lab) {
        (Target::Lab, Some((lab, enter))) => {
            let mut line = line();
            if let Some(selected) = selected.as_ref().filter(|it| !it.server.is_empty()) {
                line.default_server(&selected.server);
            }
            enter(lab, data_dir, &line.to_args()).map(Some)
        }
        (Target::Ambiguous, _) => {
            let lab = shell_word(selected.as_ref().map_or("", |it| it.name.as_str()));
            bail!(
                "cannot run `cox {path}`: it could mean the lab of the current context, or this machine\n\
                 hint: pass `--context {lab}` for the lab, or `--data-dir {}` for this machine",
                shell_word(&data_dir.to_string_lossy())
            )
        }
        (Target::Machine | Target::Lab, _) => {
            // A lab that started from a backup has this machine's CA.
            let is_elsewhere = |it: &&SelectedContext| context == Context::Lab || !own.has_ca_of(it);
            let is_about_a_cluster = util::program::has_server() && way != Way::Registry && !uses_no_cluster;
            if let Some(other) = selected.as_ref().filter(|it| is_about_a_cluster && is_elsewhere(it)) {
                note(&elsewhere(&other.name, way, context));
            }
            Ok(None)
        }
        (Target::Unreachable, _) => {
            bail!(
                "cannot run `cox {path}` for a context: it acts on one node's images\nhint: run it as root on that node"
            )
        }
        (target @ (Target::Api | Target::Ssh), _) => {
            if let Some((user, home)) = &sudo {
                become_user(user, home)?;
            }
            match (target, selected) {
                (Target::Ssh, selected) => over_ssh::run(line(), matches, selected.as_ref(), request.has(CONTEXT)),
                (_, Some(selected)) => through_api(&line(), matches, &cluster, &selected.name),
                (_, None) => bail!("the kubeconfig has no current context\nhint: name one with --context"),
            }
            .map(Some)
        }
    }
}

/// The user who ran `sudo cox COMMAND` with their home directory, if that has the kubeconfig that they mean.
fn sudo_user(command: &str) -> Option<(SudoUser, PathBuf)> {
    let has_variable = std::env::var_os("KUBECONFIG").is_some_and(|list| !list.is_empty());
    let user = SudoUser::of_command(command).filter(|_| !has_variable)?;
    let home = user.home().filter(|home| may_exist(&home.join(".kube/config")))?;
    Some((user, home))
}

/// Another machine's cluster needs no root here, and the user's credential plugins and SSH keys must not get it.
fn become_user(user: &SudoUser, home: &Path) -> Result<()> {
    user.drop_privileges()?;
    // SAFETY: no other thread has started.
    unsafe { std::env::set_var("HOME", home) };
    Ok(())
}

/// The note of a command that acts on this machine although the current context points elsewhere.
fn elsewhere(name: &str, way: Way, context: Context) -> String {
    let name = shell_word(name);
    let hint = match (way, context) {
        (Way::Node, Context::Other) => String::new(),
        _ => format!("; `--context {name}` selects that"),
    };
    format!("note: using this machine, not the current context {name}{hint}")
}

fn through_api(line: &Line, matches: &ArgMatches, cluster: &ClusterArgs, context: &str) -> Result<ExitCode> {
    let done = match line.path.as_str() {
        "status" => ctl_cluster::status::run(&StatusArgs::from_arg_matches(matches)?, cluster, context),
        "image list" => ctl_images::image::list(&ListArgs::from_arg_matches(matches)?, cluster),
        "image load" => return ctl_images::image::load(&LoadArgs::from_arg_matches(matches)?, cluster),
        _ => return ctl_images::build::run(&BuildArgs::from_arg_matches(matches)?, flags_of(line), cluster),
    };
    done.map(|()| ExitCode::SUCCESS)
}

fn flags_of(line: &Line) -> Vec<Flag> {
    let flags = line.words.iter().filter_map(|word| Some((word.flag.clone()?, word.value.as_ref())));
    flags.map(|(name, value)| Flag { name, value: value.map(|it| it.to_string_lossy().into_owned()) }).collect()
}
