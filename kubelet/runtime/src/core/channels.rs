//! A process's standard streams as asynchronous channels.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;

use super::streams::{read, take_rest, write};
use crate::cri::Stream;
use crate::syscall::watched::watch;
use crate::syscall::{socket, terminal};

const CHUNK: usize = 32 * 1024;
/// Chunks that a reader may be behind before the process has to wait.
const QUEUED_CHUNKS: usize = 4;
/// The most output that is buffered after a process has exited. It exceeds what a shim buffers for one stream.
const REMAINDER_LIMIT: usize = 4 << 20;

/// A process's output. The process waits for a slow reader, and the channel closes after the last byte.
pub type Output = mpsc::Receiver<(Stream, Bytes)>;

pub(super) fn output_channel() -> (mpsc::Sender<(Stream, Bytes)>, Output) {
    mpsc::channel(QUEUED_CHUNKS)
}

/// A process's stdin or terminal. A pipe ends when its last writer is dropped.
pub struct Input(AsyncFd<OwnedFd>);

impl Input {
    pub(super) fn new(fd: OwnedFd) -> io::Result<Self> {
        socket::set_nonblocking(&fd)?;
        watch(fd).map(Self)
    }

    /// Writes all bytes, waiting while the process does not read.
    ///
    /// # Errors
    /// The process has closed its input or exited.
    pub async fn write(&self, bytes: &[u8]) -> io::Result<()> {
        write(&self.0, bytes).await
    }

    /// Sets the terminal's size.
    ///
    /// # Errors
    /// It is not a terminal.
    pub fn resize(&self, columns: u16, rows: u16) -> io::Result<()> {
        Ok(terminal::resize(self.0.get_ref(), columns, rows)?)
    }
}

/// One stream on its way from a descriptor to an [`Output`].
pub(super) struct Forwarder {
    pub stream: Stream,
    pub from: AsyncFd<OwnedFd>,
    pub to: mpsc::Sender<(Stream, Bytes)>,
}

impl Forwarder {
    /// Forwards until the stream ends or the receiver is dropped.
    ///
    /// After `exited`, the rest is read into memory for at most `grace`, and `guard` is dropped. So a caller waiting
    /// for the guard does not wait for a slow receiver.
    pub async fn run(self, exited: impl Future<Output = ()>, grace: Duration, guard: impl Send) {
        let mut chunk = vec![0; CHUNK];
        let forward = async {
            while let Ok(permit) = self.to.reserve().await {
                // A terminal ends with EIO.
                let Ok(length @ 1..) = read(&self.from, &mut chunk).await else { return };
                permit.send((self.stream, Bytes::copy_from_slice(&chunk[..length])));
            }
        };
        tokio::select! {
            () = forward => return,
            () = self.to.closed() => return,
            () = exited => {}
        }
        let mut rest = Vec::new();
        let drain = async {
            while rest.len() < REMAINDER_LIMIT {
                let Ok(length @ 1..) = read(&self.from, &mut chunk).await else { return };
                rest.extend_from_slice(&chunk[..length]);
            }
        };
        if tokio::time::timeout(grace, drain).await.is_err() {
            take_rest(&self.from, &mut rest);
        }
        drop((guard, self.from));
        if !rest.is_empty() {
            // The receiver may have been dropped meanwhile.
            drop(self.to.send((self.stream, rest.into())).await);
        }
    }
}
