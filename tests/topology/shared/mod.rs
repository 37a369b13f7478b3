//! Features that cross machines, from each role to each role and through a server that does not lead. All these tests
//! use one cluster; [`testkit::shared::Shared`] has the rules for that.

mod access;
mod client;
mod delivery;
mod distribution;
mod monitor;
mod mounts;
mod network;
mod populator;
mod proxying;
mod reader;
mod storage;
mod streams;
mod support;
mod tour;

use super::COX;
