//! Records the archive that `tests/upgrade/node.rs` opens: a backup, remembered settings, a shared image and Docker's
//! state, as an earlier `cox` stored them.

use std::path::Path;

use anyhow::{Context as _, Result};
use testkit::Image;
use testkit::stored::{BACKUP, BACKUP_KEY, Disk};

/// A second Node makes the server publish its images.
const OTHER_NODE: &str = "{apiVersion: v1, kind: Node, metadata: {name: other}, spec: {unschedulable: true}}";

/// Writes `COMMIT-node.tar.gz` into `folder`, using the program `cox`.
pub fn run(cox: &Path, commit: &str, folder: &Path) -> Result<()> {
    let mut disk = Disk::new(cox)?;
    let on_disk = |name: &str| disk.path().join(name).to_string_lossy().into_owned();
    disk.cox(&["server", "--detach", "--node-label", "disk=ssd", "--kubelet-arg", "max-pods=42"])?;
    let kubectl = disk.kubectl()?;
    kubectl.feed(&["create", "-f", "-"], OTHER_NODE)?;
    let image = Image::named("docker.io/library/notes:v1").file("/motd", b"from the image\n", 0o644);
    image.write(Path::new(&on_disk("image.tar")))?;
    disk.cox(&["image", "load", &on_disk("image.tar")])?;
    kubectl.kubectl(&["apply", "-f", &folder.join("first.yaml").to_string_lossy()])?;
    kubectl.kubectl(&["rollout", "status", "-n", "shop", "deployment/notes", "--timeout=120s"])?;
    let write = "echo from the volume > /data/note && /busybox sync";
    kubectl.kubectl(&["exec", "-n", "shop", "deployment/notes", "--", "/busybox", "sh", "-c", write])?;
    std::fs::write(on_disk(BACKUP_KEY), "a key that protects only test data").context("write the backup's key")?;
    disk.cox(&["backup", "save", &on_disk(BACKUP), "--with-volumes", "--key-file", &on_disk(BACKUP_KEY)])?;

    // As for the Pod, the container's program comes from the host.
    disk.cox(&["docker-env"])?;
    disk.docker(&["network", "create", "--subnet=172.29.7.0/24", "back"])?;
    let count = "echo run >>/data/runs; /busybox cat /data/runs /motd";
    let flags = "run --name=counter --network=back --env=TEAM=web -v /bin/busybox:/busybox:ro -v runs:/data notes:v1";
    disk.docker(&flags.split(' ').chain(["/busybox", "sh", "-c", count]).collect::<Vec<_>>())?;
    disk.cox(&["down"])?;
    disk.cut_power()?;

    let archive = folder.join(format!("{commit}-node.tar.gz"));
    disk.pack(&archive, &["data", BACKUP, BACKUP_KEY])?;
    println!("wrote {}", archive.display());
    Ok(())
}
