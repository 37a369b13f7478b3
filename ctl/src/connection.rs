//! Selects the cluster and namespace, as the kubectl-style commands do.

use std::os::unix::fs::FileTypeExt as _;
use std::path::PathBuf;
use std::pin::Pin;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use clap::Args;
use json::Value;

pub use crate::forward::Connection;
use crate::{kubeconfig, kubeconfig_file};

/// The extension of a context that has the `path` of its cluster file.
pub const CLUSTER_FILE_EXTENSION: &str = "coxswain.io/cluster-file";

/// The common name of a cluster's generated CA. A rotation adds a number.
const GENERATED_CA: &str = "kubernetes-ca";

/// What a kubeconfig says about the selected context. What it lacks is empty.
#[derive(Clone, Debug, Default)]
pub struct SelectedContext {
    pub name: String,
    /// The API server's URL.
    pub server: String,
    /// The key hashes of the CAs that it trusts.
    pub ca_hashes: Vec<String>,
    /// Whether it has a cluster file, or a CA with the name that `cox` gives. Only the server knows for sure.
    pub looks_like_coxswain: bool,
    /// The file with which `cox cluster` has last merged it.
    pub cluster_file: Option<PathBuf>,
}

/// The flags that select a cluster and a namespace.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Cluster")]
pub struct ClusterArgs {
    /// Namespace [default: the context's]
    #[arg(short, long, value_name = "NAME", global = true)]
    pub namespace: Option<String>,
    /// Kubeconfig file [default: $KUBECONFIG, ~/.kube/config, or the local cluster's]
    #[arg(long, value_name = "FILE", global = true)]
    pub kubeconfig: Option<String>,
    /// Kubeconfig context to use
    #[arg(long, value_name = "NAME", global = true)]
    pub context: Option<String>,
    /// Use the kubeconfig of the cluster in this data directory
    #[arg(long, value_name = "DIR", global = true, conflicts_with = "kubeconfig")]
    pub data_dir: Option<String>,
}

impl ClusterArgs {
    /// Reads the kubeconfig. No request is sent.
    pub async fn connect(&self) -> Result<Connection> {
        Connection::open(&self.flags()).await
    }

    /// The context that [`Self::connect`] would use, or `None` if none is current. No credential plugin runs.
    ///
    /// # Errors
    /// The kubeconfig is invalid, or lacks the context that the flag names.
    pub fn selected(&self) -> Result<Option<SelectedContext>> {
        let args = crate::flags::Args::parse("", &[], self.flags())?;
        kubeconfig::check_data_dir(&args)?;
        let mut files = Vec::new();
        for path in kubeconfig::paths(&args) {
            match path.metadata() {
                // A pipe can be read only once, and `connect` needs it.
                Ok(metadata) if metadata.file_type().is_fifo() => {
                    let name = self.context.clone().unwrap_or_default();
                    return Ok(Some(SelectedContext { name, ..SelectedContext::default() }));
                }
                Err(_) if self.kubeconfig.is_none() => {}
                _ => files.push(File { content: kubeconfig_file::read(&path)?, path }),
            }
        }
        let mut current = files.iter().filter_map(|file| file.content["current-context"].as_str());
        let Some(name) = self.context.as_deref().or_else(|| current.find(|name| !name.is_empty())) else {
            return Ok(None);
        };
        let mut selected = SelectedContext { name: name.to_owned(), ..SelectedContext::default() };
        let Some((_, context)) = find(&files, "context", name) else {
            ensure!(self.context.is_none(), "there is no context {name:?}\nhint: `cox config get-contexts` lists them");
            return Ok(Some(selected));
        };
        let mut extensions = context["extensions"].as_array().into_iter().flatten();
        let extension = extensions.find(|entry| entry["name"].as_str() == Some(CLUSTER_FILE_EXTENSION));
        selected.cluster_file = extension.and_then(|entry| entry["extension"]["path"].as_str()).map(PathBuf::from);
        selected.looks_like_coxswain = selected.cluster_file.is_some();
        if let Some((file, cluster)) = context["cluster"].as_str().and_then(|name| find(&files, "cluster", name)) {
            selected.server = cluster["server"].as_str().unwrap_or_default().to_owned();
            let pem = authorities(file, cluster).unwrap_or_default();
            selected.ca_hashes = trust::certificate::key_hashes(&pem);
            let first = trust::certificate::Certificate::from_pem(pem.as_bytes());
            selected.looks_like_coxswain |= first.is_ok_and(|ca| ca.common_name.starts_with(GENERATED_CA));
        }
        Ok(Some(selected))
    }

    fn flags(&self) -> Vec<String> {
        let flags = [
            ("namespace", &self.namespace),
            ("kubeconfig", &self.kubeconfig),
            ("context", &self.context),
            ("data-dir", &self.data_dir),
        ];
        flags.into_iter().filter_map(|(name, value)| Some(format!("--{name}={}", value.as_ref()?))).collect()
    }
}

/// Whether the user has no kubeconfig, so that the one of this machine's cluster takes its place.
pub fn uses_local_kubeconfig() -> bool {
    kubeconfig::local_fallback().is_some()
}

/// A kubeconfig as JSON, so that one incomplete entry does not hide which context is current.
struct File {
    path: PathBuf,
    content: Value,
}

/// The content of the `context` or `cluster` with this name. As in kubectl, the first file that has one decides.
fn find<'a>(files: &'a [File], kind: &str, name: &str) -> Option<(&'a File, &'a Value)> {
    let list = format!("{kind}s");
    files.iter().find_map(|file| {
        let entry =
            file.content[list.as_str()].as_array()?.iter().find(|entry| entry["name"].as_str() == Some(name))?;
        Some((file, &entry[kind]))
    })
}

/// The cluster's CAs, in PEM.
fn authorities(file: &File, cluster: &Value) -> Option<String> {
    if let Some(data) = cluster["certificate-authority-data"].as_str() {
        return String::from_utf8(base64::engine::general_purpose::STANDARD.decode(data.trim()).ok()?).ok();
    }
    let path = file.path.parent()?.join(cluster["certificate-authority"].as_str()?);
    util::fs::is_file(&path).ok()?.then(|| util::text::read(&path).ok())?
}

/// Runs a command on a runtime of its own.
pub fn block_on<T>(command: Pin<Box<dyn Future<Output = Result<T>> + '_>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.context("start the async runtime")?.block_on(command)
}
