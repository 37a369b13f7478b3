//! A Pod with a replicated CSI volume leaves a node that has lost power, by the steps that Longhorn takes with its
//! setting `nodeDownPodDeletionPolicy`. The test plays its Pod controller and the attacher.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use csi_driver::{Call, Driver};
use serde_json::{Value, json};
use testkit::databases::{App, Engine};
use testkit::net::run;
use testkit::standby::{Site, Size, node};

use crate::COX;

const DRIVER: &str = "driver.longhorn.io";
const DB: App = App { class: "replicated", ..App::new("db", Engine::Sqlite) };

/// Both nodes mount the same directory, which stands for the replicas.
fn start_driver(site: &Site, number: usize, store: &Path) -> Result<Driver> {
    let entry = site.machines.kubectl_on(number)?.entry;
    let pid = entry.into_iter().skip_while(|word| word != "--target").nth(1).context("find the machine's process")?;
    let (kubelet_dir, store) =
        (PathBuf::from(format!("/proc/{pid}/root/var/lib/kubelet")), store.display().to_string());
    let backend = move |Call { method, path, staging_path, .. }: &Call| {
        let script = match *method {
            "Stage" => format!("mountpoint -q {path} || mount --bind {store} {path}"),
            "Publish" => format!("mkdir -p {path}; mountpoint -q {path} || mount --bind {staging_path} {path}"),
            _ => format!("! mountpoint -q {path} || umount {path}"),
        };
        let mounted = run(Command::new("nsenter").args(["--mount", "--target", &pid, "sh", "-ec", &script]));
        mounted.map(drop).map_err(|error| format!("{error:#}"))
    };
    Ok(Driver::start(DRIVER, &kubelet_dir, Arc::new(backend))?)
}

fn create_app(site: &Site) -> Result<()> {
    let mut objects = DB.objects("", &site.machines.home().join("commits"));
    objects["items"][0]["metadata"]["annotations"] = Value::Null;
    let pod = &mut objects["items"][1]["spec"]["template"]["spec"];
    pod["terminationGracePeriodSeconds"] = 1.into();
    pod["tolerations"] = json!([{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1}]);
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": DB.name},
        "spec": {"capacity": {"storage": DB.request}, "accessModes": ["ReadWriteOnce"], "storageClassName": DB.class,
            "csi": {"driver": DRIVER, "volumeHandle": DB.name}}});
    [volume, objects].iter().try_for_each(|it| site.kubectl.apply(&it.to_string()).map(drop))
}

fn patch(site: &Site, attachment: &str, subresource: &str, patch: &Value) -> Result<()> {
    let subresource = format!("--subresource={subresource}");
    site.kubectl.kubectl(&["patch", attachment, &subresource, "--type=merge", "-p", &patch.to_string()]).map(drop)
}

/// Waits until the only VolumeAttachment is on this node, completes it, and returns it as an argument for kubectl.
fn attach(site: &Site, number: usize) -> Result<String> {
    let is_there = |list: &Value| list["items"][0]["spec"]["nodeName"] == node(number) && list["items"][1].is_null();
    let list = site.kubectl.wait(&["volumeattachments"], &node(number), is_there)?;
    let name = format!("volumeattachment/{}", list["items"][0]["metadata"]["name"].as_str().context("no name")?);
    patch(site, &name, "", &json!({"metadata": {"finalizers": ["external-attacher/driver-longhorn-io"]}}))?;
    patch(site, &name, "status", &json!({"status": {"attached": true}}))?;
    Ok(name)
}

#[test]
#[ignore = "long; needs root, 3 nodes, sqlite"]
fn a_pod_fails_over_when_its_attachment_is_deleted_before_it() -> Result<()> {
    let mut site = Site::start(COX, Size { servers: 1, agents: 2 }, &[DB.engine])?;
    let store = site.machines.home().join("replicas");
    fs::create_dir(&store)?;
    fs::set_permissions(&store, fs::Permissions::from_mode(0o777))?;
    let _drivers = [start_driver(&site, 2, &store)?, start_driver(&site, 3, &store)?];
    site.cox("cordon m3")?;
    create_app(&site)?;
    let attachment = attach(&site, 2)?;
    site.wait_writing(&DB, 2)?;
    site.cox("uncordon m3")?;

    site.cut_power(2)?;
    let is_deleted = |object: &Value| object["metadata"]["deletionTimestamp"].is_string();
    site.kubectl.wait(&["pod", &DB.pod()], "its eviction", is_deleted)?;
    site.kubectl.kubectl(&["delete", &attachment, "--wait=false"])?;
    site.kubectl.wait(&[&attachment], "its deletion", is_deleted)?;
    patch(&site, &attachment, "", &json!({"metadata": {"finalizers": null}}))?;
    // Longhorn waits for this, and would delete a new attachment instead of the Pod.
    site.kubectl.wait(&["node/m2"], "no volume", |node| node["status"]["volumesAttached"].is_null())?;
    assert_eq!(site.kubectl.get(&["volumeattachments"])?["items"], json!([]));
    site.kubectl.kubectl(&["delete", "pod", &DB.pod(), "--force", "--grace-period=0"])?;

    attach(&site, 3)?;
    site.wait_writing(&DB, 3)?;
    let history = site.log(&DB).history()?;
    let (old, new) = history.last_change()?;
    assert!(old.lost_in(new).is_empty(), "commits were lost");
    Ok(())
}
