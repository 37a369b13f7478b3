//! Finds the work of former leaders in a server's audit log.
//!
//! Components use the API server of their own process, so its log has both their work and their renewals of the Lease.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use testkit::elections::Election;

pub const POLICY: &str = "{apiVersion: audit.k8s.io/v1, kind: Policy, omitStages: [RequestReceived], rules: [
    {level: None, userGroups: ['system:nodes']}, {level: None, namespaces: [writes]},
    {level: Request, verbs: [create, update], resources: [{group: coordination.k8s.io}]},
    {level: Metadata, verbs: [create, update, patch, delete, deletecollection]}]}";
/// Requests that a process had begun before a pause arrive together just after it.
const IN_FLIGHT: SignedDuration = SignedDuration::from_secs(1);

views::view! {
    pub struct Event<'a> {
        verb: &'a str,
        uri: &'a str = "requestURI",
        received: &'a str = "requestReceivedTimestamp",
        user: views::authentication::v1::UserInfo<'a>,
        impersonated: views::authentication::v1::UserInfo<'a> = "impersonatedUser",
        object: Reference<'a> = "objectRef",
        lease: views::coordination::v1::Lease<'a> = "requestObject",
        response: Response<'a> = "responseStatus",
    }

    pub struct Reference<'a> {
        resource: &'a str,
        name: &'a str,
    }

    pub struct Response<'a> {
        code: Option<i64>,
    }
}

/// One server's terms, by the name of the Lease.
#[derive(Default)]
pub struct Terms {
    expiry: BTreeMap<&'static str, Timestamp>,
    first_late_write: BTreeMap<&'static str, Timestamp>,
}

impl Terms {
    /// Takes the next event of the log, and describes it if it is a leader's work without the Lease.
    pub fn read(&mut self, event: Event<'_>) -> Option<String> {
        let time: Timestamp = event.received().parse().ok()?;
        let mut leases = Election::ALL.into_iter().map(Election::lease);
        if let Some(lease) = leases.find(|it| event.object().resource() == "leases" && event.object().name() == *it) {
            if matches!(event.response().code(), Some(200 | 201)) {
                let duration = SignedDuration::from_secs(event.lease().spec().lease_duration_seconds()?);
                self.expiry.insert(lease, time + duration);
                self.first_late_write.remove(lease);
            }
            return None;
        }
        // Any server checks a build's Pod in the name of a controller, which changes nothing.
        if event.uri().contains("dryRun=") {
            return None;
        }
        let user = if event.impersonated().is_set() { event.impersonated() } else { event.user() }.username();
        let lease = Election::of_user(user)?.lease();
        if self.expiry.get(lease).is_some_and(|expiry| time < *expiry) {
            return None;
        }
        let goes_on = time.duration_since(*self.first_late_write.entry(lease).or_insert(time)) > IN_FLIGHT;
        goes_on.then(|| format!("{user} sent {} {} at {time} without the Lease {lease}", event.verb(), event.uri()))
    }
}
