//! Objects that a Compose project and an App without manifests have in common.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::names::label;

/// An old Pod goes on serving for this long, until every node and the Ingress have stopped sending it requests.
pub const DRAIN_SECONDS: u64 = 5;
/// The default StorageClass does not enforce it.
const CLAIM_SIZE: &str = "10Gi";
/// Takes pairs of a directory of the image and a volume.
const COPY_SCRIPT: &str = r#"while [ $# -gt 0 ]; do
  case "$(ls -A "$2")" in "" | lost+found) [ ! -d "$1" ] || cp -a "$1/." "$2/" || exit 1 ;; esac
  shift 2
done"#;

pub(crate) fn object(version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// The name of the claim for a volume or a path of `owner`.
pub fn claim_name(owner: &str, volume: &str) -> String {
    format!("{owner}-{}", label(volume))
}

/// Whether a `VOLUME` is for temporary files. A claim would keep them, and rule out rolling updates.
pub fn is_temporary(path: &str) -> bool {
    ["/run", "/tmp", "/var/run", "/var/tmp"].contains(&path)
}

/// A claim of the default StorageClass.
pub fn claim(name: &str) -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": CLAIM_SIZE}}});
    object("v1", "PersistentVolumeClaim", name, spec)
}

/// It has `data`, because server-side apply does not remove an entry that has left `stringData`.
pub fn secret(name: &str, entries: &BTreeMap<String, Vec<u8>>) -> Value {
    let data: BTreeMap<&String, String> = entries.iter().map(|(key, value)| (key, STANDARD.encode(value))).collect();
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data})
}

/// Keeps the kubelet from expanding `$(NAME)` and `$$` in an argument.
pub(crate) fn literal(text: &str) -> String {
    let (mut escaped, mut characters) = (String::new(), text.chars().peekable());
    while let Some(character) = characters.next() {
        escaped.push(character);
        if character == '$' && matches!(characters.peek(), Some('$' | '(')) {
            escaped.push('$');
        }
    }
    escaped
}

/// An init container that fills empty volumes with the image's files, as Docker does. `mounts` are the container's.
pub fn copy_container(image: &str, mounts: &[Value]) -> Value {
    let mut command = ["sh", "-c", COPY_SCRIPT, "sh"].map(literal).to_vec();
    let mut own_mounts = Vec::new();
    for (index, mount) in mounts.iter().enumerate() {
        let path = format!("/.volumes/{index}");
        command.extend([literal(mount["mountPath"].as_str().unwrap_or_default()), path.clone()]);
        own_mounts.push(json!({"name": mount["name"], "mountPath": path}));
    }
    json!({
        "name": "fill-volumes",
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "command": command,
        "volumeMounts": own_mounts,
        // Only root can keep the files' owners.
        "securityContext": {"runAsUser": 0},
    })
}

/// A host, and the port of the Service that it leads to.
pub struct Route {
    pub host: String,
    pub service: String,
    pub port: u16,
}

/// An Ingress for the routes. With `certificates`, each host but a wildcard asks for its own by ACME.
pub fn ingress(name: &str, routes: &[Route], certificates: bool) -> Value {
    let rule = |route: &Route| {
        let backend = json!({"service": {"name": route.service, "port": {"number": route.port}}});
        json!({"host": route.host, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}})
    };
    let rules: Vec<Value> = routes.iter().map(rule).collect();
    let mut ingress = object("networking.k8s.io/v1", "Ingress", name, json!({"rules": rules}));
    let certified = routes.iter().map(|route| &route.host).filter(|host| certificates && !host.starts_with('*'));
    let entry = |host: &String| json!({"hosts": [host], "secretName": format!("{name}-tls-{}", label(host))});
    let tls: Vec<Value> = certified.map(entry).collect();
    if !tls.is_empty() {
        ingress["metadata"]["annotations"] = json!({"kubernetes.io/tls-acme": "true"});
        ingress["spec"]["tls"] = tls.into();
    }
    ingress
}

/// `spec.host` and `spec.hosts` as one list, in which a later entry replaces an earlier one of the same name.
pub fn hosts(spec: &app::Spec) -> Vec<app::spec::Host> {
    let first = spec.host.iter().map(|name| app::spec::Host { name: name.clone(), service: None, port: None });
    let mut all: Vec<app::spec::Host> = Vec::new();
    for host in first.chain(spec.hosts.iter().cloned()) {
        all.retain(|other| other.name != host.name);
        all.push(host);
    }
    all
}

/// Sets a field, unless the value is null, false or empty.
pub(crate) fn set(object: &mut Value, field: &str, value: impl Into<Value>) {
    let value = value.into();
    if !is_unset(&value) {
        object[field] = value;
    }
}

pub(crate) fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(entries) => entries.is_empty(),
        _ => false,
    }
}
