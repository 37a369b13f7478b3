//! Malformed requests and slow clients.

use super::*;

/// Returns when the proxy closes or resets the connection.
async fn closed(mut stream: TcpStream) {
    let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
}

#[tokio::test]
async fn ambiguous_and_oversized_requests_reach_no_backend() {
    let (address, mut connections) = manual_backend().await;
    let fixture = Fixture::start(vec![route("a", &[address], Options::default())]);
    for (headers, status) in [
        ("Content-Length: 5|Transfer-Encoding: chunked", 400),
        ("Transfer-Encoding: chunked|Content-Length: 5", 400),
        ("Content-Length: 5|Content-Length: 6", 400),
        ("Content-Length: +5", 400),
        ("Transfer-Encoding: gzip, chunked", 400),
        ("Transfer-Encoding: chunked|Transfer-Encoding: identity", 400),
        ("Transfer-Encoding : chunked", 400),
        ("A: b| folded", 400),
        ("Host: other.test", 400),
        (&format!("A: {}", "b".repeat(200_000)), 431),
        (&["A: b"; 101].join("|"), 431),
    ] {
        let request = format!("POST /a HTTP/1.1|Host: app.test|{headers}||0||GET /a HTTP/1.1|Host: app.test||");
        let reply = fixture.raw(&request).await;
        assert!(reply.starts_with(&format!("HTTP/1.1 {status}")), "{headers:.60}: {reply}");
        assert_eq!(reply.matches("HTTP/1.1").count(), 1);
    }
    assert!(connections.is_empty());

    // These make the filter stop following the connection, which must not turn the check off.
    for header in ["Upgrade: a", &format!("Content-Length: {}", "0".repeat(70))] {
        let second = "POST /unknown HTTP/1.1|Host: app.test|Content-Length: 5|Transfer-Encoding: chunked||0||";
        let responses = fixture.raw(&format!("HEAD /unknown HTTP/1.1|Host: app.test|{header}||{second}")).await;
        assert!(responses.starts_with("HTTP/1.1 404") && responses.contains("HTTP/1.1 400"), "{header}: {responses}");
    }

    // A length in an earlier request of the connection is no conflict.
    let mut client = fixture.write("HEAD /unknown HTTP/1.1|Host: app.test|Content-Length: 0||").await;
    assert!(read_head(&mut client).await.starts_with("HTTP/1.1 404"));
    client.write_all(b"POST /a HTTP/1.1\r\nHost: app.test\r\nTransfer-Encoding: chunked\r\n\r\n").await.unwrap();
    assert!(read_head(&mut connections.recv().await.unwrap()).await.contains("Transfer-Encoding: chunked"));
}

#[tokio::test]
async fn clients_that_do_not_finish_their_headers_are_closed() {
    let fixture = Fixture::with(Vec::new(), |config| config.limits.header = Duration::from_millis(200));
    let without_handshake = TcpStream::connect(fixture.https).await.unwrap();
    for stream in [fixture.write("").await, fixture.write("GET / HTTP/1.1|Ho").await, without_handshake] {
        closed(stream).await;
    }
    let mut dripping = fixture.write("GET / HTTP/1.1|A: ").await;
    for _ in 0..6000 {
        if dripping.write_all(b"a").await.is_err() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("the connection stayed open");
}

#[tokio::test]
async fn a_client_that_stops_sending_its_body_gets_408() {
    let routes = vec![route("a", &[silent_backend().await], Options::default())];
    let fixture = Fixture::with(routes, |config| config.limits.stall = Duration::from_millis(50));
    let head = read_head(&mut fixture.write("POST /a HTTP/1.1|Host: app.test|Content-Length: 2||a").await).await;
    assert!(head.starts_with("HTTP/1.1 408"), "{head}");
}

#[tokio::test]
async fn connections_that_send_nothing_make_room_for_others() {
    let fixture = Fixture::with(Vec::new(), |config| {
        config.limits = Limits { connections: 4, new_connections: 2, ..config.limits };
    });
    let mut known = fixture.http1().await;
    assert_eq!(known.get("/", &[]).await.status, 404);
    let mut slow = Vec::new();
    for _ in 0..10 {
        slow.push(fixture.write("GET / HT").await);
    }
    assert_eq!(fixture.http1().await.get("/", &[]).await.status, 404);
    assert_eq!(known.get("/", &[]).await.status, 404);
    closed(slow.swap_remove(0)).await;
}

#[tokio::test]
async fn connections_to_backends_are_limited() {
    let routes = vec![route("a", &[echo_backend(Scheme::Http).await], Options::default())];
    let fixture = Fixture::with(routes, |config| config.limits.backend_connections = 1);
    let mut open = fixture.write("POST /a HTTP/1.1|Host: app.test|Content-Length: 2||a").await;
    assert!(read_head(&mut open).await.starts_with("HTTP/1.1 200"));
    let mut client = fixture.http1().await;
    assert_eq!(client.get("/a", &[]).await.status, 503);
    drop(open);
    fixture.wait_for_metric("cox_ingress_connections 1").await;
    assert_eq!(client.get("/a", &[]).await.status, 200);
}

#[tokio::test]
async fn a_namespace_cannot_take_all_connections_to_backends() {
    let backend = [echo_backend(Scheme::Http).await];
    let source = Arc::new(Source { namespace: "other".into(), ..Source::default() });
    let other = Route { source, ..route("b", &backend, Options::default()) };
    let routes = vec![route("a", &backend, Options::default()), other];
    let fixture = Fixture::with(routes, |config| config.limits.backend_connections = 4);
    let mut open = Vec::new();
    for status in [200, 200, 200, 503] {
        let mut stream = fixture.write("POST /a HTTP/1.1|Host: app.test|Content-Length: 2||a").await;
        assert!(read_head(&mut stream).await.starts_with(&format!("HTTP/1.1 {status}")));
        open.push(stream);
    }
    assert_eq!(fixture.http1().await.get("/b", &[]).await.status, 200);
}

/// Runs the watchdog's checks without waiting, on a connection that the test drives through [`ClientIo`].
#[tokio::test]
async fn idle_connections_and_clients_that_stop_reading_time_out() {
    use futures::FutureExt as _;

    use crate::proxy::client::{Client, ClientIo, Verdict, Watchdog};

    let fixture = Fixture::with(Vec::new(), |config| config.limits = Limits::default());
    let (standing, _) = server::strangers::Strangers::default().enter(1);
    let client = Arc::new(Client::new(fixture.proxy.0.clone(), [127, 0, 0, 1].into(), Scheme::Http, 80, standing));
    let (ours, mut theirs) = tokio::io::duplex(1);
    let mut io = ClientIo::new(Box::new(ours), client.clone());
    let mut watchdog = Watchdog::new(&Limits::default());
    // The first verdict that closes the connection, and after how many seconds.
    let mut outcome = |seconds: u64, is_crowded| {
        let verdicts = (5..=seconds).step_by(5).map(|elapsed| (watchdog.check(&client, is_crowded), elapsed));
        verdicts.into_iter().find(|(verdict, _)| *verdict != Verdict::Healthy)
    };
    client.begin_request();
    assert_eq!(outcome(600, true), None, "a slow backend is not the client's fault");
    for _ in 0..3 {
        assert!(io.write_all(b"ab").now_or_never().is_none());
        assert_eq!(outcome(50, false), None, "a slow reader may go on");
        theirs.read_u8().await.unwrap();
    }
    assert!(io.write_all(b"ab").now_or_never().is_none());
    assert_eq!(outcome(600, false), Some((Verdict::TimedOut, 70)));
    io.flush().await.unwrap();
    client.end_request();
    assert_eq!(outcome(600, false), Some((Verdict::Idle, 80)));
    client.begin_request();
    client.end_request();
    assert_eq!(outcome(600, true), Some((Verdict::Idle, 15)));
    client.begin_request();
    client.end_request();
    theirs.write_all(b"G").await.unwrap();
    io.read_u8().await.unwrap();
    assert_eq!(outcome(600, false), Some((Verdict::TimedOut, 30)));
}
