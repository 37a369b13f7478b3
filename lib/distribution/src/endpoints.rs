//! Decides where an image is pulled from: the mirrors of the flags and of the registries file, then its registry.

use std::path::{Path, PathBuf};

use outbound::{Url, is_loopback};

use super::Mirror;
use super::reference::Reference;
use super::registries_file::{RegistriesFile, WILDCARD, host_key};
use super::registry::tls;

/// The node's registry settings, apart from `--registry-mirror`.
#[derive(Clone, Debug, Default)]
pub struct RegistrySettings {
    /// The registries file. It is read at each pull, so that a change needs no restart.
    pub file: Option<PathBuf>,
    /// Whether a missing file is an error.
    pub file_is_required: bool,
    /// Whether a registry that has mirrors is never contacted itself.
    pub mirrors_only: bool,
}

impl RegistrySettings {
    /// The file that a pull would read now.
    ///
    /// # Errors
    /// It is unknown whether the file exists.
    pub fn file_in_use(&self) -> Result<Option<&Path>, String> {
        let Some(path) = self.file.as_deref() else { return Ok(None) };
        // A dangling link counts as present, so that it is reported.
        let is_used = self.file_is_required
            || util::fs::symlink_metadata(path).map_err(|error| format!("cannot {error}"))?.is_some();
        Ok(is_used.then_some(path))
    }

    /// Parses the file in use. Without one, the result is empty.
    pub fn read(&self) -> Result<RegistriesFile, String> {
        self.file_in_use()?.map_or_else(|| Ok(RegistriesFile::default()), RegistriesFile::read)
    }

    /// The paths of the file, if there is one, and of the certificates and keys that it names.
    ///
    /// # Errors
    /// The file cannot be read or is invalid.
    pub fn files(&self) -> Result<Vec<PathBuf>, String> {
        let sections = self.read()?.configs.into_values().filter_map(|config| config.tls);
        let named = sections.flat_map(|tls| [tls.ca_file, tls.cert_file, tls.key_file]).flatten();
        Ok(named.chain(self.file_in_use()?.map(Path::to_owned)).collect())
    }

    /// Checks the file and the certificates that it names.
    ///
    /// # Errors
    /// One of them cannot be read or is invalid.
    pub fn check(&self) -> Result<(), String> {
        let Some(path) = self.file_in_use()? else { return Ok(()) };
        for (host, config) in RegistriesFile::read(path)?.configs {
            if let Some(Err(error)) = config.tls.as_ref().map(tls::client_config) {
                return Err(format!("cannot use the registries file {}: configs of {host:?}: {error}", path.display()));
            }
        }
        Ok(())
    }
}

/// One place to pull an image from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The API root, such as `https://HOST/v2`.
    pub root: Url,
    /// The repository's name there.
    pub repository: String,
    /// The image's registry, which a mirror of several registries needs as the `ns` parameter.
    pub namespace: Option<String>,
    /// Whether the host is the image's own registry. Only that receives the credentials of the pull.
    pub is_origin: bool,
}

impl Endpoint {
    /// Whether this is the image's own repository, and not a mirror of it.
    pub fn is_registry_of(&self, reference: &Reference) -> bool {
        self.is_origin && self.repository == reference.repository && self.root.path() == "/v2"
    }
}

/// The endpoints for an image, in the order in which to try them. Never empty.
///
/// # Errors
/// A mirror's URL or the registry's name is invalid.
pub fn plan(
    reference: &Reference,
    flags: &[Mirror],
    file: &RegistriesFile,
    mirrors_only: bool,
) -> Result<Vec<Endpoint>, String> {
    let registry = host_key(&reference.registry);
    let parse = |url: String| Url::parse(&url).map_err(|error| format!("invalid registry URL {url:?}: {error}"));
    let endpoint = |root: Url, repository: &str| {
        let is_origin = host_key(root.as_str()) == registry;
        let namespace = (!is_origin).then(|| reference.registry.clone());
        Endpoint { root, repository: repository.to_owned(), namespace, is_origin }
    };
    let has_entry =
        file.mirrors.contains_key(&registry) || flags.iter().any(|mirror| host_key(&mirror.registry) == registry);
    let key = if has_entry { &registry } else { WILDCARD };
    let mut endpoints = Vec::new();
    for mirror in flags.iter().filter(|mirror| host_key(&mirror.registry) == key) {
        endpoints.push(endpoint(parse(format!("{}/v2", mirror.url))?, &reference.repository));
    }
    if let Some(entry) = file.mirrors.get(key) {
        let name = reference.repository.as_str();
        let rewrite = entry.rewrites.iter().find(|(pattern, _)| pattern.is_match(name));
        let name = rewrite.map_or(name.into(), |(pattern, to)| pattern.replace_all(name, to.as_str()));
        endpoints.extend(entry.endpoints.iter().map(|root| endpoint(root.clone(), &name)));
    }
    // Such an entry only says how to reach the registry, for example over plain HTTP.
    let is_registry = |at: &Endpoint| at.is_registry_of(reference);
    if endpoints.is_empty() || !(mirrors_only || endpoints.iter().any(is_registry)) {
        let host = if registry == "docker.io" { "registry-1.docker.io" } else { &reference.registry };
        let mut root = parse(format!("https://{host}/v2"))?;
        if is_loopback(&root) && !file.has_tls(host) {
            root = parse(format!("http://{host}/v2"))?;
        }
        endpoints.push(Endpoint { is_origin: true, namespace: None, ..endpoint(root, &reference.repository) });
    }
    Ok(endpoints)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const FILE: &str = r#"
mirrors:
  docker.io:
    endpoint: ["cache.lan", "https://harbor.lan/v2/hub/", "localhost:5001"]
    rewrite:
      "^rancher/(.*)": "mirror/$1"
      "^(r.*)": "late/$1"
  plain.lan:
    endpoint: ["http://plain.lan"]
  direct.lan:
  "*":
    endpoint: ["https://all.lan/"]
configs:
  localhost:5443:
    tls: {insecure_skip_verify: true}
"#;

    /// The plan as text. `+` marks the endpoints that receive the pull's credentials.
    fn planned(image: &str, flags: &[&str], file: &str, mirrors_only: bool) -> String {
        let flags: Vec<_> = flags.iter().map(|flag| Mirror::parse(flag).unwrap()).collect();
        let file = RegistriesFile::parse(file, Path::new("/")).unwrap();
        let endpoints = plan(&Reference::parse(image).unwrap(), &flags, &file, mirrors_only).unwrap();
        let text = |at: Endpoint| {
            let namespace = at.namespace.map(|name| format!("?{name}")).unwrap_or_default();
            format!("{}{}/{}{namespace}", if at.is_origin { "+" } else { "" }, at.root, at.repository)
        };
        endpoints.into_iter().map(text).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn flags_come_before_the_registry_and_may_name_it() {
        let flags = ["docker.io=http://cache:5000", "inside:5000=http://inside:5000"];
        for (image, expected) in [
            ("me/a", "http://cache:5000/v2/me/a?docker.io +https://registry-1.docker.io/v2/me/a"),
            ("inside:5000/a", "+http://inside:5000/v2/a"),
            ("quay.io/a", "+https://quay.io/v2/a"),
            ("127.0.0.1:5000/a", "+http://127.0.0.1:5000/v2/a"),
        ] {
            assert_eq!(planned(image, &flags, "", false), expected);
        }
    }

    #[test]
    fn the_file_has_endpoints_rewrites_and_a_wildcard() {
        let hub = "https://cache.lan/v2/mirror/a?docker.io https://harbor.lan/v2/hub/mirror/a?docker.io \
                   http://localhost:5001/v2/mirror/a?docker.io";
        assert_eq!(planned("rancher/a", &[], FILE, true), hub);
        assert_eq!(planned("rancher/a", &[], FILE, false), format!("{hub} +https://registry-1.docker.io/v2/rancher/a"));
        assert_eq!(planned("direct.lan/a", &[], FILE, true), "+https://direct.lan/v2/a");
        for (image, expected) in [
            ("plain.lan/a", "+http://plain.lan/v2/a"),
            ("quay.io/a", "https://all.lan/v2/a?quay.io +https://quay.io/v2/a"),
            ("ghcr.io/a", "https://flag.lan/v2/a?ghcr.io +https://ghcr.io/v2/a"),
            ("localhost:5443/a", "https://all.lan/v2/a?localhost:5443 +https://localhost:5443/v2/a"),
        ] {
            assert_eq!(planned(image, &["ghcr.io=https://flag.lan"], FILE, false), expected);
        }
    }
}
