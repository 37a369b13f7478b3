//! URLs, as Go's `net/url` takes them apart.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Context, Row, text};
use crate::value::{Fault, Key, Map, Opaque, Outcome, Text, Value};

pub const ROWS: &[Row] = &[
    Row::new("url", "string_to_url", "(string) -> URL", |_, args| {
        let url = Url::parse(text(&args[0])?);
        let url = url.map_err(|wrong| Fault::new(format!("URL parse error during conversion from string: {wrong}")))?;
        Ok(Value::Opaque(Arc::new(url)))
    }),
    Row::new("isURL", "is_url_string", "(string) -> bool", |_, args| {
        Ok(Value::Bool(Url::parse(text(&args[0])?).is_ok()))
    }),
    Row::new("getScheme", "url_get_scheme", "URL.() -> string", |_, args| part(args, |url| url.scheme.clone())),
    Row::new("getHost", "url_get_host", "URL.() -> string", |_, args| part(args, |url| url.host.clone())),
    Row::new("getHostname", "url_get_hostname", "URL.() -> string", |_, args| part(args, |url| url.host_and_port().0)),
    Row::new("getPort", "url_get_port", "URL.() -> string", |_, args| part(args, |url| url.host_and_port().1)),
    Row::new("getEscapedPath", "url_get_escaped_path", "URL.() -> string", |_, args| {
        part(args, |url| url.path.clone())
    }),
    Row::new("getQuery", "url_get_query", "URL.() -> map<string, list<string>>", query),
];

/// What Go says of a text that is no absolute URI and no absolute path; `None` if it is one.
pub fn uri_error(written: &str) -> Option<String> {
    Url::parse(written).err()
}

#[derive(Debug, PartialEq, Eq)]
struct Url {
    scheme: String,
    user: String,
    host: String,
    /// With its escapes.
    path: String,
    query: String,
    fragment: String,
}

impl Opaque for Url {
    fn type_name(&self) -> &'static str {
        "kubernetes.URL"
    }

    fn equals(&self, other: &dyn Opaque) -> bool {
        other.as_any().downcast_ref() == Some(self)
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

fn part<'a>(args: &[Value<'a>], part: fn(&Url) -> String) -> Outcome<'a> {
    args[0].opaque::<Url>().map(|url| part(url).into()).ok_or_else(Fault::no_such_overload)
}

/// The parameters; those that are written wrongly are left out.
fn query<'a>(_: &Context<'_>, args: &mut [Value<'a>]) -> Outcome<'a> {
    let url = args[0].opaque::<Url>().ok_or_else(Fault::no_such_overload)?;
    let mut values: BTreeMap<Key<'a>, Vec<Value<'a>>> = BTreeMap::new();
    for pair in url.query.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';')) {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        if let (Ok(key), Ok(value)) = (unescape(&key.replace('+', " ")), unescape(&value.replace('+', " "))) {
            values.entry(Key::String(Text::from(key))).or_default().push(value.into());
        }
    }
    let values = values.into_iter().map(|(key, values)| (key, values.into())).collect();
    Ok(Value::Map(Map::Values(Arc::new(values))))
}

impl Url {
    /// Reads what `url.ParseRequestURI` takes: an absolute URI or an absolute path.
    fn parse(written: &str) -> Result<Self, String> {
        let wrong = |why: &str| format!("parse {written:?}: {why}");
        if written.is_empty() {
            return Err(wrong("empty url"));
        }
        if written.bytes().any(|b| b < b' ' || b == 0x7f) {
            return Err(wrong("net/url: invalid control character in URL"));
        }
        let (rest, fragment) = written.split_once('#').unwrap_or((written, ""));
        let (scheme, rest) = split_scheme(rest).ok_or_else(|| wrong("missing protocol scheme"))?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        if !rest.starts_with('/') && scheme.is_empty() && rest != "*" {
            return Err(wrong("invalid URI for request"));
        }
        let is_rooted = rest.starts_with('/');
        let (authority, path) = match rest.strip_prefix("//").filter(|_| !scheme.is_empty()) {
            Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
            None => ("", rest),
        };
        let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        if !user.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._:~!$&'()*+,;=%@".contains(&b)) {
            return Err(wrong("net/url: invalid userinfo"));
        }
        Ok(Self {
            scheme: scheme.to_ascii_lowercase(),
            user: user.to_owned(),
            host: host_of(host).map_err(|why| wrong(&why))?,
            // What follows a scheme without a slash is no path.
            path: if is_rooted || scheme.is_empty() {
                escaped(path).map_err(|why| wrong(&why))?
            } else {
                String::new()
            },
            query: query.to_owned(),
            fragment: if is_rooted { fragment.to_owned() } else { format!("{rest}#{fragment}") },
        })
    }

    fn host_and_port(&self) -> (String, String) {
        let end = self.host.rfind(']').map_or(0, |at| at + 1);
        let (host, port) = match self.host[end..].rfind(':') {
            Some(at) => (&self.host[..end + at], &self.host[end + at + 1..]),
            None => (self.host.as_str(), ""),
        };
        let name = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        (name.to_owned(), port.to_owned())
    }
}

/// The scheme, which may be missing, and the rest; `None` if the text begins with a colon.
fn split_scheme(text: &str) -> Option<(&str, &str)> {
    for (at, c) in text.char_indices() {
        match c {
            'a'..='z' | 'A'..='Z' => {}
            '0'..='9' | '+' | '-' | '.' if at > 0 => {}
            ':' if at == 0 => return None,
            ':' => return Some((&text[..at], &text[at + 1..])),
            _ => break,
        }
    }
    Some(("", text))
}

fn unescape(text: &str) -> Result<String, String> {
    if let Some(at) = util::percent::find_malformed(text) {
        let shown: String = text[at..].chars().take(3).collect();
        return Err(format!("invalid URL escape {shown:?}"));
    }
    Ok(util::percent::decode_lossy(text).into_owned())
}

/// A path with escapes where it needs them: as it was written, if that was good.
fn escaped(path: &str) -> Result<String, String> {
    let plain = unescape(path)?;
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b"-_.~$&+,/:;=@".contains(&b);
    if path.bytes().all(|b| is_plain(b) || b"!'()*[]%".contains(&b)) {
        return Ok(path.to_owned());
    }
    let mut out = String::with_capacity(path.len() * 2);
    for byte in plain.bytes() {
        if is_plain(byte) { out.push(char::from(byte)) } else { out.push_str(&format!("%{byte:02X}")) }
    }
    Ok(out)
}

/// A host with its port, without escapes.
fn host_of(host: &str) -> Result<String, String> {
    let port = match host.strip_prefix('[') {
        Some(_) => match host.rfind(']') {
            Some(at) => &host[at + 1..],
            None => return Err("missing ']' in host".to_owned()),
        },
        None => host.rfind(':').map_or("", |at| &host[at..]),
    };
    let is_port =
        port.is_empty() || port.strip_prefix(':').is_some_and(|port| port.bytes().all(|b| b.is_ascii_digit()));
    if !is_port {
        return Err(format!("invalid port {port:?} after host"));
    }
    if let Some(bad) =
        host.chars().find(|c| c.is_ascii() && !c.is_ascii_alphanumeric() && !"-_.~!$&'()*+,;=:[]<>\"%".contains(*c))
    {
        return Err(format!("invalid character {:?} in host name", bad.to_string()));
    }
    unescape(host)
}
