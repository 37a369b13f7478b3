//! Parsers for annotation values. An error completes the sentence "expected ...".

use std::net::IpAddr;
use std::time::Duration;

use http::{HeaderName, HeaderValue, StatusCode};
use ipnet::IpNet;
use regex::bytes::{Regex, RegexBuilder};

use crate::table::{Protocol, Template};

pub type Parsed<T> = Result<T, &'static str>;

/// Bounds the memory of one regular expression, compiled and as a cache for each thread.
const REGEX_BYTES: usize = 128 << 10;

/// Accepts what Go's `strconv.ParseBool` does.
pub fn boolean(text: &str) -> Parsed<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Ok(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Ok(false),
        _ => Err("true or false"),
    }
}

pub fn number(text: &str) -> Parsed<u32> {
    text.parse().map_err(|_| "a whole number")
}

pub fn seconds(text: &str) -> Parsed<Duration> {
    let seconds = number(text.strip_suffix('s').unwrap_or(text)).ok().filter(|seconds| *seconds > 0);
    seconds.map(|seconds| Duration::from_secs(seconds.into())).ok_or("a positive number of seconds")
}

/// A size in nginx's notation.
pub fn bytes(text: &str) -> Parsed<u64> {
    let lower = text.to_ascii_lowercase();
    let units = [("k", 1 << 10), ("m", 1 << 20), ("g", 1 << 30), ("b", 1)];
    let with_unit = units.into_iter().find_map(|(suffix, unit)| Some((lower.strip_suffix(suffix)?, unit)));
    let (digits, unit) = with_unit.unwrap_or((&lower, 1));
    digits.parse::<u64>().ok().and_then(|count| count.checked_mul(unit)).ok_or("a size such as 512k, 8m or 1g")
}

pub fn ranges(text: &str) -> Parsed<Vec<IpNet>> {
    let range = |item: &str| item.parse().ok().or_else(|| item.parse::<IpAddr>().ok().map(IpNet::from));
    let ranges: Option<Vec<IpNet>> = list(text).map(range).collect();
    ranges.filter(|ranges| !ranges.is_empty()).ok_or("addresses or CIDR ranges, separated by commas")
}

pub fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

pub fn protocol(text: &str) -> Parsed<Protocol> {
    match text.to_ascii_uppercase().as_str() {
        "HTTP" => Ok(Protocol::Http),
        "HTTPS" => Ok(Protocol::Https),
        "GRPC" => Ok(Protocol::Grpc),
        "GRPCS" => Ok(Protocol::Grpcs),
        _ => Err("HTTP, HTTPS, GRPC or GRPCS"),
    }
}

pub fn header_name(text: &str) -> Parsed<HeaderName> {
    text.parse().map_err(|_| "a header name")
}

pub fn header_value(text: &str) -> Parsed<HeaderValue> {
    let value = HeaderValue::from_bytes(text.as_bytes());
    value.ok().filter(|_| !text.contains('$')).ok_or("one line of text without nginx variables")
}

pub fn template(text: &str) -> Parsed<Template> {
    Template::parse(text).ok_or("one line of text with supported nginx variables, such as $host and $request_uri")
}

pub fn is_host_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed);
    text.len() <= 253 && text.split('.').all(is_label)
}

/// `NAME` or `NAMESPACE/NAME`. As by default in ingress-nginx, other namespaces are refused.
pub fn secret_name(reference: &str, namespace: &str) -> Parsed<String> {
    match reference.split_once('/') {
        None => Ok(reference.to_owned()),
        Some((other, name)) if other == namespace => Ok(name.to_owned()),
        Some(_) => Err("a Secret in the Ingress's namespace"),
    }
}

pub fn cookie_name(text: &str) -> Parsed<String> {
    header_name(text).map(|_| text.to_owned()).map_err(|_| "a cookie name")
}

pub fn cookie_attribute(text: &str) -> Parsed<String> {
    let valid = text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b';');
    valid.then(|| text.to_owned()).ok_or("ASCII text without spaces or semicolons")
}

pub fn same_site(text: &str) -> Parsed<String> {
    let known = ["None", "Lax", "Strict"].into_iter().find(|known| known.eq_ignore_ascii_case(text));
    known.map(str::to_owned).ok_or("None, Lax or Strict")
}

pub fn redirect_status(text: &str) -> Parsed<StatusCode> {
    let status = text.parse::<StatusCode>().ok();
    status.filter(|status| (300..=308).contains(&status.as_u16())).ok_or("a status from 300 to 308")
}

pub fn rewrite_target(text: &str) -> Parsed<String> {
    let only_groups = text.split('$').skip(1).all(|rest| rest.starts_with(|next: char| next.is_ascii_digit()));
    let is_path = text.starts_with(['/', '$']) && !text.contains('#');
    let valid = only_groups && is_path && text.is_ascii() && format!("/{text}").parse::<http::Uri>().is_ok();
    valid.then(|| text.to_owned()).ok_or("a URL, or a path whose only variables are $1 to $9")
}

pub fn pattern(text: &str) -> Parsed<Regex> {
    regex(text).map_err(|_| "a regular expression without look-around or backreferences")
}

/// Compiles a regular expression within the memory limit. The error is one line.
///
/// It matches bytes, as in nginx. With Unicode classes, `\w{1,64}` alone would take megabytes.
pub fn regex(text: &str) -> Result<Regex, String> {
    let built = RegexBuilder::new(text).unicode(false).size_limit(REGEX_BYTES).dfa_size_limit(REGEX_BYTES).build();
    built.map_err(|error| error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned())
}
