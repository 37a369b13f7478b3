//! The SSH address of a host: `[USER@]HOST[:PORT]`.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

const MAX_LENGTH: usize = 255;

/// No part starts with a dash or has a shell's special characters, so it is safe in a `ProxyCommand` too.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Target {
    /// A name, an address without brackets, or an alias of the SSH configuration.
    pub host: String,
    pub port: Option<u16>,
    pub user: Option<String>,
}

fn is_word(text: &str, punctuation: &str) -> bool {
    (1..=MAX_LENGTH).contains(&text.len())
        && !text.starts_with('-')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

fn is_ipv6(text: &str) -> bool {
    is_word(text, ":.%_-") && text.split('%').next().is_some_and(|address| address.parse::<Ipv6Addr>().is_ok())
}

impl Target {
    /// Whether a user means this host by the name: its host part, or all of it.
    pub fn is_named(&self, name: &str) -> bool {
        self.host == name || name.parse::<Self>().is_ok_and(|other| other == *self)
    }
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = |part: &str| format!("the {part} is not valid; expected [USER@]HOST[:PORT]");
        let text = text.trim();
        let (user, address) = text.rsplit_once('@').map_or((None, text), |(user, address)| (Some(user), address));
        if user.is_some_and(|user| !is_word(user, "._-@")) {
            return Err(invalid("user"));
        }
        let (host, port) = match address.rsplit_once(':') {
            Some((host, port)) if !is_ipv6(address) && !address.ends_with(']') => {
                (host, Some(port.parse().ok().filter(|port| *port != 0).ok_or_else(|| invalid("port"))?))
            }
            _ => (address, None),
        };
        let host = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        if !is_word(host, "._-+") && !is_ipv6(host) {
            return Err(invalid("host"));
        }
        Ok(Self { host: host.to_owned(), port, user: user.map(str::to_owned) })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(user) = &self.user {
            write!(f, "{user}@")?;
        }
        match self.port {
            Some(port) => f.write_str(&with_port(&self.host, port)),
            None => f.write_str(&self.host),
        }
    }
}

/// `HOST:PORT`, with brackets around an IPv6 address.
pub fn with_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Gives each target without a user the user of the one before it.
pub fn inherit_users<'a>(targets: impl IntoIterator<Item = &'a mut Target>) {
    let mut user = None;
    for target in targets {
        user = target.user.take().or(user);
        target.user.clone_from(&user);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn parses_and_prints_addresses() {
        for (text, user, host, port) in [
            ("pi", None, "pi", None),
            ("me@corp.example@10.0.0.1:2222", Some("me@corp.example"), "10.0.0.1", Some(2222)),
            ("fd00::1:22", None, "fd00::1:22", None),
            ("[fd00::1]", None, "fd00::1", None),
            ("root@[fe80::1%eth0]:22", Some("root"), "fe80::1%eth0", Some(22)),
        ] {
            let target: Target = text.parse().unwrap();
            assert_eq!((target.user.as_deref(), target.host.as_str(), target.port), (user, host, port));
            assert_eq!(target.to_string().parse(), Ok(target));
        }
        for text in ["", "-v", "me@-v", "-l@a", "@a", "a:", "a:0", "a:65536", "a b", "a;b", "me:secret@a", "[a"] {
            assert!(text.parse::<Target>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_user_applies_to_later_hosts() {
        let mut targets = ["a", "x@b", "c", "y@d", "e"].map(|text| text.parse::<Target>().unwrap());
        inherit_users(&mut targets);
        assert_eq!(targets.map(|target| target.to_string()), ["a", "x@b", "x@c", "y@d", "y@e"]);
    }
}
