//! What single resources do otherwise than all others, as data: facts of upstream's strategies that clients see.

use api::Gvr;

use crate::rows::Row;

const RBAC: &str = "rbac.authorization.k8s.io";

/// Resources that an update creates when they are not there.
const CREATED_ON_UPDATE: &[(&str, &str)] = &[
    ("", "endpoints"),
    ("", "events"),
    ("", "limitranges"),
    ("", "services"),
    ("coordination.k8s.io", "leases"),
    ("coordination.k8s.io", "leasecandidates"),
    ("events.k8s.io", "events"),
    ("node.k8s.io", "runtimeclasses"),
    (RBAC, "clusterrolebindings"),
    (RBAC, "clusterroles"),
    (RBAC, "rolebindings"),
    (RBAC, "roles"),
];

const ADMISSION: &str = "admissionregistration.k8s.io";

/// Resources whose replacement must name the resource version that it replaces, as that of custom ones must.
const REPLACED_BY_VERSION: &[(&str, &str)] = &[
    (ADMISSION, "mutatingadmissionpolicies"),
    (ADMISSION, "mutatingadmissionpolicybindings"),
    (ADMISSION, "mutatingwebhookconfigurations"),
    (ADMISSION, "validatingadmissionpolicies"),
    (ADMISSION, "validatingadmissionpolicybindings"),
    (ADMISSION, "validatingwebhookconfigurations"),
    ("apiextensions.k8s.io", "customresourcedefinitions"),
    ("apiregistration.k8s.io", "apiservices"),
    ("certificates.k8s.io", "clustertrustbundles"),
    ("certificates.k8s.io", "podcertificaterequests"),
    ("coordination.k8s.io", "leasecandidates"),
    ("coordination.k8s.io", "leases"),
    ("internal.apiserver.k8s.io", "storageversions"),
    ("node.k8s.io", "runtimeclasses"),
    ("policy", "poddisruptionbudgets"),
    ("resource.k8s.io", "resourcepoolstatusrequests"),
    ("storage.k8s.io", "csidrivers"),
    ("storage.k8s.io", "csinodes"),
    ("storage.k8s.io", "csistoragecapacities"),
    ("storage.k8s.io", "volumeattachments"),
    ("storagemigration.k8s.io", "storageversionmigrations"),
];

/// Resources whose delete answers with the object instead of a Status.
const RETURNED_WHEN_DELETED: &[(&str, &str)] = &[
    ("", "namespaces"),
    ("", "persistentvolumeclaims"),
    ("", "persistentvolumes"),
    ("", "pods"),
    ("", "podtemplates"),
    ("", "resourcequotas"),
    ("", "serviceaccounts"),
    ("", "services"),
    ("resource.k8s.io", "deviceclasses"),
    ("resource.k8s.io", "devicetaintrules"),
    ("resource.k8s.io", "resourceclaims"),
    ("resource.k8s.io", "resourceclaimtemplates"),
    ("resource.k8s.io", "resourcepoolstatusrequests"),
    ("resource.k8s.io", "resourceslices"),
    ("storage.k8s.io", "csidrivers"),
    ("storage.k8s.io", "csinodes"),
    ("storage.k8s.io", "storageclasses"),
    ("storage.k8s.io", "volumeattachments"),
    ("storage.k8s.io", "volumeattributesclasses"),
];

/// Resources whose dependents stay unless the caller says otherwise.
const ORPHANS_BY_DEFAULT: &[(&str, &str)] = &[("", "replicationcontrollers"), ("batch", "jobs")];

/// Resources that the garbage collector does not watch. Nothing would remove its finalizers from them.
const WITHOUT_DEPENDENTS: &[(&str, &str)] = &[("", "events"), ("events.k8s.io", "events")];

/// Resources of which a delete that does not say what becomes of dependents is warned of.
const ORPHANING: &[(&str, &str, &str)] = &[(
    "batch",
    "jobs",
    "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them or set \
     propagationPolicy=Orphan to suppress this warning",
)];

/// Resources whose every use is warned of: group, version, resource, text.
#[rustfmt::skip]
const DEPRECATED: &[(&str, &str, &str, &str)] = &[
    ("", "v1", "endpoints", "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice"),
    ("", "v1", "componentstatuses", "v1 ComponentStatus is deprecated in v1.19+"),
    ("admissionregistration.k8s.io", "v1alpha1", "mutatingadmissionpolicies", "admissionregistration.k8s.io/v1alpha1 MutatingAdmissionPolicy is deprecated in v1.35+, unavailable in v1.38+"),
    ("admissionregistration.k8s.io", "v1alpha1", "mutatingadmissionpolicybindings", "admissionregistration.k8s.io/v1alpha1 MutatingAdmissionPolicyBinding is deprecated in v1.35+, unavailable in v1.38+"),
    ("admissionregistration.k8s.io", "v1beta1", "mutatingadmissionpolicies", "admissionregistration.k8s.io/v1beta1 MutatingAdmissionPolicy is deprecated in v1.37+, unavailable in v1.40+; use admissionregistration.k8s.io/v1 MutatingAdmissionPolicy"),
    ("admissionregistration.k8s.io", "v1beta1", "mutatingadmissionpolicybindings", "admissionregistration.k8s.io/v1beta1 MutatingAdmissionPolicyBinding is deprecated in v1.37+, unavailable in v1.40+; use admissionregistration.k8s.io/v1 MutatingAdmissionPolicyBinding"),
    ("certificates.k8s.io", "v1alpha1", "clustertrustbundles", "certificates.k8s.io/v1alpha1 ClusterTrustBundle is deprecated in v1.34+, unavailable in v1.37+"),
    ("certificates.k8s.io", "v1beta1", "clustertrustbundles", "certificates.k8s.io/v1beta1 ClusterTrustBundle is deprecated in v1.37+, unavailable in v1.40+; use certificates.k8s.io/v1 ClusterTrustBundle"),
    ("certificates.k8s.io", "v1beta1", "podcertificaterequests", "certificates.k8s.io/v1beta1 PodCertificateRequest is deprecated in v1.37+, unavailable in v1.40+; use certificates.k8s.io/v1 PodCertificateRequest"),
    ("coordination.k8s.io", "v1alpha2", "leasecandidates", "coordination.k8s.io/v1alpha2 LeaseCandidate is deprecated in v1.35+, unavailable in v1.38+"),
    ("coordination.k8s.io", "v1beta1", "leasecandidates", "coordination.k8s.io/v1beta1 LeaseCandidate is deprecated in v1.36+, unavailable in v1.39+"),
    ("networking.k8s.io", "v1beta1", "ipaddresses", "networking.k8s.io/v1beta1 IPAddress is deprecated in v1.34+, unavailable in v1.37+"),
    ("networking.k8s.io", "v1beta1", "servicecidrs", "networking.k8s.io/v1beta1 ServiceCIDR is deprecated in v1.34+, unavailable in v1.37+"),
    ("resource.k8s.io", "v1alpha3", "devicetaintrules", "resource.k8s.io/v1alpha3 DeviceTaintRule is deprecated in v1.36+, unavailable in v1.39+"),
    ("resource.k8s.io", "v1beta1", "deviceclasses", "resource.k8s.io/v1beta1 DeviceClass is deprecated in v1.35+, unavailable in v1.38+"),
    ("resource.k8s.io", "v1beta1", "resourceclaims", "resource.k8s.io/v1beta1 ResourceClaim is deprecated in v1.35+, unavailable in v1.38+"),
    ("resource.k8s.io", "v1beta1", "resourceclaimtemplates", "resource.k8s.io/v1beta1 ResourceClaimTemplate is deprecated in v1.35+, unavailable in v1.38+"),
    ("resource.k8s.io", "v1beta1", "resourceslices", "resource.k8s.io/v1beta1 ResourceSlice is deprecated in v1.35+, unavailable in v1.38+"),
    ("resource.k8s.io", "v1beta2", "deviceclasses", "resource.k8s.io/v1beta2 DeviceClass is deprecated in v1.36+, unavailable in v1.39+"),
    ("resource.k8s.io", "v1beta2", "resourceclaims", "resource.k8s.io/v1beta2 ResourceClaim is deprecated in v1.36+, unavailable in v1.39+"),
    ("resource.k8s.io", "v1beta2", "resourceclaimtemplates", "resource.k8s.io/v1beta2 ResourceClaimTemplate is deprecated in v1.36+, unavailable in v1.39+"),
    ("resource.k8s.io", "v1beta2", "resourceslices", "resource.k8s.io/v1beta2 ResourceSlice is deprecated in v1.36+, unavailable in v1.39+"),
    ("storage.k8s.io", "v1beta1", "volumeattributesclasses", "storage.k8s.io/v1beta1 VolumeAttributesClass is deprecated in v1.34+, unavailable in v1.37+; use storage.k8s.io/v1 VolumeAttributesClass"),
    ("storagemigration.k8s.io", "v1beta1", "storageversionmigrations", "storagemigration.k8s.io/v1beta1 StorageVersionMigration is deprecated in v1.37+, unavailable in v1.40+; use storagemigration.k8s.io/v1 StorageVersionMigration"),
];

/// What a client of the resource is warned of, if of anything.
pub fn deprecation(row: &Row) -> Option<&str> {
    let gvr = &row.gvr;
    if let Some(custom) = &row.resource.custom {
        return Some(custom.deprecation.as_str()).filter(|text| !text.is_empty());
    }
    let is_it = |(group, version, resource, _): &&(&str, &str, &str, &str)| {
        *group == gvr.group && *version == gvr.version && *resource == gvr.resource
    };
    DEPRECATED.iter().find(is_it).map(|(_, _, _, text)| *text)
}

/// What a client is warned of that deletes objects of the resource and leaves their dependents to chance.
pub fn orphaning(gvr: &Gvr) -> Option<&'static str> {
    let own = ORPHANING.iter().find(|(group, resource, _)| *group == gvr.group && *resource == gvr.resource);
    own.map(|(_, _, text)| *text)
}

/// Storage prefixes of objects that die after these seconds.
pub const TIME_TO_LIVE: &[(&str, u64)] = &[("events", 3600)];

/// Storage prefixes whose objects are encrypted at rest.
pub const SEALED: &[&str] = &["secrets"];

fn has(list: &[(&str, &str)], gvr: &Gvr) -> bool {
    list.iter().any(|(group, resource)| *group == gvr.group && *resource == gvr.resource)
}

pub fn creates_on_update(gvr: &Gvr) -> bool {
    has(CREATED_ON_UPDATE, gvr)
}

pub fn replaced_by_version(row: &Row) -> bool {
    row.resource.custom.is_some() || has(REPLACED_BY_VERSION, &row.gvr)
}

pub fn returned_when_deleted(gvr: &Gvr) -> bool {
    has(RETURNED_WHEN_DELETED, gvr)
}

pub fn orphans_by_default(gvr: &Gvr) -> bool {
    has(ORPHANS_BY_DEFAULT, gvr)
}

/// Whether a deletion ignores the propagation policy.
pub fn has_no_dependents(gvr: &Gvr) -> bool {
    has(WITHOUT_DEPENDENTS, gvr)
}
