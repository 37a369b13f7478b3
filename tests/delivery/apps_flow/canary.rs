//! One replica first, for an App on three servers: several kinds of bad release, an outage, and a lost leader.

use std::net::SocketAddr;
use std::time::Instant;

use serde_json::Value;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::{images, wait_for};

use super::leader::kill_leader;
use super::{Site, assert_has};
use crate::visitors::{FAILING, GOOD, Visit, Visitors, failed, manifests, visit};

const QUICK: &str = "usleep 20000";

fn ingress(site: &Site, number: usize) -> SocketAddr {
    format!("{}:80", site.machines.machine(number).ip).parse().unwrap()
}

fn open(servers: usize, replicas: u32, script: &str) -> Site {
    let site = Site::with_nodes(servers, &images::shell().unwrap());
    site.repository.push("Open the shop", &[("k8s/site.yaml", &manifests(replicas, "first", script))]).unwrap();
    site.create(&[]);
    for number in 1..=3 {
        let responds = || Ok((!visit(ingress(&site, number), "GET").is_failure()).then_some(()));
        let network = site.machines.machine(1).network().unwrap();
        let wait = || testkit::load::enter(&network).and_then(|()| wait_for("the site to respond", TIMEOUT, responds));
        std::thread::scope(|scope| scope.spawn(wait).join()).unwrap().unwrap();
    }
    site
}

fn visitors(site: &Site, nodes: &[usize], methods: &'static [&'static str]) -> Visitors {
    let ingresses = nodes.iter().map(|number| ingress(site, *number)).collect();
    Visitors::start(site.machines.machine(1).network().unwrap(), ingresses, methods)
}

fn release(site: &Site, replicas: u32, version: &str, script: &str) -> String {
    site.push(&[("k8s/site.yaml", &manifests(replicas, version, script))])
}

/// The Pods that are not being deleted, each with its readiness.
fn pods(site: &Site) -> Vec<(String, bool)> {
    let list = site.kubectl().get(&["pods", "-l", "app=site"]).unwrap();
    let pods = list["items"].as_array().unwrap().iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    let is_ready = |pod: &Value| pod["status"]["containerStatuses"][0]["ready"] == true;
    pods.map(|pod| (pod["metadata"]["name"].as_str().unwrap().to_owned(), is_ready(pod))).collect()
}

/// Pushes a version that must be rolled back, and prints what its visitors saw. No old Pod may be replaced.
fn reject(site: &Site, name: &str, script: &str, methods: &'static [&'static str], cause: &str) -> Vec<Visit> {
    let (before, visitors) = (pods(site), visitors(site, &[1, 2, 3], methods));
    let commit = release(site, before.len() as u32, name, script);
    let has_canary = || Ok(pods(site).iter().any(|pod| pod.1 && !before.contains(pod)).then(Instant::now));
    let has_ended =
        || site.cox(&["get", "app/shop", "-o", "jsonpath={.status.runs[0].revision}{.status.runs[0].outcome}"]);
    let ready = wait_for("a new replica", TIMEOUT, || {
        has_canary().map(|ready: Option<Instant>| {
            ready.or_else(|| (has_ended() == format!("{commit}RolledBack")).then(Instant::now))
        })
    });
    wait_for("the new replica to go", 3 * TIMEOUT, || Ok((pods(site) == before).then_some(()))).unwrap();
    let seconds = ready.unwrap().elapsed().as_secs_f64();
    let status = site.wait_run(&commit, "RolledBack");
    let visits = visitors.end();
    let slowest = visits.iter().filter(|visit| visit.method == "GET").map(|visit| visit.took).max();
    let [gets, posts] = ["GET", "POST"].map(|method| failed(&visits, method).len());
    println!(
        "{name}, {} replicas, {methods:?}: {gets} GETs and {posts} POSTs of {} requests failed, gone after {seconds:.1} s, \
         slowest GET {slowest:?}: {}",
        before.len(),
        visits.len(),
        status["runs"][0]["failure"]["message"]
    );
    assert_eq!(gets, 0, "{:?}", failed(&visits, "GET"));
    assert_has(status["runs"][0]["failure"]["message"].as_str().unwrap(), &["Deployment site: ", cause]);
    assert_eq!(pods(site), before);
    visits
}

#[test]
#[ignore = "long; needs root, 3 nodes, git, openssl, python3"]
fn releases_that_are_worse_reach_one_replica() {
    let site = open(3, 4, QUICK);
    site.cox(&["app", "set", "shop", "--settle", "10s"]);
    for has_canary in [true, false, true, false] {
        let annotated =
            format!("annotations: {{delivery.coxswain.io/safeguards: '{has_canary}'}}}}\nspec:\n  replicas");
        let text = manifests(4, &format!("idle-{has_canary}"), QUICK)
            .replace("}\nspec:\n  replicas", &format!(", {annotated}"));
        let run = site.wait_run(&site.push(&[("k8s/site.yaml", &text)]), "Live")["runs"][0].clone();
        assert_eq!(run["canary"].as_str().is_some_and(|it| it.contains("no requests")), has_canary, "{run}");
        let total: u64 = run["steps"].as_array().unwrap().iter().filter_map(|it| it["milliseconds"].as_u64()).sum();
        println!("without visitors, canary {has_canary}: live after {total} ms");
    }
    let failures = "the new replica failed";
    reject(&site, "500", FAILING, &["GET"], failures);
    assert_has(&site.cox(&["app", "logs", "shop"]), &["no such column"]);
    assert_has(&site.cox(&["app", "status", "shop"]), &["was stopped at one new replica"]);
    let visits = reject(&site, "500-again", FAILING, &["POST"], failures);
    assert!(failed(&visits, "POST").len() <= 25);
    reject(
        &site,
        "a-tenth",
        &format!("{QUICK}; echo >> /tmp/n; [ $((`wc -l < /tmp/n` % 10)) = 0 ] && fail"),
        &["GET", "POST"],
        failures,
    );
    reject(&site, "slower", "usleep 300000", &["GET", "POST"], "is slower");
    reject(&site, "hangs", "sleep 600", &["GET", "POST"], "no response");

    // A single replica stays too, although the new one gets half of the requests.
    site.wait_run(&release(&site, 1, "alone", QUICK), "Live");
    let visits = reject(&site, "500-alone", FAILING, &["POST"], failures);
    assert!(failed(&visits, "POST").len() <= 25);
    reject(&site, "500-alone-again", FAILING, &["GET"], failures);
}

#[test]
#[ignore = "long; needs root, 3 nodes, git, openssl, python3"]
fn a_canary_survives_its_leader_and_an_outage_fails_no_release() {
    // The database is a Service, without which every version fails.
    let query = |then: &str| format!("nslookup -type=a db.default.svc.cluster.local >/dev/null || fail; {then}");
    let mut site = open(3, 2, GOOD);
    site.cox(&["create", "service", "clusterip", "db", "--tcp", "5432"]);
    let before = pods(&site);

    // Without visitors, only the settling time keeps the new replica waiting.
    site.cox(&["app", "set", "shop", "--settle", "1m"]);
    let bad = release(&site, 2, "bad", FAILING);
    let is_tried = |status: &Value| status["runs"][0]["canary"].as_str().is_some_and(|it| it.contains("no requests"));
    site.wait_status("the new replica", |status| status["runs"][0]["revision"] == bad && is_tried(status));
    assert_has(&site.cox(&["app", "status", "shop"]), &["runs one new replica first"]);
    let killed = kill_leader(&mut site);
    let others: Vec<usize> = (1..=3).filter(|number| *number != killed).collect();
    let visits = visitors(&site, &others, &["GET", "POST", "POST"]);
    site.wait_run(&bad, "RolledBack");
    let visits = visits.end();
    println!("without a leader: {} POSTs of {} requests failed", failed(&visits, "POST").len(), visits.len());
    assert!(failed(&visits, "GET").is_empty() && failed(&visits, "POST").len() <= 25, "{:?}", failed(&visits, "GET"));
    site.start(killed, &["server"]);
    wait_for("the first Pods alone", TIMEOUT, || Ok((pods(&site) == before).then_some(()))).unwrap();

    site.cox(&["patch", "app/shop", "--type=merge", "-p", r#"{"spec": {"settle": "1s", "suspend": true}}"#]);
    let good = release(&site, 2, "queries", &query(GOOD));
    site.cox(&["app", "resume", "shop"]);
    site.wait_run(&good, "Live");
    let visits = visitors(&site, &others, &["GET", "POST"]);
    site.cox(&["delete", "service", "db"]);
    let status = site.wait_run(&release(&site, 2, "during-the-outage", &query(GOOD)), "Live");
    assert_has(status["runs"][0]["canary"].as_str().unwrap(), &["passed"]);
    assert!(failed(&visits.end(), "GET").len() > 100);
}

#[test]
#[ignore = "long; needs root, 3 nodes, git, openssl, python3"]
fn fifty_good_releases_of_an_app_that_fails_some_requests_all_pass() {
    let flaky = "[ $((RANDOM % 50)) = 0 ] && fail";
    let site = open(1, 2, flaky);
    site.cox(&["app", "set", "shop", "--settle", "3s"]);
    let (visitors, start) = (visitors(&site, &[1, 2, 3], &["GET", "POST"]), Instant::now());
    for number in 1..=50 {
        let status = site.wait_run(&release(&site, 2, &format!("v{number}"), flaky), "Live");
        assert_has(status["runs"][0]["canary"].as_str().unwrap(), &["passed", "the new replica failed"]);
    }
    let visits = visitors.end();
    let failures = visits.iter().filter(|visit| visit.is_failure()).count();
    println!("50 releases in {:?}: {failures} of {} requests failed", start.elapsed(), visits.len());
    assert!(failures > visits.len() / 100);
}
