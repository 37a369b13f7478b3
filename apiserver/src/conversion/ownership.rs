//! Supplies the conversions that `managedFields` needs when an object's managers have used different versions.
//!
//! The merge is synchronous. It runs with the conversions that are known and notes those that it lacks. These are
//! fetched and it runs again, until it lacks none.

use std::time::Duration;

use api::apply::Versions;
use api::{Gvk, Object, Schema, Status, object};
use json::Value;
use parking_lot::Mutex;

use super::webhook::{TIMEOUT, Webhook};
use crate::pipeline::{Call, patch};

/// A merge takes about two rounds for each version that has managers.
const MAX_ROUNDS: usize = 24;

/// For writes that can do without the conversions.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The conversions that one request has asked for.
#[derive(Default)]
pub struct Conversions(Mutex<Vec<Conversion>>);

struct Conversion {
    input: Object,
    api_version: String,
    output: Option<Object>,
}

/// The versions of a request's resource.
pub struct Known<'a> {
    webhook: &'a Webhook,
    conversions: &'a Conversions,
    name: &'a str,
}

impl<'a> Known<'a> {
    /// `None` unless `gvk` is the kind of a resource that has a conversion webhook.
    pub fn of(call: &'a Call<'_>, gvk: &Gvk) -> Option<Self> {
        let webhook = call.row.webhook.as_deref().filter(|_| *gvk == call.row.gvk)?;
        Some(Self { webhook, conversions: &call.conversions, name: call.name })
    }
}

impl std::fmt::Debug for Known<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Known").finish_non_exhaustive()
    }
}

impl Versions for Known<'_> {
    fn schema(&self, api_version: &str) -> Option<&Schema> {
        self.webhook.version(api_version).map(|resource| &*resource.schema)
    }

    fn convert(&self, object: &Object, api_version: &str) -> Option<Object> {
        let mut input = object.clone();
        if object.is_empty() || views::Object::of_map(object).api_version() == api_version {
            return Some(input);
        }
        // Pruning can remove all of the metadata, which webhooks and the checks of their responses need.
        let lacks_metadata = object::metadata(object).is_none();
        if lacks_metadata {
            object::metadata_mut(&mut input).insert("name", Value::from(self.name));
        }
        let mut conversions = self.conversions.0.lock();
        let Some(known) = conversions.iter().find(|known| known.api_version == api_version && known.input == input)
        else {
            conversions.push(Conversion { input, api_version: api_version.to_owned(), output: None });
            return None;
        };
        let mut output = known.output.clone()?;
        if lacks_metadata {
            output.remove("metadata");
        }
        Some(output)
    }
}

/// Runs `change`, which computes a new object and its managers, with the conversions that it needs.
///
/// If the webhook fails, so does a server-side apply, which could otherwise miss a conflict. Other writes go on, so
/// that the storage version stays writable, and managers of other versions may keep a field that they have lost.
pub async fn run(call: &Call<'_>, change: impl Fn() -> Result<Object, Status>) -> Result<Object, Status> {
    let Some(webhook) = &call.row.webhook else { return change() };
    let is_apply = call.verb == "patch" && patch::is_applied(call);
    let warnings = call.warnings.lock().len();
    call.conversions.0.lock().clear();
    for _ in 0..MAX_ROUNDS {
        call.warnings.lock().truncate(warnings);
        let changed = change();
        let missing: Vec<_> = call.conversions.0.lock().extract_if(.., |known| known.output.is_none()).collect();
        if missing.is_empty() || (!is_apply && webhook.is_down()) {
            return changed;
        }
        match Box::pin(fetch(call, webhook, missing, if is_apply { TIMEOUT } else { OPTIONAL_TIMEOUT })).await {
            Ok(()) => {}
            Err(status) if is_apply => return Err(status),
            Err(_) => return changed,
        }
    }
    Err(Status::internal("the object's field managers use too many versions"))
}

/// Makes one call for each target version.
async fn fetch(
    call: &Call<'_>,
    webhook: &Webhook,
    mut missing: Vec<Conversion>,
    timeout: Duration,
) -> Result<(), Status> {
    let _waiter = webhook.wait()?;
    while let Some(api_version) = missing.first().map(|first| first.api_version.clone()) {
        let inputs: Vec<_> =
            missing.extract_if(.., |wanted| wanted.api_version == api_version).map(|wanted| wanted.input).collect();
        let invalid =
            || Status::unexpected(format!("request to convert CR to an invalid group/version: {api_version}"));
        let outputs =
            webhook.convert(call.server, &inputs, webhook.version(&api_version).ok_or_else(invalid)?, timeout);
        let outputs = outputs.await?;
        let fetched = inputs.into_iter().zip(outputs).map(|(input, output)| Conversion {
            input,
            api_version: api_version.clone(),
            output: Some(output),
        });
        call.conversions.0.lock().extend(fetched);
    }
    Ok(())
}
