//! The child process of a poll or a run: reads the request, does the work, and writes messages.

use std::io::{self, BufRead as _};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use app::{Log, Release, Step};
use nix::sys::stat::{Mode, umask};
use tokio_util::sync::CancellationToken;

use crate::error::{Error, Result};
use crate::job::{Job, Node};
pub use crate::protocol::COMMAND;
use crate::protocol::{Message, Request, send};
use crate::{pipeline, validate};

/// How long the cleanup after a cancellation may take. The process's end also ends all that it started.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(20);

/// Opens the node of a data directory. It is called before any thread starts, so it can change the namespace.
pub type Open = fn(&Path) -> anyhow::Result<Box<dyn Node>>;

struct Pipe;

impl Log for Pipe {
    fn step(&self, step: Step) {
        send(&Message::Step(step));
    }

    fn write(&self, text: &str) {
        send(&Message::Log(text.to_owned()));
    }
}

/// The entry point of `cox __app-prepare`.
pub fn main(open: Open) -> ExitCode {
    let mut line = Vec::new();
    let request = io::stdin().lock().read_until(b'\n', &mut line).ok().and_then(|_| serde_json::from_slice(&line).ok());
    let Some(request) = request else {
        eprintln!("error: {COMMAND} is internal, and its input is not a request");
        return ExitCode::FAILURE;
    };
    // The modes of checked-out files become part of images.
    umask(Mode::from_bits_truncate(0o022));
    let mut step = Step::Fetch;
    match work(request, open, &mut step) {
        Ok(Release { revision, subject, objects, images }) => {
            objects.into_iter().for_each(|object| send(&Message::Object(object)));
            images.into_iter().for_each(|image| send(&Message::Image(image)));
            send(&Message::Done(revision, subject));
        }
        Err(error) => send(&Message::Failed(error.at(step))),
    }
    ExitCode::SUCCESS
}

fn work(request: Request, open: Open, step: &mut Step) -> Result<Release> {
    let Request { input, source } = request;
    validate::request(&input, source.as_ref()).map_err(Error::revision)?;
    let node = input.data_dir.as_deref().map(open).transpose();
    let node = node.map_err(|error| Error::environment(format!("{error:#}")))?;
    let cancel = CancellationToken::new();
    let job = Job::new(input, node, Box::new(Pipe), cancel.clone());
    let cannot_start = |error: io::Error| Error::environment(format!("cannot start a thread: {error}"));
    let watch = move || {
        drop(io::copy(&mut io::stdin(), &mut io::sink()));
        cancel.cancel();
        std::thread::sleep(CLEANUP_TIMEOUT);
        std::process::exit(1);
    };
    std::thread::Builder::new().spawn(watch).map_err(cannot_start)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.map_err(cannot_start)?;
    let result = runtime.block_on(Box::pin(pipeline::run(&job, source.as_ref())));
    runtime.shutdown_background();
    *step = job.current_step();
    result
}
