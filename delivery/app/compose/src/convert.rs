//! Turns each service into a Deployment or a Job, in the order of `depends_on`.

use std::collections::{BTreeMap, BTreeSet};

use app::ONE_OFF_LABEL;
use semantics::compose::POD_ANNOTATION;
use serde_json::{Value, json};

use crate::binds::Layout;
use crate::builds::Build;
use crate::container::{container, healthcheck, id, seconds};
use crate::context::{Findings, Options};
use crate::images::{Image, PullPolicy};
use crate::model::{Condition, Project, Service};
use crate::names::{digest, label};
use crate::objects::{DRAIN_SECONDS, claim, copy_container, object, set};
use crate::placement::{self, Needs, Placement};
use crate::ports::{self, Exposed};
use crate::record::Record;
use crate::storage::{Planner, Shared, Storage};
use crate::{migration, network, node_limits, pod_options, policies, support};

/// On the Pods of a service that always pulls: the image that its tag named, so that a new one replaces them.
const IMAGE_ID_ANNOTATION: &str = "delivery.coxswain.io/image-id";
/// Docker's default.
const GRACE_SECONDS: u64 = 10;
/// For a one-off service with `restart: on-failure`.
const RETRIES: u32 = 3;

/// The result of [`convert`].
#[derive(Debug)]
pub struct Converted {
    pub objects: Vec<Value>,
    pub findings: Findings,
}

struct Conversion<'a> {
    project: &'a Project,
    options: &'a Options<'a>,
    builds: &'a [Build],
    /// By service.
    images: BTreeMap<&'a str, Image>,
    /// By service.
    storage: BTreeMap<String, Storage>,
    /// By the name of the workload.
    placements: BTreeMap<String, Placement>,
    exposed: Exposed,
    shared: Shared,
    findings: Findings,
}

/// Converts a project. `built` has the image of each of `builds`. With default images in their place, the findings
/// already have the refusals that do not depend on an image.
pub fn convert(project: &Project, options: &Options<'_>, builds: &[Build], built: &[Image]) -> Converted {
    let mut findings = Findings::default();
    support::check(project, &mut findings);
    network::check_networks(project, &mut findings);
    for name in options.spec.replicas.keys().filter(|name| !project.services.contains_key(*name)) {
        let all = project.services.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        findings.refuse("replicas", format!("there is no service {name}; the services are {all}"));
    }
    let mut images = BTreeMap::new();
    for (name, service) in &project.services {
        if service.image.is_none() && options.spec.build == Some(false) {
            findings.refuse(name, "it has no `image`; add one, or deploy without --no-build");
        }
        let own = builds.iter().zip(built).find(|(build, _)| build.services.contains(name));
        let reference = service.image.as_deref().unwrap_or_default();
        let image = own.map(|(_, image)| image).or(options.pulled.get(reference)).cloned();
        images.insert(name.as_str(), image.unwrap_or_else(|| Image::by_name(reference)));
    }
    let mut objects = network::names(project, options, &mut findings);
    let mut exposed = ports::expose(project, options, &images, &mut findings);
    objects.append(&mut exposed.objects);
    objects.extend(policies::objects(project, options, &objects));
    let shared = Shared { layout: Layout::of(project, options), ..Shared::default() };
    let (storage, placements) = (BTreeMap::new(), BTreeMap::new());
    let mut conversion =
        Conversion { project, options, builds, images, storage, placements, exposed, shared, findings };
    conversion.plan_storage();
    conversion.plan_placement();
    let workloads = conversion.workloads();
    // A Service for a Job would be left without Pods, which counts as a problem.
    let jobs: Vec<&Value> =
        workloads.iter().filter(|it| it["kind"] == "Job").map(|it| &it["metadata"]["labels"]).collect();
    objects.retain(|object| object["spec"]["clusterIP"] != "None" || !jobs.contains(&&object["spec"]["selector"]));
    publish_unhealthy(&mut objects, &workloads);
    objects.extend(workloads);
    let Conversion { shared, mut findings, .. } = conversion;
    objects.extend(shared.claims.keys().map(|name| claim(name)));
    migration::check(project, options, builds, &objects, &mut findings);
    let mut seen = BTreeSet::new();
    for object in &objects {
        let title = [&object["kind"], &object["metadata"]["name"]].map(|it| it.as_str().unwrap_or_default()).join(" ");
        if !seen.insert(title.clone()) {
            findings.refuse("the project", format!("two services or mounts would both get the {title}; rename one"));
        }
    }
    Converted { objects, findings }
}

/// Docker serves a port whatever the container's health. Only a rolling update needs ports to follow it.
fn publish_unhealthy(objects: &mut [Value], workloads: &[Value]) {
    let recreated = workloads.iter().filter(|it| it["spec"]["strategy"]["type"] == "Recreate");
    let recreated: Vec<&Value> = recreated.map(|it| &it["metadata"]["labels"]).collect();
    for object in objects {
        if object["spec"]["externalTrafficPolicy"] == "Local" && recreated.contains(&&object["spec"]["selector"]) {
            object["spec"]["publishNotReadyAddresses"] = true.into();
        }
    }
}

impl Conversion<'_> {
    fn replicas(&self, name: &str, service: &Service) -> Option<u32> {
        self.options.spec.replicas.get(name).copied().or(service.deploy.replicas).or(service.scale)
    }

    fn plan_storage(&mut self) {
        let (project, builds) = (self.project, self.builds);
        for (name, service) in &project.services {
            let image = self.images.get(name.as_str()).cloned().unwrap_or_default();
            let is_built = builds.iter().any(|build| build.services.contains(name));
            let replicas = self.replicas(name, service).unwrap_or(1);
            let planner = Planner {
                project,
                options: self.options,
                name,
                service,
                image: &image,
                is_built,
                replicas,
                shared: &mut self.shared,
                findings: &mut self.findings,
                storage: Storage::default(),
            };
            let storage = planner.plan();
            self.storage.insert(name.clone(), storage);
        }
    }

    fn plan_placement(&mut self) {
        let services = &self.project.services;
        let has_host_network = services.values().any(Service::is_on_host_network);
        let mut needs = BTreeMap::new();
        for (name, service) in services {
            let is_single = self.replicas(name, service).is_none_or(|count| count <= 1);
            let has_ports = is_single && (self.exposed.publishers.contains(name) || service.is_on_host_network());
            let shares_host = has_host_network && (has_ports || is_single && service.node_aliases().next().is_some());
            let claims = self.storage.get(name).map(Storage::claims).unwrap_or_default();
            needs.insert(label(name), Needs { claims, shares_host, has_ports });
        }
        self.placements = placement::plan(&needs, |claim| self.shared.claims.contains_key(claim));
    }

    /// The workloads with their ConfigMaps and Secrets, each in the first wave after its dependencies.
    fn workloads(&mut self) -> Vec<Value> {
        let services = &self.project.services;
        let (mut all, mut hashes) = (Vec::new(), BTreeMap::<&String, String>::new());
        for wave in 0..services.len() {
            // A dependency that is not required can be missing.
            let is_done = |name: &String| hashes.contains_key(name) || !services.contains_key(name);
            let is_next = |(name, it): &(&String, &Service)| !is_done(name) && it.depends_on.keys().all(is_done);
            for (name, service) in services.iter().filter(is_next).collect::<Vec<_>>() {
                let dependencies: String = service.depends_on.keys().filter_map(|it| hashes.get(it)).cloned().collect();
                let (mut objects, hash) = self.service(name, service, &dependencies);
                for object in objects.iter_mut().filter(|_| wave > 0) {
                    object["metadata"]["annotations"][app::WAVE_ANNOTATION] = wave.to_string().into();
                }
                all.extend(objects);
                hashes.insert(name, hash);
            }
        }
        for name in services.keys().filter(|name| !hashes.contains_key(name)) {
            self.findings.refuse(name, "`depends_on` has a cycle");
        }
        all
    }

    /// Returns a service's objects, and a hash that changes when its long-running Pods are replaced.
    fn service(&mut self, name: &str, service: &Service, dependencies: &str) -> (Vec<Value>, String) {
        let (options, is_one_off) = (self.options, self.is_one_off(name, service));
        self.check_dependencies(name, service);
        let image = self.images.get(name).cloned().unwrap_or_default();
        let storage = self.storage.remove(name).unwrap_or_default();
        let has_claim = !storage.claims().is_empty();
        let pod_options = pod_options::of(name, service, &image, &storage, &mut self.findings);
        let Storage { volumes, mounts, filled, mut objects, directories, filled_claims, .. } = storage;
        let (mut container, environment) = container(options, name, service, &image, &mut self.findings);
        objects.extend(environment);
        set(&mut container, "volumeMounts", mounts);
        set(&mut container, "ports", self.exposed.host_ports.remove(name));

        let replicas = self.replicas(name, service);
        let mut pod = self.pod(name, service);
        let is_single = replicas.is_none_or(|count| count <= 1);
        network::configure(&mut pod, name, service, is_single, &mut self.findings);
        network::configure_dns(&mut pod, self.project, name, service, &mut self.findings);
        node_limits::check(name, service, options.nodes, &mut self.findings);
        // Two versions must not use the same files or the same ports of a node.
        let is_exclusive = has_claim || pod["hostNetwork"] == true || container["ports"].is_array();
        let mut grace = seconds(service.stop_grace_period.as_deref()).unwrap_or(GRACE_SECONDS);
        if !is_exclusive && !is_one_off {
            container["lifecycle"] = json!({"preStop": {"sleep": {"seconds": DRAIN_SECONDS}}});
            grace += DRAIN_SECONDS;
        }
        pod["terminationGracePeriodSeconds"] = grace.into();
        pod["containers"] = json!([container]);
        set(&mut pod, "volumes", volumes);
        if !filled.is_empty() {
            pod["initContainers"] = json!([copy_container(&image.reference, &filled)]);
        }

        let labels = network::selector(options, name);
        let mut template = json!({"metadata": {"labels": labels}, "spec": pod});
        set(&mut template["metadata"], "annotations", json!(service.annotations));
        // A name resolves to Pods, and programs such as nginx resolve it only when they start.
        if !dependencies.is_empty() && !is_one_off {
            template["metadata"]["annotations"][app::DEPENDENCIES_ANNOTATION] = digest(dependencies).into();
        }
        template["metadata"]["annotations"][POD_ANNOTATION] = json!(pod_options).to_string().into();
        if PullPolicy::of(service) == PullPolicy::Always && !image.id.is_empty() {
            template["metadata"]["annotations"][IMAGE_ID_ANNOTATION] = image.id.as_str().into();
        }
        // A Job runs again only if its template changes, and the rollout adds no hash of its configuration.
        if is_one_off && !objects.is_empty() {
            let configuration = digest(&json!(objects).to_string());
            template["metadata"]["annotations"][app::DEPENDENCIES_ANNOTATION] = configuration.into();
        }
        if let Some(placement) = self.placements.get(&label(name)) {
            placement.apply(options.name, &mut template);
        }
        let hash = if is_one_off { String::new() } else { digest(&json!([template, objects]).to_string()) };
        let mut workload = if is_one_off {
            object("batch/v1", "Job", &label(name), job(service, template, replicas))
        } else {
            // Without `replicas`, scaling it is not drift.
            let mut spec = json!({"selector": {"matchLabels": labels}, "template": template});
            set(&mut spec, "replicas", replicas);
            set(&mut spec, "strategy", is_exclusive.then(|| json!({"type": "Recreate"})));
            object("apps/v1", "Deployment", &label(name), spec)
        };
        workload["metadata"]["labels"] = labels;
        let (project, image) = (options.project.map(str::to_owned), options.pulled.get(&image.reference).cloned());
        let record = json!(Record { project, image, directories, filled_claims });
        workload["metadata"]["annotations"][app::COMPOSE_ANNOTATION] = record.to_string().into();
        if self.needs_only_start(name, service) {
            workload["metadata"]["annotations"][app::AWAIT_START_ANNOTATION] = "true".into();
        }
        if !(is_one_off && replicas == Some(0)) {
            objects.push(workload);
        }
        (objects, hash)
    }

    /// A Pod without its containers, volumes and network.
    fn pod(&mut self, name: &str, service: &Service) -> Value {
        let spec = self.options.spec;
        let mut pod = json!({"automountServiceAccountToken": false, "enableServiceLinks": false});
        // The sandbox's first process then reaps orphans, and the command gets signals as any other process.
        set(&mut pod, "shareProcessNamespace", service.init);
        let architecture = service.platform.as_deref().and_then(|platform| platform.split('/').nth(1));
        let architecture = architecture.map(|name| name.replace("x86_64", "amd64").replace("aarch64", "arm64"));
        set(&mut pod, "nodeSelector", architecture.map(|name| json!({"kubernetes.io/arch": name})));
        let mut security = json!({});
        let groups: Option<Vec<u32>> = service.group_add.iter().map(|group| id(&group.to_string())).collect();
        if groups.is_none() {
            self.findings.refuse(name, "`group_add` must have numeric IDs");
        }
        set(&mut security, "supplementalGroups", groups);
        let sysctls = service.sysctls.iter().map(|(name, value)| json!({"name": name, "value": value.to_string()}));
        set(&mut security, "sysctls", sysctls.collect::<Vec<_>>());
        set(&mut pod, "securityContext", security);
        if let Some(pull) = &spec.pull {
            pod["imagePullSecrets"] = json!([{"name": pull.secret_ref.name}]);
        }
        if service.labels.keys().any(|key| key != ONE_OFF_LABEL) {
            let has_hosts = spec.host.is_some() || !spec.hosts.is_empty();
            let advice = if has_hosts { "" } else { "; in place of a proxy's labels, use --host" };
            self.findings.warn(name, format!("`labels` has no effect{advice}"));
        }
        pod
    }

    /// Whether no service waits for more than its start. It may become healthy only once a later one runs.
    fn needs_only_start(&self, name: &str, service: &Service) -> bool {
        let mut awaited = self.project.services.values().filter_map(|other| other.depends_on.get(name));
        // On the host's network, its name resolves only once it is ready.
        !service.is_on_host_network() && awaited.all(|dependency| dependency.condition == Condition::Started)
    }

    fn is_one_off(&mut self, name: &str, service: &Service) -> bool {
        let awaited = || self.project.services.values().filter_map(|other| other.depends_on.get(name));
        let is_awaited = awaited().any(|dependency| dependency.condition == Condition::Completed);
        let never_restarts = service.restart.as_deref() == Some("no")
            || service.deploy.restart_policy.condition.as_deref() == Some("none");
        let listens = !service.ports.is_empty() || !service.expose.is_empty() || service.healthcheck.is_some();
        let serves = listens || awaited().next().is_some();
        let only_has_dependents = serves && !listens && !is_awaited;
        let has_policy = service.restart.is_some() || service.deploy.restart_policy.condition.is_some();
        let has_command = service.command.is_some() || service.entrypoint.is_some();
        let policy = service.restart.as_deref().or(service.deploy.restart_policy.condition.as_deref());
        let may_end = policy.is_some_and(|policy| policy.starts_with("on-failure"));
        match service.labels.get(ONE_OFF_LABEL).map(String::as_str) {
            None if !has_policy && service.does_nothing() => true,
            // Docker would not restart it, but most such services are workers that never end.
            None if !has_policy && has_command && !serves => {
                let advice = "if it is meant to end, set `restart: \"no\"`, or else `restart: always`";
                self.findings.warn(name, format!("its command runs again whenever it exits; {advice}"));
                false
            }
            // Migrations and workers both look like this. A wrong guess repeats the one, or never releases the other.
            None if may_end && !serves => {
                let advice = format!(
                    "if it is meant to end, give it the label `{ONE_OFF_LABEL}: \"true\"`, or else `restart: always`"
                );
                self.findings
                    .refuse(name, format!("it restarts `on-failure`, so it may end or keep running; {advice}"));
                false
            }
            // A step that prepares files looks like this, and so does a database.
            None if never_restarts && has_command && only_has_dependents => {
                let advice = format!("give it the label `{ONE_OFF_LABEL}`: \"true\" if it ends, or else \"false\"");
                self.findings.refuse(name, format!("it is never restarted, so it may end or keep running; {advice}"));
                false
            }
            None => is_awaited || never_restarts && !serves,
            Some("true") => true,
            Some("false") if !is_awaited => false,
            Some(_) => {
                let rule = "must be `true`, or `false` if no service waits for this one to complete";
                self.findings.refuse(name, format!("the label {ONE_OFF_LABEL} {rule}"));
                false
            }
        }
    }

    fn check_dependencies(&mut self, name: &str, service: &Service) {
        for (other, _) in service.depends_on.iter().filter(|(_, it)| it.condition == Condition::Healthy) {
            let found = self.project.services.get(other).zip(self.images.get(other.as_str()));
            if found.is_some_and(|(service, image)| healthcheck(service, image).is_none()) {
                let advice = "to wait until it is healthy, give it a `healthcheck` with a `test`";
                self.findings.warn(name, format!("it waits only until {other} has started; {advice}"));
            }
        }
    }
}

fn job(service: &Service, mut template: Value, replicas: Option<u32>) -> Value {
    let policy = &service.deploy.restart_policy;
    let restart = service.restart.as_deref().or(policy.condition.as_deref()).unwrap_or_default();
    let retries = restart
        .strip_prefix("on-failure")
        .map_or(0, |count| count.trim_start_matches(':').parse().ok().or(policy.max_attempts).unwrap_or(RETRIES));
    template["spec"]["restartPolicy"] = "Never".into();
    let mut spec = json!({"backoffLimit": retries, "template": template});
    set(&mut spec, "completions", replicas);
    set(&mut spec, "parallelism", replicas);
    spec
}
