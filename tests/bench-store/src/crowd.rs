//! Clients that talk to a server over a few connections, all served by one thread.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::resource::{UsageWho, getrusage};
use prost::Message;

use crate::connection::{Connection, Method, Talk};
use crate::process;

/// The longest silence of a server that is asked something.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long clients talk at most that end by themselves.
pub const NO_END: Duration = Duration::from_secs(3600);

pub struct Crowd<T> {
    connections: Vec<Connection>,
    clients: usize,
    pub talk: T,
}

/// A crowd whose turn it is.
pub struct Turn<'a> {
    connections: &'a mut [Connection],
    talk: &'a mut dyn Talk,
}

impl<T: Talk> Crowd<T> {
    /// Connects clients to the servers in turn, over at most so many connections.
    pub fn connect(targets: &[Target], most: usize, clients: usize, method: Method, talk: T) -> Result<Self> {
        let count = most.clamp(1, clients.max(1));
        let targets = targets.iter().cycle().take(count);
        let connections = targets.map(|target| Connection::open(target.port, method)).collect::<Result<_>>()?;
        Ok(Self { connections, clients, talk })
    }

    /// All clients begin, and go on until the time is over or they have nothing more to say.
    pub fn run(&mut self, time: Duration) -> Result<()> {
        self.begin()?;
        let end = Instant::now() + time;
        while self.waiting() > 0 {
            turn(&mut [self.turn()])?;
            if Instant::now() >= end {
                self.connections.iter_mut().for_each(|connection| connection.going_on = false);
            }
        }
        Ok(())
    }

    /// All clients say their first words.
    pub fn begin(&mut self) -> Result<()> {
        (0..self.clients).try_for_each(|client| self.call(client))
    }

    /// A client begins anew, whether it was answered or not.
    pub fn call(&mut self, client: usize) -> Result<()> {
        let count = self.connections.len();
        self.connections[client % count].call(client, &mut self.talk)
    }

    /// How many clients wait for an answer.
    pub fn waiting(&self) -> usize {
        self.connections.iter().map(|connection| connection.waiting).sum()
    }

    pub fn turn(&mut self) -> Turn<'_> {
        Turn { connections: &mut self.connections, talk: &mut self.talk }
    }
}

/// Sends what there is to say, waits for answers and takes them. A long silence is an error.
pub fn turn(crowds: &mut [Turn<'_>]) -> Result<()> {
    ensure!(wait(crowds, PATIENCE)?, "no answer within {PATIENCE:?}");
    Ok(())
}

/// As `turn`, but silence is none; returns whether there was an answer.
pub fn wait(crowds: &mut [Turn<'_>], time: Duration) -> Result<bool> {
    let mut connections: Vec<_> = crowds.iter_mut().flat_map(|crowd| crowd.connections.iter_mut()).collect();
    connections.iter_mut().try_for_each(|connection| connection.write())?;
    let mut sockets: Vec<_> = connections
        .iter()
        .map(|connection| {
            let output = if connection.has_output() { PollFlags::POLLOUT } else { PollFlags::empty() };
            PollFd::new(connection.socket(), PollFlags::POLLIN | output)
        })
        .collect();
    let ready = match poll(&mut sockets, PollTimeout::try_from(time).unwrap_or(PollTimeout::MAX)) {
        Err(nix::errno::Errno::EINTR) => return Ok(true),
        ready => ready? > 0,
    };
    let readable: Vec<_> = sockets.iter().map(|socket| socket.any().unwrap_or(true)).collect();
    let mut readable = readable.into_iter();
    for crowd in crowds {
        for connection in crowd.connections.iter_mut() {
            if readable.next() == Some(true) {
                connection.read(crowd.talk)?;
            }
        }
    }
    Ok(ready)
}

/// A single client with a single question.
struct Question {
    question: Option<Vec<u8>>,
    answer: Bytes,
}

impl Talk for Question {
    fn say(&mut self, _: usize, message: &mut Vec<u8>) -> Result<bool> {
        let question = self.question.take();
        message.extend_from_slice(question.as_deref().unwrap_or_default());
        Ok(question.is_some())
    }

    fn hear(&mut self, _: usize, answer: &[u8]) -> Result<()> {
        self.answer = Bytes::copy_from_slice(answer);
        Ok(())
    }
}

/// Asks once, over a connection of its own.
pub fn ask<N: Message + Default>(target: Target, path: &'static str, question: &impl Message) -> Result<N> {
    let talk = Question { question: Some(question.encode_to_vec()), answer: Bytes::new() };
    let mut crowd = Crowd::connect(&[target], 1, 1, Method::Unary(path), talk)?;
    crowd.run(NO_END)?;
    Ok(N::decode(crowd.talk.answer)?)
}

/// A server that is loaded.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    pub port: u16,
    pub pid: i32,
}

/// A figure, and what it cost if it is a load's.
#[derive(Clone, Copy, Debug)]
pub struct Figure {
    pub value: f64,
    pub cost: Option<Cost>,
}

/// Processor time that a load took.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// The servers' for each thing done, in µs. What else the machine does changes it little.
    pub server: f64,
    /// The load program's, as a part of one processor.
    pub load: f64,
}

impl From<f64> for Figure {
    fn from(value: f64) -> Self {
        Self { value, cost: None }
    }
}

/// Measures a load from now on.
pub struct Meter<'a> {
    targets: &'a [Target],
    start: Instant,
    servers: Duration,
    load: Duration,
}

impl<'a> Meter<'a> {
    pub fn start(targets: &'a [Target]) -> Result<Self> {
        Ok(Self { targets, servers: used_by(targets)?, load: used()?, start: Instant::now() })
    }

    /// `count` things were done since the start.
    pub fn rate(&self, count: u64) -> Result<Figure> {
        let (count, seconds) = (count as f64, self.start.elapsed().as_secs_f64());
        let server = (used_by(self.targets)? - self.servers).as_secs_f64() * 1e6 / count;
        let load = (used()? - self.load).as_secs_f64() / seconds;
        Ok(Figure { value: count / seconds, cost: Some(Cost { server, load }) })
    }
}

fn used_by(targets: &[Target]) -> Result<Duration> {
    targets.iter().map(|target| process::used(target.pid)).sum()
}

/// Processor time of this program.
fn used() -> Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_SELF)?;
    let times = [usage.user_time(), usage.system_time()];
    Ok(times.iter().map(|time| Duration::from_micros(time.tv_sec() as u64 * 1_000_000 + time.tv_usec() as u64)).sum())
}
