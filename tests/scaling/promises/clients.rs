//! Clients that record each request, and downloads that stay open. Nothing is retried.

use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use anyhow::Result;
use testkit::scaling::Request;

use super::shapes::{Path, Shape};

const PAUSE: Duration = Duration::from_millis(250);
/// Longer than a failure takes to be detected, and far longer than any response of an app that is awake.
const TIMEOUT: Duration = Duration::from_secs(20);

/// One way to reach one app.
#[derive(Clone)]
pub struct Route {
    pub shape: &'static Shape,
    pub path: Path,
    pub network: Arc<File>,
    pub address: SocketAddr,
}

/// A request and its result.
pub struct Record {
    pub shape: &'static Shape,
    pub path: Path,
    pub start: Instant,
    pub duration: Duration,
    /// The name of the Pod that responded.
    pub result: Result<String>,
}

impl Route {
    pub fn send(&self, request: &Request) -> Record {
        let start = Instant::now();
        let result = request.send(&self.network, self.address).and_then(|response| response.pod());
        Record { shape: self.shape, path: self.path, start, duration: start.elapsed(), result }
    }

    pub fn get_page(&self, timeout: Duration) -> Record {
        self.send(&Request::page(self.shape.name).timeout(timeout))
    }

    pub fn download(&self) -> Result<Download> {
        let (stream, pod) = Request::stream(self.shape.name).open_with_pod(&self.network, self.address)?;
        Ok(Download { stream, pod })
    }
}

/// A response without end.
pub struct Download {
    stream: TcpStream,
    pub pod: String,
}

impl Download {
    /// Whether more of the response arrives.
    pub fn is_alive(&mut self) -> bool {
        let mut buffer = [0; 4096];
        self.stream.set_nonblocking(true).unwrap();
        let is_open = loop {
            match self.stream.read(&mut buffer) {
                Ok(1..) => {}
                result => break result.is_err_and(|error| error.kind() == ErrorKind::WouldBlock),
            }
        };
        self.stream.set_nonblocking(false).unwrap();
        is_open && self.stream.read(&mut buffer).is_ok_and(|length| length > 0)
    }
}

/// A client on each of some routes.
#[derive(Default)]
pub struct Clients {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
    records: Arc<Mutex<Vec<Record>>>,
}

impl Clients {
    pub fn start(&mut self, routes: impl Iterator<Item = Route>) {
        self.stop = Arc::default();
        for route in routes {
            let (stop, records) = (Arc::clone(&self.stop), Arc::clone(&self.records));
            self.threads.push(std::thread::spawn(move || {
                while !stop.load(Relaxed) {
                    let record = route.get_page(TIMEOUT);
                    records.lock().unwrap().push(record);
                    sleep(PAUSE);
                }
            }));
        }
    }

    /// Returns when the last request has ended.
    pub fn stop(&mut self) {
        self.stop.store(true, Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().unwrap());
    }

    /// Adds a request that an event has sent itself.
    pub fn record(&self, record: Record) {
        self.records.lock().unwrap().push(record);
    }

    pub fn take_records(&self) -> Vec<Record> {
        std::mem::take(&mut self.records.lock().unwrap())
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.stop.store(true, Relaxed);
    }
}
