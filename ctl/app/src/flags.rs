//! Turns the flags that `cox app create`, `cox app set` and `cox deploy` share into fields of a spec and Secrets.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use app_source::SecretData;
use json::{Value, json};

use crate::args::{CredentialArgs, StepArgs};
use crate::files::read;
use crate::secrets::Purpose;
use crate::variables::{self, Variables};

const MAX_REPLICAS: u32 = 1000;

/// What the flags set. The fields do not name the Secrets yet.
pub struct Settings {
    /// An object.
    pub fields: Value,
    /// None is empty.
    pub secrets: BTreeMap<Purpose, SecretData>,
}

impl Settings {
    /// Reads the files that `args` names. `name` is the App's.
    pub fn of_steps(args: &StepArgs, name: &str) -> Result<Self> {
        let off = |flag: bool| flag.then_some(false);
        let artifact = |image: &String| match image.split_once('=') {
            Some((image, context)) => json!({"image": image, "context": context}),
            None => json!({"image": image}),
        };
        let checks = json!({
            "signed": args.signed.then_some(true),
            "scan": {"severity": args.scan},
            "load": {
                "target": args.load, "rate": args.load_rate, "duration": args.load_duration,
                "thresholds": args.threshold,
            },
            "drill": {"target": args.drill},
        });
        let plain = variables::collect("env", &args.env_file, &args.env)?;
        let secret = variables::collect("secret-env", &args.secret_env_file, &args.secret_env)?;
        refuse_overlap(&plain, &secret)?;
        let mut fields = json!({});
        merge(&mut fields, &hosts(&args.host)?);
        let others = json!({
            "path": args.path,
            "replicas": args.replicas.iter().map(|text| replicas(text, name)).collect::<Result<BTreeMap<_, _>>>()?,
            "variables": plain,
            "valuesFiles": args.values_file,
            "artifacts": args.image.iter().map(artifact).collect::<Vec<Value>>(),
            "build": off(args.no_build),
            "buildArgs": variables::collect("build-arg", &[], &args.build_arg)?,
            "pull": {"secretRef": {"name": args.pull_secret}},
            "timeout": args.timeout,
            "settle": args.settle,
            "prune": off(args.no_prune),
            "rollback": off(args.no_rollback),
            "adopt": args.adopt.then_some(true),
            "checks": checks,
        });
        merge(&mut fields, &compact(others));
        if let Some(text) = read("values", args.values.as_deref())? {
            let values = api::yaml::parse(text.as_bytes()).map_err(|error| util::redact::parse_error(&error));
            let values = values.map_err(anyhow::Error::msg).context("parse the file of --values")?.value;
            fields["values"] = if values.is_null() { json!({}) } else { values };
        }
        let mut settings = Self { fields, secrets: BTreeMap::new() };
        settings.add(Purpose::Variables, secret.into_iter().map(|(key, value)| (key, value.into_bytes())).collect());
        let build = args.build_secret.iter().map(|text| variables::build_secret(text));
        settings.add(Purpose::Build, build.collect::<Result<_>>()?);
        Ok(settings)
    }

    pub fn with_credentials(mut self, args: &CredentialArgs) -> Result<Self> {
        let token = read("token-file", args.token_file.as_deref())?.map(|token| token.trim().to_owned());
        let source = entries([
            ("username", token.as_ref().map(|_| args.username.as_deref().unwrap_or("git").to_owned())),
            ("password", token),
            ("identity", read("ssh-key-file", args.ssh_key_file.as_deref())?),
            ("known_hosts", read("known-hosts-file", args.known_hosts_file.as_deref())?),
            ("ca.crt", read("ca-file", args.ca_file.as_deref())?),
        ]);
        self.add(Purpose::Source, source);
        self.add(Purpose::Age, entries([("key.agekey", read("age-key-file", args.age_key_file.as_deref())?)]));
        merge(&mut self.fields, &compact(json!({"secretRef": {"name": args.secret}})));
        Ok(self)
    }

    fn add(&mut self, purpose: Purpose, data: SecretData) {
        if !data.is_empty() {
            self.secrets.insert(purpose, data);
        }
    }
}

fn refuse_overlap(plain: &Variables, secret: &Variables) -> Result<()> {
    let both = plain.keys().find(|name| secret.contains_key(*name));
    both.map_or(Ok(()), |name| Err(anyhow::anyhow!("{name} is given both as a variable and as a secret one")))
}

/// Fails if the spec of a chart has a field that only other Apps use.
pub fn refuse_for_chart(spec: &Value) -> Result<()> {
    let has_any = |fields: &[&str]| !spec["chart"].is_null() && fields.iter().any(|field| !spec[*field].is_null());
    ensure!(
        !has_any(&["variables", "secretVariables", "replicas", "host", "hosts"]),
        "variables, replicas and hosts do not apply to a chart\nhint: set them in the chart's values, with --values"
    );
    ensure!(!has_any(&["buildArgs", "buildSecrets"]), "--build-arg and --build-secret do not apply to a chart");
    Ok(())
}

/// Parses `[SERVICE=]N`. The only service of an App without manifests has the App's name.
fn replicas(text: &str, app: &str) -> Result<(String, u32)> {
    let (service, count) = text.split_once('=').unwrap_or((app, text));
    let count = count.parse().ok().filter(|count| *count <= MAX_REPLICAS && !service.is_empty());
    let invalid = || format!("invalid --replicas {text:?}: expected N or SERVICE=N, with N from 0 to {MAX_REPLICAS}");
    Ok((service.to_owned(), count.with_context(invalid)?))
}

/// The fields for `--host`. A single plain name goes into `host`, which older servers know too.
fn hosts(flags: &[String]) -> Result<Value> {
    if let [name] = flags
        && !name.contains('=')
    {
        return Ok(json!({"host": name}));
    }
    let mut all: Vec<Value> = Vec::new();
    for text in flags {
        let (target, name) = text.split_once('=').unwrap_or(("", text));
        let (service, port) = target.split_once(':').map_or((target, None), |(service, port)| (service, Some(port)));
        let invalid = || format!("invalid --host {text:?}: the port must be a number from 1 to 65535");
        let port = port.map(|port| port.parse::<std::num::NonZeroU16>().ok().with_context(invalid)).transpose()?;
        ensure!(!name.is_empty(), "invalid --host {text:?}: expected NAME, SERVICE=NAME or SERVICE:PORT=NAME");
        ensure!(all.iter().all(|host| host["name"] != name), "--host {name} is given twice");
        let service = Some(service).filter(|service| !service.is_empty());
        all.push(compact(json!({"name": name, "service": service, "port": port.map(u16::from)})));
    }
    Ok(compact(json!({"hosts": all})))
}

/// A Secret's data, from the entries that have a value.
pub fn entries<const N: usize>(all: [(&str, Option<String>); N]) -> SecretData {
    all.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?.into_bytes()))).collect()
}

/// Removes the fields that are null or an empty list. An object that has none left becomes null.
pub fn compact(mut value: Value) -> Value {
    let Some(fields) = value.as_object_mut() else { return value };
    fields.retain(|_, field| {
        *field = compact(field.take());
        !field.is_null() && !field.as_array().is_some_and(Vec::is_empty)
    });
    if fields.is_empty() { Value::Null } else { value }
}

/// Copies the fields of `changes`, if it has any, into the object `target`. Objects that both have are merged.
pub fn merge(target: &mut Value, changes: &Value) {
    for (key, change) in changes.as_object().into_iter().flatten() {
        match change.is_object() && target[key].is_object() {
            true => merge(&mut target[key], change),
            false => target[key] = change.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use clap::{Args as _, Command, FromArgMatches as _};

    use super::*;

    fn fields(line: &str) -> Result<Value> {
        let matches = StepArgs::augment_args(Command::new("x")).try_get_matches_from(format!("x {line}").split(' '))?;
        Ok(Settings::of_steps(&StepArgs::from_arg_matches(&matches)?, "shop")?.fields)
    }

    #[test]
    fn flags_become_fields() {
        for (line, expected) in [
            ("--host a.example", json!({"host": "a.example"})),
            ("--host a.example --host b.example", json!({"hosts": [{"name": "a.example"}, {"name": "b.example"}]})),
            ("--host web:80=a.example", json!({"hosts": [{"name": "a.example", "service": "web", "port": 80}]})),
            ("--host :80=a.example", json!({"hosts": [{"name": "a.example", "port": 80}]})),
            ("--replicas 0 --replicas web=3", json!({"replicas": {"shop": 0, "web": 3}})),
            ("-e A= --env B=1 --env B=c=d", json!({"variables": {"A": "", "B": "c=d"}})),
            ("--build-arg A=1", json!({"buildArgs": {"A": "1"}})),
            ("--secret-env A=1", json!({})),
        ] {
            assert_eq!(fields(line).unwrap(), expected, "{line}");
        }
    }

    #[test]
    fn bad_flags_are_explained() {
        for (line, expected) in [
            ("--host web:0=a.example", "the port must be"),
            ("--host web=", "expected NAME"),
            ("--host a.example --host web=a.example", "twice"),
            ("--replicas web", "expected N or SERVICE=N"),
            ("--replicas 1001", "from 0 to 1000"),
            ("--env =1", "expected KEY=VALUE"),
            ("--env A=1 --secret-env A=2", "both"),
            ("--defaults v0.4", "unexpected argument '--defaults'"),
        ] {
            let error = format!("{:#}", fields(line).unwrap_err());
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
