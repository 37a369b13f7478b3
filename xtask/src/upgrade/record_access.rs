//! Records the archive that `tests/upgrade/access.rs` opens: revocations, CA rotations, a Compose App and a lab, as an
//! earlier `cox` stored them.

use std::path::Path;

use anyhow::{Context as _, Result};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::stored::{COMPOSE_OBJECTS, Disk, LAB, PROGRAMS};

use super::record_apps::{deploy_twice, load_image};

/// `user FILE NAME` writes a kubeconfig whose certificate lasts as long as its CA, which is ten years.
const USER: &str = r#"user() { cox kubeconfig create --user "$2" --ttl 3650d --output "users/$1"; }"#;

/// The revocations follow the rotation, so that their certificates are refused for no other reason.
const ROTATE_AND_REVOKE: &str = "
    mkdir users
    user first-ca early
    cox certificates rotate-ca --yes
    user valid jane
    user revoked-certificate jane
    cox access revoke certificate users/revoked-certificate
    user revoked-user joe
    cox access revoke user joe
    user reissued joe
    cox down
";

/// Without `--yes`, the command stops before the last phase, and both CAs stay valid.
const BEGIN_ROTATION: &str = "
    cox server --detach
    cox certificates rotate-ca >rotation.log 2>&1 || true
    grep 'stopped before the last phase' rotation.log || { cat rotation.log; exit 1; }
    user third-ca late
    cox down
";

/// Writes `COMMIT-access.tar.gz` into `folder`, using the program `cox`. The archive has:
///
/// - `data`: a server after a finished CA rotation, and a stopped lab.
/// - `rotating`: the same server, before the last phase of a second rotation.
/// - `users`, `lab.kubeconfig`: the kubeconfigs of the server's users, and of the lab.
/// - `objects`, `first-commit`: the output of [`COMPOSE_OBJECTS`], and the revision of the App's first release.
pub fn run(cox: &Path, commit: &str, folder: &Path) -> Result<()> {
    let mut disk = Disk::new(cox)?;
    disk.sh("cox server --detach")?;
    deploy_compose_app(&disk, folder, "").context("deploy the Compose App")?;
    disk.sh(&format!("{USER}{ROTATE_AND_REVOKE}"))?;
    // The containers' mounts are gone after a power cut, so they are not copied.
    disk.cut_power()?;
    disk.sh("cp -a data finished")?;
    disk.sh(&format!("{USER}{BEGIN_ROTATION}"))?;
    disk.cut_power()?;
    disk.sh("mv data rotating; mv finished data")?;
    create_lab(&disk).context("create the lab")?;
    disk.cut_power()?;
    disk.sh("rm -rf rotating/log/* data/labs/*/*/data/log/*")?;

    let archive = folder.join(format!("{commit}-access.tar.gz"));
    disk.pack(&archive, &["data", "rotating", "users", "lab.kubeconfig", "objects", "first-commit"])?;
    println!("wrote {}", archive.display());
    Ok(())
}

/// Deploys `compose.yaml` twice with these `flags`, and writes the files `objects` and `first-commit`.
pub(super) fn deploy_compose_app(disk: &Disk, folder: &Path, flags: &str) -> Result<()> {
    load_image(disk, "docker.io/library/notes:v1")?;
    disk.provide_busybox()?;
    let common = "storageClassName: programs, accessModes: [ReadOnlyMany]";
    let programs = format!(
        "---\n{{apiVersion: v1, kind: PersistentVolume, metadata: {{name: programs}}, \
         spec: {{{common}, capacity: {{storage: 1Mi}}, hostPath: {{path: {PROGRAMS}}}}}}}\n\
         ---\n{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: programs}}, \
         spec: {{{common}, resources: {{requests: {{storage: 1Mi}}}}, volumeName: programs}}}}\n"
    );
    disk.kubectl()?.feed(&["create", "-f", "-"], &programs)?;

    let project = std::fs::read_to_string(folder.join("compose.yaml")).context("read compose.yaml")?;
    let first = deploy_twice(disk, "notes", &format!("--settle 0s {flags}"), |repository, release| {
        repository.push(release, &[("compose.yaml", &project), (".env", &format!("RELEASE={release}\n"))])
    })?;
    disk.sh("cox exec deploy/web -- /programs/busybox sh -c 'echo from the volume >/data/note'")?;
    disk.sh(&format!("{COMPOSE_OBJECTS} >objects; echo {first} >first-commit")).map(drop)
}

fn create_lab(disk: &Disk) -> Result<()> {
    // Under sudo, the lab would record the ID of a user whom other machines do not have.
    let script = format!(
        "unset SUDO_UID; export COX_READY_TIMEOUT={}s
        cox lab up --name {LAB} --agents 1 --kubeconfig lab.kubeconfig
        cd /
        cox lab shell --name {LAB} -- cox create configmap note --from-literal=text=from-the-lab
        cox lab stop --name {LAB}",
        TIMEOUT.as_secs()
    );
    disk.sh(&script).map(drop)
}
