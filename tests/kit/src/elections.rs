//! The leader elections among servers, and the users that their winners write as.

/// One election.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Election {
    Controllers,
    Scheduler,
    Apps,
    Scan,
    Ingress,
    Alerts,
}

impl Election {
    pub const ALL: [Self; 6] =
        [Self::Controllers, Self::Scheduler, Self::Apps, Self::Scan, Self::Ingress, Self::Alerts];

    /// The name of its Lease in `kube-system`.
    pub fn lease(self) -> &'static str {
        match self {
            Self::Controllers => "kube-controller-manager",
            Self::Scheduler => "kube-scheduler",
            Self::Apps => "cox-apps",
            Self::Scan => "cox-scan",
            Self::Ingress => "cox-ingress",
            Self::Alerts => "cox-alerts",
        }
    }

    /// The election that a server must have won to write as this user.
    pub fn of_user(user: &str) -> Option<Self> {
        match user {
            "system:kube-controller-manager" => Some(Self::Controllers),
            "system:kube-scheduler" => Some(Self::Scheduler),
            "system:cox:apps" => Some(Self::Apps),
            "system:cox:scan" => Some(Self::Scan),
            "system:serviceaccount:kube-system:cox-ingress-leader" => Some(Self::Ingress),
            "system:cox:alerts" => Some(Self::Alerts),
            // Every server probes nodes as this user. The nodes' conditions show whether it did harm.
            "system:serviceaccount:kube-system:node-controller" => None,
            // Every server maintains the EndpointSlices of cluster DNS, without an election.
            "system:serviceaccount:kube-system:coredns" => None,
            _ => user.starts_with("system:serviceaccount:kube-system:").then_some(Self::Controllers),
        }
    }
}
