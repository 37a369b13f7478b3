//! Why the API server refuses a controller's Pods, and the state of admission webhooks.

use views::admissionregistration::v1::{ValidatingWebhook, ValidatingWebhookConfiguration};

use super::surge::{EXTRA_POD, Surge};
use super::{SETTLE, service};
use crate::cause::{Cause, Health, Reason};
use crate::engine::Engine;
use crate::kinds::EventExt as _;
use crate::text::{between, mentions, shell_word};
use crate::world::{Key, Object};

const CONFIGURATIONS: [&str; 2] = ["ValidatingWebhookConfiguration", "MutatingWebhookConfiguration"];

/// Explains the `FailedCreate` message of `owner`.
pub(super) fn refusal<'w>(engine: &Engine<'w>, owner: &'w Object, message: &str) -> Cause {
    let namespace = owner.namespace();
    let refused = |reason, why: String| Cause::broken(owner, reason, format!("Pods cannot be created: {why}"));
    let after = |start: &str| message.split_once(start).map(|(_, rest)| rest);
    let describe_quota = |name| engine.command_on("describe", &Key::new("ResourceQuota", namespace, name), "");
    let cause = if let Some(name) = between(message, "serviceaccount \"", "\" not found") {
        if engine.world.find("ServiceAccount", namespace, name).is_some() {
            return Cause::progressing(
                owner,
                format!("ServiceAccount {name} exists now, and the controller will retry"),
            );
        }
        refused(Reason::ServiceAccountMissing, format!("ServiceAccount {name} does not exist"))
            .missing("ServiceAccount", name)
            .detail(engine.lookalike("ServiceAccount", namespace, name))
            .suggest(engine.command(namespace, format!("create serviceaccount {}", shell_word(name))))
    } else if let Some((name, figures)) = after("exceeded quota: ").and_then(|rest| rest.split_once(", ")) {
        let cause = match Surge::of(engine, owner) {
            Some(surge) => {
                let cause = refused(Reason::QuotaExceeded, format!("ResourceQuota {name} has no room for {EXTRA_POD}"));
                let edit = engine.command_on("edit", &Key::new("ResourceQuota", namespace, name), "");
                surge.advise(engine, cause.suggest(format!("raise the quota by what one new Pod needs: {edit}")))
            }
            None => {
                let edit = engine.command_on("edit", &Key::new("ResourceQuota", namespace, name), "");
                refused(Reason::QuotaExceeded, format!("ResourceQuota {name} is used up"))
                    .suggest(format!("remove other Pods, or raise the quota: {edit}"))
                    .suggest(describe_quota(name))
            }
        };
        cause.detail(figures)
    } else if let Some((name, missing)) = after("failed quota: ").and_then(|rest| rest.split_once(": ")) {
        refused(Reason::QuotaNeedsResources, format!("ResourceQuota {name} requires requests or limits"))
            .detail(missing)
            .suggest("set them in the Pod template, or add a LimitRange with defaults")
    } else if let Some((level, violations)) = after("violates PodSecurity \"").and_then(|it| it.split_once("\": ")) {
        let cause = refused(Reason::PodSecurity, format!("they violate the namespace's Pod Security level {level}"));
        let cause = violations.split_inclusive("), ").fold(cause, |cause, it| cause.detail(it.trim_end_matches(", ")));
        cause.suggest("change the template as listed, or the namespace's label pod-security.kubernetes.io/enforce")
    } else if let Some((name, error)) = after("failed calling webhook \"").and_then(|it| it.split_once("\": ")) {
        let cause = refused(Reason::WebhookFailed, format!("admission webhook {name} cannot be called"));
        webhook_behind(engine, owner, cause, name, error)
    } else if let Some((name, why)) =
        after("admission webhook \"").and_then(|it| it.split_once("\" denied the request"))
    {
        refused(Reason::AdmissionDenied, format!("admission webhook {name} denies them"))
            .detail(why.trim_start_matches([':', ' ']))
            .suggest("change the Pod template as the webhook asks")
    } else if let Some(name) = between(message, "AdmissionPolicy '", "'") {
        refused(Reason::AdmissionDenied, format!("admission policy {name} denies them"))
            .detail(after("denied request: ").unwrap_or(message))
            .suggest("change the Pod template as the policy asks")
    } else if mentions(message, &["usage per container", "usage per pod", "limit to request ratio per"]) {
        refused(Reason::LimitRangeViolated, "their resources are outside the namespace's LimitRange".to_owned())
            .detail(after("forbidden: ").unwrap_or(message))
            .suggest(engine.command(namespace, "describe limitranges"))
    } else if let Some((resource, limit)) = after("less than or equal to ").and_then(|it| it.split_once(" limit of ")) {
        // The template passed the same validation, so admission has added this limit.
        let limit = limit.split([',', ']']).next().unwrap_or_default();
        let why = format!("a container requests more {resource} than the default limit of {limit}");
        refused(Reason::LimitRangeViolated, why)
            .suggest(format!("set resources.limits.{resource} in the Pod template, at or above the request"))
            .suggest(engine.command(namespace, "describe limitranges"))
    } else if mentions(message, &["status unknown for quota", "being terminated", "already exists"]) {
        let cause = refused(Reason::CreateFailed, "the API server refuses them".to_owned()).detail(message);
        return cause.only_if(engine.has_lasted(owner.created(), super::VERY_SLOW));
    } else {
        refused(Reason::CreateFailed, after("forbidden: ").unwrap_or(message).to_owned())
            .suggest(engine.command_on("describe", &owner.key, ""))
    };
    cause.only_if(engine.has_lasted(owner.created(), SETTLE))
}

/// The webhooks of either kind of configuration. A mutating one has all the fields of a validating one.
fn webhooks(configuration: &Object) -> impl Iterator<Item = ValidatingWebhook<'_>> {
    ValidatingWebhookConfiguration::of(configuration).webhooks().iter()
}

/// Continues a failed call with the state of the webhook.
fn webhook_behind(engine: &Engine<'_>, owner: &Object, cause: Cause, name: &str, error: &str) -> Cause {
    let mut configurations = CONFIGURATIONS.into_iter().flat_map(|kind| engine.world.list(kind, None));
    let Some(configuration) = configurations.find(|it| webhooks(it).any(|webhook| webhook.name() == name)) else {
        if CONFIGURATIONS.iter().all(|kind| engine.world.covers(kind, "")) {
            let text = format!("admission webhook {name} is gone, and the controller will retry");
            return Cause::progressing(owner, text);
        }
        return cause.detail(error).suggest("ask the cluster's administrator to repair or remove the webhook");
    };
    match engine.diagnose(configuration).filter(|state| state.health.is_problem()) {
        Some(state) => cause.because([state]),
        None => cause.detail(error).suggest(engine.command_on("describe", &configuration.key, "")),
    }
}

/// The state of a webhook configuration.
pub(super) fn diagnose<'w>(engine: &Engine<'w>, configuration: &'w Object) -> Cause {
    let title = engine.title(&configuration.key);
    let failing = webhooks(configuration).filter_map(|webhook| failing(engine, configuration, webhook));
    let causes: Vec<Cause> = failing.collect();
    if causes.is_empty() {
        return Cause::state(configuration, format!("{title} shows no problem"), causes);
    }
    let remove = engine.command_on("delete", &configuration.key, "");
    Cause::state(configuration, format!("{title} does not work"), causes)
        .suggest(format!("if the webhook was uninstalled: {remove}"))
}

fn failing<'w>(engine: &Engine<'w>, configuration: &'w Object, webhook: ValidatingWebhook<'_>) -> Option<Cause> {
    let name = webhook.name();
    let reference = webhook.client_config().service();
    let backend = service::referenced(engine, configuration, reference.namespace(), reference.name());
    let backend = backend.filter(|state| state.health == Health::Broken);
    // Coxswain keeps this event for as long as the last call has failed.
    let start = format!("failed calling webhook \"{name}\": ");
    let event = engine.events(configuration).find(|event| event.message().starts_with(&start));
    if backend.is_none() && event.is_none() {
        return None;
    }
    let (health, effect) = match webhook.failure_policy() {
        "Ignore" => (Health::Degraded, "is skipped"),
        _ => (Health::Broken, "blocks the requests that it matches"),
    };
    let cause =
        Cause::new(configuration, health, Reason::WebhookFailed, format!("webhook {name} is down and {effect}"));
    Some(match event.filter(|_| backend.is_none()) {
        Some(event) => {
            let error = event.message().trim_start_matches(&start);
            cause.detail(format!("last call {} ago: {error}", engine.since(event.last_seen())))
        }
        None => cause.because(backend),
    })
}
