//! A web app that exits at once on SIGTERM: its image and its objects.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use serde_json::{Value, json};

use crate::Image;

/// The name by which Pods refer to the [`image`].
pub const IMAGE: &str = "scaling:dev";

/// `$0` is the number of seconds before it listens. The shell's exit kills the requests in progress.
const SERVER: &str = "trap 'exit 0' TERM; hostname >/www/index.html; (sleep $0; exec httpd -f -p 8080 -h /www) & wait";
/// As [`SERVER`], but it writes to /data until 4 s after SIGTERM. A second writer leaves a file there.
const WRITER: &str = "trap 'sleep 4; exit 0' TERM; exec 9>/data/lock; flock -n 9 || hostname >/data/second-writer; \
    hostname >/www/index.html; httpd -f -p 8080 -h /www & wait";
/// httpd closes each connection, but does not announce that for a script.
const PRINT_HEAD: &str = r"printf 'Connection: close\r\nContent-Type: text/plain\r\n\r\n'";

/// busybox's httpd, with the pages that [`super::Request`] describes.
pub fn image() -> Result<Image> {
    let mut image = Image::named(&format!("docker.io/library/{IMAGE}")).busybox()?.resolver()?;
    image = image.program("/bin/flock", Path::new("/usr/bin/flock"))?;
    for (name, script) in [
        ("slow", format!("sleep \"$QUERY_STRING\"; {PRINT_HEAD}; hostname")),
        ("serial", format!("flock /www/index.html sleep \"$QUERY_STRING\"; {PRINT_HEAD}; hostname")),
        ("writers", format!("{PRINT_HEAD}; cat /data/second-writer 2>/dev/null || echo one")),
        ("stream", format!("{PRINT_HEAD}; hostname; while echo tick; do sleep 1; done")),
        ("spin", format!("{PRINT_HEAD}; echo tick; while :; do :; done")),
    ] {
        image = image.file(&format!("/www/cgi-bin/{name}"), format!("#!/bin/sh\n{script}\n").as_bytes(), 0o755);
    }
    Ok(image.entrypoint(&["/bin/sh", "-c", SERVER]))
}

/// The host of an app's Ingress.
pub(super) fn host(app: &str) -> String {
    format!("{app}.test")
}

/// A Deployment, a Service and an Ingress with one name.
#[derive(Clone)]
pub struct App {
    pub name: String,
    deployment: Value,
    service_type: &'static str,
}

impl App {
    /// One replica with a readiness probe, which listens at once.
    pub fn new(name: &str) -> Self {
        let labels = json!({"app": name});
        let probe = json!({"httpGet": {"port": 8080}, "periodSeconds": 5, "timeoutSeconds": 30});
        let container = json!({"name": "main", "image": IMAGE, "args": ["0"], "readinessProbe": probe});
        let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}});
        let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
            "spec": {"selector": {"matchLabels": labels}, "template": template}});
        Self { name: name.to_owned(), deployment, service_type: "ClusterIP" }
    }

    /// Sets `spec.replicas`.
    pub fn replicas(mut self, count: u32) -> Self {
        self.deployment["spec"]["replicas"] = json!(count);
        self
    }

    /// Sets a field of the workload's spec.
    pub fn spec(mut self, field: &str, value: Value) -> Self {
        self.deployment["spec"][field] = value;
        self
    }

    /// Makes the workload a StatefulSet.
    pub fn stateful(mut self) -> Self {
        self.deployment["kind"] = json!("StatefulSet");
        let name = json!(self.name);
        self.spec("serviceName", name)
    }

    /// Makes the workload one of several behind the Service `app`.
    pub fn part_of(mut self, app: &str) -> Self {
        let labels = json!({"app": app, "part": self.name});
        self.deployment["spec"]["template"]["metadata"]["labels"] = labels.clone();
        self.spec("selector", json!({"matchLabels": labels}))
    }

    /// Gives the Service a node port.
    pub fn with_node_port(mut self) -> Self {
        self.service_type = "NodePort";
        self
    }

    /// Makes it write to a claim, and take some time to stop. See [`super::Request::writers`].
    pub fn writing_to(self, claim: &str) -> Self {
        self.volume("persistentVolumeClaim", json!({"claimName": claim}))
            .container("command", json!(["/bin/sh", "-c", WRITER]))
    }

    /// The workload alone.
    pub fn workload(&self) -> &Value {
        &self.deployment
    }

    /// Turns off the automatic moves of its Pods.
    pub fn opt_out_of_moves(mut self) -> Self {
        self.deployment["metadata"]["annotations"] = json!({"coxswain/move-pods": "false"});
        self
    }

    /// Sets a field of the Pods' spec.
    pub fn pod(mut self, field: &str, value: Value) -> Self {
        self.deployment["spec"]["template"]["spec"][field] = value;
        self
    }

    /// Sets a field of the container, or removes it if the value is null.
    pub fn container(mut self, field: &str, value: Value) -> Self {
        let container = &mut self.deployment["spec"]["template"]["spec"]["containers"][0];
        container[field] = value;
        if let Some(fields) = container.as_object_mut() {
            fields.retain(|_, value| !value.is_null());
        }
        self
    }

    /// Makes it listen this long after its container has started.
    pub fn start_time(self, time: Duration) -> Self {
        self.container("args", json!([time.as_secs_f64().to_string()]))
    }

    /// Mounts one volume. `kind` is the field of its source, such as `emptyDir`.
    pub fn volume(self, kind: &str, source: Value) -> Self {
        let mut volume = json!({"name": "data"});
        volume[kind] = source;
        self.pod("volumes", json!([volume])).container("volumeMounts", json!([{"name": "data", "mountPath": "/data"}]))
    }

    /// All three objects.
    pub fn manifest(&self) -> String {
        let metadata = json!({"name": self.name});
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata,
            "spec": {"type": self.service_type, "selector": {"app": self.name},
                "ports": [{"port": 80, "targetPort": 8080}]}});
        let backend = json!({"service": {"name": self.name, "port": {"number": 80}}});
        let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
        let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata,
            "spec": {"rules": [{"host": host(&self.name), "http": {"paths": paths}}]}});
        format!("{service}\n---\n{}\n---\n{ingress}", self.deployment)
    }

    /// An autoscaler for two requests in flight per replica, which scales to 0 as soon as there is no traffic.
    pub fn autoscaler(&self, max_replicas: u32) -> String {
        let object = json!({"describedObject": {"apiVersion": "v1", "kind": "Service", "name": self.name},
            "metric": {"name": "cox_requests_in_flight"}, "target": {"type": "AverageValue", "averageValue": "2"}});
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": self.name});
        let spec = json!({"scaleTargetRef": target, "minReplicas": 0, "maxReplicas": max_replicas,
            "metrics": [{"type": "Object", "object": object}],
            "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}}});
        json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": self.name},
            "spec": spec})
        .to_string()
    }
}
