//! Gives the child process of an App's run this node's network, builder and image store.

use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Result;
pub use app_source::child::COMMAND;
use builder::{Builder, Network};
use config::registries::Registries;
use datadir::layout::Layout;
use docker_engine::settings;
use kubelet_runtime::images::Store;

struct Node(Layout);

/// The entry point of [`COMMAND`].
pub fn main() -> ExitCode {
    app_source::child::main(open)
}

fn open(data_dir: &Path) -> Result<Box<dyn app_source::Node>> {
    let layout = Layout::at(data_dir)?;
    host::netns::enter(&layout)?;
    Ok(app_build::node(Box::new(Node(layout))))
}

impl app_build::Host for Node {
    fn network(&self) -> Arc<dyn Network> {
        settings::build_network(&self.0)
    }

    fn builder(&self) -> Result<(Builder, Arc<Store>)> {
        settings::open_builder(&self.0, &Registries::default().or_of_node(self.0.dir())?)
    }

    fn logins(&self, image: &str) -> Vec<distribution::Auth> {
        distribution::keyring::NodeCredentials::read(&self.0.kubelet(), image).auths
    }

    fn name(&self, store: &Store, reference: &str, id: &str) -> Result<()> {
        sharing::name_app_image(store, reference, id)
    }

    fn publish<'a>(
        &'a self,
        store: &'a Store,
        reference: &'a str,
        id: &'a str,
    ) -> Pin<Box<dyn Future<Output = Result<Vec<String>>> + 'a>> {
        Box::pin(async move { Ok(sharing::publish_app_image(&self.0, store, reference, id).await?.notes) })
    }
}
