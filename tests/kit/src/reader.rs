//! Reads and watches objects without starting kubectl, whose start costs far more CPU time than the request.
//!
//! It takes the common arguments of `kubectl get` and returns what `-o json` prints. For anything else, including a
//! server that fails, the caller runs kubectl, so that tests see its retries and its errors.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::{Value, json};

use crate::Kubectl;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// A condition may depend on more than the watched objects, so it is also checked this often.
const RESYNC: Duration = Duration::from_secs(1);
const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

type Stream = StreamOwned<ClientConnection, TcpStream>;

/// By the text of the kubeconfig. `None` for one without a client certificate or a numeric address.
static SERVERS: Mutex<BTreeMap<String, Option<Arc<Server>>>> = Mutex::new(BTreeMap::new());

pub(crate) struct Server {
    pub address: SocketAddr,
    pub tls: Arc<ClientConfig>,
    namespace: String,
    /// The built-in resources, by each name that kubectl accepts. Others come and go, so they are looked up each time.
    resources: Mutex<BTreeMap<String, Resource>>,
}

#[derive(Clone)]
struct Resource {
    api_version: String,
    kind: String,
    plural: String,
    is_namespaced: bool,
}

/// The arguments of `kubectl get`.
#[derive(Debug, Default, PartialEq)]
struct Arguments<'a> {
    resource: &'a str,
    name: Option<&'a str>,
    namespace: Option<&'a str>,
    all_namespaces: bool,
    labels: &'a str,
    fields: &'a str,
}

impl<'a> Arguments<'a> {
    fn parse(mut words: &[&'a str]) -> Option<Self> {
        let mut parsed = Self::default();
        let mut names: Vec<&str> = Vec::new();
        while let Some(&word) = words.split_off_first() {
            let (flag, inline) = word.split_once('=').map_or((word, None), |(flag, value)| (flag, Some(value)));
            let mut value = || inline.or_else(|| words.split_off_first().copied());
            match flag {
                "-n" | "--namespace" => parsed.namespace = Some(value()?),
                "-l" | "--selector" => parsed.labels = value()?,
                "--field-selector" => parsed.fields = value()?,
                "-A" | "--all-namespaces" if inline.is_none() => parsed.all_namespaces = true,
                _ if word.starts_with('-') || word.contains(',') => return None,
                _ => names.extend(word.split('/')),
            }
        }
        let selects = parsed.all_namespaces || !parsed.labels.is_empty() || !parsed.fields.is_empty();
        match names[..] {
            [resource] => Some(Self { resource, ..parsed }),
            [resource, name] if !selects && !name.is_empty() => Some(Self { resource, name: Some(name), ..parsed }),
            _ => None,
        }
    }
}

/// One object or list, as one user sees it from one machine.
pub(crate) struct Reader<'a> {
    server: Arc<Server>,
    network: File,
    resource: Resource,
    arguments: Arguments<'a>,
}

impl<'a> Reader<'a> {
    /// `None` if only kubectl can serve these arguments or this kubeconfig.
    pub fn new(kubectl: &Kubectl, words: &[&'a str]) -> Option<Self> {
        let arguments = Arguments::parse(words)?;
        let network = network_of(&kubectl.entry)?;
        let kubeconfig = std::fs::read_to_string(&kubectl.kubeconfig).ok()?;
        let server = SERVERS.lock().ok()?.entry(kubeconfig).or_insert_with(|| Server::of(kubectl)).clone()?;
        let resource = server.resource(&network, arguments.resource)?;
        Some(Self { server, network, resource, arguments })
    }

    /// The object or list, or the error for a missing object. `None` after any other failure.
    pub fn get(&self) -> Option<anyhow::Result<Value>> {
        let path = match self.arguments.name {
            Some(name) => format!("{}/{}", self.collection(), encode(name)),
            None => self.selection(self.arguments.fields),
        };
        let (code, mut body) = self.server.get(&self.network, &path, "application/json")?;
        match (code, self.arguments.name) {
            (200, Some(_)) => Some(Ok(self.as_printed(body))),
            (200, None) => {
                let items: Value = body["items"].as_array_mut()?.drain(..).map(|item| self.as_printed(item)).collect();
                let mut list = json!({"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": ""}});
                list["items"] = items;
                Some(Ok(list))
            }
            (404, Some(_)) => Some(Err(anyhow::anyhow!("Error from server (NotFound): {}", body["message"].as_str()?))),
            _ => None,
        }
    }

    /// Starts to watch what [`Self::get`] returns.
    pub fn watch(&self) -> Option<Watch> {
        let fields =
            self.arguments.name.map_or(self.arguments.fields.to_owned(), |name| format!("metadata.name={name}"));
        let path = format!("{}&watch=true", self.selection(&fields));
        let stream = self.server.send(&self.network, &path, "application/json")?;
        stream.sock.set_read_timeout(Some(RESYNC)).ok()?;
        Some(Watch(stream.sock))
    }

    /// Posts an object to the collection. Returns the status code and body, or `None` without a response.
    pub fn create(&self, object: &Value, query: &str) -> Option<(u16, Value)> {
        let body = object.to_string();
        let rest = format!("content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        let stream = self.server.request(&self.network, &format!("POST {}?{query}", self.collection()), &rest)?;
        // Admission webhooks may take longer than any read.
        stream.sock.set_read_timeout(Some(crate::kubectl::PATIENCE)).ok()?;
        response(stream)
    }

    /// `None` for a cluster-scoped resource, or for all namespaces.
    pub fn namespace(&self) -> Option<&str> {
        let is_in_one = self.resource.is_namespaced && !self.arguments.all_namespaces;
        is_in_one.then(|| self.arguments.namespace.unwrap_or(&self.server.namespace))
    }

    fn collection(&self) -> String {
        let Resource { api_version, plural, .. } = &self.resource;
        let root = if api_version.contains('/') { "apis" } else { "api" };
        match self.namespace() {
            Some(namespace) => format!("/{root}/{api_version}/namespaces/{namespace}/{plural}"),
            None => format!("/{root}/{api_version}/{plural}"),
        }
    }

    fn selection(&self, fields: &str) -> String {
        format!(
            "{}?labelSelector={}&fieldSelector={}",
            self.collection(),
            encode(self.arguments.labels),
            encode(fields)
        )
    }

    fn as_printed(&self, mut object: Value) -> Value {
        object["apiVersion"] = self.resource.api_version.as_str().into();
        object["kind"] = self.resource.kind.as_str().into();
        if let Some(metadata) = object["metadata"].as_object_mut() {
            metadata.remove("managedFields");
        }
        object
    }
}

/// The JSON that `kubectl get --raw PATH` prints.
pub(crate) fn get_raw(kubectl: &Kubectl, path: &str) -> anyhow::Result<Value> {
    let direct = || {
        let reader = Reader::new(kubectl, &["pods"])?;
        reader.server.get(&reader.network, path, "application/json")
    };
    match direct() {
        Some((200, body)) => Ok(body),
        _ => Ok(serde_json::from_str(&kubectl.kubectl(&["get", "--raw", path])?)?),
    }
}

/// The text that `kubectl get --raw PATH` prints.
pub(crate) fn get_text(kubectl: &Kubectl, path: &str) -> anyhow::Result<String> {
    let direct = || {
        let (reader, mut response) = (Reader::new(kubectl, &["pods"])?, String::new());
        reader.server.send(&reader.network, path, "*/*")?.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        (head.split(' ').nth(1)? == "200").then(|| body.to_owned())
    };
    direct().map_or_else(|| kubectl.kubectl(&["get", "--raw", path]), Ok)
}

/// An open watch. Its events only signal a change, so they are not decrypted.
pub(crate) struct Watch(TcpStream);

impl Watch {
    /// Blocks until an event arrives or [`RESYNC`] has passed. `None` if the watch has ended.
    pub fn changed(mut self) -> Option<Self> {
        match self.0.read(&mut vec![0; 1 << 20]) {
            Ok(length) => (length > 0).then_some(self),
            Err(error) => (error.kind() == io::ErrorKind::WouldBlock).then_some(self),
        }
    }
}

impl Server {
    pub fn of(kubectl: &Kubectl) -> Option<Arc<Self>> {
        let mut config: Value = serde_saphyr::from_str(&std::fs::read_to_string(&kubectl.kubeconfig).ok()?).ok()?;
        if ["clusters", "users", "contexts"].iter().any(|list| !config[list][1].is_null()) {
            let text = kubectl.kubectl(&["config", "view", "--raw", "--minify", "-o", "json"]).ok()?;
            config = serde_json::from_str(&text).ok()?;
        }
        let (cluster, user) = (&config["clusters"][0]["cluster"], &config["users"][0]["user"]);
        // Further keys would ask for a proxy, impersonation or the like.
        if cluster.as_object()?.len() != 2 || user.as_object()?.len() != 2 {
            return None;
        }
        let decode = |data: &Value| base64::engine::general_purpose::STANDARD.decode(data.as_str()?).ok();
        let certificates = |data: &Value| -> Option<Vec<CertificateDer<'static>>> {
            CertificateDer::pem_slice_iter(&decode(data)?).map(Result::ok).collect()
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&cluster["certificate-authority-data"])?);
        let key = PrivateKeyDer::from_pem_slice(&decode(&user["client-key-data"])?).ok()?;
        let tls = ClientConfig::builder_with_provider(tls_provider::ring().into());
        let tls = tls.with_safe_default_protocol_versions().ok()?.with_root_certificates(roots);
        let mut tls = tls.with_client_auth_cert(certificates(&user["client-certificate-data"])?, key).ok()?;
        // Like a new kubectl, each request verifies both certificates.
        tls.resumption = rustls::client::Resumption::disabled();
        Some(Arc::new(Self {
            address: cluster["server"].as_str()?.strip_prefix("https://")?.parse().ok()?,
            tls: Arc::new(tls),
            namespace: config["contexts"][0]["context"]["namespace"].as_str().unwrap_or("default").to_owned(),
            resources: Mutex::default(),
        }))
    }

    /// The first resource with this name in discovery, which lists groups and versions in order of preference.
    fn resource(&self, network: &File, name: &str) -> Option<Resource> {
        if let Some(known) = self.resources.lock().ok()?.get(name) {
            return Some(known.clone());
        }
        for root in ["/api", "/apis"] {
            for group in self.get(network, root, DISCOVERY)?.1["items"].as_array()? {
                let group_name = group["metadata"]["name"].as_str().unwrap_or_default();
                let Some(found) = find_resource(group_name, &group["versions"][0], name) else { continue };
                if !group_name.contains('.') || group_name.ends_with(".k8s.io") {
                    self.resources.lock().ok()?.insert(name.to_owned(), found.clone());
                }
                return Some(found);
            }
        }
        None
    }

    fn get(&self, network: &File, path: &str, accept: &str) -> Option<(u16, Value)> {
        response(self.send(network, path, accept)?)
    }

    fn send(&self, network: &File, path: &str, accept: &str) -> Option<Stream> {
        self.request(network, &format!("GET {path}"), &format!("accept: {accept}\r\n\r\n"))
    }

    /// `rest` has further headers, the empty line and the body.
    fn request(&self, network: &File, method_and_path: &str, rest: &str) -> Option<Stream> {
        // A socket stays in the namespace of the thread that created it.
        let connect = || {
            crate::load::enter(network).ok()?;
            TcpStream::connect_timeout(&self.address, CONNECT_TIMEOUT).ok()
        };
        let socket = std::thread::scope(|scope| scope.spawn(connect).join()).ok()??;
        socket.set_read_timeout(Some(READ_TIMEOUT)).and_then(|()| socket.set_nodelay(true)).ok()?;
        let mut stream = Stream::new(ClientConnection::new(self.tls.clone(), self.address.ip().into()).ok()?, socket);
        // An HTTP/1.0 response has no chunks, and ends with the connection.
        let request = format!("{method_and_path} HTTP/1.0\r\nhost: {}\r\n{rest}", self.address);
        stream.write_all(request.as_bytes()).and_then(|()| stream.flush()).ok()?;
        Some(stream)
    }
}

/// The status code and body of a response.
fn response(mut stream: Stream) -> Option<(u16, Value)> {
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, serde_json::from_str(body).ok()?))
}

fn find_resource(group: &str, version: &Value, name: &str) -> Option<Resource> {
    let name = name.strip_suffix(&format!(".{group}")).unwrap_or(name);
    let found = version["resources"].as_array()?.iter().find(|resource| {
        let short_names = resource["shortNames"].as_array().into_iter().flatten();
        short_names.chain([&resource["resource"], &resource["singularResource"]]).any(|known| known == name)
    })?;
    Some(Resource {
        api_version: format!("{group}/{}", version["version"].as_str()?).trim_start_matches('/').to_owned(),
        kind: found["responseKind"]["kind"].as_str()?.to_owned(),
        plural: found["resource"].as_str()?.to_owned(),
        is_namespaced: found["scope"] == "Namespaced",
    })
}

/// The network namespace that an `nsenter` command line enters.
fn network_of(entry: &[String]) -> Option<File> {
    let path = entry.windows(2).find_map(|pair| match pair[0].as_str() {
        "--target" => Some(format!("/proc/{}/ns/net", pair[1])),
        word => word.strip_prefix("--net=").map(str::to_owned),
    });
    File::open(path?).ok()
}

fn encode(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_understood_or_left_to_kubectl() {
        let one = Arguments { resource: "pod", name: Some("a"), namespace: Some("b"), ..Arguments::default() };
        assert_eq!(Arguments::parse(&["--namespace=b", "pod/a"]), Some(one));
        let list = Arguments { resource: "pods", labels: "a=b,c", all_namespaces: true, ..Arguments::default() };
        assert_eq!(Arguments::parse(&["pods", "-l", "a=b,c", "-A"]), Some(list));
        for words in [&["pods,nodes"][..], &["pod", "a", "b"], &["pods", "--as=jane"], &["pod", "a", "-A"], &["-n"]] {
            assert_eq!(Arguments::parse(words), None, "{words:?}");
        }
    }
}
