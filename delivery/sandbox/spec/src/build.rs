//! The network options and the capabilities of a build, which a client knows too.

use std::net::IpAddr;

/// The capabilities that an isolated step lacks. Raw sockets would bypass its firewall, and a user namespace cannot
/// create devices.
pub const ISOLATED_DROPS: [&str; 2] = ["NET_RAW", "MKNOD"];

/// The network of RUN steps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NetworkMode {
    /// An own namespace, connected by [`crate::Network`].
    #[default]
    Default,
    /// An own namespace with only a loopback interface.
    None,
    /// The node's namespace.
    Host,
}

impl std::str::FromStr for NetworkMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "" | "default" | "bridge" => Ok(Self::Default),
            "none" => Ok(Self::None),
            "host" => Ok(Self::Host),
            _ => Err(format!("network mode {text:?} is not supported for builds: use default, none or host")),
        }
    }
}

/// Parses `NAME:ADDRESS` or `NAME=ADDRESS`, as `--add-host` takes it. The address `host-gateway` becomes `None`.
pub fn parse_extra_host(text: &str) -> Result<(String, Option<IpAddr>), String> {
    let invalid = || format!("invalid extra host {text:?}: expected NAME:ADDRESS");
    let (name, address) = text.split_once('=').or_else(|| text.split_once(':')).ok_or_else(invalid)?;
    if name.is_empty() || name.contains(char::is_whitespace) {
        return Err(invalid());
    }
    let address = (address != "host-gateway").then(|| address.trim_matches(['[', ']']).parse());
    Ok((name.to_owned(), address.transpose().map_err(|_| invalid())?))
}
