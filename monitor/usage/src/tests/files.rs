//! Tiers, restarts, clocks and damaged files.

#![allow(clippy::disallowed_methods)]

use std::fs;

use super::*;

/// One Pod that restarts every five minutes, and needs more memory for one sample.
fn restarting(now: i64, reading: &mut Reading) {
    let memory_bytes = if now == START + 600 { 220 * MIB } else { 100 * MIB };
    reading.pods.push(reading::Pod { restarts: (now / 300).unsigned_abs(), memory_bytes, ..pod("a", START, now) });
}

#[tokio::test]
async fn coarse_tiers_keep_means_peaks_and_counts_across_a_restart() {
    let mut node = TestNode::new();
    node.run(0, 1650, restarting);
    // Down while the first half hour ends.
    node.restart(OPTIONS);
    node.run(1950, 4200, restarting);
    let check = async |node: &TestNode, cpu: &str, restarts: &str| {
        let response = Cluster::at(4200, &[node]).get("Pod/shop/a", 2).await.unwrap();
        assert_eq!((response.step, values(&response, "a", "cpu").as_str()), (1800, cpu));
        assert_eq!(values(&response, "a", "restarts"), restarts);
        assert!(values(&response, "a", "memoryPeak").starts_with("230686720 104857600"));
    };
    check(&node, "0.5 0.5 0.5", "5 6 2").await;
    fs::remove_dir_all(node.directory.path().join("usage-15s")).unwrap();
    node.restart(OPTIONS);
    check(&node, "0.5 0.5 0.5", "5 6 2").await;
    fs::remove_dir_all(node.directory.path().join("usage-5m")).unwrap();
    node.restart(OPTIONS);
    check(&node, "0.5 0.5 -", "5 6 -").await;
}

#[tokio::test]
async fn a_clock_that_is_set_back_counts_nothing_twice() {
    let mut node = TestNode::new();
    node.run(0, 900, restarting);
    node.run(86_400 / 8, 86_400 / 8 + 600, restarting);
    node.run(450, 1800, restarting);
    // The half hour was summarized while the clock was ahead, so its frame lacks what followed.
    for (points, expected) in [(1, 3), (6, 6), (120, 6)] {
        let response = Cluster::at(1800, &[&node]).get("Pod/shop/a", points).await.unwrap();
        let cpu = values(&response, "a", "cpu");
        assert!(cpu.split(' ').all(|value| value == "0.5"), "{points}: {cpu}");
        let restarts = values(&response, "a", "restarts");
        assert_eq!(restarts.split(' ').map(|count| count.parse::<u32>().unwrap()).sum::<u32>(), expected, "{restarts}");
    }
}

#[tokio::test]
async fn history_expires() {
    let mut node = TestNode::new();
    node.restart(Options { retention: Duration::from_secs(600), ..OPTIONS });
    node.run(0, 3600, |now, reading| reading.pods.extend((now <= START + 300).then(|| pod("early", START, now))));
    let response = Cluster::at(3600, &[&node]).get("Node", 6).await.unwrap();
    assert_eq!(values(&response, "node-0", "cpu"), "- - - - - 1");
    assert!(crate::store::namespaces(&node.store.views("", 0), Kind::Pod).is_empty());
}

#[tokio::test]
async fn a_damaged_file_or_a_full_disk_costs_history_and_is_reported() {
    let mut node = TestNode::new();
    node.run(0, 60, |_, _| {});
    let file = fs::read_dir(node.directory.path().join("usage-15s")).unwrap().next().unwrap().unwrap().path();
    let mut bytes = fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&file, bytes).unwrap();
    node.run(75, 90, |_, _| {});
    let response = Cluster::at(90, &[&node]).get("Node", 6).await.unwrap();
    assert_eq!(values(&response, "node-0", "cpu"), "1 1 1 - 1 1");
    assert!(response.warnings.iter().any(|it| it.message.contains("damaged")), "{:?}", response.warnings);

    node.restart(Options { min_free: Some(u64::MAX / 2), ..OPTIONS });
    node.run(105, 120, |_, _| {});
    let response = Cluster::at(120, &[&node]).get("Node", 8).await.unwrap();
    assert!(response.warnings.iter().any(|it| it.message.contains("nearly full")), "{:?}", response.warnings);
}

#[tokio::test]
async fn a_noisy_namespace_loses_only_its_own_history() {
    let mut node = TestNode::new();
    node.restart(Options { max_bytes: 1 << 20, ..OPTIONS });
    node.run(0, 1200, |now, reading| {
        let noisy = |n| reading::Pod { namespace: "noisy".to_owned(), ..pod(&format!("{n:0100}-{now}"), now - 5, now) };
        reading.pods = (0..50).map(noisy).chain([pod("a", START, now)]).collect();
    });
    assert!(node.store.bytes() <= 1 << 20);
    let cluster = Cluster::at(1200, &[&node]);
    assert_eq!(values(&cluster.get("Pod/shop/a", 80).await.unwrap(), "a", "cpu"), ["0.5"; 80].join(" "));
    assert!(values(&cluster.get("Deployment/noisy/web", 80).await.unwrap(), "web", "pods").ends_with(" 50"));
    let first = format!("{:0100}-{}", 0, START + 15);
    assert!(cluster.get(&format!("Pod/noisy/{first}"), 80).await.unwrap().series.is_empty());
}

#[tokio::test]
async fn samples_are_written_every_minute_unless_they_are_needed_sooner() {
    let mut node = TestNode::new();
    let length = |node: &TestNode| -> u64 {
        let files = fs::read_dir(node.directory.path().join("usage-15s")).unwrap();
        files.map(|file| file.unwrap().metadata().unwrap().len()).sum()
    };
    node.sample(0, 300, |_, _| {});
    let compacted = length(&node);
    node.sample(315, 345, |_, _| {});
    assert_eq!(length(&node), compacted);
    node.sample(360, 360, |_, _| {});
    assert!(length(&node) > compacted);

    node.sample(375, 405, |_, _| {});
    let response = Cluster::at(405, &[&node]).get("Node", 27).await.unwrap();
    assert_eq!(values(&response, "node-0", "cpu"), ["1"; 27].join(" "));

    node.sample(420, 420, |_, _| {});
    let flushed = length(&node);
    node.sample(435, 435, |_, reading| reading.node.memory_bytes = MIB);
    assert!(length(&node) > flushed);
}

#[tokio::test]
async fn namespaces_that_come_and_go_share_files_in_every_tier() {
    let mut node = TestNode::new();
    node.run(0, 3600, |now, reading| {
        let namespace = |n: i64| format!("run-{}-{n}", now - START);
        reading.pods = (0..3).map(|n| reading::Pod { namespace: namespace(n), ..pod("a", now - 15, now) }).collect();
    });
    let tiers = ["usage-15s", "usage-5m", "usage-30m"];
    for tier in tiers {
        let files = fs::read_dir(node.directory.path().join(tier)).unwrap().count();
        assert!(files <= 520, "{tier}: {files}");
    }
    for view in node.store.views("", 0) {
        assert_eq!(crate::store::namespaces(&[view], Kind::Pod).len(), 240 * 3);
    }
    for points in [2, 12, 240] {
        let response = Cluster::at(3600, &[&node]).get("Pod/run-15-0/a", points).await.unwrap();
        assert!(values(&response, "a", "memory").starts_with("104857600 -"), "{points}");
    }
}
