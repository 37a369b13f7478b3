//! A node whose disk loses its unsynced writes, or has no free block or inode.

use std::fs::{self, File};
use std::os::unix::fs::symlink;

use anyhow::Result;
use serde_json::{Value, json};
use testkit::disk::SmallDisk;
use testkit::docker::Docker;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::kubectl::condition;
use testkit::net::run;
use testkit::{Cluster, Image, images};

use crate::node::{COX, FOREVER, Node, Runtime, first, pod};

/// A container that adds a line to `runs/NAME`, which is not on the disk under test, and then runs `script`.
fn counting(name: &str, script: &str) -> Value {
    json!({
        "name": name, "image": "shell:dev", "command": ["sh", "-c", format!("echo >> /runs/{name}; {script}")],
        "volumeMounts": [{"name": "runs", "mountPath": "/runs"}],
    })
}

fn create_pod(node: &Node, name: &str, policy: &str, mut spec: Value) {
    spec["restartPolicy"] = policy.into();
    spec["volumes"] = json!([{"name": "runs", "hostPath": {"path": node.path("runs"), "type": "DirectoryOrCreate"}}]);
    node.apply(&pod(name, FOREVER, json!({}), spec));
}

/// Leaves `node` switched off, with what had reached its disk.
fn cut_power(node: &mut Node, disk: &SmallDisk) -> Result<()> {
    // Anybody's sync commits the names of new files, but not their content.
    File::create(disk.path().join("unrelated"))?.sync_all()?;
    disk.cut_power()?;
    node.machines.cut_power(1);
    disk.restart()
}

fn node_on(disk: &SmallDisk) -> Result<Node> {
    let node = Node::prepare(Runtime::Within, &[]);
    fs::create_dir(disk.path().join("data"))?;
    symlink(disk.path().join("data"), node.machine().data())?;
    Ok(node)
}

#[test]
#[ignore = "needs root, 1 node, e2fsprogs"]
fn after_a_power_cut_containers_follow_their_restart_policy() -> Result<()> {
    let disk = SmallDisk::journaled(400)?;
    let mut node = node_on(&disk)?.started();
    let only = |name| json!({"containers": [counting(name, FOREVER)]});
    create_pod(&node, "never", "Never", only("never"));
    create_pod(&node, "evicted", "Never", only("evicted"));
    create_pod(&node, "init", "Never", json!({"initContainers": [counting("init", FOREVER)]}));
    let blocked = json!({"name": "main", "image": "missing:1", "imagePullPolicy": "Never"});
    let between = json!({"initContainers": [counting("between", "true")], "containers": [blocked]});
    create_pod(&node, "between", "Never", between);
    create_pod(&node, "job", "OnFailure", json!({"containers": [counting("done", "true"), counting("rest", FOREVER)]}));
    let mut confined = only("confined");
    confined["securityContext"] = json!({"seccompProfile": {"type": "RuntimeDefault"}});
    create_pod(&node, "confined", "Always", confined);
    node.until("test $(cat runs/* | wc -l) = 7");
    node.api().wait(&["pod", "job"], "an exit", |pod| first(pod)["state"]["terminated"]["exitCode"] == 0)?;
    node.api().wait(&["pod", "between"], "an exit", |pod| condition(pod, "Initialized") == Some("True"))?;
    let evicted = node.api().wait_ready("evicted")?;
    node.sh("touch 'holds/container started'");
    create_pod(&node, "unreported", "Never", only("unreported"));
    node.until("test -s runs/unreported -a -e 'holds/container started.reached'");

    cut_power(&mut node, &disk)?;
    // This is what an eviction leaves if the API could not be told of it.
    let (_, id) = first(&evicted)["containerID"].as_str().unwrap().split_once("://").unwrap();
    fs::remove_dir_all(node.path("data/runtime/containers").join(id))?;
    node.machines.boot(1)?;
    node.start_runtime();
    node.start_kubelet();

    let runs = |name: &str| fs::read(node.path("runs").join(name)).unwrap().len();
    for name in ["never", "init", "between", "unreported", "evicted"] {
        node.api().wait(&["pod", name], "its failure", |pod| pod["status"]["phase"] == "Failed" || runs(name) > 1)?;
        assert_eq!(runs(name), 1, "{name}");
    }
    node.until("test $(cat runs/rest runs/confined | wc -l) = 4");
    assert_eq!(runs("done"), 1);
    let status = run(&mut node.machines.cox(1, &["status"])?)?;
    assert!(!status.contains("damaged"), "{status}");
    Ok(())
}

/// A data directory on `disk` with the image `shell:dev`. Nothing runs yet.
fn stopped_cluster_on(disk: &SmallDisk) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(COX, &[])?;
    cluster.dir = disk.path().join("data");
    cluster.load(&images::shell()?.file("/seed/file", b"content", 0o644))?;
    Ok(cluster)
}

#[test]
#[ignore = "needs root, docker, e2fsprogs"]
fn docker_volumes_and_seccomp_filters_survive_a_power_cut() -> Result<()> {
    let disk = SmallDisk::journaled(64)?;
    let mut node = node_on(&disk)?;
    images::shell()?.file("/seed/file", b"content", 0o644).write(&node.path("shell.tar"))?;
    run(node.machines.cox(1, &["image", "load"])?.arg(node.path("shell.tar")))?;
    let read_volume = |node: &Node| {
        let exports = run(node.machines.cox(1, &["docker-env"])?.env("SHELL", "/bin/sh"))?;
        let docker = Docker::new(node.api().entry, &exports, node.machines.home())?;
        docker.run(&[
            "run",
            "--rm",
            "--network=none",
            "-v",
            "data:/seed",
            "--entrypoint=cat",
            "shell:dev",
            "/seed/file",
        ])
    };
    assert_eq!(read_volume(&node)?, "content");
    cut_power(&mut node, &disk)?;
    node.machines.boot(1)?;
    assert_eq!(read_volume(&node)?, "content");
    Ok(())
}

/// Takes every free inode and block. `name` must differ from call to call.
fn exhaust(disk: &SmallDisk, name: &str) -> Result<()> {
    let full = (0..u16::MAX).find_map(|number| File::create(disk.path().join(format!("{name}-{number}"))).err());
    assert_eq!(full.map(|error| error.kind()), Some(std::io::ErrorKind::StorageFull));
    disk.fill()
}

#[test]
#[ignore = "needs root, docker, e2fsprogs"]
fn whatever_frees_space_needs_no_block_or_inode() -> Result<()> {
    let disk = SmallDisk::with_inodes(64, 1500)?;
    let cluster = stopped_cluster_on(&disk)?;
    for (tag, content) in [("a:1", b"1"), ("b:1", b"2"), ("b:1", b"3")] {
        cluster.load(&Image::named(tag).file("/file", content, 0o644))?;
    }
    run(&mut cluster.cox(&["image", "tag", "a:1", "a:2"]))?;
    let context = cluster.home().join("context");
    fs::create_dir(&context)?;
    fs::write(context.join("Dockerfile"), "FROM scratch\nCOPY Dockerfile /\n")?;
    run(cluster.cox(&["build", "-t", "built:1"]).arg(context))?;
    let docker = Docker::of(&cluster)?;
    docker.run(&["run", "-d", "--name=app", "-v", "data:/seed", "--entrypoint=sleep", "shell:dev", "1000"])?;

    // The filler needs an inode too.
    File::create(disk.path().join("filler"))?;
    let commands = [
        cluster.cox(&["image", "rm", "a:2"]),
        cluster.cox(&["image", "rm", "a:1"]),
        cluster.cox(&["image", "prune"]),
        docker.command(&["rm", "--force", "app"]),
        docker.command(&["volume", "rm", "data"]),
        docker.command(&["rmi", "b:1", "built:1", "shell:dev"]),
        cluster.cox(&["builder", "prune"]),
        docker.command(&["system", "prune", "--force"]),
    ];
    for (number, mut command) in commands.into_iter().enumerate() {
        exhaust(&disk, &number.to_string())?;
        run(&mut command)?;
    }
    for directory in ["runtime/layers", "docker/containers", "docker/volumes"] {
        assert_eq!(fs::read_dir(cluster.dir.join(directory))?.count(), 0, "{directory}");
    }
    exhaust(&disk, "reset")?;
    run(&mut cluster.cox(&["reset", "--yes"]))?;
    assert!(!cluster.dir.exists());
    Ok(())
}

#[test]
#[ignore = "long; needs root, 1 node, e2fsprogs"]
fn the_kubelet_frees_a_full_disk_and_then_runs_pods_again() -> Result<()> {
    let disk = SmallDisk::new(200)?;
    let node = node_on(&disk)?;
    node.configure(json!({"imageMinimumGCAge": "1ms", "evictionPressureTransitionPeriod": "1s"}));
    // The second image takes the tag, which leaves the first to the garbage collection.
    for image in [Image::named("old:1").bulk(1, 40 << 20, 1), Image::named("old:1").file("/file", b"", 0o644)] {
        image.write(&node.path("old.tar"))?;
        run(node.machines.cox(1, &["image", "load"])?.arg(node.path("old.tar")))?;
    }
    let node = node.started();
    node.sh("ls data/runtime/layers/*/fs/bulk");
    disk.fill()?;
    node.until("! ls data/runtime/layers/*/fs/bulk");
    let manifest = crate::node::plain("after").to_string();
    testkit::wait_for("a write", TIMEOUT, || node.api().apply(&manifest).map(Some))?;
    node.api().wait_ready("after").map(drop)
}
