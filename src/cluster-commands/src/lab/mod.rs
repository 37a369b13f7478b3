//! `cox lab`: a cluster of several nodes on this machine.

pub mod args;
mod list;
mod redirect;

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context as _, Result};
use datadir::layout::Layout;
use host::privileges::require_root;
use host::progress::{note, say};
use lab::{FirstFlags, Lab, Network, Node, NodeSpec, Role, Spec, Started};

use self::args::{DEFAULT_NAME, LabAction, NodesArgs, Selection, ShellArgs, UpArgs};
pub use self::redirect::{can_enter, enter, refuse_node};
use crate::args::backup::BackupFile;
use crate::backup::start::copy;
use crate::kubeconfig::lab_context;

const NO_QUORUM: &str = "the API does not work until more than half of the servers run";

pub fn run(action: &LabAction) -> Result<()> {
    match action {
        LabAction::Up(args) => require_root("lab up").and_then(|()| up(args)),
        LabAction::Stop(args) => require_root("lab stop").and_then(|()| stop(args)),
        LabAction::Start(args) => require_root("lab start").and_then(|()| start(args)),
        LabAction::Shell(args) => require_root("lab shell").and_then(|()| shell(args)),
        LabAction::List(args) => require_root("lab list").and_then(|()| list::run(args)),
        LabAction::Down(args) => require_root("lab down").and_then(|()| down(args)),
        LabAction::Supervise(args) => lab::supervise(&args.dir.data_dir, &args.name),
    }
}

impl Selection {
    fn open(&self) -> Result<Lab> {
        Lab::open(&self.dir.data_dir, &self.name)
    }

    /// The flags that select this lab in another command, each after a space.
    fn flags(&self) -> Result<String> {
        let name = if self.name == DEFAULT_NAME { String::new() } else { format!(" --name {}", self.name) };
        Ok(name + &config::data_dir::place(&Layout::at(&self.dir.data_dir)?))
    }
}

fn up(args: &UpArgs) -> Result<()> {
    let began = Instant::now();
    let flags = FirstFlags { servers: args.server_arg.clone(), all: args.node_arg.clone() };
    let lab = match args.from.clone() {
        Some(file) => {
            let backup = BackupFile { file, key_file: args.key_file.clone(), s3: args.s3.clone(), repository: None };
            copy(&backup, &args.lab.dir.data_dir, &args.lab.name, &args.allow_host_access, &flags)?.lab
        }
        None if args.key_file.is_some() || !args.allow_host_access.is_empty() || !args.s3.options().is_empty() => {
            anyhow::bail!("--key-file, --allow-host-access and the --s3-* flags apply only with --from")
        }
        None => {
            let lab = Lab::create(&args.lab.dir.data_dir, spec(args))?;
            lab.start_cluster(&flags)?;
            lab
        }
    };
    say(&format!("{}: Ready after {:.1} s", names(&lab.nodes()), began.elapsed().as_secs_f64()));
    finish(lab, args)
}

fn spec(args: &UpArgs) -> Spec {
    let numbered = |role: Role, count| (1..=count).map(move |n| NodeSpec::new(format!("{}-{n}", role.command()), role));
    let flags = args.server_arg.iter().chain(&args.node_arg).filter_map(|flag| flag.split_once('='));
    let ranges = flags.filter(|(name, _)| matches!(*name, "--cluster-cidr" | "--service-cidr"));
    // The server reports an invalid range.
    let avoid: Vec<_> = ranges.flat_map(|(_, list)| list.split(',')).flat_map(util::cidr::parse).collect();
    Spec {
        name: args.lab.name.clone(),
        nodes: numbered(Role::Server, args.servers).chain(numbered(Role::Agent, args.agents)).collect(),
        network: Network::Connected,
        ipv6: avoid.iter().any(|range| range.addr().is_ipv6()),
        avoid,
    }
}

/// Keeps a lab whose cluster runs, and gives the user access to it.
fn finish(mut lab: Lab, args: &UpArgs) -> Result<()> {
    lab.keep()?;
    let flags = args.lab.flags()?;
    // An error, because a script's next command would go to another cluster.
    let context = lab_context::add(&lab, args.kubeconfig.as_deref()).map_err(|error| {
        anyhow::anyhow!(
            "the lab runs, but your kubeconfig was not switched to it: {error:#}\nhint: use it through `cox lab \
             shell{flags}`, or remove it with `cox lab down{flags}`"
        )
    })?;
    say(&format!("API             {}", lab.api_url()?));
    say(&format!("Ingress         http://{}", lab.router_address()));
    say(&format!("Load balancers  {}", lab.load_balancer_range()));
    say(&format!("\n{context}\nTo remove the lab, run: sudo cox lab down{flags}"));
    Ok(())
}

fn names(nodes: &[Node<'_>]) -> String {
    nodes.iter().map(Node::name).collect::<Vec<_>>().join(", ")
}

/// Each of the named nodes once, or all nodes.
fn chosen<'a>(lab: &'a Lab, names: &[String]) -> Result<Vec<Node<'a>>> {
    names.iter().try_for_each(|name| lab.node(name).map(drop))?;
    Ok(lab.nodes().into_iter().filter(|node| names.is_empty() || names.iter().any(|it| it == node.name())).collect())
}

fn stop(args: &NodesArgs) -> Result<()> {
    let lab = args.lab.open()?;
    let nodes = chosen(&lab, &args.nodes)?;
    nodes.iter().try_for_each(|node| node.stop().with_context(|| format!("cannot stop {}", node.name())))?;
    say(&format!("{}: stopped", names(&nodes)));
    if !lab.has_quorum() && lab.nodes().iter().any(Node::is_running) {
        note(&format!("note: {NO_QUORUM}"));
    }
    Ok(())
}

fn start(args: &NodesArgs) -> Result<()> {
    let lab = args.lab.open()?;
    let nodes = chosen(&lab, &args.nodes)?;
    match lab.start(&nodes)? {
        Started::Ready => say(&format!("{}: running", names(&nodes))),
        Started::WithoutQuorum => say(&format!("{}: starting; {NO_QUORUM}", names(&nodes))),
    }
    Ok(())
}

/// Replaces this process, so that the command's exit code and signals are its own.
fn shell(args: &ShellArgs) -> Result<()> {
    let lab = args.lab.open()?;
    let node = args.node.as_deref().map_or_else(|| lab.server(), |name| lab.node(name))?;
    let shell = std::env::var_os("SHELL").filter(|shell| !shell.is_empty()).unwrap_or_else(|| "/bin/sh".into());
    let (program, words) = args.command.split_first().unwrap_or((&shell, &[]));
    let here = std::env::current_dir().context("find the working directory")?;
    // A command's relative paths must not get another meaning, but a person sees the prompt.
    let directory = if args.command.is_empty() && !node.has_directory(&here) { PathBuf::from("/") } else { here };
    Err(node.user_command(program, &directory)?.args(words).exec()).context("start `nsenter`")
}

fn down(args: &Selection) -> Result<()> {
    let (data_dir, name) = (&args.dir.data_dir, &args.name);
    match lab_context::remove(&data_dir.join(lab::LABS).join(name)) {
        Ok(message) => message.iter().for_each(|message| say(message)),
        Err(error) => note(&format!("warning: cannot remove the lab's kubeconfig context: {error:#}")),
    }
    let existed = Lab::remove(data_dir, name).with_context(|| format!("cannot remove lab {name}"))?;
    match Lab::names(data_dir)? {
        _ if existed => say(&format!("removed lab {name}")),
        others if others.is_empty() => say(&format!("there is no lab named {name}")),
        others => say(&format!("there is no lab named {name}; --name selects one of {}", others.join(", "))),
    }
    Ok(())
}
