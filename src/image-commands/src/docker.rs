//! `cox docker-env` and `cox docker-engine`.

pub mod args;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use clap::ValueEnum as _;
use config::args::common::OutputArgs;
use config::data_dir::place;
use config::registries::Registries;
use datadir::layout::Layout;
use docker_engine::serve::{self, Mode};
use docker_engine::state::{Files, RegistryFlags};
use docker_engine::{network, pools, process, supervisor};
use host::netns;
use host::privileges::require_root;
use host::progress::{note, print, say};

use self::args::{DockerEngineAction, DockerEngineArgs, DockerEnvArgs, Shell};

/// How long `cox docker-engine stop` waits for containers before it kills them.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
const HOST: &str = "DOCKER_HOST";
/// These select the classic build endpoint. Compose 2 needs the second.
const CLASSIC_BUILDER: [(&str, &str); 2] = [("DOCKER_BUILDKIT", "0"), ("COMPOSE_BAKE", "false")];
/// These would send clients elsewhere, or make them use TLS.
const CONFLICTING: [&str; 3] = ["DOCKER_CONTEXT", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH"];

pub fn env(args: &DockerEnvArgs) -> Result<()> {
    let shell = args.shell.unwrap_or_else(calling_shell);
    if args.unset {
        let names = std::iter::once(HOST).chain(CLASSIC_BUILDER.map(|(name, _)| name));
        return print(&names.map(|name| unset(shell, name)).collect::<Vec<_>>().join("\n"));
    }
    if !nix::unistd::geteuid().is_root() {
        bail!(
            "`cox docker-env` must be run as root: the Docker API gives full control of this machine, so only root \
             can open its socket\nhint: open a root shell with `sudo -s`, and run `eval $(cox docker-env)` and \
             `docker` there"
        );
    }
    let files = prepare(&args.dir.data_dir)?;
    start(&files, args.registries.given())?;
    let host = format!("unix://{}", files.socket().display());
    if is_run_by_sudo() {
        // sudo-rs ignores -E, but takes a list.
        let names = CLASSIC_BUILDER.map(|(name, _)| name).join(",");
        note(&format!("note: only root can open the socket: run `sudo --preserve-env={HOST},{names} docker ...`"));
    }
    let mut lines = vec![set(shell, HOST, &host)];
    lines.extend(CLASSIC_BUILDER.map(|(name, value)| set(shell, name, value)));
    lines.extend(CONFLICTING.iter().filter(|name| std::env::var_os(name).is_some()).map(|name| unset(shell, name)));
    lines.extend(usage(shell, &format!("cox docker-env{}", place(&files.layout))));
    print(&lines.join("\n"))
}

/// Starts the engine, and enables it with the flags given now or earlier.
fn start(files: &Files, given: Registries) -> Result<()> {
    let _lock = files.lock_changes()?;
    if files.running()?.is_some() && files.stamp()?.foreground {
        if RegistryFlags::from(given) != RegistryFlags::default() {
            bail!("cannot change the registry settings of a running `cox docker-engine`\nhint: pass the flags to it");
        }
        return Ok(());
    }
    let flags = RegistryFlags::from(given).over(files.enabled()?.unwrap_or_default().over(Registries::default()));
    process::ensure(files, &flags.clone().or_of_node(files.layout.dir())?)?;
    if let Err(error) = files.enable(&flags.into()) {
        note(&format!("warning: the engine will not start with the node: {error:#}"));
    }
    Ok(())
}

pub fn engine(args: &DockerEngineArgs) -> Result<()> {
    require_root("docker-engine")?;
    match &args.action {
        Some(DockerEngineAction::Stop { dir, keep_containers }) => stop(&Layout::at(&dir.data_dir)?, *keep_containers),
        Some(DockerEngineAction::Pools { pools, default: false, dir, format }) if pools.is_empty() => {
            print_pools(&Layout::at(&dir.data_dir)?, *format)
        }
        Some(DockerEngineAction::Pools { pools, dir, format, .. }) => {
            let layout = Layout::create(&dir.data_dir)?;
            netns::enter(&layout)?;
            network::write(&layout, pools)?;
            if Files::of(&layout).running()?.is_some() {
                let place = place(&layout);
                note(&format!(
                    "note: a network moves when its first container starts; to move all now, run `cox docker-engine \
                     stop{place}` and `cox docker-env{place}`"
                ));
            }
            print_pools(&layout, *format)
        }
        None if args.detached => {
            let files = Files::of(&Layout::at(&args.dir.data_dir)?);
            let serve = |mode| serve::run(&files, &args.registries.given(), mode);
            let served = supervisor::run(&files).and_then(|mode| mode.map_or(Ok(()), serve));
            served.inspect_err(|error| say(&format!("{error:#}")))
        }
        None => {
            let files = prepare(&args.dir.data_dir)?;
            serve::run(&files, &args.registries.given().or_of_node(files.layout.dir())?, Mode::Foreground)
        }
    }
}

fn print_pools(layout: &Layout, format: OutputArgs) -> Result<()> {
    let all: Vec<String> = pools::read(layout)?.iter().map(ToString::to_string).collect();
    print(&if format.is_json() { format!("{:#}", serde_json::json!({"pools": all})) } else { all.join("\n") })
}

/// Creates the directories, and enters the node's network namespace.
fn prepare(data_dir: &Path) -> Result<Files> {
    let layout = Layout::create(data_dir)?;
    netns::enter(&layout)?;
    let files = Files::of(&layout);
    files.create()?;
    let _lock = files.lock_changes()?;
    if !util::fs::exists(layout.started_as())? {
        netns::remember(&layout)?;
    }
    Ok(files)
}

fn stop(layout: &Layout, keep_containers: bool) -> Result<()> {
    let files = Files::of(layout);
    let mut was_running = false;
    if files.is_ours()? {
        netns::enter(layout)?;
        let _lock = files.lock_changes()?;
        files.disable()?;
        was_running = match keep_containers {
            true => process::terminate(&files, process::EXIT_TIMEOUT)?,
            false => process::stop_with_containers(&files, STOP_TIMEOUT)?,
        };
    }
    print(&match (was_running, keep_containers) {
        (false, _) => format!("no Docker engine is running in {}", layout.dir().display()),
        (true, true) => "stopped the Docker engine; its containers keep running".to_owned(),
        (true, false) => "stopped the Docker engine and its containers".to_owned(),
    })
}

/// The parent process if it is a shell, or else the login shell. A script need not be in the language of `$SHELL`.
fn calling_shell() -> Shell {
    let parent = std::fs::read_link(format!("/proc/{}/exe", nix::unistd::getppid())).ok();
    let shell = |path: PathBuf| Shell::from_str(path.file_name()?.to_str()?, false).ok();
    parent.into_iter().chain(std::env::var_os("SHELL").map(PathBuf::from)).find_map(shell).unwrap_or(Shell::Sh)
}

/// Whether sudo ran this command itself, so that the shell which reads the output is not root's.
fn is_run_by_sudo() -> bool {
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    let command = variable("SUDO_COMMAND");
    !["", "0"].contains(&variable("SUDO_UID").as_str()) && command.split(' ').nth(1) == Some("docker-env")
}

/// `value` has no character that needs escaping: see [`Files::socket`].
fn set(shell: Shell, name: &str, value: &str) -> String {
    match shell {
        Shell::Sh => format!("export {name}='{value}'"),
        Shell::Fish => format!("set -gx {name} '{value}';"),
        Shell::Tcsh => format!("setenv {name} '{value}';"),
        Shell::Powershell => format!("$Env:{name} = '{value}'"),
        Shell::None => format!("{name}={value}"),
    }
}

fn unset(shell: Shell, name: &str) -> String {
    match shell {
        // The semicolons keep it a command of its own when `eval $(...)` joins the lines.
        Shell::Sh => format!("export {name}; unset {name};"),
        Shell::Fish => format!("set -e {name};"),
        Shell::Tcsh => format!("unsetenv {name};"),
        Shell::Powershell => format!("Remove-Item -ErrorAction Ignore Env:{name}"),
        Shell::None => format!("{name}="),
    }
}

/// A comment for the user who ran the command without `eval`.
fn usage(shell: Shell, command: &str) -> Option<String> {
    let command = match shell {
        Shell::Sh => format!("eval $({command})"),
        Shell::Fish => format!("{command} | source"),
        Shell::Tcsh => format!("eval `{command}`"),
        Shell::Powershell => format!("{command} --shell powershell | Invoke-Expression"),
        Shell::None => return None,
    };
    let is_read = std::io::IsTerminal::is_terminal(&std::io::stdout());
    is_read.then(|| format!("# To point this shell at the engine, run:\n# {command}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn sh_commands_survive_an_unquoted_eval() {
        let lines = [set(Shell::Sh, "A", "unix:///a"), set(Shell::Sh, "B", "0"), unset(Shell::Sh, "C")].join("\n");
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", r#"eval $LINES; echo "$A $B ${C-none}""#]).env("LINES", lines).env("C", "1");
        assert_eq!(shell.output().unwrap().stdout, b"unix:///a 0 none\n");
    }
}
