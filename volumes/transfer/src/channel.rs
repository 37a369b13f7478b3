//! Frames on an upgraded connection: data, messages, errors and heartbeats.
//!
//! A frame is one byte for its kind, four for its length, and its payload. A stream of data ends with a message that
//! holds the data's CRC-32, so a stream that breaks off never passes for a complete one. Data is read, checksummed,
//! encrypted and sent by one thread, which is faster than handing it from one to another.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot, watch};
use tokio::time::timeout;

use crate::archive::BUFFER;

/// The value of the `Upgrade` header.
pub const PROTOCOL: &str = "cox-transfer.v1";
const DATA: u8 = b'D';
/// JSON.
const MESSAGE: u8 = b'M';
/// Text. It is the sender's last frame.
const ERROR: u8 = b'E';
/// Eight bytes: how much data the sender has moved.
const HEARTBEAT: u8 = b'H';
const MAX_FRAME: usize = 4 << 20;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// A reader may pause for long, for example while it retries an upload.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20 * 60);

pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Called with the number of bytes that have been copied.
pub type Progress<'a> = &'a (dyn Fn(u64) + Sync);

pub struct Channel {
    reader: Mutex<ReadHalf<Box<dyn Io>>>,
    writer: Mutex<WriteHalf<Box<dyn Io>>>,
    runtime: Handle,
    /// What heartbeats report.
    pub moved: AtomicU64,
    is_aborted: watch::Sender<bool>,
}

enum Frame {
    /// This many bytes of data follow.
    Data(usize),
    Message(Value),
}

views::view! {
    /// The message that ends a stream. Its other fields depend on the operation.
    struct End<'a> {
        crc32: Option<u64>,
    }
}

impl Channel {
    /// Sends heartbeats until the channel is dropped.
    pub fn new(io: Box<dyn Io>) -> Arc<Self> {
        let (reader, writer) = tokio::io::split(io);
        let channel = Arc::new(Self {
            reader: Mutex::new(reader),
            writer: Mutex::new(writer),
            runtime: Handle::current(),
            moved: AtomicU64::new(0),
            is_aborted: watch::Sender::new(false),
        });
        let weak = Arc::downgrade(&channel);
        task::spawn(async move {
            loop {
                tokio::time::sleep(HEARTBEAT_INTERVAL).await;
                let Some(channel) = weak.upgrade() else { return };
                if channel.write(HEARTBEAT, &channel.moved.load(Relaxed).to_be_bytes()).await.is_err() {
                    return;
                }
            }
        });
        channel
    }

    /// Makes every blocked or later read or write fail, which ends a thread that is copying.
    pub fn abort(&self) {
        self.is_aborted.send_replace(true);
    }

    /// Runs `work`, which must not read from the channel. Aborts the channel if the other side is gone first, because a
    /// write to a machine without power would block for many minutes.
    pub async fn while_open(&self, work: impl Future<Output = Result<Value>>) -> Result<Value> {
        tokio::select! {
            outcome = work => outcome,
            () = self.closed() => {
                self.abort();
                bail!("the client has gone")
            }
        }
    }

    pub async fn send(&self, message: &Value) -> io::Result<()> {
        self.write(MESSAGE, message.to_string().as_bytes()).await
    }

    /// As [`Self::send`], for [`in_thread`].
    pub fn send_blocking(&self, message: &Value) -> io::Result<()> {
        self.runtime.block_on(self.send(message))
    }

    /// Waits for the next message. An error of the other side becomes this one's.
    pub async fn receive(&self, progress: Progress<'_>) -> io::Result<Value> {
        match self.next_frame(progress).await? {
            Frame::Message(message) => Ok(message),
            Frame::Data(_) => Err(io::Error::other("received data instead of a message")),
        }
    }

    /// Returns when the other side has closed the connection, or has gone silent.
    pub async fn closed(&self) {
        let (mut reader, mut buffer) = (self.reader.lock().await, vec![0; 16 << 10]);
        while matches!(timeout(READ_TIMEOUT, reader.read(&mut buffer)).await, Ok(Ok(1..))) {}
    }

    /// Sends an operation's outcome, and lets the other side close: a reset could destroy what it has not read yet.
    pub async fn respond(&self, outcome: Result<Value>) {
        let sent = match outcome {
            Ok(message) => self.send(&message).await,
            Err(error) => self.write(ERROR, client::error::message(&*error).as_bytes()).await,
        };
        if sent.is_ok() {
            self.closed().await;
        }
    }

    async fn write(&self, kind: u8, payload: &[u8]) -> io::Result<()> {
        self.check()?;
        let [a, b, c, d] = u32::try_from(payload.len()).unwrap_or(u32::MAX).to_be_bytes();
        let write = async {
            let mut writer = self.writer.lock().await;
            writer.write_all(&[kind, a, b, c, d]).await?;
            writer.write_all(payload).await?;
            writer.flush().await
        };
        let mut is_aborted = self.is_aborted.subscribe();
        tokio::select! {
            biased;
            sent = timeout(WRITE_TIMEOUT, write) => sent.map_err(|_| timed_out("sent", WRITE_TIMEOUT))?.map_err(broken),
            _ = is_aborted.wait_for(|is_aborted| *is_aborted) => Err(cancelled()),
        }
    }

    async fn read(&self, buffer: &mut [u8]) -> io::Result<()> {
        self.check()?;
        let mut reader = self.reader.lock().await;
        let mut is_aborted = self.is_aborted.subscribe();
        tokio::select! {
            biased;
            read = timeout(READ_TIMEOUT, reader.read_exact(buffer)) => {
                read.map_err(|_| timed_out("received", READ_TIMEOUT))?.map(drop).map_err(broken)
            }
            _ = is_aborted.wait_for(|is_aborted| *is_aborted) => Err(cancelled()),
        }
    }

    async fn next_frame(&self, progress: Progress<'_>) -> io::Result<Frame> {
        loop {
            let mut head = [0; 5];
            self.read(&mut head).await?;
            let [kind, length @ ..] = head;
            let length = u32::from_be_bytes(length) as usize;
            if length > MAX_FRAME || ![DATA, MESSAGE, ERROR, HEARTBEAT].contains(&kind) {
                return Err(io::Error::other("received an invalid frame"));
            } else if kind == DATA {
                return Ok(Frame::Data(length));
            }
            let mut payload = vec![0; length];
            self.read(&mut payload).await?;
            match kind {
                MESSAGE => return Ok(Frame::Message(json::from_slice(&payload)?)),
                ERROR => return Err(io::Error::other(String::from_utf8_lossy(&payload).into_owned())),
                _ => progress(payload.try_into().map_or(0, u64::from_be_bytes)),
            }
        }
    }

    /// Fails after [`Self::abort`].
    pub fn check(&self) -> io::Result<()> {
        if *self.is_aborted.borrow() { Err(cancelled()) } else { Ok(()) }
    }
}

fn cancelled() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the transfer was cancelled")
}

/// Whether the error is that of the connection, and not one that either side has reported.
pub fn is_lost(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::TimedOut)
}

fn timed_out(verb: &str, limit: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("nothing could be {verb} for {} s", limit.as_secs()))
}

fn broken(error: io::Error) -> io::Error {
    let text = match error.kind() {
        io::ErrorKind::UnexpectedEof => "the connection was closed".to_owned(),
        _ => format!("the connection broke: {error}"),
    };
    io::Error::new(io::ErrorKind::ConnectionAborted, text)
}

/// Sends a stream of data. It blocks, so use it in [`in_thread`].
pub struct Sender<'a> {
    channel: &'a Channel,
    pending: Vec<u8>,
    checksum: crc32fast::Hasher,
}

impl<'a> Sender<'a> {
    pub fn new(channel: &'a Channel) -> Self {
        Self { channel, pending: Vec::new(), checksum: crc32fast::Hasher::new() }
    }

    /// Adds the checksum to `trailer`, an object. The caller sends that to end the stream.
    pub fn finish(mut self, mut trailer: Value) -> io::Result<Value> {
        self.flush()?;
        trailer["crc32"] = self.checksum.finalize().into();
        Ok(trailer)
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksum.update(bytes);
        self.channel.runtime.block_on(self.channel.write(DATA, bytes))
    }
}

impl Write for Sender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(BUFFER)];
        // A large write gets a frame of its own, which saves a copy on both sides.
        let is_large = bytes.len() >= BUFFER / 2;
        if is_large || self.pending.len() + bytes.len() >= BUFFER {
            self.flush()?;
        }
        if is_large {
            self.send(bytes)?;
        } else {
            self.pending.extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut pending = std::mem::take(&mut self.pending);
        if !pending.is_empty() {
            self.send(&pending)?;
        }
        pending.clear();
        self.pending = pending;
        Ok(())
    }
}

/// Receives a stream of data, and reports its end only if the checksum matches. It blocks, so use it in [`in_thread`].
pub struct Receiver<'a> {
    channel: &'a Channel,
    progress: Progress<'a>,
    frame: Vec<u8>,
    /// How much of `frame` has been read.
    position: usize,
    received: u64,
    checksum: crc32fast::Hasher,
    /// The message that ended the stream. It is null until then.
    pub trailer: Value,
}

impl<'a> Receiver<'a> {
    pub fn new(channel: &'a Channel, progress: Progress<'a>) -> Self {
        let checksum = crc32fast::Hasher::new();
        Self { channel, progress, frame: Vec::new(), position: 0, received: 0, checksum, trailer: Value::Null }
    }

    /// Returns how many bytes went straight into `buffer`, which saves a copy of a large frame.
    async fn fill(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = match self.channel.next_frame(&|_| ()).await? {
            Frame::Data(length) => length,
            Frame::Message(trailer) if End::of(&trailer).crc32() == Some(self.checksum.clone().finalize().into()) => {
                self.trailer = trailer;
                return Ok(0);
            }
            Frame::Message(_) => return Err(io::Error::other("the data does not match its checksum")),
        };
        let direct = if length <= buffer.len() { length } else { 0 };
        if direct == 0 {
            self.frame.resize(length, 0);
            self.position = 0;
        }
        let target = if direct == 0 { &mut self.frame[..] } else { &mut buffer[..length] };
        self.channel.read(target).await?;
        self.checksum.update(target);
        self.received += length as u64;
        (self.progress)(self.received);
        Ok(direct)
    }
}

impl Read for Receiver<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.position == self.frame.len() && self.trailer.is_null() {
            let channel = self.channel;
            if let direct @ 1.. = channel.runtime.block_on(self.fill(buffer))? {
                return Ok(direct);
            }
        }
        let read = Read::read(&mut &self.frame[self.position..], buffer)?;
        self.position += read;
        Ok(read)
    }
}

/// Runs blocking work. Unlike with `spawn_blocking`, a process that is told to stop does not wait for it.
pub async fn in_thread(work: Box<dyn FnOnce() -> Result<Value> + Send>) -> Result<Value> {
    let (done, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("transfer".to_owned()).spawn(move || drop(done.send(work())));
    thread.context("start a thread for the transfer")?;
    result.await.context("the transfer's thread crashed")?
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use json::json;

    use super::*;

    /// Sends `data`, and then what `end` makes of the trailer.
    async fn transfer(data: Vec<u8>, end: fn(Value) -> Option<Value>) -> Result<Value> {
        let (near, far) = tokio::io::duplex(1000);
        let (near, far, expected) = (Channel::new(Box::new(near)), Channel::new(Box::new(far)), data.clone());
        let sending = in_thread(Box::new(move || {
            let mut sender = Sender::new(&near);
            sender.write_all(&data[..7])?;
            sender.write_all(&data[7..])?;
            if let Some(trailer) = end(sender.finish(json!({"more": 1}))?) {
                near.runtime.block_on(near.send(&trailer))?;
            }
            Ok(Value::Null)
        }));
        let receiving = in_thread(Box::new(move || {
            let (mut receiver, mut got) = (Receiver::new(&far, &|_| ()), Vec::new());
            receiver.read_to_end(&mut got)?;
            assert!(got == expected);
            Ok(receiver.trailer)
        }));
        tokio::join!(sending, receiving).1
    }

    #[tokio::test]
    async fn a_stream_ends_only_with_its_checksum() {
        let data: Vec<u8> = (0..3 * BUFFER + 11).map(|at| (at % 251) as u8).collect();
        assert_eq!(transfer(data.clone(), Some).await.unwrap()["more"], 1);
        let error = transfer(data.clone(), |_| None).await.unwrap_err();
        assert_eq!(error.to_string(), "the connection was closed");
        let error = transfer(data, |_| Some(json!({"crc32": 1}))).await.unwrap_err();
        assert_eq!(error.to_string(), "the data does not match its checksum");
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_to_a_silent_client_ends_with_the_read_timeout() {
        let (near, _far) = tokio::io::duplex(10);
        let (channel, started) = (Channel::new(Box::new(near)), tokio::time::Instant::now());
        let (sent, served) = tokio::join!(channel.write(DATA, &[0; 100]), channel.while_open(std::future::pending()));
        assert!(sent.is_err() && served.is_err());
        assert_eq!(started.elapsed().as_secs(), READ_TIMEOUT.as_secs());
    }
}
