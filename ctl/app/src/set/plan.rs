//! What the arguments of `cox app set` make of a spec and its Secrets. Only reading the arguments does IO.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};
use app_source::SecretData;
use json::{Value, json};

use crate::args::SetArgs;
use crate::flags::{Settings, compact, merge, refuse_for_chart};
use crate::secrets::Purpose;
use crate::variables;

/// The values of `--unset`, and the fields that each removes.
pub const RESETTABLE: [(&str, &[&str]); 30] = [
    ("adopt", &["adopt"]),
    ("age-key-file", &["decryption"]),
    ("branch", &["ref"]),
    ("build-arg", &["buildArgs"]),
    ("build-secret", &["buildSecrets"]),
    ("chart-secret", &["chart.secretRef"]),
    ("chart-version", &["chart.version"]),
    ("drill", &["checks.drill"]),
    ("env", &["variables"]),
    ("host", &["host", "hosts"]),
    ("image", &["artifacts"]),
    ("interval", &["interval"]),
    ("load", &["checks.load"]),
    ("no-build", &["build"]),
    ("no-prune", &["prune"]),
    ("no-rollback", &["rollback"]),
    ("path", &["path"]),
    ("promote-only", &["promoteOnly"]),
    ("pull-secret", &["pull"]),
    ("replicas", &["replicas"]),
    ("role", &["role"]),
    ("scan", &["checks.scan"]),
    ("secret", &["secretRef"]),
    ("secret-env", &["secretVariables"]),
    ("service-account", &["serviceAccountName"]),
    ("settle", &["settle"]),
    ("signed", &["checks.signed"]),
    ("timeout", &["timeout"]),
    ("values", &["values"]),
    ("values-file", &["valuesFiles"]),
];

/// Setting the first field removes the others.
const REPLACES: [(&str, &[&str]); 7] = [
    ("host", &["hosts"]),
    ("hosts", &["host"]),
    ("ref", &["ref"]),
    ("values", &["values"]),
    ("artifacts", &["build"]),
    ("role", &["serviceAccountName"]),
    ("serviceAccountName", &["role"]),
];

/// The value of `--unset` that removes a Secret from the spec.
pub fn flag(purpose: Purpose) -> &'static str {
    RESETTABLE.iter().find(|(_, fields)| fields.contains(&purpose.field())).map_or("", |(flag, _)| flag)
}

pub struct Request {
    pub name: String,
    settings: Settings,
    /// Fields to remove first, with a dot between the levels.
    unset: Vec<&'static str>,
    /// Variables to remove first, plain or secret.
    removed: BTreeSet<String>,
    repo: Option<String>,
    values_repo: Option<String>,
}

impl Request {
    /// Reads the files that `args` names.
    pub fn new(args: &SetArgs) -> Result<Self> {
        let mut settings = Settings::of_steps(&args.steps, &args.name)?.with_credentials(&args.credentials)?;
        let own = json!({
            "ref": {"branch": args.branch, "tag": args.tag, "semver": args.semver},
            "interval": args.interval,
            "promoteOnly": args.promote_only.then_some(true),
            "chart": {"version": args.chart_version, "secretRef": {"name": args.chart_secret}},
            "serviceAccountName": args.service_account,
            "role": args.role,
        });
        merge(&mut settings.fields, &compact(own));
        let mut removed = BTreeSet::new();
        for text in &args.variables {
            if let Some(name) = text.strip_suffix('-').filter(|name| variables::is_name(name)) {
                removed.insert(name.to_owned());
                continue;
            }
            ensure!(text.contains('='), "expected KEY=VALUE to set a variable, or KEY- to remove one");
            let (name, value) = variables::pair(text)?;
            settings.fields["variables"][name] = value.into();
        }
        let unset = RESETTABLE.iter().filter(|(flag, _)| args.unset.iter().any(|given| given == flag));
        let unset: Vec<&str> = unset.flat_map(|(_, fields)| fields.iter().copied()).collect();
        let (repo, values_repo) = (args.repo.clone(), args.values_repo.clone());
        let is_empty = settings.fields == json!({}) && settings.secrets.is_empty() && removed.is_empty();
        ensure!(
            !is_empty || !unset.is_empty() || repo.is_some() || values_repo.is_some(),
            "nothing to set\nhint: give KEY=VALUE or a flag; `cox get app {} -o yaml` shows the current settings",
            args.name
        );
        Ok(Self { name: args.name.clone(), settings, unset, removed, repo, values_repo })
    }

    /// The spec with all changes but those of Secrets.
    pub fn apply_fields(&self, spec: &Value) -> Result<Value> {
        let (mut spec, fields) = (spec.clone(), &self.settings.fields);
        ensure!(spec.is_object(), "it has no spec");
        let is_chart = !spec["chart"].is_null();
        ensure!(
            is_chart || (fields["chart"].is_null() && self.values_repo.is_none()),
            "--chart-version, --chart-secret and --values-repo apply only to an App that was created with --chart"
        );
        let replaced = REPLACES.iter().filter(|(field, _)| !fields[*field].is_null()).flat_map(|(_, others)| *others);
        for path in self.unset.iter().chain(replaced) {
            let (parent, key) = path.split_once('.').map_or((None, *path), |(parent, key)| (Some(parent), key));
            remove(&mut spec, parent, key);
        }
        for name in self.removed.iter().chain(self.secret_variables()) {
            remove(&mut spec, Some("variables"), name);
        }
        if let Some(url) = &self.values_repo {
            // The chart's credentials must not go to the Git server.
            if spec["url"].is_null()
                && let Some(reference) = remove(&mut spec, None, "secretRef")
            {
                spec["chart"]["secretRef"] = reference;
            }
            spec["url"] = url.as_str().into();
        }
        if let Some(url) = &self.repo {
            *(if is_chart { &mut spec["chart"]["url"] } else { &mut spec["url"] }) = url.as_str().into();
        }
        merge(&mut spec, fields);
        let follows = [&fields["ref"], &fields["interval"], &fields["chart"]["version"]];
        ensure!(
            spec["promoteOnly"].as_bool() != Some(true) || follows.iter().all(|field| field.is_null()),
            "--branch, --tag, --semver, --chart-version and --interval do not apply to an App that changes only by \
             promotion\nhint: to let it follow its source again, add --unset promote-only"
        );
        refuse_for_chart(&spec)?;
        Ok(spec)
    }

    fn secret_variables(&self) -> impl Iterator<Item = &String> {
        self.settings.secrets.get(&Purpose::Variables).into_iter().flat_map(SecretData::keys)
    }

    /// The Secrets whose entries [`Self::apply_secrets`] needs.
    pub fn purposes(&self) -> Vec<Purpose> {
        let has_variables = !self.removed.is_empty() || !self.settings.fields["variables"].is_null();
        let is_needed =
            |it: &Purpose| self.settings.secrets.contains_key(it) || (*it == Purpose::Variables && has_variables);
        Purpose::ALL.into_iter().filter(is_needed).collect()
    }

    /// Returns the entries of the Secrets that must be replaced. One that has none left is removed from the spec.
    pub fn apply_secrets(
        &self,
        spec: &mut Value,
        current: &BTreeMap<Purpose, SecretData>,
    ) -> Result<BTreeMap<Purpose, SecretData>> {
        let mut replaced = BTreeMap::new();
        for purpose in self.purposes() {
            let before = current.get(&purpose).cloned().unwrap_or_default();
            let (mut data, given) = (before.clone(), self.settings.secrets.get(&purpose).cloned().unwrap_or_default());
            match purpose {
                Purpose::Variables => data.retain(|name, _| !self.removed.contains(name)),
                Purpose::Source if given.contains_key("password") => drop(data.remove("bearerToken")),
                Purpose::Source | Purpose::Age | Purpose::Build => {}
            }
            data.extend(given);
            if purpose == Purpose::Variables {
                self.refuse_shadowed(&data)?;
            }
            if data == before {
                continue;
            }
            match data.is_empty() {
                true => drop(remove(spec, None, purpose.field())),
                false => drop(replaced.insert(purpose, data)),
            }
        }
        Ok(replaced)
    }

    /// A secret variable wins over a plain one, and must not become plain by accident.
    fn refuse_shadowed(&self, secret: &SecretData) -> Result<()> {
        match secret.keys().find(|name| !self.settings.fields["variables"][*name].is_null()) {
            Some(name) => bail!(
                "{name} is a secret variable\nhint: change it with --secret-env {name}, or add {name}- to make it plain"
            ),
            None => Ok(()),
        }
    }

    /// The variables to remove that the App does not have. `secret` has its secret variables.
    pub fn unknown_variables(&self, spec: &Value, secret: Option<&SecretData>) -> Vec<&str> {
        let is_set = |name: &str| !spec["variables"][name].is_null() || secret.is_some_and(|it| it.contains_key(name));
        self.removed.iter().map(String::as_str).filter(|name| !is_set(name)).collect()
    }
}

/// Removes a field of the spec or of its field `parent`, and then `parent` too if that has no others.
fn remove(spec: &mut Value, parent: Option<&str>, key: &str) -> Option<Value> {
    let Some(parent) = parent else { return spec.as_object_mut()?.remove(key) };
    let fields = spec.get_mut(parent)?.as_object_mut()?;
    let removed = fields.remove(key)?;
    if fields.is_empty() {
        remove(spec, None, parent);
    }
    Some(removed)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use clap::{Args as _, Command, FromArgMatches as _};

    use super::*;
    use crate::flags::entries;

    fn request(line: &str) -> Result<Request> {
        let words = format!("set shop {line}");
        let matches = SetArgs::augment_args(Command::new("set")).try_get_matches_from(words.split_whitespace())?;
        Request::new(&SetArgs::from_arg_matches(&matches)?)
    }

    fn yaml(fields: &str) -> Value {
        api::yaml::parse(format!("{{{fields}}}").as_bytes()).unwrap().value
    }

    #[test]
    fn only_what_is_named_changes() {
        for (line, before, after) in [
            ("B=x- C-", "path: p, variables: {A: a, C: c}", "path: p, variables: {A: a, B: x-}"),
            ("A-", "variables: {A: a}", ""),
            ("--secret-env A=b", "variables: {A: a}", ""),
            ("--replicas web=2", "replicas: {db: 1}", "replicas: {db: 1, web: 2}"),
            ("--host web=b", "host: a", "hosts: [{name: b, service: web}]"),
            ("--host b", "hosts: [{name: a}]", "host: b"),
            ("--tag v1", "ref: {branch: main}", "ref: {tag: v1}"),
            ("--image web", "build: false, artifacts: [{image: a}]", "artifacts: [{image: web}]"),
            ("--role admin", "serviceAccountName: ci", "role: admin"),
            ("--unset host --unset signed", "host: a, checks: {signed: true}", ""),
            ("--unset build-arg --build-arg B=b", "buildArgs: {A: a}", "buildArgs: {B: b}"),
            ("--repo b --chart-version v2", "chart: {url: a, name: c}", "chart: {url: b, name: c, version: v2}"),
            (
                "--values-repo g",
                "chart: {url: a}, secretRef: {name: s}",
                "url: g, chart: {url: a, secretRef: {name: s}}",
            ),
        ] {
            assert_eq!(request(line).unwrap().apply_fields(&yaml(before)).unwrap(), yaml(after), "{line}");
        }
    }

    /// The new secret variables of an App that has `S=s`, and whether the spec still names a Secret.
    fn secret_variables(line: &str) -> Result<(Option<SecretData>, bool)> {
        let request = request(line)?;
        let mut spec = request.apply_fields(&yaml("secretVariables: {secretRef: {name: old}}"))?;
        let current = BTreeMap::from([(Purpose::Variables, entries([("S", Some("s".into()))]))]);
        let data = request.apply_secrets(&mut spec, &current)?.remove(&Purpose::Variables);
        Ok((data, Purpose::Variables.name_in(&spec).is_some()))
    }

    #[test]
    fn a_secret_is_replaced_only_if_its_entries_change() {
        let both = entries([("S", Some("s".into())), ("T", Some("t".into()))]);
        assert_eq!(secret_variables("--secret-env T=t").unwrap(), (Some(both), true));
        assert_eq!(secret_variables("--secret-env S=s A=a").unwrap(), (None, true));
        assert_eq!(secret_variables("S-").unwrap(), (None, false));
        assert_eq!(secret_variables("S- S=plain").unwrap(), (None, false));
        assert!(secret_variables("S=plain").unwrap_err().to_string().contains("S is a secret variable"));
        assert!(Purpose::ALL.into_iter().all(|purpose| !flag(purpose).is_empty()));
    }

    #[test]
    fn bad_requests_are_explained() {
        for (line, spec, expected) in [
            ("", "", "nothing to set"),
            ("hunter2", "", "expected KEY=VALUE"),
            ("A=1", "chart: {name: a}", "do not apply to a chart"),
            ("--replicas 2", "chart: {name: a}", "do not apply to a chart"),
            ("--host a.example", "chart: {name: a}", "do not apply to a chart"),
            ("--branch b", "promoteOnly: true", "add --unset promote-only"),
            ("--chart-version 2", "url: a", "created with --chart"),
        ] {
            let error = request(line).and_then(|request| request.apply_fields(&yaml(spec))).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{line}: {error}");
        }
    }
}
