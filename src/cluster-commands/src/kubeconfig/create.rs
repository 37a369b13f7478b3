//! `cox kubeconfig create`: a kubeconfig whose client certificate is signed with this server's CA key.

use std::io::{ErrorKind, Write as _};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use apiserver_auth::pki::{Authority, Credentials, Profile, kubeconfig};
use apiserver_auth::user::GROUP_MASTERS;
use datadir::layout::Layout;
use host::progress::{note, print};
use jiff::{SignedDuration, Timestamp};
use keys::inspect::Certificate;
use util::file::{Durability, Replace, Temporary};

use super::quoted;
use super::sudo::SudoUser;
use crate::args::KubeconfigCreateArgs;
use crate::session::{require_server, server_url};

/// The group of the administrator's kubeconfig.
const GROUP_ADMINS: &str = "cox:cluster-admins";
/// A name that the certificate of every API server has.
pub(super) const TLS_SERVER_NAME: &str = "kubernetes";

pub fn run(args: &KubeconfigCreateArgs) -> Result<()> {
    let layout = Layout::at(&args.dir.data_dir)?;
    require_server(&layout, "kubeconfig create")?;
    if args.user == apiserver::ADMIN_USER {
        bail!("cannot create a kubeconfig for {}: the servers use that name\nhint: choose another --user", args.user);
    }
    let ca = keys::certificates::published_authority(&layout)?;
    let authority = Authority::from_pem(&ca.certificate, &ca.key).context("load the cluster's CA")?;
    let groups: Vec<&str> = args.group.iter().map(String::as_str).collect();
    let (ttl, now) = (SignedDuration::try_from(args.ttl)?, Timestamp::now());
    let pair = authority.issue(&Profile::client(&args.user, &groups), ttl, now).context("create the certificate")?;
    let server = args.server.clone().or_else(|| startup::api_address::url(&layout));
    let server = server.map_or_else(|| server_url(&layout), Ok)?;

    let text = kubeconfig(&server, &ca.certificate, "user", Credentials::Certificate(&pair));
    let mut config = api::yaml::parse(text.as_bytes())?.value;
    // Set here, because the template's quoting is not valid YAML for every name.
    let context = format!("{}@cox", args.user);
    config["users"][0]["name"] = args.user.as_str().into();
    config["contexts"][0]["context"]["user"] = args.user.as_str().into();
    config["contexts"][0]["name"] = context.as_str().into();
    config["current-context"] = context.into();
    if let Some(namespace) = &args.namespace {
        config["contexts"][0]["context"]["namespace"] = namespace.as_str().into();
    }
    if !is_in_serving_certificate(&layout, &server) {
        config["clusters"][0]["cluster"]["tls-server-name"] = TLS_SERVER_NAME.into();
    }
    let text = api::yaml::to_string(&config);
    let output = args.output.as_deref().filter(|path| *path != Path::new("-"));
    match output {
        Some(path) => write(path, &text, args.force)?,
        None => print(text.trim_end())?,
    }

    crate::access::record_kubeconfig(&layout, &pair.certificate);
    let expires = Certificate::from_pem(pair.certificate.as_bytes())?.not_after.strftime("%Y-%m-%d %H:%M UTC");
    let what = output.map_or_else(|| "a kubeconfig".to_owned(), |path| path.display().to_string());
    let capped = if now + ttl > authority.not_after { ", when the cluster's CA expires" } else { "" };
    note(&format!("Created {what} for {} at {server}, valid until {expires}{capped}.", args.user));
    note(&advice(args));
    Ok(())
}

pub(super) fn is_in_serving_certificate(layout: &Layout, server: &str) -> bool {
    let url = server.parse::<http::Uri>().unwrap_or_default();
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let pem = std::fs::read(layout.pki().join("apiserver.crt")).unwrap_or_default();
    Certificate::from_pem(&pem).is_ok_and(|serving| serving.names.iter().any(|name| name.eq_ignore_ascii_case(host)))
}

/// Creates the file whole or not at all, readable only by the user who ran the command.
fn write(path: &Path, text: &str, replace: bool) -> Result<()> {
    let failed = || format!("write {}", path.display());
    if util::fs::metadata(path)?.is_some_and(|existing| !existing.is_file()) {
        bail!("cannot write {}: it is not a regular file\nhint: omit --output to print the kubeconfig", path.display());
    }
    let staged = Replace::private(Temporary::Random(".tmp"), Durability::File).stage(path).with_context(failed)?;
    if let Some(user) = SudoUser::detect() {
        std::os::unix::fs::fchown(staged.file(), Some(user.uid), Some(user.gid)).with_context(failed)?;
    }
    staged.file().write_all(text.as_bytes()).with_context(failed)?;
    match if replace { staged.commit() } else { staged.commit_new() } {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            bail!("cannot write {}: it exists\nhint: pass --force to replace it", path.display())
        }
        committed => committed.with_context(failed),
    }
}

/// What the new certificate allows, and how to change that.
fn advice(args: &KubeconfigCreateArgs) -> String {
    let has_group = |name: &str| args.group.iter().any(|group| group == name);
    if has_group(GROUP_MASTERS) {
        return format!(
            "warning: {GROUP_MASTERS} bypasses RBAC. This certificate has full control of the cluster until it \
             expires or is revoked.\nhint: use another group, and bind it to the cluster-admin role"
        );
    }
    if has_group(GROUP_ADMINS) {
        return format!(
            "warning: {GROUP_ADMINS} has full control of the cluster. Only `cox access revoke` withdraws that from \
             one user.\nhint: use another group, and bind it to the cluster-admin role"
        );
    }
    let (user, binding) = (quoted(&args.user), quoted(&format!("{}-edit", args.user.replace(['/', '%'], "-"))));
    let namespace = args.namespace.as_deref().unwrap_or("default");
    let mut text = format!(
        "Permissions come from RBAC bindings to this user or its groups. To grant some, for example:\n  \
         kubectl create rolebinding {binding} --clusterrole=edit --user={user} --namespace={namespace}\n\
         To withdraw access, revoke the certificates and delete the bindings:\n  \
         sudo cox access revoke user {user}\n  \
         kubectl delete rolebinding {binding} --namespace={namespace}"
    );
    if let Some(name) = args.group.iter().chain([&args.user]).find(|name| name.starts_with("system:")) {
        text.push_str(&format!("\nwarning: {name} is reserved for Kubernetes, and may have permissions already"));
    }
    text
}
