//! Typed reads of the parts of an OCI specification that are adjusted after it has been built.

use serde::Deserialize;
use serde_json::Value;

/// What adjustments read of a whole specification.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Specification<'a> {
    pub process: Process,
    #[serde(borrow)]
    pub mounts: Vec<Mount<'a>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Process {
    pub user: User,
}

#[derive(Default, Deserialize)]
pub(crate) struct User {
    pub uid: Option<i64>,
    pub gid: Option<i64>,
}

/// An item of `mounts`.
#[derive(Default, Deserialize)]
pub(crate) struct Mount<'a> {
    #[serde(rename = "type")]
    pub kind: Option<&'a str>,
    pub source: Option<&'a str>,
    pub destination: Option<&'a str>,
}

/// An item of `linux.devices`.
#[derive(Default, Deserialize)]
pub(crate) struct Device<'a> {
    pub path: &'a str,
}

/// An item of `linux.namespaces`.
#[derive(Default, Deserialize)]
pub(crate) struct Namespace<'a> {
    #[serde(rename = "type")]
    pub kind: &'a str,
    pub path: Option<&'a str>,
}

/// Reads one of these types. A value of another shape reads as empty.
pub(crate) fn read<'a, T: Deserialize<'a> + Default>(value: &'a Value) -> T {
    T::deserialize(value).unwrap_or_default()
}
