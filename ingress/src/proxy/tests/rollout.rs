//! A backend with a canary and an old endpoint. Requests go to either at random, so tests send until the canary has had
//! enough of them.

use canary::Comparison;
use tokio::net::TcpSocket;

use super::*;
use crate::table::rollout::{Marked, Tallies, Tally, Version};
use crate::table::{Affinity, Autoscaled, Protocol};

struct Rollout {
    fixture: Fixture,
    backend: Arc<Backend>,
    tally: Arc<Tally>,
    old: SocketAddr,
    canary: SocketAddr,
}

impl Rollout {
    /// Serves the path `/a`, with an old endpoint that echoes.
    async fn start(canary: SocketAddr, options: Options) -> Self {
        Self::with_old(echo_backend(Scheme::Http).await, canary, options)
    }

    fn with_old(old: SocketAddr, canary: SocketAddr, options: Options) -> Self {
        let only = route("a", &[], options);
        let (backend, tally) = (only.backend.clone(), Tallies::default().of("default", "a1"));
        let rollout = Self { fixture: Fixture::start(vec![only]), backend, tally, old, canary };
        rollout.update(None);
        rollout
    }

    fn update(&self, autoscaled: Option<Autoscaled>) {
        let marked = Marked { tally: self.tally.clone(), addresses: vec![self.canary] };
        self.backend.update(vec![self.old, self.canary], vec![marked], autoscaled);
    }

    fn counts(&self) -> Comparison {
        self.tally.read(Instant::now())
    }

    /// Sends requests until the canary has had `count` more.
    async fn until_canary_had(&self, count: u64, method: &str, body: &str) -> Vec<Reply> {
        let goal = self.counts().new.requests() + count;
        self.until(|counts| counts.new.requests() >= goal, method, body).await
    }

    /// Sends requests until the canary has failed `count`. On a busy machine, others become overdue before they fail.
    async fn until_canary_failed(&self, count: u64, method: &str, body: &str) -> Vec<Reply> {
        self.until(|counts| counts.new.failures >= count, method, body).await
    }

    async fn until(&self, is_done: impl Fn(Comparison) -> bool, method: &str, body: &str) -> Vec<Reply> {
        let (mut client, mut replies) = (self.fixture.http1().await, Vec::new());
        while !is_done(self.counts()) {
            assert!(replies.len() < 1000, "the canary gets no requests");
            replies.push(client.send(method, "/a", &[], full(body.to_owned())).await);
        }
        replies
    }

    #[track_caller]
    fn expect_from_old(&self, replies: &[Reply], body: &str) {
        for reply in replies {
            assert_eq!((reply.status.as_u16(), reply.header("got-endpoint")), (200, self.old.to_string()));
            assert_eq!(reply.body, body);
        }
    }

    async fn expect_posts_to_avoid_canary(&self) {
        let mut client = self.fixture.http1().await;
        for _ in 0..30 {
            self.expect_from_old(&[client.send("POST", "/a", &[], full("data")).await], "data");
        }
    }
}

/// Reads each request, and responds with 500.
async fn failing_backend() -> SocketAddr {
    listen(|stream| async move {
        let service = service_fn(|request: Request<Incoming>| async move {
            drop(request.into_body().collect().await);
            Response::builder().status(500).body(full("broken"))
        });
        let _ = auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await;
    })
    .await
}

/// Writes this after a request's head, and closes the connection.
async fn closing_backend(response: &'static str) -> SocketAddr {
    listen(move |mut stream| async move {
        read_head(&mut stream).await;
        drop(stream.write_all(response.as_bytes()).await);
    })
    .await
}

#[tokio::test]
async fn each_request_counts_once_for_a_good_canary_or_the_old_version() {
    let rollout = Rollout::start(echo_backend(Scheme::Http).await, Options::default()).await;
    let mut replies = rollout.until_canary_had(5, "GET", "").await;
    replies.extend(rollout.until_canary_had(5, "POST", "data").await);
    let from_canary = replies.iter().filter(|reply| reply.header("got-endpoint") == rollout.canary.to_string());
    let Comparison { new, old } = rollout.counts();
    assert!((5..=10).contains(&from_canary.count()), "only an overdue GET may be served by the old version");
    assert_eq!((new.requests() + old.requests(), new.failures, old.failures), (replies.len() as u64, 0, 0));
}

#[tokio::test]
async fn the_old_version_serves_idempotent_requests_that_get_500() {
    for protocol in [Protocol::Http, Protocol::Grpc] {
        for (method, body) in [("GET", ""), ("PUT", "data")] {
            let rollout = Rollout::start(failing_backend().await, Options { protocol, ..Options::default() }).await;
            let replies = rollout.until_canary_failed(2, method, body).await;
            rollout.expect_from_old(&replies, body);
            let Comparison { new, old } = rollout.counts();
            assert_eq!((new.failures, old.failures, new.requests() + old.requests()), (2, 0, replies.len() as u64));
            let route = rollout.fixture.table.load().routes().next().unwrap().clone();
            assert_eq!(route.activity.recent_errors(crate::proxy::Uptime::at(Instant::now())), None);
        }
    }
}

#[tokio::test]
async fn the_old_version_serves_requests_that_get_no_complete_response() {
    // Bound but not listening, so no other test can take the port.
    let refusing = TcpSocket::new_v4().unwrap();
    refusing.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let mut canaries = vec![refusing.local_addr().unwrap()];
    for response in ["", "nonsense\r\n\r\n", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n"] {
        canaries.push(closing_backend(response).await);
    }
    for canary in canaries {
        let rollout = Rollout::start(canary, Options::default()).await;
        rollout.expect_from_old(&rollout.until_canary_failed(1, "GET", "").await, "");
    }
}

#[tokio::test]
async fn an_autoscaled_backend_is_protected_too() {
    let rollout = Rollout::start(failing_backend().await, Options::default()).await;
    let meter = demand::Ledger::default().meter("default", "app");
    rollout.update(Some(Autoscaled { mode: demand::Mode::Wake, capacity: None, meter }));
    rollout.expect_from_old(&rollout.until_canary_had(2, "GET", "").await, "");
}

#[tokio::test]
async fn a_request_that_cannot_be_repeated_gets_the_error_until_the_canary_is_failing() {
    let large = "a".repeat(100 * 1024);
    for (method, body) in [("POST", "data"), ("PUT", &*large)] {
        let rollout = Rollout::start(failing_backend().await, Options::default()).await;
        (0..20).for_each(|_| rollout.tally.count(Version::Old, Duration::ZERO, false));
        let (mut client, mut statuses) = (rollout.fixture.http1().await, Vec::new());
        while !rollout.counts().is_failing() {
            assert!(statuses.len() < 1000, "{:?}", rollout.counts());
            statuses.push(client.send(method, "/a", &[], full(body.to_owned())).await.status);
        }
        let (counts, errors) = (rollout.counts(), statuses.iter().filter(|status| **status == 500).count() as u64);
        assert!(errors == counts.new.failures && errors <= 5, "{errors} errors, {counts:?}");
        rollout.expect_posts_to_avoid_canary().await;
        assert_eq!(rollout.counts().new, counts.new);
    }
}

#[tokio::test]
async fn a_request_that_both_versions_fail_gets_the_error_and_counts_once() {
    for old in [failing_backend().await, closing_backend("").await] {
        let rollout = Rollout::with_old(old, failing_backend().await, Options::default());
        let last = rollout.until_canary_had(2, "GET", "").await.pop().unwrap();
        assert_eq!((last.status.as_u16(), last.body), (500, "broken".into()));
        let Comparison { new, old } = rollout.counts();
        assert_eq!((new.failures, old.failures), (2, old.requests()));
    }
}

#[tokio::test]
async fn the_canary_serves_what_the_old_version_refuses() {
    let refusing = TcpSocket::new_v4().unwrap();
    refusing.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let canary = echo_backend(Scheme::Http).await;
    let rollout = Rollout::with_old(refusing.local_addr().unwrap(), canary, Options::default());
    for reply in rollout.until(|counts| counts.old.failures > 0, "POST", "data").await {
        assert_eq!(reply.body, "data");
    }
}

#[tokio::test]
async fn endpoints_that_refuse_leave_the_versions_equal_shares() {
    // As with a dual-stack Service whose Pods listen on IPv4 only, the refusing addresses come last.
    let refusing = [(); 8].map(|()| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
        socket
    });
    let rollout = Rollout::start(echo_backend(Scheme::Http).await, Options::default()).await;
    let mut addresses = Vec::from_iter(refusing.iter().map(|socket| socket.local_addr().unwrap()));
    addresses.extend([rollout.old, rollout.canary]);
    let marked = Marked { tally: rollout.tally.clone(), addresses: vec![rollout.canary] };
    rollout.backend.update(addresses, vec![marked], None);
    let served = |counts: &Comparison| counts.new.requests() + counts.old.requests() - counts.old.failures;
    rollout.until(|counts| served(&counts) >= 200, "GET", "").await;
    // Seven standard deviations.
    assert!((50..=150).contains(&rollout.counts().new.requests()), "{:?}", rollout.counts());
}

#[tokio::test]
async fn an_overdue_get_is_also_sent_to_the_old_version() {
    let mut options = Options::default();
    options.timeouts.read = Duration::from_secs(3600);
    let rollout = Rollout::start(silent_backend().await, options).await;
    rollout.expect_from_old(&rollout.until_canary_had(1, "GET", "").await, "");
    let Comparison { new, old } = rollout.counts();
    assert_eq!((new.failures, new.overdue, old.overdue), (0, 0, 0));
    assert!(new.quantile(0.5) > Duration::from_secs(1), "{new:?}");
}

#[tokio::test]
async fn posts_avoid_a_canary_that_hangs_and_count_when_their_client_leaves() {
    let rollout = Rollout::start(silent_backend().await, Options::default()).await;
    // So many that slow responses on a busy machine do not change when a request is overdue.
    (0..1000).for_each(|_| rollout.tally.count(Version::Old, Duration::ZERO, false));
    let mut clients = Vec::new();
    for _ in 0..50 {
        clients.push(rollout.fixture.write("POST /a HTTP/1.1|Host: app.test|Content-Length: 0||").await);
    }
    wait_for("overdue requests", || rollout.counts().new.overdue >= 3).await;
    rollout.expect_posts_to_avoid_canary().await;
    drop(clients);
    let has_ended = |it: Comparison| it.new.overdue == 0 && it.new.requests() >= 3;
    wait_for("the end of the requests", || has_ended(rollout.counts())).await;
    assert_eq!(rollout.counts().new.failures, 0);
}

#[tokio::test]
async fn a_request_in_flight_is_repeated_when_the_canary_is_rolled_back() {
    let (canary, mut connections) = manual_backend().await;
    let rollout = Rollout::start(canary, Options::default()).await;
    let roll_back = async {
        let mut connection = connections.recv().await.unwrap();
        read_head(&mut connection).await;
        rollout.backend.set_endpoints(vec![rollout.old]);
        connection.write_all(b"HTTP/1.1 503 Stopping\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        connection
    };
    let (replies, _open) = tokio::join!(rollout.until_canary_had(1, "GET", ""), roll_back);
    rollout.expect_from_old(&replies, "");
}

#[tokio::test]
async fn a_failed_response_pins_no_client_to_the_canary() {
    let cookie = "route".to_owned();
    let affinity = Affinity { cookie, path: None, max_age: None, domain: None, same_site: None, secure: false };
    let options = Options { affinity: Some(affinity), ..Options::default() };
    let rollout = Rollout::start(failing_backend().await, options).await;
    let failed = rollout.until_canary_had(1, "POST", "data").await.pop().unwrap();
    assert_eq!((failed.status.as_u16(), failed.header("set-cookie")), (500, String::new()));

    let endpoints = rollout.backend.endpoints.load_full();
    let cookie = |address| format!("route={}", endpoints.iter().find(|it| it.address == address).unwrap().id);
    let moved = rollout.fixture.http1().await.get("/a", &[("cookie", &cookie(rollout.canary))]).await;
    assert!(moved.header("set-cookie").starts_with(&cookie(rollout.old)));
    assert_eq!((moved.status.as_u16(), rollout.counts().new.failures), (200, 2));
}
