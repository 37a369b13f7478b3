//! A hyper server without a socket or a runtime, which records its requests and runs only while it is given input.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use http::{HeaderMap, Method, Response, Uri};
use http_body_util::BodyExt as _;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::{http1, http2};
use hyper_util::rt::TokioIo;
use server::lenient::{self, AsSent, HashInPath};
use tokio::io::{AsyncWriteExt as _, DuplexStream};

/// A request as a backend would get it.
#[derive(Debug, PartialEq)]
pub struct Request {
    method: Method,
    target: Bytes,
    pub headers: HeaderMap,
    /// Set once the request has ended without an error.
    pub body: Option<Bytes>,
    trailers: Option<HeaderMap>,
}

impl Request {
    /// Whether hyper alone would refuse the target, or cut it off at a `#`.
    pub fn needs_filter(&self) -> bool {
        Uri::try_from(&self.target[..]).is_err() || self.target.contains(&b'#')
    }
}

#[derive(Default)]
pub struct Log {
    pub requests: Vec<Request>,
    /// The index of the first request whose target reached hyper with a `"`, which the filter replaces.
    pub first_unfiltered: Option<usize>,
    pub is_closed: bool,
    pub has_failed: bool,
}

#[derive(Clone, Default)]
struct Tasks(Rc<RefCell<Vec<LocalBoxFuture<'static, ()>>>>);

impl<F: Future<Output = ()> + 'static> hyper::rt::Executor<F> for Tasks {
    fn execute(&self, task: F) {
        self.0.borrow_mut().push(Box::pin(task));
    }
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub struct Server {
    pub log: Rc<RefCell<Log>>,
    input: DuplexStream,
    spawned: Tasks,
    running: Vec<LocalBoxFuture<'static, ()>>,
    woken: Arc<Woken>,
}

impl Server {
    pub fn new(version: http::Version) -> Self {
        let (log, spawned) = (Rc::<RefCell<Log>>::default(), Tasks::default());
        let (reader, input) = tokio::io::duplex(usize::MAX);
        let io = TokioIo::new(tokio::io::join(reader, tokio::io::sink()));
        let (for_requests, for_end) = (log.clone(), log.clone());
        let service = hyper::service::service_fn(move |request| record(for_requests.clone(), request));
        let connection = if version == http::Version::HTTP_2 {
            http2::Builder::new(spawned.clone())
                .max_header_list_size(64 << 10)
                .serve_connection(io, service)
                .boxed_local()
        } else {
            http1::Builder::new().serve_connection(io, service).boxed_local()
        };
        let connection = connection.map(move |result| {
            let mut log = for_end.borrow_mut();
            (log.is_closed, log.has_failed) = (true, result.is_err());
        });
        Self { log, input, spawned, running: vec![connection.boxed_local()], woken: Arc::new(Woken(false.into())) }
    }

    /// Returns when the server can do nothing more without further input.
    pub fn receive(&mut self, bytes: &[u8]) {
        // The write fails once the server has closed the connection.
        assert!(self.input.write_all(bytes).now_or_never().is_some());
        let waker = Waker::from(self.woken.clone());
        loop {
            self.running.append(&mut self.spawned.0.borrow_mut());
            self.running.retain_mut(|task| task.poll_unpin(&mut Context::from_waker(&waker)).is_pending());
            if !self.woken.0.swap(false, Ordering::Relaxed) && self.spawned.0.borrow().is_empty() {
                return;
            }
        }
    }
}

async fn record(log: Rc<RefCell<Log>>, request: http::Request<Incoming>) -> hyper::Result<Response<String>> {
    let ((mut head, body), index) = (request.into_parts(), log.borrow().requests.len());
    let received = head.uri.path_and_query().map(ToString::to_string).unwrap_or_default();
    if received.contains('"') {
        log.borrow_mut().first_unfiltered.get_or_insert(index);
    }
    lenient::restore(&mut head, HashInPath::EndsTarget);
    let target = head.extensions.remove().map_or_else(|| received.into(), |AsSent(sent)| sent);
    log.borrow_mut().requests.push(Request {
        method: head.method,
        target,
        headers: head.headers,
        body: None,
        trailers: None,
    });
    let body = body.collect().await?;
    let request = &mut log.borrow_mut().requests[index];
    (request.trailers, request.body) = (body.trailers().cloned(), Some(body.to_bytes()));
    Ok(Response::default())
}
