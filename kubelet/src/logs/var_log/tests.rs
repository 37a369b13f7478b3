//! Who gets /var/log, and what is left of it. Each test has a directory in its place, in its own mount namespace.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::os::unix::fs::symlink;

use nix::mount::MsFlags;

use super::mount_table::Location;
use super::*;

const ID: &str = "no such cgroup";

/// A node with one container, whose link is `NAME.log`.
fn node(dir: &Path, name: &str) -> VarLog {
    let node = VarLog { root: dir.join("var-log"), source: dir.join(name).join("log/pods") };
    let log = node.source.join(name).join("main/0.log");
    fs::create_dir_all(log.parent().unwrap()).unwrap();
    fs::create_dir_all(node.own_links()).unwrap();
    fs::write(&log, name).unwrap();
    symlink(log, node.own_links().join(format!("{name}.log"))).unwrap();
    node
}

fn logs(node: &VarLog) -> Vec<String> {
    entries(&node.containers()).unwrap().into_iter().map(|link| fs::read_to_string(link).unwrap()).collect()
}

fn refusal(node: &VarLog) -> String {
    format!("{:#}", node.publish(ID).unwrap_err())
}

/// Runs a test in a mount namespace of its own.
fn isolated(test: impl FnOnce(&Path) + Send) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().canonicalize().unwrap();
    let run = || {
        test(&path);
        Ok(())
    };
    detached::in_private_namespace(run).unwrap();
}

#[test]
#[ignore = "needs root"]
fn the_first_node_keeps_the_paths_until_it_stops() {
    isolated(|dir| {
        let (one, two) = (node(dir, "one"), node(dir, "two"));
        for _ in 0..2 {
            one.publish(ID).unwrap();
        }
        assert_eq!(one.containers().join("one.log").read_link().unwrap(), one.pods().join("one/main/0.log"));
        assert_eq!(fs::write(one.pods().join("x"), "").unwrap_err().kind(), io::ErrorKind::ReadOnlyFilesystem);
        assert!(refusal(&two).contains("one/log/pods is mounted there"));
        two.remove().unwrap();
        assert_eq!(logs(&one), ["one"]);

        // As after a reboot.
        one.unmount().unwrap();
        two.publish(ID).unwrap();
        one.remove().unwrap();
        assert_eq!(logs(&two), ["two"]);

        fs::remove_dir_all(dir.join("two")).unwrap();
        one.publish(ID).unwrap();
        assert_eq!(logs(&one), ["one"]);
        one.remove().unwrap();
        assert_eq!(entries(&one.root).unwrap().len(), 0);
        assert!(one.source.join("one/main/0.log").exists());
    });
}

#[test]
#[ignore = "needs root"]
fn what_others_have_is_left_alone() {
    isolated(|dir| {
        let node = node(dir, "one");
        fs::create_dir_all(node.pods()).unwrap();
        fs::create_dir_all(node.containers()).unwrap();
        for path in [node.pods().join("theirs"), node.containers().join("theirs.log")] {
            fs::write(&path, "").unwrap();
            assert!(refusal(&node).contains(&format!("{} belongs to another kubelet", path.display())));
            node.remove().unwrap();
            fs::remove_file(path).unwrap();
        }
        fs::remove_dir(node.pods()).unwrap();
        symlink(&node.source, node.pods()).unwrap();
        assert!(refusal(&node).contains("is a symbolic link"));
        node.remove().unwrap();
        fs::remove_file(node.pods()).unwrap();

        let positions = node.containers().join("collector.pos");
        fs::write(&positions, "").unwrap();
        node.publish(ID).unwrap();
        node.remove().unwrap();
        assert_eq!(entries(&node.containers()).unwrap(), [positions]);

        nix::mount::mount(Some("tmpfs"), &node.root, Some("tmpfs"), MsFlags::MS_RDONLY, None::<&str>).unwrap();
        assert!(refusal(&node).contains("Read-only file system"));
        node.remove().unwrap();
    });
}

#[test]
fn a_directory_is_found_in_another_namespace() {
    let host = mount_table::parse("1 0 8:1 / / rw - ext4 a rw\n2 1 8:2 /my\\040var /var rw - ext4 b rw");
    let pod = mount_table::parse(
        "3 0 0:9 / / rw - overlay o rw\n4 3 8:2 /my\\040var/log /logs ro - ext4 b rw\n\
         5 3 8:2 /my\\040var/log/pods /pods ro - ext4 b rw\n6 3 8:2 /my\\040var/lib /lib ro - ext4 b rw",
    );
    let location = Location::of(Path::new("/var/log/pods"), &host).unwrap();
    assert_eq!(location.paths_in(&pod), [Path::new("/logs/pods"), Path::new("/pods")]);
}
