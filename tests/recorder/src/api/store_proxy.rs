//! A gRPC proxy before etcd that can hold back watch events, so that an API server's cache lags while its reads and
//! writes go on.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use http_body_util::{BodyStream, StreamBody};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpListener;

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Forwards every call to `etcd`, which has no TLS. Watches deliver nothing while the file `lag` exists.
pub async fn serve(listener: TcpListener, etcd: SocketAddr, lag: PathBuf) {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    let (client, lag) = (Client::builder(TokioExecutor::new()).http2_only(true).build(connector), Arc::new(lag));
    while let Ok((stream, _)) = listener.accept().await {
        stream.set_nodelay(true).unwrap();
        let (client, lag) = (client.clone(), lag.clone());
        let forward = move |mut request: http::Request<Incoming>| {
            let lag = (request.uri().path() == WATCH).then(|| lag.clone());
            *request.uri_mut() = format!("http://{etcd}{}", request.uri().path()).parse().unwrap();
            let response = client.request(request);
            let hold = move |frame| {
                let lag = lag.clone();
                async move {
                    while lag.as_ref().is_some_and(|file| file.exists()) {
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
                    frame
                }
            };
            async move { response.await.map(|it| it.map(|body| StreamBody::new(BodyStream::new(body).then(hold)))) }
        };
        let service = hyper::service::service_fn(forward);
        tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service));
    }
}
