//! One order, from its creation to the certificate.
//!
//! The ledger has the order's key before the CA sees it, and its URL right after. Every later step follows from the
//! order's state at the CA, so any leader can continue it. Without the URL, it is looked up at the CA.

use std::time::Duration;

use api::NamespacedName;
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error, Identifier, NewOrder,
    Order, OrderStatus,
};
use phrases::CA_REPORTS;
use tokio::time::Instant;

use crate::ca::{self, RateLimited};
use crate::config::Config;
use crate::dns::{self, Provider, Record};
use crate::ledger::{PendingOrder, Store};
use crate::plan::history::Refusal;
use crate::{Host, lost_order};

/// For the CA's validation, and for its issuing. The order is continued later.
const POLL_TIMEOUT: Duration = Duration::from_secs(180);
const FIRST_POLL: Duration = Duration::from_millis(250);
const SLOWEST_POLL: Duration = Duration::from_secs(3);

/// Why an attempt gave no certificate.
pub(crate) enum Failed {
    /// The order has ended, and these names must back off.
    Names(Vec<Refusal>),
    /// The CA does not know the account any more, or it was deactivated.
    Account,
    /// No name is at fault, and the order can be continued.
    Temporary(anyhow::Error),
}

impl From<anyhow::Error> for Failed {
    fn from(error: anyhow::Error) -> Self {
        Self::Temporary(error)
    }
}

/// A certificate and its private key, in PEM.
pub(crate) struct Issued {
    pub chain: String,
    pub key: String,
}

/// What was set up for the CA to see.
#[derive(Default)]
struct Proofs<'a> {
    responses: Vec<String>,
    records: Vec<(&'a Provider, Record)>,
}

/// An attempt to get a certificate for some names.
pub(crate) struct Attempt<'a> {
    pub account: &'a Account,
    pub store: &'a Store,
    pub config: &'a Config,
    pub host: &'a dyn Host,
    pub secret: &'a NamespacedName,
    /// Sorted.
    pub names: &'a [String],
    /// The certificate that is renewed, if the CA gives advice on it.
    pub replaces: Option<CertificateIdentifier<'static>>,
}

impl<'a> Attempt<'a> {
    /// Continues the Secret's order, or starts one. The caller removes it from the ledger.
    pub async fn run(&self) -> Result<Issued, Failed> {
        let (mut order, key, is_resumed) = match self.resume().await? {
            Some((order, key)) => (order, key, true),
            None => self.start().await.map(|(order, key)| (order, key, false))?,
        };
        let mut proofs = Proofs::default();
        let validated = self.validate(&mut order, &mut proofs, is_resumed).await;
        // After a temporary failure the CA may still be validating, and must find the proofs.
        if !matches!(validated, Err(Failed::Temporary(_))) {
            self.host.withdraw(&proofs.responses);
            for (provider, record) in &proofs.records {
                if let Err(error) = provider.remove(record).await {
                    tracing::warn!(error = client::error::message(&*error), "cannot remove a DNS-01 record");
                }
            }
        }
        validated?;
        Ok(Issued { chain: self.finalize(&mut order, &key).await?, key })
    }

    fn fingerprint(&self) -> String {
        crate::fingerprint(self.names.join(" ").as_bytes())
    }

    async fn resume(&self) -> Result<Option<(Order, String)>, Failed> {
        let pending = self.store.read().await?.orders.remove(&self.secret.to_string());
        let Some(pending) = pending.filter(|it| it.names == self.fingerprint()) else { return Ok(None) };
        let url = match &pending.url {
            Some(url) => url.clone(),
            None => {
                let Some(url) = lost_order::find(self.account, self.names).await? else { return Ok(None) };
                self.record_url(&pending, &url).await?;
                url
            }
        };
        match self.account.order(url).await {
            Ok(order) => Ok(Some((order, pending.key))),
            // It has expired, or belongs to an earlier account.
            Err(Error::Api(problem)) if ca::kind(&problem) != "badNonce" => Ok(None),
            Err(error) => Err(temporary(error)),
        }
    }

    async fn start(&self) -> Result<(Order, String), Failed> {
        let key = rcgen::KeyPair::generate().map_err(anyhow::Error::from)?.serialize_pem();
        let pending = PendingOrder { names: self.fingerprint(), key, url: None, started: crate::now() };
        self.store.update(&|ledger| ledger.set_order(self.secret, pending.clone())).await?;
        let identifiers: Vec<Identifier> = self.names.iter().cloned().map(Identifier::Dns).collect();
        let mut created = None;
        if let Some(old) = self.replaces.clone() {
            created = match self.account.new_order(&NewOrder::new(&identifiers).replaces(old)).await {
                Ok(order) => Some(order),
                // Without a response the order may exist, and a rate limit must be waited for.
                Err(error @ Error::Other(_)) if !error.to_string().contains("replaces field mismatch") => {
                    return Err(self.refused(&error));
                }
                // The CA refuses this if another order has replaced the certificate, or has other names.
                Err(_) => None,
            };
        }
        let order = match created {
            Some(order) => order,
            None => self.account.new_order(&NewOrder::new(&identifiers)).await.map_err(|it| self.refused(&it))?,
        };
        self.record_url(&pending, order.url()).await?;
        Ok((order, pending.key))
    }

    async fn record_url(&self, pending: &PendingOrder, url: &str) -> anyhow::Result<()> {
        let record = |ledger: &mut crate::ledger::Ledger| {
            ledger.set_order(self.secret, PendingOrder { url: Some(url.to_owned()), ..pending.clone() });
            ledger.history.record_order(&self.secret.namespace, self.names, pending.started);
        };
        self.store.update(&record).await
    }

    fn challenge_type(&self, name: &str) -> (ChallengeType, Option<&'a Provider>) {
        match self.config.zone(&self.secret.namespace, name) {
            Some(zone) => (ChallengeType::Dns01, Some(&zone.provider)),
            None => (ChallengeType::Http01, None),
        }
    }

    /// The DNS-01 record for a name, and the provider that it belongs to.
    async fn record(&self, name: &str, own: &'a Provider, value: String) -> anyhow::Result<(&'a Provider, Record)> {
        let (provider, name) = dns::locate(name, own, &|target| self.challenge_type(target).1).await?;
        Ok((provider, Record { name, value }))
    }

    /// Returns when all names are valid.
    async fn validate(&self, order: &mut Order, proofs: &mut Proofs<'a>, is_resumed: bool) -> Result<(), Failed> {
        self.prove(order, proofs, is_resumed).await?;
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose().map_err(temporary)? {
            let (kind, _) = self.challenge_type(&authorization.identifier().to_string());
            if authorization.status == AuthorizationStatus::Pending
                && let Some(mut challenge) = authorization.challenge(kind)
                && challenge.status == ChallengeStatus::Pending
                && let Err(error) = challenge.set_ready().await
            {
                // A CA that validates at once responds with the result, which the authorization has too.
                let is_result = matches!(&error, Error::Api(problem) if ca::kind(problem) != "badNonce");
                if !is_result {
                    return Err(temporary(error));
                }
                tracing::debug!(error = ca::message(&error), "the CA refused a challenge");
            }
        }
        // The order fails with its first name. The others are awaited too, so that each gets its own result.
        let (mut refusals, mut poll) = (Vec::new(), Poll::new());
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose().map_err(temporary)? {
            let has_error =
                |state: &instant_acme::AuthorizationState| state.challenges.iter().any(|it| it.error.is_some());
            while authorization.status == AuthorizationStatus::Pending {
                match poll.wait("validate the names").await {
                    // Some CAs keep retrying a challenge that fails.
                    Err(_) if has_error(&authorization) => break,
                    waited => waited?,
                }
                authorization.refresh().await.map_err(temporary)?;
            }
            if authorization.status != AuthorizationStatus::Valid {
                let problem = authorization.challenges.iter().find_map(|challenge| challenge.error.as_ref());
                let reason = problem.map_or_else(|| "the CA has closed its authorization".to_owned(), ca::describe);
                refusals.push(Refusal { name: authorization.identifier().to_string(), reason, not_before: 0 });
            }
        }
        if refusals.is_empty() { Ok(()) } else { Err(Failed::Names(refusals)) }
    }

    /// Publishes the proof for each name that needs one, and waits until the CA can see them.
    async fn prove(&self, order: &mut Order, proofs: &mut Proofs<'a>, is_resumed: bool) -> Result<(), Failed> {
        let (mut refusals, mut added) = (Vec::new(), Vec::new());
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose().map_err(temporary)? {
            let name = authorization.identifier().to_string();
            if !self.names.contains(&name) {
                return Err(self.blame_all("the CA asks for a name that was not ordered", 0));
            }
            let is_pending = authorization.status == AuthorizationStatus::Pending;
            let (kind, provider) = self.challenge_type(&name);
            let mut refuse = |reason: String| refusals.push(Refusal { name: name.clone(), reason, not_before: 0 });
            let Some(response) = authorization.challenge(kind).map(|challenge| challenge.key_authorization()) else {
                if is_pending {
                    let kind = if provider.is_some() { "DNS-01" } else { "HTTP-01" };
                    refuse(format!("the CA does not offer {kind} for it"));
                }
                continue;
            };
            match provider {
                Some(provider) if is_pending => {
                    let add = async {
                        let (provider, record) = self.record(&name, provider, response.dns_value()).await?;
                        added.push((proofs.records.len(), provider.add(&record).await?));
                        anyhow::Ok((provider, record))
                    };
                    match add.await {
                        Ok(proof) => proofs.records.push(proof),
                        Err(error) => refuse(client::error::message(&*error)),
                    }
                }
                // The previous leader may have left the record behind.
                Some(provider) if is_resumed => {
                    proofs.records.extend(self.record(&name, provider, response.dns_value()).await.ok());
                }
                None if is_pending && !is_key_authorization(response.as_str()) => {
                    refuse("the CA's token is invalid".to_owned());
                }
                None if is_pending => proofs.responses.push(response.as_str().to_owned()),
                _ => {}
            }
        }
        if !refusals.is_empty() {
            return Err(Failed::Names(refusals));
        }
        if !proofs.responses.is_empty() {
            self.host.serve(&proofs.responses).await?;
        }
        let visible = added.iter().map(|(index, servers)| {
            let (provider, record) = &proofs.records[*index];
            provider.wait_until_visible(record, servers)
        });
        futures::future::join_all(visible).await;
        Ok(())
    }

    /// Returns the certificate chain of an order whose names are valid.
    async fn finalize(&self, order: &mut Order, key: &str) -> Result<String, Failed> {
        let mut poll = Poll::new();
        loop {
            let state = order.refresh().await.map_err(temporary)?;
            match state.status {
                OrderStatus::Pending | OrderStatus::Processing => {}
                OrderStatus::Ready => {
                    order.finalize_csr(&self.signing_request(key)?).await.map_err(|error| self.refused(&error))?;
                }
                OrderStatus::Valid => {
                    if let Some(chain) = order.certificate().await.map_err(temporary)? {
                        return Ok(chain);
                    }
                }
                OrderStatus::Invalid => {
                    let reason = state.error.as_ref().map_or_else(|| "the order has expired".to_owned(), ca::describe);
                    return Err(self.blame_all(&reason, 0));
                }
            }
            poll.wait("issue the certificate").await?;
        }
    }

    fn signing_request(&self, key: &str) -> anyhow::Result<Vec<u8>> {
        let mut params = rcgen::CertificateParams::new(self.names.to_vec())?;
        params.distinguished_name = rcgen::DistinguishedName::new();
        Ok(params.serialize_request(&rcgen::KeyPair::from_pem(key)?)?.der().to_vec())
    }

    pub fn blame_all(&self, reason: &str, not_before: i64) -> Failed {
        let refusal = |name: &String| Refusal { name: name.clone(), reason: reason.to_owned(), not_before };
        Failed::Names(self.names.iter().map(refusal).collect())
    }

    /// What the failure to create or finalize the order means.
    fn refused(&self, error: &Error) -> Failed {
        match error {
            Error::Api(problem) if ca::is_account_gone(problem) => Failed::Account,
            Error::Api(problem) if ca::kind(problem) == "badNonce" => ca::failure(error).into(),
            _ => blame(self.names, error).map_or_else(|| ca::failure(error).into(), Failed::Names),
        }
    }
}

/// The names that the CA has refused: those that it lists or mentions, or else all. `None` if this is no refusal.
fn blame(names: &[String], error: &Error) -> Option<Vec<Refusal>> {
    let (not_before, subproblems) = match error {
        Error::Api(problem) => (0, &problem.subproblems[..]),
        Error::Other(error) => (error.downcast_ref::<RateLimited>().filter(|it| !it.is_outage)?.not_before, &[][..]),
        _ => return None,
    };
    let reason = ca::message(error);
    let refusal = |name: &String, reason: String| Refusal { name: name.clone(), reason, not_before };
    let listed = subproblems.iter().filter_map(|problem| match (&problem.identifier, &problem.detail) {
        (Some(Identifier::Dns(name)), Some(detail)) if names.contains(name) => {
            Some(refusal(name, format!("{CA_REPORTS}: {detail}")))
        }
        _ => None,
    });
    let mut refusals: Vec<Refusal> = listed.collect();
    if refusals.is_empty() {
        let words = || reason.split(|it: char| !it.is_ascii_alphanumeric() && !"*.-".contains(it));
        let is_mentioned = |name: &String| words().any(|word| word.trim_end_matches('.') == name);
        let mentions_any = names.iter().any(is_mentioned);
        let blamed = names.iter().filter(|name| !mentions_any || is_mentioned(name));
        refusals.extend(blamed.map(|name| refusal(name, reason.clone())));
    }
    Some(refusals)
}

fn temporary(error: Error) -> Failed {
    Failed::Temporary(ca::failure(&error))
}

/// The token comes from the CA, and becomes part of a URL and of the nodes' state.
fn is_key_authorization(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_part = |part: &str| (1..=128).contains(&part.len()) && part.bytes().all(is_allowed);
    text.split_once('.').is_some_and(|(token, thumbprint)| is_part(token) && is_part(thumbprint))
}

/// The pauses between looks at the CA's progress.
struct Poll {
    pause: Duration,
    deadline: Instant,
}

impl Poll {
    fn new() -> Self {
        Self { pause: FIRST_POLL, deadline: Instant::now() + POLL_TIMEOUT }
    }

    async fn wait(&mut self, what: &str) -> anyhow::Result<()> {
        anyhow::ensure!(Instant::now() < self.deadline, "timed out waiting for the CA to {what}");
        tokio::time::sleep(self.pause).await;
        self.pause = self.pause.mul_f32(1.5).min(SLOWEST_POLL);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    #[test]
    fn a_refusal_blames_only_the_names_that_it_is_about() {
        let names = ["a.test".to_owned(), "www.a.test".to_owned()];
        let blamed = |error: Error| Some(blame(&names, &error)?.into_iter().map(|it| it.name).collect::<Vec<_>>());
        let problem = |problem| Error::Api(serde_json::from_value(problem).unwrap());
        let listed = json!([{"identifier": {"type": "dns", "value": "a.test"}, "detail": "CAA"}]);
        assert_eq!(blamed(problem(json!({"detail": "www.a.test", "subproblems": listed}))).unwrap(), ["a.test"]);
        assert_eq!(blamed(problem(json!({"detail": "cannot issue for \"www.a.test\""}))).unwrap(), ["www.a.test"]);
        assert_eq!(blamed(problem(json!({"detail": "no"}))).unwrap(), names);
        assert_eq!(blamed(Error::Other("connection refused".into())), None);

        let limit = RateLimited { detail: "too many for a.test.".to_owned(), not_before: 7, is_outage: false };
        assert_eq!(blamed(Error::Other(Box::new(RateLimited { is_outage: true, ..limit.clone() }))), None);
        let refusals = blame(&names, &Error::Other(Box::new(limit))).unwrap();
        assert!(refusals.len() == 1 && refusals[0].not_before == 7 && refusals[0].reason.contains("too many"));
    }

    #[test]
    fn a_token_cannot_break_out_of_its_line_or_path() {
        assert!(is_key_authorization("a-B_9.x"));
        assert!(["", "a", ".x", "a\nb.x", "../a.x", "a.b.x"].iter().all(|text| !is_key_authorization(text)));
    }
}
