//! The table of volume sources that `describe` shows as plain lists of fields.

/// One kind of volume source.
pub(super) struct Kind {
    /// The field of a Volume or PersistentVolumeSpec.
    pub member: &'static str,
    pub summary: &'static str,
    pub fields: &'static [Field],
}

/// One line of a volume source.
#[derive(Clone, Copy)]
pub(super) struct Field {
    /// The text before the value, with its punctuation.
    pub title: &'static str,
    pub pointer: &'static str,
    pub format: Format,
    /// Whether only a PersistentVolume has the line.
    pub is_persistent_only: bool,
}

/// How a value is written.
#[derive(Clone, Copy)]
pub(super) enum Format {
    /// As it is, or as this text if it is absent.
    Or(&'static str),
    /// As it is, or `<unset>` if it is absent or zero.
    Limit,
    /// `[a b]`
    List,
    /// `a, b`
    CommaList,
    /// `map[a:b]`
    Map,
    /// As Go prints a reference to a Secret.
    SecretReference,
}

const fn formatted(title: &'static str, pointer: &'static str, format: Format) -> Field {
    Field { title, pointer, format, is_persistent_only: false }
}

const fn text(title: &'static str, pointer: &'static str) -> Field {
    formatted(title, pointer, Format::Or(""))
}

const fn flag(title: &'static str, pointer: &'static str) -> Field {
    formatted(title, pointer, Format::Or("false"))
}

const fn persistent(field: Field) -> Field {
    Field { is_persistent_only: true, ..field }
}

const FS_TYPE: Field = text("FSType:", "/fsType");
const OPTIONAL: Field = flag("Optional:", "/optional");
const PARTITION: Field = formatted("Partition:", "/partition", Format::Or("0"));
const PATH: Field = text("Path:", "/path");
const READ_ONLY: Field = flag("ReadOnly:", "/readOnly");
const SECRET_NAME: Field = text("SecretName:", "/secretName");
const SECRET_REF: Field = formatted("SecretRef:", "/secretRef", Format::SecretReference);
const VOLUME_ID: Field = text("VolumeID:", "/volumeID");
const VOLUME_NAME: Field = text("VolumeName:", "/volumeName");

pub(super) const KINDS: &[Kind] = &[
    Kind {
        member: "hostPath",
        summary: "HostPath (bare host directory volume)",
        fields: &[PATH, formatted("HostPathType:", "/type", Format::Or("<none>"))],
    },
    Kind {
        member: "emptyDir",
        summary: "EmptyDir (a temporary directory that shares a pod's lifetime)",
        fields: &[text("Medium:", "/medium"), formatted("SizeLimit:", "/sizeLimit", Format::Limit)],
    },
    Kind { member: "secret", summary: "Secret (a volume populated by a Secret)", fields: &[SECRET_NAME, OPTIONAL] },
    Kind {
        member: "configMap",
        summary: "ConfigMap (a volume populated by a ConfigMap)",
        fields: &[text("Name:", "/name"), OPTIONAL],
    },
    Kind {
        member: "persistentVolumeClaim",
        summary: "PersistentVolumeClaim (a reference to a PersistentVolumeClaim in the same namespace)",
        fields: &[text("ClaimName:", "/claimName"), READ_ONLY],
    },
    Kind {
        member: "nfs",
        summary: "NFS (an NFS mount that lasts the lifetime of a pod)",
        fields: &[text("Server:", "/server"), PATH, READ_ONLY],
    },
    Kind {
        member: "local",
        summary: "LocalVolume (a persistent volume backed by local storage on a node)",
        fields: &[PATH],
    },
    Kind {
        member: "csi",
        summary: "CSI (a Container Storage Interface (CSI) volume source)",
        fields: &[text("Driver:", "/driver"), FS_TYPE, persistent(text("VolumeHandle:", "/volumeHandle")), READ_ONLY],
    },
    Kind {
        member: "image",
        summary: "Image (a container image or OCI artifact)",
        fields: &[text("Reference:", "/reference"), text("PullPolicy:", "/pullPolicy")],
    },
    Kind {
        member: "awsElasticBlockStore",
        summary: "AWSElasticBlockStore (a Persistent Disk resource in AWS)",
        fields: &[VOLUME_ID, FS_TYPE, PARTITION, READ_ONLY],
    },
    Kind {
        member: "azureDisk",
        summary: "AzureDisk (an Azure Data Disk mount on the host and bind mount to the pod)",
        fields: &[
            text("DiskName:", "/diskName"),
            text("DiskURI:", "/diskURI"),
            text("Kind: ", "/kind"),
            FS_TYPE,
            text("CachingMode:", "/cachingMode"),
            READ_ONLY,
        ],
    },
    Kind {
        member: "azureFile",
        summary: "AzureFile (an Azure File Service mount on the host and bind mount to the pod)",
        fields: &[
            SECRET_NAME,
            persistent(text("SecretNamespace:", "/secretNamespace")),
            text("ShareName:", "/shareName"),
            READ_ONLY,
        ],
    },
    Kind {
        member: "cephfs",
        summary: "CephFS (a CephFS mount on the host that shares a pod's lifetime)",
        fields: &[
            formatted("Monitors:", "/monitors", Format::List),
            PATH,
            text("User:", "/user"),
            text("SecretFile:", "/secretFile"),
            SECRET_REF,
            READ_ONLY,
        ],
    },
    Kind {
        member: "cinder",
        summary: "Cinder (a Persistent Disk resource in OpenStack)",
        fields: &[VOLUME_ID, FS_TYPE, READ_ONLY, SECRET_REF],
    },
    Kind {
        member: "fc",
        summary: "FC (a Fibre Channel disk)",
        fields: &[
            formatted("TargetWWNs:", "/targetWWNs", Format::CommaList),
            formatted("LUN:", "/lun", Format::Or("<none>")),
            FS_TYPE,
            READ_ONLY,
        ],
    },
    Kind {
        member: "flexVolume",
        summary: "FlexVolume (a generic volume resource that is provisioned/attached using an exec based plugin)",
        fields: &[
            text("Driver:", "/driver"),
            FS_TYPE,
            SECRET_REF,
            READ_ONLY,
            formatted("Options:", "/options", Format::Map),
        ],
    },
    Kind {
        member: "flocker",
        summary: "Flocker (a Flocker volume mounted by the Flocker agent)",
        fields: &[text("DatasetName:", "/datasetName"), text("DatasetUUID:", "/datasetUUID")],
    },
    Kind {
        member: "gcePersistentDisk",
        summary: "GCEPersistentDisk (a Persistent Disk resource in Google Compute Engine)",
        fields: &[text("PDName:", "/pdName"), FS_TYPE, PARTITION, READ_ONLY],
    },
    Kind {
        member: "gitRepo",
        summary: "GitRepo (a volume that is pulled from git when the pod is created)",
        fields: &[text("Repository:", "/repository"), text("Revision:", "/revision")],
    },
    Kind {
        member: "glusterfs",
        summary: "Glusterfs (a Glusterfs mount on the host that shares a pod's lifetime)",
        fields: &[
            text("EndpointsName:", "/endpoints"),
            persistent(formatted("EndpointsNamespace:", "/endpointsNamespace", Format::Or("<unset>"))),
            PATH,
            READ_ONLY,
        ],
    },
    Kind {
        member: "iscsi",
        summary: "ISCSI (an ISCSI Disk resource that is attached to a kubelet's host machine and then exposed to the \
                  pod)",
        fields: &[
            text("TargetPortal:", "/targetPortal"),
            text("IQN:", "/iqn"),
            formatted("Lun:", "/lun", Format::Or("0")),
            text("ISCSIInterface", "/iscsiInterface"),
            FS_TYPE,
            READ_ONLY,
            formatted("Portals:", "/portals", Format::List),
            flag("DiscoveryCHAPAuth:", "/chapAuthDiscovery"),
            flag("SessionCHAPAuth:", "/chapAuthSession"),
            SECRET_REF,
            formatted("InitiatorName:", "/initiatorName", Format::Or("<none>")),
        ],
    },
    Kind {
        member: "photonPersistentDisk",
        summary: "PhotonPersistentDisk (a Persistent Disk resource in photon platform)",
        fields: &[text("PdID:", "/pdID"), FS_TYPE],
    },
    Kind { member: "portworxVolume", summary: "PortworxVolume (a Portworx Volume resource)", fields: &[VOLUME_ID] },
    Kind {
        member: "quobyte",
        summary: "Quobyte (a Quobyte mount on the host that shares a pod's lifetime)",
        fields: &[text("Registry:", "/registry"), text("Volume:", "/volume"), READ_ONLY],
    },
    Kind {
        member: "rbd",
        summary: "RBD (a Rados Block Device mount on the host that shares a pod's lifetime)",
        fields: &[
            formatted("CephMonitors:", "/monitors", Format::List),
            text("RBDImage:", "/image"),
            FS_TYPE,
            text("RBDPool:", "/pool"),
            text("RadosUser:", "/user"),
            text("Keyring:", "/keyring"),
            SECRET_REF,
            READ_ONLY,
        ],
    },
    Kind {
        member: "scaleIO",
        summary: "ScaleIO (a persistent volume backed by a block device in ScaleIO)",
        fields: &[
            text("Gateway:", "/gateway"),
            text("System:", "/system"),
            text("Protection Domain:", "/protectionDomain"),
            text("Storage Pool:", "/storagePool"),
            text("Storage Mode:", "/storageMode"),
            VOLUME_NAME,
            persistent(text("SecretName:", "/secretRef/name")),
            persistent(text("SecretNamespace:", "/secretRef/namespace")),
            FS_TYPE,
            READ_ONLY,
        ],
    },
    Kind {
        member: "storageos",
        summary: "StorageOS (a StorageOS Persistent Disk resource)",
        fields: &[VOLUME_NAME, text("VolumeNamespace:", "/volumeNamespace"), FS_TYPE, READ_ONLY],
    },
    Kind {
        member: "vsphereVolume",
        summary: "vSphereVolume (a Persistent Disk resource in vSphere)",
        fields: &[text("VolumePath:", "/volumePath"), FS_TYPE, text("StoragePolicyName:", "/storagePolicyName")],
    },
];
