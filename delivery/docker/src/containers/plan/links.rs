//! The environment variables that describe a linked container.

use util::sort::Sort;

use crate::containers::record::Record;

/// The variables in the container `name` for its link `alias` to `target`, which has `address`.
pub(crate) fn variables(name: &str, alias: &str, target: &Record, address: &str) -> Vec<(String, String)> {
    let mut variables = vec![("NAME".to_owned(), format!("/{name}/{alias}"))];
    let ports = target.exposed_ports().filter_map(|port| port.split_once('/'));
    let mut ports: Vec<(&str, u16)> =
        ports.filter_map(|(port, protocol)| Some((protocol, port.parse().ok()?))).collect();
    ports.order_by_key(|&(protocol, port)| (protocol != "tcp", protocol, port));
    for (index, (protocol, port)) in ports.into_iter().enumerate() {
        let url = format!("{protocol}://{address}:{port}");
        variables.extend((index == 0).then(|| ("PORT".to_owned(), url.clone())));
        let prefix = format!("PORT_{port}_{}", protocol.to_uppercase());
        let values = [("", url), ("_ADDR", address.into()), ("_PORT", port.to_string()), ("_PROTO", protocol.into())];
        variables.extend(values.map(|(suffix, value)| (format!("{prefix}{suffix}"), value)));
    }
    let own = target.config.env.iter().filter_map(|variable| variable.split_once('='));
    let own = own.filter(|(name, _)| !["HOME", "PATH"].contains(name));
    variables.extend(own.map(|(name, value)| (format!("ENV_{name}"), value.to_owned())));
    let prefix = alias.to_uppercase().replace('-', "_");
    variables.into_iter().map(|(name, value)| (format!("{prefix}_{name}"), value)).collect()
}
