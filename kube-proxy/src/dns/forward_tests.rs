//! The forwarder against name servers on loopback.
#![allow(clippy::unwrap_used, clippy::panic)]

use hickory_proto::op::Query;
use hickory_proto::rr::{Name, RecordType};
use tokio::net::UdpSocket;

use super::*;

const ATTEMPTS: usize = 30;

fn query(number: usize) -> Message {
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(format!("n{number}.test.")).unwrap(), RecordType::A));
    query
}

async fn socket() -> Arc<UdpSocket> {
    Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap())
}

/// A forwarder to these sockets, which never reads its file.
fn forwarder(sockets: &[&Arc<UdpSocket>]) -> Arc<Forwarder> {
    let forwarder = Forwarder::new(PathBuf::new(), Vec::new(), Problems::default());
    let list = sockets.iter().map(|socket| Upstream::new(socket.local_addr().unwrap())).collect();
    let checked = Some(Instant::now() + Duration::from_secs(3600));
    *forwarder.servers.lock() = Servers { checked, list, looping: 0 };
    Arc::new(forwarder)
}

/// Responds to each query with what `respond` returns, if anything.
fn serve<F>(socket: Arc<UdpSocket>, respond: impl Fn(Message) -> F + Send + 'static)
where
    F: Future<Output = Option<Message>> + Send + 'static,
{
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let (response, socket) = (respond(Message::from_vec(&buffer[..length]).unwrap()), Arc::clone(&socket));
            tokio::spawn(async move { socket.send_to(&response.await?.to_vec().unwrap(), client).await.ok() });
        }
    });
}

async fn responding(code: ResponseCode) -> Arc<UdpSocket> {
    let socket = socket().await;
    serve(Arc::clone(&socket), move |query| async move { Some(super::super::respond::response(&query, code)) });
    socket
}

/// Sends new names until `holds` is true of a response's code and the name.
async fn ask_until(forwarder: &Forwarder, pause: Duration, holds: impl Fn(ResponseCode, &Name) -> bool) {
    for number in 0..ATTEMPTS {
        let query = query(number);
        let response = forwarder.ask(&query, Transport::Udp).await;
        if response.is_some_and(|response| holds(response.metadata.response_code, &query.queries[0].name)) {
            return;
        }
        tokio::time::sleep(pause).await;
    }
    panic!("no response of {ATTEMPTS} met the condition");
}

#[tokio::test]
async fn a_dead_server_is_skipped_until_it_recovers() {
    let (first, second) = (socket().await, responding(ResponseCode::NXDomain).await);
    let (seen, is_alive) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::new(false)));
    let (record, alive) = (Arc::clone(&seen), Arc::clone(&is_alive));
    serve(Arc::clone(&first), move |query| {
        record.lock().push(query.queries[0].name.clone());
        std::future::ready(alive.lock().then(|| query.into_response()))
    });
    let forwarder = forwarder(&[&first, &second]);
    ask_until(&forwarder, Duration::ZERO, |_, name| !seen.lock().is_empty() && !seen.lock().contains(name)).await;
    *is_alive.lock() = true;
    ask_until(&forwarder, Duration::from_secs(1), |code, _| code == ResponseCode::NoError).await;
}

#[tokio::test]
async fn one_name_without_a_response_does_not_demote_a_server() {
    let (socket, slow) = (socket().await, query(0));
    let upstream = Upstream::new(socket.local_addr().unwrap());
    assert!(upstream.ask(&slow, Transport::Udp).await.is_none());
    assert_eq!(upstream.health(), Health::Working);
}

#[tokio::test]
async fn a_refusal_leads_to_the_next_server_and_the_last_one_is_returned() {
    let (refusing, working) = (responding(ResponseCode::Refused).await, responding(ResponseCode::NoError).await);
    let both = forwarder(&[&refusing, &working]);
    ask_until(&both, Duration::ZERO, |code, _| code == ResponseCode::NoError).await;
    ask_until(&forwarder(&[&refusing]), Duration::ZERO, |code, _| code == ResponseCode::Refused).await;
}

#[tokio::test]
async fn a_server_that_forwards_back_is_detected() {
    let (looping, working) = (socket().await, responding(ResponseCode::NoError).await);
    let forwarder = forwarder(&[&looping, &working]);
    let (back, turns) = (Arc::clone(&forwarder), Arc::new(Mutex::new(0)));
    let counter = Arc::clone(&turns);
    serve(looping, move |query| {
        *counter.lock() += 1;
        let back = Arc::clone(&back);
        async move { back.ask(&query, Transport::Udp).await }
    });
    let is_detected = |_, _: &Name| forwarder.servers()[0].health() == Health::Looping;
    ask_until(&forwarder, Duration::from_millis(100), is_detected).await;
    assert!(*turns.lock() < CONCURRENCY / 2, "queries went round {} times", turns.lock());
}

#[tokio::test]
async fn a_server_that_forwards_only_its_zone_back_is_detected() {
    let (looping, loop_changed) = (socket().await, Arc::new(Notify::new()));
    let (address, zone) = (looping.local_addr().unwrap(), Name::from_ascii("test.").unwrap());
    let changed = Arc::clone(&loop_changed);
    let options = ServerList { zone: zone.clone(), rotates: true, cache_limit: Duration::ZERO, loop_changed: changed };
    let forwarder = Arc::new(Forwarder::with_servers(&[address], options));
    let back = Arc::clone(&forwarder);
    serve(looping, move |query| {
        let (back, is_in_zone) = (Arc::clone(&back), zone.zone_of(&query.queries[0].name));
        async move { if is_in_zone { back.ask(&query, Transport::Udp).await } else { Some(query.into_response()) } }
    });
    let detect = async {
        for number in 0..=usize::MAX {
            forwarder.ask(&query(number), Transport::Udp).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        () = loop_changed.notified() => assert_eq!(forwarder.looping_servers(), [address]),
        _ = tokio::time::timeout(Duration::from_secs(120), detect) => panic!("the loop was not detected"),
    }
}

#[test]
fn a_rewritten_file_is_read_again() {
    let path = std::env::temp_dir().join(format!("cox-forward-{}", std::process::id()));
    let forwarder = Forwarder::new(path.clone(), Vec::new(), Problems::default());
    assert_eq!(forwarder.servers()[0].address, LOCAL_SERVER);
    for (text, expected) in [(&b"# \xff\nnameserver 127.0.0.2"[..], "127.0.0.2:53"), (b"nameserver ::1", "[::1]:53")] {
        std::fs::write(&path, text).unwrap();
        assert_eq!(forwarder.servers()[0].address.to_string(), expected);
        forwarder.servers.lock().checked = None;
    }
    std::fs::remove_file(path).unwrap();
}
