//! Deleted volumes go when they expire, and before anything else when the disk needs room.

use std::path::Path;
use std::time::Duration;

use testkit::disk::SmallDisk;
use testkit::kubectl::{PATIENCE as TIMEOUT, condition};
use testkit::net::run;
use testkit::{Cluster, Image, images, wait_for};

use super::User;
use crate::COX;

fn write(user: &User<'_>, pod: &str, file: &str, mib: u32) {
    user.shell(pod, &format!("dd if=/dev/zero of=/data/{file} bs=1M count={mib} conv=fsync"));
}

fn wait_erased(path: &Path) {
    wait_for("the erasure", TIMEOUT, || Ok((!path.exists()).then_some(()))).unwrap();
}

/// Deletes two volumes of 60 MiB, and then writes until `reserve_mib` would no longer be free with both.
fn the_oldest_gives_way(cluster: &Cluster, user: &User<'_>, reserve_mib: u64) {
    user.fill("live", "local-path");
    let [old, new] = ["old", "new"].map(|claim| {
        let volume = user.fill(claim, "local-path");
        write(user, claim, "big", 60);
        user.delete(claim);
        cluster.dir.join("storage/.deleted").join(volume)
    });
    assert!(old.exists() && new.exists());
    let disk = nix::sys::statvfs::statvfs(&old).unwrap();
    let free_mib = (disk.blocks_available() * disk.fragment_size()) >> 20;
    write(user, "live", "big", u32::try_from(free_mib - reserve_mib + 5).unwrap());
    wait_erased(&old);
    user.run("undo pvc/old", false, &["its data is gone"]);
    user.undo("new");
    assert_eq!(user.shell("live", "cat /data/file"), "live\n");
    let nodes = cluster.get(&["nodes"]).unwrap();
    assert_eq!(condition(&nodes["items"][0], "DiskPressure"), Some("False"));
}

#[test]
#[ignore = "needs root, 1 node, e2fsprogs"]
fn the_oldest_is_erased_before_a_pod_is_evicted() {
    let disk = SmallDisk::new(400).unwrap();
    let arguments = ["--kubelet-arg", "eviction-hard=nodefs.available<100Mi"];
    let cluster = Cluster::up_at(&disk.path().join("data"), COX, &arguments).unwrap();
    cluster.load(&images::shell().unwrap()).unwrap();
    let cox = |words: &[&str]| cluster.verb(words);
    let user = User::new(&cluster, &cox, "shop");
    the_oldest_gives_way(&cluster, &user, 100);

    run(&mut cluster.cox(&["down"])).unwrap();
    run(&mut cluster.cox(&["up", "--detach", "--keep-deleted-volumes=3s"])).unwrap();
    let volume = user.fill("brief", "local-path");
    user.delete("brief");
    wait_erased(&cluster.dir.join("storage/.deleted").join(volume));
    user.run("undo pvc/brief", false, &["its data is gone"]);
}

#[test]
#[ignore = "long; needs root, 1 node, e2fsprogs"]
fn the_oldest_is_erased_before_a_disk_of_volumes_is_full() {
    let (disk, cluster) = (SmallDisk::new(300).unwrap(), Cluster::up(COX, &[]).unwrap());
    drop(std::fs::remove_dir(cluster.dir.join("storage")));
    std::os::unix::fs::symlink(disk.path(), cluster.dir.join("storage")).unwrap();
    cluster.load(&images::shell().unwrap()).unwrap();
    let cox = |words: &[&str]| cluster.verb(words);
    the_oldest_gives_way(&cluster, &User::new(&cluster, &cox, "shop"), 15);
}

#[test]
#[ignore = "long; needs root, 1 node, e2fsprogs"]
fn it_is_erased_in_the_place_of_an_image() {
    let disk = SmallDisk::new(400).unwrap();
    // The disk is about 5% full without the volume, and 30% with it.
    let limits = ["--kubelet-arg=image-gc-high-threshold=25", "--kubelet-arg=image-gc-low-threshold=20"];
    let cluster = Cluster::up_at(&disk.path().join("data"), COX, &limits).unwrap();
    cluster.load(&images::shell().unwrap()).unwrap();
    // The kubelet may remove the image that the second replaces.
    for content in [b"1", b"2"] {
        cluster.load(&Image::named("docker.io/library/unused:dev").file("/file", content, 0o644)).unwrap();
    }
    let cox = |words: &[&str]| cluster.verb(words);
    let user = User::new(&cluster, &cox, "shop");
    let deleted = cluster.dir.join("storage/.deleted").join(user.fill("data", "local-path"));
    write(&user, "data", "big", 100);
    user.delete("data");
    // A kubelet sees the image at its start, and collects five minutes later.
    run(&mut cluster.cox(&["down"])).unwrap();
    cluster.start().unwrap();
    cluster
        .wait(&["events", "-A"], "a first collection", |all| all.to_string().contains("FreeDiskSpaceFailed"))
        .unwrap();
    assert!(deleted.exists(), "no image could go yet");
    wait_for("the erasure", Duration::from_secs(360), || Ok((!deleted.exists()).then_some(()))).unwrap();
    let metrics = cluster.kubectl(&["get", "--raw", "/api/v1/nodes/node-1/proxy/metrics"]).unwrap();
    let mut collected = metrics.lines().filter(|line| line.starts_with("kubelet_image_garbage_collected_total"));
    assert!(collected.all(|line| line.ends_with(" 0")), "an image was removed");
}
