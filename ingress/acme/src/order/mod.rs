//! One order, from its creation to the certificate.
//!
//! The ledger has the order's key before the CA sees it, and its URL right after. Every later step follows from the
//! order's state at the CA, so any leader can continue it. Without the URL, it is looked up at the CA.

use api::NamespacedName;
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error, Identifier, NewOrder,
    Order, OrderStatus,
};

use crate::config::Config;
use crate::dns::{self, Provider, Record};
use crate::ledger::{PendingOrder, Store};
use crate::plan::history::Refusal;
use crate::poll::{self, Poll};
use crate::refusal::{self, Refused};
use crate::{Host, ca, lost_order};

/// Why an attempt gave no certificate.
pub(crate) enum Failed {
    /// The order has ended, and must not be repeated at once.
    Refused(Refused),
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
        let is_finalized = matches!(order.state().status, OrderStatus::Processing | OrderStatus::Valid);
        let validated = poll::scope(self.validate(&mut order, &mut proofs, is_resumed)).await;
        // After a temporary failure the CA may still be validating, and must find the proofs.
        if !matches!(validated, Err(Failed::Temporary(_))) {
            self.host.withdraw(&proofs.responses);
            for (provider, record) in &proofs.records {
                if let Err(error) = provider.remove(record).await {
                    tracing::warn!(error = client::error::message(&*error), "cannot remove a DNS-01 record");
                }
            }
        }
        // A CA may close the authorizations of an order that it has accepted.
        if !(is_finalized && matches!(validated, Err(Failed::Refused(_)))) {
            validated?;
        }
        Ok(Issued { chain: poll::scope(finalize(&mut order, self.names, &key)).await?, key })
    }

    fn fingerprint(&self) -> String {
        let profile = self.config.profile.as_ref().map(|profile| format!("\n{profile}")).unwrap_or_default();
        crate::fingerprint((self.names.join(" ") + &profile).as_bytes())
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
            Ok(mut order) => {
                // The account's list of orders can have one from before the profile was changed.
                let profiles = order.state().profile.as_ref().zip(self.config.profile.as_ref());
                Ok(profiles.is_none_or(|(ordered, chosen)| ordered == chosen).then_some((order, pending.key)))
            }
            // It has expired, or belongs to an earlier account.
            Err(Error::Api(problem)) if ca::kind(&problem) != "badNonce" => Ok(None),
            Err(error) => Err(temporary(error)),
        }
    }

    async fn start(&self) -> Result<(Order, String), Failed> {
        let key =
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(anyhow::Error::from)?.serialize_pem();
        let pending = PendingOrder { names: self.fingerprint(), key, url: None, started: crate::now() };
        self.store.update(&|ledger| ledger.set_order(self.secret, pending.clone())).await?;
        let identifiers: Vec<Identifier> = self.names.iter().cloned().map(Identifier::Dns).collect();
        let request = || match &self.config.profile {
            Some(profile) => NewOrder::new(&identifiers).profile(profile),
            None => NewOrder::new(&identifiers),
        };
        let mut created = None;
        if let Some(old) = self.replaces.clone() {
            created = match self.account.new_order(&request().replaces(old)).await {
                Ok(order) => Some(order),
                // Without a response the order may exist, and a rate limit must be waited for.
                Err(error @ Error::Other(_)) if !error.to_string().contains("replaces field mismatch") => {
                    return Err(refused(self.names, &error));
                }
                // The CA refuses this if another order has replaced the certificate, or has other names.
                Err(_) => None,
            };
        }
        let order = match created {
            Some(order) => order,
            None => self.account.new_order(&request()).await.map_err(|it| refused(self.names, &it))?,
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
        if refusals.is_empty() { Ok(()) } else { Err(Failed::Refused(Refused::Names(refusals))) }
    }

    /// Publishes the proof for each name that needs one, and waits until the CA can see them.
    async fn prove(&self, order: &mut Order, proofs: &mut Proofs<'a>, is_resumed: bool) -> Result<(), Failed> {
        let (mut refusals, mut added) = (Vec::new(), Vec::new());
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose().map_err(temporary)? {
            let name = authorization.identifier().to_string();
            if !self.names.contains(&name) {
                return Err(blame_all(self.names, "the CA asks for a name that was not ordered"));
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
                        let servers = provider.add(&record).await;
                        // Without a response the record may exist too, and must be removed.
                        proofs.records.push((provider, record));
                        added.push((proofs.records.len() - 1, servers?));
                        anyhow::Ok(())
                    };
                    if let Err(error) = add.await {
                        refuse(client::error::message(&*error));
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
            return Err(Failed::Refused(Refused::Names(refusals)));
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
}

/// Returns the certificate chain of an order whose names are valid.
async fn finalize(order: &mut Order, names: &[String], key: &str) -> Result<String, Failed> {
    let mut poll = Poll::new();
    loop {
        let state = order.refresh().await.map_err(temporary)?;
        match state.status {
            OrderStatus::Pending | OrderStatus::Processing => {}
            OrderStatus::Ready => match order.finalize_csr(&signing_request(names, key)?).await {
                // An earlier request, whose response was lost, has arrived since the order was read.
                Err(Error::Api(problem)) if ca::kind(&problem) == "orderNotReady" => {}
                finalized => finalized.map_err(|error| refused(names, &error))?,
            },
            OrderStatus::Valid => {
                if let Some(chain) = order.certificate().await.map_err(temporary)? {
                    return Ok(chain);
                }
            }
            OrderStatus::Invalid => {
                let reason = state.error.as_ref().map_or_else(|| "the order has expired".to_owned(), ca::describe);
                return Err(blame_all(names, &reason));
            }
        }
        poll.wait("issue the certificate").await?;
    }
}

fn signing_request(names: &[String], key: &str) -> anyhow::Result<Vec<u8>> {
    let mut params = rcgen::CertificateParams::new(names.to_vec())?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    Ok(params.serialize_request(&rcgen::KeyPair::from_pem(key)?)?.der().to_vec())
}

/// Makes all names of an order back off.
pub(crate) fn blame_all(names: &[String], reason: &str) -> Failed {
    let refusal = |name: &String| Refusal { name: name.clone(), reason: reason.to_owned(), not_before: 0 };
    Failed::Refused(Refused::Names(names.iter().map(refusal).collect()))
}

/// What the failure to create or finalize the order means.
fn refused(names: &[String], error: &Error) -> Failed {
    match error {
        Error::Api(problem) if ca::is_account_gone(problem) => Failed::Account,
        Error::Api(problem) if ca::kind(problem) == "badNonce" => ca::failure(error).into(),
        _ => refusal::classify(names, error).map_or_else(|| ca::failure(error).into(), Failed::Refused),
    }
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

#[cfg(test)]
mod tests;
