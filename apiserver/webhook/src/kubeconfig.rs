//! The kubeconfig files that configure audit, authentication, authorization and admission webhooks.

use std::path::{Path, PathBuf};

use json::Value;
use views::List;

use crate::config::{Location, decode_base64};
use crate::credentials::read_file;
use crate::{Client, Config, Credentials, Error, Identity, Target};

const UNSUPPORTED_CLUSTER_FIELDS: [&str; 1] = ["proxy-url"];
const UNSUPPORTED_USER_FIELDS: [&str; 6] = ["exec", "auth-provider", "as", "as-uid", "as-groups", "as-user-extra"];

views::view! {
    struct Document<'a> {
        current_context: &'a str = "current-context",
        clusters: List<'a, Entry<'a>>,
        contexts: List<'a, Entry<'a>>,
        users: List<'a, Entry<'a>>,
    }

    /// An item of one of the three lists. It has the field that suits its list.
    struct Entry<'a> {
        name: &'a str,
        cluster: Cluster<'a>,
        context: Context<'a>,
        user: User<'a>,
    }

    struct Cluster<'a> {
        server: &'a str,
        tls_server_name: &'a str = "tls-server-name",
        insecure_skip_tls_verify: bool = "insecure-skip-tls-verify",
        certificate_authority: &'a str = "certificate-authority",
        certificate_authority_data: &'a str = "certificate-authority-data",
    }

    struct Context<'a> {
        cluster: &'a str,
        user: &'a str,
    }

    struct User<'a> {
        token: &'a str,
        token_file: &'a str = "tokenFile",
        username: &'a str,
        password: &'a str,
        client_certificate: &'a str = "client-certificate",
        client_certificate_data: &'a str = "client-certificate-data",
        client_key: &'a str = "client-key",
        client_key_data: &'a str = "client-key-data",
    }
}

/// A parsed kubeconfig. Relative paths in it start at the file's directory.
pub struct Kubeconfig {
    path: PathBuf,
    document: Value,
}

impl Config {
    /// The cluster and user of a kubeconfig's current context. Fails if a file, certificate or key is unusable.
    pub fn from_kubeconfig(path: &Path) -> Result<Self, Error> {
        let kubeconfig = Kubeconfig::load(path)?;
        let config = kubeconfig.current().map_err(|cause| kubeconfig.error(&cause))?;
        Client::new(config.clone()).check().map_err(|error| kubeconfig.error(&error.to_string()))?;
        Ok(config)
    }
}

/// The certificate, key and token files that a kubeconfig names.
pub fn kubeconfig_files(path: &Path) -> Result<Vec<PathBuf>, Error> {
    let kubeconfig = Kubeconfig::load(path)?;
    let authorities = kubeconfig.view().clusters().iter().map(|entry| entry.cluster().certificate_authority());
    let users = kubeconfig.view().users().iter().map(Entry::user);
    let credentials = users.flat_map(|user| [user.client_certificate(), user.client_key(), user.token_file()]);
    Ok(authorities.chain(credentials).filter_map(|name| kubeconfig.file(name)).collect())
}

impl Kubeconfig {
    /// Reads and parses the file, but none that it names.
    pub fn load(path: &Path) -> Result<Self, Error> {
        Self::parse(path, &read_file(path).map_err(Error::Config)?)
    }

    fn parse(path: &Path, content: &[u8]) -> Result<Self, Error> {
        let mut kubeconfig = Self { path: path.to_owned(), document: Value::Null };
        let parsed = api::yaml::parse(content);
        kubeconfig.document = parsed.map_err(|error| kubeconfig.error(&error.with_column()))?.value;
        if !kubeconfig.document.is_object() {
            return Err(kubeconfig.error("the file is not a YAML mapping"));
        }
        Ok(kubeconfig)
    }

    /// Gives an admission webhook's `config` the credentials of the user that is named after its host. The order is
    /// `host:port`, `*.domain:port`, the same without port 443, `*`, and the current context's user.
    pub fn apply_user(&self, config: &mut Config) -> Result<(), Error> {
        let endpoint = Location::of(&config.target).map_err(Error::Config)?.endpoint;
        let hosts = [Some(endpoint.to_string()), (endpoint.port == 443).then_some(endpoint.host)];
        let mut names = Vec::new();
        for host in hosts.into_iter().flatten() {
            names.push(host.clone());
            names.extend(host.match_indices('.').map(|(dot, _)| format!("*{}", &host[dot..])));
        }
        names.push("*".to_owned());
        let context = self.context(self.view().current_context());
        names.extend(context.map(|context| context.user().to_owned()));
        match names.iter().find_map(|name| self.user(name)) {
            Some(user) => self.authenticate(user, config).map_err(|cause| self.error(&cause)),
            None => Ok(()),
        }
    }

    fn error(&self, cause: &str) -> Error {
        Error::Config(format!("kubeconfig {}: {cause}", self.path.display()))
    }

    fn view(&self) -> Document<'_> {
        Document::of(&self.document)
    }

    fn context(&self, name: &str) -> Option<Context<'_>> {
        find(self.view().contexts(), name).map(Entry::context)
    }

    fn user(&self, name: &str) -> Option<User<'_>> {
        find(self.view().users(), name).map(Entry::user)
    }

    fn file(&self, name: &str) -> Option<PathBuf> {
        Some(self.path.parent().unwrap_or(Path::new("")).join(non_empty(name)?))
    }

    /// The base64 `data`, or else the content of `file`. An error names `data_field`.
    fn content(&self, data_field: &str, data: &str, file: &str) -> Result<Option<Vec<u8>>, String> {
        match data {
            "" => self.file(file).map(|path| read_file(&path)).transpose(),
            data => decode_base64(data_field, data).map(Some),
        }
    }

    fn current(&self) -> Result<Config, String> {
        // Without a current context, upstream uses the cluster and the user that have no name.
        let context = match self.view().current_context() {
            "" => self.context("").unwrap_or(Context::of(&Value::Null)),
            name => self.context(name).ok_or_else(|| not_found("context", name))?,
        };
        let cluster = match (context.cluster(), find(self.view().clusters(), context.cluster())) {
            (_, Some(entry)) => entry.cluster(),
            ("", None) => return Err("current-context must name a context that has a cluster".to_owned()),
            (name, None) => return Err(not_found("cluster", name)),
        };
        refuse(cluster.json(), &UNSUPPORTED_CLUSTER_FIELDS)?;
        let server = non_empty(cluster.server()).ok_or("the cluster has no server")?;
        let mut config = Config::new(Target::Url(server.to_owned()));
        config.insecure_skip_verify = cluster.insecure_skip_tls_verify();
        config.server_name = non_empty(cluster.tls_server_name()).map(str::to_owned);
        match self.content(
            "certificate-authority-data",
            cluster.certificate_authority_data(),
            cluster.certificate_authority(),
        )? {
            Some(_) if config.insecure_skip_verify => {
                return Err("specifying a root certificates file with the insecure flag is not allowed".to_owned());
            }
            Some(bundle) if bundle.is_empty() => return Err("the certificate authority is empty".to_owned()),
            bundle => config.ca_bundle = bundle.unwrap_or_default(),
        }
        // Upstream accepts a context whose user is not defined.
        if let Some(user) = self.user(context.user()) {
            self.authenticate(user, &mut config)?;
        }
        Ok(config)
    }

    fn authenticate(&self, user: User<'_>, config: &mut Config) -> Result<(), String> {
        refuse(user.json(), &UNSUPPORTED_USER_FIELDS)?;
        config.identity = self.identity(user)?;
        let token = non_empty(user.token()).map(|token| Credentials::Token(token.to_owned()));
        let token = self.file(user.token_file()).map(Credentials::TokenFile).or(token);
        let basic = non_empty(user.username())
            .map(|username| Credentials::Basic { username: username.to_owned(), password: user.password().to_owned() });
        if token.is_some() && basic.is_some() {
            return Err("a user may have a token or a username, but not both".to_owned());
        }
        config.credentials = token.or(basic);
        Ok(())
    }

    fn identity(&self, user: User<'_>) -> Result<Option<Identity>, String> {
        let has_data = !(user.client_certificate_data().is_empty() && user.client_key_data().is_empty());
        if !has_data && let Some(certificate) = self.file(user.client_certificate()) {
            let key = self.file(user.client_key()).ok_or("the client certificate has no client-key")?;
            return Ok(Some(Identity::Files { certificate, key }));
        }
        match (
            self.content("client-certificate-data", user.client_certificate_data(), user.client_certificate())?,
            self.content("client-key-data", user.client_key_data(), user.client_key())?,
        ) {
            (Some(certificate), Some(key)) => Ok(Some(Identity::Pem { certificate, key })),
            (None, None) => Ok(None),
            (Some(_), None) => Err("the client certificate has no client-key".to_owned()),
            (None, Some(_)) => Err("the client key has no client-certificate".to_owned()),
        }
    }
}

fn not_found(kind: &str, name: &str) -> String {
    format!("{kind} {:?} was not found", util::redact::continuation(name, name))
}

fn find<'a>(entries: List<'a, Entry<'a>>, name: &str) -> Option<Entry<'a>> {
    entries.iter().find(|entry| entry.name() == name)
}

fn non_empty(value: &str) -> Option<&str> {
    Some(value).filter(|value| !value.is_empty())
}

fn refuse(entry: &Value, fields: &[&str]) -> Result<(), String> {
    match fields.iter().find(|field| !entry[**field].is_null() && entry[**field] != "") {
        Some(field) => Err(format!("{field} is not supported for webhooks")),
        None => Ok(()),
    }
}

/// Parses a kubeconfig and its server's URL, without opening the files that it names.
pub fn fuzz(content: &[u8]) {
    let Ok(mut kubeconfig) = Kubeconfig::parse(Path::new("kubeconfig"), content) else { return };
    for (list, kind) in [("clusters", "cluster"), ("users", "user")] {
        for entry in kubeconfig.document.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            let Some(fields) = entry.get_mut(kind).and_then(Value::as_object_mut) else { continue };
            for field in ["certificate-authority", "client-certificate", "client-key", "tokenFile"] {
                fields.remove(field);
            }
        }
    }
    if let Ok(mut config) = kubeconfig.current() {
        drop(kubeconfig.apply_user(&mut config));
        drop(Location::of(&config.target).map(|location| location.url("/path", "a=b")));
    }
}
