//! Carries out the plan for each tag: writes SharedImages, and updates this node's records.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use client::error::has_code;
use client::{Api, Lean};
use k8s_openapi::api::core::v1::Node;
use kube::Client;
use kube::api::{ApiResource, DeleteParams, ListParams, PostParams, Preconditions};
use kubelet::sharing::local::{LocalTags, Scope};
use kubelet::sharing::object::{self, SharedImage, Spec, object_name};
use kubelet_runtime::images::{Store, architecture};

use crate::plan::{self, Action, Input, Rights};
use crate::{apps, familiar, install, is_removed};

const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// An agent only refines its record, so a command waits less for a server that is down.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Attempts at an object that other servers write at the same time.
const MAX_ATTEMPTS: usize = 5;

pub(super) struct Reconciler<'a> {
    pub client: &'a Client,
    pub store: &'a Store,
    pub local_tags: LocalTags,
    pub node: &'a str,
    pub rights: Rights,
}

#[derive(Debug, Default)]
pub(super) struct Report {
    pub notes: Vec<String>,
    /// Whether tags remain to be shared when a second node joins.
    pub waits_for_node: bool,
    pub failures: Vec<Failure>,
}

/// A tag that could not be reconciled, for example because an admission policy denies its object.
#[derive(Debug)]
pub(super) struct Failure {
    /// Whether a command has just changed the tag.
    pub is_fresh: bool,
    pub error: anyhow::Error,
}

/// The Nodes, of which only the names are read.
pub(super) fn node_names(client: &Client) -> Api<Lean> {
    Api::all_with(client.clone(), &ApiResource::erase::<Node>(&()))
}

impl Reconciler<'_> {
    /// The tags that were recorded or removed earlier, and of which the cluster does not know yet.
    pub fn overdue(&self) -> Result<Vec<String>> {
        let records = self.local_tags.all().context("read the shared tags")?.into_iter();
        // A tag whose image cannot be looked up is included, so that it is reported and retried.
        let overdue = records.filter(|it| {
            matches!(it.scope, Scope::Pending | Scope::Pushed) || is_removed(self.store, it).unwrap_or(true)
        });
        Ok(overdue.map(|record| record.spec.tag).collect())
    }

    /// Reconciles the tags that a command has just changed, and earlier ones. After an error, it can be repeated.
    pub async fn run(&self, fresh: &[String], earlier: &[String]) -> Result<Report> {
        let limit = if self.rights == Rights::Write { WRITE_TIMEOUT } else { READ_TIMEOUT };
        let finished = tokio::time::timeout(limit, self.all(fresh, earlier)).await;
        finished.map_err(|_| anyhow!("the API server did not respond within {} s", limit.as_secs()))?
    }

    async fn all(&self, fresh: &[String], earlier: &[String]) -> Result<Report> {
        let mut report = Report::default();
        if fresh.is_empty() && earlier.is_empty() {
            return Ok(report);
        }
        let is_installed = object::is_installed(self.client).await.context("look for the resource sharedimages")?;
        let is_alone = !is_installed && self.rights == Rights::Write && self.is_only_node().await?;
        for tag in fresh.iter().chain(earlier.iter().filter(|tag| !fresh.contains(tag))) {
            let situation = Situation { is_fresh: fresh.contains(tag), is_installed, is_alone };
            if let Err(error) = self.with_retries(tag, situation, &mut report).await {
                report.failures.push(Failure { is_fresh: situation.is_fresh, error: error.context(familiar(tag)) });
            }
        }
        Ok(report)
    }

    async fn is_only_node(&self) -> Result<bool> {
        let nodes = node_names(self.client).list(&ListParams::default().limit(2)).await.context("list the nodes")?;
        Ok(nodes.iter().all(|node| node.metadata.name.as_deref() == Some(self.node)))
    }

    async fn with_retries(&self, tag: &str, mut situation: Situation, report: &mut Report) -> Result<()> {
        for _ in 1..MAX_ATTEMPTS {
            match self.one(tag, situation, report).await {
                Err(error) if has_code(&*error, 409) => {
                    situation.is_installed = true;
                }
                result => return result,
            }
        }
        self.one(tag, situation, report).await
    }

    async fn one(&self, tag: &str, situation: Situation, report: &mut Report) -> Result<()> {
        let record = self.local_tags.get(tag)?;
        let tagged = self.store.find(tag)?.map(|(id, _)| id);
        let name = object_name(tag, record.as_ref().map_or(architecture(), |record| &record.spec.architecture));
        let existing = if situation.is_installed { object::get(self.client, &name).await? } else { None };
        let plan = plan::plan(Input {
            record: record.as_ref(),
            tagged: tagged.as_deref(),
            shared: existing.as_ref().map(|object| &object.spec),
            node: self.node,
            rights: self.rights,
            is_fresh: situation.is_fresh,
        });
        match (plan.action, &plan.record, existing) {
            // An App's image needs its object on a single node too, because that keeps it.
            (Action::Publish, ..) if situation.is_alone && !distribution::app_image::is_reserved(tag) => {
                report.waits_for_node = true;
                return Ok(());
            }
            (Action::Publish, Some(record), existing) => {
                self.write(Spec { node: self.node.to_owned(), ..record.spec.clone() }, existing).await?;
            }
            (Action::MarkPushed, _, Some(existing)) => {
                self.write(Spec { pull_first: true, ..existing.spec.clone() }, Some(existing)).await?;
            }
            (Action::ReportUnmarked, ..) => report.notes.push(format!(
                "note: Pods keep using the shared image {}, also with imagePullPolicy Always; `kubectl delete \
                 sharedimage {name}` makes them use the registry",
                familiar(tag)
            )),
            (Action::Withdraw, record, Some(existing)) => {
                self.delete(&name, existing).await?;
                if situation.is_fresh && record.is_none() && tagged.is_some() {
                    let tag = familiar(tag);
                    report.notes.push(format!("note: {tag} is no longer shared, because it now names a pulled image"));
                }
            }
            (Action::ReportShared, _, Some(existing)) => report.notes.push(format!(
                "note: {} is still shared from node {}, and Pods{} use that image; `kubectl delete sharedimage \
                 {name}` withdraws it",
                familiar(tag),
                existing.spec.node,
                if existing.spec.pull_first { " without imagePullPolicy Always" } else { "" }
            )),
            _ => {}
        }
        if let Some(old) = record.filter(|old| Some(old) != plan.record.as_ref()) {
            self.local_tags.swap(&old, plan.record.as_ref()).context("update the tag's record")?;
        }
        Ok(())
    }

    async fn write(&self, spec: Spec, existing: Option<SharedImage>) -> Result<()> {
        let (api, params) = (Api::<SharedImage>::all(self.client.clone()), PostParams::default());
        match existing {
            Some(existing) => api.replace(&spec.name(), &params, &SharedImage { spec, ..existing }).await?,
            None => {
                install::ensure(self.client).await?;
                let mut object = SharedImage::new(spec);
                object.metadata.owner_references = apps::owners(self.client, &object.spec.tag).await?;
                api.create(&params, &object).await?
            }
        };
        Ok(())
    }

    async fn delete(&self, name: &str, existing: SharedImage) -> Result<()> {
        let preconditions = Preconditions { resource_version: existing.metadata.resource_version, uid: None };
        let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
        match Api::<SharedImage>::all(self.client.clone()).delete(name, &params).await {
            Err(error) if has_code(&error, 404) => Ok(()),
            result => Ok(result?),
        }
    }
}

#[derive(Clone, Copy)]
struct Situation {
    is_fresh: bool,
    /// Whether the cluster has the resource.
    is_installed: bool,
    /// Whether it has neither the resource nor another node.
    is_alone: bool,
}
