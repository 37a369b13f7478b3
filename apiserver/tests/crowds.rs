//! Many at once: watchers of one resource, idle connections, objects in pages. What each costs in memory is printed
//! (`--nocapture`); others are answered at the usual speed meanwhile. `CROWD=10000` makes the crowds larger.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

mod support;

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use support::listening::listening;
use support::{PATIENCE, cluster};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn crowd(least: usize) -> usize {
    std::env::var("CROWD").ok().and_then(|text| text.parse().ok()).unwrap_or(least)
}

/// Bytes that the process holds.
fn resident() -> usize {
    let text = std::fs::read_to_string("/proc/self/status").unwrap();
    text.split_whitespace().skip_while(|word| *word != "VmRSS:").nth(1).unwrap().parse::<usize>().unwrap() * 1024
}

/// Kilobytes that each of `count` things costs since `before`.
fn tell(what: &str, count: usize, before: usize) -> usize {
    let each = resident().saturating_sub(before) / count;
    println!("{count} {what}: {} MB more, {each} bytes each", (each * count) >> 20);
    each
}

#[tokio::test(flavor = "multi_thread")]
async fn many_watchers_of_one_resource_see_every_change() {
    let count = crowd(2000);
    let c = cluster().await;
    c.config_map("first", "{}").await;
    let before = resident();
    let mut watches = Vec::with_capacity(count);
    for _ in 0..count {
        let mut watch = c.watch(&format!("{MAPS}?watch=1")).await;
        assert_eq!(watch.brief().await, "ADDED first");
        watches.push(watch);
    }
    let each = tell("watchers", count, before);
    assert!(each < 16 << 10, "{each} bytes a watcher");
    let began = Instant::now();
    let all = watches.iter_mut().map(|watch| async { watch.brief().await });
    let (seen, _) = tokio::join!(futures::future::join_all(all), c.config_map("second", "{}"));
    assert!(seen.iter().all(|event| event == "ADDED second"));
    println!("a change reached all of them within {:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_keep_nobody_waiting() {
    let count = crowd(300).min(8000);
    let server = listening().await;
    let admin = server.admin();
    let ask = |path: &str| admin.send(Request::get(path).body(Full::<Bytes>::default()).unwrap());
    let before = resident();
    let mut idle = Vec::with_capacity(count);
    for _ in 0..count {
        idle.push(admin.connect().await);
    }
    // Both ends are in this process.
    tell("idle connections, both ends,", count, before);
    let began = Instant::now();
    for _ in 0..20 {
        let answer = tokio::time::timeout(PATIENCE, ask(MAPS)).await.unwrap();
        assert_eq!(answer.0, 200);
    }
    println!("a list takes {:?} beside them", began.elapsed() / 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn many_objects_come_in_pages() {
    const PAGE: usize = 500;
    let count = crowd(3000);
    let c = cluster().await;
    let before = resident();
    for batch in (0..count).collect::<Vec<_>>().chunks(100) {
        futures::future::join_all(batch.iter().map(|n| {
            let c = &c;
            async move { c.config_map(&format!("m{n:06}"), "{}").await }
        }))
        .await;
    }
    tell("objects, in the store double and the cache,", count, before);
    let (before, began) = (resident(), Instant::now());
    let (mut seen, mut next, mut slowest) = (0, String::new(), Duration::ZERO);
    loop {
        let page = Instant::now();
        let list = c.get(&format!("{MAPS}?limit={PAGE}{next}")).await.expect(200);
        slowest = slowest.max(page.elapsed());
        seen += list["items"].as_array().unwrap().len();
        assert_eq!(list["metadata"]["remainingItemCount"].as_u64().unwrap_or(0) as usize, count - seen);
        match list["metadata"]["continue"].as_str() {
            Some(token) if !token.is_empty() => next = format!("&continue={token}"),
            _ => break,
        }
    }
    assert_eq!(seen, count);
    println!("listed in pages of {PAGE} in {:?}, the slowest in {slowest:?}", began.elapsed());
    tell("listed objects", count, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_that_were_closed_leave_nothing_behind() {
    let c = cluster().await;
    c.config_map("first", "{}").await;
    let open_and_close = async |count: usize| {
        for _ in 0..count {
            let mut watch = c.watch(&format!("{MAPS}?watch=1")).await;
            assert_eq!(watch.brief().await, "ADDED first");
        }
    };
    open_and_close(500).await;
    // What a watch leaves, each round leaves; what other tests of this process hold meanwhile is not in all.
    let (rounds, count) = (20, crowd(3000) / 20);
    let mut least = usize::MAX;
    for _ in 0..rounds {
        let before = resident();
        open_and_close(count).await;
        least = least.min(resident().saturating_sub(before) / count);
    }
    println!("{} closed watches leave {least} bytes each", rounds * count);
    assert!(least < 1 << 10, "{least} bytes are left of each");
    let metrics = c.get("/metrics").await.bytes;
    let metrics = String::from_utf8_lossy(&metrics).into_owned();
    let of_maps = |line: &&str| line.starts_with("apiserver_longrunning_requests") && line.contains("configmaps");
    assert!(metrics.lines().filter(of_maps).all(|line| line.ends_with(" 0")), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_of_one_by_hundreds_and_forged_tokens_are_answered() {
    let c = cluster().await;
    for number in 0..20 {
        c.config_map(&format!("m{number}"), "{}").await;
    }
    let page = c.get(&format!("{MAPS}?limit=1")).await.expect(200);
    let token = page["metadata"]["continue"].as_str().unwrap();
    let asked = (0..crowd(600)).map(|number| {
        let forged = match number % 4 {
            0 => token.to_owned(),
            1 => token[..token.len() - 1 - number % 9].to_owned(),
            2 => "A".repeat(number),
            _ => format!("{token}{}", "/".repeat(number % 7 + 1)),
        };
        let c = &c;
        async move { (number % 4 == 0, c.get(&format!("{MAPS}?limit=1&continue={forged}")).await) }
    });
    for (is_good, answer) in futures::future::join_all(asked).await {
        if is_good {
            assert_eq!(answer.expect(200)["items"][0]["metadata"]["name"], "m1");
        } else {
            let told = answer.message();
            assert!(answer.code == 400 && told.starts_with("invalid continue token") || answer.code == 200, "{told}");
        }
    }
}
