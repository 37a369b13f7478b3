//! Opens the history, App, image policy and volume that commit e2baf68f wrote.
//!
//! `cargo xtask upgrade record-apps --from e2baf68f` made the archive.

use testkit::tools::faketime;

use crate::{check_pod, unpacked, wait_for_output};

const ARCHIVE: &str = "e2baf68f-apps";

#[test]
#[ignore = "needs root, 1 node, git"]
fn an_apps_releases_an_image_policy_and_a_limited_volume_open() {
    let disk = unpacked(ARCHIVE);
    disk.cox(&["server", "--detach"]).unwrap();
    check_pod(&disk.kubectl().unwrap());
    let fill = disk.sh("cox exec -n shop deploy/notes -- /busybox dd if=/dev/zero of=/data/large bs=1M count=64");
    let error = format!("{:#}", fill.unwrap_err());
    assert!(error.contains("No space left on device"), "{error}");

    disk.sh("cox run unsigned --image registry.example/unsigned:v1 --image-pull-policy Never -- true").unwrap();
    wait_for_output(&disk, "cox get pod unsigned", "SignatureValidationFailed");

    // The Git server is gone, so only the stored release has the first manifests.
    let release = "cox get configmap site -o jsonpath={.data.release}";
    assert_eq!(disk.sh(release).unwrap(), "second");
    disk.sh("cox app rollback site").unwrap();
    wait_for_output(&disk, release, "first");
}

#[test]
#[ignore = "needs root, 1 node, faketime, git"]
fn history_opens() {
    let disk = unpacked(ARCHIVE);
    // History expires, so these processes run ten minutes after the recording. libfaketime keeps files in /dev/shm.
    let offset = disk.sh("mount -t tmpfs shm /dev/shm; printf %+d $(($(cat time) + 600 - $(date +%s)))").unwrap();
    let clock = format!("export LD_PRELOAD={} FAKETIME={offset} FAKETIME_DONT_FAKE_MONOTONIC=1", faketime());
    // Without its program the Pod cannot run, and so adds nothing to what was recorded.
    disk.sh(&format!("mount --bind /dev/null /bin/busybox; {clock}; cox server --detach")).unwrap();
    for (command, expected) in [
        ("logs deploy/notes --history", "logged"),
        ("top deployments --since 1d", "notes"),
        ("events --history --since 1d", "Scaled up replica set notes-"),
        ("changes configmap/settings --since 1d", "greeting"),
        ("changes --since 1d", "configmap/deleted"),
    ] {
        wait_for_output(&disk, &format!("{clock}; cox {command} -n shop"), expected);
    }
}
