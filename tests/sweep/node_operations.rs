//! The operations of one node: a restart, clean-up, a deleted claim, static Pods and add-ons.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use testkit::databases::IMAGE;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Image, wait_for};

use crate::node::{ADD_ON, Node, pod};
use crate::sweep::{Faults, Operation, sample, whole, without_descriptors};

const SPACING: Duration = Duration::from_millis(150);
/// Time for the work that follows a start or a change in the background.
const SETTLING: Duration = Duration::from_millis(700);

const RESTART: Operation<Node> = Operation { calls: &["server *"], per_round: 24, spacing: SPACING, run: restart };
/// Each failure doubles the back-off of a Pod's start, so a round has few.
const CLEAN_UP: Operation<Node> =
    Operation { calls: &["* runtime/*", "* *kubelet/*", "* *logs*"], per_round: 5, spacing: SPACING, run: clean_up };
const UNDO: Operation<Node> =
    Operation { calls: &["* storage*"], per_round: 12, spacing: SPACING, run: delete_and_undo };
const FOLDERS: Operation<Node> = Operation {
    calls: &["* *manifests*", "* images*", "* *addon*"],
    per_round: 8,
    spacing: SPACING,
    run: change_folders,
};

fn restart(node: &mut Node, faults: &Faults<'_>) -> Result<()> {
    node.site.stop_cox(1)?;
    faults.repeat(&mut node.site.command("server --detach")?)?;
    faults.during(|| {
        std::thread::sleep(SETTLING);
        Ok(())
    })
}

/// Loads an image, runs it and the built one, and removes all that this leaves.
fn clean_up(node: &mut Node, faults: &Faults<'_>) -> Result<()> {
    let name = format!("spare:{}", node.serial);
    let spare = Image::named(&format!("docker.io/library/{name}")).busybox()?.file("/spare", name.as_bytes(), 0o644);
    faults.repeat(&mut node.site.command(&format!("image load {}", node.archive(&spare)?))?)?;
    faults.outlast(|| node.run_once(pod("spare", &name, "test -e /spare")))?;
    faults.outlast(|| node.run_built())?;
    let is_listed = || anyhow::Ok(node.site.cox("image list")?.contains("spare"));
    wait_for("the Pod's container to be removed", TIMEOUT, || {
        Ok((!node.site.shell(1, "cat runtime/containers/*/state.json")?.contains(&name)).then_some(()))
    })?;
    let mut remove = node.site.command(&format!("image remove {name}"))?;
    if !faults.attempt(&mut remove)? && is_listed()? {
        run(&mut remove)?;
    }
    ensure!(!is_listed()?, "the removed image is still listed");
    faults.repeat(&mut node.site.command("image prune")?)
}

fn delete_and_undo(node: &mut Node, faults: &Faults<'_>) -> Result<()> {
    // The two kinds of volume make different calls.
    for class in ["local-path", "limited"] {
        let name = format!("{class}-{}", node.serial);
        node.fill_claim(&name, class)?;
        faults.during(|| node.site.cox(&format!("delete pvc {name}")).and_then(|_| node.wait_volume_gone(&name)))?;
        let mut undo = node.site.command(&format!("undo pvc/{name}"))?;
        let is_bound = || node.site.kubectl.get(&["pvc", &name]).is_ok_and(|it| it["status"]["phase"] == "Bound");
        if !faults.attempt(&mut undo)? && !is_bound() {
            run(&mut undo)?;
        }
        faults.during(|| node.in_claim(&name, &format!("grep -x {name} /v/kept && rm /v/kept || exit 1")))?;
        node.site.cox(&format!("delete pvc {name}"))?;
        node.wait_volume_gone(&name)?;
        faults.attempt(&mut node.site.command(&format!("volume erase {name}"))?)?;
    }
    Ok(())
}

/// Adds a static Pod and an add-on's object beside those that must stay, and removes them.
fn change_folders(node: &mut Node, faults: &Faults<'_>) -> Result<()> {
    let (name, kubectl) = (format!("more-{}", node.serial), &node.site.kubectl);
    let put = |path: &str, content: &str| {
        fs::write(node.path("draft"), content)?;
        fs::rename(node.path("draft"), node.path(path))
    };
    let wait = |kind: &str, is_present: bool| {
        let holds = |list: &Value| list["items"].to_string().contains(&name) == is_present;
        faults.outlast(|| kubectl.wait(&[kind], "the change of the folder", holds)).map(drop)
    };
    let more = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    let both = format!(r#"{{"apiVersion": "v1", "kind": "List", "items": [{ADD_ON}, {more}]}}"#);
    faults.during(|| {
        put("kubelet/manifests/more.json", &pod(&name, IMAGE, "exec sleep 1000").to_string())?;
        put("manifests/add-on.json", &both)?;
        wait("pods", true).and_then(|()| wait("configmaps", true))
    })?;
    faults.during(|| {
        fs::remove_file(node.path("kubelet/manifests/more.json"))?;
        put("manifests/add-on.json", ADD_ON)?;
        wait("pods", false).and_then(|()| wait("configmaps", false))
    })
}

/// The node has no file descriptors for some seconds, and later cannot read a manifest until it is repaired.
fn outlast_longer_faults(node: &mut Node) -> Result<()> {
    node.site.shell(1, &without_descriptors("$(cat cox.pid)", "sleep 4"))?;
    let to_loop = "cp static.json .kept; ln -s .loop .loop; ln -s .loop .link; mv -T .link static.json";
    node.site.shell(1, &format!("cd kubelet/manifests; {to_loop}"))?;
    wait_for("the real error in `cox status`", TIMEOUT, || {
        let status = node.site.cox("status")?;
        ensure!(status.contains("static.json") && status.contains("Too many levels of symbolic links"), "{status}");
        Ok(Some(()))
    })?;
    node.site.shell(1, "cd kubelet/manifests; mv -T .kept static.json; rm .loop").map(drop)
}

#[test]
#[ignore = "needs root, 1 node, e2fsprogs, registry, skopeo"]
fn a_node_survives_a_sample_of_failed_calls() -> Result<()> {
    let at_restart = [
        "* opendir runtime/containers",
        "* opendir runtime/sandboxes",
        "* open runtime/*/state.json",
        "* open docker/enabled.json",
        "* stat kubelet/manifests",
        "* stat history/changes/*.seg",
        "server open /proc/self/mountinfo",
        "server realpath kubelet",
        "server opendir log/containers",
        "server stat pki",
    ];
    let operations: [(_, &[&str]); 5] = [
        (&RESTART, &at_restart),
        (&UNDO, &["* stat storage/*"]),
        (&FOLDERS, &["* opendir *manifests"]),
        (&crate::backups::SAVE, &["* stat storage/*"]),
        (&CLEAN_UP, &["server open runtime/local-tags/*"]),
    ];
    sample(&operations, outlast_longer_faults)
}

#[test]
#[ignore = "long; needs root, 1 node, e2fsprogs, registry, skopeo"]
fn each_call_of_a_restart_may_fail() -> Result<()> {
    whole(&RESTART)
}

#[test]
#[ignore = "long; needs root, 1 node, e2fsprogs, registry, skopeo"]
fn each_call_of_a_clean_up_may_fail() -> Result<()> {
    whole(&CLEAN_UP)
}

#[test]
#[ignore = "long; needs root, 1 node, e2fsprogs, registry, skopeo"]
fn each_call_of_a_deletion_and_its_undo_may_fail() -> Result<()> {
    whole(&UNDO)
}

#[test]
#[ignore = "long; needs root, 1 node, e2fsprogs, registry, skopeo"]
fn each_call_for_static_pods_and_add_ons_may_fail() -> Result<()> {
    whole(&FOLDERS)
}
