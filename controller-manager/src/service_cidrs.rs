//! ServiceCIDRs, the networks that Services have their addresses from: says that each is ready, and keeps one that is
//! to be deleted for as long as a Service has an address that is in no other.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::names::parse_cidr;
use client::Api;
use client::informer::{Change, key_of};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use util::cidr::IpNet;

use crate::context::{Context, gone_is_fine};

const NAME: &str = "service-cidrs-controller";
/// Upstream's name for who writes the condition.
const MANAGER: &str = "service-cidr-controller";
const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// How long API servers may take to learn that no address is to be taken from it any more.
const GRACE: Duration = Duration::from_secs(10);

pub fn start(context: &Arc<Context>) {
    let queue = context.queue();
    let (changed, all) = (queue.clone(), context.service_cidrs.clone());
    // Another network, or one less, may be what the end of this one waits for.
    let ending = move || all.filter(|network| network.metadata.deletion_timestamp.is_some());
    let waiting = ending.clone();
    context.service_cidrs.on_change(move |change| {
        changed.add(key_of(&**change.object()));
        waiting().iter().for_each(|network| changed.add(key_of(&**network)));
    });
    let changed = queue.clone();
    context.services.on_change(move |change| {
        if !matches!(change, Change::Added(_)) {
            ending().iter().for_each(|network| changed.add(key_of(&**network)));
        }
    });
    let (all, services) = (context.service_cidrs.clone(), context.services.clone());
    let ready = async move {
        all.synced().await;
        services.synced().await;
    };
    let (client, context_, later) = (context.client(NAME), Arc::clone(context), queue.clone());
    context.spawn(NAME, queue, 1, ready, move |key| {
        let (api, context, later) = (Api::all(client.clone()), Arc::clone(&context_), later.clone());
        async move {
            let Some(network) = context.service_cidrs.get("", &key.name) else { return Ok(()) };
            let step = next(&network, &context.service_cidrs.list(), &context.services.list(), Timestamp::now());
            if let Step::Wait(time) = step {
                later.add_after(key, time);
                return Ok(());
            }
            run(&api, &key.name, step).await.with_context(|| format!("reconcile ServiceCIDR {}", key.name))
        }
    });
}

/// What comes next for a network.
#[derive(Debug, PartialEq)]
enum Step {
    Nothing,
    /// Its deletion is to wait for this controller.
    Protect,
    /// It is to say so: ready, or why it does not go.
    Tell {
        is_ready: bool,
    },
    Wait(Duration),
    Release,
}

async fn run(api: &Api<ServiceCIDR>, name: &str, step: Step) -> anyhow::Result<()> {
    let finalizers = |patch| Patch::Strategic(json!({"metadata": patch}));
    let done = match step {
        Step::Nothing | Step::Wait(_) => return Ok(()),
        Step::Protect => {
            api.patch(name, &PatchParams::default(), &finalizers(json!({"finalizers": [FINALIZER]}))).await
        }
        Step::Release => {
            let gone = json!({"$deleteFromPrimitiveList/finalizers": [FINALIZER]});
            api.patch(name, &PatchParams::default(), &finalizers(gone)).await
        }
        Step::Tell { is_ready } => {
            let status = json!({
                "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"name": name},
                "status": {"conditions": [condition(is_ready, Timestamp::now())]},
            });
            api.patch_status(name, &PatchParams::apply(MANAGER).force(), &Patch::Apply(status)).await
        }
    };
    Ok(gone_is_fine(done)?)
}

fn condition(is_ready: bool, now: Timestamp) -> Condition {
    let (status, reason, message) = match is_ready {
        true => ("True", "", "Kubernetes Service CIDR is ready"),
        false => (
            "False",
            "Terminating",
            "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR",
        ),
    };
    Condition {
        type_: "Ready".to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        last_transition_time: Time(now),
        observed_generation: None,
    }
}

fn next(network: &ServiceCIDR, all: &[Arc<ServiceCIDR>], services: &[Arc<Service>], now: Timestamp) -> Step {
    let protected = network.finalizers().iter().any(|finalizer| finalizer == FINALIZER);
    let Some(deleted) = &network.metadata.deletion_timestamp else {
        return if protected { tell(network, true) } else { Step::Protect };
    };
    if !protected {
        return Step::Nothing;
    }
    let others = all.iter().filter(|other| other.metadata.name != network.metadata.name);
    let others: Vec<IpNet> = others.flat_map(|other| blocks(other)).collect();
    let own: Vec<IpNet> = blocks(network).collect();
    let is_within = |own: &IpNet| others.iter().any(|other| other.contains(own));
    let is_needed = |address: IpAddr| {
        own.iter().any(|own| is_assignable(own, address)) && !others.iter().any(|other| is_assignable(other, address))
    };
    if !own.iter().all(is_within) && addresses(services).any(is_needed) {
        return tell(network, false);
    }
    let over = Duration::try_from(now.duration_since(deleted.0)).unwrap_or_default();
    match GRACE.checked_sub(over) {
        Some(left) if !left.is_zero() => Step::Wait(left),
        _ => Step::Release,
    }
}

fn tell(network: &ServiceCIDR, is_ready: bool) -> Step {
    let wanted = condition(is_ready, Timestamp::UNIX_EPOCH);
    let said = network.status.as_ref().and_then(|status| status.conditions.as_ref());
    let is_said = said.into_iter().flatten().any(|said| {
        (&said.type_, &said.status, &said.reason, &said.message)
            == (&wanted.type_, &wanted.status, &wanted.reason, &wanted.message)
    });
    if is_said { Step::Nothing } else { Step::Tell { is_ready } }
}

/// The addresses that Services have.
fn addresses(services: &[Arc<Service>]) -> impl Iterator<Item = IpAddr> {
    let lists = services.iter().filter_map(|service| service.spec.as_ref()?.cluster_ips.as_ref());
    lists.flatten().filter_map(|address| address.parse().ok())
}

fn blocks(network: &ServiceCIDR) -> impl Iterator<Item = IpNet> + use<> {
    let texts = network.spec.as_ref().and_then(|spec| spec.cidrs.clone()).unwrap_or_default();
    texts
        .into_iter()
        .filter_map(|text| parse_cidr(&text).and_then(|(address, prefix)| IpNet::new(address, prefix).ok()))
}

/// Whether a Service can get the address from the block: any but the first and, in IPv4, the last.
fn is_assignable(block: &IpNet, address: IpAddr) -> bool {
    block.contains(&address) && address != block.network() && (address.is_ipv6() || address != block.broadcast())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::Value;

    use super::*;

    fn network(name: &str, cidr: &str, more: Value) -> Arc<ServiceCIDR> {
        let mut object = json!({"metadata": {"name": name, "finalizers": [FINALIZER]}, "spec": {"cidrs": [cidr]}});
        more.as_object().unwrap().iter().for_each(|(key, value)| object["metadata"][key] = value.clone());
        Arc::new(serde_json::from_value(object).unwrap())
    }

    fn service(address: &str) -> Arc<Service> {
        Arc::new(serde_json::from_value(json!({"spec": {"clusterIPs": [address]}})).unwrap())
    }

    #[test]
    fn a_new_network_is_protected_then_ready() {
        let now = Timestamp::UNIX_EPOCH;
        assert_eq!(next(&network("a", "10.0.0.0/24", json!({"finalizers": []})), &[], &[], now), Step::Protect);
        let mut one = (*network("a", "10.0.0.0/24", json!({}))).clone();
        assert_eq!(next(&one, &[], &[], now), Step::Tell { is_ready: true });
        one.status.get_or_insert_default().conditions = Some(vec![condition(true, now)]);
        assert_eq!(next(&one, &[], &[], now), Step::Nothing);
    }

    #[test]
    fn a_network_stays_while_its_addresses_are_needed() {
        let deleted: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let going = network("a", "10.0.0.0/24", json!({"deletionTimestamp": deleted.to_string()}));
        let wider = network("b", "10.0.0.0/16", json!({}));
        let part = network("c", "10.0.0.0/28", json!({}));
        let after = |seconds| deleted + Duration::from_secs(seconds);
        let step = |others: &[&Arc<ServiceCIDR>], address: &str, seconds| {
            let all: Vec<_> = others.iter().copied().chain([&going]).cloned().collect();
            next(&going, &all, &[service("None"), service(address)], after(seconds))
        };
        assert_eq!(step(&[], "10.0.0.7", 60), Step::Tell { is_ready: false });
        assert_eq!(step(&[&part], "10.0.0.77", 60), Step::Tell { is_ready: false });
        for (others, address) in [(&[&wider][..], "10.0.0.7"), (&[&part], "10.0.0.7"), (&[], "10.0.1.7")] {
            assert_eq!(step(others, address, 60), Step::Release);
            assert_eq!(step(others, address, 4), Step::Wait(Duration::from_secs(6)));
        }
    }
}
