//! What differs between the two users of the announcer: load balancer addresses and the API address.

use super::plan::Timing;
use crate::config::table_name;
use crate::node::link_name;

/// Each scope has its own link and tables, so neither inherits or releases the other's addresses.
#[derive(Clone, Debug)]
pub struct Scope {
    /// The empty bridge to which the addresses are routed.
    pub link: String,
    /// The name of the fence's tables.
    pub table: String,
    pub timing: Timing,
    /// What messages call such an address, and the flag that sets it.
    pub noun: &'static str,
    pub flag: &'static str,
}

impl Scope {
    pub fn load_balancer(cluster_id: &str) -> Self {
        Self {
            link: link_name(cluster_id, "lb"),
            table: format!("{}-lb", table_name(cluster_id)),
            timing: Timing::LOAD_BALANCER,
            noun: "load balancer address",
            flag: "--load-balancer-range",
        }
    }

    pub fn api(cluster_id: &str) -> Self {
        Self {
            link: link_name(cluster_id, "ap"),
            table: format!("{}-api", table_name(cluster_id)),
            timing: Timing::API,
            noun: "API address",
            flag: "--api-address",
        }
    }
}
