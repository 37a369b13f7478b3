//! CSI volumes as the kubelet, the controllers and the scheduler must all see them: their names, and the translation
//! of in-tree volume types to CSI drivers. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    AWSElasticBlockStoreVolumeSource, AzureDiskVolumeSource, CSIPersistentVolumeSource, PersistentVolume,
    PersistentVolumeSpec,
};
use kube::api::ObjectMeta;
use sha2::{Digest as _, Sha256};

/// The driver that serves `awsElasticBlockStore` volumes.
pub const AWS_DRIVER: &str = "ebs.csi.aws.com";
/// The driver that serves `azureDisk` volumes.
pub const AZURE_DRIVER: &str = "disk.csi.azure.com";

const UNIQUE_PREFIX: &str = "kubernetes.io/csi/";

/// In-tree types that are not translated: the field of a volume, the provisioner, and the driver to use instead.
const REPLACEMENTS: &[(&str, &str, &str)] = &[
    ("azureFile", "kubernetes.io/azure-file", "file.csi.azure.com"),
    ("cephfs", "kubernetes.io/cephfs", "cephfs.csi.ceph.com"),
    ("cinder", "kubernetes.io/cinder", "cinder.csi.openstack.org"),
    ("gcePersistentDisk", "kubernetes.io/gce-pd", "pd.csi.storage.gke.io"),
    ("glusterfs", "kubernetes.io/glusterfs", "kadalu"),
    ("iscsi", "kubernetes.io/iscsi", "iscsi.csi.k8s.io"),
    ("portworxVolume", "kubernetes.io/portworx-volume", "pxd.portworx.com"),
    ("quobyte", "kubernetes.io/quobyte", "csi.quobyte.com"),
    ("rbd", "kubernetes.io/rbd", "rbd.csi.ceph.com"),
    ("scaleIO", "kubernetes.io/scaleio", "csi-vxflexos.dellemc.com"),
    ("storageos", "kubernetes.io/storageos", "csi.storageos.com"),
    ("vsphereVolume", "kubernetes.io/vsphere-volume", "csi.vsphere.vmware.com"),
];

/// In-tree types for which no single driver exists.
const VENDOR_SPECIFIC: &[&str] = &["fc", "flexVolume", "flocker", "photonPersistentDisk"];

/// A volume's name in a Node's `status.volumesInUse` and `status.volumesAttached`.
pub fn unique_name(driver: &str, handle: &str) -> String {
    format!("{UNIQUE_PREFIX}{driver}^{handle}")
}

/// The driver and handle of a [`unique_name`]; `None` for a volume of another type.
pub fn split_unique_name(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix(UNIQUE_PREFIX)?.split_once('^')
}

/// The name of the VolumeAttachment of a volume on a node.
pub fn attachment_name(driver: &str, handle: &str, node: &str) -> String {
    let digest = Sha256::new().chain_update(handle).chain_update(driver).chain_update(node).finalize();
    format!("csi-{}", hex::encode(digest))
}

/// The driver that serves a volume, without translating it; `None` if it is not a CSI volume.
pub fn driver(spec: &PersistentVolumeSpec) -> Option<&str> {
    match &spec.csi {
        Some(source) => Some(&source.driver),
        None if spec.aws_elastic_block_store.is_some() => Some(AWS_DRIVER),
        None => spec.azure_disk.is_some().then_some(AZURE_DRIVER),
    }
}

/// A volume's CSI source: its own, or the translation of `awsElasticBlockStore` or `azureDisk`. `None` for other types.
///
/// # Errors
/// The in-tree source cannot be translated.
pub fn source(spec: &PersistentVolumeSpec) -> Result<Option<CSIPersistentVolumeSource>, String> {
    match (&spec.csi, &spec.aws_elastic_block_store, &spec.azure_disk) {
        (Some(source), _, _) => Ok(Some(source.clone())),
        (_, Some(disk), _) => from_aws(disk).map(Some),
        (_, _, Some(disk)) => from_azure(disk).map(Some),
        _ => Ok(None),
    }
}

/// The CSI PersistentVolume that stands for a disk that a Pod names inline. It is not stored in the API, and its name
/// may contain slashes. `None` if the Pod's volume has neither source.
///
/// # Errors
/// The source cannot be translated.
pub fn inline_volume(
    aws: Option<&AWSElasticBlockStoreVolumeSource>,
    azure: Option<&AzureDiskVolumeSource>,
) -> Result<Option<PersistentVolume>, String> {
    let (name, source) = match (aws, azure) {
        (Some(disk), _) => from_aws(disk).map(|source| (format!("{AWS_DRIVER}-{}", source.volume_handle), source))?,
        (_, Some(disk)) => (disk.disk_uri.clone(), from_azure(disk)?),
        _ => return Ok(None),
    };
    let spec = PersistentVolumeSpec {
        csi: Some(source),
        access_modes: Some(vec!["ReadWriteOnce".to_owned()]),
        ..PersistentVolumeSpec::default()
    };
    let metadata = ObjectMeta { name: Some(name), ..ObjectMeta::default() };
    Ok(Some(PersistentVolume { metadata, spec: Some(spec), status: None }))
}

fn from_aws(disk: &AWSElasticBlockStoreVolumeSource) -> Result<CSIPersistentVolumeSource, String> {
    // The ID is `vol-…`, or `aws://ZONE/vol-…` with an optional zone.
    let handle = match disk.volume_id.strip_prefix("aws://") {
        None => disk.volume_id.as_str(),
        Some(rest) => rest
            .split_once('/')
            .map(|(_, path)| path.trim_matches('/'))
            .filter(|id| id.starts_with("vol-") && !id.contains('/'))
            .ok_or_else(|| format!("invalid AWS volume ID {:?}: use vol-ID or aws://ZONE/vol-ID", disk.volume_id))?,
    };
    let partition = ("partition".to_owned(), disk.partition.unwrap_or(0).to_string());
    Ok(CSIPersistentVolumeSource {
        driver: AWS_DRIVER.to_owned(),
        volume_handle: handle.to_owned(),
        read_only: disk.read_only,
        fs_type: disk.fs_type.clone(),
        volume_attributes: Some(BTreeMap::from([partition])),
        ..CSIPersistentVolumeSource::default()
    })
}

fn from_azure(disk: &AzureDiskVolumeSource) -> Result<CSIPersistentVolumeSource, String> {
    if let Some(kind) = disk.kind.as_ref().filter(|kind| !kind.eq_ignore_ascii_case("Managed")) {
        return Err(format!("azureDisk of kind {kind} is not supported: driver {AZURE_DRIVER} needs kind: Managed"));
    }
    let mut attributes = BTreeMap::from([("kind".to_owned(), "Managed".to_owned())]);
    for (key, value) in [("cachingmode", &disk.caching_mode), ("fstype", &disk.fs_type)] {
        attributes.extend(value.clone().map(|value| (key.to_owned(), value)));
    }
    Ok(CSIPersistentVolumeSource {
        driver: AZURE_DRIVER.to_owned(),
        volume_handle: disk.disk_uri.clone(),
        read_only: disk.read_only,
        fs_type: disk.fs_type.clone(),
        volume_attributes: Some(attributes),
        ..CSIPersistentVolumeSource::default()
    })
}

/// The driver that takes over from an in-tree provisioner whose volumes are translated.
pub fn migrated_provisioner(provisioner: &str) -> Option<&'static str> {
    match provisioner {
        "kubernetes.io/aws-ebs" => Some(AWS_DRIVER),
        "kubernetes.io/azure-disk" => Some(AZURE_DRIVER),
        _ => None,
    }
}

/// The driver to use instead of an in-tree provisioner that is not translated.
pub fn replacement_provisioner(provisioner: &str) -> Option<&'static str> {
    REPLACEMENTS.iter().find(|(_, name, _)| *name == provisioner).map(|(_, _, driver)| *driver)
}

/// What to use instead, if a Pod's volume or a PersistentVolume's spec, given as JSON, has an unsupported in-tree type.
pub fn unsupported(volume: &serde_json::Value) -> Option<String> {
    let has = |field: &str| volume.get(field).is_some();
    if let Some((field, _, driver)) = REPLACEMENTS.iter().find(|(field, _, _)| has(field)) {
        return Some(format!("volume type {field} is not supported: install CSI driver {driver} and use a csi volume"));
    }
    let field = VENDOR_SPECIFIC.iter().find(|field| has(field))?;
    Some(format!("volume type {field} is not supported: install the storage vendor's CSI driver and use a csi volume"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn translated(spec: &Value) -> Result<Value, String> {
        source(&crate::json::from_value(spec).unwrap()).map(|source| crate::json::to_value(&source).unwrap())
    }

    #[test]
    fn names_are_those_that_sidecars_and_other_kubelets_use() {
        // The SHA-256 of "abc".
        let name = "csi-ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(attachment_name("b", "a", "c"), name);
        assert_eq!(unique_name("d", "h^1"), "kubernetes.io/csi/d^h^1");
        assert_eq!(split_unique_name("kubernetes.io/csi/d^h^1"), Some(("d", "h^1")));
        assert_eq!(split_unique_name("kubernetes.io/iscsi/x"), None);
    }

    #[test]
    fn cloud_disks_are_translated() {
        let aws = |id: &str| translated(&json!({"awsElasticBlockStore": {"volumeID": id, "fsType": "xfs"}}));
        let expected = json!({"driver": AWS_DRIVER, "volumeHandle": "vol-1", "fsType": "xfs",
            "volumeAttributes": {"partition": "0"}});
        for id in ["vol-1", "aws://eu-west-1a/vol-1", "aws:///vol-1"] {
            assert_eq!(aws(id), Ok(expected.clone()));
        }
        for id in ["aws://vol-1", "aws://zone/disk", "aws://zone/vol-1/x"] {
            assert!(aws(id).unwrap_err().contains(id));
        }
        let azure = |kind: &str| {
            translated(&json!({"azureDisk": {"diskName": "d", "diskURI": "/d", "kind": kind, "cachingMode": "None"}}))
        };
        let attributes = json!({"kind": "Managed", "cachingmode": "None"});
        let expected = json!({"driver": AZURE_DRIVER, "volumeHandle": "/d", "volumeAttributes": attributes});
        assert_eq!(azure("Managed"), Ok(expected));
        assert!(azure("Shared").unwrap_err().contains("kind: Managed"));
        assert_eq!(translated(&json!({"hostPath": {"path": "/"}})), Ok(Value::Null));
    }

    #[test]
    fn other_in_tree_types_name_their_driver() {
        assert!(unsupported(&json!({"rbd": {}})).unwrap().contains("rbd.csi.ceph.com"));
        assert!(unsupported(&json!({"fc": {}})).unwrap().contains("volume type fc"));
        assert_eq!(unsupported(&json!({"nfs": {}})), None);
    }
}
