//! Asks the API server whether a namespace may run a build, with dry runs of a Pod that describes a build step.
//!
//! So quotas, LimitRanges, Pod Security, admission policies and webhooks all decide for themselves. If they refuse the
//! usual step, a smaller or unprivileged one is offered, and the build then runs on those terms.

use std::time::Duration;

use anyhow::{Context as _, Result};
use api::quantity::Quantity;
use app::Settings;
use client::Objects;
use client::objects::{collection, with_query};
use json::{Value, json};
use sandbox_spec::build::ISOLATED_DROPS;
use serde::{Deserialize, Serialize};

use super::BUILD_LABEL;
use crate::Input;

/// For all dry runs together.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The limits of the settings are offered divided by each of these.
const DIVISORS: [u64; 5] = [1, 2, 4, 8, 16];
/// A build reserves nothing on its node. Its requests are small, but not 0, which a quota of 0 would admit.
const LIMIT_PER_REQUEST: u64 = 16;
const ACCOUNT_POLLS: u32 = 50;
const ACCOUNT_POLL_INTERVAL: Duration = Duration::from_millis(100);
const HINT: &str = "change that guard, or push the image to a registry and use --no-build";

/// The result of the dry runs.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Admission {
    Admitted(Admitted),
    /// A message that names the guard, and what to do. Also if admission could not be asked.
    Refused(String),
}

/// How each build step must run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Admitted {
    pub memory_bytes: u64,
    pub cpu_millis: u64,
    /// Without any capability, and without privilege escalation, as Pod Security `restricted` demands.
    pub is_unprivileged: bool,
}

impl Admitted {
    /// The terms of a namespace without guards.
    pub(super) fn in_full(settings: &Settings) -> Self {
        Self { memory_bytes: settings.memory_bytes, cpu_millis: settings.cpu_millis, is_unprivileged: false }
    }
}

/// The limits of the settings, each with a divisor.
#[derive(Clone, Copy)]
struct Size {
    memory_divisor: u64,
    cpu_divisor: u64,
    /// The requests are the limits divided by this.
    limit_per_request: u64,
}

/// The terms, or the API server's reason for a refusal.
type Verdict = std::result::Result<Admitted, String>;

pub(super) async fn ask(reader: &Objects, creator: &Objects, input: &Input) -> Admission {
    let verdict = tokio::time::timeout(TIMEOUT, negotiate(reader, creator, input)).await;
    let namespace = &input.id.namespace;
    match verdict.context("timed out").flatten() {
        Ok(Ok(terms)) => Admission::Admitted(terms),
        Ok(Err(reason)) => Admission::Refused(format!(
            "a build counts as a Pod, which the namespace {namespace} does not admit: {reason}; {HINT}"
        )),
        Err(error) => Admission::Refused(format!(
            "cannot check whether the namespace {namespace} admits a build: {}",
            client::error::message(&*error)
        )),
    }
}

async fn negotiate(reader: &Objects, creator: &Objects, input: &Input) -> Result<Verdict> {
    let namespace = Some(input.id.namespace.as_str());
    wait_for_default_account(reader, &input.id.namespace).await?;
    let usual = search(creator, input, LIMIT_PER_REQUEST).await?;
    let ranges = collection("v1", namespace, "limitranges");
    if usual.is_ok() || reader.list(&ranges).await.context("list the LimitRanges")?.is_empty() {
        return Ok(usual);
    }
    // A LimitRange's minimum or ratio may refuse small requests. It admits its own defaults, but those are often too
    // small for a build.
    Ok(match (offer(creator, input, None).await?, search(creator, input, 1).await?) {
        (Ok(defaults), Ok(terms)) if terms.memory_bytes > defaults.memory_bytes => Ok(terms),
        (Err(_), Ok(terms)) => Ok(terms),
        (defaults, _) => defaults,
    })
}

/// Offers ever smaller sizes, until one is admitted.
async fn search(creator: &Objects, input: &Input, limit_per_request: u64) -> Result<Verdict> {
    let mut refusal = String::new();
    for divisor in DIVISORS {
        let size = Size { memory_divisor: divisor, cpu_divisor: divisor, limit_per_request };
        match offer(creator, input, Some(size)).await? {
            Ok(terms) => return enlarge(creator, input, size, terms).await.map(Ok),
            Err(reason) => refusal = reason,
        }
    }
    Ok(Err(refusal))
}

/// Admission refuses every Pod until a new namespace has this account.
async fn wait_for_default_account(reader: &Objects, namespace: &str) -> Result<()> {
    let path = client::objects::path("v1", Some(namespace), "serviceaccounts", "default");
    for _ in 0..ACCOUNT_POLLS {
        if reader.get_opt(&path).await.context("read the ServiceAccount default")?.is_some() {
            break;
        }
        tokio::time::sleep(ACCOUNT_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Often only one of the two resources is scarce, so the other is raised again.
async fn enlarge(creator: &Objects, input: &Input, admitted: Size, terms: Admitted) -> Result<Admitted> {
    let larger = || DIVISORS.into_iter().take_while(|divisor| *divisor < admitted.memory_divisor);
    let more_memory = larger().map(|memory_divisor| Size { memory_divisor, ..admitted });
    let more_cpu = larger().map(|cpu_divisor| Size { cpu_divisor, ..admitted });
    for size in Vec::from_iter(more_memory.chain(more_cpu)) {
        if let Ok(terms) = dry_run(creator, input, Some(size), terms.is_unprivileged).await? {
            return Ok(terms);
        }
    }
    Ok(terms)
}

/// Offers the usual privileges, and then none.
async fn offer(creator: &Objects, input: &Input, size: Option<Size>) -> Result<Verdict> {
    match dry_run(creator, input, size, false).await? {
        Ok(terms) => Ok(Ok(terms)),
        Err(_) => dry_run(creator, input, size, true).await,
    }
}

async fn dry_run(creator: &Objects, input: &Input, size: Option<Size>, is_unprivileged: bool) -> Result<Verdict> {
    let path = with_query(&collection("v1", Some(&input.id.namespace), "pods"), "dryRun", "All");
    match creator.create(&path, &pod(input, size, is_unprivileged)).await {
        Ok(admitted) => Ok(terms_of(&admitted, &input.settings)),
        Err(error) if [400, 403, 422].into_iter().any(|code| client::error::has_code(&error, code)) => {
            Ok(Err(client::error::message(&error)))
        }
        Err(error) => Err(error.into()),
    }
}

/// A build step as a Pod. Without a `size`, it leaves the resources to a LimitRange.
fn pod(input: &Input, size: Option<Size>, is_unprivileged: bool) -> Value {
    let (id, settings) = (&input.id, &input.settings);
    let amounts = |size: Size, divisor: u64| {
        let memory = (settings.memory_bytes / size.memory_divisor / divisor).max(1);
        let cpu = (settings.cpu_millis / size.cpu_divisor / divisor).max(1);
        let memory = Quantity::new(i64::try_from(memory).unwrap_or(i64::MAX), api::quantity::Format::BinarySi);
        json!({"memory": memory.to_string(), "cpu": format!("{cpu}m")})
    };
    let resources = match size {
        Some(size) => json!({"limits": amounts(size, 1), "requests": amounts(size, size.limit_per_request)}),
        None => json!({}),
    };
    let security = if is_unprivileged {
        json!({"capabilities": {"drop": ["ALL"]}, "allowPrivilegeEscalation": false})
    } else {
        json!({"capabilities": {"drop": ISOLATED_DROPS.to_vec()}})
    };
    let image = distribution::app_image::reference(&id.namespace, &id.name, &id.name, "build");
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": format!("cox-build-{}", id.name), "labels": {BUILD_LABEL: id.name}},
        "spec": {
            "restartPolicy": "Never",
            "activeDeadlineSeconds": settings.timeout_seconds,
            "automountServiceAccountToken": false,
            "hostUsers": false,
            "securityContext": {"seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{"name": "build", "image": image, "resources": resources, "securityContext": security}],
        },
    })
}

/// Reads the terms from the Pod as admission has changed it.
fn terms_of(pod: &Value, settings: &Settings) -> Verdict {
    if let Some(class) = pod["spec"]["runtimeClassName"].as_str() {
        return Err(format!("admission gives its Pods the RuntimeClass {class}, in which no build can run"));
    }
    let mut containers = pod["spec"]["containers"].as_array().into_iter().flatten();
    let container = containers.find(|it| it["name"].as_str() == Some("build"));
    let container = container.ok_or_else(|| "admission has removed the build's container".to_owned())?;
    let limit = |name: &str, read: fn(&Quantity) -> i64, most: u64| {
        let quantity = Quantity::from_value(&container["resources"]["limits"][name]).ok();
        // As for a container, 0 is no limit.
        let amount = quantity.and_then(|it| u64::try_from(read(&it)).ok()).filter(|amount| *amount > 0);
        amount.map_or(most, |amount| amount.min(most))
    };
    let security = &container["securityContext"];
    let mut dropped = security["capabilities"]["drop"].as_array().into_iter().flatten();
    Ok(Admitted {
        memory_bytes: limit("memory", Quantity::value, settings.memory_bytes),
        cpu_millis: limit("cpu", Quantity::milli_value, settings.cpu_millis),
        is_unprivileged: dropped.any(|name| name.as_str() == Some("ALL"))
            || security["allowPrivilegeEscalation"].as_bool() == Some(false),
    })
}
