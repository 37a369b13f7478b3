//! How the engine and builds are set up for a data directory. None of it needs a cluster.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use futures::future::BoxFuture;
use kubelet::sharing::local::{LocalTags, Scope};
use kubelet_runtime::images::{Store, digest_of};

use super::state::Files;
use crate::config::load::Stored;
use crate::config::network::ClusterNetwork;
use crate::config::registries::Registries;
use crate::config::schema::{Mode, Schema};
use crate::config::setting::Settings;
use crate::host::layout::Layout;
use crate::sharing::{self, Outcome, Provenance};

/// Eight hexadecimal digits that mark the cgroups of Docker's containers. They differ from the cluster's, so that the
/// kubelet and the engine never see each other's containers.
pub fn id(layout: &Layout) -> String {
    digest_of(format!("docker {}", layout.cluster_id()).as_bytes()).chars().skip("sha256:".len()).take(8).collect()
}

/// The engine's runtime. It has its own containers, and the node's images.
pub fn runtime_config(layout: &Layout, registries: &Registries) -> kubelet_runtime::Config {
    kubelet_runtime::Config {
        image_root: Some(layout.runtime()),
        mirrors: registries.mirrors(),
        registries: registries.settings(),
        ..kubelet_runtime::Config::new(&Files::of(layout).directory, &id(layout))
    }
}

/// The bridges of containers and builds. They stay clear of the cluster's ranges, or of the default ones.
pub fn network(layout: &Layout) -> docker_network::Settings {
    let mut settings = docker_network::Settings::new(&layout.cluster_id(), &network_directory(layout));
    let own_layout = layout.clone();
    settings.ranges = Arc::new(move || {
        let cluster = ClusterNetwork::saved(&own_layout).ok().flatten().unwrap_or_default();
        let reserved = vec![cluster.cluster_cidr, cluster.service_cidr];
        Ok(docker_network::Ranges { pools: super::pools::read(&own_layout)?, reserved })
    });
    settings.manages_firewall = !is_without_firewall_rules(layout).unwrap_or(false);
    settings
}

/// What the engine and builds share about their bridges.
pub fn network_directory(layout: &Layout) -> PathBuf {
    layout.dir().join("run/docker-network")
}

fn is_without_firewall_rules(layout: &Layout) -> Result<bool> {
    let stored = Stored::read(None, Some(layout.dir()))?;
    let schema = Schema::of(stored.record.command.unwrap_or(Mode::Up));
    let settings = stored.resolve(&schema, &Settings::default())?.settings;
    Ok(settings.get("without-firewall-rules").is_some_and(|setting| setting.values.iter().any(|value| value == "true")))
}

/// The build cache and the state of running builds.
pub fn builder_directory(layout: &Layout) -> PathBuf {
    layout.dir().join("builder")
}

/// The builder of the node.
pub fn builder(layout: &Layout, images: Arc<Store>, registries: &Registries) -> builder::Settings {
    builder::Settings {
        directory: builder_directory(layout),
        images,
        runtime: runtime_config(layout, registries),
        network: Arc::new(docker::BuildNetwork::new(network(layout))),
        cache_limit: builder::DEFAULT_CACHE_LIMIT,
    }
}

pub fn engine(layout: &Layout, registries: &Registries) -> docker::Settings {
    let (own_layout, own_registries) = (layout.clone(), registries.clone());
    docker::Settings {
        directory: Files::of(layout).directory,
        socket: Files::of(layout).socket(),
        runtime: runtime_config(layout, registries),
        publisher: Arc::new(Publisher(layout.clone())),
        network: network(layout),
        builder: Box::new(move |images| builder(&own_layout, images, &own_registries)),
        commit: env!("COX_BUILD_COMMIT").to_owned(),
    }
}

struct Publisher(Layout);

impl docker::Publisher for Publisher {
    fn publish<'a>(&'a self, images: &'a Store, tags: &'a [String], how: Provenance) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move { notes(sharing::publish(&self.0, images, tags, how).await) })
    }

    fn transferred<'a>(&'a self, images: &'a Store, tag: &'a str) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move { notes(sharing::transferred(&self.0, images, tag).await) })
    }

    fn is_shared(&self, tag: &str) -> bool {
        LocalTags::new(&self.0.runtime()).get(tag).is_some_and(|record| record.scope == Scope::Shared)
    }

    fn withdraw<'a>(&'a self, images: &'a Store, tags: &'a [String]) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move { notes(sharing::withdraw(&self.0, images, tags).await) })
    }
}

fn notes(outcome: Result<Outcome>) -> Vec<String> {
    outcome.map_or_else(|error| vec![format!("warning: {}", client::error::message(&*error))], |outcome| outcome.notes)
}
