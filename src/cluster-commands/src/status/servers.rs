//! The servers as a group: quorum and leader, unreachable ones, and an unfinished key rotation.

use std::time::Duration;

use anyhow::Result;
use apiserver_auth::pki::{Credentials, kubeconfig};
use client::Servers;
use client::objects::{Body, Method, Objects};
use config::record::Record;
use ctl_cluster::status::{Quorum, report_quorum};
use datadir::layout::Layout;
use futures::future::join_all;
use http::uri::Authority;
use join::{credentials, known};
use serde_json::json;

use super::report::Report;
use crate::session::{Session, unreadable};
use crate::{member, secrets};

const TIMEOUT: Duration = Duration::from_secs(8);

/// What a server knows about the group.
#[derive(Default)]
pub struct Group {
    quorum: Option<member::Quorum>,
    rotation: Option<String>,
    ca_rotation: Option<String>,
    revocations: Vec<String>,
    /// Why the server could not be asked, if one of its files is unreadable.
    failure: Option<String>,
}

/// Empty where the server cannot be asked. The other checks report that, unless a read has failed.
pub async fn observe(layout: &Layout) -> Group {
    let session = match Session::open(layout.clone(), "status") {
        Ok(session) => session,
        Err(error) => return Group { failure: unreadable("the servers", &error), ..Group::default() },
    };
    let (revocations, quorum, rotation, ca_rotation) = tokio::join!(
        crate::access::problems(&session),
        member::quorum(&session),
        secrets::problem(&session),
        crate::rotate_ca::problem(&session)
    );
    let failure = quorum.as_ref().err().and_then(|error| unreadable("the quorum", error));
    let unknown = |what: &str, error: anyhow::Error| {
        let message = client::error::message(&*error);
        Some(format!("cannot check {what}: {}", message.lines().next().unwrap_or_default()))
    };
    let rotation = rotation.unwrap_or_else(|error| unknown("the encryption keys", error));
    let ca_rotation = ca_rotation.unwrap_or_else(|error| unknown("the CA rotation", error));
    Group { revocations, quorum: quorum.ok(), rotation, ca_rotation, failure }
}

impl Group {
    pub fn report(self, report: &mut Report) -> Result<()> {
        report.problems("disk", self.quorum.iter().flat_map(|quorum| quorum.slow_disks.clone()));
        let quorum = self.quorum.filter(|quorum| quorum.members > 1);
        if let Some(member::Quorum { leader, voters, reachable, needed, problems, .. }) = quorum {
            report_quorum(report, &Quorum { voters, reachable, needed, leader })?;
            report.problems("quorum", problems);
        }
        report.problems("servers", self.failure);
        report.problems("access", self.revocations);
        report.problems("secrets", self.rotation);
        report.problems("certificates", self.ca_rotation);
        Ok(())
    }
}

/// Asks each server that an agent knows whether it is ready, with the node's own certificate.
pub async fn report_from_agent(report: &mut Report, layout: &Layout) -> Result<()> {
    let mut fail = |error: anyhow::Error| {
        report.problems("servers", [format!("cannot check the servers: {}", client::error::message(&*error))])
    };
    let Ok(Some(membership)) = credentials::stored(layout, None).map_err(&mut fail) else { return Ok(()) };
    let config =
        kubeconfig("https://kubernetes", &membership.ca_pem, "node", Credentials::Certificate(&membership.client));
    let saved = util::fs::read_to_string(layout.servers()).map_err(|error| fail(error.into()));
    let saved = saved.ok().flatten().unwrap_or_default();
    let listed: Vec<Authority> = saved.lines().filter_map(|line| line.parse().ok()).collect();
    let record = Record::read(layout).map_err(fail).unwrap_or_default();
    let named = record.last_start.get("server").and_then(|setting| known::authority(setting.values.first()?).ok());
    let addresses: Vec<&Authority> = listed.iter().chain(named.iter().filter(|at| !listed.contains(at))).collect();
    let results = join_all(addresses.iter().map(|at| check(&config, at))).await;
    let (own, other) = results.split_at(listed.len());
    let ready = own.iter().filter(|result| result.is_ok()).count();
    let entry =
        |(at, result): (&&Authority, &Result<(), String>)| json!({"address": at.as_str(), "ready": result.is_ok()});
    report.field("apiServers", addresses.iter().zip(&results).map(entry).collect());
    // Behind NAT or a load balancer, `--server` may be the only address that works.
    if let Some(at) = named.as_ref().filter(|_| ready == 0 && other.iter().any(Result::is_ok)) {
        return report.line(&format!("API       reachable through {at}"));
    }
    report.line(&format!("API       {ready} of {} servers reachable and ready", listed.len()))?;
    if ready == 0 {
        let urls: Vec<String> = addresses.iter().map(|at| format!("https://{at}")).collect();
        report.problems("certificates", join::left_out::advice(layout, &urls).await);
    }
    // The server that the node joined through may have left the cluster since.
    let relevant = if listed.is_empty() { results.as_slice() } else { own };
    let problem =
        |(at, result): (&&Authority, &Result<(), String>)| Some(format!("server {at} {}", result.as_ref().err()?));
    report.problems("servers", addresses.iter().zip(relevant).filter_map(problem));
    Ok(())
}

/// The error continues "server ADDRESS".
async fn check(kubeconfig: &str, at: &Authority) -> Result<(), String> {
    let client = client::to_any(kubeconfig, Servers::new([at.clone()])).await;
    let client = client.map_err(|error| format!("cannot be asked: {}", client::error::message(&error)))?;
    match Objects::new(client).with_timeout(TIMEOUT).bytes(Method::GET, "/readyz", Body::Empty).await {
        Ok(_) => Ok(()),
        Err(error) if join::revoked::is_revoked(&error) => {
            Err("has revoked this node's certificate; delete the Node, and restart the agent with a new token"
                .to_owned())
        }
        Err(client::Error::Api(status)) if status.code == 401 => Err("rejects this node's certificate".to_owned()),
        Err(client::Error::Api(_)) => Err("is not ready; run `cox status` there".to_owned()),
        Err(error) => Err(format!("is unreachable: {error}")),
    }
}
