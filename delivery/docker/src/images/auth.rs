//! Registry credentials, as clients send them in headers and to `/auth`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::HeaderMap;
use kubelet_runtime::cri::Auth;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, Result};

/// Credentials for one registry. Clients differ in the case of the keys.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AuthConfig {
    #[serde(alias = "Username")]
    username: Option<String>,
    #[serde(alias = "Password")]
    password: Option<String>,
    /// `USERNAME:PASSWORD` in base64.
    auth: Option<String>,
    #[serde(alias = "ServerAddress")]
    serveraddress: Option<String>,
    #[serde(alias = "IdentityToken")]
    identitytoken: Option<String>,
    #[serde(alias = "RegistryToken")]
    registrytoken: Option<String>,
}

impl AuthConfig {
    /// `None` if there is nothing to authenticate with.
    pub(crate) fn credentials(&self) -> Option<Auth> {
        let joined = self.auth.as_deref().and_then(decode).and_then(|bytes| String::from_utf8(bytes).ok());
        let (username, password) = joined.as_deref().and_then(|text| text.split_once(':')).unwrap_or_default();
        let or = |field: &Option<String>, default: &str| {
            field.as_deref().filter(|text| !text.is_empty()).unwrap_or(default).to_owned()
        };
        let auth = Auth {
            username: or(&self.username, username),
            password: or(&self.password, password),
            registry_token: or(&self.registrytoken, ""),
            identity_token: or(&self.identitytoken, ""),
        };
        (!auth.is_empty()).then_some(auth)
    }

    /// The registry, as image names have it.
    pub(crate) fn registry(&self) -> &str {
        registry_of(self.serveraddress.as_deref().unwrap_or_default())
    }
}

/// The credentials in `X-Registry-Auth`, for a pull or push.
pub(crate) fn for_request(headers: &HeaderMap) -> Result<Option<Auth>> {
    Ok(read_header::<AuthConfig>(headers, "X-Registry-Auth")?.credentials())
}

/// The credentials in `X-Registry-Config` by registry, for a build.
pub(crate) fn by_registry(headers: &HeaderMap) -> Result<BTreeMap<String, Auth>> {
    let configs: BTreeMap<String, AuthConfig> = read_header(headers, "X-Registry-Config")?;
    let entry = |(key, config): (String, AuthConfig)| Some((registry_of(&key).to_owned(), config.credentials()?));
    Ok(configs.into_iter().filter_map(entry).collect())
}

fn read_header<T: DeserializeOwned + Default>(headers: &HeaderMap, name: &str) -> Result<T> {
    let Some(value) = headers.get(name).filter(|value| !value.is_empty()) else { return Ok(T::default()) };
    let json = value.to_str().ok().and_then(decode);
    // The parser's message is left out because it could quote a password.
    let parsed = json.and_then(|json| serde_json::from_slice::<Option<T>>(&json).ok());
    parsed.map(Option::unwrap_or_default).ok_or_else(|| Error::invalid(format!("invalid {name} header")))
}

/// Accepts both base64 alphabets, with or without padding.
fn decode(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok()
}

fn registry_of(address: &str) -> &str {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    match rest.split('/').next().unwrap_or_default() {
        "" | "index.docker.io" | "registry-1.docker.io" => "docker.io",
        host => host,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn header(name: &'static str, json: &str) -> HeaderMap {
        let value = base64::engine::general_purpose::URL_SAFE.encode(json).parse().unwrap();
        HeaderMap::from_iter([(http::HeaderName::from_static(name), value)])
    }

    #[test]
    fn credentials_are_read_in_each_clients_form() {
        for (json, expected) in [
            (r#"{"username":"a","password":"b"}"#, Some("b")),
            (r#"{"Username":"a","Password":"b","email":null}"#, Some("b")),
            (r#"{"auth":"YTpiOmM="}"#, Some("b:c")),
            ("{}", None),
            ("null", None),
        ] {
            let auth = for_request(&header("x-registry-auth", json)).unwrap();
            assert_eq!(auth.map(|auth| auth.password).as_deref(), expected, "{json}");
        }
        assert!(for_request(&header("x-registry-auth", "[")).is_err());
    }

    #[test]
    fn build_credentials_are_keyed_by_registry() {
        let json = r#"{"https://index.docker.io/v1/":{"auth":"YTpi"},"r.example:5000":{"auth":"YTpi"},"empty":{}}"#;
        let registries = by_registry(&header("x-registry-config", json)).unwrap();
        assert_eq!(registries.keys().collect::<Vec<_>>(), ["docker.io", "r.example:5000"]);
    }
}
