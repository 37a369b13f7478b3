//! Static Pods: those that a node runs by manifests of its own, whatever the API says.

mod manifest;
mod mirror;
pub mod sources;

use std::collections::BTreeMap;

use api::NamespacedName;
use k8s_openapi::api::core::v1::Pod;
pub use mirror::{Mirrors, create_mirror, delete_mirror, delete_mirror_of};

use crate::{Config, spec};

/// Where manifests come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    File,
    Http,
}

impl Source {
    /// As the annotation `kubernetes.io/config.source` has it.
    pub fn name(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Http => "http",
        }
    }
}

/// All that a source has now; `None` if it cannot tell.
pub type Listed = (Source, Option<Contents>);

/// The Pods of one source.
#[derive(Debug, Default)]
pub struct Contents {
    pub pods: Vec<Pod>,
    /// The source has a manifest that this kubelet has never been able to read, so any running Pod may be its Pod.
    pub is_partial: bool,
}

/// What each source of the configuration said last; `None` while it has not spoken.
pub struct Manifests(BTreeMap<Source, Option<Contents>>);

impl Manifests {
    pub fn new(config: &Config) -> Self {
        let file = config.static_pod_dir.as_ref().map(|_| (Source::File, None));
        let http = config.static_pod_url.as_ref().map(|_| (Source::Http, None));
        Self(file.into_iter().chain(http).collect())
    }

    pub fn set(&mut self, source: Source, contents: Contents) {
        self.0.insert(source, Some(contents));
    }

    pub fn awaits(&self, source: Source) -> bool {
        self.0.get(&source).is_some_and(Option::is_none)
    }

    /// The sources that have not spoken yet.
    pub fn awaited(&self) -> impl Iterator<Item = Source> {
        self.0.keys().copied().filter(|source| self.awaits(*source))
    }

    /// The sources that may have more Pods than are known.
    pub fn incomplete(&self) -> impl Iterator<Item = Source> {
        self.0.iter().filter(|(_, known)| known.as_ref().is_none_or(|it| it.is_partial)).map(|(source, _)| *source)
    }

    pub fn pods(&self) -> impl Iterator<Item = &Pod> {
        self.0.values().flatten().flat_map(|contents| &contents.pods)
    }
}

/// The name that a static Pod shares with its mirror, and with what its manifest was before.
pub fn key(pod: &Pod) -> NamespacedName {
    NamespacedName::new(spec::namespace(pod), spec::name(pod))
}
