//! The objects in `kube-system` that hold the receivers, the settings and the leader's state.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use client::Api;
use client::error::has_code;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::Client;
use kube::api::{ObjectMeta, PostParams};

use crate::settings::Settings;
use crate::state::State;

pub(crate) const NAMESPACE: &str = "kube-system";
/// Of the receivers' Secret, the settings' ConfigMap and the Lease.
pub(crate) const NAME: &str = "cox-alerts";
const STATE_NAME: &str = "cox-alerts-state";
const STATE_KEY: &str = "state";

pub(crate) fn secrets(client: &Client) -> Api<Secret> {
    Api::namespaced(client.clone(), NAMESPACE)
}

pub(crate) fn config_maps(client: &Client) -> Api<ConfigMap> {
    Api::namespaced(client.clone(), NAMESPACE)
}

pub(crate) fn metadata(name: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), namespace: Some(NAMESPACE.to_owned()), ..ObjectMeta::default() }
}

pub(crate) fn parse_settings(config_map: Option<&ConfigMap>) -> Settings {
    config_map.and_then(|found| found.data.as_ref()).map(Settings::parse).unwrap_or_default()
}

pub(crate) async fn read_settings(client: &Client) -> Result<Settings> {
    let found = config_maps(client).get_opt(NAME).await.context("read the alert settings")?;
    Ok(parse_settings(found.as_ref()))
}

/// The state as it is in the API.
#[derive(Default)]
pub(crate) struct Stored {
    /// `None` if the ConfigMap does not exist.
    version: Option<String>,
    text: String,
}

impl Stored {
    /// A state that cannot be parsed is replaced by an empty one: current problems are then sent again.
    pub async fn read(client: &Client) -> Result<(Self, State)> {
        let found = config_maps(client).get_opt(STATE_NAME).await.context("read the state of alerts")?;
        let Some(found) = found else { return Ok((Self::default(), State::default())) };
        let text = found.data.unwrap_or_default().remove(STATE_KEY).unwrap_or_default();
        let state = json::from_str(&text).unwrap_or_else(|error| {
            tracing::warn!(%error, "ignoring the damaged ConfigMap {NAMESPACE}/{STATE_NAME}");
            State::default()
        });
        Ok((Self { version: found.metadata.resource_version, text }, state))
    }

    /// Writes `state` unless it is stored already. Fails with status 409 if someone else has written meanwhile.
    pub async fn write(&mut self, client: &Client, state: &State) -> client::Result<()> {
        let text = state.encode().map_err(kube::Error::SerdeError)?;
        if text == self.text {
            return Ok(());
        }
        let (api, params) = (config_maps(client), PostParams::default());
        let data = Some(BTreeMap::from([(STATE_KEY.to_owned(), text.clone())]));
        let mut object = ConfigMap { metadata: metadata(STATE_NAME), data, ..ConfigMap::default() };
        object.metadata.resource_version.clone_from(&self.version);
        let replaced = match self.version {
            Some(_) => Some(api.replace(STATE_NAME, &params, &object).await),
            None => None,
        };
        let written = match replaced.filter(|result| !result.as_ref().is_err_and(|error| has_code(error, 404))) {
            Some(result) => result?,
            None => api.create(&params, &ConfigMap { metadata: metadata(STATE_NAME), ..object }).await?,
        };
        *self = Self { version: written.metadata.resource_version, text };
        Ok(())
    }
}
