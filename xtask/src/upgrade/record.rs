//! Records the archives that `tests/upgrade/main.rs` opens: what an earlier `cox` stored, and what it reported of it.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use testkit::stored::{Disk, OBJECTS, SNAPSHOT};
use testkit::{Image, Kubectl};

/// Writes `COMMIT-up.tar.gz` and `COMMIT-server.tar.gz` into `folder`, using the program `cox`.
pub fn run(cox: &Path, commit: &str, folder: &Path) -> Result<()> {
    for role in ["up", "server"] {
        let archive = folder.join(format!("{commit}-{role}.tar.gz"));
        record(cox, role, folder, &archive).with_context(|| format!("record `cox {role}`"))?;
        println!("wrote {}", archive.display());
    }
    Ok(())
}

fn record(cox: &Path, role: &str, folder: &Path, archive: &Path) -> Result<()> {
    let mut disk = Disk::new(cox)?;
    disk.cox(&[role, "--detach"])?;
    // The Pod takes its program from the host, so the archive holds no third-party binary.
    let image = disk.path().join("image.tar");
    Image::named("docker.io/library/notes:v1").file("/motd", b"from the image\n", 0o644).write(&image)?;
    disk.cox(&["image", "load", &image.to_string_lossy()])?;
    let kubectl = disk.kubectl()?;
    let apply = |name: &str| kubectl.kubectl(&["apply", "-f", &folder.join(name).to_string_lossy()]);
    apply("first.yaml")?;
    kubectl.kubectl(&["rollout", "status", "-n", "shop", "deployment/notes", "--timeout=120s"])?;
    let write = "echo from the volume > /data/note && /busybox sync";
    kubectl.kubectl(&["exec", "-n", "shop", "deployment/notes", "--", "/busybox", "sh", "-c", write])?;

    // A clean stop writes a snapshot file if the log has passed 1 MiB. Later writes are only in the log.
    for name in ["large-1", "large-2"] {
        let data = json!({ "text": "x".repeat(600_000) });
        let large = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name }, "data": data });
        kubectl.feed(&["create", "-n", "shop", "-f", "-"], &large.to_string())?;
    }
    disk.cox(&["down"])?;
    let mut files = std::fs::read_dir(disk.path().join("data/store/snapshots")).context("list the store's files")?;
    ensure!(files.next().is_some(), "the store wrote no snapshot file");
    disk.cox(&[role, "--detach"])?;
    apply("second.yaml")?;
    kubectl.kubectl(&["delete", "configmap", "-n", "shop", "deleted"])?;
    disk.cox(&["token", "create", "--ttl-hours", "0"])?;
    let objects = list(&kubectl)?;
    std::fs::write(disk.path().join(OBJECTS), objects.to_string()).context("write the list of objects")?;
    disk.save_snapshot()?;
    disk.cut_power()?;

    disk.pack(archive, &["data", OBJECTS, SNAPSHOT])
}

/// Every stored object except those that expire, with the list of resource types that was read.
fn list(kubectl: &Kubectl) -> Result<Value> {
    let names = kubectl.kubectl(&["api-resources", "--verbs=list,watch", "-o", "name"])?;
    let expires = |name: &&str| name.starts_with("events") || name.starts_with("leases.");
    let types = names.lines().filter(|name| !expires(name)).collect::<Vec<_>>().join(",");
    let listed = kubectl.get(&[&types, "--all-namespaces", "--show-managed-fields"])?;
    Ok(json!({ "types": types, "items": listed["items"] }))
}
