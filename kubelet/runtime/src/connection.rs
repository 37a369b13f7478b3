//! The core's side of a shim's socket: requests and their answers, and news that come unasked.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::errno::Errno;
use parking_lot::Mutex;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;

use crate::cri;
use crate::shim::protocol::{Envelope, Exit, Message, Reply, Request};
use crate::syscall::socket;
use crate::syscall::watched::watch;
use crate::transient::is_transient;

/// An answer with the descriptors that came beside it.
pub type Answer = (Reply, Vec<OwnedFd>);
/// Most answers to one request: a start and an end.
const ANSWERS: usize = 2;
/// A lost connection ends the Pod, so a receive that fails with a transient error is retried for 30 s.
const RECEIVE_RETRIES: u32 = 300;
const RECEIVE_PAUSE: Duration = Duration::from_millis(100);

thread_local! {
    /// Shared by the connections, because one for each Pod would be most of a running Pod's memory.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; socket::MAX_MESSAGE]);
}

/// Receives one message. An empty one is the peer's end.
fn receive(from: &OwnedFd) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
    BUFFER.with_borrow_mut(|buffer| {
        let (length, fds) = match socket::receive(from.as_fd(), buffer) {
            // The message arrived without its descriptors. Only that request fails: a lost connection ends the Pod.
            Err(errno @ (Errno::ENOBUFS | Errno::EMSGSIZE)) => {
                let first = serde_json::Deserializer::from_slice(buffer).into_iter::<Message>().next();
                let Some(Ok(Message::Reply { number, .. })) = first else { return Err(errno.into()) };
                let message = "receive file descriptors from the shim: too many open files".to_owned();
                let failure = Message::Reply { number, reply: Reply::Failed { message } };
                return Ok((serde_json::to_vec(&failure)?, Vec::new()));
            }
            other => other?,
        };
        Ok((buffer.get(..length).unwrap_or(&[]).to_vec(), fds))
    })
}

/// What a connection tells its owner.
#[derive(Debug)]
pub enum News {
    Exited {
        container: String,
        exit: Exit,
    },
    /// The shim is gone, or let this connection go.
    Lost,
}

pub struct Connection {
    socket: AsyncFd<OwnedFd>,
    next: AtomicU64,
    /// How long a call waits for its answer.
    patience: Duration,
    /// `None` once the connection is lost.
    pending: Mutex<Option<BTreeMap<u64, mpsc::Sender<Answer>>>>,
}

impl Connection {
    /// Takes a socket that does not block. News go to `news` until the connection is lost.
    pub fn new(
        socket: OwnedFd,
        patience: Duration,
        news: impl Fn(News) + Send + Sync + 'static,
    ) -> io::Result<Arc<Connection>> {
        let connection = Arc::new(Connection {
            socket: watch(socket)?,
            next: AtomicU64::new(1),
            patience,
            pending: Mutex::new(Some(BTreeMap::new())),
        });
        let reader = Arc::clone(&connection);
        task::spawn(async move {
            // The reason of the end matters to nobody: what the shim holds is asked for anew, or is gone.
            drop(reader.read(&news).await);
            *reader.pending.lock() = None;
            news(News::Lost);
        });
        Ok(connection)
    }

    async fn read(&self, news: &impl Fn(News)) -> io::Result<()> {
        let is_retried = |error: &io::Error| error.kind() == io::ErrorKind::Interrupted || is_transient(error);
        let mut retries = 0;
        loop {
            let mut ready = self.socket.readable().await?;
            let received = ready.try_io(|socket| receive(socket.get_ref()));
            let (message, fds) = match received {
                Ok(Err(error)) if is_retried(&error) && retries < RECEIVE_RETRIES => {
                    retries += 1;
                    tokio::time::sleep(RECEIVE_PAUSE).await;
                    continue;
                }
                Ok(received) => received?,
                Err(_would_block) => continue,
            };
            retries = 0;
            if message.is_empty() {
                return Ok(());
            }
            match serde_json::from_slice(&message)? {
                Message::Exited { container, exit } => news(News::Exited { container, exit }),
                Message::Reply { number, reply } => self.deliver(number, reply, fds),
            }
        }
    }

    fn deliver(&self, number: u64, reply: Reply, fds: Vec<OwnedFd>) {
        let mut pending = self.pending.lock();
        let Some(pending) = pending.as_mut() else { return };
        let sender = if matches!(reply, Reply::ExecStarted | Reply::ExecRunning { .. } | Reply::Attached) {
            pending.get(&number).cloned()
        } else {
            pending.remove(&number)
        };
        if let Some(sender) = sender {
            // Whoever asked may have given up; the channel holds as many answers as there are.
            drop(sender.try_send((reply, fds)));
        }
    }

    /// Sends a request; its answers come through the channel, which ends with the connection.
    pub async fn send(&self, request: Request, fds: &[RawFd]) -> io::Result<(u64, mpsc::Receiver<Answer>)> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = mpsc::channel(ANSWERS);
        match self.pending.lock().as_mut() {
            Some(pending) => {
                // A request that failed or was given up may never get its last response.
                pending.retain(|_, waiting| !waiting.is_closed());
                pending.insert(number, sender);
            }
            None => return Err(io::ErrorKind::NotConnected.into()),
        }
        let message = serde_json::to_vec(&Envelope { number, request })?;
        if message.len() > socket::MAX_MESSAGE {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the request is too long"));
        }
        loop {
            let mut ready = self.socket.writable().await?;
            let sent = ready.try_io(|socket| Ok(socket::send(socket.as_fd(), &message, fds)?));
            match sent {
                Ok(sent) => return sent.map(|()| (number, receiver)),
                Err(_would_block) => {}
            }
        }
    }

    /// One request, one answer; `Failed` is an error of `operation`.
    pub async fn call(&self, operation: &'static str, request: Request, fds: &[RawFd]) -> cri::Result<Answer> {
        let failed = |message: String| cri::Error::Failed { operation, message };
        let asked = async { io::Result::Ok(self.send(request, fds).await?.1.recv().await) };
        let answer = tokio::time::timeout(self.patience, asked).await;
        let answer = answer.map_err(|_| cri::Error::Timeout { operation, seconds: self.patience.as_secs() })?;
        match answer.map_err(|error| failed(format!("send a request to the shim: {error}")))? {
            Some((Reply::Failed { message }, _)) => Err(failed(message)),
            Some(answer) => Ok(answer),
            None => Err(failed("the Pod's shim has exited".into())),
        }
    }

    /// Ends the connection, and leaves the shim running.
    pub fn close(&self) {
        let socket = std::os::fd::AsRawFd::as_raw_fd(&self.socket);
        // Fails only if it has ended already.
        let _ = nix::sys::socket::shutdown(socket, nix::sys::socket::Shutdown::Both);
    }

    pub fn is_lost(&self) -> bool {
        self.pending.lock().is_none()
    }
}
