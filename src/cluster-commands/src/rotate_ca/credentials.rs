//! The credentials beyond the machines' own: lists those that depend on the old keys, and replaces the shared ones.

use ::access::{Listed, Source};
use anyhow::{Context as _, Result};
use authorities::Rotation;
use client::Objects;
use client::objects::{collection, optional, path, with_query};
use control_plane::request::Request;
use host::progress::{note, say};
use jiff::Timestamp;
use json::{Value, json};
use keys::rotation as encryption;
use keys::token::NAMESPACE;
use views::core::v1::{Pod, Secret};

use super::machines::Machines;
use crate::session::Session;
use crate::{secrets, token};

const ACCOUNT_TOKEN: &str = "kubernetes.io/service-account-token";
const PAGE_SIZE: u32 = 200;

async fn secrets_of_type(api: &Objects, namespace: Option<&str>, kind: &str) -> Result<Vec<Value>> {
    let path = with_query(&collection("v1", namespace, "secrets"), "fieldSelector", &format!("type={kind}"));
    api.list(&path).await.with_context(|| format!("list the Secrets of type {kind}"))
}

fn full_name(object: &Value) -> String {
    let metadata = views::Object::of(object).metadata();
    format!("{}/{}", metadata.namespace(), metadata.name())
}

/// Deletes all join tokens. The keys of a server token are garbage-collected with it.
pub async fn delete_join_tokens(api: &Objects) -> Result<()> {
    for secret in secrets_of_type(api, Some(NAMESPACE), token::TYPE).await? {
        let name = Secret::of(&secret).metadata().name();
        api.delete(&path("v1", Some(NAMESPACE), "secrets", name))
            .await
            .with_context(|| format!("delete Secret {name}"))?;
        say(&format!("deleted the join token {}", name.trim_start_matches("bootstrap-token-")));
    }
    Ok(())
}

/// Replaces what a holder of the old keys could read until they were dropped.
pub async fn replace_shared_secrets(session: &Session, api: &Objects) -> Result<()> {
    delete_join_tokens(api).await?;
    for secret in secrets_of_type(api, None, ACCOUNT_TOKEN).await? {
        let (metadata, name) = (Secret::of(&secret).metadata(), full_name(&secret));
        let path = path("v1", Some(metadata.namespace()), "secrets", metadata.name());
        // The token controller fills it in again.
        match optional(api.merge_patch(&path, &json!({"data": {"token": null}})).await) {
            Ok(_) => say(&format!("replaced the token in Secret {name}")),
            // An immutable Secret, or a policy of its namespace, must not hold up the rotation.
            Err(error) if [400, 403, 422].into_iter().any(|code| client::error::has_code(&error, code)) => {
                note(&format!("warning: recreate Secret {name}, whose token cannot be replaced: {error}"));
            }
            Err(error) => return Err(error).with_context(|| format!("replace the token in Secret {name}")),
        }
    }
    // The key of an unfinished rotation may date from before the old CAs were dropped, so another one follows it.
    let last: Option<encryption::Rotation> = session.call(&Request::Rotation).await?;
    if last.is_some_and(|last| last.phase != encryption::Phase::Complete) {
        secrets::rotate::rotate(session).await?;
    }
    say("replacing the encryption key");
    secrets::rotate::rotate(session).await
}

/// Prints what stops working when the old keys are dropped.
pub async fn list_dependents(session: &Session, api: &Objects, rotation: &Rotation, reissued: Timestamp) -> Result<()> {
    let mut pods = Vec::new();
    let mut visit = |pod: &Value| pods.extend(may_hold_old_keys(Pod::of(pod), reissued).then(|| full_name(pod)));
    api.for_each("/api/v1/pods", PAGE_SIZE, &mut visit).await.context("list the Pods")?;
    let tokens: Vec<String> = secrets_of_type(api, None, ACCOUNT_TOKEN).await?.iter().map(full_name).collect();
    let mut users = issued_by(session, rotation.former.last().map_or("", String::as_str)).await?;
    users.retain(|it| !it.record.user.starts_with("system:node:"));
    let mut users: Vec<String> = users.iter().map(describe).collect();
    users.push("copies of the administrator's kubeconfig, and certificates that an older cox issued".to_owned());
    print_list("These Pods started with the old CA and token. Restart those that use the Kubernetes API:", &pods);
    print_list("These Secrets get a new token in the last phase. Then update the copies of the old one:", &tokens);
    print_list("These certificates stop working. Replace them with `cox kubeconfig create` or `merge`:", &users);
    say("");
    Ok(())
}

/// Whether a container has had a service account token since before `reissued`. The kubelet updates its files, but
/// most clients read the CA only once.
fn may_hold_old_keys(pod: Pod<'_>, reissued: Timestamp) -> bool {
    let mut sources = pod.spec().volumes().iter().flat_map(|volume| volume.projected().sources().iter());
    let mut containers = pod.status().container_statuses().iter().chain(pod.status().init_container_statuses().iter());
    sources.any(|source| source.service_account_token().is_set())
        && containers.any(|it| it.state().running().started_at().parse::<Timestamp>().is_ok_and(|at| at <= reissued))
}

/// Prints what is left to the administrator.
pub async fn conclude(session: &Session, rotation: &Rotation, machines: &Machines<'_>) -> Result<()> {
    let issued: Vec<String> = issued_by(session, &rotation.ca).await?.iter().map(describe).collect();
    say("\nThe CA is rotated.");
    print_list(
        "These certificates were issued meanwhile. Revoke any that you do not know with `cox access revoke`:",
        &issued,
    );
    print_list(
        "These nodes were left out. Start each with a token from `cox token create`; it keeps its volumes:",
        &machines.excluded(&rotation.id).into_iter().map(str::to_owned).collect::<Vec<_>>(),
    );
    let (mut removed, servers) = (rotation.recipients.clone(), machines.server_names());
    removed.retain(|name| !servers.contains(name));
    print_list("These servers left with the NEW keys. If one is lost or stolen, rotate again:", &removed);
    say(
        "\nTake a new backup with `cox backup save`, and update your kubeconfig with `cox kubeconfig merge`.\nIf the old \
         keys have leaked, change the values of all Secrets, because their holder could read them.\nAlso look for \
         workloads, service accounts, role bindings and nodes that you did not create.\nService account tokens that \
         were requested meanwhile stay valid, and are in no list; recreate an account to end them.",
    );
    Ok(())
}

/// The valid certificates of a CA, except those that the servers issue for themselves.
async fn issued_by(session: &Session, ca: &str) -> Result<Vec<Listed>> {
    let mut all = crate::access::certificates(session).await?;
    all.retain(|it| !it.revoked && it.record.issuer == ca && it.record.source != Source::Server);
    Ok(all)
}

fn describe(listed: &Listed) -> String {
    let record = &listed.record;
    let groups = if record.groups.is_empty() { String::new() } else { format!(" in {}", record.groups.join(", ")) };
    let used = listed.last_used.map(|at| format!(", last used {at}")).unwrap_or_default();
    format!("{}{groups} (certificate {}{used})", record.user, record.id).replace('\n', "\\n")
}

fn print_list(title: &str, items: &[String]) {
    if !items.is_empty() {
        say(&format!("\n{title}\n  {}", items.join("\n  ")));
    }
}
