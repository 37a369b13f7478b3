//! The flags of the commands that run a node or a component. The other sources of settings derive from them.

pub mod aggregation;
pub mod api_server;
pub mod audit;
pub mod boolean;
pub mod common;
pub mod controllers;
pub mod fairness;
pub mod history;
pub mod ingress;
pub mod login;
pub mod modes;
pub mod network;
pub mod node;
pub mod schedules;
pub mod settings;
pub mod store_timing;
pub mod time;
pub mod tolerations;
