//! A CustomResourceDefinition's conversion webhook.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use api::{Object, Resource, Status, object};
use apiserver_webhook::{Client, Config, Error};
use parking_lot::Mutex;
use views::admissionregistration::v1::WebhookClientConfig;
use views::apiextensions::v1::CustomResourceDefinition;

use super::review::{Failure, FailureType, Review};
use super::waiters::{Waiter, Waiters};
use crate::metrics::conversion::Attempt;
use crate::server::Shared;

/// A CRD has no setting for this. It is the longest that an admission webhook may take.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// How long the webhook counts as down after a failed call.
const DOWN_FOR: Duration = Duration::from_secs(30);

pub struct Webhook {
    crd_name: String,
    /// Every version of the CRD, served or not.
    versions: Vec<Arc<Resource>>,
    /// `None` if the CRD lists no version of ConversionReview that exists.
    review_version: Option<&'static str>,
    config: Result<Config, String>,
    client: OnceLock<Client>,
    failed_at: Mutex<Option<Instant>>,
    waiters: Waiters,
}

impl Webhook {
    /// Whether a definition's objects can need its webhook.
    pub fn is_used_by(definition: &Object) -> bool {
        let spec = CustomResourceDefinition::of_map(definition).spec();
        spec.conversion().strategy() == "Webhook" && spec.versions().len() > 1
    }

    /// Connects to nothing. A configuration that is unusable fails each call.
    pub fn new(definition: &Object, versions: Vec<Arc<Resource>>) -> Self {
        let webhook = CustomResourceDefinition::of_map(definition).spec().conversion().webhook();
        let mut listed = webhook.conversion_review_versions().iter();
        let review_version = listed.find_map(|listed| ["v1", "v1beta1"].into_iter().find(|known| listed == *known));
        let client_config = WebhookClientConfig::of(webhook.client_config().json());
        let mut config = Config::from_client_config(client_config).map_err(|error| error.to_string());
        // Kubebuilder's manifests hold a newline until a CA is injected. Upstream takes that as no bundle.
        if let Ok(config) = &mut config
            && config.ca_bundle.trim_ascii().is_empty()
        {
            config.ca_bundle.clear();
        }
        let crd_name = object::name(definition).to_owned();
        Self {
            crd_name,
            versions,
            review_version,
            config,
            client: OnceLock::new(),
            failed_at: Mutex::default(),
            waiters: Waiters::default(),
        }
    }

    /// The version that an `apiVersion` names.
    pub fn version(&self, api_version: &str) -> Option<&Arc<Resource>> {
        let (group, version) = api_version.split_once('/')?;
        self.versions.iter().find(|resource| resource.group == group && resource.version == version)
    }

    /// Whether the last call, a short while ago, got no response.
    pub fn is_down(&self) -> bool {
        self.failed_at.lock().is_some_and(|at| at.elapsed() < DOWN_FOR)
    }

    /// A request holds the result while it waits for a conversion. Fails with 429 if too many wait in vain.
    pub fn wait(&self) -> Result<Waiter<'_>, Status> {
        self.waiters.enter(Instant::now()).ok_or_else(|| {
            Status::too_many_requests(format!("the conversion webhook of {} is not responding", self.crd_name), 1)
        })
    }

    /// Makes no call if the object already has the version.
    pub async fn convert_one(&self, server: &Shared, object: Object, to: &Resource) -> Result<Object, Status> {
        if self.version(views::Object::of_map(&object).api_version()).is_some_and(|from| from.version == to.version) {
            return Ok(object);
        }
        let _waiter = self.wait()?;
        let converted = self.convert(server, &[object], to, TIMEOUT).await?.pop();
        converted.ok_or_else(|| Status::internal("the conversion returned no object"))
    }

    /// Converts objects of other versions in one call, and prunes the results by the target's schema.
    pub async fn convert(
        &self,
        server: &Shared,
        objects: &[Object],
        to: &Resource,
        timeout: Duration,
    ) -> Result<Vec<Object>, Status> {
        let mut from = None;
        for api_version in objects.iter().map(|object| views::Object::of_map(object).api_version()) {
            let invalid = || format!("request to convert CR from an invalid group/version: {api_version}");
            from = Some(self.version(api_version).ok_or_else(|| Status::unexpected(invalid()))?);
        }
        let Some(from) = from else { return Ok(Vec::new()) };
        let version =
            self.review_version.ok_or_else(|| Status::unexpected("no supported conversion review versions"))?;
        let uid = uuid::Uuid::new_v4().to_string();
        let review = Review { version, uid: &uid, desired_api_version: &to.api_version(), objects };

        let began = Instant::now();
        let result = self.call(server, &review, timeout).await;
        server.metrics.conversions.record(&Attempt {
            crd_name: &self.crd_name,
            from_version: &from.version,
            to_version: &to.version,
            failure_type: result.as_ref().err().map(|failure| failure.failure_type.label()),
            duration: began.elapsed(),
        });
        let mut converted = result.map_err(|failure| {
            let (from, kind) = (from.api_version(), &from.kind);
            Status::unexpected(format!("conversion webhook for {from}, Kind={kind} {}", failure.text))
        })?;
        for object in &mut converted {
            api::prune::prune(object, &to.schema);
        }
        Ok(converted)
    }

    async fn call(&self, server: &Shared, review: &Review<'_>, timeout: Duration) -> Result<Vec<Object>, Failure> {
        let config = self.config.as_ref().map_err(|cause| Failure::failed(FailureType::Call, cause))?;
        let client =
            self.client.get_or_init(|| Client::with_resolver(config.clone(), crate::endpoints::resolver(server)));
        let query = format!("timeout={}s", timeout.as_secs());
        self.waiters.call_started(Instant::now());
        let response = client.post(&query, review.request().into(), timeout).await;
        self.waiters.call_ended(matches!(response, Err(Error::Timeout { .. })));
        let is_down = response.as_ref().is_err_and(|error| error.status_code().is_none());
        let was_down = std::mem::replace(&mut *self.failed_at.lock(), is_down.then(Instant::now)).is_some();
        match &response {
            Err(error) if is_down && !was_down => {
                tracing::warn!(crd = self.crd_name, %error, "cannot call a conversion webhook");
            }
            Ok(_) if was_down => tracing::info!(crd = self.crd_name, "a conversion webhook is reachable again"),
            _ => {}
        }
        review.converted(&response.map_err(|error| Failure::failed(FailureType::Call, error))?)
    }
}
