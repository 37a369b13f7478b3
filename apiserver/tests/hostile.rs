//! Requests made to burn time and memory, by definitions, rules, patterns, patches and bodies: each gets its error, and
//! others are answered meanwhile. How fast is printed (`--nocapture`).
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

#[path = "hostile/attacks.rs"]
mod attacks;
#[path = "hostile/held.rs"]
mod held;
mod support;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use apiserver::InProcess;
use apiserver_auth::UserInfo;
use attacks::{JSON, MAPS, PODS, TRAPS};
use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt as _, Full};
use json::{Value, json};
use support::PATIENCE;
use support::custom::DEFINITIONS;
use support::https::Https;
use support::listening::{Listening, listening_with};
use tower::Service as _;

/// How much longer than an ordinary one a request may keep a thread.
const MOST: u32 = 40;

async fn send(client: &Https, request: Request<Full<Bytes>>) -> (u16, Bytes) {
    let (code, _, body) = tokio::time::timeout(PATIENCE * 3, client.send(request)).await.expect("an answer");
    (code.as_u16(), body)
}

fn request(method: Method, path: &str, body: impl ToString) -> Request<Full<Bytes>> {
    let request = Request::builder().method(method).uri(path).header("content-type", JSON);
    request.body(Full::from(body.to_string())).unwrap()
}

/// What the attacks need: a path and an object for each.
fn fixtures() -> Vec<(&'static str, Value)> {
    let container = json!({"name": "c", "image": "i"});
    let manager = |n| {
        json!({"manager": format!("m{n}"), "operation": "Apply", "apiVersion": "v1", "fieldsType": "FieldsV1",
            "fieldsV1": {"f:data": {"f:k": {}}}})
    };
    let managers: Vec<Value> = (0..3000).map(manager).collect();
    let tenant = json!([{"kind": "User", "apiGroup": "rbac.authorization.k8s.io", "name": "tenant"}]);
    vec![
        (DEFINITIONS, attacks::traps()),
        // Pods are refused for other reasons without it.
        ("/api/v1/namespaces/default/serviceaccounts", json!({"metadata": {"name": "default"}})),
        (MAPS, json!({"metadata": {"name": "kept"}, "data": {"k": "v"}})),
        (MAPS, json!({"metadata": {"name": "managed", "managedFields": managers}, "data": {"k": "v"}})),
        (PODS, json!({"metadata": {"name": "kept"}, "spec": {"containers": [container]}})),
        (
            "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings",
            json!({"metadata": {"name": "tenant"}, "subjects": tenant,
                "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "admin"}}),
        ),
    ]
}

/// What everybody does: a write and two reads.
async fn work(client: &Https, number: usize) -> Duration {
    let (began, path) = (Instant::now(), format!("{MAPS}/w{number}"));
    let body = json!({"metadata": {"name": format!("w{number}")}, "data": {"k": "v"}});
    assert_eq!(send(client, request(Method::POST, MAPS, body)).await.0, 201);
    assert_eq!(send(client, request(Method::GET, &path, "")).await.0, 200);
    assert_eq!(send(client, request(Method::DELETE, &path, "")).await.0, 200);
    began.elapsed()
}

async fn prepared() -> (Listening, Https) {
    let server = listening_with(|config| {
        config.settings.cbor = true;
        // All attacks at once take their time one after the other.
        config.settings.limits.request_timeout = PATIENCE * 10;
    })
    .await;
    let admin = server.admin();
    for (path, object) in fixtures() {
        let (code, said) = send(&admin, request(Method::POST, path, object)).await;
        assert_eq!(code, 201, "{said:?}");
    }
    let served = async { while send(&admin, request(Method::GET, TRAPS, "")).await.0 != 200 {} };
    tokio::time::timeout(PATIENCE, served).await.expect("the kind is served");
    (server, admin)
}

/// Whose requests these are.
fn clients(server: &Listening) -> [InProcess; 2] {
    let admin = UserInfo::new("admin", &["system:masters"]);
    [admin, UserInfo::new("tenant", &["system:authenticated"])].map(|user| server.server.in_process(user))
}

/// Makes a request, and says how long it kept a thread from others.
async fn measured(client: &InProcess, request: Request<Full<Bytes>>) -> (u16, Bytes, Duration) {
    let mut client = client.clone();
    // As a task: what a runtime waits for itself keeps no worker.
    let answered = tokio::spawn(held::held(async move {
        let (parts, body) = client.call(request).await.unwrap().into_parts();
        (parts.status.as_u16(), body.collect().await.unwrap().to_bytes())
    }));
    let ((code, body), held) = tokio::time::timeout(PATIENCE * 3, answered).await.expect("an answer").unwrap();
    (code, body, held)
}

/// The shortest of some runs counts: a thread that is to take over may come late on a busy machine.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_request_keeps_a_thread_for_long() {
    const RUNS: usize = 3;
    let (server, _) = prepared().await;
    let [admin, tenant] = clients(&server);
    let ordinary = include_str!("../../tests/manifests/deployment.yml");
    let mut usual = Duration::MAX;
    for _ in 0..RUNS * 3 {
        let path = "/apis/apps/v1/namespaces/default/deployments?dryRun=All";
        let ordinary = Request::post(path).header("content-type", "application/yaml").body(Full::from(ordinary));
        let (code, said, held) = measured(&admin, ordinary.unwrap()).await;
        assert_eq!(code, 201, "{said:?}");
        usual = usual.min(held);
    }
    println!("an ordinary request keeps a thread for {usual:?}");
    let mut wrong = Vec::new();
    for attack in attacks::all().into_iter().filter(|attack| wanted(attack.name)) {
        let (mut least, began) = (Duration::MAX, Instant::now());
        for _ in 0..RUNS {
            let (code, body, held) = measured(if attack.by_tenant { &tenant } else { &admin }, attack.request()).await;
            wrong.extend(attack.check(code, &body).err());
            least = least.min(held);
            if wrong.len() > 0 || least < usual * MOST {
                break;
            }
        }
        println!("{:>9.1?} of {:>8.1?}  {}", least, began.elapsed(), attack.name);
        if least > usual * MOST {
            wrong.push(format!("{} keeps a thread for {least:?}", attack.name));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// `HOSTILE=part of a name` in the environment tries these attacks only.
fn wanted(name: &str) -> bool {
    std::env::var("HOSTILE").is_ok_and(|part| name.contains(&part)) || std::env::var("HOSTILE").is_err()
}

/// There is but one thread for all requests here: whoever kept it would keep everybody waiting.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_long_evaluation_stops_no_other_request() {
    let (server, admin) = prepared().await;
    let attacker = server.admin();
    let done = Arc::new(AtomicBool::new(false));
    let told = done.clone();
    let attack = tokio::spawn(async move {
        // As long as it takes for the others to be done is not known: several, one after the other.
        for _ in 0..5 {
            let attack = attacks::looping();
            let (code, body) = send(&attacker, attack.request()).await;
            attack.check(code, &body).unwrap();
        }
        told.store(true, Ordering::Relaxed);
    });
    let mut answered = 0;
    while !done.load(Ordering::Relaxed) {
        work(&admin, answered).await;
        answered += 1;
    }
    attack.await.unwrap();
    assert!(answered > 10, "{answered} while five evaluations ran");
}

/// Bytes that the process held at most.
fn most_resident() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() << 10
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_culprit_gets_its_error_and_the_others_their_answers() {
    const TURNS: usize = 100;
    // Each is tried alone above; together they are a crowd when they are some twenty.
    let sample = if std::env::var_os("COX_TEST_LONG").is_some() { 3 } else { 6 };
    let (server, admin) = prepared().await;
    let tell = |what: &str, mut took: Vec<Duration>| {
        took.sort_unstable();
        println!("{what}: {:?} at the median, {:?} at the 99th percentile", took[TURNS / 2], took[TURNS * 99 / 100]);
    };
    let mut alone = Vec::new();
    for number in 0..TURNS {
        alone.push(work(&admin, number).await);
    }
    tell("a write and two reads, alone", alone);
    let before = most_resident();
    let under_way = Arc::new(AtomicUsize::new(0));
    // On threads of their own: only the server is to be held up.
    let crowd = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let attacks: Vec<_> = attacks::all()
        .into_iter()
        .step_by(sample)
        .map(|attack| {
            let user = if attack.by_tenant { ("tenant", "system:authenticated") } else { ("admin", "system:masters") };
            let (client, under_way) = (server.client(user.0, &[user.1]), under_way.clone());
            under_way.fetch_add(1, Ordering::Relaxed);
            crowd.spawn(async move {
                let began = Instant::now();
                let (code, body) = send(&client, attack.request()).await;
                println!("{} {code}: after {:?}", attack.name, began.elapsed());
                under_way.fetch_sub(1, Ordering::Relaxed);
                attack.check(code, &body)
            })
        })
        .collect();
    let mut beside = Vec::new();
    for number in 0..TURNS {
        beside.push(work(&admin, number).await);
    }
    println!("{} of {} attacks are still under way", under_way.load(Ordering::Relaxed), attacks.len());
    tell("beside the attacks", beside);
    let mut wrong = Vec::new();
    for attack in attacks {
        wrong.extend(attack.await.unwrap().err());
    }
    crowd.shutdown_background();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let grown = most_resident() - before;
    println!("{} MB more at most", grown >> 20);
    assert!(grown < 500 << 20, "{} MB more", grown >> 20);
}
