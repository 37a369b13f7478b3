//! Public sites on real clusters: certificates, proxies, logins and the Gateway API.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::disallowed_methods)]

mod certificates;
mod gateway;
mod login;
mod restart;
mod sites;

const COX: &str = env!("CARGO_BIN_EXE_cox");
