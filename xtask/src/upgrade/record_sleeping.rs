//! Records the archive that `tests/upgrade/sleeping.rs` opens: a sleeping app, the copy of another node's image, a
//! Compose App with the defaults `v0.4` and a backup of a volume in use, as an earlier `cox` stored them.

use std::path::Path;

use anyhow::{Context as _, Result};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run as output;
use testkit::stored::{BACKUP, Disk, SLEEP_STATE};
use testkit::{Image, wait_for};

use super::record_access::deploy_compose_app;

/// The file `table` is large enough to be written during its copy, and its zeros take no room in the backup.
const START_WRITER: &str = r"
    cox rollout status -n shop deployment/files --timeout=120s
    cox exec -n shop deployment/files -- /busybox sh -ec '
        echo in the backup | /busybox tee /busy/note /idle/note
        /busybox dd if=/dev/zero of=/busy/table bs=1M count=8
        while [ ! -e /stop ]; do echo row 1<>/busy/table; done >/dev/null 2>&1 &'
";

const STOP_WRITER_AND_AUTOSCALE: &str = r#"
    cox exec -n shop deployment/files -- /busybox sh -ec '
        : >/stop; : >/busy/table; echo after the backup | /busybox tee /busy/note /idle/note'
    cox autoscale -n shop deployment files --min 0 --max 1 --concurrency 10
    cox patch -n shop hpa files --type=merge -p '{"spec":{"behavior":{"scaleDown":{"stabilizationWindowSeconds":0}}}}'
    cox wait -n shop hpa/files --for=condition=ScaledToZero --timeout=120s
    cox wait -n shop pods --selector app=files --for=delete --timeout=120s
"#;

/// Writes `COMMIT-sleeping.tar.gz` into `folder`, using the program `cox`. The archive has:
///
/// - `data`: a server with the app of `sleeping.yaml`, the only copy of that app's image, and a Compose App.
/// - [`BACKUP`]: a backup during which a file of the claim `busy` changed, and none of the claim `idle`.
/// - `asleep`: the output of [`SLEEP_STATE`].
/// - `objects`, `first-commit`: as in the archive of `record_access`.
pub fn run(cox: &Path, commit: &str, folder: &Path) -> Result<()> {
    let mut disk = Disk::with_peer(cox)?;
    disk.sh("cox server --detach")?;
    copy_image(&disk).context("copy an agent's image")?;
    disk.kubectl()?.kubectl(&["apply", "-f", &folder.join("sleeping.yaml").to_string_lossy()])?;
    disk.sh(START_WRITER)?;
    let save = format!("cox backup save {BACKUP} --all-volumes 2>&1 | grep '1 file changed while being copied'");
    wait_for("a file to change during a backup", TIMEOUT, || disk.sh(&save).map(Some))?;
    disk.sh(STOP_WRITER_AND_AUTOSCALE)?;
    deploy_compose_app(&disk, folder, "--defaults v0.4").context("deploy the Compose App")?;
    disk.sh(&format!("{SLEEP_STATE} >asleep; cox down"))?;
    disk.cut_power()?;

    let archive = folder.join(format!("{commit}-sleeping.tar.gz"));
    disk.pack(&archive, &["data", BACKUP, "asleep", "objects", "first-commit"])?;
    println!("wrote {}", archive.display());
    Ok(())
}

/// Loads `copied:v1` on an agent, and deletes that node when the server has fetched its second copy.
fn copy_image(disk: &Disk) -> Result<()> {
    let machines = disk.machines();
    // An agent shares an image only with an administrator's kubeconfig.
    let kubeconfig = disk.kubectl()?.kubeconfig;
    let agent = |words: &[&str]| output(machines.cox(2, words)?.env("KUBECONFIG", &kubeconfig));
    let (server, token) = (format!("https://{}:6443", machines.machine(1).ip), disk.sh("cox token create")?);
    agent(&["agent", "--server", &server, "--token", token.trim(), "--detach"])?;
    let image = machines.home().join("copied.tar");
    Image::named("docker.io/library/copied:v1").file("/motd", b"from the copy\n", 0o644).write(&image)?;
    agent(&["image", "load", &image.to_string_lossy()])?;
    wait_for("the second copy", TIMEOUT, || disk.sh("cox image list | grep copied:v1").map(Some))?;
    agent(&["down"])?;
    disk.cox(&["delete", "node", &machines.machine(2).name]).map(drop)
}
