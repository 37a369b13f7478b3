//! Operations on one running server, for `cox member`, `cox secrets` and the other servers.

use std::sync::Arc;

use anyhow::{Context as _, Result};

use crate::changes::Changes;
use crate::encryption::Encryption;
use crate::local::LocalServer;
use crate::members;
use crate::request::Request;

/// Returns the handler for [`apiserver::Server::set_admin_handler`].
pub fn handler(
    local: LocalServer,
    access: Arc<access::service::Service>,
    encryption: Arc<Encryption>,
    changes: Option<Arc<Changes>>,
) -> apiserver::AdminHandler {
    Box::new(move |body| {
        let (local, encryption, changes) = (local.clone(), Arc::clone(&encryption), changes.clone());
        let access = Arc::clone(&access);
        Box::pin(async move {
            let response = match handle(&local, &access, &encryption, changes.as_deref(), &body).await {
                Ok(value) => serde_json::json!({ "Ok": value }),
                Err(error) => serde_json::json!({ "Err": describe(&error) }),
            };
            response.to_string().into_bytes()
        })
    })
}

fn describe(error: &anyhow::Error) -> String {
    let message = ::client::error::message(&**error);
    match error.downcast_ref() {
        Some(store::Error::NoLeader | store::Error::TimedOut | store::Error::Unavailable { .. }) => {
            format!("{message}\nhint: the store is unreachable or has no quorum; see `cox status`")
        }
        _ => message,
    }
}

async fn handle(
    local: &LocalServer,
    access: &access::service::Service,
    encryption: &Encryption,
    changes: Option<&Changes>,
    body: &[u8],
) -> Result<serde_json::Value> {
    use serde_json::to_value;

    use keys::{rotation, stored};
    let request = serde_json::from_slice(body).context("this version of cox does not support the request")?;
    let kv = &*local.kv;
    Ok(match request {
        Request::Members => to_value(members::list(local).await?),
        Request::RemoveMember { id } => members::remove(local, id).await.map(to_value)?,
        Request::NodeName => to_value(&local.machine.name),
        Request::Backups => to_value(crate::overview::backups(&local.layout, &local.machine.name)?),
        Request::Servers => to_value(local.servers().await?),
        Request::KeyStatus => to_value(encryption.status()),
        Request::ExportKeys => to_value(encryption.keyring().file().to_text()),
        Request::SyncKeys => to_value(encryption.sync().await?),
        Request::Rotation => to_value(rotation::read(kv).await?),
        Request::BeginRotation { previous } => to_value(encryption.begin_rotation(previous.as_ref()).await?),
        Request::AdvanceRotation { to } => rotation::advance(kv, &to).await.map(to_value)?,
        Request::Reencrypt { after } => to_value(stored::reencrypt(kv, &**encryption.keyring(), after).await?),
        Request::CaRotation { action } => {
            to_value(authorities::record::handle(kv, &authorities::Directory::new(local.layout.pki()), action).await?)
        }
        Request::TrustedCas => {
            to_value(authorities::bundle::hashes(&keys::certificates::authority(&local.layout)?.certificate))
        }
        Request::CountSecrets => to_value(stored::count_by_key(kv).await?),
        Request::Access { action } => Ok(access.handle(action).await?),
        Request::ReadHistory { read } => {
            let recorder = Arc::clone(&changes.ok_or_else(monitor_api::disabled)?.recorder);
            to_value(recorder.read(*read).await.map_err(anyhow::Error::msg)?)
        }
    }?)
}
