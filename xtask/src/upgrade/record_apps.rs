//! Records the archive that `tests/upgrade/apps.rs` opens: history, an App with its releases, an image policy and a
//! volume with an enforced size, as an earlier `cox` stored them.

use std::path::Path;

use anyhow::{Context as _, Result};
use testkit::git::Repository;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::stored::Disk;
use testkit::{Image, wait_for};

const CLASS: &str = "{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: limited}, \
    provisioner: coxswain/local-path, volumeBindingMode: WaitForFirstConsumer, parameters: {enforceSize: 'true'}}";

/// The first Pod is deleted, so that its log exists only in history.
const STEPS: &str = r#"
    cox rollout status -n shop deployment/notes --timeout=120s
    cox exec -n shop deployment/notes -- /busybox sh -c 'echo from the volume >/data/note; echo logged >/proc/1/fd/1'
    cox delete pods -n shop --all
    cox rollout status -n shop deployment/notes --timeout=120s
    cox patch -n shop configmap settings -p '{"data": {"greeting": "second"}}'
    cox delete -n shop configmap deleted
    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 | openssl pkey -pubout -out key.pub
    cox trust add --key key.pub 'registry.example/**'
"#;

/// Writes `COMMIT-apps.tar.gz` into `folder`, using the program `cox`.
/// The archive's file `time` holds the time of the recording.
pub fn run(cox: &Path, commit: &str, folder: &Path) -> Result<()> {
    let mut disk = Disk::new(cox)?;
    disk.cox(&["server", "--detach"])?;
    for name in ["docker.io/library/notes:v1", "registry.example/unsigned:v1"] {
        load_image(&disk, name)?;
    }
    let manifests = std::fs::read_to_string(folder.join("first.yaml")).context("read first.yaml")?;
    let manifests = manifests.replace("{accessModes:", "{storageClassName: limited, accessModes:");
    disk.kubectl()?.apply(&format!("---\n{CLASS}\n---\n{manifests}"))?;
    disk.sh(STEPS)?;
    deploy_twice(&disk, "site", "", |repository, release| {
        let manifest =
            format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: site}}\ndata: {{release: {release}}}");
        repository.push(release, &[("site.yaml", &manifest)])
    })?;
    let usage = "cox top -n shop deployments --since 1h | grep notes";
    wait_for("usage in history", TIMEOUT, || disk.sh(usage).map(Some))?;
    disk.sh("cox down; date +%s >time")?;
    disk.cut_power()?;

    let archive = folder.join(format!("{commit}-apps.tar.gz"));
    disk.pack(&archive, &["data", "time"])?;
    println!("wrote {}", archive.display());
    Ok(())
}

/// Loads an image that has only `/motd`. Its containers get their program from elsewhere, so that the archive holds no
/// third-party binary.
pub(super) fn load_image(disk: &Disk, name: &str) -> Result<()> {
    Image::named(name).file("/motd", b"from the image\n", 0o644).write(&disk.path().join("image.tar"))?;
    disk.sh("cox image load image.tar").map(drop)
}

/// Creates the App `name` from the repository `public`, and waits for its releases `first` and `second`. `push` pushes
/// a release and returns its commit. Returns the commit of the first.
pub(super) fn deploy_twice(
    disk: &Disk,
    name: &str,
    flags: &str,
    push: impl Fn(&Repository, &str) -> Result<String>,
) -> Result<String> {
    let server = disk.git_server()?;
    let repository = server.repository("public")?;
    let first = push(&repository, "first")?;
    disk.sh(&format!("cox app create {name} --repo {} --wait {flags}", repository.url))?;
    let is_live = format!("cox app status {name} | grep '^{:.7} *live'", push(&repository, "second")?);
    wait_for("the second release", TIMEOUT, || disk.sh(&is_live).map(Some))?;
    Ok(first)
}
