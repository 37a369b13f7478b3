//! What CDI devices change in a container: variables, device nodes, mounts, groups and hooks.

use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use serde::Deserialize;
use serde_json::{Value, json};

use super::hooks::{self, Hook};
use crate::cgroup::{self, ANY_ACCESS, DeviceKind, DeviceRule};
use crate::cri::ContainerConfig;
use crate::spec::entries::{self, Specification};

/// CDI's `containerEdits`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Edits {
    pub(super) env: Vec<String>,
    device_nodes: Vec<Node>,
    mounts: Vec<Mount>,
    hooks: Vec<Hook>,
    /// The specification's text has this spelling, and its library the other.
    #[serde(alias = "additionalGIDs")]
    additional_gids: Vec<u32>,
    intel_rdt: Value,
    net_devices: Vec<Value>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct Node {
    path: String,
    host_path: String,
    #[serde(rename = "type")]
    kind: String,
    major: u32,
    minor: u32,
    file_mode: Option<u32>,
    permissions: String,
    uid: Option<u32>,
    gid: Option<u32>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct Mount {
    host_path: String,
    container_path: String,
    options: Vec<String>,
    #[serde(rename = "type")]
    kind: String,
}

impl Edits {
    pub(super) fn append(&mut self, other: &Self) -> Result<(), String> {
        if !other.intel_rdt.is_null() || !other.net_devices.is_empty() {
            return Err("the edits intelRdt and netDevices are not supported".to_owned());
        }
        self.env.extend_from_slice(&other.env);
        self.device_nodes.extend_from_slice(&other.device_nodes);
        self.mounts.extend_from_slice(&other.mounts);
        self.hooks.extend_from_slice(&other.hooks);
        self.additional_gids.extend_from_slice(&other.additional_gids);
        Ok(())
    }

    /// Validates the edits, and adds those to `config` that it has fields for.
    pub(super) fn configure(&mut self, config: &mut ContainerConfig) -> Result<(), String> {
        for entry in &self.env {
            let variable = entry.split_once('=').filter(|(name, _)| !name.is_empty());
            let (name, value) = variable.ok_or_else(|| format!("invalid environment variable {entry:?}"))?;
            config.envs.push((name.to_owned(), value.to_owned()));
        }
        for node in &mut self.device_nodes {
            node.complete()?;
            config.extras.device_rules.extend(node.rule()?);
        }
        let is_incomplete = |mount: &&Mount| mount.host_path.is_empty() || !mount.container_path.starts_with('/');
        if let Some(mount) = self.mounts.iter().find(is_incomplete) {
            return Err(format!("mount {:?} needs a hostPath and an absolute containerPath", mount.container_path));
        }
        self.hooks.iter().try_for_each(Hook::check)?;
        config.extras.hooks.extend_from_slice(&self.hooks);
        config.extras.groups.extend(self.additional_gids.iter().filter(|gid| **gid != 0).map(u32::to_string));
        Ok(())
    }

    /// Adds device nodes, mounts and hooks to an OCI specification. They replace what it has at the same paths.
    pub(crate) fn apply(&self, specification: &mut Value) {
        let user = entries::read::<Specification<'_>>(specification).process.user;
        if let Some(devices) = specification["linux"]["devices"].as_array_mut() {
            for node in &self.device_nodes {
                devices.retain(|device| entries::read::<entries::Device<'_>>(device).path != node.path);
                devices.push(json!({
                    "path": node.path, "type": node.kind, "major": node.major, "minor": node.minor,
                    "fileMode": node.file_mode.unwrap_or(0o666) & 0o777,
                    "uid": node.uid.map_or_else(|| user.uid.into(), Value::from),
                    "gid": node.gid.map_or_else(|| user.gid.into(), Value::from),
                }));
            }
        }
        if let Some(mounts) = specification["mounts"].as_array_mut() {
            for mount in &self.mounts {
                let path = Path::new(&mount.container_path);
                let destination = |other: &Value| {
                    Path::new(entries::read::<entries::Mount<'_>>(other).destination.unwrap_or("/")).to_owned()
                };
                mounts.retain(|other| destination(other) != path);
                // Before the mounts inside it, which it would otherwise cover.
                let inner = mounts.iter().position(|other| destination(other).starts_with(path));
                mounts.insert(inner.unwrap_or(mounts.len()), mount.oci());
            }
        }
        if !self.hooks.is_empty() {
            specification["hooks"] = hooks::oci(&self.hooks);
        }
    }
}

impl Mount {
    fn oci(&self) -> Value {
        let has = |names: &[&str]| self.options.iter().any(|option| names.contains(&option.as_str()));
        let mut options = self.options.clone();
        let is_bind = has(&["bind", "rbind"]) || matches!(self.kind.as_str(), "" | "bind");
        if is_bind && !has(&["bind", "rbind"]) {
            options.push("rbind".to_owned());
        }
        let kind = if is_bind { "bind" } else { &self.kind };
        json!({ "destination": self.container_path, "type": kind, "source": self.host_path, "options": options })
    }
}

impl Node {
    /// Takes what the specification leaves out from the node on the host.
    fn complete(&mut self) -> Result<(), String> {
        if !self.path.starts_with('/') {
            return Err(format!("device node {:?} needs an absolute path", self.path));
        }
        let host_path = if self.host_path.is_empty() { &self.path } else { &self.host_path };
        let is_specified = self.kind == "p" || (!self.kind.is_empty() && self.major != 0);
        let host = fs::metadata(host_path).map_err(|error| error.to_string()).and_then(|host| match host.file_type() {
            kind if kind.is_char_device() => Ok(("c", host)),
            kind if kind.is_block_device() => Ok(("b", host)),
            kind if kind.is_fifo() => Ok(("p", host)),
            _ => Err("not a device node".to_owned()),
        });
        let (kind, host) = match host {
            Ok(host) => host,
            Err(_) if is_specified => return Ok(()),
            Err(why) => return Err(format!("host device {host_path}: {why}")),
        };
        self.file_mode.get_or_insert(host.mode());
        if is_specified {
            return Ok(());
        }
        if !self.kind.is_empty() && self.kind != kind {
            return Err(format!("host device {host_path} has type {kind}, not {}", self.kind));
        }
        kind.clone_into(&mut self.kind);
        if self.major == 0 {
            (self.major, self.minor) = (libc::major(host.rdev()), libc::minor(host.rdev()));
        }
        Ok(())
    }

    fn rule(&self) -> Result<Option<DeviceRule>, String> {
        let kind = match self.kind.as_str() {
            "b" => DeviceKind::Block,
            "c" | "u" => DeviceKind::Character,
            "p" => return Ok(None),
            other => return Err(format!("device node {} has the invalid type {other:?}", self.path)),
        };
        let access = match self.permissions.as_str() {
            "" => ANY_ACCESS,
            "none" => return Ok(None),
            letters if letters.chars().all(|letter| "rwm".contains(letter)) => cgroup::access(letters),
            other => return Err(format!("device node {} has the invalid permissions {other:?}", self.path)),
        };
        Ok(Some(DeviceRule::allow(kind, Some(self.major), Some(self.minor), access)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn configured(edits: Value) -> Result<(Edits, ContainerConfig), String> {
        let (mut edits, mut config) = (serde_json::from_value::<Edits>(edits).unwrap(), ContainerConfig::default());
        edits.configure(&mut config).map(|()| (edits, config))
    }

    #[test]
    fn edits_reach_the_configuration_and_the_specification() {
        let (edits, config) = configured(json!({
            "env": ["A=b=c"], "additionalGids": [0, 44],
            "deviceNodes": [{"path": "/dev/gpu", "hostPath": "/dev/zero", "permissions": "r"}],
            "mounts": [{"hostPath": "/h", "containerPath": "/opt", "options": ["ro", "bind"]}],
            "hooks": [{"hookName": "createContainer", "path": "/bin/true"}],
        }))
        .unwrap();
        assert_eq!(config.envs, [("A".to_owned(), "b=c".to_owned())]);
        assert_eq!(config.extras.groups, ["44"]);
        let rule = DeviceRule::allow(DeviceKind::Character, Some(1), Some(5), cgroup::access("r"));
        assert_eq!(config.extras.device_rules, [rule]);
        let mut specification = json!({
            "process": {"user": {"uid": 7, "gid": 8}}, "linux": {"devices": [{"path": "/dev/gpu"}]},
            "mounts": [{"destination": "/opt"}, {"destination": "/opt/data"}],
        });
        edits.apply(&mut specification);
        let node =
            json!({"path": "/dev/gpu", "type": "c", "major": 1, "minor": 5, "fileMode": 0o666, "uid": 7, "gid": 8});
        assert_eq!(specification["linux"]["devices"], json!([node]));
        let mount = json!({"destination": "/opt", "type": "bind", "source": "/h", "options": ["ro", "bind"]});
        assert_eq!(specification["mounts"], json!([mount, {"destination": "/opt/data"}]));
        assert_eq!(specification["hooks"]["createContainer"][0]["path"], "/bin/true");
    }

    #[test]
    fn invalid_edits_are_refused() {
        for (edits, expected) in [
            (json!({"env": ["A"]}), "invalid environment variable"),
            (json!({"deviceNodes": [{"path": "/dev/no-such-device"}]}), "host device /dev/no-such-device"),
            (json!({"deviceNodes": [{"path": "/dev/zero", "type": "b"}]}), "has type c, not b"),
            (json!({"deviceNodes": [{"path": "/dev/zero", "permissions": "x"}]}), "invalid permissions"),
            (json!({"mounts": [{"containerPath": "/a"}]}), "needs a hostPath"),
            (json!({"hooks": [{"hookName": "later", "path": "/bin/true"}]}), "unknown hook name"),
        ] {
            assert!(configured(edits).unwrap_err().contains(expected), "{expected}");
        }
    }
}
