//! `/logs/?query=…` (KEP-2258): what a service of the node has logged, from the journal or else from its file.

use std::process::Stdio;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use http::StatusCode;
use http_body_util::{StreamBody, combinators::UnsyncBoxBody};
use hyper::body::Frame;
use jiff::Timestamp;
use tokio::process::Command;
use tokio_util::io::ReaderStream;

use super::route::{Answer, Query, text};
use super::system_logs;

const PATIENCE: Duration = Duration::from_secs(30);
const MOST_SERVICES: usize = 4;
const PARAMETERS: [&str; 6] = ["query", "sinceTime", "untilTime", "boot", "tailLines", "pattern"];

#[derive(Debug, PartialEq)]
enum Wanted {
    File(String),
    /// With journalctl's options.
    Services(Vec<String>, Vec<String>),
}

pub(super) fn is_one(query: &Query) -> bool {
    PARAMETERS.iter().any(|name| !query.all(name).is_empty())
}

pub(super) async fn serve(path: &[&str], query: &Query) -> Answer {
    if !path.is_empty() {
        return text(StatusCode::NOT_ACCEPTABLE, "path not allowed in query mode\n");
    }
    match wanted(query) {
        Err(why) => text(StatusCode::NOT_ACCEPTABLE, why + "\n"),
        Ok(Wanted::File(file)) => system_logs::serve(&[file.trim_start_matches('/')]).await,
        Ok(Wanted::Services(services, options)) => of_services(services, &options).await,
    }
}

fn wanted(query: &Query) -> Result<Wanted, String> {
    let mut names = query.all("query");
    names.retain(|name| !name.trim().is_empty());
    let options = options(query)?;
    let invalid = |why: &str| Err(format!("query: Invalid value: {names:?}: {why}"));
    let is_safe = |name: &String| name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:@".contains(c));
    match (names.iter().filter(|name| name.contains(['/', '\\'])).count(), names.len()) {
        (_, 0) => Err("query: Required value: cannot be empty with options".to_owned()),
        (0, count) if count > MOST_SERVICES => Err(format!("query: Too many: {count}: must have at most 4 items")),
        (0, _) if names.iter().all(is_safe) => Ok(Wanted::Services(names, options)),
        (0, _) => invalid("input contains unsupported characters"),
        (1, 1) if options.is_empty() => Ok(Wanted::File(names.remove(0))),
        (1, 1) => invalid("cannot specify file with options"),
        (files, all) if files < all => invalid("cannot specify a file and service"),
        _ => invalid("cannot specify more than one file"),
    }
}

fn options(query: &Query) -> Result<Vec<String>, String> {
    let mut options = Vec::new();
    for name in &PARAMETERS[1..] {
        let Some(value) = query.all(name).into_iter().find(|value| !value.is_empty()) else { continue };
        let time = value.parse::<Timestamp>().map(Timestamp::as_second).map_err(|_| "invalid time format");
        let number = |least, most, rule| value.parse::<i32>().ok().filter(|it| (least..=most).contains(it)).ok_or(rule);
        let option = match *name {
            "sinceTime" => time.map(|at| format!("--since=@{at}")),
            "untilTime" => time.map(|at| format!("--until=@{at}")),
            "boot" => number(i32::MIN, 0, "must be less than 1").map(|boot| format!("--boot={boot}")),
            "tailLines" => {
                number(0, 100_000, "must be between 0 and 100000, inclusive").map(|n| format!("--lines={n}"))
            }
            _ => regex::Regex::new(&value).map(|_| format!("--grep={value}")).map_err(|_| "error parsing regexp"),
        };
        options.push(option.map_err(|why| format!("{name}: Invalid value: {value:?}: {why}"))?);
    }
    Ok(options)
}

async fn of_services(services: Vec<String>, options: &[String]) -> Answer {
    // A node without a journal has files alone.
    let units = tokio::time::timeout(PATIENCE, journalctl().args(["--field", "_SYSTEMD_UNIT"]).output()).await;
    let units = units.ok().and_then(Result::ok).map(|said| said.stdout).unwrap_or_default();
    let units = String::from_utf8_lossy(&units);
    let is_unit = |name: &String| units.lines().any(|unit| unit == name || unit.strip_suffix(".service") == Some(name));
    let (units, others): (Vec<_>, Vec<_>) = services.into_iter().partition(is_unit);
    let mut parts = Vec::from_iter((!units.is_empty()).then(|| journal(&units, options)));
    for service in others {
        parts.push(file(&service, options).await);
    }
    let frames = futures::stream::iter(parts).flat_map(|part| http_body_util::BodyStream::new(part.into_body()));
    text(StatusCode::OK, "").map(|_| UnsyncBoxBody::new(StreamBody::new(frames)))
}

fn journalctl() -> Command {
    let mut command = Command::new("journalctl");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    command
}

fn journal(units: &[String], options: &[String]) -> Answer {
    let mut command = journalctl();
    command.args(["--utc", "--no-pager", "--output=short-precise"]).args(options);
    let child = command.args(units.iter().map(|unit| format!("--unit={unit}"))).spawn().ok();
    let Some((output, child)) = child.and_then(|mut child| Some((child.stdout.take()?, child))) else {
        return text(StatusCode::OK, "\nerror: journal output not available\n");
    };
    let late = async move {
        tokio::time::sleep(PATIENCE).await;
        drop(child);
    };
    Answer::new(UnsyncBoxBody::new(StreamBody::new(ReaderStream::new(output).map_ok(Frame::data).take_until(late))))
}

async fn file(service: &str, options: &[String]) -> Answer {
    if !options.is_empty() {
        let why = format!("\noptions present and query resolved to log files for [{service}]\n");
        return text(StatusCode::OK, why + "try without specifying options\n");
    }
    for name in [service.to_owned(), format!("{service}.log"), format!("{service}/{service}.log")] {
        if std::path::Path::new(system_logs::ROOT).join(&name).is_file() {
            return system_logs::serve(&[&name]).await;
        }
    }
    text(StatusCode::OK, format!("\nlog not found for {service}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_become_options_or_are_refused() {
        let of = |text: &str| wanted(&Query::parse(text));
        let options = ["--since=@60", "--lines=3", "--grep=-x"].map(str::to_owned).into();
        let asked = of("query=cox&tailLines=3&pattern=-x&sinceTime=1970-01-01T00:01:00Z");
        assert_eq!(asked, Ok(Wanted::Services(vec!["cox".into()], options)));
        assert_eq!(of("query=/a.log"), Ok(Wanted::File("/a.log".into())));
        for wrong in
            ["boot=0", "query=a;b", "query=/a&query=b", "query=/a&boot=0", "query=a&boot=1", "query=a&pattern=("]
        {
            assert!(of(wrong).is_err(), "{wrong}");
        }
    }
}
