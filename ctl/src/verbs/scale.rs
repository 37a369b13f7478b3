//! `scale` by the scale subresource, and `autoscale`.

mod requests;

use anyhow::{Context as _, bail};
use api::quantity::Quantity;
use json::{Value, json};

use super::change::for_each;
use super::create::one as create;
use super::mistake_warnings::Written;
use super::watching::retrying;
use crate::error::{ApiError, Result};
use crate::flags::Args;
use crate::output::{DryRun, Told};
use crate::session::{Query, Session};
use crate::target::Target;

pub(super) const FLAGS: &str = "
      --replicas=          Desired number of replicas
      --current-replicas=  Scale only if this is the current number of replicas
      --resource-version=  Scale only if the object has this resource version
      --timeout=           Wait up to this long for the new replica count (default: do not wait)
";

pub(super) const AUTOSCALE_FLAGS: &str = "
      --min=            Minimum number of replicas; 0 requires --concurrency or --rps
      --max=            Maximum number of replicas
      --cpu-percent=    Target CPU utilization, in percent of the requests
      --cpu=            Target CPU, as a percentage (70%) or a quantity (500m; the default unit is m)
      --memory=         Target memory, as a percentage (70%) or a quantity (200Mi; the default unit is Mi)
      --concurrency=    Target number of requests in flight for each replica, counted at the Ingress
      --rps=            Target number of requests per second for each replica, counted at the Ingress
      --name=           Name of the HorizontalPodAutoscaler
      --save-config     Save the configuration in an annotation, for a later apply
      --field-manager=  Name of the manager used to track field ownership
";

pub(super) async fn run(args: &Args) -> Result<()> {
    args.required("replicas")?;
    let replicas = args.number("replicas")?.unwrap_or(-1);
    if replicas < 0 {
        bail!("The --replicas=COUNT flag is required, and COUNT must be greater than or equal to 0");
    }
    let timeout = args.timeout("timeout")?;
    let session = Session::open(args).await?;
    let dry = DryRun::of(args)?;
    let mut told = Told::new(args)?;
    let mut written = Written::by_scaling(&session);
    let result = for_each(&session, args, &args.words, async |target| {
        if !target.resource.has_subresource("scale") {
            return Err(ApiError::not_found("the server could not find the requested resource").into());
        }
        let path = format!("{}/scale", target.path());
        let scale = session.get(&path).await?;
        let current = scale.pointer("/spec/replicas").and_then(Value::as_i64).unwrap_or(0);
        if let Some(wanted) = args.number("current-replicas")?.filter(|n| *n >= 0 && *n != current) {
            bail!("Expected replicas to be {wanted}, was {current}");
        }
        let mut patch = json!({"spec": {"replicas": replicas}});
        if let Some(version) = args.get("resource-version") {
            patch["metadata"] = json!({"resourceVersion": version});
        }
        if dry != DryRun::Client {
            let query = dry.query(Query::new().with("fieldManager", "kubectl-scale"));
            session.patch(&query.on(&path), "application/merge-patch+json", &patch).await?;
        }
        // A user may have the right to scale a workload, and not to read it.
        if replicas > 1
            && let Ok(mut workload) = target.get(&session).await
        {
            workload["spec"]["replicas"] = replicas.into();
            written.add_object(&target.namespace, workload);
        }
        if let Some(timeout) = timeout.filter(|_| dry == DryRun::No) {
            let scaled = tokio::time::timeout(timeout, wait_for_replicas(&session, &path, replicas)).await;
            scaled.ok().with_context(|| format!("timed out waiting for {:?} to be synced", target.name))??;
        }
        let object = if told.has_form() { target.get(&session).await? } else { Value::Null };
        told.did(target, "scaled", &object)
    })
    .await;
    written.warn(&session, args).await;
    result
}

/// Waits until the scale subresource at `path` reports `replicas`.
async fn wait_for_replicas(session: &Session, path: &str, replicas: i64) -> Result<()> {
    let read = async || session.get(path).await;
    while retrying(read).await?.pointer("/status/replicas").and_then(Value::as_i64).unwrap_or(0) != replicas {
        tokio::time::sleep(super::pods::POLL_INTERVAL).await;
    }
    Ok(())
}

pub(super) async fn autoscale(args: &Args) -> Result<()> {
    args.required("max")?;
    let most = args.number("max")?.unwrap_or(-1);
    let least = args.number("min")?.unwrap_or(-1);
    if most < 1 {
        bail!("--max=MAXPODS is required and must be at least 1, max: {most}");
    }
    if least > most {
        bail!("--max=MAXPODS must be larger or equal to --min=MINPODS, max: {most}, min: {least}");
    }
    let percent = args.number("cpu-percent")?.filter(|percent| *percent > 0).map(|percent| format!("{percent}%"));
    let mut metrics = Vec::new();
    let cpu = args.get("cpu").or(percent.as_deref());
    for (name, unit, value) in [("cpu", "m", cpu), ("memory", "Mi", args.get("memory"))] {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            metrics.push(metric(name, unit, value.trim())?);
        }
    }
    let goals = requests::goals(args)?;
    let may_sleep = least == 0 && !goals.is_empty();
    if least == 0 && !may_sleep {
        eprintln!("Warning: --min=0 has no effect without --concurrency or --rps, so the minimum is 1");
    }
    let is_client_dry_run = DryRun::of(args)? == DryRun::Client;
    let session = Session::open(args).await?;
    let mut told = Told::new(args)?;
    let hpa = session.discovery().await?.of_group_kind("autoscaling", "HorizontalPodAutoscaler");
    let resource = hpa.context("the server does not serve HorizontalPodAutoscalers")?.clone();
    let mut written = Written::by_scaling(&session);
    let result = for_each(&session, args, &args.words, async |target| {
        // A file may name a workload that is yet to be created.
        let workload = match &target.object {
            Some(object) if target.source.is_some() => object.clone(),
            _ => target.get(&session).await?,
        };
        if !target.resource.has_subresource("scale") {
            bail!("cannot autoscale a {}: it has no scale subresource", target.resource.kind);
        }
        let name = args.get("name").unwrap_or(&target.name).to_owned();
        let mut spec = json!({
            "maxReplicas": most,
            "scaleTargetRef": {
                "apiVersion": target.resource.api_version(), "kind": target.resource.kind, "name": target.name,
            },
        });
        if least > 0 || may_sleep {
            spec["minReplicas"] = least.into();
        }
        let mut metrics = metrics.clone();
        if !goals.is_empty() {
            let services = requests::services(&session, target, &workload, may_sleep).await?;
            metrics.extend(requests::metrics(&services, &goals));
        }
        if !metrics.is_empty() {
            spec["metrics"] = metrics.into();
        }
        let object = json!({
            "apiVersion": resource.api_version(), "kind": resource.kind,
            "metadata": {"name": name}, "spec": spec, "status": {"currentMetrics": null, "desiredReplicas": 0},
        });
        let made = Target {
            resource: resource.clone(),
            namespace: target.namespace.clone(),
            name,
            object: Some(object.clone()),
            source: None,
        };
        create(&session, args, &mut told, &made, if is_client_dry_run { "created" } else { "autoscaled" }).await?;
        written.add_object(&target.namespace, object);
        // The check reads the autoscaler's target from here, unless a file has only its name.
        if !workload["spec"]["template"].is_null() && most > 1 {
            written.add_object(&target.namespace, workload);
        }
        Ok(())
    })
    .await;
    written.warn(&session, args).await;
    result
}

/// The metric for a resource's target value: a percentage, a quantity, or a bare number of `unit`.
fn metric(name: &str, unit: &str, value: &str) -> Result<Value> {
    let target = if let Some(percent) = value.strip_suffix('%') {
        let parsed = percent.parse::<i32>().ok().filter(|percent| *percent >= 0);
        let percent = parsed.with_context(|| format!("invalid percentage value: {percent}"))?;
        json!({"type": "Utilization", "averageUtilization": percent})
    } else {
        let with_unit = value.parse::<f64>().map_or_else(|_| value.to_owned(), |number| format!("{number}{unit}"));
        let quantity = Quantity::parse(&with_unit).ok();
        let quantity = quantity.with_context(|| format!("invalid resource {name} value: {value}"))?;
        json!({"type": "AverageValue", "averageValue": quantity.to_string()})
    };
    Ok(json!({"type": "Resource", "resource": {"name": name, "target": target}}))
}
