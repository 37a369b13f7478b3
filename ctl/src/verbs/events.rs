//! `events`: what happened, the latest last.

use anyhow::{Context as _, bail};
use json::{Value, json};
use monitor_api::changes::EventsRequest;
use util::sort::Sort;

use super::pods::text;
use super::watching::{Event, Watch};
use super::{changes, history_time};
use crate::Resource;
use crate::error::Result;
use crate::flags::Args;
use crate::output::table::Widths;
use crate::output::{self, Form, Output, tabs};
use crate::session::{JSON, Query, Session};

pub(super) const FLAGS: &str = "
  -A, --all-namespaces  Use all namespaces
      --for=            Show only the events of this object, as TYPE/NAME
      --types=,         Show only these event types: Normal or Warning
  -w, --watch           After listing, watch for new events
      --history         List events from history, also expired ones and those of deleted objects
      --since=          With --history, start a duration ago, such as 24h or 2d, or at a time, such as 14:05
      --no-headers      Do not print the header line
      --chunk-size=     Fetch lists in pages of this size (default 500); 0 disables paging
";

pub(super) async fn run(args: &Args) -> Result<()> {
    let session = Session::open(args).await?;
    let query = match args.get("for") {
        Some(word) => Query::new().with("fieldSelector", involved(&session, word).await?),
        None => Query::new(),
    };
    for ty in args.all("types") {
        if !["Normal", "Warning"].iter().any(|known| known.eq_ignore_ascii_case(ty)) {
            bail!("valid --types are Normal or Warning");
        }
    }
    let path = match args.on("all-namespaces") {
        true => "/api/v1/events".to_owned(),
        false => format!("/api/v1/namespaces/{}/events", session.namespace),
    };
    let form = match Output::of(args)? {
        Output::Table { .. } => None,
        Output::Objects(form) => Some(form),
    };
    let mut list =
        if args.on("history") { history(&session, args).await? } else { session.list(&path, &query).await? };
    let version = text(&list, "/metadata/resourceVersion").to_owned();
    let mut events = list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default();
    events.retain(|event| is_wanted(event, args));
    events.order_by_key(|event| last_seen(event).to_owned());
    if args.on("watch") {
        return watch(&session, args, (path.as_str(), &query, version.as_str()), events, form.as_ref()).await;
    }
    if events.is_empty() && form.is_none() {
        match args.on("all-namespaces") {
            true => eprintln!("No events found."),
            false => eprintln!("No events found in {} namespace.", session.namespace),
        }
        return Ok(());
    }
    match form {
        Some(form) => {
            let items = events.into_iter().map(typed).collect();
            let list = json!({"apiVersion": "v1", "kind": "EventList", "metadata": {}, "items": Value::Array(items)});
            output::put_exact(&form.text(&list, args)?)
        }
        None => {
            let lines = head(args).into_iter().chain(events.iter().map(|event| row(event, args)));
            let text: String = lines.map(|cells| cells.join("\t") + "\n").collect();
            output::put(&tabs::TABLE.align(&text))
        }
    }
}

/// The events in history, as a list.
async fn history(session: &Session, args: &Args) -> Result<Value> {
    let mut request = EventsRequest {
        namespace: if args.on("all-namespaces") { String::new() } else { session.namespace.clone() },
        from: history_time::flag(args, "since")?.map_or(0, jiff::Timestamp::as_second),
        ..EventsRequest::default()
    };
    if let Some(word) = args.get("for") {
        let (resource, name) = subject(session, word).await?;
        (request.kind, request.name) = (resource.kind.clone(), name.to_owned());
    }
    if let [only] = args.all("types") {
        request.event_type.clone_from(only);
    }
    let response = monitor_api::changes::events(&session.client, &request).await.map_err(changes::failure)?;
    changes::warn(&response.warnings);
    Ok(json!({"items": response.events}))
}

/// The type and name that --for gives.
async fn subject<'a>(session: &'a Session, word: &'a str) -> Result<(&'a Resource, &'a str)> {
    let parts = word.split_once('/').filter(|(ty, name)| !ty.is_empty() && !name.is_empty() && !name.contains('/'));
    let (ty, name) = parts.context("--for must be in resource/name form")?;
    Ok((session.discovery().await?.find(ty)?, name))
}

/// The field selector of an object's events.
async fn involved(session: &Session, word: &str) -> Result<String> {
    let (resource, name) = subject(session, word).await?;
    let version = resource.api_version();
    Ok(format!("involvedObject.kind={},involvedObject.apiVersion={version},involvedObject.name={name}", resource.kind))
}

fn is_wanted(event: &Value, args: &Args) -> bool {
    let types = args.all("types");
    types.is_empty() || types.iter().any(|ty| ty.eq_ignore_ascii_case(text(event, "/type")))
}

fn typed(mut event: Value) -> Value {
    event["apiVersion"] = "v1".into();
    event["kind"] = "Event".into();
    event
}

/// When an event happened the last time.
fn last_seen(event: &Value) -> &str {
    let times = ["/series/lastObservedTime", "/lastTimestamp", "/eventTime"];
    times.into_iter().map(|pointer| text(event, pointer)).find(|time| !time.is_empty()).unwrap_or_default()
}

/// How long ago that was, and how often since when.
pub(super) fn age(event: &Value, now: i64) -> String {
    let since = |pointer: &str| api::printer::since(text(event, pointer), now);
    let first = if text(event, "/eventTime").is_empty() { since("/firstTimestamp") } else { since("/eventTime") };
    let count = |pointer: &str| event.pointer(pointer).and_then(Value::as_i64).unwrap_or(0);
    match (count("/series/count"), count("/count")) {
        (0, count) if count > 1 => format!("{} (x{count} over {first})", since("/lastTimestamp")),
        (0, _) => first,
        (count, _) => format!("{} (x{count} over {first})", since("/series/lastObservedTime")),
    }
}

fn head(args: &Args) -> Option<Vec<String>> {
    if args.on("no-headers") {
        return None;
    }
    let place = args.on("all-namespaces").then_some("NAMESPACE");
    let names = place.into_iter().chain(["LAST SEEN", "TYPE", "REASON", "OBJECT", "MESSAGE"]);
    Some(names.map(str::to_owned).collect())
}

fn row(event: &Value, args: &Args) -> Vec<String> {
    let object = format!("{}/{}", text(event, "/involvedObject/kind"), text(event, "/involvedObject/name"));
    let place = args.on("all-namespaces").then(|| text(event, "/metadata/namespace").to_owned());
    let ty = text(event, "/type").to_owned();
    let message = text(event, "/message").trim().to_owned();
    let cells =
        [age(event, jiff::Timestamp::now().as_second()), ty, text(event, "/reason").to_owned(), object, message];
    place.into_iter().chain(cells).map(|cell| util::terminal::escape(&cell).into_owned()).collect()
}

async fn watch(
    session: &Session,
    args: &Args,
    (path, query, version): (&str, &Query, &str),
    listed: Vec<Value>,
    form: Option<&Form>,
) -> Result<()> {
    let mut widths = Widths::default();
    let mut print = |event: Value| match form {
        Some(form) => output::put_exact(&form.text(&typed(event), args)?),
        None => output::put(&widths.line(&row(&event, args))),
    };
    if form.is_none()
        && let Some(head) = head(args)
    {
        output::put(&Widths::default().line(&head))?;
    }
    for event in listed {
        print(event)?;
    }
    let watch = Watch::open(session, path, query.clone(), version, JSON).await?;
    watch
        .print_each(
            |Event { kind, object }| {
                if kind != "DELETED" && is_wanted(&object, args) { print(object) } else { Ok(()) }
            },
        )
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn how_often_and_since_when() {
        let once = json!({"firstTimestamp": "1970-01-01T00:00:00Z", "lastTimestamp": "1970-01-01T00:00:00Z"});
        let often = json!({
            "firstTimestamp": "1970-01-01T00:00:00Z", "lastTimestamp": "1970-01-01T00:00:50Z", "count": 3,
        });
        let series = json!({
            "eventTime": "1970-01-01T00:00:00.000000Z",
            "series": {"count": 4, "lastObservedTime": "1970-01-01T00:00:55.000000Z"},
        });
        for (event, expected) in [(once, "60s"), (often, "10s (x3 over 60s)"), (series, "5s (x4 over 60s)")] {
            assert_eq!(age(&event, 60), expected);
        }
    }
}
