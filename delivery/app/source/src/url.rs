//! Pure: the address of a Git repository or of charts. Only transports that go over the network are accepted.

const MAX_LENGTH: usize = 2048;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    Http,
    Https,
    Ssh,
    Oci,
}

/// It contains no password, so it can be shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    pub text: String,
    pub scheme: Scheme,
    /// In lower case, and without brackets.
    pub host: String,
    /// The host and port as they were written.
    pub authority: String,
    /// Where the path begins in `text`.
    path_start: usize,
}

impl Url {
    /// Accepts `SCHEME://HOST[:PORT]/PATH`, and `USER@HOST:PATH` for SSH. Errors do not quote the text.
    pub fn parse(text: &str) -> Result<Self, String> {
        const FORMS: &str = "it must begin with https://, http:// or ssh://, or be USER@HOST:PATH";
        if text.len() > MAX_LENGTH || text.contains(|c: char| c.is_whitespace() || c.is_control() || c == '\\') {
            return Err(format!("it must have at most {MAX_LENGTH} characters, and no space or backslash"));
        }
        let (scheme, authority, path) = match text.split_once("://") {
            Some((scheme, rest)) => {
                let scheme = match scheme {
                    "http" => Scheme::Http,
                    "https" => Scheme::Https,
                    "ssh" => Scheme::Ssh,
                    "oci" => Scheme::Oci,
                    _ => return Err(FORMS.into()),
                };
                let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                (scheme, authority, path)
            }
            None => match text.split_once(':') {
                Some((authority, path)) if authority.contains('@') && !path.starts_with([':', '-']) => {
                    (Scheme::Ssh, authority, path)
                }
                _ => return Err(FORMS.into()),
            },
        };
        let (user, authority) = authority.rsplit_once('@').map_or((None, authority), |(user, rest)| (Some(user), rest));
        if user.is_some_and(|user| scheme != Scheme::Ssh || !is_word(user)) {
            return Err("it must not contain credentials; put them in a Secret, and name that in secretRef".into());
        }
        if path.contains(['?', '#']) {
            return Err("it must not have a query or a fragment".into());
        }
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.contains(']') => (host, Some(port)),
            _ => (authority, None),
        };
        let address = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let is_host = address.map_or(is_word(host), |address| address.parse::<std::net::Ipv6Addr>().is_ok());
        if !is_host || port.is_some_and(|port| port.parse::<u16>().is_err()) {
            return Err("its host or port is invalid".into());
        }
        let (host, authority) = (address.unwrap_or(host).to_ascii_lowercase(), authority.to_owned());
        Ok(Self { text: text.to_owned(), scheme, host, authority, path_start: text.len() - path.len() })
    }

    /// Everything before the path.
    pub fn origin(&self) -> &str {
        &self.text[..self.path_start]
    }

    /// Whether credentials for one may be sent to the other.
    pub fn is_same_server(&self, other: &Self) -> bool {
        self.scheme == other.scheme && self.authority.eq_ignore_ascii_case(&other.authority)
    }

    /// The last part of the path, without `.git`.
    pub fn name(&self) -> &str {
        self.text[self.path_start..].trim_end_matches('/').rsplit('/').next().unwrap_or("").trim_end_matches(".git")
    }

    /// The address of a submodule, which may be relative to this one.
    pub fn join(&self, other: &str) -> Result<Self, String> {
        if !other.starts_with("../") && !other.starts_with("./") {
            return Self::parse(other);
        }
        let path = dockerfile::path::clean(&format!("{}/{other}", &self.text[self.path_start..]));
        Self::parse(&format!("{}{path}", self.origin()))
    }
}

/// The host and path of an address, which its other transports share. Text that is no address stays as it is.
pub fn location(text: &str) -> String {
    let Ok(url) = Url::parse(text) else { return util::redact::url(text).into_owned() };
    format!("{}/{}", url.host, url.text[url.path_start..].trim_matches('/').trim_end_matches(".git"))
}

/// A user or host name that no program can take for an option.
fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.starts_with('-') && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn network_addresses_are_accepted() {
        for (text, scheme, host, joined) in [
            ("https://Git.example/a/shop.git", Scheme::Https, "git.example", "https://Git.example/a/lib.git"),
            ("http://[fd00::1]:3000/shop/", Scheme::Http, "fd00::1", "http://[fd00::1]:3000/lib.git"),
            ("ssh://git@host:2222/a/shop.git", Scheme::Ssh, "host", "ssh://git@host:2222/a/lib.git"),
            ("git@host:a/shop.git", Scheme::Ssh, "host", "git@host:a/lib.git"),
            ("git@host:shop", Scheme::Ssh, "host", "git@host:lib.git"),
        ] {
            let url = Url::parse(text).unwrap();
            assert_eq!((url.scheme, url.host.as_str(), url.name()), (scheme, host, "shop"), "{text}");
            let submodule = url.join("../lib.git").unwrap();
            assert_eq!(submodule.text, joined);
            assert!(submodule.is_same_server(&url) && !url.join("https://other/x").unwrap().is_same_server(&url));
        }
    }

    #[test]
    fn other_addresses_are_refused_without_quoting_them() {
        let local = ["", "/srv/shop", "../shop", "file:///srv/shop", "ext::sh", "fd::3", "git://host/a", "host/a"];
        let options = ["-u@host:a", "ssh://-oX=y/a", "git@host:-a", "a@b::c", "https://host:x/a", "https://host/a b"];
        let secret = ["https://me:s3cret@host/a", "https://s3cret@host/a", "https://me:s3cret/x@host/a"];
        let more = ["ssh://git:s3cret@host/a", "https://host/a?token=s3cret", "me:s3cret@host/a"];
        for text in local.iter().chain(&options).chain(&secret).chain(&more) {
            assert!(!Url::parse(text).unwrap_err().contains("s3cret"), "{text}");
        }
    }
}
