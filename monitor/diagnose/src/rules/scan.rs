//! The problems that the image scanner records on its Namespace: new vulnerabilities, and scans that fail.

use crate::cause::{Cause, Health, Reason};
use crate::engine::Engine;
use crate::time::Timestamp as _;
use crate::world::Key;

const NAMESPACE: &str = "cox-scan";
const ANNOTATION: &str = "coxswain.io/scan-problems";

views::view! {
    /// An entry of the annotation. One without a namespace is about the scanner itself.
    struct Problem<'a> {
        kind: &'a str,
        namespace: &'a str,
        name: &'a str,
        text: &'a str,
        until: &'a str,
    }
}

/// They are not part of a workload's own chain: a vulnerable image runs, and must hide no failure of its workload.
pub(crate) fn problems(engine: &Engine<'_>, namespace: Option<&str>) -> Vec<Cause> {
    let Some(own) = engine.world.find("Namespace", "", NAMESPACE).filter(|it| !it.is_deleting()) else {
        return Vec::new();
    };
    let text = own.annotation(ANNOTATION).unwrap_or_default();
    let entries: Vec<json::Value> = json::from_str(text).unwrap_or_default();
    let is_current = |entry: &Problem<'_>| {
        namespace.is_none_or(|name| name == entry.namespace())
            && entry.until().seconds().is_none_or(|it| it > engine.now)
    };
    let cause = |entry: Problem<'_>| match entry.namespace() {
        "" => {
            Cause::new(own, Health::Degraded, Reason::ScanFailed, entry.text()).suggest(engine.command("", "scan -A"))
        }
        namespace => {
            let mut cause = Cause::new(own, Health::Degraded, Reason::NewVulnerability, entry.text());
            cause.object = Key::new(entry.kind(), namespace, entry.name());
            // A further finding moves the time.
            cause.with_variant(entry.until()).suggest(engine.command(namespace, "scan"))
        }
    };
    entries.iter().map(Problem::of).filter(is_current).map(cause).map(Cause::finish).collect()
}
