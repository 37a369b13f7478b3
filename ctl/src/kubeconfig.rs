//! Which kubeconfig counts: --kubeconfig or --data-dir, $KUBECONFIG (a list, merged), ~/.kube/config, then the local
//! cluster's own.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context as _, bail};
use kube::config::{KubeConfigOptions, Kubeconfig};

use crate::error::{Plain, Result, usage};
use crate::flags::Args;
use crate::kubeconfig_file::may_exist;

/// The admin's kubeconfig of the cluster on this machine.
const LOCAL: &str = "/var/lib/cox/kubeconfig";
const AGENT_HINT: &str = "run the command on a server, or pass a server's kubeconfig with --kubeconfig";
static CONFIGURED_LOCAL: OnceLock<PathBuf> = OnceLock::new();

/// Sets the kubeconfig of this machine's cluster, if its data directory is not the default. Only the first call counts.
pub fn set_local_kubeconfig(path: PathBuf) {
    CONFIGURED_LOCAL.get_or_init(|| path);
}

/// The file that --kubeconfig or --data-dir selects.
pub(crate) fn explicit_path(args: &Args) -> Option<PathBuf> {
    let in_data_dir = args.get("data-dir").map(|directory| Path::new(directory).join("kubeconfig"));
    in_data_dir.or(args.get("kubeconfig").map(PathBuf::from))
}

/// Whether a data directory belongs to a node that has joined a cluster and has none of its keys.
fn is_agent(directory: &Path) -> bool {
    directory.join("pki/kubelet-client.crt").exists() && !directory.join("pki/ca.key").exists()
}

/// Fails if --data-dir is given and does not lead to a kubeconfig, so that no other cluster is used in its place.
pub(crate) fn check_data_dir(args: &Args) -> Result<()> {
    let Some(directory) = args.get("data-dir") else { return Ok(()) };
    if directory.is_empty() {
        return Err(usage(&args.verb, "--data-dir must not be empty"));
    }
    if args.has("kubeconfig") {
        return Err(usage(&args.verb, "--data-dir cannot be used with --kubeconfig"));
    }
    match Path::new(directory).join("kubeconfig").try_exists() {
        Ok(true) => Ok(()),
        Ok(false) if is_agent(Path::new(directory)) => {
            bail!("{directory} is an agent's data directory, which has no kubeconfig\nhint: {AGENT_HINT}")
        }
        Ok(false) => bail!("there is no kubeconfig in {directory}\nhint: name the data directory of a server"),
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
            bail!("cannot read the data directory {directory}: {error}\nhint: run the command as root")
        }
        Err(error) => bail!("cannot read the data directory {directory}: {error}"),
    }
}

/// The files that count, most important first; those that do not exist included.
pub(crate) fn paths(args: &Args) -> Vec<PathBuf> {
    if let Some(path) = explicit_path(args) {
        return vec![path];
    }
    if let Some(list) = std::env::var_os("KUBECONFIG")
        && !list.is_empty()
    {
        return std::env::split_paths(&list).filter(|path| !path.as_os_str().is_empty()).collect();
    }
    vec![local_fallback().or_else(home_path).unwrap_or_else(local_path)]
}

fn home_path() -> Option<PathBuf> {
    std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".kube/config"))
}

fn local_path() -> PathBuf {
    CONFIGURED_LOCAL.get().cloned().unwrap_or_else(|| LOCAL.into())
}

/// The local cluster's kubeconfig, if it exists and the user has no kubeconfig of their own.
pub(crate) fn local_fallback() -> Option<PathBuf> {
    let has_own = std::env::var_os("KUBECONFIG").is_some_and(|list| !list.is_empty())
        || home_path().is_some_and(|path| may_exist(&path));
    Some(local_path()).filter(|path| !has_own && may_exist(path))
}

/// What to do when no kubeconfig was found, which makes localhost:8080 the server.
pub(crate) fn hint_if_absent(args: &Args) -> Option<String> {
    let paths = paths(args);
    if args.has("server") || paths.iter().any(|path| path.exists()) {
        return None;
    }
    let local = local_path();
    if local.parent().is_some_and(is_agent) {
        return Some(format!("hint: this machine is an agent, which has no kubeconfig; {AGENT_HINT}"));
    }
    let fix = match local.try_exists() {
        Ok(true) => format!("for the local cluster, unset KUBECONFIG or set it to {}", local.display()),
        Ok(false) => "set KUBECONFIG, or start a cluster with `sudo cox up`".to_owned(),
        Err(_) => "for the local cluster, use sudo, or run `sudo cox kubeconfig merge` once".to_owned(),
    };
    Some(format!("hint: there is no kubeconfig at {}; {fix}", paths.first()?.display()))
}

/// The merged kubeconfig. Files of a list that do not exist are passed over, as kubectl does.
pub(crate) fn load(args: &Args) -> Result<Kubeconfig> {
    check_data_dir(args)?;
    let mut merged = Kubeconfig::default();
    if let Some(path) = args.get("kubeconfig").filter(|path| !may_exist(Path::new(path))) {
        bail!("stat {path}: no such file or directory");
    }
    for path in paths(args) {
        if !may_exist(&path) && args.get("kubeconfig").is_none() {
            continue;
        }
        let read = client::kubeconfig::read(&path);
        let mut read = read.with_context(|| format!("read kubeconfig {}", path.display()))?;
        read.current_context.take_if(|name| name.is_empty());
        merged = merged.merge(read).with_context(|| format!("merge kubeconfig {}", path.display()))?;
    }
    Ok(merged)
}

/// The connection that the kubeconfig and the global flags describe.
pub(crate) async fn config(args: &Args) -> Result<kube::Config> {
    let kubeconfig = load(args)?;
    let options = KubeConfigOptions {
        context: args.get("context").map(str::to_owned),
        cluster: args.global("cluster").map(str::to_owned),
        user: args.global("user").map(str::to_owned),
    };
    let proxy = args.get("proxy-url").filter(|url| !url.is_empty()).map(str::to_owned);
    let proxy = proxy.or_else(|| proxy_url(&kubeconfig, &options));
    let no_context = kubeconfig.current_context.as_deref().is_none_or(str::is_empty) && options.context.is_none();
    let mut config = if no_context {
        match args.get("server") {
            Some(server) => {
                kube::Config::new(server.parse().with_context(|| format!("invalid server address {server:?}"))?)
            }
            None if std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() => {
                kube::Config::incluster().context("load the in-cluster configuration")?
            }
            None => kube::Config::new(http::Uri::from_static("http://localhost:8080")),
        }
    } else {
        check(&kubeconfig, &options)?;
        client::kubeconfig::resolve(kubeconfig, &options).await.context("invalid configuration")?
    };
    // What is said to a person is the first answer; verbs that wait retry on their own.
    config.default_retry = false;
    override_by_flags(&mut config, args)?;
    crate::impersonation::move_to_headers(&mut config)?;
    let proxy = proxy.or_else(|| outbound::proxy::from_environment(&config.cluster_url));
    config.proxy_url = proxy.map(|url| url.parse()).transpose().context("invalid proxy URL")?;
    Ok(config)
}

/// The `proxy-url` of the chosen cluster.
fn proxy_url(kubeconfig: &Kubeconfig, options: &KubeConfigOptions) -> Option<String> {
    let context = options.context.as_ref().or(kubeconfig.current_context.as_ref())?;
    let context = kubeconfig.contexts.iter().find(|named| named.name == *context)?.context.as_ref()?;
    let cluster = options.cluster.as_ref().unwrap_or(&context.cluster);
    let cluster = kubeconfig.clusters.iter().find(|named| named.name == *cluster)?.cluster.as_ref()?;
    cluster.proxy_url.clone().filter(|url| !url.is_empty())
}

/// Whether what the flags name is there, in kubectl's words.
fn check(kubeconfig: &Kubeconfig, options: &KubeConfigOptions) -> Result<()> {
    if let Some(name) = options.context.as_deref().filter(|name| !kubeconfig.contexts.iter().any(|c| c.name == *name)) {
        return Err(
            Plain(format!("Error in configuration: context was not found for specified context: {name}")).into()
        );
    }
    if let Some(name) = options.cluster.as_deref().filter(|name| !kubeconfig.clusters.iter().any(|c| c.name == *name)) {
        bail!("no server found for cluster {name:?}");
    }
    if let Some(name) = options.user.as_deref().filter(|name| !kubeconfig.auth_infos.iter().any(|u| u.name == *name)) {
        bail!("auth info {name:?} does not exist");
    }
    Ok(())
}

fn override_by_flags(config: &mut kube::Config, args: &Args) -> Result<()> {
    let text = |name: &str| args.get(name).map(str::to_owned);
    if let Some(server) = args.get("server") {
        config.cluster_url = server.parse().with_context(|| format!("invalid server address {server:?}"))?;
    }
    if let Some(namespace) = text("namespace") {
        config.default_namespace = namespace;
    }
    if config.default_namespace.is_empty() {
        config.default_namespace = "default".to_owned();
    }
    let auth = &mut config.auth_info;
    if let Some(token) = text("token") {
        auth.token = Some(token.into());
    }
    if let Some(path) = text("client-certificate") {
        (auth.client_certificate, auth.client_certificate_data) = (Some(path), None);
    }
    if let Some(path) = text("client-key") {
        (auth.client_key, auth.client_key_data) = (Some(path), None);
    }
    auth.impersonate = text("as").or(auth.impersonate.take());
    auth.impersonate_uid = text("as-uid").or(auth.impersonate_uid.take());
    if args.has("as-group") {
        auth.impersonate_groups = Some(args.all("as-group").to_vec());
    }
    for extra in args.all("as-user-extra") {
        let (key, value) =
            extra.split_once('=').with_context(|| format!("invalid --as-user-extra {extra:?}: expected KEY=VALUE"))?;
        let all = auth.impersonate_user_extra.get_or_insert_default();
        all.entry(key.to_owned()).or_default().push(value.to_owned());
    }
    if let Some(path) = text("certificate-authority") {
        config.root_cert_file = Some(path.into());
    }
    config.tls_server_name = text("tls-server-name").or(config.tls_server_name.take());
    config.accept_invalid_certs |= args.on("insecure-skip-tls-verify");
    // As in kubectl, a bare number is seconds.
    let timeout = match args.get("request-timeout").and_then(|text| text.parse::<u32>().ok()) {
        Some(seconds) => (seconds > 0).then(|| std::time::Duration::from_secs(seconds.into())),
        None => args.timeout("request-timeout")?,
    };
    config.read_timeout = timeout.or(config.read_timeout);
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn the_flag_overrides_the_proxy_of_the_kubeconfig() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = r#"{"apiVersion": "v1", "kind": "Config", "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": {"server": "http://127.0.0.1:1", "proxy-url": "http://127.0.0.1:2"}}],
            "users": [{"name": "u", "user": {}}]}"#;
        std::fs::write(file.path(), text).unwrap();
        for (flag, port) in [("--proxy-url=", 2), ("--proxy-url=socks5://127.0.0.1:3", 3)] {
            let words = vec![format!("--kubeconfig={}", file.path().display()), flag.to_owned()];
            let loaded = config(&Args::parse("get", &[], words).unwrap()).await.unwrap();
            assert_eq!(loaded.proxy_url.unwrap().port_u16(), Some(port), "{flag}");
        }
    }
}
