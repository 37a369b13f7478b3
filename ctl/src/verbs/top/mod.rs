//! `cox top --since`: usage history in the terminal. Without that flag, `top` is kubectl's.

mod draw;

use monitor_api::Warning;
use monitor_api::usage::{Request, Response};

use super::changes::warn;
use super::{VERBS, api, help, history_time};
use crate::error::{Result, usage};
use crate::flags::Args;
use crate::output;
use crate::session::Session;

pub(super) const HISTORY_FLAGS: &str = "
      --since=   Draw the usage history since this time, such as 24h, 7d or 14:05
  -o, --output=  Print the series of --since as json
";

pub(super) const FLAGS: &str = "
  -A, --all-namespaces  Use all namespaces
      --no-headers      Do not print the header line
      --sort-by=        Sort by cpu or memory
";

/// The values in a table's row, in the charts of one object, and in JSON.
const ROW_POINTS: u32 = 16;
const CHART_POINTS: u32 = 60;
const JSON_POINTS: u32 = 240;

pub(super) async fn node(args: &Args) -> Result<()> {
    if args.has("since") { of_kind(args, "Node").await } else { api::top_node(args).await }
}

pub(super) async fn pod(args: &Args) -> Result<()> {
    if args.has("since") { of_kind(args, "Pod").await } else { api::top_pod(args).await }
}

/// `top` with any other type, or with none.
pub(super) async fn any(args: &Args) -> Result<()> {
    if !args.has("since") {
        return match args.words.first() {
            None => {
                let verb = VERBS.iter().find(|verb| verb.name == args.verb);
                output::put(&verb.map(help::verb_help).unwrap_or_default())
            }
            Some(word) if ["pod", "pods", "po", "node", "nodes", "no"].contains(&word.as_str()) => {
                Err(usage("top", format!("flags must follow `top {word}`")))
            }
            Some(word) if word.contains('/') || word.starts_with("workload") || word.starts_with("ingress") => {
                Err(usage("top", format!("`top {word}` requires --since, such as --since=1h")))
            }
            Some(word) => super::unknown(&["top".to_owned(), word.clone()], &args.words[1..]),
        };
    }
    let (word, name) = match args.words.as_slice() {
        [] => return overview(&History::open(args).await?).await,
        [word] => word.split_once('/').unwrap_or((word, "")),
        [word, name] if !word.contains('/') => (word.as_str(), name.as_str()),
        _ => return Err(usage("top", "expected TYPE, TYPE NAME or TYPE/NAME")),
    };
    let history = History::open(args).await?;
    let kind = match word {
        "workload" | "workloads" => "Workload",
        _ => &history.session.discovery().await?.find(word)?.kind,
    };
    history.show(kind, name).await
}

async fn of_kind(args: &Args, kind: &str) -> Result<()> {
    if args.words.len() > 1 {
        return Err(usage(&args.verb, "expected at most one name"));
    }
    History::open(args).await?.show(kind, args.words.first().map_or("", String::as_str)).await
}

/// Nodes, workloads and Ingresses, as far as the user may read them.
async fn overview(history: &History<'_>) -> Result<()> {
    let kinds = [("nodes", "Node"), ("workloads", "Workload"), ("ingresses", "Ingress")];
    let responses = futures::future::join_all(kinds.map(|(_, kind)| history.fetch(kind, ""))).await;
    let (mut sections, mut refusals): (Vec<(&str, Response)>, Vec<monitor_api::Error>) = (Vec::new(), Vec::new());
    for ((key, _), response) in kinds.into_iter().zip(responses) {
        match response {
            Ok(response) => sections.push((key, response)),
            Err(error @ monitor_api::Error::Status { code: 403, .. }) => refusals.push(error),
            Err(error) => return Err(error.into()),
        }
    }
    if sections.is_empty() {
        return Err(refusals.swap_remove(1).into());
    }
    let refused = refusals.iter().map(|error| Warning { node: String::new(), message: error.to_string() });
    let mut warnings: Vec<Warning> = Vec::new();
    for warning in sections.iter().flat_map(|(_, response)| response.warnings.clone()).chain(refused) {
        if !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
    warn(&warnings);
    if history.is_json {
        let mut all = json::json!({});
        for (key, response) in &sections {
            all[*key] = json::to_value(response)?;
        }
        return output::put_exact(&output::to_json(&all)?);
    }
    let tables = sections.iter().filter(|(_, response)| !response.series.is_empty());
    let tables: Vec<String> = tables.map(|(key, it)| draw::table(it, &history.layout(*key != "nodes", true))).collect();
    history.print(&tables.join("\n"), "")
}

/// One command's connection and flags.
struct History<'a> {
    args: &'a Args,
    session: Session,
    from: i64,
    now: i64,
    is_json: bool,
    is_all_namespaces: bool,
    has_headers: bool,
    sort_by: Option<&'a str>,
}

impl<'a> History<'a> {
    async fn open(args: &'a Args) -> Result<Self> {
        let from = history_time::flag(args, "since")?.unwrap_or_default().as_second();
        let now = jiff::Timestamp::now().as_second();
        Ok(Self {
            args,
            // The server reads 0 as its default.
            from: from.min(now - 1).max(1),
            now,
            is_json: args.get("output") == Some("json"),
            is_all_namespaces: args.on("all-namespaces"),
            has_headers: !args.on("no-headers"),
            sort_by: args.get("sort-by"),
            session: Session::open(args).await?,
        })
    }

    fn namespace(&self, kind: &str) -> &str {
        if kind == "Node" || self.is_all_namespaces { "" } else { &self.session.namespace }
    }

    fn layout(&self, is_namespaced: bool, with_kind: bool) -> draw::Layout<'_> {
        let with_namespace = is_namespaced && self.is_all_namespaces;
        draw::Layout { with_namespace, with_kind, with_headers: self.has_headers, sort_by: self.sort_by }
    }

    async fn fetch(&self, kind: &str, name: &str) -> std::result::Result<Response, monitor_api::Error> {
        let points = match name {
            _ if self.is_json => JSON_POINTS,
            "" => ROW_POINTS,
            _ => CHART_POINTS,
        };
        let (kind, namespace, name) = (kind.to_owned(), self.namespace(kind).to_owned(), name.to_owned());
        let request = Request { kind, namespace, name, from: self.from, to: self.now, points };
        monitor_api::usage::get(&self.session.client, &request).await
    }

    async fn show(&self, kind: &str, name: &str) -> Result<()> {
        if !name.is_empty() {
            self.args.reject(&["selector", "field-selector"], "a name")?;
        }
        if !name.is_empty() || kind == "Ingress" {
            self.args.reject(&["sort-by"], "a name or Ingresses")?;
        }
        let mut response = self.fetch(kind, name).await?;
        warn(&response.warnings);
        if self.args.is_set("selector") || self.args.is_set("field-selector") {
            self.keep_selected(kind, &mut response).await?;
        }
        if self.is_json {
            return output::put_exact(&output::to_json(&json::to_value(&response)?)?);
        }
        if name.is_empty() {
            return self.print(&draw::table(&response, &self.layout(kind != "Node", kind == "Workload")), kind);
        }
        if response.series.is_empty() {
            anyhow::bail!("{}", self.nothing_found(&format!(" of {kind} {name:?}"), kind));
        }
        output::put(&draw::charts(&response, self.now))
    }

    /// History has no labels, so a selector finds only the nodes or Pods that exist now.
    async fn keep_selected(&self, kind: &str, response: &mut Response) -> Result<()> {
        let path = match (kind, self.namespace(kind)) {
            ("Node", _) => "/api/v1/nodes".to_owned(),
            (_, "") => "/api/v1/pods".to_owned(),
            (_, namespace) => format!("/api/v1/namespaces/{namespace}/pods"),
        };
        let list = self.session.list(&path, &crate::target::selectors(self.args)).await?;
        let listed = views::ObjectList::of(&list).items().iter().map(views::Object::metadata);
        let selected: std::collections::HashSet<(&str, &str)> = listed.map(|it| (it.namespace(), it.name())).collect();
        response.series.retain(|series| selected.contains(&(series.namespace.as_str(), series.name.as_str())));
        Ok(())
    }

    fn print(&self, tables: &str, kind: &str) -> Result<()> {
        if tables.is_empty() {
            eprintln!("{}", self.nothing_found("", kind));
        }
        output::put(tables)
    }

    fn nothing_found(&self, subject: &str, kind: &str) -> String {
        let place = match self.namespace(kind) {
            "" => String::new(),
            namespace => format!(" in namespace {namespace}"),
        };
        let hint =
            if kind == "Ingress" { "an Ingress appears after its first request" } else { "samples are 15 s apart" };
        format!("no usage{subject} was recorded{place} in that time; {hint}")
    }
}
