//! Balancing, and which failures are retried.

use std::collections::BTreeSet;

use tokio::net::TcpSocket;

use super::*;
use crate::table::Protocol;

#[tokio::test]
async fn requests_are_spread_and_avoid_an_endpoint_that_refuses() {
    // Bound but not listening, so no other test can take the port.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let addresses = [closed.local_addr().unwrap(), echo_backend(Scheme::Http).await, echo_backend(Scheme::Http).await];
    let fixture = Fixture::start(vec![
        route("http", &addresses, Options::default()),
        route("grpc", &addresses, Options { protocol: Protocol::Grpc, ..Options::default() }),
        route("down", &addresses[..1], Options::default()),
    ]);
    let mut client = fixture.http1().await;
    for path in ["/http", "/grpc"] {
        let mut used = BTreeSet::new();
        for _ in 0..6 {
            let reply = client.send("POST", path, &[], full("data")).await;
            assert_eq!(reply.body, "data");
            used.insert(reply.header("got-endpoint"));
        }
        assert_eq!(used.len(), 2);
    }
    assert_eq!(client.get("/down", &[]).await.status, 502);
}

#[tokio::test]
async fn a_request_that_the_backend_may_have_seen_is_retried_only_if_idempotent() {
    // Responds once per connection, and closes it on the next request.
    let backend = listen(|mut stream| async move {
        for is_first in [true, false] {
            if read_head(&mut stream).await.contains("Content-Length: 4") {
                assert_eq!(stream.read_u32().await.unwrap().to_be_bytes(), *b"data");
            }
            if is_first {
                stream.write_all(OK).await.unwrap();
            }
        }
    });
    let fixture = Fixture::start(vec![route("a", &[backend.await], Options::default())]);
    let mut client = fixture.http1().await;
    for (method, body, status) in [("GET", "", 200), ("GET", "", 200), ("PUT", "data", 200), ("POST", "data", 502)] {
        assert_eq!(client.send(method, "/a", &[], full(body)).await.status, status, "{method}");
    }
}

#[tokio::test]
async fn pooled_connections_that_were_closed_or_lost_their_endpoint_are_dropped() {
    let (address, mut connections) = manual_backend().await;
    let only = route("a", &[address], Options::default());
    let service = only.backend.clone();
    let fixture = Fixture::start(vec![only]);
    let mut client = fixture.http1().await;
    let mut exchange = async || {
        let respond = async {
            let mut backend = connections.recv().await.unwrap();
            read_head(&mut backend).await;
            backend.write_all(OK).await.unwrap();
            backend
        };
        let (reply, backend) = tokio::join!(client.send("POST", "/a", &[], full("")), respond);
        assert_eq!(reply.body, "ok");
        backend
    };
    let mut first = exchange().await;
    first.shutdown().await.unwrap();
    assert_eq!(read_to_end(&mut first).await, "");
    let mut second = exchange().await;
    service.set_endpoints(Vec::new());
    assert_eq!(read_to_end(&mut second).await, "");
}

#[tokio::test]
async fn a_refused_grpc_stream_is_sent_again() {
    let refusing = listen(|stream| async move {
        let mut connection = h2::server::handshake(stream).await.unwrap();
        while let Some(Ok((_, mut response))) = connection.accept().await {
            response.send_reset(h2::Reason::REFUSED_STREAM);
        }
    });
    let addresses = [refusing.await, echo_backend(Scheme::Http).await];
    let options = Options { protocol: Protocol::Grpc, ..Options::default() };
    let fixture = Fixture::start(vec![route("a", &addresses, options)]);
    let mut client = fixture.http2().await;
    for _ in 0..3 {
        assert_eq!(client.send("POST", "/a", &[], full("data")).await.body, "data");
    }
    for mut client in [client, fixture.http1().await] {
        let (sender, body) = streamed();
        sender.send(Frame::data("without a length".into())).unwrap();
        drop(sender);
        assert_eq!(client.send("POST", "/a", &[], body).await.body, "without a length");
    }
}

#[tokio::test]
async fn a_pending_connection_attempt_moves_when_its_endpoint_is_replaced() {
    let (silent, mut connections) = manual_backend().await;
    let mut options = Options { protocol: Protocol::Https, ..Options::default() };
    options.timeouts.connect = Duration::from_secs(3600);
    let only = route("a", &[silent], options);
    let service = only.backend.clone();
    let fixture = Fixture::start(vec![only]);
    let mut client = fixture.http1().await;
    let replace = async {
        let unanswered_handshake = connections.recv().await.unwrap();
        service.set_endpoints(vec![echo_backend(Scheme::Https).await]);
        unanswered_handshake
    };
    let request = tokio::time::timeout(Duration::from_secs(60), client.send("POST", "/a", &[], full("data")));
    let (reply, _open) = tokio::join!(request, replace);
    assert_eq!(reply.unwrap().body, "data");
}
