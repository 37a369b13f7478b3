//! One server with some of everything that a node keeps, and the check that all of it is still there.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use testkit::databases::{App, Engine, IMAGE};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::registry::{ADDRESS, Registry};
use testkit::standby::{Site, Size};
use testkit::{Image, images, wait_for};

use crate::sweep::World;

pub const APP: App = App::new("app", Engine::Counter);
/// The registry has another image of this name.
const BUILT: &str = "127.0.0.1:5000/built:dev";
pub const ADD_ON: &str = r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "add-on"}}"#;
/// What must not change: keys, settings, the Pods' files and processes, and the files of a deleted volume.
const FILES: &str = "md5sum pki/* identity.json network.json; grep -o 'eviction-hard.*%' settings.json; \
    cat ../../runs kubelet/pods/*/volumes/*empty-dir/scratch/file; cat $(find storage -name kept | sort) </dev/null; \
    pgrep -afx 'sleep 43200[0-9]'";

pub struct Node {
    _registry: Registry,
    pub site: Site,
    /// Counts what operations create, for names that do not repeat.
    pub serial: usize,
    expected: String,
}

/// A Pod that runs a script.
pub fn pod(name: &str, image: &str, script: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"terminationGracePeriodSeconds": 0,
        "containers": [{"name": "main", "image": image, "command": ["sh", "-c", script]}]}})
}

/// The same with a volume at `/v`.
pub fn pod_with(name: &str, script: &str, volume: &Value) -> Value {
    let mut pod = pod(name, IMAGE, script);
    pod["spec"]["volumes"] = json!([volume]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": volume["name"], "mountPath": "/v"}]);
    pod
}

impl Node {
    /// A path in the data directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.site.machines.machine(1).data().join(name)
    }

    /// A path beside the machine's directory.
    pub fn outside(&self, name: &str) -> String {
        self.site.machines.home().join(name).display().to_string()
    }

    /// Writes an image to an archive, and returns its path.
    pub fn archive(&self, image: &Image) -> Result<String> {
        let path = self.outside("archive.tar");
        image.write(path.as_ref())?;
        Ok(path)
    }

    /// Runs a Pod once, and deletes it. Fails unless it succeeds.
    pub fn run_once(&self, mut pod: Value) -> Result<()> {
        pod["spec"]["restartPolicy"] = json!("OnFailure");
        self.site.kubectl.apply(&pod.to_string())?;
        let name = pod["metadata"]["name"].as_str().context("the Pod has no name")?;
        let status = |pod: &Value| pod["status"]["containerStatuses"][0].clone();
        let has_failed = |pod: &Value| status(pod)["lastState"]["terminated"]["exitCode"] == 1;
        let has_ended = |pod: &Value| pod["status"]["phase"] == "Succeeded" || has_failed(pod);
        let ended = self.site.kubectl.wait(&["pod", name], "its end", has_ended)?;
        ensure!(!has_failed(&ended), "the Pod {name} has failed: {}", status(&ended));
        self.site.cox(&format!("delete pod {name}")).map(drop)
    }

    /// Fails if a Pod gets the registry's image in the place of the built one.
    pub fn run_built(&self) -> Result<()> {
        let mut pod = pod("built", BUILT, "test -e /built");
        pod["spec"]["containers"][0]["imagePullPolicy"] = json!("Always");
        self.run_once(pod)
    }

    /// Creates a claim whose file `kept` has its name.
    pub fn fill_claim(&self, name: &str, class: &str) -> Result<()> {
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
            "spec": {"storageClassName": class, "accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": "32Mi"}}}});
        self.site.kubectl.apply(&claim.to_string())?;
        self.in_claim(name, &format!("echo {name} >/v/kept"))
    }

    /// Runs a script in a Pod that has a claim at `/v`.
    pub fn in_claim(&self, name: &str, script: &str) -> Result<()> {
        self.run_once(pod_with(name, script, &json!({"name": "v", "persistentVolumeClaim": {"claimName": name}})))
    }

    /// Waits until no PersistentVolume belongs to this claim.
    pub fn wait_volume_gone(&self, claim: &str) -> Result<()> {
        let is_gone = |list: &Value| items(list).all(|volume| volume["spec"]["claimRef"]["name"] != claim);
        self.site.kubectl.wait(&["pv"], "the volume to go", is_gone).map(drop)
    }

    fn populate(&self) -> Result<()> {
        let (site, kubectl) = (&self.site, &self.site.kubectl);
        site.cox("uncordon m1")?;
        site.create(&[APP], 1)?;
        site.cox("create secret generic password --from-literal=password=hunter2")?;
        fs::create_dir(self.outside("context"))?;
        fs::write(self.outside("context/Dockerfile"), format!("FROM {IMAGE}\nCOPY Dockerfile /built\n"))?;
        site.cox(&format!("build -t {BUILT} {}", self.outside("context")))?;
        fs::create_dir_all(self.path("manifests"))?;
        fs::write(self.path("manifests/add-on.json"), ADD_ON)?;
        fs::create_dir_all(self.path("kubelet/manifests"))?;
        fs::write(self.path("kubelet/manifests/static.json"), pod("static", IMAGE, "exec sleep 432001").to_string())?;
        let scratch = json!({"name": "scratch", "emptyDir": {}});
        kubectl.apply(&pod_with("scratch", "echo $$ >>/v/file; exec sleep 432002", &scratch).to_string())?;
        let mut once =
            pod_with("once", "echo ran >>/v/runs", &json!({"name": "v", "hostPath": {"path": self.outside("")}}));
        once["spec"]["restartPolicy"] = json!("Never");
        kubectl.apply(&once.to_string())?;
        let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "limited"},
            "provisioner": "coxswain/local-path", "volumeBindingMode": "WaitForFirstConsumer",
            "parameters": {"enforceSize": "true"}});
        kubectl.apply(&class.to_string())?;
        self.fill_claim("limited", "limited")?;
        let limited = json!({"name": "v", "persistentVolumeClaim": {"claimName": "limited"}});
        kubectl.apply(&pod_with("holder", "exec sleep 432003", &limited).to_string())?;
        self.fill_claim("deleted", "local-path")?;
        site.cox("delete pvc deleted")?;
        self.wait_volume_gone("deleted")?;
        kubectl.wait(&["pod", "once"], "its end", |pod| pod["status"]["phase"] == "Succeeded")?;
        kubectl.wait(&["configmap", "add-on"], "the add-on", |_| true)?;
        ["static-m1", "scratch", "holder"].iter().try_for_each(|name| kubectl.wait_ready(name).map(drop))
    }

    fn observe(&self) -> Result<String> {
        let kubectl = &self.site.kubectl;
        let mut lines = vec![self.site.shell(1, FILES)?];
        for pod in items(&kubectl.get(&["pods"])?) {
            let (status, container) = (&pod["status"], &pod["status"]["containerStatuses"][0]);
            let facts = [&pod["metadata"]["name"], &pod["metadata"]["uid"], &status["phase"], &status["podIP"]];
            lines.push(json!([facts, container["containerID"], container["restartCount"]]).to_string());
        }
        lines.push(kubectl.get(&["configmap", "add-on"])?["metadata"]["uid"].to_string());
        lines.push(kubectl.get(&["secret", "password"])?["data"].to_string());
        let images = self.site.cox("image list")?;
        lines.extend(images.lines().map(|line| line.split_whitespace().take(3).collect::<Vec<_>>().join(" ")));
        Ok(lines.join("\n"))
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list["items"].as_array().into_iter().flatten()
}

impl World for Node {
    fn start(cox: &Path) -> Result<Self> {
        let site = Site::start(cox, Size { servers: 1, agents: 0 }, &[APP.engine])?;
        let registry = Registry::on(site.machines.machine(1), site.machines.home())?;
        let name = BUILT.strip_prefix(ADDRESS).context("the image is of another registry")?;
        registry.push_on(site.machines.machine(1), &images::shell()?, &name[1..])?;
        let mut node = Self { _registry: registry, site, serial: 0, expected: String::new() };
        node.populate()?;
        node.expected = node.observe()?;
        Ok(node)
    }

    fn check(&mut self) -> Result<()> {
        // When a new Pod has run, the kubelet has looked at the others too.
        self.serial += 1;
        self.run_built()?;
        self.site.wait_writing(&APP, 1)?;
        let history = self.site.log(&APP).history()?;
        ensure!(history.nodes() == ["m1"], "the app was started again");
        let observed = self.observe()?;
        let changed = |a: &str, b: &str| {
            a.lines().filter(|it| !b.lines().any(|other| other == *it)).collect::<Vec<_>>().join("\n")
        };
        let (lost, new) = (changed(&self.expected, &observed), changed(&observed, &self.expected));
        ensure!(observed == self.expected, "the node had:\n{lost}\nand now has:\n{new}");
        wait_for("the node to have no problem", TIMEOUT, || {
            let status = run(&mut self.site.command("status")?)?;
            let mut problems = status.lines().filter_map(|line| line.strip_prefix("problems: "));
            // The test's own claims have no schedule.
            ensure!(problems.all(|it| it == "none" || it.starts_with("no backup has a copy")), "{status}");
            Ok(Some(()))
        })
    }
}
