//! The HTTP client for servers outside the cluster: registries, S3, certificate authorities, forges and downloads.
//!
//! No other crate depends on reqwest, so every such request follows this policy:
//!
//! | Subject | Policy | Exception |
//! |---|---|---|
//! | Proxy | The environment's, except for this machine; see [`proxy`] | [`Builder::direct`] |
//! | CAs | The system's, verified as Go does and read only for HTTPS | [`Builder::verifier`], [`Builder::tls`] |
//! | Timeouts | 30 s to connect, and a [`Timeout`] that the caller must choose | [`Builder::connect_timeout`] |
//! | Redirects | Not followed | [`Builder::follow_redirects`] |
//! | Size | [`read`] takes a limit. A caller that streams a body to disk counts the bytes itself | |

mod body;
mod client;
mod failure;
pub mod proxy;
#[cfg(test)]
mod tests;

pub use body::{ReadError, read};
pub use client::{AddressError, BuildError, Builder, Client, MAX_REDIRECTS, Timeout, is_loopback};
pub use failure::{is_reset, rejection, root_cause};
pub use reqwest::{Body, Error, Method, Request, RequestBuilder, Response, StatusCode, Url, header};
