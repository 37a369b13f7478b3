//! Certificates for the routes that other namespaces attach to a listener without a hostname.
//!
//! Each such namespace, a tenant, gets one Secret of its own for each Gateway. So it orders with its own DNS zones and
//! its own share of the account, and cannot fill or break another's certificate. It can write that Secret, which is
//! therefore served only for the hosts that it owns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::NamespacedName;
use rustls::sign::CertifiedKey;

use super::applications::route_hosts;
use super::attach::Route;
use super::listeners::Gateway;
use super::object::{Id, Object};
use super::owners::{Owners, Share};
use super::references::References;
use crate::plan::certificates::{Application, asks};
use crate::plan::secrets::{Credential, Usage, dns_names};
use crate::table::short_hash;

/// What one namespace has on a listener.
#[derive(Default)]
pub(super) struct Tenant<'a> {
    /// The hosts that it owns, and that its certificate is served for.
    pub hosts: BTreeSet<&'a str>,
    /// `None` until it is issued.
    pub certificate: Option<Arc<CertifiedKey>>,
}

/// The name of the Secret in each tenant's namespace.
fn secret_name(gateway: &Object) -> String {
    format!("cox-gateway-{:08x}", short_hash(&gateway.id.key.to_string()) >> 64)
}

/// Records the tenants in the listeners of a Gateway that asks for certificates, and adds their hosts to the
/// applications of their routes. `index` is the Gateway's position, by which the routes refer to it.
pub(super) fn admit<'a>(
    gateway: &mut Gateway<'a>,
    index: usize,
    routes: &[Route<'a>],
    owners: &Owners<'_>,
    references: &mut References<'_>,
    applications: &mut BTreeMap<Id, Application>,
) {
    let (object, secret) = (gateway.object, secret_name(gateway.object));
    for position in (0..gateway.listeners.len()).filter(|_| asks(&object.annotations)) {
        let hosts = route_hosts(gateway, index, position, routes);
        let is_owner = |host: &str, route: &Object| matches!(owners.share(host, route.namespace()), Share::Whole);
        let (own, foreign): (Vec<_>, Vec<_>) = hosts.iter().partition(|(_, it)| it.namespace() == object.namespace());
        let own: BTreeSet<&str> = own.iter().map(|&&(host, _)| host).collect();
        let owned: BTreeSet<&str> = foreign.iter().filter(|it| is_owner(it.0, it.1)).map(|it| it.0).collect();
        let listener = &mut gateway.listeners[position];
        // An exact name does not count: it may be left from a deleted route, and then is not renewed.
        let mut wildcards: Vec<String> = listener.certificates.iter().flat_map(|key| dns_names(key)).collect();
        wildcards.retain(|name| name.starts_with("*."));
        for &(host, route) in foreign {
            if own.contains(host) || wildcards.iter().any(|name| acme::covers(name, host)) {
                continue;
            }
            if is_owner(host, route) {
                listener.tenants.entry(route.namespace()).or_default().hosts.insert(host);
            } else if owned.contains(host) {
                continue;
            }
            // A host of another namespace is refused later, with the reason.
            let new = || Application::of_route(route.id.kind.name(), &route.id.key, &route.uid, route.created);
            applications.entry(route.id.clone()).or_insert_with(new).names.push((secret.clone(), host.to_owned()));
        }
        for (namespace, tenant) in &mut listener.tenants {
            let copy = references.credential(&NamespacedName::new(namespace, &secret), Usage::Tls);
            if let Ok(Credential::Certificate(key)) = copy.as_deref() {
                tenant.certificate = Some(Arc::clone(key));
            }
        }
        // Nothing is ordered for the listener's own Secret then, so it is no fault that it does not exist.
        if own.is_empty() && !listener.tenants.is_empty() && listener.lacks_only_secrets {
            listener.unresolved = None;
        }
    }
}
