//! Decides from the settings whether a node uses the built-in container runtime or an external one.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use config::args::common::parse_socket;
use config::args::node::NodeArgs;
use config::resolve::KUBELET_CONFIGURATION;

/// The sockets of an external runtime.
pub struct Endpoints {
    pub runtime: PathBuf,
    /// Of its image service, if that has its own.
    pub images: Option<PathBuf>,
}

/// The runtime that the flags or the kubelet's configuration name. `None` stands for the built-in one.
///
/// # Errors
/// A setting does not apply to that runtime, or the registries file is invalid.
pub fn external(args: &NodeArgs, kubelet: &kubelet::Settings) -> Result<Option<Endpoints>> {
    let runtime = socket(args.endpoints.container_runtime_endpoint.as_deref(), kubelet.runtime_endpoint())?;
    let images = socket(args.endpoints.image_service_endpoint.as_deref(), kubelet.image_endpoint())?;
    match (runtime, images) {
        (Some(_), _) if !args.core.registry_mirror.is_empty() || !args.core.runtime_handler.is_empty() => bail!(
            "--registry-mirror and --runtime-handler apply only to the built-in runtime\nhint: set them in the \
             external runtime's own configuration"
        ),
        (Some(runtime), images) => {
            args.core.registries().check_for_external_runtime().map(|()| Some(Endpoints { runtime, images }))
        }
        (None, Some(_)) => bail!(
            "an image service endpoint needs a container runtime endpoint\nhint: also pass --container-runtime-endpoint"
        ),
        (None, None) => args.core.registries().check().map(|()| None),
    }
}

/// The socket that a flag names, or else the kubelet's configuration.
fn socket(flag: Option<&Path>, configured: Option<&str>) -> Result<Option<PathBuf>> {
    match (flag, configured) {
        (Some(path), _) => Ok(Some(path.to_owned())),
        (None, Some(url)) => match parse_socket(url) {
            Ok(path) => Ok(Some(path)),
            Err(why) => bail!("invalid endpoint {url:?} in the {KUBELET_CONFIGURATION}: {why}"),
        },
        (None, None) => Ok(None),
    }
}
