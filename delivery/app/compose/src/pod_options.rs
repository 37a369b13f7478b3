//! The keys that the kubelet applies by an annotation, because a Pod has no field for them.

use semantics::compose::{PodOptions, ULIMITS, Ulimit, is_hostname};

use crate::container::{is_numeric, user};
use crate::context::Findings;
use crate::images::Image;
use crate::model::Service;
use crate::names::label;
use crate::storage::Storage;

pub(crate) fn of(
    name: &str,
    service: &Service,
    image: &Image,
    storage: &Storage,
    findings: &mut Findings,
) -> PodOptions {
    let mut ulimits = Vec::new();
    for (limit, value) in &service.ulimits {
        let (soft, hard) = value.soft_and_hard();
        if ULIMITS.contains(&limit.as_str()) {
            ulimits.push(Ulimit { name: limit.clone(), soft, hard });
        } else {
            findings.refuse(name, format!("a Pod cannot set `{limit}` in `ulimits`; remove it"));
        }
    }
    let hostname = service.hostname.clone().filter(|it| !it.is_empty() && label(it) != *it);
    let node_aliases: Vec<String> = service.node_aliases().map(str::to_owned).collect();
    for invalid in hostname.iter().chain(&node_aliases).filter(|it| !is_hostname(it)) {
        let rule = "at most 63 letters, digits, `-`, `_` and `.`";
        findings.refuse(name, format!("the host name {invalid} must have {rule}"));
    }
    PodOptions {
        container: label(name),
        user: user(service, image).filter(|user| !is_numeric(user)).map(str::to_owned),
        hostname: hostname.filter(|_| !service.is_on_host_network()),
        stop_signal: service.stop_signal.clone(),
        ulimits,
        node_aliases,
        filled: storage.filled_by_node.clone(),
        synced: storage.synced.clone(),
    }
}
