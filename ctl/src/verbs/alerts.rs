//! `cox alerts`: receivers, silences, and the alerts that are firing.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use monitor_alerts::manage::{self, IfExists};
use monitor_alerts::{AlertView, Kind, Overview, Receiver, Subject, Target};
use util::terminal::escape_line;

use crate::error::{Exit, Result, usage};
use crate::flags::Args;
use crate::session::Session;
use crate::{output, target};

pub(super) const ADD_FLAGS: &str = "
      --name=        Name of the receiver (default: its type)
      --token-file=  File with a bearer token for the receiver
      --ca-file=     File with the CA certificates to trust for the receiver, in PEM
      --replace      Replace a receiver of the same name, and keep its queue
";
pub(super) const LIST_FLAGS: &str = "
  -o, --output=  Output format: wide (with each chain of causes) or json
";
pub(super) const SET_FLAGS: &str = "
      --grace=         How long a problem must last before it is sent (initially 5m)
      --cluster-name=  Name of this cluster in its alerts
";
pub(super) const SILENCE_FLAGS: &str = "
      --for=      Duration of the silence, such as 30m or 48h (default: 2h)
      --all       Silence all alerts, also later ones: those about TYPE/NAME, or else those in all namespaces
      --comment=  Reason for the silence
";

const DEFAULT_SILENCE: Duration = Duration::from_secs(2 * 3600);
/// Of a file with a URL, a token or certificates.
const MAX_FILE: u64 = 1 << 20;

/// No message repeats the arguments, because the URL is a secret.
pub(super) async fn add(args: &Args) -> Result<()> {
    let [kind, url] = args.words.as_slice() else { return Err(usage("alerts add", "expected a type and a URL")) };
    let kind = Kind::parse(kind)?;
    let file = |flag: &str| match args.get(flag) {
        None => Ok(String::new()),
        Some(path) => read(std::fs::File::open(path)).with_context(|| format!("read the file of --{flag}")),
    };
    let (token, ca) = (file("token-file")?, file("ca-file")?);
    let url = match url.as_str() {
        "-" => read(Ok(std::io::stdin())).context("read the URL from standard input")?,
        url => url.to_owned(),
    };
    if args.has("token") && token.is_empty() {
        eprintln!("Warning: --token is for the API server; the receiver's token goes in --token-file");
    }
    let (name, receiver) = (args.get("name").unwrap_or(kind.name()), Receiver { kind, url, token, ca });
    let if_exists = if args.on("replace") { IfExists::Replace } else { IfExists::Fail };
    manage::add(&Session::open(args).await?.client, name, &receiver, if_exists).await?;
    output::line(format!("receiver {name} added: {}\nTo check it: cox alerts test {name}", receiver.redacted_url()))
}

fn read(source: std::io::Result<impl std::io::Read>) -> Result<String> {
    let text = util::text::read_from(source?, MAX_FILE)?;
    ensure!(!text.trim().is_empty(), "it is empty");
    Ok(text.trim().to_owned())
}

pub(super) async fn remove(args: &Args) -> Result<()> {
    let [name] = args.words.as_slice() else { return Err(usage("alerts remove", "expected the name of a receiver")) };
    manage::remove(&Session::open(args).await?.client, name).await?;
    output::line(format!("receiver {name} removed"))
}

pub(super) async fn set(args: &Args) -> Result<()> {
    let (grace, cluster_name) = (args.get("grace"), args.get("cluster-name"));
    if !args.words.is_empty() || grace.or(cluster_name).is_none() {
        return Err(usage("alerts set", "expected --grace or --cluster-name, and no arguments"));
    }
    manage::set(&Session::open(args).await?.client, grace, cluster_name).await?;
    output::line("alert settings updated")
}

pub(super) async fn test(args: &Args) -> Result<()> {
    let results = manage::test(&Session::open(args).await?.client, &args.words).await?;
    for result in &results {
        match &result.error {
            None => output::line(format!("receiver {} accepted the test", result.receiver))?,
            Some(error) => eprintln!("error: cannot send to receiver {}: {}", result.receiver, escape_line(error)),
        }
    }
    if results.iter().any(|result| result.error.is_some()) { Err(Exit(1).into()) } else { Ok(()) }
}

pub(super) async fn silence(args: &Args) -> Result<()> {
    let duration = args.get("for").map_or(Ok(DEFAULT_SILENCE), util::duration::parse_flag);
    let duration = duration.map_err(|error| usage("alerts silence", format!("invalid --for: {error}")))?;
    let comment = args.get("comment").unwrap_or_default();
    let session = Session::open(args).await?;
    let target = silence_target(args, &session).await?;
    let alerts = monitor_alerts::overview(&session.client).await?.alerts;
    let covered: Vec<&AlertView> = alerts.iter().filter(|it| target.covers(&it.object, &it.fingerprint)).collect();
    let span = util::duration::display(duration);
    // A user who names a failing object means its current failure. A later one must still be sent.
    let names_one_object = matches!(&target, Target::Object(object) if object.kind != "Namespace");
    if names_one_object && !args.on("all") && !covered.is_empty() {
        for alert in covered {
            let only = Target::Fingerprint(alert.fingerprint.clone());
            let id = manage::silence(&session.client, &only, duration, comment).await?;
            output::line(format!("silence {id} added: {only}, for {span}: {}", escape_line(&alert.summary)))?;
        }
        return output::line(format!("This does not cover a different failure of {target}; --all would."));
    }
    let id = manage::silence(&session.client, &target, duration, comment).await?;
    let plural = if covered.len() == 1 { "" } else { "s" };
    let later = if matches!(target, Target::Fingerprint(_)) { "" } else { ", and all later ones" };
    let covers = format!("it covers {} current alert{plural}{later}", covered.len());
    output::line(format!("silence {id} added: {target}, for {span}; {covers}"))?;
    if names_one_object && covered.is_empty() && !alerts.is_empty() {
        eprintln!(
            "Warning: the current alerts are about other objects, and are not covered: see `cox alerts list`. \
             `cox alerts unsilence {id}` ends this silence"
        );
    }
    Ok(())
}

async fn silence_target(args: &Args, session: &Session) -> Result<Target> {
    let is_fingerprint = |word: &str| word.len() == 16 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    match (args.words.as_slice(), args.on("all")) {
        ([], true) if session.is_namespace_given => {
            bail!("--all covers all namespaces\nhint: for one, run `cox alerts silence namespace/NAME`")
        }
        ([], true) => Ok(Target::All),
        ([word], false) if is_fingerprint(word) => Ok(Target::Fingerprint(word.to_ascii_lowercase())),
        ([word], _) if word.contains('/') => {
            let named = target::named(session, &args.words).await?.pop().context("no object was named")?;
            let (resource, name) = (named.resource, named.names.concat());
            ensure!(name.len() <= 253, "the object's name is longer than 253 bytes");
            let namespace = if resource.is_namespaced { session.namespace.as_str() } else { "" };
            let kind = diagnose::kind_name(&resource.api_version(), &resource.kind);
            Ok(Target::Object(Subject::new(&kind, namespace, &name)))
        }
        _ => Err(usage("alerts silence", "expected one of TYPE/NAME, a fingerprint from `cox alerts list`, or --all")),
    }
}

pub(super) async fn unsilence(args: &Args) -> Result<()> {
    let [id] = args.words.as_slice() else { return Err(usage("alerts unsilence", "expected the ID of a silence")) };
    manage::unsilence(&Session::open(args).await?.client, id).await?;
    output::line(format!("silence {id} ended"))
}

pub(super) async fn list(args: &Args) -> Result<()> {
    let format = args.get("output");
    if !args.words.is_empty() {
        return Err(usage("alerts list", "expected no arguments"));
    }
    if let Some(other) = format.filter(|format| !["json", "wide"].contains(format)) {
        return Err(usage("alerts list", format!("unknown output format {other:?}: use wide or json")));
    }
    let session = Session::open(args).await?;
    let mut overview = monitor_alerts::overview(&session.client).await?;
    if session.is_namespace_given {
        overview.alerts.retain(|alert| alert.object.namespace == session.namespace);
    }
    match format {
        Some("json") => output::put(&output::to_json(&json::to_value(&overview).context("write JSON")?)?),
        _ => output::put(&to_text(&overview, format.is_some(), jiff::Timestamp::now().as_second())),
    }
}

fn to_text(overview: &Overview, is_wide: bool, now: i64) -> String {
    let mut sections: Vec<String> = Vec::new();
    let age = |time: &str| api::printer::since(time, now);
    if overview.receivers.is_empty() {
        sections.push("Alerts are off, because there is no receiver. Add one with `cox alerts add TYPE URL`.\n".into());
    } else if overview.alerts.is_empty() {
        sections.push(format!("No alerts. A problem is sent once it has lasted for {}.\n", overview.grace));
    }
    let alerts = overview.alerts.iter().map(|it| {
        let (state, severity, object) = (it.state.name(), it.severity.name(), it.object.to_string());
        row(&[&it.fingerprint, state, severity, &age(&it.since), &object, &it.summary])
    });
    sections.extend(table("ALERT\tSTATE\tSEVERITY\tAGE\tOBJECT\tSUMMARY", alerts.collect()));
    let described = overview.alerts.iter().filter(|_| is_wide);
    sections.extend(described.map(|alert| format!("{}:\n{}\n", alert.fingerprint, alert.description)));
    let silences = overview.silences.iter().map(|it| row(&[&it.id, &it.target, &it.until, &it.comment]));
    sections.extend(table("SILENCE\tCOVERS\tUNTIL\tCOMMENT", silences.collect()));
    let receivers = overview.receivers.iter().map(|it| {
        let status = it.failing_since.as_ref().map_or("ok".to_owned(), |since| format!("failing for {}", age(since)));
        row(&[&it.name, &it.kind, &it.url, &it.queued.to_string(), &status])
    });
    sections.extend(table("RECEIVER\tTYPE\tURL\tQUEUED\tSTATUS", receivers.collect()));
    if !overview.problems.is_empty() {
        sections.push(overview.problems.iter().map(|line| format!("problem: {}\n", escape_line(line))).collect());
    }
    sections.join("\n")
}

fn row(cells: &[&str]) -> String {
    cells.iter().map(|cell| escape_line(cell).replace('\t', " ")).collect::<Vec<String>>().join("\t") + "\n"
}

/// `None` without rows.
fn table(heading: &str, rows: String) -> Option<String> {
    (!rows.is_empty()).then(|| crate::align_table(&format!("{heading}\n{rows}")))
}
