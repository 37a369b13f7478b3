//! Runs a poll or a run in a child process, so that a repository can neither grow nor crash the caller.

use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;
use std::time::Duration;

use app::{Failure, Fault, Log, Release, Revision, Step};
use futures::future::join;
use nix::sys::signal::Signal;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio_util::sync::CancellationToken;

use crate::error::Error;
use crate::lookup::Relay;
use crate::protocol::{COMMAND, Message, Request};
use crate::{Input, Source, Variant, delegate};

/// The child ends itself sooner after a cancellation. This is for one that hangs.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_LINE: u64 = 128 << 20;
const MAX_STDERR: u64 = 4 << 10;

/// The result of [`prepare_with_variants`].
#[derive(Default)]
pub struct Prepared {
    pub release: Release,
    /// Every image that was built, in the order of the artifacts, also if the release does not use it.
    pub variants: Vec<Variant>,
    needs_build: bool,
}

/// A child process that has its request. Dropping `stdin` cancels it.
pub(crate) struct Started {
    pub child: Child,
    pub stdin: ChildStdin,
    pub stdout: ChildStdout,
    pub stderr: ChildStderr,
}

/// How a child process has ended.
pub(crate) struct Ended {
    pub status: String,
    /// By another process or by the kernel.
    is_killed: bool,
}

pub(crate) struct Silent;

impl Log for Silent {
    fn step(&self, _: Step) {}
    fn write(&self, _: &str) {}
}

/// Finds the revision that the App should run, without downloading it. Dropping the future cancels it.
///
/// # Errors
/// Always with [`Fault::Environment`].
pub async fn poll(input: &Input) -> Result<Revision, Failure> {
    let polled = Box::pin(call(input, None, None, &Silent, &CancellationToken::new())).await;
    polled.map(|it| it.release.revision).map_err(|failure| Failure { fault: Fault::Environment, ..failure })
}

/// Fetches, tests, builds and renders. When it returns, the images are in the node's store and shared.
///
/// A chart's `lookup` reads with `reader`, which must have only the rights of the App, or of the user who deploys.
///
/// A second call for the same App waits for the first. After `cancel`, it fails when the work has ended.
pub async fn prepare(
    input: &Input,
    source: &Source,
    reader: &kube::Client,
    log: &dyn Log,
    cancel: &CancellationToken,
) -> Result<Release, Failure> {
    prepare_with_variants(input, source, reader, log, cancel).await.map(|prepared| prepared.release)
}

/// As [`prepare`], for a caller that goes on to build for other architectures.
pub async fn prepare_with_variants(
    input: &Input,
    source: &Source,
    reader: &kube::Client,
    log: &dyn Log,
    cancel: &CancellationToken,
) -> Result<Prepared, Failure> {
    Box::pin(call(input, Some(source.clone()), Some(reader), log, cancel)).await
}

/// As [`prepare`] for a revision that has no image to build. For any other it only fetches, and returns `None`.
pub async fn prepare_without_build(
    input: &Input,
    revision: &Revision,
    reader: &kube::Client,
    log: &dyn Log,
    cancel: &CancellationToken,
) -> Result<Option<Release>, Failure> {
    let source = Source::RevisionWithoutBuild(revision.clone());
    let prepared = prepare_with_variants(input, &source, reader, log, cancel).await?;
    Ok((!prepared.needs_build).then_some(prepared.release))
}

pub(crate) async fn start(request: Request) -> Result<Started, Failure> {
    let cannot_start = |error: &dyn std::fmt::Display| {
        Error::environment(format!("cannot start the process that fetches and builds: {error}")).at(Step::Fetch)
    };
    let mut line = serde_json::to_vec(&request).map_err(|it| cannot_start(&it))?;
    line.push(b'\n');
    let mut command = Command::new(util::program::path());
    command.arg0("cox").arg(COMMAND);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| cannot_start(&error))?;
    let (Some(mut stdin), Some(stdout), Some(stderr)) = (child.stdin.take(), child.stdout.take(), child.stderr.take())
    else {
        return Err(cannot_start(&"it has no pipes"));
    };
    // If this fails, the child has ended, which the caller notices.
    drop(stdin.write_all(&line).await);
    Ok(Started { child, stdin, stdout, stderr })
}

async fn call(
    input: &Input,
    source: Option<Source>,
    client: Option<&kube::Client>,
    log: &dyn Log,
    cancel: &CancellationToken,
) -> Result<Prepared, Failure> {
    let is_limited = source.is_some() && input.data_dir.is_some();
    let Started { child, mut stdin, stdout, stderr } = start(Request { input: input.clone(), source }).await?;
    let mut step = Step::Fetch;
    // After a failure on this side, the child waits for a response. It keeps its standard error open until `end`.
    let exchange = async {
        let received = cancel.run_until_cancelled(receive(stdout, &mut stdin, input, client, log, &mut step)).await;
        (received, end(child, stdin).await)
    };
    let ((received, Ended { status, is_killed }), stderr) = join(exchange, complaint(stderr)).await;
    match received {
        Some(Some(result)) => result,
        // That is how its memory limit ends it, and the same revision would reach the limit again.
        Some(None) if is_killed && is_limited => {
            let limit = util::size::display(input.settings.memory_bytes);
            let advice = "an administrator can raise it with `cox app settings --memory`";
            let message = format!("the run was killed, most likely by its memory limit of {limit}; {advice}");
            Err(Error::revision(message).at(step))
        }
        Some(None) => {
            Err(Error::environment(format!("the process that fetches and builds ended early ({status}) {stderr}"))
                .at(step))
        }
        None => Err(Error::environment("canceled").at(step)),
    }
}

/// Cancels the child if it still works, and returns how it ended.
pub(crate) async fn end(mut child: Child, stdin: ChildStdin) -> Ended {
    drop(stdin);
    match tokio::time::timeout(EXIT_TIMEOUT, child.wait()).await {
        Ok(Ok(status)) => {
            Ended { status: status.to_string(), is_killed: status.signal() == Some(Signal::SIGKILL as i32) }
        }
        Ok(Err(error)) => Ended { status: error.to_string(), is_killed: false },
        Err(_) => {
            let status = child.kill().await.map_or_else(|error| error.to_string(), |()| "killed".to_owned());
            Ended { status, is_killed: false }
        }
    }
}

/// `None` if the messages end without a result.
async fn receive(
    stdout: ChildStdout,
    stdin: &mut ChildStdin,
    input: &Input,
    client: Option<&kube::Client>,
    log: &dyn Log,
    step: &mut Step,
) -> Option<Result<Prepared, Failure>> {
    let (mut reader, mut release, mut variants) = (BufReader::new(stdout), Release::default(), Vec::new());
    let (mut needs_build, mut relay) = (false, client.map(Relay::new));
    loop {
        let mut line = Vec::new();
        (&mut reader).take(MAX_LINE).read_until(b'\n', &mut line).await.ok()?;
        match serde_json::from_slice(&line).ok()? {
            Message::Step(next) => {
                *step = next;
                log.step(next);
            }
            Message::Log(text) => log.write(&text),
            Message::Warning(text) => log.warn(&text),
            Message::Lookup(query) => {
                let reply = relay.as_mut()?.read(&query).await;
                let mut line = serde_json::to_vec(&(query, reply)).ok()?;
                line.push(b'\n');
                stdin.write_all(&line).await.ok()?;
            }
            Message::Delegate(root, artifacts) => {
                let built = Box::pin(delegate::on_server(client?, input, &root, artifacts, log)).await;
                let mut line = match built {
                    Ok(images) => serde_json::to_vec(&images).ok()?,
                    Err(failure) => return Some(Err(failure)),
                };
                line.push(b'\n');
                stdin.write_all(&line).await.ok()?;
            }
            Message::ReadImages(images) => {
                let read = Box::pin(delegate::read_on_server(client?, input, images, log)).await;
                let mut line = serde_json::to_vec(&read).ok()?;
                line.push(b'\n');
                stdin.write_all(&line).await.ok()?;
            }
            Message::Delegated(_) => {}
            Message::Built(variant) => variants.push(variant),
            Message::NeedsBuild => needs_build = true,
            Message::Object(object) => release.objects.push(object),
            Message::Image(image) => release.images.push(image),
            Message::Inputs(digest) => release.inputs = Some(digest),
            Message::Done(revision, subject) => {
                return Some(Ok(Prepared { release: Release { revision, subject, ..release }, variants, needs_build }));
            }
            Message::Failed(failure) => return Some(Err(failure)),
        }
    }
}

/// What the child printed when it crashed.
pub(crate) async fn complaint(stderr: ChildStderr) -> String {
    let mut text = Vec::new();
    drop(stderr.take(MAX_STDERR).read_to_end(&mut text).await);
    String::from_utf8_lossy(&text).into_owned()
}
