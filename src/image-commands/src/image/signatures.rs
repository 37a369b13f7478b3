//! `cox image sign` and `verify`. They work on the registry, so they need neither root nor a node.

use std::io::IsTerminal as _;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail};
use ctl::connection::ClusterArgs;
use ctl_images::trust::args::{SignArgs, VerifyArgs};
use ctl_images::trust::authority;
use datadir::layout::Layout;
use host::progress::{note, print};
use json::{Value, json};
use kubelet_runtime::cri::Auth;
use kubelet_runtime::images::keyring::NodeCredentials;
use kubelet_runtime::images::{Reference, Registries, RepositoryError};
use signatures::key::{KEY_LIMIT, PrivateKey};
use signatures::policy::{Mode, Policy};
use signatures::{cluster, remote};
use util::terminal::escape_line;

use super::args::RegistryFileArgs;

/// Reads a private key from a file or `env://VARIABLE`, and asks for its password if that is needed.
pub fn private_key(source: &str) -> Result<PrivateKey> {
    let pem = match source.split_once("://") {
        Some(("env", name)) => std::env::var(name).map_err(|_| anyhow!("the variable {name} is not set"))?,
        Some((scheme, _)) => bail!("{scheme}:// keys are not supported\nhint: sign with cosign"),
        None => authority::read(Path::new(source), KEY_LIMIT)?,
    };
    let password = || match std::env::var("COSIGN_PASSWORD") {
        Ok(password) => Ok(password),
        Err(_) if !std::io::stdin().is_terminal() => {
            Err("it is encrypted\nhint: set COSIGN_PASSWORD (with sudo, pass --preserve-env=COSIGN_PASSWORD)"
                .to_owned())
        }
        Err(_) => super::login::prompt("Password for the private key: ", false).map_err(|_| "canceled".to_owned()),
    };
    PrivateKey::from_pem(&pem, &password).map_err(|error| anyhow!("cannot use the key {source}: {error}"))
}

pub(super) async fn sign(args: &SignArgs) -> Result<()> {
    let image = Reference::parse(&args.image).map_err(|error| anyhow!(error))?;
    let (registries, credentials) = access(&args.registries, &args.image)?;
    sign_with(&registries, &credentials, &image, &private_key(&args.key)?).await
}

/// Signs the image and prints its digest. Each login is tried, then the registries file's credentials or none.
pub async fn sign_with(registries: &Registries, logins: &[Auth], image: &Reference, key: &PrivateKey) -> Result<()> {
    let mut first_denial = None;
    for auth in logins.iter().map(Some).chain([None]) {
        let signed = async { signatures::sign::sign(&registries.for_writing(image, auth)?, image, key).await };
        match Box::pin(signed).await {
            Ok(digest) => return print(&format!("signed {}@{digest} with key {}", image.name(), key.public.id())),
            Err(RepositoryError::Denied(error)) => first_denial = first_denial.or(Some(error)),
            Err(error) => bail!("cannot sign {image}: {error}"),
        }
    }
    let denial = first_denial.unwrap_or_default();
    bail!("cannot sign {image}: {denial}\nhint: log in with `cox image login {}`", image.registry)
}

/// Fails if the image fails a policy, also one that only warns, or if none covers it.
pub(super) async fn verify(args: &VerifyArgs) -> Result<()> {
    let image = Reference::parse(&args.image).map_err(|error| anyhow!(error))?;
    let authorities = authority::from_flags(&args.signers)?;
    let policies: Vec<Policy> = if authorities.is_empty() {
        let found = cluster_policies(args).await.context("without --key, the cluster's image policies are needed")?;
        found.iter().map(Policy::parse).collect()
    } else {
        let policy = Policy::parse(&json!({"spec": {"images": [{"glob": "**"}], "authorities": authorities}}));
        policy.authorities.as_ref().map_err(|error| anyhow!("invalid signer: {error}"))?;
        vec![policy]
    };
    let (registries, credentials) = access(&args.registries, &args.image)?;
    let outcomes = Box::pin(remote::verify(&policies, &image, &registries, &credentials)).await.outcomes;
    if outcomes.is_empty() {
        bail!("no image policy covers {image}, so it would run unchecked\nhint: pass --key, or see `cox trust add`");
    }
    let mut failures = Vec::new();
    for remote::Outcome { policy, result } in outcomes {
        let label = if policy.name.is_empty() { String::new() } else { format!("policy {}: ", policy.name) };
        match result {
            Ok(by) => print(&format!("verified {image}: {label}{}", escape_line(&by)))?,
            Err(reason) => {
                failures.push(format!("{label}{reason}"));
                if policy.mode == Mode::Warn {
                    note(&format!("note: policy {} only warns, so it lets the image run", policy.name));
                }
            }
        }
    }
    if failures.is_empty() { Ok(()) } else { bail!("cannot verify {image}: {}", failures.join("; ")) }
}

async fn cluster_policies(args: &VerifyArgs) -> Result<Vec<Value>> {
    let mut flags =
        ClusterArgs { kubeconfig: args.kubeconfig.clone(), context: args.context.clone(), ..Default::default() };
    let data_dir = &args.registries.dir.data_dir;
    // As for the other commands, the configured directory's kubeconfig comes after the user's own.
    let configured =
        config::data_dir::configured().ok().flatten().unwrap_or_else(|| datadir::layout::DEFAULT_DIR.into());
    if flags.kubeconfig.is_none() && *data_dir != configured {
        flags.data_dir = Some(data_dir.display().to_string());
    }
    Ok(cluster::list(&flags.connect().await?.client).await?.unwrap_or_default().objects)
}

/// The node's registry settings and logins for root, and otherwise the flags and the user's Docker logins.
fn access(args: &RegistryFileArgs, image: &str) -> Result<(Registries, Vec<Auth>)> {
    let mut settings = config::registries::Registries { file: args.private_registry.clone(), ..Default::default() };
    let mut kubelet = Path::new("/dev/null").to_owned();
    if nix::unistd::geteuid().is_root() {
        settings = settings.or_of_node(&args.dir.data_dir)?;
        kubelet = Layout::at(&args.dir.data_dir)?.kubelet();
    } else if settings.file.is_none() {
        // Only root can read the default file.
        settings.file = Some("/dev/null".into());
    }
    settings.check()?;
    let credentials = NodeCredentials::read(&kubelet, image);
    if let Some(problem) = credentials.problem {
        note(&format!("note: {problem}"));
    }
    Ok((Registries { mirrors: settings.mirrors(), settings: settings.settings() }, credentials.auths))
}
