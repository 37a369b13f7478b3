//! The objects of a repository that has a Dockerfile and no manifests.

use app_compose::objects::{
    DRAIN_SECONDS, Route, claim, claim_name, copy_container, hosts, ingress, is_temporary, secret,
};
use serde_json::{Value, json};

use crate::build::Built;
use crate::error::{Error, Result};
use crate::job::Job;

/// The name of such a release's image. No manifest can have it, because it is not in lower case.
pub const IMAGE: &str = "Dockerfile";
const SERVICE_PORT: u16 = 80;
const MAX_PORTS: usize = 32;
const MAX_VOLUMES: usize = 16;

/// Whether a release with these images was rendered from manifests. If so, a later commit without manifests fails:
/// a generated Deployment would have all of the App's other objects pruned.
pub fn had_manifests(images: &[app::Image]) -> bool {
    !images.iter().any(|image| image.name == IMAGE)
}

/// A Deployment and a Service, and with a host an Ingress, all with the App's name. Variables add a Secret, and each
/// `VOLUME` a claim.
pub fn objects(job: &Job, image: &Built) -> Result<Vec<json::Value>> {
    let (name, spec) = (job.input.id.name.as_str(), &job.input.spec);
    let mut services = spec.replicas.keys().chain(spec.hosts.iter().filter_map(|host| host.service.as_ref()));
    if let Some(unknown) = services.find(|service| *service != name) {
        return Err(Error::revision(format!("there is no service {unknown}; this App has one service, {name}")));
    }
    let variables = crate::variables::all(&job.input)?;
    let main = match variables.get("PORT") {
        Some(port) => String::from_utf8_lossy(port).parse().ok().filter(|port| *port != 0).ok_or_else(|| {
            Error::revision("the variable PORT must be the number of the port that the app listens on")
        })?,
        None => *image.ports.first().ok_or_else(|| {
            Error::revision(format!(
                "there are no manifests, and {} exposes no TCP port; add a line such as `EXPOSE 8080`, set the \
                 variable PORT, or add manifests",
                image.artifact.dockerfile
            ))
        })?,
    };
    let labels = || json!({"app.kubernetes.io/name": name});
    let labeled = |mut object: Value| {
        object["metadata"]["labels"] = labels();
        object
    };
    let object = |version: &str, kind: &str, spec: Value| {
        labeled(json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}))
    };
    let mut container_ports = vec![json!({"name": "http", "containerPort": main})];
    // The port is named, so that old and new Pods both serve while a commit changes it.
    let mut service_ports = vec![json!({"name": "http", "port": SERVICE_PORT, "targetPort": "http"})];
    let mut ports: Vec<u16> = Vec::new();
    let exposed = image.ports.iter().copied().take(MAX_PORTS);
    for port in exposed.chain(spec.hosts.iter().filter_map(|host| host.port)) {
        if port != SERVICE_PORT && !ports.contains(&port) {
            ports.push(port);
            container_ports.extend((port != main).then(|| json!({"containerPort": port})));
            service_ports.push(json!({"name": format!("tcp-{port}"), "port": port, "targetPort": port}));
        }
    }
    let mut others = Vec::new();
    // They let an app that has no manifests be configured.
    let mut sources = vec![
        json!({"configMapRef": {"name": name, "optional": true}}),
        json!({"secretRef": {"name": name, "optional": true}}),
    ];
    if !variables.is_empty() {
        let name = format!("{name}-env");
        others.push(secret(&name, &variables));
        sources.push(json!({"secretRef": {"name": name}}));
    }
    let container = json!({
        "name": "app",
        "image": image.reference,
        "ports": container_ports,
        "env": [{"name": "PORT", "value": main.to_string()}],
        "envFrom": sources,
        "readinessProbe": {"tcpSocket": {"port": "http"}, "periodSeconds": 1},
        "lifecycle": {"preStop": {"sleep": {"seconds": DRAIN_SECONDS}}},
    });
    let pod = json!({"automountServiceAccountToken": false, "enableServiceLinks": false, "containers": [container]});
    let mut deployment = json!({
        "selector": {"matchLabels": labels()},
        "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 0, "maxSurge": "25%"}},
        "template": {"metadata": {"labels": labels()}, "spec": pod},
    });
    // Without `replicas`, scaling it is not drift.
    if let Some(&replicas) = spec.replicas.get(name) {
        deployment["replicas"] = replicas.into();
    }
    others.extend(add_volumes(job, image, &mut deployment)?);
    let routes = routes(job, main)?;
    if !routes.is_empty() {
        others.push(ingress(name, &routes, job.input.cluster.acme));
    }
    let service = json!({"selector": labels(), "ports": service_ports});
    let first = [object("apps/v1", "Deployment", deployment), object("v1", "Service", service)];
    first.into_iter().chain(others.into_iter().map(labeled)).map(|it| crate::compose::import(&it)).collect()
}

fn routes(job: &Job, main: u16) -> Result<Vec<Route>> {
    let route = |host: app::spec::Host| match host.port {
        Some(SERVICE_PORT) if main != SERVICE_PORT => Err(Error::revision(format!(
            "the host {} cannot lead to port {SERVICE_PORT}, which the Service uses for the main port {main}; set the \
             variable PORT to {SERVICE_PORT}",
            host.name
        ))),
        port => Ok(Route { host: host.name, service: job.input.id.name.clone(), port: port.unwrap_or(SERVICE_PORT) }),
    };
    hosts(&job.input.spec).into_iter().map(route).collect()
}

/// Mounts a claim at each `VOLUME`, and returns the claims.
fn add_volumes(job: &Job, image: &Built, deployment: &mut Value) -> Result<Vec<Value>> {
    let paths: Vec<&str> = image.config.volumes.iter().map(String::as_str).filter(|it| !is_temporary(it)).collect();
    let listed = paths.join(", ");
    if paths.is_empty() {
        return Ok(Vec::new());
    }
    let names: Vec<String> = paths.iter().map(|path| claim_name(&job.input.id.name, path)).collect();
    if names.len() > MAX_VOLUMES || (1..names.len()).any(|index| names[..index].contains(&names[index])) {
        let rule = format!("at most {MAX_VOLUMES} VOLUME paths, which differ in more than punctuation");
        return Err(Error::revision(format!("the image must have {rule}; it has {listed}")));
    }
    if job.input.spec.replicas.values().any(|count| *count > 1) {
        job.warn(&format!("all replicas share the files in {listed}"));
    }
    let (mut volumes, mut mounts) = (Vec::new(), Vec::new());
    for (index, (path, claim)) in paths.iter().zip(&names).enumerate() {
        job.note(&format!("the VOLUME {path} is the claim {claim}"));
        let name = format!("volume-{index}");
        volumes.push(json!({"name": name, "persistentVolumeClaim": {"claimName": claim}}));
        mounts.push(json!({"name": name, "mountPath": path}));
    }
    // Two versions must not use the same files. Draining would only make the gap between them longer.
    deployment["strategy"] = json!({"type": "Recreate"});
    let pod = &mut deployment["template"]["spec"];
    if let Some(container) = pod["containers"][0].as_object_mut() {
        container.remove("lifecycle");
    }
    if image.config.can_copy {
        pod["initContainers"] = json!([copy_container(&image.reference, &mounts)]);
    } else {
        job.note(&format!("a new claim starts without the image's files at {listed}: the image has no sh, ls and cp"));
    }
    (pod["volumes"], pod["containers"][0]["volumeMounts"]) = (volumes.into(), mounts.into());
    Ok(names.iter().map(|name| claim(name)).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn job(spec: Value) -> Job {
        Job::for_test(serde_json::from_value(spec).unwrap())
    }

    fn text(job: &Job, image: &Built) -> String {
        objects(job, image).map_or_else(|error| error.message, |all| all.iter().map(|it| it.to_string()).collect())
    }

    #[test]
    fn every_port_is_served_once() {
        let job = job(json!({}));
        for (ports, expected) in [(vec![8080], vec![80, 8080]), (vec![80], vec![80]), (vec![9, 80], vec![80, 9])] {
            let objects = objects(&job, &Built { ports, ..Built::default() }).unwrap();
            let served = objects[1]["spec"]["ports"].as_array().unwrap().iter().map(|it| it["port"].as_u64().unwrap());
            assert_eq!((objects.len(), served.collect::<Vec<_>>()), (2, expected));
        }
        assert!(objects(&job, &Built::default()).unwrap_err().message.contains("EXPOSE"));
    }

    #[test]
    fn a_volume_gets_a_claim_and_a_host_a_certificate() {
        let config = app_compose::Image { volumes: vec!["/data".into()], can_copy: true, ..Default::default() };
        let image = Built { ports: vec![80], config, ..Built::default() };
        for acme in [true, false] {
            let mut job = job(json!({"host": "shop.example"}));
            job.input.cluster.acme = acme;
            let text = text(&job, &image);
            assert!(["shop-data", "Recreate", "fill-volumes"].iter().all(|part| text.contains(part)), "{text}");
            assert_eq!(text.contains("tls"), acme, "{text}");
        }
    }

    #[test]
    fn the_specs_fields_apply() {
        let image = Built { ports: vec![8080], ..Built::default() };
        for (spec, expected) in [
            (json!({"variables": {"A": "1"}}), r#""data":{"A":"MQ=="}"#),
            (json!({"variables": {"PORT": "81"}}), r#""containerPort":81"#),
            (json!({"variables": {"PORT": "http"}}), "PORT must be the number"),
            (json!({"replicas": {"shop": 3}}), r#""replicas":3"#),
            (json!({"replicas": {"web": 3}}), "there is no service web"),
            (json!({"hosts": [{"name": "a.example", "port": 90}]}), r#""name":"tcp-90""#),
        ] {
            let text = text(&job(spec), &image);
            assert!(text.contains(expected), "{text}");
        }
    }
}
