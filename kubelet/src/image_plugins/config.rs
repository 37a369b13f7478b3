//! Reads and validates a CredentialProviderConfig, from one file or a directory of them, by upstream's rules.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;

const VERSIONS: [&str; 3] = ["v1", "v1alpha1", "v1beta1"];
const CONFIG_GROUP: &str = "kubelet.config.k8s.io/";
const PROTOCOL_GROUP: &str = "credentialprovider.kubelet.k8s.io/";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    providers: Option<Vec<Provider>>,
}

/// One validated entry of `providers`.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Provider {
    pub(super) name: String,
    pub(super) match_images: Vec<String>,
    default_cache_duration: String,
    pub(super) api_version: String,
    pub(super) args: Option<Vec<String>>,
    pub(super) env: Option<Vec<Variable>>,
    pub(super) token_attributes: Option<TokenAttributes>,
    /// The executable.
    #[serde(skip)]
    pub(super) program: PathBuf,
    #[serde(skip)]
    pub(super) cache_duration: Duration,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Variable {
    pub name: String,
    #[serde(default)]
    pub value: String,
}

/// Makes the kubelet send the provider a token of the Pod's service account (KEP-4412).
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct TokenAttributes {
    pub service_account_token_audience: String,
    pub cache_type: CacheType,
    pub require_service_account: bool,
    required_service_account_annotation_keys: Option<Vec<String>>,
    optional_service_account_annotation_keys: Option<Vec<String>>,
}

/// Who shares a cached response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(super) enum CacheType {
    /// The requests with the same token, which is bound to one Pod.
    Token,
    /// All Pods of the service account.
    ServiceAccount,
}

impl TokenAttributes {
    pub fn required_keys(&self) -> &[String] {
        self.required_service_account_annotation_keys.as_deref().unwrap_or_default()
    }

    pub fn optional_keys(&self) -> &[String] {
        self.optional_service_account_annotation_keys.as_deref().unwrap_or_default()
    }

    fn validate(&self) -> Result<(), String> {
        if self.service_account_token_audience.is_empty() {
            return Err("serviceAccountTokenAudience is required".to_owned());
        }
        if !self.require_service_account && !self.required_keys().is_empty() {
            return Err("requireServiceAccount cannot be false when requiredServiceAccountAnnotationKeys is set".into());
        }
        let mut seen = BTreeSet::new();
        for key in self.required_keys().iter().chain(self.optional_keys()) {
            if let Some(problem) = api::names::qualified_name(&key.to_lowercase()).first() {
                return Err(format!("invalid annotation key {key:?}: {problem}"));
            }
            if !seen.insert(key) {
                return Err(format!("annotation key {key:?} is listed twice"));
            }
        }
        Ok(())
    }
}

/// Reads the providers of a file, or of a directory's `.json`, `.yaml` and `.yml` files in the order of their names.
///
/// # Errors
/// A file cannot be read or is invalid, or a provider has no executable in `bin_dir`. The message names the file.
pub fn read(path: &Path, bin_dir: &Path) -> Result<Vec<Provider>, String> {
    let in_file = |file: &Path, why: String| format!("credential provider config {}: {why}", file.display());
    let mut providers: Vec<Provider> = Vec::new();
    for file in files(path).map_err(|why| in_file(path, why))? {
        for provider in read_file(&file, bin_dir).map_err(|why| in_file(&file, why))? {
            if providers.iter().any(|other| other.name == provider.name) {
                return Err(in_file(&file, format!("duplicate provider name {:?}", provider.name)));
            }
            providers.push(provider);
        }
    }
    if providers.is_empty() {
        return Err(in_file(path, "at least 1 item in providers is required".to_owned()));
    }
    Ok(providers)
}

fn files(path: &Path) -> Result<BTreeSet<PathBuf>, String> {
    let is_dir = |path: &Path| util::fs::is_dir(path).map_err(|error| error.to_string());
    if !is_dir(path)? {
        return Ok(BTreeSet::from([path.to_owned()]));
    }
    let mut files = BTreeSet::new();
    for entry in util::fs::list(path).map_err(|error| error.to_string())? {
        let file = entry.path;
        if file.extension().is_some_and(|it| it == "json" || it == "yaml" || it == "yml") && !is_dir(&file)? {
            files.insert(file);
        }
    }
    if files.is_empty() {
        return Err("no configuration files (*.json, *.yaml, *.yml) found in the directory".to_owned());
    }
    Ok(files)
}

fn read_file(path: &Path, bin_dir: &Path) -> Result<Vec<Provider>, String> {
    let text = fs::read(path).map_err(|error| error.to_string())?;
    let value = api::yaml::parse(&text).map_err(|error| error.with_column())?.value;
    let file = File::deserialize(value).map_err(|error| util::redact::parse_error(&error))?;
    let version = version_in(CONFIG_GROUP, &file.api_version)?;
    if file.kind != "CredentialProviderConfig" {
        return Err(format!("kind is {:?}; it must be CredentialProviderConfig", file.kind));
    }
    let mut providers = file.providers.unwrap_or_default();
    for provider in &mut providers {
        complete(provider, version, bin_dir).map_err(|why| format!("provider {:?}: {why}", provider.name))?;
    }
    Ok(providers)
}

fn version_in<'a>(group: &str, api_version: &'a str) -> Result<&'a str, String> {
    let version = api_version.strip_prefix(group).filter(|version| VERSIONS.contains(version));
    version.ok_or_else(|| format!("unsupported apiVersion {api_version:?}; use {group}v1"))
}

/// Validates a provider, and sets the fields that are derived.
fn complete(provider: &mut Provider, config_version: &str, bin_dir: &Path) -> Result<(), String> {
    if provider.name.contains(['/', ' ']) || matches!(provider.name.as_str(), "" | "." | "..") {
        return Err("the name must be a file name without spaces".to_owned());
    }
    let protocol_version = version_in(PROTOCOL_GROUP, &provider.api_version)?;
    if provider.match_images.is_empty() {
        return Err("at least 1 item in matchImages is required".to_owned());
    }
    if let Some(pattern) = provider.match_images.iter().find(|pattern| !is_image_pattern(pattern)) {
        return Err(format!("invalid pattern {pattern:?} in matchImages"));
    }
    let nanos = util::duration::parse(&provider.default_cache_duration);
    let nanos = nanos.map_err(|why| format!("defaultCacheDuration: {why}"))?;
    let nanos = u64::try_from(nanos).map_err(|_| "defaultCacheDuration must not be negative".to_owned())?;
    provider.cache_duration = Duration::from_nanos(nanos);
    if let Some(attributes) = &provider.token_attributes {
        if (config_version, protocol_version) != ("v1", "v1") {
            return Err(format!("tokenAttributes needs {CONFIG_GROUP}v1 and {PROTOCOL_GROUP}v1"));
        }
        attributes.validate().map_err(|why| format!("tokenAttributes: {why}"))?;
    }
    provider.program = bin_dir.join(&provider.name);
    let program = provider.program.display();
    match fs::metadata(&provider.program) {
        Ok(metadata) if metadata.is_file() && metadata.permissions().mode() & 0o111 != 0 => Ok(()),
        Ok(_) => Err(format!("plugin binary {program} is not an executable file")),
        Err(error) => Err(format!("plugin binary executable {program}: {error}")),
    }
}

/// Whether the host has no space, and its port, if any, is a number. Globs apply only to the host name.
fn is_image_pattern(pattern: &str) -> bool {
    let host = pattern.split('/').next().unwrap_or_default();
    let port = host.rsplit(']').next().and_then(|rest| rest.rsplit_once(':')).map_or("", |(_, port)| port);
    !host.contains(char::is_whitespace) && port.chars().all(|digit| digit.is_ascii_digit())
}
