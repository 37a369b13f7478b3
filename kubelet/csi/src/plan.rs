//! What a driver is asked for a volume. Pure.

use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, CSIVolumeSource, PersistentVolume, PersistentVolumeSpec, Pod, SecretReference,
};
use k8s_openapi::api::storage::v1::CSIDriverSpec;
use sha2::{Digest as _, Sha256};

use crate::proto::{self, Map, access};

/// A CSI volume, whether a PersistentVolume or a Pod describes it.
#[derive(Clone, Debug, Default)]
pub struct Spec {
    /// The name of the PersistentVolume, or of the volume in the Pod.
    pub name: String,
    pub(crate) source: CSIPersistentVolumeSource,
    pub(crate) access_modes: Vec<String>,
    pub(crate) mount_options: Vec<String>,
    pub(crate) is_block: bool,
    pub(crate) is_inline: bool,
    /// The PersistentVolume's capacity in bytes.
    pub(crate) capacity: i64,
}

impl Spec {
    /// `None` if no CSI driver serves the volume.
    ///
    /// # Errors
    /// Its in-tree source cannot be translated.
    pub fn of_volume(volume: &PersistentVolume) -> Result<Option<Self>, String> {
        let Some(spec): Option<&PersistentVolumeSpec> = volume.spec.as_ref() else { return Ok(None) };
        Ok(client::csi::source(spec)?.map(|source| Self {
            name: volume.metadata.name.clone().unwrap_or_default(),
            source,
            access_modes: spec.access_modes.clone().unwrap_or_default(),
            mount_options: spec.mount_options.clone().unwrap_or_default(),
            is_block: spec.volume_mode.as_deref() == Some("Block"),
            is_inline: false,
            capacity: crate::expand::storage(spec.capacity.as_ref()).unwrap_or(0),
        }))
    }

    /// An ephemeral volume that a Pod describes itself.
    pub fn inline(pod: &Pod, name: &str, volume: &CSIVolumeSource) -> Self {
        let digest = Sha256::new().chain_update(uid(pod)).chain_update(name).finalize();
        let secret = volume.node_publish_secret_ref.as_ref().map(|secret| SecretReference {
            name: Some(secret.name.clone()),
            namespace: pod.metadata.namespace.clone(),
        });
        let source = CSIPersistentVolumeSource {
            driver: volume.driver.clone(),
            volume_handle: format!("csi-{}", hex::encode(digest)),
            fs_type: volume.fs_type.clone(),
            volume_attributes: volume.volume_attributes.clone(),
            node_publish_secret_ref: secret,
            ..CSIPersistentVolumeSource::default()
        };
        Self { name: name.to_owned(), source, is_inline: true, ..Self::default() }
    }

    /// The name as a file name.
    pub fn escaped_name(&self) -> String {
        self.name.replace('/', "~")
    }

    pub(crate) fn allows(&self, mode: &str) -> bool {
        self.access_modes.iter().any(|own| own == mode)
    }

    /// `has_single_node_modes` is the driver's capability `SINGLE_NODE_MULTI_WRITER`.
    pub(crate) fn capability(&self, has_single_node_modes: bool, group: Option<i64>) -> proto::VolumeCapability {
        let mode = match self.access_modes.first().map(String::as_str) {
            Some("ReadOnlyMany") => access::MULTI_NODE_READER_ONLY,
            Some("ReadWriteMany") => access::MULTI_NODE_MULTI_WRITER,
            _ if !has_single_node_modes => access::SINGLE_NODE_WRITER,
            Some("ReadWriteOncePod") => access::SINGLE_NODE_SINGLE_WRITER,
            _ => access::SINGLE_NODE_MULTI_WRITER,
        };
        let mount = (!self.is_block).then(|| proto::MountVolume {
            fs_type: self.source.fs_type.clone().unwrap_or_default(),
            mount_flags: self.mount_options.clone(),
            volume_mount_group: group.map(|group| group.to_string()).unwrap_or_default(),
        });
        let block = self.is_block.then_some(proto::Empty {});
        proto::VolumeCapability { block, mount, access_mode: Some(proto::AccessMode { mode }) }
    }

    /// Fails if the driver does not offer this kind of volume.
    pub(crate) fn check_lifecycle(&self, driver: Option<&CSIDriverSpec>) -> Result<(), String> {
        let mode = if self.is_inline { "Ephemeral" } else { "Persistent" };
        let reason = match driver.map(|driver| driver.volume_lifecycle_modes.as_deref().unwrap_or_default()) {
            None | Some([]) if !self.is_inline => return Ok(()),
            Some(modes) if modes.iter().any(|offered| offered == mode) => return Ok(()),
            Some(modes) => format!("only supports {}", modes.join(", ")),
            None => "no CSIDriver object".to_owned(),
        };
        Err(format!("volume mode {mode:?} not supported by CSI driver {} ({reason})", self.source.driver))
    }

    pub(crate) fn needs_attachment(&self, driver: Option<&CSIDriverSpec>) -> bool {
        !self.is_inline && driver.and_then(|driver| driver.attach_required) != Some(false)
    }

    /// Whether the driver's `fsGroupPolicy` lets the kubelet change the files' group.
    pub(crate) fn allows_ownership_change(&self, driver: Option<&CSIDriverSpec>) -> bool {
        match driver.and_then(|driver| driver.fs_group_policy.as_deref()) {
            _ if self.is_block => false,
            Some("None") => false,
            Some("File") => true,
            _ => {
                let has_type = self.source.fs_type.as_ref().is_some_and(|kind| !kind.is_empty());
                has_type && (self.is_inline || self.allows("ReadWriteOnce") || self.allows("ReadWriteOncePod"))
            }
        }
    }

    /// The volume's attributes, with the Pod's identity if the driver asks for it.
    pub(crate) fn volume_context(&self, pod: &Pod, driver: Option<&CSIDriverSpec>) -> Map {
        let mut context = self.source.volume_attributes.clone().unwrap_or_default();
        if driver.is_some_and(|driver| driver.pod_info_on_mount == Some(true)) {
            for (key, value) in [
                ("pod.name", pod.metadata.name.clone()),
                ("pod.namespace", pod.metadata.namespace.clone()),
                ("pod.uid", pod.metadata.uid.clone()),
                ("serviceAccount.name", pod.spec.as_ref().and_then(|spec| spec.service_account_name.clone())),
                ("ephemeral", Some(self.is_inline.to_string())),
            ] {
                context.insert(format!("csi.storage.k8s.io/{key}"), value.unwrap_or_default());
            }
        }
        context
    }
}

pub(crate) fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

/// Fails unless a plugin may register under this name with these versions of CSI.
pub(crate) fn check_plugin(name: &str, versions: &[String]) -> Result<(), String> {
    if name.len() > 63 || !api::names::dns1123_subdomain(&name.to_ascii_lowercase()).is_empty() {
        return Err(format!("{name:?} is not a valid name for a CSI driver"));
    }
    if !versions.iter().any(|version| version.trim_start_matches('v').split('.').next() == Some("1")) {
        return Err(format!("CSI driver {name} offers versions [{}], but 1.x is required", versions.join(", ")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::{Value, json};

    use super::*;

    fn spec(mode: &str, fs_type: &str) -> Spec {
        let csi = json!({"driver": "d", "volumeHandle": "h", "fsType": fs_type});
        let volume = json!({"metadata": {"name": "pv"}, "spec": {"accessModes": [mode], "csi": csi}});
        Spec::of_volume(&serde_json::from_value(volume).unwrap()).unwrap().unwrap()
    }

    fn driver(fields: Value) -> CSIDriverSpec {
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn access_modes_depend_on_the_drivers_capability() {
        let table =
            [("ReadWriteOnce", 1, 7), ("ReadWriteOncePod", 1, 6), ("ReadOnlyMany", 3, 3), ("ReadWriteMany", 5, 5)];
        for (mode, without, with) in table {
            let sent = |capable| spec(mode, "").capability(capable, None).access_mode.unwrap().mode;
            assert_eq!((sent(false), sent(true)), (without, with), "{mode}");
        }
    }

    #[test]
    fn the_policy_decides_whether_ownership_changes() {
        for (policy, mode, fs_type, expected) in [
            ("ReadWriteOnceWithFSType", "ReadWriteOnce", "ext4", true),
            ("ReadWriteOnceWithFSType", "ReadWriteOncePod", "ext4", true),
            ("ReadWriteOnceWithFSType", "ReadWriteOnce", "", false),
            ("ReadWriteOnceWithFSType", "ReadWriteMany", "nfs", false),
            ("File", "ReadWriteMany", "", true),
            ("None", "ReadWriteOnce", "ext4", false),
        ] {
            let driver = driver(json!({"fsGroupPolicy": policy}));
            assert_eq!(spec(mode, fs_type).allows_ownership_change(Some(&driver)), expected, "{policy} {mode}");
        }
    }

    #[test]
    fn an_inline_volume_needs_the_drivers_consent() {
        let source = CSIVolumeSource { driver: "d".into(), ..CSIVolumeSource::default() };
        let (inline, persistent) = (Spec::inline(&Pod::default(), "v", &source), spec("ReadWriteOnce", ""));
        let only = |mode: &str| driver(json!({"volumeLifecycleModes": [mode]}));
        assert!(inline.check_lifecycle(None).unwrap_err().ends_with("(no CSIDriver object)"));
        assert!(inline.check_lifecycle(Some(&only("Persistent"))).is_err());
        assert!(inline.check_lifecycle(Some(&only("Ephemeral"))).is_ok() && !inline.needs_attachment(None));
        assert!(persistent.check_lifecycle(None).is_ok() && persistent.needs_attachment(None));
        assert!(persistent.check_lifecycle(Some(&only("Ephemeral"))).is_err());
    }

    #[test]
    fn plugins_need_a_valid_name_and_version_one() {
        for (name, version, is_valid) in
            [("nfs.csi.k8s.io", "1.0.0", true), ("D", "v1.2", true), ("d", "0.3.0", false), ("../d", "1.0.0", false)]
        {
            assert_eq!(check_plugin(name, &[version.to_owned()]).is_ok(), is_valid, "{name} {version}");
        }
    }
}
