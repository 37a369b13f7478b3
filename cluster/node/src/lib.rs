//! Starts a node's components (runtime, kubelet, proxy, DNS, Ingress), and removes what they leave behind.

mod address;
pub mod chaos;
pub mod components;
mod disabled;
mod dns;
mod dns_pod;
pub mod evidence;
pub mod firewall;
pub mod history;
pub mod ingress;
mod kubelet_dir;
pub mod kubelet_port;
pub mod late_address;
mod monitor;
pub mod moved;
pub mod network_plugin;
mod network_policy;
mod pod_logs;
pub mod problems;
pub mod readiness;
pub mod ready;
pub mod restart;
pub mod start_report;
pub mod transfer;
mod transient;
mod usage;
