//! Opens the sleeping app, image copy, Compose App and backup that commit d696f707 wrote.
//!
//! `cargo xtask upgrade record-sleeping --from d696f707` made the archive, and its source lists the contents.

use testkit::stored::{BACKUP, Disk, SLEEP_STATE};

use crate::access::{redeploy_compose_app, start};
use crate::{unpacked, wait_for_output};

const ARCHIVE: &str = "d696f707-sleeping";

/// That version only warned of a file that changed during its copy.
fn check_backup(disk: &Disk) {
    let report = disk.sh(&format!("cox backup verify {BACKUP} 2>&1 || echo code $?")).unwrap();
    assert!(report.trim_end().ends_with("code 1"), "{report}");
    assert!(report.contains("readable, but 1 volume may be damaged") && !report.contains("valid"), "{report}");
    let damaged: Vec<_> = report.lines().filter(|line| line.starts_with("damaged")).collect();
    assert!(matches!(damaged[..], [line] if line.contains("shop/busy")), "{report}");
    assert!(!report.contains("shop/idle"), "{report}");
    assert!(report.contains("a database in one may not start, or hold wrong data"), "{report}");
}

/// The node that loaded the image is gone, and no container uses this last copy.
fn check_image_copy(disk: &Disk) {
    disk.sh("cox image prune --all").unwrap();
    let images = disk.sh("cox image list").unwrap();
    assert!(images.contains("copied:v1"), "{images}");
    let shared = disk.kubectl().unwrap().get(&["sharedimages"]).unwrap();
    let mut specs = shared["items"].as_array().unwrap().iter().map(|image| &image["spec"]);
    assert!(specs.any(|spec| spec["tag"] == "docker.io/library/copied:v1" && spec["node"] == "m2"), "{shared}");
}

/// The cluster is older than the setting that keeps deleted volumes.
fn check_deletion_keeps_files(disk: &Disk) {
    let volume = disk.sh("cox get -n shop pvc idle -o jsonpath={.spec.volumeName}").unwrap();
    // The restore has set the earlier files of the other claim aside.
    let files = "grep -rl 'after the backup' data/storage | grep -v /replaced- || echo erased";
    assert_eq!(disk.sh(files).unwrap(), format!("data/storage/{volume}/note\n"));
    disk.sh("cox delete -n shop deployment/files pvc/idle").unwrap();
    disk.sh(&format!("cox wait pv/{volume} --for=delete --timeout=120s")).unwrap();
    wait_for_output(disk, files, &format!("data/storage/.deleted/{volume}/note"));
}

#[test]
#[ignore = "needs root, 1 node, docker-compose, git, openssl, python3"]
fn a_sleeping_app_an_image_copy_a_compose_app_and_a_backup_open() {
    let disk = unpacked(ARCHIVE);
    check_backup(&disk);
    start(&disk);
    disk.sh("cox wait node/m1 --for=condition=Ready --timeout=120s").unwrap();
    let restored = disk.sh(&format!("cox volume restore -n shop busy {BACKUP} 2>&1")).unwrap();
    assert!(restored.contains("changed while being copied"), "{restored}");

    // The App was stored with `spec.defaults: v0.4`, so it needs no restart. Strict validation must not see the field.
    wait_for_output(&disk, "cox get app notes -o 'jsonpath=<{.spec.defaults}>'", "<>");
    let edit =
        "{apiVersion: delivery.coxswain.io/v1, kind: App, metadata: {name: notes}, spec: {deletionPolicy: Orphan}}";
    disk.sh(&format!("echo '{edit}' | cox apply --server-side --field-manager edit -f -")).unwrap();
    let [recorded, current] = redeploy_compose_app(&disk);
    assert!(recorded.contains("NetworkPolicy "), "{recorded}");
    assert_eq!(current, recorded);
    let triggers = disk.sh("cox get app notes -o jsonpath={.status.runs[*].trigger}").unwrap();
    assert!(!triggers.contains("Spec"), "losing the field has started a run: {triggers}");
    check_image_copy(&disk);

    // The autoscaler has had the time of those checks to wake the app by mistake.
    assert_eq!(disk.sh(SLEEP_STATE).unwrap(), disk.sh("cat asleep").unwrap());
    let pages = "for page in motd busy/note idle/note; do busybox wget -Y off -qO- http://127.0.0.1/$page; done";
    assert_eq!(disk.sh(pages).unwrap(), "from the copy\nin the backup\nafter the backup\n");
    check_deletion_keeps_files(&disk);
}
