//! The parts of an APIService object that the aggregator reads, and the `Available` condition that it writes.

use std::sync::Arc;

use api::{Object, Reason, Status, object};
use apiserver_webhook::ServiceRef;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use json::{Value, json};
use views::apiregistration::v1::APIService;
use views::{ConditionStatus, ConditionType};

use crate::bootstrap;
use crate::pipeline::{Call, managed, update};
use crate::server::Shared;

pub const GROUP: &str = "apiregistration.k8s.io";
pub const PLURAL: &str = "apiservices";
const AVAILABLE: &str = ConditionType::Available.as_str();

/// A group version and the extension server that serves it.
#[derive(Clone, PartialEq, Eq)]
pub struct Destination {
    pub group: String,
    pub version: String,
    pub service: ServiceRef,
    pub ca_bundle: Vec<u8>,
    pub insecure_skip_verify: bool,
}

impl Destination {
    /// `None` for a local APIService.
    pub fn of(api_service: &Object) -> Option<Self> {
        let spec = APIService::of_map(api_service).spec();
        let service = Some(spec.service()).filter(|service| service.is_set())?;
        let bundle = spec.ca_bundle();
        Some(Self {
            group: spec.group().to_owned(),
            version: spec.version().to_owned(),
            service: ServiceRef {
                namespace: service.namespace().to_owned(),
                name: service.name().to_owned(),
                port: service.port().and_then(|port| u16::try_from(port).ok()).unwrap_or(443),
                path: String::new(),
            },
            // An empty bundle would mean the system's CAs, so one that is not base64 stays as it is and fails.
            ca_bundle: STANDARD.decode(bundle).unwrap_or_else(|_| bundle.into()),
            insecure_skip_verify: spec.insecure_skip_tls_verify().unwrap_or(false),
        })
    }

    pub fn serves(&self, group: &str, version: &str) -> bool {
        self.group == group && self.version == version
    }

    /// `apis/GROUP/VERSION`, without a leading slash.
    pub fn path(&self) -> String {
        format!("apis/{}/{}", self.group, self.version)
    }
}

/// The position of a group version in discovery. Higher comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Priority {
    pub group: i64,
    pub version: i64,
}

impl Priority {
    pub fn of(api_service: &Object) -> Self {
        let spec = APIService::of_map(api_service).spec();
        Self { group: spec.group_priority_minimum().unwrap_or(0), version: spec.version_priority().unwrap_or(0) }
    }
}

/// The `Available` condition, without its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    pub is_available: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Condition {
    pub fn passed() -> Self {
        Self { is_available: true, reason: "Passed", message: "all checks passed".to_owned() }
    }

    pub fn local() -> Self {
        Self { is_available: true, reason: "Local", message: "Local APIServices are always available".to_owned() }
    }

    pub fn built_in() -> Self {
        Self::failed("BuiltInAPI", "this API is built in and cannot be proxied; remove spec.service".to_owned())
    }

    pub fn failed(reason: &'static str, message: String) -> Self {
        Self { is_available: false, reason, message }
    }

    fn status(&self) -> ConditionStatus {
        if self.is_available { ConditionStatus::True } else { ConditionStatus::False }
    }

    /// Whether the object has this status and reason, with any message.
    pub fn is_stored_in(&self, api_service: &Object) -> bool {
        stored(api_service)
            .is_some_and(|stored| stored.status() == Some(self.status()) && stored.reason() == self.reason)
    }

    /// Sets the condition and leaves all others. The transition time changes only with the status.
    fn set_in(&self, api_service: &mut Object, now: &str) {
        let unchanged = stored(api_service).filter(|stored| stored.status() == Some(self.status()));
        let since =
            unchanged.map(views::Condition::last_transition_time).filter(|time| !time.is_empty()).unwrap_or(now);
        let new = json!({"type": AVAILABLE, "status": self.status().as_str(), "reason": self.reason,
            "message": self.message, "lastTransitionTime": since});
        let mut conditions = APIService::of_map(api_service).status().conditions().as_slice().to_vec();
        match conditions.iter_mut().find(|condition| views::Condition::of(condition).type_() == AVAILABLE) {
            Some(old) => *old = new,
            None => conditions.push(new),
        }
        object::child_mut(api_service, "status").insert("conditions", Value::Array(conditions));
    }

    /// Writes the condition if `applies` accepts the stored object. Sends no write if nothing would change.
    ///
    /// # Errors
    /// The write failed. A deleted APIService is no error.
    pub async fn write(
        &self,
        server: &Arc<Shared>,
        name: &str,
        applies: impl Fn(&Object) -> bool + Send + Sync,
    ) -> Result<(), Status> {
        let Some(row) = server.rows.load().find(GROUP, "v1", PLURAL).cloned() else { return Ok(()) };
        let (user, headers) = (bootstrap::identity(), HeaderMap::new());
        let call =
            Call { subresource: "status", ..bootstrap::call(server, &row, &user, &headers, "update", ("", name)) };
        let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        let changed = |old: &Object| {
            let mut new = old.clone();
            self.set_in(&mut new, &now);
            (applies(old) && new != *old).then_some(new)
        };
        let Some(current) = update::current(&call).await? else { return Ok(()) };
        if changed(&current.decode().map_err(Status::internal)?).is_none() {
            return Ok(());
        }
        let change = |old: &Object| {
            let mut new = changed(old).unwrap_or_else(|| old.clone());
            managed::note(&call, &mut new, Some(old));
            Ok(new)
        };
        match update::apply_change(&call, "", &change, "UpdateOptions").await {
            Err(status) if !status.is(Reason::NotFound) => Err(status),
            _ => Ok(()),
        }
    }
}

fn stored(api_service: &Object) -> Option<views::Condition<'_>> {
    APIService::of_map(api_service).status().conditions().find(AVAILABLE)
}

/// What the stored condition reports, or `None` if there is none.
pub fn availability(api_service: &Object) -> Option<bool> {
    stored(api_service).map(views::Condition::is_true)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_transition_time_follows_the_status_and_other_conditions_stay() {
        let other = json!({"type": "Other", "status": "True"});
        let mut service = json!({"status": {"conditions": [other]}}).as_object().unwrap().clone();
        for (condition, now, since) in [
            (Condition::failed("ServiceNotFound", String::new()), "1", "1"),
            (Condition::failed("MissingEndpoints", String::new()), "2", "1"),
            (Condition::passed(), "3", "3"),
        ] {
            condition.set_in(&mut service, now);
            assert!(condition.is_stored_in(&service));
            assert_eq!(stored(&service).unwrap().last_transition_time(), since);
        }
        let conditions = APIService::of_map(&service).status().conditions().as_slice();
        assert_eq!((conditions.len(), &conditions[0]), (2, &other));
    }
}
