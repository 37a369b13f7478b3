//! A joined node's certificates: which is to be renewed next and how, long before they end.

use std::time::Duration;

use anyhow::Result;
use apiserver_auth::pki::{self, Standing};
use client::Servers;
use datadir::layout::Layout;
use jiff::Timestamp;
use keys::certificates::until;
use keys::token::JoinToken;
use kubelet::certificates::{self, Role};
use startup::machine::Machine;

use crate::credentials::{self, Membership};

/// A renewal that failed is tried again after this long.
const RETRY: Duration = Duration::from_secs(60);

/// What to do about the certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The client certificate still says who we are: the server renews it for that.
    RenewClient,
    /// It does not any more: only the token lets us in.
    JoinAnew,
    RenewServing,
    WaitUntil(Timestamp),
}

fn step(client: Standing, serving: Standing) -> Step {
    match (client, serving) {
        (Standing::Useless, _) => Step::JoinAnew,
        (Standing::Due, _) => Step::RenewClient,
        (Standing::Until(_), Standing::Useless | Standing::Due) => Step::RenewServing,
        (Standing::Until(client), Standing::Until(serving)) => Step::WaitUntil(client.min(serving)),
    }
}

/// A node, and where and by what it is a member.
pub struct Member<'a> {
    pub layout: &'a Layout,
    pub servers: &'a Servers,
    /// Needed only to join again after the client certificate has expired.
    pub token: Option<&'a JoinToken>,
    pub machine: &'a Machine,
}

/// What came of caring for the certificates.
pub enum Cared {
    /// There is a new client certificate: clients must be made anew.
    Renewed(Membership),
    /// Both are good until then.
    Good(Timestamp),
}

impl Member<'_> {
    /// Joins by the token, at the first server that takes it.
    pub async fn join(&self) -> Result<Membership> {
        let token = self.token.ok_or_else(|| credentials::token_needed("the cluster again", "cox token create"))?;
        let mut failure = None;
        for server in self.servers.list() {
            match credentials::join(self.layout, &format!("https://{server}"), token, self.machine).await {
                Ok(joined) => return Ok(joined),
                Err(error) => failure = Some(error),
            }
        }
        Err(failure.unwrap_or_else(|| anyhow::anyhow!("no server is known")))
    }

    /// Does what is due, until both certificates are good or the client's is new.
    pub async fn care(&self, membership: &Membership) -> Result<Cared> {
        if pki::is_not_yet_valid(&membership.client, Timestamp::now()) && self.is_rejected(membership).await? {
            return self.join().await.map(Cared::Renewed);
        }
        if credentials::is_serving_not_yet_valid(self.layout, Timestamp::now())? {
            let client = credentials::client_of(self.servers, membership, self.machine).await?;
            credentials::renew_serving(self.layout, &client, self.machine, credentials::SIGNING_LIMIT).await?;
        }
        loop {
            let now = Timestamp::now();
            let (client, serving) = credentials::standings(self.layout, membership, self.machine, now)?;
            match step(client, serving) {
                Step::WaitUntil(at) => return Ok(Cared::Good(at)),
                Step::JoinAnew => {
                    return self.join().await.map(Cared::Renewed);
                }
                Step::RenewClient => {
                    let client = credentials::client_of(self.servers, membership, self.machine).await?;
                    let renewed =
                        credentials::renew_client(self.layout, &client, &membership.ca_pem, self.machine).await?;
                    return Ok(Cared::Renewed(renewed));
                }
                Step::RenewServing => {
                    let client = credentials::client_of(self.servers, membership, self.machine).await?;
                    credentials::renew_serving(self.layout, &client, self.machine, credentials::SIGNING_LIMIT).await?;
                }
            }
        }
    }

    /// Whether the server rejects the client certificate. It does not if only this machine's clock is behind.
    async fn is_rejected(&self, membership: &Membership) -> Result<bool> {
        let response = credentials::client_of(self.servers, membership, self.machine).await?.apiserver_version().await;
        Ok(response.is_err_and(|error| client::error::status(&error).is_some_and(|status| status.code == 401)))
    }

    /// Cares until the client certificate is new; what fails is said and tried again. `good` is called when both are
    /// good for the first time.
    pub async fn renewed(&self, membership: &Membership, mut good: impl FnMut()) -> Membership {
        certificates::set_client_file(credentials::client_certificate_file(self.layout));
        loop {
            let due = match self.care(membership).await {
                Ok(Cared::Renewed(renewed)) => return renewed,
                Ok(Cared::Good(due)) => {
                    good();
                    due
                }
                Err(error) => {
                    tracing::error!(error = client::error::message(&*error), "failed to renew the node's certificates");
                    let client = pki::standing(&membership.client, &[], Timestamp::now());
                    let serving = credentials::serving_standing(self.layout, self.machine, Timestamp::now());
                    let is_client_valid = matches!(client, Standing::Until(_));
                    certificates::renewal_failed(if is_client_valid { Role::Server } else { Role::Client });
                    // The node works meanwhile if the client certificate is merely due.
                    if client == Standing::Due && serving.is_ok_and(|serving| serving != Standing::Useless) {
                        good();
                    }
                    Timestamp::now() + RETRY
                }
            };
            until(due).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_due_first_is_renewed_first() {
        let at = |second| Standing::Until(Timestamp::constant(second, 0));
        let cases = [
            ((at(5), at(9)), Step::WaitUntil(Timestamp::constant(5, 0))),
            ((at(9), at(5)), Step::WaitUntil(Timestamp::constant(5, 0))),
            ((at(9), Standing::Due), Step::RenewServing),
            ((at(9), Standing::Useless), Step::RenewServing),
            ((Standing::Due, at(9)), Step::RenewClient),
            ((Standing::Due, Standing::Useless), Step::RenewClient),
            ((Standing::Useless, at(9)), Step::JoinAnew),
            ((Standing::Useless, Standing::Useless), Step::JoinAnew),
        ];
        for ((client, serving), expected) in cases {
            assert_eq!(step(client, serving), expected, "{client:?} {serving:?}");
        }
    }
}
