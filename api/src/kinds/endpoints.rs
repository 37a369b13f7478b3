//! Endpoints and EndpointSlices.

use std::net::IpAddr;

use ::json::Value;
use smallvec::SmallVec;

use super::check::{immutable, messages, one_of, optional, optional_one_of, set};
use super::json::{default, default_object, default_text, each_mut, get, int, list, objects, same, text, texts};
use super::{json, prepare};
use crate::field::{ErrorList, FieldError, Path};
use crate::kinds::seen::Seen;
use crate::table::Hooks;
use crate::{Object, names, object};

const PROTOCOLS: [&str; 3] = ["SCTP", "TCP", "UDP"];
/// Bounds of one slice.
const MAX_ENDPOINTS: usize = 1000;
const MAX_PORTS: usize = 20_000;
const MAX_ADDRESSES: usize = 100;
const MAX_HINTS: usize = 8;

pub fn endpoints_hooks() -> Hooks {
    Hooks {
        default: Some(default_endpoints),
        prepare: Some(prepare::nothing),
        validate: Some(endpoints),
        warnings: Some(endpoints_warnings),
        ..Hooks::default()
    }
}

pub fn slice_hooks() -> Hooks {
    Hooks {
        default: Some(default_slice),
        prepare: Some(prepare_slice),
        validate: Some(slice),
        warnings: Some(slice_warnings),
        ..Hooks::default()
    }
}

fn default_endpoints(endpoints: &mut Object) {
    each_mut(endpoints, "subsets", |subset| {
        each_mut(subset, "ports", |port| default_text(port, "protocol", "TCP"));
    });
}

fn default_slice(slice: &mut Object) {
    for key in ["endpoints", "ports"] {
        slice.entry(key).or_insert(Value::Null);
    }
    each_mut(slice, "endpoints", |endpoint| default_object(endpoint, "conditions"));
    each_mut(slice, "ports", |port| {
        default(port, "name", "");
        default(port, "protocol", "TCP");
    });
}

/// The generation counts every change but of the metadata other than labels.
fn prepare_slice(new: &mut Object, old: Option<&Object>, _subresource: &str) {
    ["endpoints", "ports"].iter().for_each(|key| prepare::null_if_empty(new, key));
    let labels = |o: &Object| object::metadata(o).and_then(|m| get(m, "labels")).cloned();
    prepare::generation(new, old, |new, old| {
        ["addressType", "endpoints", "ports"].iter().any(|key| get(new, key) != get(old, key))
            || labels(new) != labels(old)
    });
    // A field of the version before v1, which is read only.
    if old.is_none_or(|old| !same(new, old, "endpoints")) {
        each_mut(new, "endpoints", |endpoint| {
            endpoint.remove("deprecatedTopology");
        });
    }
}

/// Whether the controllers of the cluster wrote this: they need no advice.
fn is_managed(new: &Object, label: &str, controllers: &[&str]) -> bool {
    let manager =
        object::metadata(new).and_then(|m| json::object(m, "labels")).map_or("", |labels| text(labels, label));
    controllers.contains(&manager)
}

fn endpoints_warnings(new: &Object, _old: Option<&Object>, _subresource: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    if is_managed(new, "endpoints.kubernetes.io/managed-by", &["endpoint-controller"]) {
        return warnings;
    }
    for (i, subset) in objects(new, "subsets") {
        for key in ["addresses", "notReadyAddresses"] {
            for (j, endpoint) in objects(subset, key) {
                let path = Path::new("subsets").index(i).child(key).index(j).child("ip");
                warnings.extend(names::ip_warning(text(endpoint, "ip"), &path));
            }
        }
    }
    warnings
}

fn slice_warnings(new: &Object, old: Option<&Object>, _subresource: &str) -> Vec<String> {
    const CONTROLLERS: [&str; 2] = ["endpointslice-controller.k8s.io", "endpointslicemirroring-controller.k8s.io"];
    let mut warnings = Vec::new();
    if old.is_none() && text(new, "addressType") == "FQDN" {
        warnings.push("spec.addressType: FQDN endpoints are deprecated".to_owned());
    }
    if is_managed(new, "endpointslice.kubernetes.io/managed-by", &CONTROLLERS) {
        return warnings;
    }
    for (i, endpoint) in objects(new, "endpoints") {
        for (j, address) in texts(endpoint, "addresses") {
            let path = Path::new("endpoints").index(i).child("addresses").index(j);
            warnings.extend(names::ip_warning(address, &path));
        }
    }
    warnings
}

/// Addresses that lead nowhere from other nodes cannot be endpoints, nor external addresses of Services.
pub fn address(value: &str, path: &Path, errors: &mut ErrorList) {
    let Some(address) = names::parse_ip(value).map(|ip| ip.to_canonical()) else {
        errors.push(FieldError::invalid(path, value, "must be a valid IP address"));
        return;
    };
    let (link_local, link_local_multicast) = match address {
        IpAddr::V4(v4) => (v4.is_link_local(), v4.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(v6) => (v6.is_unicast_link_local(), v6.segments()[0] & 0xff0f == 0xff02),
    };
    let detail = if address.is_unspecified() {
        format!("may not be unspecified ({value})")
    } else if address.is_loopback() {
        "may not be in the loopback range (127.0.0.0/8, ::1/128)".to_owned()
    } else if link_local {
        "may not be in the link-local range (169.254.0.0/16, fe80::/10)".to_owned()
    } else if link_local_multicast {
        "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)".to_owned()
    } else {
        return;
    };
    errors.push(FieldError::invalid(path, value, detail));
}

fn endpoints(new: &Object, old: Option<&Object>, _subresource: &str, errors: &mut ErrorList) {
    if old.is_some_and(|old| get(old, "subsets") == get(new, "subsets")) {
        return;
    }
    for (i, subset) in objects(new, "subsets") {
        let path = Path::new("subsets").index(i);
        if list(subset, "addresses").is_empty() && list(subset, "notReadyAddresses").is_empty() {
            errors.push(FieldError::required(&path, "must specify `addresses` or `notReadyAddresses`"));
        }
        for key in ["addresses", "notReadyAddresses"] {
            for (j, endpoint) in objects(subset, key) {
                let path = path.child(key).index(j);
                let ip = text(endpoint, "ip");
                messages(ip, &path.child("ip"), names::ip_legacy(ip), errors);
                optional(endpoint, "hostname", &path, names::dns1123_label, errors);
                set(endpoint, "nodeName", &path, names::dns1123_subdomain, errors);
                address(ip, &path.child("ip"), errors);
            }
        }
        let several = list(subset, "ports").len() > 1;
        for (j, port) in objects(subset, "ports") {
            let path = path.child("ports").index(j);
            if several && text(port, "name").is_empty() {
                errors.push(FieldError::required(&path.child("name"), ""));
            }
            optional(port, "name", &path, names::dns1123_label, errors);
            let number = int(port, "port").unwrap_or(0);
            for message in names::port_number(number) {
                errors.push(FieldError::invalid(&path.child("port"), number, message));
            }
            one_of(port, "protocol", &PROTOCOLS, &path, errors);
            set(port, "appProtocol", &path, names::qualified_name, errors);
        }
    }
}

fn slice(new: &Object, old: Option<&Object>, _subresource: &str, errors: &mut ErrorList) {
    let root = Path::root();
    one_of(new, "addressType", &["FQDN", "IPv4", "IPv6"], &root, errors);
    slice_ports(new, errors);
    if let Some(old) = old {
        immutable(new, old, "addressType", &root, errors);
        if get(old, "endpoints") == get(new, "endpoints") {
            return;
        }
    }
    let path = Path::new("endpoints");
    let count = list(new, "endpoints").len();
    if count > MAX_ENDPOINTS {
        errors.push(FieldError::too_many(&path, count, MAX_ENDPOINTS));
        return;
    }
    for (i, endpoint) in objects(new, "endpoints") {
        slice_endpoint(endpoint, text(new, "addressType"), &path.index(i), errors);
    }
}

fn slice_ports(slice: &Object, errors: &mut ErrorList) {
    let path = Path::new("ports");
    let count = list(slice, "ports").len();
    if count > MAX_PORTS {
        errors.push(FieldError::too_many(&path, count, MAX_PORTS));
        return;
    }
    let mut seen = Seen::new();
    for (i, port) in objects(slice, "ports") {
        let path = path.index(i);
        let name = text(port, "name");
        optional(port, "name", &path, names::dns1123_label, errors);
        if seen.contains(&name) {
            errors.push(FieldError::duplicate(&path.child("name"), name));
        }
        seen.push(name);
        optional_one_of(port, "protocol", &PROTOCOLS, &path, errors);
        set(port, "appProtocol", &path, names::qualified_name, errors);
    }
}

fn slice_endpoint(endpoint: &Object, family: &str, path: &Path, errors: &mut ErrorList) {
    let addresses = path.child("addresses");
    let count = list(endpoint, "addresses").len();
    if count == 0 {
        errors.push(FieldError::required(&addresses, "must contain at least 1 address"));
    } else if count > MAX_ADDRESSES {
        errors.push(FieldError::too_many(&addresses, count, MAX_ADDRESSES));
    }
    for (i, value) in texts(endpoint, "addresses") {
        let path = addresses.index(i);
        let (found, is_six) = match family {
            "IPv4" => (names::ip_legacy(value), false),
            "IPv6" => (names::ip(value), true),
            "FQDN" => {
                domain_name(value, &path, errors);
                continue;
            }
            _ => continue,
        };
        if !found.is_empty() {
            messages(value, &path, found, errors);
            continue;
        }
        if names::parse_ip(value).is_some_and(|ip| ip.is_ipv6() != is_six) {
            errors.push(FieldError::invalid(&addresses, value, format!("must be an {family} address")));
        }
        address(value, &path, errors);
    }
    set(endpoint, "nodeName", path, names::dns1123_subdomain, errors);
    set(endpoint, "hostname", path, names::dns1123_label, errors);
    if let Some(hints) = json::object(endpoint, "hints") {
        let path = path.child("hints");
        if hint(hints, "forZones", names::label_value, &path, errors) {
            hint(hints, "forNodes", names::dns1123_subdomain, &path, errors);
        }
    }
}

/// For whom an endpoint is meant. Returns whether there are few enough.
fn hint(hints: &Object, key: &str, rule: fn(&str) -> Vec<String>, path: &Path, errors: &mut ErrorList) -> bool {
    let path = path.child(key);
    let count = list(hints, key).len();
    if count > MAX_HINTS {
        errors.push(FieldError::too_many(&path, count, MAX_HINTS));
        return false;
    }
    let mut seen: SmallVec<&str, MAX_HINTS> = SmallVec::new();
    for (i, one) in objects(hints, key) {
        let (path, name) = (path.index(i).child("name"), text(one, "name"));
        if seen.contains(&name) {
            errors.push(FieldError::duplicate(&path, name));
        }
        seen.push(name);
        messages(name, &path, rule(name), errors);
    }
    true
}

/// A name of two labels or more; the dot of the root may follow.
fn domain_name(value: &str, path: &Path, errors: &mut ErrorList) {
    if value.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    let name = value.strip_suffix('.').unwrap_or(value);
    let found = names::dns1123_subdomain(name);
    let label = name.split('.').find(|label| !names::dns1123_label(label).is_empty());
    let (shown, detail) = match label {
        _ if !found.is_empty() => (name, found.join(",")),
        _ if !name.contains('.') => {
            (name, "should be a domain with at least two segments separated by dots".to_owned())
        }
        Some(label) => (label, names::dns1123_label(label).join(",")),
        None => return,
    };
    errors.push(FieldError::invalid(path, shown, detail));
}
