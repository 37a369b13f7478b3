//! `cox app create`.

use anyhow::{Context as _, Result, bail};
use app::Id;
use app_objects::install;
use app_objects::object;
use client::Objects;
use json::{Value, json};
use views::Object;

use crate::args::CreateArgs;
use crate::commands::Session;
use crate::connection::ClusterArgs;
use crate::manifest::{self, Manifest};
use crate::output::{note, print, show};
use crate::{report, secrets, webhook};

pub async fn run(args: &CreateArgs, cluster: &ClusterArgs) -> Result<()> {
    let Manifest { app, secrets, webhook_secret } = manifest::build(args, cluster.namespace.as_deref())?;
    if args.dry_run.is_some() {
        return match args.output {
            Some(format) => show(format, secrets.into_iter().chain([app]).collect()),
            None => print(&format!("app {} created (dry run)\n", args.name)),
        };
    }
    let session = Session::open(cluster).await?;
    let (client, id) = (&session.objects, session.id(&args.name)?);
    if install::enable(client).await? {
        note("Enabled Apps in this cluster.");
    }
    let collection = object::collection(&id.namespace);
    let failed = || format!("create the App {}", id.name);
    // The Secrets must exist before the first poll, and must not replace those of an App that exists.
    let tried = client.create(&format!("{collection}?dryRun=All"), &app).await;
    let tried = tried.map_err(|error| manifest::explain_refusal(&app, error.into()));
    tried.and_then(|stored| manifest::ensure_stored(&app, &stored)).with_context(failed)?;
    let mut paths = Vec::new();
    let create = async {
        for secret in &secrets {
            paths.push(create_secret(client, &id, secret).await?);
        }
        client.create(&collection, &app).await.with_context(failed)
    };
    let created = create.await;
    for path in &paths {
        let Ok(created) = &created else {
            // The first error is the one to report.
            drop(client.delete(path).await);
            continue;
        };
        let owner = secrets::owner(&id, Object::of(created).metadata().uid());
        let patch = json!({"metadata": {"ownerReferences": [owner]}});
        client.merge_patch(path, &patch).await.context("make the App the owner of its Secrets")?;
    }
    match (args.output, created?) {
        (Some(format), created) => show(format, vec![created])?,
        (None, _) => print(&format!("app {} created\n", id.name))?,
    }
    if let Some(secret) = webhook_secret {
        let webhook::Address { url, advice } = webhook::address(client, &session.server, &id).await;
        let lines = format!("Add a webhook for pushes to the repository:\n  URL:    {url}\n  Secret: {secret}");
        if args.output.is_some() {
            note(&lines)
        } else {
            print(&format!("{lines}\n"))?
        }
        advice.iter().for_each(|text| note(text));
    }
    if args.promote_only && args.output.is_none() {
        return print(&report::awaits_promotion(&id));
    }
    if args.output.is_some() || args.suspend { Ok(()) } else { session.wait_or_hint(&id, args.wait).await }
}

/// Returns the Secret's path. It replaces one that a deleted App of this name has left.
async fn create_secret(client: &Objects, id: &Id, secret: &Value) -> Result<String> {
    let collection = client::objects::collection("v1", Some(&id.namespace), "secrets");
    let name = Object::of(secret).metadata().name();
    let (path, failed) = (format!("{collection}/{name}"), || format!("create the Secret {name}"));
    if let Some(found) = client.get_opt(&path).await.with_context(failed)? {
        if Object::of(&found).metadata().labels().get(secrets::LABEL) != Some(&id.name) {
            bail!("the Secret {name} exists and does not belong to this App\nhint: delete it, or pick another name");
        }
        client.delete(&path).await.with_context(failed)?;
    }
    client.create(&collection, secret).await.with_context(failed)?;
    Ok(path)
}
