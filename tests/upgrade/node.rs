//! Opens the backup, remembered settings, shared image and Docker state that commit 9480b053 wrote.
//!
//! `cargo xtask upgrade record-node --from 9480b053` made the archive.

use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::stored::{BACKUP, BACKUP_KEY};
use testkit::wait_for;

use crate::{check_pod, unpacked};

const ARCHIVE: &str = "9480b053-node";

#[test]
#[ignore = "needs root, 1 node, docker"]
fn settings_shared_images_and_dockers_state_open() {
    let disk = unpacked(ARCHIVE);
    disk.cox(&["server", "--detach"]).unwrap();
    let settings = disk.cox(&["settings"]).unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
    for expected in ["kubelet-arg max-pods=42 remembered", "node-label disk=ssd remembered"] {
        assert!(settings.contains(expected), "{settings}");
    }
    let kubectl = disk.kubectl().unwrap();
    check_pod(&kubectl);
    let shared = kubectl.get(&["sharedimages"]).unwrap();
    assert_eq!(shared["items"][0]["spec"]["tag"], "docker.io/library/notes:v1", "{shared}");

    // The engine starts with the node, because it was enabled.
    let log = wait_for("the Docker engine", TIMEOUT, || disk.docker(&["logs", "counter"]).map(Some)).unwrap();
    assert_eq!(log, "run\nfrom the image\n");
    assert!(disk.docker(&["inspect", "--format={{.Config.Env}}", "counter"]).unwrap().contains("TEAM=web"));
    assert!(disk.docker(&["network", "inspect", "back"]).unwrap().contains("172.29.7.0/24"));
    assert_eq!(disk.docker(&["start", "--attach", "counter"]).unwrap(), "run\nrun\nfrom the image\n");
}

#[test]
#[ignore = "needs root, 1 node"]
fn an_encrypted_backup_with_a_volume_is_restored() {
    let disk = unpacked(ARCHIVE);
    let on_disk = |name: &str| disk.path().join(name).to_string_lossy().into_owned();
    // A backup has no images, so only those stay.
    for folder in ["data/store", "data/pki", "data/storage"] {
        std::fs::remove_dir_all(on_disk(folder)).unwrap();
    }
    std::fs::remove_file(on_disk("data/settings.json")).unwrap();
    disk.cox(&["backup", "restore", &on_disk(BACKUP), "--key-file", &on_disk(BACKUP_KEY), "--yes"]).unwrap();
    disk.cox(&["server", "--detach"]).unwrap();
    check_pod(&disk.kubectl().unwrap());
}
