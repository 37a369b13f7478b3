//! The checks, by what they examine, and which of them apply to a kind.

mod annotations;
mod claims;
mod commands;
pub mod data_directory;
mod databases;
mod hosts;
mod lifecycle;
mod mounts;
mod overlaps;
mod peers;
mod placement;
mod pod_security;
mod policies;
mod references;
mod rights;
mod routes;
mod selectors;
mod services;
mod units;
mod variables;
pub mod writers;

use views::apps::v1::StatefulSet;
use views::core::v1::PersistentVolumeClaim;

use crate::extract::environment::Environment;
use crate::extract::references::HTTP_ROUTE;
use crate::extract::workloads::Workload;
use crate::scope::{MAX_ITEMS, Scope};

pub fn run(scope: &Scope<'_>) {
    references::check(scope);
    writers::check(scope);
    if let Some(workload) = Workload::of(scope.kind, scope.object) {
        pod(scope, workload);
    }
    match scope.kind {
        "CronJob" => units::schedule(scope),
        "StatefulSet" => {
            services::governing(scope);
            let templates = StatefulSet::of(scope.object).spec().volume_claim_templates();
            templates.iter().take(MAX_ITEMS).for_each(|claim| claims::claim(scope, claim));
        }
        "PersistentVolumeClaim" => claims::claim(scope, PersistentVolumeClaim::of(scope.object)),
        "Service" => services::service(scope),
        "Ingress" => routes::ingress(scope),
        HTTP_ROUTE => routes::http_route(scope),
        "NetworkPolicy" => policies::network_policy(scope),
        "PodDisruptionBudget" => policies::budget(scope),
        "HorizontalPodAutoscaler" => policies::autoscaler(scope),
        "Role" | "ClusterRole" => rights::role(scope),
        "RoleBinding" | "ClusterRoleBinding" => rights::binding(scope),
        _ => {}
    }
}

fn pod<'a>(scope: &Scope<'a>, workload: Workload<'a>) {
    for container in workload.containers() {
        let environment = Environment::of(scope, container);
        units::container(scope, container, &environment);
        commands::container(scope, container, &environment);
        variables::container(scope, container, &environment);
        mounts::container(scope, workload, container, &environment);
        data_directory::container(scope, workload, container);
        hosts::container(scope, workload, container, &environment);
        lifecycle::container(scope, workload, container);
        databases::container(scope, workload, container, &environment);
    }
    references::pull_secrets(scope, workload);
    units::volumes(scope, workload);
    mounts::unmounted(scope, workload);
    lifecycle::pod(scope, workload);
    placement::pod(scope, workload);
    rights::pod(scope, workload);
    pod_security::pod(scope, workload);
}
