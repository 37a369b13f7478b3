//! `cox token`: bootstrap tokens (Secrets of type `bootstrap.kubernetes.io/token`) that nodes join with.
//!
//! What is printed is `ID.SECRET.PIN`: a kubeadm token, and the SHA-256 of the CA's public key, so that the joining
//! machine knows the server before it says its secret. A server's token has a fourth part, the key to the servers'
//! keys.

use std::fs::File;
use std::io::Read as _;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use apiserver_auth::pki::Authority;
use client::Api;
use config::args::common::ReportFormat;
use datadir::layout::Layout;
use host::progress::print;
use host::{block, netns};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use keys::server_keys;
use keys::token::{LETTERS, NAMESPACE};
use kube::Client;
use kube::api::{DeleteParams, ListParams, ObjectMeta, PostParams};
use serde_json::json;

use crate::args::{ReportArgs, TokenAction};

pub(crate) const TYPE: &str = "bootstrap.kubernetes.io/token";
const PREFIX: &str = "bootstrap-token-";
/// The group that may ask for a node's certificate (kubeadm's).
const GROUP: &str = "system:bootstrappers:kubeadm:default-node-token";
const RANDOM: &str = "/dev/urandom";

pub fn run(action: TokenAction) -> Result<()> {
    let dir = match &action {
        TokenAction::Create { dir, .. } | TokenAction::Delete { dir, .. } => dir,
        TokenAction::List(ReportArgs { dir, .. }) => dir,
    };
    let command = match &action {
        TokenAction::Create { .. } => "token create",
        TokenAction::Delete { .. } => "token delete",
        TokenAction::List(_) => "token list",
    };
    crate::session::require_access(&dir.data_dir, command)?;
    let layout = Layout::at(&dir.data_dir)?;
    layout.refuse_agent("token")?;
    netns::enter(&layout)?;
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the async runtime")?;
    let done = async {
        match action {
            TokenAction::Create { dir, ttl_hours, server } => {
                let layout = Layout::at(&dir.data_dir)?;
                print(&create(&layout, ttl_hours, server).await?)?;
                Ok(())
            }
            TokenAction::List(args) => list(&Layout::at(&args.dir.data_dir)?, args.output).await,
            TokenAction::Delete { id, dir } => delete(&Layout::at(&dir.data_dir)?, &id).await,
        }
    };
    block::on(&runtime, Box::pin(done))
}

async fn secrets(layout: &Layout) -> Result<Api<Secret>> {
    Ok(Api::namespaced(client::from_kubeconfig(&layout.kubeconfig()).await?, NAMESPACE))
}

/// `sha256:…` of the CA's public key.
fn pin(layout: &Layout) -> Result<String> {
    let read = |file: &str| {
        let path = layout.pki().join(file);
        std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
    };
    Ok(Authority::from_pem(&read("ca.crt")?, &read("ca.key")?)?.public_key_hash())
}

fn random_letters(count: usize) -> Result<String> {
    let mut source = File::open(RANDOM).with_context(|| format!("open {RANDOM}"))?;
    let mut text = String::with_capacity(count);
    let mut byte = [0u8];
    while text.len() < count {
        source.read_exact(&mut byte).with_context(|| format!("read {RANDOM}"))?;
        // 252 is the largest multiple of 36 in a byte: beyond it some letters would be likelier.
        if byte[0] < 252 {
            text.push(char::from(LETTERS[usize::from(byte[0]) % LETTERS.len()]));
        }
    }
    Ok(text)
}

async fn create(layout: &Layout, ttl: Duration, server: bool) -> Result<String> {
    if server && !server_keys::are_there(layout)? {
        bail!(
            "cannot create a server token: {} is not the data directory of a server\nhint: start the cluster with \
             `cox server` so that other servers can join it",
            layout.dir().display()
        );
    }
    let (id, secret) = (random_letters(6)?, random_letters(16)?);
    let mut data = vec![
        ("token-id", id.clone()),
        ("token-secret", secret.clone()),
        ("usage-bootstrap-authentication", "true".to_owned()),
        ("usage-bootstrap-signing", "true".to_owned()),
        ("auth-extra-groups", GROUP.to_owned()),
        ("description", "Made by `cox token create`".to_owned()),
    ];
    if !ttl.is_zero() {
        let end = Timestamp::now().checked_add(ttl).context("the lifetime of the token is too long")?;
        data.push(("expiration", end.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()));
    }
    let object = Secret {
        metadata: ObjectMeta { name: Some(format!("{PREFIX}{id}")), ..ObjectMeta::default() },
        type_: Some(TYPE.to_owned()),
        data: Some(data.into_iter().map(|(key, text)| (key.to_owned(), ByteString(text.into_bytes()))).collect()),
        ..Secret::default()
    };
    let client: Client = client::from_kubeconfig(&layout.kubeconfig()).await?;
    let secrets: Api<Secret> = Api::namespaced(client.clone(), NAMESPACE);
    let made = secrets.create(&PostParams::default(), &object).await.context("store the token")?;
    let pin = pin(layout)?;
    let token = format!("{id}.{secret}.{}", pin.trim_start_matches("sha256:"));
    if !server {
        return Ok(token);
    }
    let mut key = [0; 32];
    File::open(RANDOM).and_then(|mut source| source.read_exact(&mut key)).with_context(|| format!("read {RANDOM}"))?;
    if let Err(error) = server_keys::offer(layout, client, &made, &id, &key).await {
        // Half of it would be a token that fails where it is used.
        if let Err(left) = secrets.delete(&format!("{PREFIX}{id}"), &DeleteParams::default()).await {
            tracing::warn!(error = %left, id, "failed to delete an incomplete token");
        }
        return Err(error);
    }
    let key: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    Ok(format!("{token}.{key}"))
}

async fn list(layout: &Layout, format: ReportFormat) -> Result<()> {
    let only = ListParams::default().fields(&format!("type={TYPE}"));
    let (mut table, mut tokens) = (format!("{:<8} {:<22} DESCRIPTION", "ID", "EXPIRES"), Vec::new());
    for secret in secrets(layout).await?.list(&only).await.context("list the tokens")? {
        let text = |key: &str| {
            let value = secret.data.as_ref().and_then(|data| data.get(key));
            value.map(|value| String::from_utf8_lossy(&value.0).into_owned()).unwrap_or_default()
        };
        let (id, description) = (text("token-id"), text("description"));
        let expires = Some(text("expiration")).filter(|time| !time.is_empty());
        table += &format!("\n{id:<8} {:<22} {description}", expires.as_deref().unwrap_or("never"));
        tokens.push(json!({"id": id, "expires": expires, "description": description}));
    }
    print(&if format == ReportFormat::Json { format!("{:#}", json!({"tokens": tokens})) } else { table })
}

async fn delete(layout: &Layout, id: &str) -> Result<()> {
    let id = id.split('.').next().unwrap_or(id);
    match secrets(layout).await?.delete(&format!("{PREFIX}{id}"), &DeleteParams::default()).await {
        Ok(_) => {
            print(&format!("token {id} deleted"))?;
            Ok(())
        }
        Err(client::Error::Api(status)) if status.code == 404 => {
            bail!("token {id} not found\nhint: `cox token list` shows the tokens")
        }
        Err(error) => Err(error).context("delete the token"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use keys::token::JoinToken;

    #[test]
    fn tokens_are_read_as_printed_and_nothing_else() {
        let pin = "ab".repeat(32);
        let token = JoinToken::parse(&format!("abcdef.0123456789abcdef.{pin}\n")).unwrap();
        let expected = JoinToken { bearer: "abcdef.0123456789abcdef".to_owned(), pin: pin.clone(), key: None };
        assert_eq!((token.id(), &token), ("abcdef", &expected));
        let of_server = JoinToken::parse(&format!("abcdef.0123456789abcdef.{pin}.{}", "01".repeat(32))).unwrap();
        assert_eq!(of_server, JoinToken { key: Some([1; 32]), ..expected });
        for bad in [
            "",
            "abcdef.0123456789abcdef",
            "ABCDEF.0123456789abcdef.x",
            &format!("abcde.0123456789abcdef.{pin}"),
            &format!("abcdef.0123456789abcdef.{pin}.01"),
            &format!("abcdef.0123456789abcdef.{pin}.{pin}.{pin}"),
        ] {
            assert!(JoinToken::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn letters_are_of_the_alphabet() {
        let text = random_letters(500).unwrap();
        assert!(text.bytes().all(|b| LETTERS.contains(&b)));
        assert_ne!(text, random_letters(500).unwrap());
    }
}
