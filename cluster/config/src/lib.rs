//! The settings that a cluster is started with, as plain data: their flags, sources, rules and stored forms.
//!
//! A workstation checks them too, so this crate depends on no component. `startup` turns them into their options.

pub mod api_address;
pub mod args;
pub mod backup_target;
pub mod data_dir;
pub mod disable;
pub mod dual_stack;
pub mod external_etcd;
pub mod file;
pub mod k3s;
pub mod load;
pub mod mode;
pub mod network;
pub mod node_metadata;
pub mod ranges;
pub mod record;
pub mod registries;
pub mod resolve;
pub mod rules;
pub mod schema;
pub mod secrets;
pub mod setting;
pub mod shared;
pub mod values;
pub mod variables;
pub mod yaml;
