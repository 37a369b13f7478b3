//! Which failed pulls count as a network error. Only those let a Pod restart on the image that it ran.

use kubelet_runtime::cri::Error;
use serde_json::json;
use tokio::net::TcpSocket;

use crate::mock::{Puller, Reply, Server};

/// Pulls from `registry` through a mirror at the URL `mirror`.
pub async fn is_unreachable(mirror: &str, registry: &str) -> bool {
    let node = Puller::new();
    node.configure(&json!({"mirrors": {registry: {"endpoint": [mirror]}}}));
    matches!(node.store.pull(&format!("{registry}/app"), None).await.unwrap_err(), Error::Unreachable(_))
}

/// An address that refuses connections for as long as the socket exists.
pub fn closed_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

#[tokio::test]
async fn a_refusal_by_the_registry_a_mirror_or_a_token_server_is_no_network_error() {
    let (_socket, closed) = closed_port();
    let dead_mirror = format!("http://{closed}/mirror");
    let with_token_server = |address: &str| {
        let challenge = format!("Bearer realm=\"http://{address}/token\"");
        Server::start(move |_| Reply::status(401).header("www-authenticate", &challenge))
    };
    assert!(is_unreachable(&dead_mirror, &closed).await);
    assert!(is_unreachable(&dead_mirror, &with_token_server(&closed).address).await);
    for status in [401, 403, 404] {
        let refusing = Server::start(move |_| Reply::status(status));
        for server in [&refusing, &with_token_server(&refusing.address)] {
            assert!(!is_unreachable(&dead_mirror, &server.address).await, "{status}");
            assert!(!is_unreachable(&format!("http://{}", server.address), &closed).await, "{status}");
        }
    }
}
