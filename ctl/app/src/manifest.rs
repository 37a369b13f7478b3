//! Turns the flags of `cox app create` into an App and its Secrets.

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use app_objects::object::{API_VERSION, App};
use app_source::SecretData;
use json::{Value, json};

use crate::args::CreateArgs;
use crate::files::read;
use crate::flags::{Settings, compact, entries, merge, refuse_for_chart};
use crate::secrets::{self, Purpose};

/// Helm's limit for the name of a release.
const MAX_NAME_BYTES: usize = 53;
const UPGRADE_HINT: &str = "upgrade all servers to this version of cox";

pub struct Manifest {
    pub app: Value,
    pub secrets: Vec<Value>,
    pub webhook_secret: Option<String>,
}

/// Reads the files that `args` names, and validates the result.
pub fn build(args: &CreateArgs, namespace: Option<&str>) -> Result<Manifest> {
    let name = &args.name;
    ensure!(
        name.len() <= MAX_NAME_BYTES && api::names::dns1035_label(name).is_empty(),
        "invalid name {name:?}: use at most {MAX_NAME_BYTES} lower-case letters, digits and '-', and start \
         with a letter"
    );
    let mut secrets = Vec::new();
    let mut secret = |purpose: &str, data: &SecretData| {
        let secret_name = format!("app-{name}-{purpose}");
        secrets.push(secrets::object(name, namespace, &secret_name, data));
        json!({"name": secret_name})
    };
    let settings = Settings::of_steps(&args.steps, name)?.with_credentials(&args.credentials)?;
    let mut spec = source_fields(args);
    merge(&mut spec, &settings.fields);
    for (purpose, data) in &settings.secrets {
        purpose.set_reference(&mut spec, secret(purpose.suffix(), data));
    }
    let webhook_secret = args.webhook.then(|| uuid::Uuid::new_v4().simple().to_string());
    if let Some(token) = &webhook_secret {
        spec["webhook"] = json!({"secretRef": secret("webhook", &entries([("token", Some(token.clone()))]))});
    }
    if let Some(forge) = &args.commit_status {
        // Each file is read once, because it may be a pipe.
        let of_source = |key: &str| {
            let value = settings.secrets.get(&Purpose::Source)?.get(key)?;
            Some(String::from_utf8_lossy(value).into_owned())
        };
        let token = read("forge-token-file", args.forge_token_file.as_deref())?.or_else(|| of_source("password"));
        let token = token.context("--commit-status needs --forge-token-file or --token-file")?;
        let data = entries([("token", Some(token.trim().to_owned())), ("ca.crt", of_source("ca.crt"))]);
        let reference = secret("forge", &data);
        spec["commitStatus"] = compact(json!({"type": forge, "address": args.forge_url, "secretRef": reference}));
    }
    refuse_for_chart(&spec)?;
    let metadata = compact(json!({"name": name, "namespace": namespace}));
    let app = json!({"apiVersion": API_VERSION, "kind": app::KIND, "metadata": metadata, "spec": spec});
    match App::parse(&app).invalid {
        Some(why) => bail!("invalid App: {why}"),
        None => Ok(Manifest { app, secrets, webhook_secret }),
    }
}

/// The fields of the flags that only `cox app create` has.
fn source_fields(args: &CreateArgs) -> Value {
    let insecure = args.plain_http.then_some(true);
    let chart = |name| {
        json!({
            "url": args.repo, "name": name, "version": args.chart_version, "insecure": insecure,
            "secretRef": {"name": args.chart_secret},
        })
    };
    compact(json!({
        "url": if args.chart.is_none() { Some(&args.repo) } else { args.values_repo.as_ref() },
        "chart": args.chart.as_ref().map(chart),
        "ref": {"branch": args.branch, "tag": args.tag, "semver": args.semver},
        "interval": args.interval,
        "promoteOnly": args.promote_only.then_some(true),
        "suspend": args.suspend.then_some(true),
        "serviceAccountName": args.service_account,
        "role": args.role,
        "push": {"repository": args.push, "secretRef": {"name": args.push_secret}},
    }))
}

/// Fails if the API server has dropped a field of `sent`, which it does for one that the installed CRD lacks.
pub fn ensure_stored(sent: &Value, stored: &Value) -> Result<()> {
    match dropped_field("spec", &sent["spec"], &stored["spec"]) {
        Some(field) => bail!("this cluster's Apps have no field {field}\nhint: {UPGRADE_HINT}"),
        None => Ok(()),
    }
}

/// Adds a hint to the refusal of a chart beside a Git repository, which older CRDs do not allow.
pub fn explain_refusal(app: &Value, error: anyhow::Error) -> anyhow::Error {
    let has_both = !app["spec"]["url"].is_null() && !app["spec"]["chart"].is_null();
    match has_both && client::error::has_code(&*error, 422) {
        true => anyhow!(
            "{}\nhint: if the servers are too old for --values-repo, {UPGRADE_HINT}",
            client::error::message(&*error)
        ),
        false => error,
    }
}

fn dropped_field(path: &str, sent: &Value, stored: &Value) -> Option<String> {
    sent.as_object()?.iter().filter(|(_, field)| !field.is_null()).find_map(|(key, field)| {
        let path = format!("{path}.{key}");
        match stored.get(key) {
            Some(stored) => dropped_field(&path, field, stored),
            None => Some(path),
        }
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use clap::{Args as _, Command, FromArgMatches as _};

    use super::*;

    fn manifest(line: &str) -> Result<Manifest> {
        let words = format!("create {line}");
        let matches = CreateArgs::augment_args(Command::new("create")).try_get_matches_from(words.split(' '))?;
        build(&CreateArgs::from_arg_matches(&matches)?, None)
    }

    #[test]
    fn only_the_given_flags_become_fields() {
        let url = "https://git.example/shop.git";
        let plain = manifest(&format!("shop --repo {url}")).unwrap();
        assert_eq!((&plain.app["spec"], plain.secrets.len()), (&json!({"url": url}), 0));
        let app = manifest(&format!("shop --repo {url} --tag v* --image web=src --no-rollback")).unwrap().app;
        let artifacts = json!([{"image": "web", "context": "src"}]);
        assert_eq!(app["spec"], json!({"url": url, "ref": {"tag": "v*"}, "artifacts": artifacts, "rollback": false}));
        let app = manifest("db --repo oci://registry.example/charts --chart redis").unwrap().app;
        assert_eq!(app["spec"], json!({"chart": {"url": "oci://registry.example/charts", "name": "redis"}}));
    }

    #[test]
    fn files_become_secrets() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "hunter2\n").unwrap();
        let flags = format!("--token-file {} --commit-status gitea --webhook", file.path().display());
        let made = manifest(&format!("shop --repo https://git.example/team/shop.git {flags}")).unwrap();
        let entries: Vec<&Value> = made.secrets.iter().map(|secret| &secret["stringData"]).collect();
        let expected = [
            json!({"username": "git", "password": "hunter2"}),
            json!({"token": made.webhook_secret}),
            json!({"token": "hunter2"}),
        ];
        assert_eq!(entries, Vec::from_iter(&expected));
        assert!(!made.app.to_string().contains("hunter2"));
    }

    #[test]
    fn variables_and_secret_ones_are_stored_apart() {
        let flags = "--env A=1 --secret-env B=hunter2 --replicas 2 --pull-secret hub";
        let made = manifest(&format!("shop --repo https://git.example/a {flags}")).unwrap();
        let expected = json!({
            "url": "https://git.example/a", "variables": {"A": "1"}, "replicas": {"shop": 2},
            "secretVariables": {"secretRef": {"name": "app-shop-variables"}}, "pull": {"secretRef": {"name": "hub"}},
        });
        assert_eq!((&made.app["spec"], &made.secrets[0]["stringData"]), (&expected, &json!({"B": "hunter2"})));
    }

    #[test]
    fn a_chart_takes_values_from_git() {
        let git = "--values-repo https://git.example/a --values-file v.yaml --branch prod --secret git";
        let app = manifest(&format!("db --repo oci://r.example/c --chart redis --chart-secret oci {git}")).unwrap().app;
        let expected = json!({
            "url": "https://git.example/a", "ref": {"branch": "prod"}, "secretRef": {"name": "git"},
            "chart": {"url": "oci://r.example/c", "name": "redis", "secretRef": {"name": "oci"}},
            "valuesFiles": ["v.yaml"],
        });
        assert_eq!(app["spec"], expected);
    }

    #[test]
    fn a_field_that_an_older_crd_drops_is_an_error() {
        let sent = json!({"spec": {"chart": {"name": "a", "secretRef": {"name": "b"}}, "values": {"a": null}}});
        assert!(ensure_stored(&sent, &sent).is_ok());
        let error = ensure_stored(&sent, &json!({"spec": {"chart": {"name": "a"}, "values": {}}})).unwrap_err();
        assert!(error.to_string().contains("no field spec.chart.secretRef"));
    }

    #[test]
    fn bad_flags_are_explained() {
        for (line, expected) in [
            ("Shop --repo https://git.example/a", "invalid name"),
            ("shop --repo https://git.example/a --interval 5", "spec.interval"),
            ("shop --repo https://git.example/a --branch a --tag b", "cannot be used with"),
            ("shop --repo https://git.example/a --commit-status github", "needs --forge-token-file"),
            ("shop --repo https://git.example/a --token-file hunter2", "read the file of --token-file"),
            ("shop --repo file:///etc", "spec.url"),
            ("db --repo https://h.example --chart a --branch b", "spec.ref"),
            ("db --repo https://h.example --chart a --secret-env A=hunter2", "do not apply to a chart"),
        ] {
            let error = format!("{:#}", manifest(line).err().unwrap());
            assert!(error.contains(expected) && !error.contains("hunter2"), "{line}: {error}");
        }
    }
}
