//! The string fields of Kubernetes' kinds that features branch on, as enums. `build.rs` lists the fields.

crate::names! {
    pub enum PodPhase { Pending, Running, Succeeded, Failed, Unknown }
    pub enum NamespacePhase { Active, Terminating }
    pub enum ClaimPhase { Pending, Bound, Lost }
    pub enum VolumePhase { Pending, Available, Bound, Released, Failed }
    pub enum RestartPolicy { Always, OnFailure, Never }
    pub enum ServiceType { ClusterIp = "ClusterIP", NodePort, LoadBalancer, ExternalName }
}
