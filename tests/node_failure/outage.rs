//! Not a test: measures for how long requests to a Service fail after a power cut. `scripts/test` leaves it out.
//!
//!     cargo test --workspace --test node_failure -- --ignored --nocapture outage
//!
//! `MEASURED_COX=FILE` selects another binary, such as a release build.

use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, Size, get_on};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(20);
/// The outage is over after this long without a failure.
const SETTLED: Duration = Duration::from_secs(8);
const LONGEST: Duration = Duration::from_secs(120);

#[test]
#[ignore = "manual: a measurement"]
fn outage_after_a_power_cut() {
    let cox = std::env::var("MEASURED_COX").unwrap_or_else(|_| crate::COX.to_owned());
    let cases: [(&str, Size, &[usize]); 4] = [
        ("agent", Size { servers: 1, agents: 2 }, &[2]),
        ("leader", Size { servers: 3, agents: 2 }, &[1]),
        ("only server", Size { servers: 1, agents: 2 }, &[1]),
        ("quorum", Size { servers: 3, agents: 1 }, &[1, 2]),
    ];
    for (case, size, dead) in cases {
        let survivors: Vec<usize> = (1..=size.servers + size.agents).filter(|number| !dead.contains(number)).collect();
        let mut cluster = Cluster::start(&cox, size, &[]);
        let web = cluster.service("web");
        assert_eq!(cluster.leader(), "m1");
        std::thread::sleep(Duration::from_secs(3));
        let cut = Instant::now();
        dead.iter().for_each(|number| cluster.cut_power(*number));
        let outages: Vec<String> = std::thread::scope(|scope| {
            let cluster = &cluster;
            let client = |number: usize| {
                scope.spawn(move || {
                    format!("m{number} {:.1} s", cluster.on(number, || last_failure(web, cut)).as_secs_f64())
                })
            };
            let clients: Vec<_> = survivors.iter().copied().map(client).collect();
            clients.into_iter().map(|client| client.join().unwrap()).collect()
        });
        println!("dead {case}: the last failed request ended after: {}", outages.join(", "));
    }
}

#[test]
#[ignore = "long; needs root, 5 nodes"]
fn outage_of_the_ingress_and_load_balancer() {
    const EXCLUDE: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
    let cox = std::env::var("MEASURED_COX").unwrap_or_else(|_| crate::COX.to_owned());
    let mut cluster = Cluster::start(&cox, Size { servers: 3, agents: 2 }, &["--load-balancer-range=172.31.99.200/32"]);
    let kubectl = |line: &str| cluster.kubectl.kubectl(&line.split(' ').collect::<Vec<_>>()).unwrap();
    let addresses = [200, 2, 4].map(|host| SocketAddr::from(([172, 31, 99, host], 80)));
    // Machine 5 leaves the cluster to be the client. Machine 1 leads everything and holds the address.
    kubectl("delete pod web-5 --grace-period=1");
    cluster.cox(5, &["reset", "--yes"]);
    kubectl("delete node m5 --ignore-not-found");
    kubectl(&format!("label node m2 m3 m4 {EXCLUDE}="));
    kubectl(r#"patch service web -p {"spec":{"type":"LoadBalancer"}}"#);
    cluster.wait_for_pod_in_service(5, addresses[0], 1);
    kubectl(&format!("label node m2 m3 m4 {EXCLUDE}-"));
    kubectl("create ingress web --default-backend=web:80");
    addresses.iter().for_each(|address| cluster.wait_for_pod_in_service(5, *address, 1));
    assert_eq!(cluster.leader(), "m1");
    std::thread::sleep(Duration::from_secs(3));
    let cut = Instant::now();
    cluster.cut_power(1);
    std::thread::scope(|scope| {
        for (name, address) in ["load balancer", "Ingress of a server", "Ingress of an agent"].iter().zip(addresses) {
            let cluster = &cluster;
            scope
                .spawn(move || println!("{name}: {:.1} s", cluster.on(5, || last_failure(address, cut)).as_secs_f64()));
        }
    });
}

/// Sends requests until they have stopped failing. Returns when the last failure ended, counted from `cut`.
fn last_failure(service: SocketAddr, cut: Instant) -> Duration {
    let mut last = Duration::ZERO;
    while cut.elapsed() < (last + SETTLED).min(LONGEST) {
        let response = TcpStream::connect_timeout(&service, CONNECT_TIMEOUT).and_then(|it| get_on(&it, READ_TIMEOUT));
        if !response.is_ok_and(|body| body.starts_with("web-")) {
            last = cut.elapsed();
        }
        std::thread::sleep(PAUSE);
    }
    last
}
