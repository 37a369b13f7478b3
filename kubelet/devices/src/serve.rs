//! The kubelet's two sockets: `device-plugins/kubelet.sock` and `pod-resources/kubelet.sock`.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::{self, BoxFuture};
use grpc::Encoded;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use server::listener::Connections;
use tokio::net::{UnixListener, UnixStream};
use tonic::Status;
use tonic::body::Body;
use tonic::server::Grpc;

use crate::proto::{self, RegisterRequest};
use crate::{Manager, Pods, authority, pod_resources};

const SOCKET: &str = "kubelet.sock";
const MAX_CONNECTIONS: usize = 256;
const MAX_REQUEST_BYTES: usize = 64 << 10;
const PIPE_BYTES: usize = 16 << 10;

/// Responds to a gRPC request.
pub type Service = Arc<dyn Fn(http::Request<Incoming>) -> BoxFuture<'static, http::Response<Body>> + Send + Sync>;

/// The bound sockets.
pub struct Sockets {
    plugin_directory: PathBuf,
    registration: UnixListener,
    pod_resources: UnixListener,
}

impl Sockets {
    /// Listens below the kubelet's directory. Running plugins then register again: some because their own socket is
    /// removed, and others because the kubelet's is created.
    ///
    /// # Errors
    /// A directory or socket cannot be created.
    pub fn bind(root: &Path) -> io::Result<Self> {
        let plugin_directory = root.join("device-plugins");
        let (pod_resources, registration) = (listen(&root.join("pod-resources"))?, listen(&plugin_directory)?);
        Ok(Self { plugin_directory, registration, pod_resources })
    }

    /// Serves until the future is dropped.
    pub async fn serve(self, manager: Arc<Manager>, pods: Pods) {
        let (registering, directory) = (Arc::clone(&manager), self.plugin_directory);
        let registration: Service = Arc::new(move |request| {
            let (manager, directory) = (Arc::clone(&registering), directory.clone());
            let method = grpc::unary(move |message| register(Arc::clone(&manager), directory.clone(), message));
            respond((request.uri().path() == proto::REGISTER).then_some(method), request)
        });
        let resources: Service = Arc::new(move |request| {
            respond(pod_resources_method(request.uri().path(), Arc::clone(&manager), Arc::clone(&pods)), request)
        });
        future::join(accept(self.registration, registration), accept(self.pod_resources, resources)).await;
    }
}

/// Removes the sockets in a directory, and binds the kubelet's.
fn listen(directory: &Path) -> io::Result<UnixListener> {
    let bind = || {
        util::fs::create_dir_all_with_mode(directory, 0o750)?;
        for entry in util::fs::list(directory)?.iter().filter(|entry| entry.kind.is_socket()) {
            // A plugin may remove its own at the same time. If the kubelet's stays, binding fails.
            drop(fs::remove_file(&entry.path));
        }
        // A socket's path may have only 107 bytes.
        let opened = File::open(directory)?;
        UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET}", opened.as_raw_fd()))
    };
    bind().map_err(|error| io::Error::other(format!("listen on {}: {error}", directory.join(SOCKET).display())))
}

async fn register(manager: Arc<Manager>, directory: PathBuf, request: RegisterRequest) -> Result<(), Status> {
    let RegisterRequest { version, endpoint, resource_name } = request;
    let name = Path::new(endpoint.trim_start_matches('/'));
    if endpoint.is_empty() || name.components().any(|part| part == std::path::Component::ParentDir) {
        return Err(Status::invalid_argument(format!("the endpoint {endpoint:?} is not a socket in device-plugins/")));
    }
    manager.register(&resource_name, &directory.join(name), &[version]).await.map_err(Status::invalid_argument)
}

fn pod_resources_method(path: &str, manager: Arc<Manager>, pods: Pods) -> Option<grpc::Method<hyper::body::Bytes>> {
    Some(match path {
        "/v1.PodResourcesLister/List" | "/v1alpha1.PodResourcesLister/List" => {
            grpc::unary(move |(): ()| future::ok(pod_resources::list(&manager, pods())))
        }
        "/v1.PodResourcesLister/Get" => {
            grpc::unary(move |request| future::ready(pod_resources::get(&manager, pods(), &request)))
        }
        "/v1.PodResourcesLister/GetAllocatableResources" => {
            grpc::unary(move |(): ()| future::ok(pod_resources::allocatable(&manager)))
        }
        _ => return None,
    })
}

/// Calls a unary method. `None` is an unknown one.
pub fn respond(
    method: Option<grpc::Method<hyper::body::Bytes>>,
    request: http::Request<Incoming>,
) -> BoxFuture<'static, http::Response<Body>> {
    Box::pin(async move {
        let Some(method) = method else { return Status::unimplemented("unknown method").into_http() };
        Grpc::new(Encoded).max_decoding_message_size(MAX_REQUEST_BYTES).unary(method, request.map(Body::new)).await
    })
}

/// Serves gRPC until the future is dropped, which also closes the connections.
pub async fn accept(listener: UnixListener, service: Service) {
    let mut connections = Connections::new(MAX_CONNECTIONS);
    connections.accept(&listener, |stream| Box::pin(connection(stream, Arc::clone(&service)))).await;
}

async fn connection(stream: UnixStream, service: Service) {
    let (mut from_client, to_client) = stream.into_split();
    let (mut pipe, rewritten) = tokio::io::duplex(PIPE_BYTES);
    let service = hyper::service::service_fn(move |request| {
        let response = service(request);
        async move { Ok::<_, Infallible>(response.await) }
    });
    let io = TokioIo::new(tokio::io::join(rewritten, to_client));
    let serving = hyper::server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(io, service);
    // Either ends when the client has closed the connection or broken the protocol.
    drop(future::select(Box::pin(serving), Box::pin(authority::copy(&mut from_client, &mut pipe))).await);
}
