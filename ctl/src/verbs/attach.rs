//! `attach`: the streams of a container that runs.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use json::Value;

use super::exec::{check_runs, stream};
use super::pod_order::Purpose;
use super::pods::{self, containers, items, text};
use super::watching::until;
use crate::Target;
use crate::error::Result;
use crate::flags::Args;
use crate::remote::command::Ended;
use crate::session::{JSON, Query, Session};

pub(super) const FLAGS: &str = "
  -c, --container=            Container name (default: the Pod's default container, or its first)
  -i, --stdin                 Pass standard input to the container
  -t, --tty                   Use a terminal
  -q, --quiet                 Print only the container's output
  -f, --filename=,            Manifest of the Pod or workload
      --pod-running-timeout=  Wait up to this long for a running Pod (default: 1m, until a Pod exists)
";

const HINT: &str = "All commands and output from this session will be recorded in container logs, including credentials and \
     sensitive information passed through the command prompt.\nIf you don't see a command prompt, try pressing enter.";

pub(super) async fn run(args: &Args) -> Result<()> {
    let session = Session::open(args).await?;
    let target = match (args.words.as_slice(), crate::target::from_files(&session, args).await?) {
        ([word], None) => pods::pod_or_owner(&session, word).await?,
        ([], Some(targets)) => targets.into_iter().next().context("the file contains no object")?,
        (_, Some(_)) => bail!("specify either a pod or --filename, not both"),
        (_, None) => bail!("at least 1 argument is required for attach"),
    };
    let found = pods::started_pods_of(&session, args, &target, Purpose::Connect).await?;
    let pod = found.first().context("no pod found")?;
    check_runs(pod)?;
    to(&session, args, pod).await
}

async fn to(session: &Session, args: &Args, pod: &Value) -> Result<()> {
    let container = pods::container(pod, args.get("container"), args.on("quiet"))?;
    to_container(session, args, pod, &container).await
}

/// Attaches to a running container.
pub(super) async fn to_container(session: &Session, args: &Args, pod: &Value, container: &str) -> Result<()> {
    // The container decides whether there is a terminal.
    let has_tty = wants_tty(pod, container);
    if args.on("tty") && !has_tty && !args.on("quiet") {
        eprintln!("error: Unable to use a TTY - container {container} did not allocate one");
    }
    if !args.on("quiet") {
        eprintln!("{HINT}");
    }
    let query = Query::new().with("container", container).with("stdout", "true");
    stream(session, args, pod, "attach", query, has_tty).await
}

fn wants_tty(pod: &Value, container: &str) -> bool {
    containers(pod).any(|(field, name)| {
        name == container
            && items(pod, &format!("/spec/{field}")).any(|c| text(c, "/name") == name && c["tty"] == Value::Bool(true))
    })
}

/// `run -it`: waits until the Pod runs, then attaches; of one that is over already the log is shown.
pub(super) async fn to_new_pod(session: &Session, args: &Args, target: &Target) -> Result<()> {
    let limit = args.timeout("pod-running-timeout")?.unwrap_or(Duration::from_secs(60));
    let runs = until(session, target, |pod| {
        pod.is_none_or(|pod| matches!(text(pod, "/status/phase"), "Running" | "Succeeded" | "Failed"))
    });
    let pod = tokio::time::timeout(limit, runs).await.ok().context("timed out waiting for the condition")??;
    let pod = pod.context("the pod was deleted before it started")?;
    let mut printed: usize = 0;
    let attached = match text(&pod, "/status/phase") == "Running" {
        true => {
            // An attach starts with the container's next output.
            match print_log(session, target, &pod, 0).await {
                Ok(length) => printed = length,
                Err(error) => eprintln!("warning: couldn't fetch pre-attach logs: {error:#}"),
            }
            to(session, args, &pod).await
        }
        false => Err(anyhow!("the pod has terminated")),
    };
    if let Err(error) = attached {
        if text(&pod, "/status/phase") == "Running" && error.downcast_ref::<Ended>().is_some() {
            return Err(error);
        }
        // It was over before anybody could attach.
        print_log(session, target, &pod, printed).await?;
    }
    exit_code(session, args, target, limit).await
}

/// Prints the log of the Pod's default container, less its first `skip` bytes. Returns the length of the whole log.
async fn print_log(session: &Session, target: &Target, pod: &Value, skip: usize) -> Result<usize> {
    let path = format!("{}/log?container={}", target.path(), pods::container(pod, None, true)?);
    let bytes = session.bytes(http::Method::GET, &path, JSON, None).await?;
    crate::output::put_exact(&String::from_utf8_lossy(bytes.get(skip..).unwrap_or_default()))?;
    Ok(bytes.len())
}

/// With `--restart=Never` or `OnFailure`, waits for the Pod to finish and returns the container's exit code. With
/// `--leave-stdin-open` the container is meant to run on.
async fn exit_code(session: &Session, args: &Args, target: &Target, limit: Duration) -> Result<()> {
    if args.on("leave-stdin-open") || !matches!(args.get("restart"), Some("Never" | "OnFailure")) {
        return Ok(());
    }
    let over = until(session, target, |pod| {
        pod.is_none_or(|pod| matches!(text(pod, "/status/phase"), "Succeeded" | "Failed"))
    });
    let over = tokio::time::timeout(limit, over).await.ok();
    let pod = over.with_context(|| format!("timed out waiting for pod {} to finish", target.name))??;
    let pod = pod.unwrap_or_default();
    let code = items(&pod, "/status/containerStatuses").find_map(|c| c.pointer("/state/terminated/exitCode")?.as_u64());
    match code {
        None | Some(0) => Ok(()),
        Some(code) => {
            eprintln!("pod {}/{} terminated ({})", target.namespace, target.name, text(&pod, "/status/reason"));
            Err(crate::error::Exit(u8::try_from(code).unwrap_or(1)).into())
        }
    }
}
