//! The node's half of `cox check --network`: responds and probes from inside a Pod's network namespace.
//!
//! The command creates one Pod per node whose image does not exist, so only its sandbox runs. The kubelet does the
//! work of a container in it, which is why no image is needed. These types are the messages of `/networkCheck`.

pub(crate) mod namespace;
mod probes;
mod responder;
mod route;

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

pub(crate) use self::route::{probe, respond};

/// The kubelet has not recorded the Pod's sandbox yet, so the caller should retry.
///
/// The text must not change: older kubelets send it with status 400, and older callers recognize only the text.
#[derive(Debug, thiserror::Error)]
#[error("the Pod has no sandbox yet")]
pub struct SandboxPending;

impl SandboxPending {
    /// The status of the response.
    pub const STATUS: http::StatusCode = http::StatusCode::CONFLICT;
}

/// The kubelet enters only Pods with this label.
pub const LABEL: &str = "coxswain/network-check";
/// The TCP and UDP port on which the Pods echo.
pub const PORT: u16 = 10054;
/// The most probes in one request.
pub const MAX_PROBES: usize = 64;
/// The longest time for which a probe is retried, in seconds.
pub const MAX_TIMEOUT_SECONDS: u64 = 300;

/// One path to test.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
pub enum Probe {
    /// TCP and full-size UDP packets from the Pod to another Pod. If that has no responder (`echoes` is false), its
    /// kernel's refusals count as responses.
    Pod { address: IpAddr, echoes: bool },
    /// The same from the node's own network namespace, without the full-size packets.
    NodeToPod { address: IpAddr, echoes: bool },
    /// TCP from the Pod through a Service to a responder.
    Service { address: SocketAddr },
    /// The Pod resolves the `kubernetes` Service, over UDP and TCP.
    Dns { expected: IpAddr },
    /// An HTTPS request of several packets from the Pod to the API server.
    Api { address: SocketAddr },
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    pub probes: Vec<Probe>,
    /// How long each probe is retried. They run concurrently.
    pub timeout_millis: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(tag = "result", rename_all = "camelCase")]
pub enum Outcome {
    /// `bytes` is the size of the IP packets that passed, if the probe tests that.
    Passed {
        bytes: Option<u32>,
    },
    /// Packets larger than `largest` bytes are lost without an ICMP error, although the Pod sends up to `mtu`.
    LosesLargePackets {
        largest: u32,
        mtu: u32,
    },
    Failed {
        error: String,
    },
}

/// The result of one probe. The response lists them in the request's order.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ProbeResult {
    pub outcome: Outcome,
    /// For [`Probe::Pod`], the link of the node's most specific route to the target, except a default route.
    pub link: Option<String>,
}
