//! `delete`: by name, selector or file; waits until the objects are gone.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use json::{Value, json};

use super::create::write_query;
use super::wait::until_gone;
use crate::error::{Exit, Result, has_reason, say};
use crate::flags::Args;
use crate::output::{self, DryRun};
use crate::session::Session;
use crate::target::{self, Target};

pub(super) const FLAGS: &str = "
      --grace-period=         Time the object gets to terminate, such as 30s; 0 requires --force
      --force                 Remove the object from the API immediately, without graceful termination
      --now                   Same as --grace-period=1
      --cascade[=background]  How to delete dependents: background (default), foreground or orphan
      --wait                  Wait until the objects are gone (default true)
      --timeout=              How long to wait for all objects (default: no limit)
      --ignore-not-found      Do not fail if an object does not exist
      --raw=                  Send a DELETE request to this API path
  -i, --interactive           List the objects and ask for confirmation first
";

pub(super) async fn run(args: &Args) -> Result<()> {
    let session = Session::open(args).await?;
    if let Some(path) = args.get("raw") {
        return super::raw::send(&session, args, http::Method::DELETE, path).await;
    }
    let options = options(args)?;
    let timeout = args.timeout("timeout")?;
    if args.on("all-namespaces") && !args.on("all") && !args.has("selector") && !args.has("field-selector") {
        bail!("a resource cannot be retrieved by name across all namespaces");
    }
    if args.on("all") && target::has_selector(args) {
        let flag = if target::label_selector(args).is_some() { "selector" } else { "field-selector" };
        bail!("cannot set --all and --{flag} at the same time");
    }
    let targets = target::targets(&session, args, &args.words).await?;
    if targets.is_empty() {
        return output::line("No resources found");
    }
    if args.on("force") {
        eprintln!(
            "Warning: Immediate deletion does not wait for confirmation that the running resource has been \
             terminated. The \
             resource may continue to run on the cluster indefinitely."
        );
    }
    if args.has("namespace") && !args.on("all-namespaces") && targets.iter().any(|it| !it.resource.is_namespaced) {
        eprintln!("Warning: deleting cluster-scoped resources, not scoped to the provided namespace");
    }
    if args.on("interactive") && !confirm(&targets)? {
        return output::line("deletion is cancelled");
    }
    let is_listed = args.on("all") || target::has_selector(args);
    let ignores = if is_listed { args.on_unless_off("ignore-not-found") } else { args.on("ignore-not-found") };
    let mut deleted = Vec::new();
    let mut has_failed = false;
    for target in targets {
        match one(&session, args, &target, &options).await {
            Ok(uid) => deleted.push((target, uid)),
            Err(error) if ignores && has_reason(&error, "NotFound") => {}
            Err(error) => {
                let error = match &target.source {
                    Some(source) => error.context(format!("error when deleting {source:?}")),
                    None => error,
                };
                say(&error);
                has_failed = true;
            }
        }
    }
    if DryRun::of(args)? == DryRun::No {
        suggest_revoking(&session, deleted.iter().map(|(target, _)| target)).await;
    }
    if has_failed || args.failures.has_failed() {
        return Err(Exit(1).into());
    }
    if args.on_unless_off("wait") && DryRun::of(args)? == DryRun::No {
        wait_for_all(&session, &deleted, timeout).await?;
    }
    Ok(())
}

/// Waits until the objects with these UIDs are gone. A user may have the right to delete them and none to read them.
async fn wait_for_all(session: &Session, deleted: &[(Target, String)], timeout: Option<Duration>) -> Result<()> {
    let began = Instant::now();
    for (target, uid) in deleted {
        match until_gone(session, target, uid, timeout.map(|timeout| timeout.saturating_sub(began.elapsed()))).await {
            Err(error) if has_reason(&error, "Forbidden") || has_reason(&error, "MethodNotAllowed") => {
                eprintln!("Warning: cannot wait until {} is gone: {}", target.shown(), crate::error::text(&error));
                break;
            }
            result => result?,
        }
    }
    Ok(())
}

/// Points out that deleting a Node does not shut its machine out, if the cluster can revoke certificates.
async fn suggest_revoking(session: &Session, deleted: impl Iterator<Item = &Target>) {
    let nodes: Vec<&Target> = deleted.filter(|target| target.resource.is("", "Node")).collect();
    let name = match nodes[..] {
        [] => return,
        [node] => node.name.as_str(),
        _ => "NAME",
    };
    let version = session.get("/version").await.unwrap_or_default();
    if version["gitVersion"].as_str().is_some_and(|version| version.contains("+cox")) {
        eprintln!(
            "hint: while cox runs on its machine, a deleted node registers again at once; a drained one then stays \
             cordoned until cox restarts there. To keep it out, run `sudo cox access revoke node {name}` on a server"
        );
    }
}

/// Warns that an object which was just applied is about to disappear.
pub(super) fn warn_if_terminating(target: &Target, object: &Value) {
    if object.pointer("/metadata/deletionTimestamp").is_some_and(|time| time.as_str().is_some()) {
        eprintln!("Warning: Detected changes to resource {} which is currently being deleted.", target.name);
    }
}

/// Lists the objects and asks whether to delete them. Anything but `y`, including end of input, means no.
fn confirm(targets: &[Target]) -> Result<bool> {
    let names: String = targets.iter().map(|target| target.shown() + "\n").collect();
    let count = targets.len();
    output::line(format!("You are about to delete the following {count} resource(s):"))?;
    output::put(&format!("{names}Do you want to continue? (y/N): "))?;
    let mut reply = String::new();
    std::io::stdin().read_line(&mut reply).context("read the confirmation from standard input")?;
    Ok(reply.trim().eq_ignore_ascii_case("y"))
}

/// `DeleteOptions` as the flags say.
fn options(args: &Args) -> Result<Value> {
    // A negative period stands for none.
    let period = args.whole_seconds("grace-period")?.filter(|seconds| *seconds >= 0);
    let grace = match (period, args.on("now"), args.on("force")) {
        (Some(_), true, _) => bail!("--now and --grace-period cannot be specified together"),
        (Some(0), _, false) => Some(1),
        (Some(1..), _, true) | (None, true, true) => {
            bail!("--force and --grace-period greater than 0 cannot be specified together")
        }
        (Some(seconds), ..) => Some(seconds),
        (None, true, _) => Some(1),
        (None, _, true) => Some(0),
        (None, ..) => None,
    };
    delete_options(args, grace)
}

/// `DeleteOptions` with the propagation policy of --cascade.
fn delete_options(args: &Args, grace: Option<i64>) -> Result<Value> {
    let propagation = match args.get("cascade") {
        None | Some("background" | "true") => "Background",
        Some("foreground") => "Foreground",
        Some("orphan" | "false") => "Orphan",
        Some(other) => {
            bail!("invalid cascade value ({other}). Must be \"background\", \"foreground\", or \"orphan\"")
        }
    };
    let mut options = json!({"propagationPolicy": propagation});
    if let Some(seconds) = grace {
        options["gracePeriodSeconds"] = seconds.into();
    }
    Ok(options)
}

/// How `apply`, `replace` and `run` delete objects: --cascade, --grace-period and --timeout.
pub(super) struct Deletion {
    options: Value,
    timeout: Option<Duration>,
}

impl Deletion {
    pub(super) fn from_flags(args: &Args) -> Result<Self> {
        let mut options = delete_options(args, args.whole_seconds("grace-period")?.filter(|seconds| *seconds >= 0))?;
        if args.get("dry-run") == Some("server") {
            options["dryRun"] = json!(["All"]);
        }
        Ok(Self { options, timeout: args.timeout("timeout")? })
    }

    /// Deletes an object, and if `waits` returns only once it is gone. A missing object is not an error.
    pub(super) async fn delete(&self, session: &Session, target: &Target, waits: bool) -> Result<()> {
        match session.delete(&target.path(), &self.options).await {
            Ok(response) if waits => until_gone(session, target, deleted_uid(&response), self.timeout).await,
            Err(error) if !has_reason(&error, "NotFound") => Err(error),
            _ => Ok(()),
        }
    }
}

/// The UID in the response to a deletion: a Status, or the object if it is not gone yet.
fn deleted_uid(response: &Value) -> &str {
    let uid = response.pointer("/details/uid").or_else(|| response.pointer("/metadata/uid"));
    uid.and_then(Value::as_str).unwrap_or_default()
}

/// `pod "web" deleted from default namespace`
pub(super) fn said(target: &Target, how: &str) -> String {
    let place = match target.namespace.as_str() {
        "" => String::new(),
        namespace => format!(" from {namespace} namespace"),
    };
    format!("{} {:?} {how}{place}", target.resource.kind_name(), target.name)
}

/// Deletes one object and tells of it; returns its uid.
async fn one(session: &Session, args: &Args, target: &Target, options: &Value) -> Result<String> {
    let dry = DryRun::of(args)?;
    let answer = match dry {
        DryRun::Client => Value::Null,
        DryRun::Server => {
            let mut options = options.clone();
            options["dryRun"] = json!(["All"]);
            session.delete(&target.path(), &options).await?
        }
        DryRun::No => session.delete(&target.path(), options).await?,
    };
    let suffix = match dry {
        DryRun::No => "",
        DryRun::Client => " (dry run)",
        DryRun::Server => " (server dry run)",
    };
    let how = if args.on("force") { "force deleted" } else { "deleted" };
    if args.get("output") == Some("name") {
        output::line(target.shown())?;
    } else {
        output::line(format!("{}{suffix}", said(target, how)))?;
    }
    Ok(deleted_uid(&answer).to_owned())
}

/// Replaces an object that cannot be changed.
pub(super) async fn and_create_again(session: &Session, args: &Args, target: &Target, wanted: &Value) -> Result<Value> {
    Deletion::from_flags(args)?.delete(session, target, true).await?;
    let query = write_query(args, DryRun::No, "kubectl-client-side-apply")?;
    let path = query.on(&target.resource.path(&target.namespace));
    super::create::send(session, &path, wanted).await.context("recreate the object")
}
