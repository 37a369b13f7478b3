//! What keeps repeated builds from filling the disk.

use std::fs;

use testkit::net::run;

use crate::build_support::Node;

/// Builds an image whose only layer has 100 kB, and returns its ID.
fn build(node: &Node, letter: &str, arguments: &[&str]) -> String {
    node.write("large", &letter.repeat(100_000));
    node.build("FROM scratch\nCOPY large /\n", arguments).id
}

fn cox(node: &Node, words: &str) -> String {
    run(&mut node.cluster.cox(&words.split(' ').collect::<Vec<_>>())).unwrap()
}

fn exist<const N: usize>(node: &Node, images: [&str; N]) -> [bool; N] {
    images.map(|image| node.store().find(image).unwrap().is_some())
}

#[test]
#[ignore = "needs root, busybox"]
fn prune_removes_the_untagged_images_that_no_container_uses() {
    let node = Node::new();
    let [replaced, of_pod, of_docker, current] =
        ["a", "b", "c", "d"].map(|letter| build(&node, letter, &["-t", "app"]));
    let unnamed = build(&node, "e", &[]);
    let store = node.store();
    store.retain("docker", "container", &store.find(&of_docker).unwrap().unwrap().1.layers).unwrap();
    let container = node.cluster.dir.join("runtime/containers/pod");
    fs::create_dir_all(&container).unwrap();
    fs::write(container.join("state.json"), format!(r#"{{"image_id":"{of_pod}"}}"#)).unwrap();

    let list = node.cluster.cox(&["image", "list"]).output().unwrap();
    assert!(String::from_utf8_lossy(&list.stderr).contains("`cox image prune`"));
    assert!(cox(&node, "builder prune").contains("freed 0 B"));
    let pruned = cox(&node, "image prune");
    assert!(pruned.contains("freed 195.3 KiB"), "{pruned}");
    assert_eq!(exist(&node, [&replaced, &unnamed]), [false; 2]);
    assert_eq!(exist(&node, [&of_pod, &of_docker, &current, "shell:dev"]), [true; 4]);

    // Neither removes a build: one keeps them all, and the other cannot ask a cluster.
    assert!(cox(&node, "image prune --all").contains("freed 0 B"));
    let refused = node.cluster.cox(&["image", "prune", "--all", "--include-local"]).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("it is not running"), "{refused:?}");
    assert_eq!(exist(&node, [&of_pod, &of_docker, &current, "shell:dev"]), [true; 4]);
    fs::remove_dir_all(container).unwrap();
}

#[test]
#[ignore = "needs root, busybox"]
fn the_cache_limit_also_bounds_earlier_builds_of_a_tag() {
    let node = Node::new();
    cox(&node, "builder limit 350kB");
    let unnamed = build(&node, "a", &[]);
    let [first, second] = ["b", "c"].map(|letter| build(&node, letter, &["-t", "app"]));
    assert_eq!(exist(&node, [&first, &second]), [true; 2]);
    let third = build(&node, "d", &["-t", "app"]);
    assert_eq!(exist(&node, [&first, &second, &third, &unnamed]), [false, false, true, true]);

    // As the kubelet does when the disk is full.
    assert!(cox(&node, "builder usage").contains("total 293.0 KiB"));
    assert_eq!(node.store().collect_layers_and_build_cache().unwrap(), 200_000);
    let usage = cox(&node, "builder usage");
    assert!(usage.contains("total 97.7 KiB") && usage.matches("COPY large").count() == 1, "{usage}");
}
