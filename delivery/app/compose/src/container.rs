//! A service's process: its command, environment, health check, user and resources.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::context::{Findings, Options};
use crate::images::{Image, PullPolicy};
use crate::model::{Healthcheck, Scalar, Service};
use crate::names::label;
use crate::objects::{literal, secret, set};
use crate::support::USE_MANIFESTS;

/// Docker's defaults.
const HEALTH_SECONDS: u64 = 30;
const HEALTH_RETRIES: u32 = 3;
const START_INTERVAL_SECONDS: u64 = 2;
/// Compose restarts no unhealthy container, so the startup probe must never give up.
const START_ATTEMPTS: u32 = 1_000_000;
/// A shorter secret occurs in arguments by chance.
const MIN_SECRET_BYTES: usize = 4;

/// The variables of one container, which go into a Secret.
struct Environment<'a> {
    options: &'a Options<'a>,
    entries: BTreeMap<String, Vec<u8>>,
}

impl Environment<'_> {
    fn has_secret(&self, text: &str) -> bool {
        let values = self.options.secret_variables.values().filter(|value| value.len() >= MIN_SECRET_BYTES);
        values.filter_map(|value| std::str::from_utf8(value).ok()).any(|value| text.contains(value))
    }

    /// Whether a word of the project may come from a file that Git ignores.
    fn is_private(&self, word: &str) -> bool {
        word.len() >= MIN_SECRET_BYTES && self.options.public_text.is_some_and(|text| !text.contains(word))
    }

    /// Stores a text as a variable, and returns its name.
    fn hide(&mut self, text: &str) -> String {
        let name = format!("COMPOSE_ARGUMENT_{}", self.entries.len());
        self.entries.insert(name.clone(), text.into());
        name
    }

    fn arguments(&mut self, words: &[String]) -> Vec<String> {
        let convert = |word: &String| match self.has_secret(word) || self.is_private(word) {
            true => format!("$({})", self.hide(word)),
            false => literal(word),
        };
        words.iter().map(convert).collect()
    }

    /// The kubelet puts no variable of a Secret into a probe, so a shell has to. `own` is the service's `test`.
    fn probe_command(&mut self, words: &[String], own: &[String]) -> Vec<String> {
        if !words.iter().any(|word| self.has_secret(word)) && !own.iter().skip(1).any(|word| self.is_private(word)) {
            return words.iter().map(|word| literal(word)).collect();
        }
        let quoted: Vec<String> = words.iter().map(|word| format!("\"${}\"", self.hide(word))).collect();
        vec!["/bin/sh".to_owned(), "-c".to_owned(), format!("exec {}", quoted.join(" "))]
    }
}

/// The container without its mounts, and the Secret with its variables, if it has any.
pub(crate) fn container(
    options: &Options<'_>,
    name: &str,
    service: &Service,
    image: &Image,
    findings: &mut Findings,
) -> (Value, Option<Value>) {
    let mut environment = Environment { options, entries: variables(name, service, findings) };
    let policy = PullPolicy::of(service);
    let mut container = json!({"name": label(name), "image": image.reference, "imagePullPolicy": policy});
    let command = service.command.as_deref().unwrap_or_default();
    match service.entrypoint.as_deref() {
        // An empty entrypoint removes the image's.
        Some(entrypoint) if entrypoint.iter().all(String::is_empty) => {
            if command.is_empty() {
                findings.refuse(name, "an empty `entrypoint` needs a `command`");
            }
            set(&mut container, "command", environment.arguments(command));
        }
        entrypoint => {
            set(&mut container, "command", environment.arguments(entrypoint.unwrap_or_default()));
            set(&mut container, "args", environment.arguments(command));
        }
    }
    set(&mut container, "workingDir", service.working_dir.clone());
    set(&mut container, "tty", service.tty);
    set(&mut container, "stdin", service.stdin_open);
    set(&mut container, "securityContext", security(name, service, image, findings));
    set(&mut container, "resources", resources(service));
    if let Some(check) = healthcheck(service, image) {
        let own = service.healthcheck.as_ref().map(|own| own.test.as_slice()).unwrap_or_default();
        let command = environment.probe_command(&check.test, own);
        let timeout = seconds(check.timeout.as_deref()).unwrap_or(HEALTH_SECONDS);
        let probe = |period: u64, limit: u32| {
            let exec = json!({"command": command});
            json!({"exec": exec, "timeoutSeconds": timeout, "periodSeconds": period, "failureThreshold": limit})
        };
        let start_interval = seconds(check.start_interval.as_deref()).unwrap_or(START_INTERVAL_SECONDS);
        container["startupProbe"] = probe(start_interval, START_ATTEMPTS);
        let retries = check.retries.filter(|retries| *retries > 0).unwrap_or(HEALTH_RETRIES);
        container["readinessProbe"] = probe(seconds(check.interval.as_deref()).unwrap_or(HEALTH_SECONDS), retries);
    }
    if environment.entries.is_empty() {
        return (container, None);
    }
    let secret_name = format!("{}-{}-env", options.name, label(name));
    container["envFrom"] = json!([{"secretRef": {"name": secret_name}}]);
    (container, Some(secret(&secret_name, &environment.entries)))
}

fn variables(name: &str, service: &Service, findings: &mut Findings) -> BTreeMap<String, Vec<u8>> {
    let mut entries = BTreeMap::new();
    for (key, value) in service.environment.iter().filter_map(|(key, value)| Some((key, value.as_ref()?))) {
        if !api::names::config_map_key(key).is_empty() {
            // A malformed line of an env file can have its value in the name.
            let start: String = key.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_').collect();
            findings.refuse(name, format!("the variable `{start}…` may have only letters, digits, `-`, `_` and `.`"));
        } else if value.starts_with("ENC[AES256_GCM,") {
            findings.refuse(name, format!("the variable {key} is encrypted with SOPS; use a secret variable"));
        }
        entries.insert(key.clone(), value.clone().into_bytes());
    }
    entries
}

/// The check that applies, with the command line as its `test`.
pub(crate) fn healthcheck(service: &Service, image: &Image) -> Option<Healthcheck> {
    let own = service.healthcheck.clone().unwrap_or_default();
    let inherited = image.healthcheck.clone().unwrap_or_default();
    let test = if own.test.is_empty() { inherited.test } else { own.test };
    let test = match test.split_first().filter(|(_, words)| !own.disable && !words.is_empty())? {
        (form, words) if form == "CMD" => words.to_vec(),
        (form, words) if form == "CMD-SHELL" => [&["/bin/sh".to_owned(), "-c".to_owned()], words].concat(),
        _ => return None,
    };
    Some(Healthcheck {
        test,
        interval: own.interval.or(inherited.interval),
        timeout: own.timeout.or(inherited.timeout),
        retries: own.retries.or(inherited.retries),
        start_interval: own.start_interval.or(inherited.start_interval),
        disable: false,
    })
}

/// A positive duration, rounded up.
pub(crate) fn seconds(duration: Option<&str>) -> Option<u64> {
    let nanos = u64::try_from(util::duration::parse(duration?).ok()?).ok()?;
    Some(nanos.div_ceil(1_000_000_000)).filter(|seconds| *seconds > 0)
}

/// The number of a user or group.
pub(crate) fn id(text: &str) -> Option<u32> {
    if text == "root" { Some(0) } else { text.parse().ok() }
}

/// The user that the Pod must name. The kubelet would use the image's without its group.
pub(crate) fn user<'a>(service: &'a Service, image: &'a Image) -> Option<&'a str> {
    let own = service.user.as_deref().filter(|user| !user.is_empty());
    own.or(image.user.as_deref().filter(|user| user.contains(':')))
}

/// Whether `USER[:GROUP]` can be resolved without the image's files.
pub(crate) fn is_numeric(user: &str) -> bool {
    user.split(':').all(|part| part.is_empty() || id(part).is_some())
}

fn security(name: &str, service: &Service, image: &Image, findings: &mut Findings) -> Value {
    let mut context = json!({});
    if !service.privileged {
        context["seccompProfile"] = json!({"type": "RuntimeDefault"});
    }
    let parts = user(service, image).filter(|user| is_numeric(user)).into_iter().flat_map(|user| user.split(':'));
    for (part, field) in parts.zip(["runAsUser", "runAsGroup"]) {
        if let Some(id) = id(part) {
            context[field] = id.into();
        }
    }
    set(&mut context, "privileged", service.privileged);
    set(&mut context, "readOnlyRootFilesystem", service.read_only);
    let mut capabilities = json!({});
    for (field, names) in [("add", &service.cap_add), ("drop", &service.cap_drop)] {
        let names = names.iter().map(|name| name.to_ascii_uppercase().trim_start_matches("CAP_").to_owned());
        set(&mut capabilities, field, names.collect::<Vec<_>>());
    }
    set(&mut context, "capabilities", capabilities);
    for option in &service.security_opt {
        match option.split_once([':', '=']).unwrap_or((option, "true")) {
            ("no-new-privileges", value) => context["allowPrivilegeEscalation"] = (value != "true").into(),
            ("seccomp", "unconfined") => context["seccompProfile"] = json!({"type": "Unconfined"}),
            ("apparmor", "unconfined") => context["appArmorProfile"] = json!({"type": "Unconfined"}),
            // Containers get no SELinux label.
            ("label", "disable") => {}
            (key, _) => findings.refuse(name, format!("`{key}` in `security_opt` is not supported; {USE_MANIFESTS}")),
        }
    }
    context
}

fn resources(service: &Service) -> Value {
    let given = &service.deploy.resources;
    let (limits, reserved) = (&given.limits, &given.reservations);
    let amount = |first: &Option<Scalar>, second: &Option<Scalar>| {
        first.iter().chain(second).map(Scalar::to_string).find(|amount| amount != "0")
    };
    let mut resources = json!({});
    for (resource, limit, request) in [
        ("cpu", amount(&limits.cpus, &service.cpus), amount(&reserved.cpus, &None)),
        ("memory", amount(&limits.memory, &service.mem_limit), amount(&reserved.memory, &service.mem_reservation)),
    ] {
        // Kubernetes would reserve the whole limit, which Compose does not.
        if let Some(request) = request.or_else(|| limit.as_ref().map(|_| "0".to_owned())) {
            resources["requests"][resource] = request.into();
        }
        if let Some(limit) = limit {
            resources["limits"][resource] = limit.into();
        }
    }
    resources
}
