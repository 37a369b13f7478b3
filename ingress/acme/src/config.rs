//! The administrator's Secret `kube-system/cox-acme`: a private CA's root, the external account, and the DNS zones.

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use json::Value;
use k8s_openapi::api::core::v1::Secret;
use outbound::Url;
use trust::Verifier;

use crate::Settings;
use crate::dns::{Provider, cloudflare, is_plain_name, is_within, rfc2136};
use crate::secrets::value;

/// The name of the Secret.
pub(crate) const NAME: &str = "cox-acme";

const ROOTS: &str = "ca.crt";
const KEY_ID: &str = "eab-key-id";
const HMAC_KEY: &str = "eab-hmac-key";
const ZONES: &str = "zones.yaml";

/// Let's Encrypt's limits for the names of one certificate. A directory does not tell them.
const MAX_NAMES: usize = 100;
const SMALL_PROFILES: [&str; 2] = ["shortlived", "tlsserver"];
const SMALL_PROFILE_NAMES: usize = 25;

/// The default has the system's roots and no zones.
#[derive(Default)]
pub(crate) struct Config {
    /// PEM certificates that the CA's server is verified with, beside the system's.
    pub roots: Vec<u8>,
    /// The key ID and the HMAC key.
    pub external_account: Option<(String, Vec<u8>)>,
    pub zones: Vec<Zone>,
    /// From the cluster's settings.
    pub profile: Option<String>,
    has_small_profile: bool,
    /// Changes with the content and the profile.
    pub fingerprint: String,
}

/// A domain whose names are validated by DNS-01.
pub(crate) struct Zone {
    pub domain: String,
    /// `*` stands for all.
    pub namespaces: Vec<String>,
    pub provider: Provider,
}

impl Config {
    /// # Errors
    /// A key or field is unknown or invalid. The message quotes no credential.
    pub fn parse(secret: &Secret) -> Result<Self> {
        let keys = [ROOTS, KEY_ID, HMAC_KEY, ZONES];
        if let Some(key) = secret.data.iter().flat_map(|data| data.keys()).find(|key| !keys.contains(&key.as_str())) {
            bail!("unknown key {key}; expected {}", keys.join(", "));
        }
        let roots = value(secret, ROOTS).to_vec();
        ensure!(roots.is_empty() || Verifier::from_bundle(&roots).is_ok(), "{ROOTS} has no PEM certificate");
        let account = [KEY_ID, HMAC_KEY].map(|key| String::from_utf8_lossy(value(secret, key)).trim().to_owned());
        let external_account = match account.map(|part| Some(part).filter(|part| !part.is_empty())) {
            [None, None] => None,
            [None, _] | [_, None] => bail!("{KEY_ID} and {HMAC_KEY} must be set together"),
            [Some(id), Some(key)] => {
                let key = key.trim_end_matches('=').replace('+', "-").replace('/', "_");
                Some((id, BASE64_URL_SAFE_NO_PAD.decode(key).map_err(|_| anyhow!("{HMAC_KEY} is not base64url"))?))
            }
        };
        let zones = zones(value(secret, ZONES)).context(ZONES)?;
        let fingerprint = crate::fingerprint(&keys.map(|key| value(secret, key)).join(&0));
        Ok(Self { roots, external_account, zones, fingerprint, ..Self::default() })
    }

    /// Adds the profile that the settings choose.
    pub fn with_profile(self, settings: &Settings) -> Self {
        let Some(profile) = &settings.profile else { return self };
        let is_lets_encrypt = |url: Url| url.host_str().is_some_and(|host| host.ends_with(".api.letsencrypt.org"));
        Self {
            profile: Some(profile.clone()),
            has_small_profile: SMALL_PROFILES.contains(&profile.as_str())
                && Url::parse(&settings.directory).is_ok_and(is_lets_encrypt),
            fingerprint: crate::fingerprint(format!("{} {profile}", self.fingerprint).as_bytes()),
            ..self
        }
    }

    /// How many names one certificate can have.
    pub fn max_names(&self) -> usize {
        if self.has_small_profile { SMALL_PROFILE_NAMES } else { MAX_NAMES }
    }

    /// The zone by which a namespace may validate a name. Only the most specific zone of the name counts.
    pub fn zone(&self, namespace: &str, name: &str) -> Option<&Zone> {
        let zones = self.zones.iter().filter(|zone| is_within(name, &zone.domain));
        let zone = zones.max_by_key(|zone| zone.domain.len())?;
        zone.namespaces.iter().any(|allowed| allowed == "*" || allowed == namespace).then_some(zone)
    }
}

views::view! {
    /// An entry in the list of zones. serde is not used, because its errors would quote a misplaced credential.
    struct ZoneEntry<'a> {
        zone: &'a str,
        namespaces: views::List<'a, Option<&'a str>>,
        rfc2136: ServerEntry<'a>,
        cloudflare: CloudflareEntry<'a>,
    }

    struct ServerEntry<'a> { server: &'a str, key_name: &'a str = "keyName", algorithm: &'a Value, secret: &'a str }
    struct CloudflareEntry<'a> { api_token: &'a str = "apiToken", api_url: &'a Value = "apiUrl" }
}

fn zones(text: &[u8]) -> Result<Vec<Zone>> {
    let document = api::yaml::parse(text)?;
    ensure!(document.duplicates.is_empty(), "a field is set twice");
    if document.value.is_null() {
        return Ok(Vec::new());
    }
    let mut zones: Vec<Zone> = Vec::new();
    for (index, entry) in document.value.as_array().context("expected a list of zones")?.iter().enumerate() {
        let zone = zone(ZoneEntry::of(entry)).with_context(|| format!("entry {}", index + 1))?;
        ensure!(zones.iter().all(|other| other.domain != zone.domain), "zone {} is listed twice", zone.domain);
        zones.push(zone);
    }
    Ok(zones)
}

fn check_fields(object: &Value, known: &[&str]) -> Result<()> {
    let expected = || format!("expected the fields {}", known.join(", "));
    let mut names = object.as_object().with_context(expected)?.keys();
    // The name is not shown, because a misplaced colon makes a credential part of it.
    ensure!(names.all(|name| known.contains(&&**name)), "unknown field; {}", expected());
    Ok(())
}

fn required<'a>(text: &'a str, field: &str) -> Result<&'a str> {
    let text = Some(text.trim()).filter(|text| !text.is_empty());
    text.with_context(|| format!("{field} must be a string that is not empty"))
}

/// Only an absent field gets the default. A value of another type is an error.
fn optional<'a>(value: &'a Value, field: &str, default: &'a str) -> Result<&'a str> {
    if value.is_null() { Ok(default) } else { required(value.as_str().unwrap_or_default(), field) }
}

fn domain(text: &str, field: &str) -> Result<String> {
    let name = required(text, field)?.trim_end_matches('.').to_ascii_lowercase();
    ensure!(is_plain_name(&name), "{field} must be a DNS name, without a wildcard");
    Ok(name)
}

fn zone(entry: ZoneEntry<'_>) -> Result<Zone> {
    check_fields(entry.json(), &["zone", "namespaces", "rfc2136", "cloudflare"])?;
    let names = Some(entry.namespaces()).filter(|names| !names.is_empty());
    let namespaces = names.and_then(|names| names.iter().map(|name| name.map(str::to_owned)).collect());
    let provider = match (entry.rfc2136().is_set(), entry.cloudflare().is_set()) {
        (true, false) => Provider::Rfc2136(dns_server(entry.rfc2136()).context("rfc2136")?),
        (false, true) => Provider::Cloudflare(cloudflare_account(entry.cloudflare()).context("cloudflare")?),
        _ => bail!("expected either rfc2136 or cloudflare"),
    };
    Ok(Zone {
        domain: domain(entry.zone(), "zone")?,
        namespaces: namespaces.context(r#"namespaces must list namespaces, or be ["*"] for all"#)?,
        provider,
    })
}

fn dns_server(fields: ServerEntry<'_>) -> Result<rfc2136::Server> {
    check_fields(fields.json(), &["server", "keyName", "algorithm", "secret"])?;
    let server = required(fields.server(), "server")?;
    let address = match (server.parse::<std::net::IpAddr>(), server.rsplit_once(':')) {
        (Ok(ip), _) => std::net::SocketAddr::new(ip, 53).to_string(),
        (_, None) => format!("{server}:53"),
        (_, Some((_, port))) if port.parse::<u16>().is_ok() => server.to_owned(),
        _ => bail!("server must be HOST or HOST:PORT"),
    };
    let algorithm = optional(fields.algorithm(), "algorithm", "hmac-sha256")?;
    let secret = required(fields.secret(), "secret")?;
    let secret = BASE64_STANDARD.decode(secret).map_err(|_| anyhow!("secret is not base64"))?;
    let key = rfc2136::Key::new(domain(fields.key_name(), "keyName")?, algorithm, &secret);
    Ok(rfc2136::Server { address, key: key.context("algorithm must be hmac-sha256, hmac-sha384 or hmac-sha512")? })
}

fn cloudflare_account(fields: CloudflareEntry<'_>) -> Result<cloudflare::Account> {
    check_fields(fields.json(), &["apiToken", "apiUrl"])?;
    let url = optional(fields.api_url(), "apiUrl", cloudflare::API)?;
    let is_safe = |url: &Url| url.scheme() == "https" || (url.scheme() == "http" && outbound::is_loopback(url));
    let url = Url::parse(url).ok().filter(is_safe).context("apiUrl must be an https URL, or http on loopback")?;
    let token = required(fields.api_token(), "apiToken")?;
    ensure!(token.bytes().all(|byte| byte.is_ascii_graphic()), "apiToken has a space or a control character");
    Ok(cloudflare::Account { url, token: token.to_owned() })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn parse(key: &str, text: &str) -> Result<Config> {
        Config::parse(&Secret { data: crate::secrets::data(&[(key, text.as_bytes())]), ..Secret::default() })
    }

    #[test]
    fn only_the_listed_namespaces_of_the_most_specific_zone_may_use_it() {
        let zones = "
- {zone: Example.com., namespaces: ['*'], cloudflare: {apiToken: t}}
- {zone: corp.example.com, namespaces: [it], rfc2136: {server: '::1', keyName: k, secret: c2VjcmV0}}";
        let config = parse(ZONES, zones).unwrap();
        for (namespace, name, expected) in [
            ("web", "example.com", Some("example.com")),
            ("web", "*.example.com", Some("example.com")),
            ("web", "badexample.com", None),
            ("web", "a.corp.example.com", None),
            ("web", "*.corp.example.com", None),
            ("it", "*.corp.example.com", Some("corp.example.com")),
        ] {
            assert_eq!(config.zone(namespace, name).map(|zone| zone.domain.as_str()), expected, "{namespace} {name}");
        }
    }

    #[test]
    fn a_mistake_is_named_without_quoting_a_credential() {
        let zone = |rest: &str| format!("- {{zone: a.test, namespaces: [web], {rest}}}");
        for (key, text, expected) in [
            ("zones.yml", String::new(), "unknown key zones.yml"),
            (ROOTS, "PRIVATE".to_owned(), "no PEM certificate"),
            (HMAC_KEY, "PRIVATE".to_owned(), "set together"),
            (ZONES, "zone: PRIVATE".to_owned(), "a list of zones"),
            (ZONES, "- [PRIVATE".to_owned(), "yaml"),
            (ZONES, "- {zone: a.test, cloudflare: {apiToken: PRIVATE}}".to_owned(), "namespaces must list"),
            (ZONES, zone(""), "either rfc2136 or cloudflare"),
            (ZONES, zone("cloudflare: {apiToken=PRIVATE}"), "entry 1: cloudflare: unknown field"),
            (ZONES, zone("cloudflare: {apiToken: PRIVATE, apiUrl: 'http://a.test'}"), "https URL"),
            (ZONES, zone("rfc2136: {server: ns, keyName: k, secret: PRIVATE!}"), "not base64"),
            (ZONES, zone("rfc2136: {server: 'ns:x', keyName: k, secret: AAAA}"), "HOST:PORT"),
            (ZONES, zone("rfc2136: {server: ns, keyName: k, secret: AAAA, algorithm: md5}"), "hmac-sha256"),
            (ZONES, [zone("cloudflare: {apiToken: t}"), zone("cloudflare: {apiToken: t}")].join("\n"), "twice"),
        ] {
            let error = format!("{:#}", parse(key, &text).err().unwrap());
            assert!(error.contains(expected) && !error.contains("PRIVATE"), "{text}: {error}");
        }
    }
}
