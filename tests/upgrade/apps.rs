//! Opens the history, App, image policy and volume that commit e2baf68f wrote.
//!
//! `cargo xtask upgrade record-apps --from e2baf68f` made the archive.

use testkit::tools::faketime;

use crate::{check_pod, unpacked, wait_for_output};

const ARCHIVE: &str = "e2baf68f-apps";

#[test]
#[ignore = "needs root, 1 node, git, kustomize, openssl, python3"]
fn an_apps_releases_an_image_policy_and_a_limited_volume_open() {
    let disk = unpacked(ARCHIVE);
    disk.cox(&["server", "--detach"]).unwrap();
    check_pod(&disk.kubectl().unwrap());
    let fill = disk.sh("cox exec -n shop deploy/notes -- /busybox dd if=/dev/zero of=/data/large bs=1M count=64");
    let error = format!("{:#}", fill.unwrap_err());
    assert!(error.contains("No space left on device"), "{error}");

    disk.sh("cox run unsigned --image registry.example/unsigned:v1 --image-pull-policy Never -- true").unwrap();
    wait_for_output(&disk, "cox get pod unsigned", "SignatureValidationFailed");

    let release = "cox get configmap site -o jsonpath={.data.release}";
    assert_eq!(disk.sh(release).unwrap(), "second");

    // That version applied examples too, so the migration must not prune one unasked.
    let server = disk.git_server().unwrap();
    let repository = server.repository("public").unwrap();
    let manifest = |name: &str| format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}");
    let (site, other) = (manifest("site"), manifest("other"));
    let files = [("app/kustomization.yaml", "resources: [a.yaml]"), ("app/a.yaml", &other), ("examples/a.yaml", &site)];
    repository.push("examples", &files).unwrap();
    let retry = "cox app retry site --wait 2>&1 || true; cox app status site";
    wait_for_output(&disk, retry, "the objects of examples/a.yaml are live");
    assert_eq!(disk.sh(release).unwrap(), "second");

    // The new repository lacks that commit, so only the stored release has the first manifests.
    disk.sh("cox app rollback site").unwrap();
    wait_for_output(&disk, release, "first");

    let uid = "cox get configmap site -o jsonpath={.metadata.uid}";
    let before = disk.sh(uid).unwrap();
    repository.git(&["mv", "examples", "k8s"]).unwrap();
    repository.push("moved", &[]).unwrap();
    disk.sh("cox app retry site --wait").unwrap();
    disk.sh("cox get configmap other").unwrap();
    assert_eq!(disk.sh(uid).unwrap(), before);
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
