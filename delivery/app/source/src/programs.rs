//! Runs git, helm, kustomize and sops: in the sandbox on a node, and as the user elsewhere.

use std::io::ErrorKind;
use std::process::Stdio;

use futures::future::join;
use sandbox_spec::{Command, Exceeded, Limits, Output, SECRETS};
use tokio::io::AsyncWriteExt as _;

use crate::error::{Error, Result};
use crate::job::Job;
use crate::masks::Masks;
use crate::tools::{Machine, missing};

/// Whether a program gets the restricted network.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Net {
    Off,
    On,
    /// As `On`, within the namespace's NetworkPolicies. For a program that reads any URL that a repository names.
    AsPod,
}

/// A command without access to any directory.
pub fn command(program: &str, args: &[&str]) -> Command {
    Command {
        program: program.to_owned(),
        args: args.iter().map(|&arg| arg.to_owned()).collect(),
        ..Command::default()
    }
}

pub fn set_env(command: &mut Command, name: &str, value: &str) {
    command.env.push((name.to_owned(), value.to_owned()));
}

/// Gives the command a file that is only in memory, and returns its path.
pub fn add_secret(command: &mut Command, name: &str, content: Vec<u8>) -> String {
    command.secrets.push((name.to_owned(), content));
    format!("{SECRETS}/{name}")
}

/// Runs a program to its end. An exit code other than 0 is no error. Its standard error has none of the source's
/// credentials, which a server may echo.
pub async fn run(job: &Job, mut command: Command, net: Net) -> Result<Output> {
    let work = async {
        let Some(node) = &job.node else { return as_user(command).await };
        command.limits = Limits { disk_bytes: command.limits.disk_bytes, ..job.limits() };
        if net != Net::Off {
            let restriction = if net == Net::AsPod { job.pod_restriction() } else { job.restriction() };
            command.network = Some((node.network(), restriction?));
            command.hosts.clone_from(&job.input.hosts);
        }
        node.run(command).await.map_err(|error| match error {
            sandbox_spec::Error::NotFound(program) => missing(&program, Machine::Node),
            sandbox_spec::Error::Exceeded { limit: Exceeded::Disk(_), .. } => too_large(job, "the download"),
            sandbox_spec::Error::Exceeded { .. } => Error::revision(error.to_string()),
            sandbox_spec::Error::Failed(message) => Error::environment(message),
        })
    };
    let done = job.cancel.run_until_cancelled(Box::pin(work)).await;
    let mut output = done.ok_or_else(|| Error::environment("canceled"))??;
    output.stderr = Masks::credentials(&job.input.secrets).hide(&output.stderr);
    Ok(output)
}

pub fn too_large(job: &Job, what: &str) -> Error {
    let limit = util::size::display(job.input.settings.repository_bytes);
    Error::revision(format!(
        "{what} is larger than the limit of {limit}; an administrator can raise it with `cox app settings \
         --repository-size SIZE`"
    ))
}

/// Runs a program with the user's own rights and environment. Its secret files are then temporary files.
pub async fn as_user(command: Command) -> Result<Output> {
    let Command { program, args, env, directory, secrets, replaced, stdin, .. } = command;
    let failed = |error: std::io::Error| Error::environment(format!("run {program}: {error}"));
    let files = crate::state::private_temporary()?;
    let here = |text: &str| text.replace(SECRETS, &files.path().to_string_lossy());
    for (name, content) in secrets {
        std::fs::write(files.path().join(name), here(&String::from_utf8_lossy(&content))).map_err(failed)?;
    }
    for (path, content) in replaced {
        std::fs::write(path, content).map_err(failed)?;
    }
    let mut process = tokio::process::Command::new(&program);
    process.args(args.iter().map(|arg| here(arg))).envs(env.iter().map(|(name, value)| (name, here(value))));
    process.current_dir(directory.as_deref().unwrap_or(files.path())).kill_on_drop(true);
    let mut child = match process.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Err(missing(&program, Machine::Workstation)),
        spawned => spawned.map_err(failed)?,
    };
    let pipe = child.stdin.take();
    let feed = async move {
        if let Some(mut pipe) = pipe {
            // A program that ends early says why.
            drop(pipe.write_all(&stdin).await);
        }
    };
    let output = join(feed, child.wait_with_output()).await.1.map_err(failed)?;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    Ok(Output { code: output.status.code().unwrap_or(-1), stdout: output.stdout, stderr })
}

/// What helm or kustomize gave as the reason for its failure.
pub fn complaint(output: &Output) -> String {
    let start = output.stderr.find("Error: ").map_or(0, |start| start + "Error: ".len());
    let text = output.stderr[start..].replace("Use --debug flag to render out invalid YAML", "");
    let text = text.replace(" (try 'helm repo update')", "");
    if text.trim().is_empty() { format!("exit code {}", output.code) } else { text.trim().to_owned() }
}
