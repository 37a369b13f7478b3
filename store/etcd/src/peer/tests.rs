//! Three members on ports of this machine, one of which loses its data.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use store::core::membership::Change;
use store::{Config, Kv as _, Op, PutRequest, Question, RangeRequest, Store, TxnRequest};
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::rejoin::Mark;
use super::{BeginError, Membership, PeerServer, Start};
use crate::server::Serve as _;

const PATIENCE: Duration = Duration::from_secs(60);

struct Place {
    name: String,
    address: SocketAddr,
    config: Config,
    /// Bound but not listening: the member can take the port, and the kernel gives it to no other test.
    _reservation: TcpSocket,
}

struct Running {
    store: Arc<Store>,
    stop: CancellationToken,
    serving: JoinHandle<()>,
}

async fn places(dir: &Path) -> Vec<Place> {
    let mut places = Vec::new();
    for name in ["a", "b", "c"] {
        let reservation = TcpSocket::new_v4().unwrap();
        reservation.set_reuseaddr(true).unwrap();
        reservation.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = reservation.local_addr().unwrap();
        let config = Config { dir: dir.join(name), ..Config::default() };
        places.push(Place { name: name.to_owned(), address, config, _reservation: reservation });
    }
    places
}

async fn begin(places: &[Place], at: usize, existing: bool) -> Result<Running, BeginError> {
    let url = |place: &Place| format!("http://{}", place.address);
    let Place { name, address, config, .. } = &places[at];
    let membership = Membership {
        name: name.clone(),
        client_urls: vec!["http://127.0.0.1:1".to_owned()],
        peer_urls: vec![url(&places[at])],
        initial_cluster: places.iter().map(|place| (place.name.clone(), url(place))).collect(),
        start: if existing { Start::Added } else { Start::Founder },
        ..Default::default()
    };
    let listener = TcpListener::bind(address).await.unwrap();
    let store = Arc::new(membership).open(config.clone()).await?;
    let stop = CancellationToken::new();
    let serving = tokio::spawn(PeerServer::new(store.clone()).serve(listener, None, stop.clone()));
    Ok(Running { store, stop, serving })
}

/// Flips a bit in the middle of what its log says.
fn damage(place: &Place) {
    let segment = place.config.dir.join("log/0000000000000001.wal");
    let mut bytes = std::fs::read(&segment).unwrap();
    let middle = bytes.iter().rposition(|byte| *byte != 0).unwrap() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
}

impl Running {
    async fn end(self) {
        self.stop.cancel();
        self.serving.await.unwrap();
        self.store.close().await;
    }

    async fn put(&self, key: String) {
        let put = PutRequest { key: key.into(), value: "1".into(), ..Default::default() };
        self.store.txn(TxnRequest { success: vec![Op::Put(put)], ..Default::default() }).await.unwrap();
    }

    async fn keys(&self) -> i64 {
        let all = RangeRequest { start: "\0".into(), end: "\0".into(), count_only: true, ..Default::default() };
        self.store.range(all).await.unwrap().count
    }

    /// Waits until this member votes, and the others know nobody but three voters.
    async fn wait_until_whole(&self) {
        let (me, since) = (self.store.ids().member, Instant::now());
        loop {
            let roles = self.store.newest().unwrap().cluster.roles.clone();
            if roles.voters.contains(&me) && roles.voters.len() == 3 && roles.learners.is_empty() {
                return;
            }
            assert!(since.elapsed() < PATIENCE, "{roles:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Who is killed while it learns, and comes again when the others have given it up, learns under another id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_was_given_up_half_way_joins_anew() {
    let dir = tempfile::tempdir().unwrap();
    let places = places(dir.path()).await;
    let (a, b, c) = tokio::join!(begin(&places, 0, false), begin(&places, 1, false), begin(&places, 2, false));
    let (a, b, c) = (a.unwrap(), b.unwrap(), c.unwrap());
    a.put("k".to_owned()).await;
    // The leader refuses to remove `c` unless it has recently heard from `b`.
    assert_eq!(b.keys().await, 1);
    let first = c.store.ids().member;
    c.end().await;
    a.store.at_leader(Question::Change(Change::Remove { id: first })).await.unwrap();
    // Whoever is asked knows it.
    for running in [&a, &b] {
        assert!(running.store.latest().await.unwrap().cluster.removed.contains(&first));
    }
    // As it lies there until it votes.
    Mark::of(&places[2].config.dir).write(&[format!("http://{}", places[2].address)]).unwrap();

    let c = begin(&places, 2, false).await.unwrap();
    c.wait_until_whole().await;
    assert!(c.keys().await == 1 && c.store.ids().member != first);
    for running in [a, b, c] {
        running.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_lost_its_data_comes_back_as_another() {
    let dir = tempfile::tempdir().unwrap();
    let places = places(dir.path()).await;
    let (a, b, c) = tokio::join!(begin(&places, 0, false), begin(&places, 1, false), begin(&places, 2, false));
    let (a, b, c) = (a.unwrap(), b.unwrap(), c.unwrap());
    for number in 0..50 {
        a.put(format!("k{number}")).await;
    }
    assert_eq!(c.keys().await, 50);
    let first = c.store.ids().member;
    c.end().await;
    damage(&places[2]);
    b.put("more".to_owned()).await;

    let c = begin(&places, 2, false).await.unwrap();
    c.wait_until_whole().await;
    let second = c.store.ids().member;
    assert_eq!(c.keys().await, 51);
    assert!(a.store.latest().await.unwrap().cluster.removed.contains(&first) && first != second);
    assert!(places[2].config.dir.join("damaged-1/log").is_dir());
    c.end().await;

    std::fs::remove_dir_all(&places[2].config.dir).unwrap();
    assert!(matches!(begin(&places, 2, false).await, Err(BeginError::AlreadyBegun(_))));
    let c = begin(&places, 2, true).await.unwrap();
    c.wait_until_whole().await;
    assert_eq!(c.keys().await, 51);
    // It is no half of a member: with it there is a quorum without another one.
    a.end().await;
    c.put("last".to_owned()).await;
    assert_eq!(b.keys().await, 52);
    b.end().await;
    c.end().await;
    // Without the others it refuses, and leaves everything as it is.
    damage(&places[2]);
    assert!(matches!(begin(&places, 2, true).await, Err(BeginError::NotMended { .. })));
    assert!(!places[2].config.dir.join("damaged-1").exists());
}
