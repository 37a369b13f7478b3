//! The child process of a poll or a run: reads the request, does the work, and writes messages.

use std::io::{self, BufRead as _};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use app::{Log, Release, Step};
use futures::future::LocalBoxFuture;
use nix::sys::stat::{Mode, umask};
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;

use crate::error::{Error, Result};
use crate::job::Job;
use crate::lookup::{Query, Reader, Reply};
use crate::masks::Masks;
pub use crate::protocol::COMMAND;
use crate::protocol::{Message, Request, send};
use crate::{Node, Source, pipeline, validate};

/// How long the cleanup after a cancellation may take. The process's end also ends all that it started.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(20);
const QUEUED_REPLIES: usize = 8;

/// Opens the node of a data directory. It is called before any thread starts, so it can change the namespace.
pub type Open = fn(&Path) -> anyhow::Result<Box<dyn Node>>;

struct Pipe {
    masks: Masks,
    /// The reader is another server, whose version may not know [`Message::Warning`].
    is_remote: bool,
}

impl Log for Pipe {
    fn step(&self, step: Step) {
        send(&Message::Step(step));
    }

    fn write(&self, text: &str) {
        send(&Message::Log(self.masks.hide(text)));
    }

    fn warn(&self, text: &str) {
        let text = self.masks.hide(text);
        send(&if self.is_remote { Message::Log(format!("warning: {text}\n")) } else { Message::Warning(text) });
    }
}

/// The replies that the caller writes to standard input.
struct Replies(Mutex<mpsc::Receiver<(Query, Reply)>>);

impl Reader for Replies {
    fn read<'a>(&'a self, query: &'a Query) -> LocalBoxFuture<'a, Reply> {
        Box::pin(async move {
            let mut replies = self.0.lock().await;
            send(&Message::Lookup(query.clone()));
            // An earlier read may have been dropped before its reply came.
            while let Some((asked, reply)) = replies.recv().await {
                if asked == *query {
                    return reply;
                }
            }
            Reply::Failed("canceled".to_owned())
        })
    }
}

/// The entry point of `cox __app-prepare`.
pub fn main(open: Open) -> ExitCode {
    // Without a terminal, Ctrl-C reaches only the caller, which then cancels. And a program that asks for a password
    // fails, where a background process would be stopped. This fails if the caller has set a process group.
    _ = nix::unistd::setsid();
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
        Ok(Release { revision, subject, objects, images, inputs }) => {
            inputs.into_iter().for_each(|digest| send(&Message::Inputs(digest)));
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
    let limited = node.as_ref().filter(|_| source.is_some()).map(|it| it.limit_memory(input.settings.memory_bytes));
    let _limit = limited.transpose().map_err(|error| Error::environment(format!("limit the memory: {error:#}")))?;
    let cancel = CancellationToken::new();
    let masks = Masks::all(&input.secrets);
    let pipe = Pipe { masks: masks.clone(), is_remote: matches!(source, Some(Source::Images(_))) };
    let mut job = Job::new(input, node, Box::new(pipe), cancel.clone());
    job.source.clone_from(&source);
    job.masks.clone_from(&masks);
    let (sender, replies) = mpsc::channel(QUEUED_REPLIES);
    job.reader = Some(Box::new(Replies(Mutex::new(replies))));
    let (images_sender, images) = mpsc::channel(1);
    *job.delegated.lock() = Some(images);
    let cannot_start = |error: io::Error| Error::environment(format!("cannot start a thread: {error}"));
    let watch = move || {
        for line in io::stdin().lock().split(b'\n').map_while(io::Result::ok) {
            if let Ok(reply) = serde_json::from_slice(&line) {
                drop(sender.try_send(reply));
            } else if let Ok(images) = serde_json::from_slice(&line) {
                drop(images_sender.try_send(images));
            }
        }
        drop((sender, images_sender));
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
    result.map_err(|error| Error { message: masks.hide(&error.message), ..error })
}
