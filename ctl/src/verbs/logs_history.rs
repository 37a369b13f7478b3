//! `logs --history`: the merged logs of all Pods of a workload, deleted ones included.

use std::io::{BufWriter, Write as _};

use anyhow::bail;
use futures::{FutureExt as _, StreamExt as _};
use monitor_api::logs::{Item, Line, Request};

use super::{changes, history_time, logs_resume, pods};
use crate::error::{Result, usage};
use crate::flags::Args;
use crate::session::Session;

pub(super) async fn run(session: &Session, args: &Args) -> Result<()> {
    let has_prefix = args.on("prefix") || args.on("all-pods");
    let has_time = args.on("timestamps");
    let mut remaining = match args.number("limit-bytes")? {
        Some(bytes) if bytes <= 0 => bail!("--limit-bytes must be greater than 0"),
        bytes => bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX),
    };
    let request = request(session, args).await?;
    let client = &session.client;
    let get = |request: Request| {
        let client = client.clone();
        async move { monitor_api::logs::get(&client, &request).await }.boxed()
    };
    let mut items = logs_resume::search(&get, &request).await?;
    let mut output = BufWriter::new(std::io::stdout());
    let mut is_empty = true;
    while remaining > 0 {
        let item = if let Some(item) = items.next().now_or_never() {
            item
        } else {
            output.flush()?;
            items.next().await
        };
        match item.transpose()? {
            Some(Item::Line(line)) => {
                let text = format_line(&line, has_prefix, has_time);
                let length = text.len().min(remaining);
                output.write_all(&text.as_bytes()[..length])?;
                (remaining, is_empty) = (remaining - length, false);
            }
            Some(Item::Warning(warning)) => {
                output.flush()?;
                changes::warn(&[warning]);
            }
            None => break,
        }
    }
    output.flush()?;
    if is_empty && request.tail != Some(0) {
        eprintln!("No log lines found in {} namespace.", session.namespace);
    }
    Ok(())
}

fn format_line(line: &Line, has_prefix: bool, has_time: bool) -> String {
    let prefix = if has_prefix { format!("[pod/{}/{}] ", line.pod, line.container) } else { String::new() };
    match jiff::Timestamp::from_nanosecond(i128::from(line.time)) {
        Ok(time) if has_time => format!("{prefix}{time:.9} {}\n", line.text),
        _ => format!("{prefix}{}\n", line.text),
    }
}

async fn request(session: &Session, args: &Args) -> Result<Request> {
    let mut request = Request {
        namespace: session.namespace.clone(),
        selector: args.get("selector").unwrap_or_default().to_owned(),
        container: args.get("container").unwrap_or_default().to_owned(),
        grep: args.get("grep").unwrap_or_default().to_owned(),
        from: start(args)?,
        tail: match args.number("tail")? {
            None | Some(-1) => None,
            Some(lines) if lines < 0 => bail!("--tail must be greater than or equal to -1"),
            Some(lines) => Some(u32::try_from(lines).unwrap_or(u32::MAX)),
        },
        ..Request::default()
    };
    let word = match args.words.as_slice() {
        [] if !request.selector.is_empty() => return Ok(request),
        [_, ..] if !request.selector.is_empty() => bail!("only a selector (-l) or a POD name is allowed"),
        [word] => word,
        [_, _] if args.has("container") || args.on("all-containers") => {
            bail!("only one of -c, --all-containers or an inline [CONTAINER] arg is allowed")
        }
        [word, container] => {
            request.container.clone_from(container);
            word
        }
        _ => return Err(usage("logs", "--history takes one POD or TYPE/NAME, or a selector (-l)")),
    };
    // The object is not read, because it may have been deleted.
    let target = pods::pod_or_owner(session, word).await?;
    let resource = &target.resource;
    let kinds = "Pod Service Deployment ReplicaSet StatefulSet DaemonSet Job CronJob ReplicationController";
    let is_built_in = !resource.group.contains('.') || resource.group.ends_with(".k8s.io");
    if is_built_in && !kinds.split(' ').any(|kind| kind == resource.kind) {
        bail!("cannot get the logs of {word}: a {} has no Pods of its own", resource.kind);
    }
    if target.name.is_empty() {
        bail!("{word:?} has no name; use TYPE/NAME");
    }
    Ok(Request { kind: resource.kind.clone(), name: target.name, ..request })
}

/// The start of the time range, in seconds since 1970.
fn start(args: &Args) -> Result<i64> {
    match (args.get("since"), args.get("since-time")) {
        (Some(_), Some(_)) => bail!("at most one of --since and --since-time may be specified"),
        (Some(_), None) => Ok(history_time::flag(args, "since")?.map_or(0, jiff::Timestamp::as_second)),
        (None, Some(text)) => api::time::parse_rfc3339(text).map_err(anyhow::Error::msg),
        (None, None) => Ok(0),
    }
}
