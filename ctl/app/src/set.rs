//! `cox app set`: changes an App's spec, and follows the run.
//!
//! A Secret is never changed in place. A new one changes the spec, which starts a run, and the App's
//! `resourceVersion` then protects the Secret's entries from concurrent commands too.

mod plan;
mod undo;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use app::status::Outcome;
use app_objects::object::{self, App};
use app_source::SecretData;
use client::Objects;
use client::objects::with_query;
use json::{Value, json};
use views::Object;

pub use self::plan::RESETTABLE;
use self::plan::Request;
use crate::args::SetArgs;
use crate::commands::{Session, ensure_passed, spec_run};
use crate::output::{note, print};
use crate::secrets::{self, Purpose};
use crate::{flags, manifest, report, waits};

/// On a Secret: the App's generation that is to name it. Until the App has that one, a command may be about to use it.
const GENERATION_ANNOTATION: &str = "delivery.coxswain.io/for-generation";
/// The controller's writes of the status conflict too.
const MAX_ATTEMPTS: u32 = 20;
const RETRY_STEP: Duration = Duration::from_millis(20);

/// The App before and after the command's write.
struct Change {
    before: Value,
    after: Value,
}

pub async fn run(args: &SetArgs, session: &Session) -> Result<()> {
    let (name, flag) = (&args.name, &session.namespace_flag);
    let Change { before, after } = change(session, &Request::new(args)?).await?;
    let app = App::parse(&after);
    let awaits_promotion = app.awaits_promotion(&object::status(&after));
    if before["spec"] == after["spec"] {
        print(&format!("app {name} unchanged\n"))?;
        // Repeating a command that failed must not look like a success.
        let status = object::status(&after);
        match spec_run(&app, &status) {
            Some(run) if run.outcome != Outcome::Running => {
                let hint = format!("to try these settings again, run `cox app retry {name}{flag}`");
                return ensure_passed(run).map_err(|error| anyhow!("{error}\nhint: {hint}"));
            }
            _ if args.no_wait || app.spec.suspend || awaits_promotion => return Ok(()),
            _ => return ensure_passed(&session.follow_spec(name).await?),
        }
    }
    print(&format!("app {name} changed\n"))?;
    if app.spec_hash != App::parse(&before).spec_hash {
        waits::report(session, name, &object::status(&before)).await;
    }
    let result = if app.spec.suspend {
        print(&format!("It is suspended. To deploy the change: cox app resume {name}{flag}\n"))
    } else if awaits_promotion {
        print(&report::awaits_promotion(&app.id))
    } else if app.spec_hash == App::parse(&before).spec_hash {
        Ok(())
    } else if args.no_wait {
        session.wait_or_hint(&app.id, false).await
    } else {
        session.follow_spec(name).await.and_then(|run| ensure_passed(&run))
    };
    // After a failure, undoing the change needs the earlier Secrets.
    let spared = if result.is_ok() { &after["spec"] } else { &before["spec"] };
    if let Err(error) = delete_unused_secrets(session, &app, spared).await {
        note(&format!("warning: cannot delete the App's earlier Secrets: {}", client::error::message(&*error)));
    }
    result.map_err(|error| {
        let undo = undo::command(&format!("{name}{flag}"), &before["spec"], &after["spec"]);
        let cause = client::error::message(&*error);
        anyhow!("{cause}\nThe App still has the change, so later commits get it too.\nhint: to undo it, run {undo}")
    })
}

async fn change(session: &Session, request: &Request) -> Result<Change> {
    for attempt in 1..=MAX_ATTEMPTS {
        let before = session.get_object(&request.name).await?;
        let written = write(session, request, &before).await;
        if let Some(after) = written.with_context(|| format!("cannot change the App {}", request.name))? {
            return Ok(Change { before, after });
        }
        tokio::time::sleep(RETRY_STEP * attempt).await;
    }
    bail!("cannot change the App {}: others keep changing it\nhint: try again", request.name)
}

/// Applies the request to `before`, and returns the stored App. `None` if something else has changed it meanwhile.
async fn write(session: &Session, request: &Request, before: &Value) -> Result<Option<Value>> {
    let (client, app) = (&session.objects, App::parse(before));
    ensure!(!app.is_deleted, "it is being deleted");
    let mut spec = request.apply_fields(&before["spec"])?;
    let mut current = BTreeMap::new();
    for purpose in request.purposes() {
        let Some(name) = purpose.name_in(&spec) else { continue };
        match secrets::read(client, &app.id, name).await? {
            Some(data) => drop(current.insert(purpose, data)),
            None if session.get(&app.id.name).await?.0.generation != app.generation => return Ok(None),
            None => {
                bail!("its Secret {name} does not exist\nhint: to start a new one, add --unset {}", plan::flag(purpose))
            }
        }
    }
    let unknown = request.unknown_variables(&before["spec"], current.get(&Purpose::Variables));
    let suffix = &uuid::Uuid::new_v4().simple().to_string()[..8];
    let mut new_secrets = Vec::new();
    for (purpose, data) in request.apply_secrets(&mut spec, &current)? {
        let name = format!("app-{}-{}-{suffix}", app.id.name, purpose.suffix());
        purpose.set_reference(&mut spec, json!({"name": name}));
        new_secrets.push(secret(&app, &name, &data));
    }
    let warn = || unknown.iter().for_each(|name| note(&format!("warning: the App has no variable {name}")));
    if spec == before["spec"] {
        warn();
        return Ok(Some(before.clone()));
    }
    flags::refuse_for_chart(&spec)?;
    let mut after = before.clone();
    after["spec"] = spec;
    // The poll that handles it tells a source that still fails from one that the change has fixed.
    after["metadata"]["annotations"][app::POLL_ANNOTATION] = jiff::Timestamp::now().to_string().into();
    if let Some(why) = App::parse(&after).invalid {
        bail!("{why}");
    }
    match store(client, &app, &after, &new_secrets).await {
        Err(error) if client::error::has_code(&*error, 409) => Ok(None),
        result => result.inspect(|_| warn()).map(Some),
    }
}

fn secret(app: &App, name: &str, data: &SecretData) -> Value {
    let mut secret = secrets::object(&app.id.name, None, name, data);
    secret["metadata"]["ownerReferences"] = json!([secrets::owner(&app.id, &app.uid)]);
    secret["metadata"]["annotations"][GENERATION_ANNOTATION] = (app.generation + 1).to_string().into();
    secret
}

/// Creates the Secrets and then updates the App. If the server refuses one of them, nothing is left changed.
async fn store(client: &Objects, app: &App, object: &Value, new_secrets: &[Value]) -> Result<Value> {
    let (path, collection) = (object::path(&app.id), secrets::collection(&app.id));
    let tried = client.replace(&format!("{path}?dryRun=All"), object).await;
    manifest::ensure_stored(object, &tried.map_err(|error| manifest::explain_refusal(object, error.into()))?)?;
    let mut created = Vec::new();
    let write = async {
        for secret in new_secrets {
            let name = Object::of(secret).metadata().name();
            client.create(&collection, secret).await.with_context(|| format!("create the Secret {name}"))?;
            created.push(format!("{collection}/{name}"));
        }
        anyhow::Ok(client.replace(&path, object).await?)
    };
    let result = write.await;
    // After a timeout or a server's error, the App may name the Secrets.
    let is_refusal = |error: &anyhow::Error| client::error::status(&**error).is_some_and(|status| status.code < 500);
    if result.as_ref().is_err_and(is_refusal) {
        for path in created {
            // The next command deletes one that is left.
            drop(client.delete(&path).await);
        }
    }
    result
}

/// Deletes the Secrets that `cox app` made for the App, and that neither its spec nor `spared` names.
async fn delete_unused_secrets(session: &Session, app: &App, spared: &Value) -> Result<()> {
    let (client, collection) = (&session.objects, secrets::collection(&app.id));
    let selected = with_query(&collection, "labelSelector", &format!("{}={}", secrets::LABEL, app.id.name));
    let all = match client.list(&selected).await {
        // A user who cannot read Secrets has made none either.
        Err(error) if client::error::has_code(&error, 403) => return Ok(()),
        all => all?,
    };
    let current = session.get_object(&app.id.name).await?;
    for secret in all.iter().filter(|secret| is_unused(secret, &current, spared)) {
        client.delete(&format!("{collection}/{}", Object::of(secret).metadata().name())).await?;
    }
    Ok(())
}

fn is_unused(secret: &Value, app: &Value, spared: &Value) -> bool {
    let (secret, owner) = (Object::of(secret).metadata(), Object::of(app).metadata());
    let name = secret.name();
    let has_purpose = |purpose: &Purpose| name.starts_with(&format!("app-{}-{}", owner.name(), purpose.suffix()));
    let generation = secret.annotations().get(GENERATION_ANNOTATION).and_then(|text| text.parse::<i64>().ok());
    Purpose::ALL.iter().any(has_purpose)
        && secret.owner_references().iter().any(|reference| reference.uid() == owner.uid())
        && generation <= owner.generation()
        && !names_secret(&app["spec"], name)
        && !names_secret(spared, name)
}

fn names_secret(value: &Value, name: &str) -> bool {
    value["secretRef"]["name"] == name
        || value.as_object().is_some_and(|fields| fields.values().any(|field| names_secret(field, name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_apps_own_replaced_secrets_are_deleted() {
        let spec = |name: &str| json!({"secretVariables": {"secretRef": {"name": name}}});
        let metadata = json!({"name": "shop", "uid": "1", "generation": 3});
        let app = json!({"metadata": metadata, "spec": spec("app-shop-variables-new")});
        for (name, owner, generation, expected) in [
            ("app-shop-variables", "1", None, true),
            ("app-shop-variables-old", "1", Some("3"), true),
            ("app-shop-variables-new", "1", Some("3"), false),
            ("app-shop-variables-spared", "1", Some("2"), false),
            ("app-shop-variables-concurrent", "1", Some("4"), false),
            ("app-shop-variables-foreign", "2", None, false),
            ("app-shop-webhook", "1", None, false),
        ] {
            let annotations = json!({GENERATION_ANNOTATION: generation});
            let metadata = json!({"name": name, "ownerReferences": [{"uid": owner}], "annotations": annotations});
            let spared = spec("app-shop-variables-spared");
            assert_eq!(is_unused(&json!({"metadata": metadata}), &app, &spared), expected, "{name}");
        }
    }
}
