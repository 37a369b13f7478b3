//! Runs the ACME issuer while objects ask for certificates: publishes its tokens, and reports its results.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use acme::{Issuer, Status};
use anyhow::{Context as _, Result};
use api::NamespacedName;
use client::EventType;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::ObjectReference;
use tokio::time::Instant;

use super::{Leader, Task};
use crate::controller::Server;
use crate::controller::state::{Certificates, State};
use crate::plan::certificates::Applicant;
use crate::plan::secrets::{SecretRef, Usage};

/// A token that no order withdraws, such as the previous leader's, is served for this long.
const TOKEN_LIFETIME: Duration = Duration::from_secs(600);
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(30);
/// A node that the leader cannot reach on port 80 delays each order by this much.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_PROBED_NODES: usize = 50;
// These bounds keep the state within a ConfigMap's size.
const MAX_PER_APPLICANT: usize = 10;
const MAX_LINES: usize = 200;
const MAX_MESSAGE_CHARS: usize = 700;
const MAX_IN_STATUS: usize = 10;

/// The leader's knowledge about certificates.
pub(super) struct Orders {
    settings: Option<acme::Settings>,
    default: Option<NamespacedName>,
    /// Started by the first request.
    issuer: Option<Issuer>,
    applicants: Vec<Applicant>,
    statuses: HashMap<NamespacedName, Status>,
    /// The key authorizations for HTTP-01, and when they expire.
    tokens: BTreeMap<String, Instant>,
    /// The messages that have an event, by the UID of their object.
    reported: HashMap<String, Vec<String>>,
    /// `KIND NAMESPACE/NAME: MESSAGE`
    problems: Vec<String>,
}

impl Orders {
    /// Takes over the published tokens, because the CA may be fetching them just now.
    pub fn new(server: &Server, published: Option<&State>) -> Self {
        let inherited = published.map(|state| state.certificates.clone()).unwrap_or_default();
        Self {
            settings: server.acme.clone(),
            default: server.default_tls_secret.clone(),
            issuer: None,
            applicants: Vec::new(),
            statuses: HashMap::new(),
            tokens: inherited.challenges.into_iter().map(|token| (token, Instant::now() + TOKEN_LIFETIME)).collect(),
            reported: HashMap::new(),
            problems: inherited.problems,
        }
    }

    pub fn secret_changed(&self, key: &NamespacedName) {
        if let Some(issuer) = &self.issuer {
            issuer.secret_changed(key);
        }
    }

    /// Whether the issuer writes a Secret, and so reports why it is missing.
    pub fn manages(&self, secret: &NamespacedName) -> bool {
        matches!(self.statuses.get(secret), Some(Status::Managed(_)))
    }
}

fn reference(applicant: &Applicant) -> ObjectReference {
    let group = if applicant.kind == "Ingress" { "networking.k8s.io" } else { "gateway.networking.k8s.io" };
    ObjectReference {
        api_version: Some(format!("{group}/v1")),
        kind: Some(applicant.kind.to_owned()),
        namespace: Some(applicant.key.namespace.clone()),
        name: Some(applicant.key.name.clone()),
        uid: Some(applicant.uid.clone()),
        ..ObjectReference::default()
    }
}

/// A message can quote the CA, and must fit on one line.
fn printable(message: &str) -> String {
    message.chars().map(|it| if it.is_control() { ' ' } else { it }).take(MAX_MESSAGE_CHARS).collect()
}

impl Leader {
    /// Passes the current requests to the issuer, and reports what has changed for their objects.
    pub(super) async fn sync_certificates(self: &Arc<Self>) -> Result<()> {
        let requests = self.shared.planner.lock().certificate_requests();
        if !requests.by_secret.is_empty() {
            self.watch_secrets().await;
        }
        let mut orders = self.orders.lock();
        if orders.issuer.is_none() && !requests.by_secret.is_empty() {
            let (host, settings) = (Box::new(Host(Arc::downgrade(self))), orders.settings.clone());
            orders.issuer = Some(Issuer::start(self.client.clone(), settings, host, self.stop.clone()));
        }
        orders.statuses.retain(|secret, _| requests.by_secret.contains_key(secret));
        orders.applicants = requests.applicants;
        if let Some(issuer) = &orders.issuer {
            issuer.set_requests(requests.by_secret);
        }
        self.report_certificates(&mut orders);
        Ok(())
    }

    fn report_certificates(&self, orders: &mut Orders) {
        let (mut earlier, mut lines) = (std::mem::take(&mut orders.reported), Vec::new());
        for applicant in &orders.applicants {
            let (mut problems, mut notes) = (applicant.problems.clone(), Vec::new());
            for secret in &applicant.secrets {
                match orders.statuses.get(secret) {
                    Some(Status::Managed(messages)) => problems.extend(messages.iter().cloned()),
                    Some(Status::Foreign) => notes.push(format!(
                        "Secret {} was not written by Coxswain, so it is left alone; delete it to get a certificate",
                        secret.name
                    )),
                    Some(Status::CertManager) | None => {}
                }
            }
            let problems: Vec<String> = problems.iter().take(MAX_PER_APPLICANT).map(|it| printable(it)).collect();
            let known = earlier.remove(&applicant.uid).unwrap_or_default();
            for (messages, kind, reason) in [
                (&problems, EventType::Warning, "CertificateNotIssued"),
                (&notes, EventType::Normal, "CertificateNotManaged"),
            ] {
                for message in messages.iter().filter(|message| !known.contains(message)) {
                    self.recorder.record(reference(applicant), kind, reason, message);
                }
            }
            lines.extend(problems.iter().map(|problem| format!("{} {}: {problem}", applicant.kind, applicant.key)));
            orders.reported.insert(applicant.uid.clone(), [problems, notes].concat());
        }
        lines.truncate(MAX_LINES);
        if orders.problems != lines {
            orders.problems = lines;
            self.queues.tasks.add(Task::State);
        }
    }

    /// The certificates' part of the state, and their lines for `cox status`.
    pub(super) fn certificate_state(&self) -> (Certificates, Vec<String>) {
        let state = {
            let mut orders = self.orders.lock();
            orders.tokens.retain(|_, expires| *expires > Instant::now());
            if let Some(first) = orders.tokens.values().min() {
                self.queues.tasks.add_after(Task::State, first.saturating_duration_since(Instant::now()));
            }
            let challenges = orders.tokens.keys().cloned().collect();
            Certificates { default: orders.default.clone(), challenges, problems: orders.problems.clone() }
        };
        let mut lines: Vec<String> = state.problems.iter().take(MAX_IN_STATUS).cloned().collect();
        if state.problems.len() > MAX_IN_STATUS {
            lines.push("more certificates cannot be issued; see the events CertificateNotIssued".to_owned());
        }
        if let Some(key) = &state.default {
            let copy = SecretRef::new(&key.namespace, &key.name, Usage::Tls).copy;
            let problem = self.findings.lock().copy_problems.get(&copy).cloned();
            lines.extend(problem.map(|problem| format!("--default-tls-secret={key}: {}", problem.message)));
        }
        (state, lines)
    }

    /// Returns when the nodes serve the tokens. They are asked on their own addresses: the public one is often
    /// unreachable from behind NAT.
    async fn serve_tokens(&self, responses: &[String]) -> Result<()> {
        let expires = Instant::now() + TOKEN_LIFETIME;
        self.orders.lock().tokens.extend(responses.iter().map(|response| (response.clone(), expires)));
        self.queues.tasks.add(Task::State);
        let published = async {
            loop {
                let has_all =
                    |state: &Arc<State>| responses.iter().all(|it| state.certificates.challenges.contains(it));
                match self.shared.watches.state().filter(has_all) {
                    Some(state) => return state,
                    None => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
        };
        let state = tokio::time::timeout(PUBLISH_TIMEOUT, published).await.ok();
        let state = state.context("timed out passing the HTTP-01 token to the nodes")?;
        let serving = self.nodes.filter(|node| node.serves_gateways && !node.blocked_ports.contains(&80));
        let addresses = serving.iter().filter_map(|node| node.internal.first().copied());
        let addresses: Vec<IpAddr> = addresses.take(MAX_PROBED_NODES).collect();
        if let Some(response) = responses.first().filter(|_| state.ports.contains(&80))
            && !acme::is_served_at(&addresses, response, PROBE_TIMEOUT).await
        {
            tracing::debug!("not every node was seen to serve the HTTP-01 token; asking the CA anyway");
        }
        Ok(())
    }
}

/// The issuer's way back to the leader that owns it.
struct Host(Weak<Leader>);

impl acme::Host for Host {
    fn serve<'a>(&'a self, responses: &'a [String]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.0.upgrade().context("this server no longer leads")?.serve_tokens(responses).await })
    }

    fn withdraw(&self, responses: &[String]) {
        if let Some(leader) = self.0.upgrade().filter(|_| !responses.is_empty()) {
            leader.orders.lock().tokens.retain(|token, _| !responses.contains(token));
            leader.queues.tasks.add(Task::State);
        }
    }

    fn report(&self, secret: &NamespacedName, status: Status) {
        let Some(leader) = self.0.upgrade() else { return };
        if leader.orders.lock().statuses.insert(secret.clone(), status.clone()) != Some(status) {
            leader.queues.tasks.add(Task::Certificates);
        }
    }

    fn issued(&self, secret: &NamespacedName, message: String) {
        let Some(leader) = self.0.upgrade() else { return };
        for applicant in leader.orders.lock().applicants.iter().filter(|it| it.secrets.contains(secret)) {
            leader.recorder.record(reference(applicant), EventType::Normal, "CertificateIssued", printable(&message));
        }
    }
}
