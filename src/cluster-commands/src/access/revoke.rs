//! `cox access revoke` and `cox access replace-admin`. All arguments are checked before anything is revoked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use ::access::service::Action;
use ::access::{Listed, Record, Source};
use anyhow::{Context as _, Result, ensure};
use apiserver_auth::pki::Pki;
use apiserver_auth::user::{BOOTSTRAP_PREFIX, NODE_PREFIX};
use base64::Engine as _;
use client::objects::{self, Objects};
use control_plane::request::{Request, Server};
use futures::future::join_all;
use host::progress::{note, print};
use revocation::{Certificate, NodeCredentials, RevokedCertificate, RevokedName};
use util::terminal::escape_line;

use super::{machines, plan, request};
use crate::args::access::{Kind, RevokeArgs};
use crate::kubeconfig::view::Kubeconfig;
use crate::session::Session;

const MAX_ARGUMENTS: usize = 1000;
const MAX_FILE_BYTES: u64 = 1 << 20;
/// A running component looks at its kubeconfig again if it last did so a second ago.
const RELOAD_TIME: Duration = Duration::from_millis(1200);
const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const TOKEN_PREFIX: &str = "bootstrap-token-";
const UNKNOWN_HINT: &str = "compare it with `cox access list`; if it is right, pass --force";

struct Revoker<'a> {
    session: &'a Session,
    objects: Objects,
    certificates: Vec<Listed>,
    servers: Vec<String>,
    force: bool,
}

pub async fn run(session: &Session, args: &RevokeArgs) -> Result<()> {
    ensure!(args.names.len() <= MAX_ARGUMENTS, "cannot revoke more than {MAX_ARGUMENTS} at once");
    let objects = machines::objects(session).await?;
    // The other servers are asked only afterwards, so that one that is down does not delay the revocation.
    let certificates = session.call(&request(Action::Certificates)).await?;
    let servers = server_names(session, &objects).await?;
    let revoker = Revoker { session, objects, certificates, servers, force: args.force };
    let users = match args.kind {
        Kind::Certificate => revoker.certificates(&args.names).await?,
        Kind::User => revoker.names(args.names.iter().cloned().collect()).await?,
        Kind::Node => revoker.names(args.names.iter().map(|node| format!("{NODE_PREFIX}{node}")).collect()).await?,
    };
    machines::confirm(session).await?;
    report_remaining(session, &users).await
}

/// With an external etcd, the other servers are known by their addresses.
async fn server_names(session: &Session, objects: &Objects) -> Result<Vec<String>> {
    let servers: Vec<Server> = session.call(&Request::Servers).await?;
    let mut names: Vec<String> = servers.into_iter().map(|server| server.name).collect();
    let path = objects::with_query("/api/v1/nodes", "labelSelector", views::CONTROL_PLANE_LABEL);
    for node in &objects.list(&path).await.context("list the servers' Nodes")? {
        let node = views::core::v1::Node::of(node);
        if node.status().addresses().iter().any(|it| names.iter().any(|name| name == it.address())) {
            names.push(node.metadata().name().to_owned());
        }
    }
    Ok(names)
}

/// Shows what a thief could have obtained with the revoked credentials of `users`.
async fn report_remaining(session: &Session, users: &BTreeSet<String>) -> Result<()> {
    let mut all: Vec<Listed> = session.call(&request(Action::Certificates)).await?;
    all.retain(|Listed { record, revoked, .. }| {
        let is_requested = record.source == Source::Request && users.contains(&record.requested_by);
        !revoked && record.source != Source::Server && (is_requested || users.contains(&record.user))
    });
    for Listed { record, .. } in &all {
        let (id, user) = (&record.id, escape_line(&record.user));
        note(&format!("note: certificate {id} of {user} is still valid; the same user holds or requested it"));
    }
    Ok(())
}

impl Revoker<'_> {
    /// Revokes certificates, and returns their users.
    async fn certificates(&self, arguments: &[String]) -> Result<BTreeSet<String>> {
        let (mut by_id, mut records) = (BTreeMap::new(), Vec::new());
        for argument in arguments {
            let found = self.certificate(argument);
            let Some(record) = found.with_context(|| format!("cannot revoke certificate {}", escape_line(argument)))?
            else {
                by_id.insert(argument.clone(), RevokedCertificate { user: String::new(), expires: i64::MAX });
                continue;
            };
            let entry = RevokedCertificate { user: record.user.clone(), expires: record.expires.as_second() };
            by_id.insert(record.id.clone(), entry);
            records.extend((record.source == Source::File).then_some(record));
        }
        self.session.call::<()>(&request(Action::RevokeCertificates { by_id: by_id.clone(), records })).await?;
        for (id, RevokedCertificate { user, .. }) in &by_id {
            let user = if user.is_empty() { "an unknown user" } else { user };
            print(&format!("revoked certificate {id} of {}", escape_line(user)))?;
        }
        Ok(by_id.into_values().map(|entry| entry.user).collect())
    }

    /// `None` for a full ID without a record.
    fn certificate(&self, argument: &str) -> Result<Option<Record>> {
        let record = if plan::is_id(argument) {
            let Some(record) = plan::find(&self.certificates, argument)? else {
                let is_full = argument.len() == Certificate::ID_LENGTH;
                ensure!(self.force && is_full, "no certificate has this ID\nhint: {UNKNOWN_HINT} and the full ID");
                return Ok(None);
            };
            record.clone()
        } else {
            let read = Record::new(&self.session.layout, &read_certificate(Path::new(argument))?, Source::File)?;
            ensure!(!read.user.is_empty(), "it has no common name, so it authenticates nobody");
            let record = plan::find(&self.certificates, &read.id)?.cloned().unwrap_or(read);
            ensure!(
                self.force || !record.issuer.is_empty(),
                "this cluster's CA did not sign it\nhint: if it is an authenticating proxy's, pass --force"
            );
            record
        };
        plan::check_certificate(&record, &self.servers).map(|()| Some(record))
    }

    /// Revokes users and nodes by their user names, and returns those.
    async fn names(&self, users: BTreeSet<String>) -> Result<BTreeSet<String>> {
        for user in &users {
            self.check(user).await.with_context(|| format!("cannot revoke {}", escape_line(user)))?;
        }
        for user in &users {
            if let Some(node) = user.strip_prefix(NODE_PREFIX) {
                self.node(user, node).await?;
            } else if *user == Pki::admin().common_name {
                replace_admin(self.session).await?;
            } else {
                self.name(user, NodeCredentials::default()).await?;
                print(&format!("revoked all certificates of user {}", escape_line(user)))?;
                note("note: the user's role bindings remain, and still apply to a login by OIDC, webhook or proxy");
            }
        }
        Ok(users)
    }

    /// Certificates from earlier versions have no record, so a Node or a binding also shows that a name is no typo.
    async fn check(&self, user: &str) -> Result<()> {
        plan::check_name(user, &self.servers)?;
        let node = user.strip_prefix(NODE_PREFIX);
        ensure!(node != Some(""), "the node's name is empty");
        if self.force || self.certificates.iter().any(|it| it.record.user == user) {
            return Ok(());
        }
        if let Some(node) = node {
            ensure!(self.node_uid(node).await?.is_some(), "no Node or certificate has this name\nhint: {UNKNOWN_HINT}");
            return Ok(());
        }
        let mut is_bound = false;
        for plural in ["clusterrolebindings", "rolebindings"] {
            let mut visit = |binding: &json::Value| {
                let subjects = views::rbac::v1::RoleBinding::of(binding).subjects();
                is_bound |= subjects.iter().any(|subject| subject.kind() == "User" && subject.name() == user);
            };
            let path = objects::collection("rbac.authorization.k8s.io/v1", None, plural);
            self.objects.for_each(&path, 500, &mut visit).await.with_context(|| format!("list {plural}"))?;
        }
        ensure!(is_bound, "no certificate or role binding has this name\nhint: {UNKNOWN_HINT}");
        Ok(())
    }

    async fn name(&self, user: &str, node: NodeCredentials) -> Result<()> {
        let name = RevokedName { generation: machines::current(self.session).await?.list.next_generation(user), node };
        self.session.call(&request(Action::RevokeName { user: user.to_owned(), name })).await
    }

    async fn node_uid(&self, node: &str) -> Result<Option<String>> {
        let found = self.objects.get_opt(&objects::path("v1", None, "nodes", node)).await.context("get the Node")?;
        Ok(found.map(|node| views::Object::of(&node).metadata().uid().to_owned()))
    }

    /// Revokes what a former server issued for itself, by ID because all servers use the same names. Returns whether
    /// the node was a server.
    async fn server(&self, node: &str) -> Result<bool> {
        let records = self.certificates.iter().map(|it| &it.record);
        let own: Vec<&Record> = records.filter(|it| it.source == Source::Server && it.requested_by == node).collect();
        for batch in own.chunks(MAX_ARGUMENTS) {
            let entry = |it: &Record| RevokedCertificate { user: it.user.clone(), expires: it.expires.as_second() };
            let by_id = batch.iter().map(|it| (it.id.clone(), entry(it))).collect();
            self.session.call::<()>(&request(Action::RevokeCertificates { by_id, records: Vec::new() })).await?;
        }
        Ok(!own.is_empty())
    }

    async fn node(&self, user: &str, node: &str) -> Result<()> {
        let was_server = self.server(node).await?;
        let path = objects::with_query(SECRETS, "fieldSelector", "type=bootstrap.kubernetes.io/token");
        let secrets = self.objects.list(&path).await.context("list the join tokens")?;
        let ids = secrets.iter().filter_map(|it| views::Object::of(it).metadata().name().strip_prefix(TOKEN_PREFIX));
        let mut tokens: BTreeSet<String> = ids.map(str::to_owned).collect();
        let before = self.node_uid(node).await?;
        self.name(user, NodeCredentials { uid: before.clone(), join_tokens: tokens.clone() }).await?;
        // A running machine may have registered its deleted Node again in between.
        let uid = self.node_uid(node).await?;
        if uid != before {
            self.name(user, NodeCredentials { uid: uid.clone(), join_tokens: tokens.clone() }).await?;
        }
        let node = escape_line(node);
        print(&format!("revoked node {node}: its certificates, and the service account tokens of its Pods"))?;

        let records = || self.certificates.iter().map(|it| &it.record).filter(|record| record.user == user);
        for id in records().filter_map(|record| record.requested_by.strip_prefix(BOOTSTRAP_PREFIX)) {
            if tokens.remove(id) {
                let deleted = self.objects.delete(&format!("{SECRETS}/{TOKEN_PREFIX}{id}")).await;
                deleted.with_context(|| format!("delete join token {id}"))?;
                print(&format!("deleted join token {id}, which the node joined with"))?;
            }
        }
        if !tokens.is_empty() {
            let ids = Vec::from_iter(tokens).join(", ");
            note(&format!("note: if the machine had one of these join tokens, run `cox token delete ID`: {ids}"));
        }
        if was_server {
            print("revoked the certificates of its store and API server, and all copies of its kubeconfig")?;
            note(&format!(
                "warning: {node} was a server and has the CA's key; only `cox certificates rotate-ca` stops a thief \
                 from issuing new certificates"
            ));
        } else if records().next().is_none() {
            note(&format!(
                "note: {node} has no records; if it was a server, its other certificates work until `cox certificates \
                 rotate-ca`"
            ));
        }
        if uid.is_some() {
            note(&format!("hint: run `cox delete node {node}` to move its Pods and free its name"));
        }
        note("hint: change the Secrets that its Pods used, and the Ingress's certificates and passwords");
        Ok(())
    }
}

/// Returns the PEM of a certificate file, or of the client certificate in a kubeconfig that has exactly one.
fn read_certificate(path: &Path) -> Result<Vec<u8>> {
    let metadata = std::fs::metadata(path).context("it is neither an ID nor a readable file")?;
    ensure!(metadata.is_file() && metadata.len() <= MAX_FILE_BYTES, "it is not a regular file of at most 1 MiB");
    let mut pem = util::text::read_bytes(path).context("read the file")?;
    if !String::from_utf8_lossy(&pem).contains("-----BEGIN ") {
        let config = ctl::kubeconfig_file::read(path)?;
        let users = Kubeconfig::of(&config).users();
        let all: Vec<&str> = users.iter().filter_map(|it| it.user().client_certificate_data()).collect();
        ensure!(all.len() == 1, "it embeds {} client certificates\nhint: pass an ID or a PEM file", all.len());
        pem = base64::engine::general_purpose::STANDARD.decode(all[0]).ok().context("its certificate is not base64")?;
    }
    let is_ca = keys::inspect::Certificate::from_pem(&pem).is_ok_and(|certificate| certificate.is_ca);
    ensure!(!is_ca, "it is a CA's certificate\nhint: `cox certificates rotate-ca` replaces the cluster's CA");
    Ok(pem)
}

/// Replaces the files first and revokes afterwards, so that no server's kubeconfig is ever invalid.
async fn replace_admin(session: &Session) -> Result<()> {
    let user = Pki::admin().common_name;
    let generation = machines::current(session).await?.list.next_generation(&user);
    let servers: Vec<Server> = session.call(&Request::Servers).await?;
    let replace = async |server: &Server| {
        let url = server.url.as_deref().context("it is still joining")?;
        machines::ask::<()>(session, url, Action::ReplaceAdmin { generation }).await
    };
    let responses = join_all(servers.iter().map(replace)).await;
    tokio::time::sleep(RELOAD_TIME).await;
    let name = RevokedName { generation, node: NodeCredentials::default() };
    session.call::<()>(&request(Action::RevokeName { user, name })).await?;
    for (Server { name, .. }, response) in servers.iter().zip(responses) {
        match response {
            Ok(()) => print(&format!("replaced the administrator's kubeconfig on {name}"))?,
            Err(error) => note(&format!("warning: server {name} replaces its kubeconfig once it can: {error}")),
        }
    }
    print("revoked all earlier copies")?;
    note("hint: run `sudo cox kubeconfig merge` to update your own copy");
    Ok(())
}
