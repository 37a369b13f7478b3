//! The Events that record faults. `cox chaos list`, `cox why` and `cox status` read them; no fault depends on them.

use anyhow::{Context as _, Result};
use client::error::has_code;
use client::objects::{Objects, collection, with_query};
use json::{Value, json};
use kube::Client;
use views::core::v1::Event;

use crate::fault::{Fault, Kind, Subject};

/// The crate `diagnose` reads the same reason and annotations.
const INJECTED: &str = "FaultInjected";
const ID: &str = "chaos.coxswain.io/id";
const FAULT: &str = "chaos.coxswain.io/fault";
const USER: &str = "chaos.coxswain.io/user";
/// The deadline, or the time at which the fault was stopped.
const UNTIL: &str = "chaos.coxswain.io/until";

/// A fault on one subject whose deadline has not passed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Active {
    pub id: String,
    /// Such as `loss of 30%`.
    pub fault: String,
    pub subject: Subject,
    pub user: String,
    /// In seconds since 1970.
    pub until: i64,
}

/// The active faults in a namespace, or in all. Those of nodes are in `default`, like all Events of nodes.
pub async fn active(client: &Client, namespace: Option<&str>) -> Result<Vec<Active>> {
    let path = with_query(&collection("v1", namespace, "events"), "fieldSelector", &format!("reason={INJECTED}"));
    let list = Objects::new(client.clone()).list(&path).await.context("list the Events of faults")?;
    let now = now();
    Ok(list.iter().map(Event::of).filter_map(parse).filter(|fault| fault.until > now).collect())
}

fn parse(event: Event<'_>) -> Option<Active> {
    let annotation = |key: &str| event.metadata().annotations().get(key).map(str::to_owned);
    let name = event.involved_object().name().to_owned();
    let subject = match event.involved_object().kind() {
        "Node" => Subject::Node(name),
        _ => Subject::Pod { namespace: event.metadata().namespace().to_owned(), name },
    };
    let until = api::time::parse_rfc3339(&annotation(UNTIL)?).ok()?;
    Some(Active { id: annotation(ID)?, fault: annotation(FAULT)?, subject, user: annotation(USER)?, until })
}

pub(crate) fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

/// The Events of one fault on one subject.
pub(crate) struct Journal<'a> {
    pub objects: &'a Objects,
    pub id: &'a str,
    pub subject: &'a Subject,
    /// The subject's.
    pub uid: &'a str,
    pub user: &'a str,
}

impl Journal<'_> {
    /// Records the start. `until` is the deadline, in seconds since 1970.
    pub async fn begin(&self, fault: &Fault, until: i64) -> Result<()> {
        let length = match fault.kind {
            Kind::Kill => String::new(),
            _ => format!(" for {}", util::duration::display(fault.duration)),
        };
        let message = format!("{} injected a {}{length} (fault {})", self.user, fault.kind, self.id);
        let mut event = self.event("fault", "Warning", INJECTED, message);
        event["metadata"]["annotations"] =
            json!({ID: self.id, FAULT: fault.kind.to_string(), USER: self.user, UNTIL: api::time::rfc3339(until)});
        self.objects.create(&self.collection(), &event).await?;
        Ok(())
    }

    /// Removes the record of a fault that did not start.
    pub async fn retract(&self) -> Result<()> {
        Ok(self.objects.delete(&self.path()).await?)
    }

    /// Records the end, unless it is recorded already or the fault never started.
    pub async fn end(&self) -> Result<()> {
        let Some(started) = self.objects.get_opt(&self.path()).await? else { return Ok(()) };
        let Some(active) = parse(Event::of(&started)) else { return Ok(()) };
        let patch = json!({"metadata": {"annotations": {UNTIL: api::time::rfc3339(active.until.min(now()))}}});
        self.objects.merge_patch(&self.path(), &patch).await?;
        let message = format!("{} ended the {} (fault {})", self.user, active.fault, self.id);
        let event = self.event("ended", "Normal", "FaultEnded", message);
        match self.objects.create(&self.collection(), &event).await {
            Err(error) if has_code(&error, 409) => Ok(()),
            result => Ok(result.map(drop)?),
        }
    }

    /// The subject's kind, namespace and name.
    fn reference(&self) -> [&str; 3] {
        match self.subject {
            Subject::Pod { namespace, name } => ["Pod", namespace, name],
            Subject::Node(name) => ["Node", "", name],
        }
    }

    fn collection(&self) -> String {
        let namespace = if self.subject.is_node() { "default" } else { self.reference()[1] };
        collection("v1", Some(namespace), "events")
    }

    fn path(&self) -> String {
        format!("{}/{}", self.collection(), self.name("fault"))
    }

    /// A name has at most 253 characters. The Pods of a workload differ at the end of theirs.
    fn name(&self, prefix: &str) -> String {
        let [kind, _, name] = self.reference();
        let end = name.get(name.len().saturating_sub(200)..).unwrap_or_default().trim_start_matches(['-', '.']);
        format!("{prefix}-{}.{}.{end}", self.id, kind.to_ascii_lowercase())
    }

    fn event(&self, prefix: &str, severity: &str, reason: &str, message: String) -> Value {
        let ([kind, namespace, name], time) = (self.reference(), api::time::rfc3339(now()));
        json!({
            "apiVersion": "v1", "kind": "Event", "metadata": {"name": self.name(prefix)},
            "involvedObject": {"apiVersion": "v1", "kind": kind, "namespace": namespace, "name": name, "uid": self.uid},
            "type": severity, "reason": reason, "message": message, "source": {"component": "cox-chaos"},
            "count": 1, "firstTimestamp": time.as_str(), "lastTimestamp": time.as_str(),
        })
    }
}
