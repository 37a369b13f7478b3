//! What takes further requests, such as log lines. Rules only mark a cause with a [`Followup`], so that the requests
//! are made for the causes that are shown and not for each of a thousand alike Pods.

use std::collections::HashMap;
use std::sync::Arc;

use json::Value;
use monitor_api::changes::Change;
use views::core::v1::PodSpec;

use crate::cause::{Cause, Health, Reason};
use crate::engine::Engine;
use crate::redact::{Redactor, secrets_of};
use crate::sources::Source;
use crate::text::{mentions, shorten, without_controls};
use crate::world::{Key, Object};
use crate::{changes, checks, dependencies, inside, logs, recent};

/// The longest quoted line, in characters.
const MAX_QUOTE: usize = 300;
const ERROR_WORDS: [&str; 9] =
    ["error", "fatal", "panic", "exception", "cannot", "can't", "failed", "refused", "denied"];

/// The end of a container's log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogRequest {
    pub pod: Key,
    pub container: String,
    /// Of the run before the current one.
    pub previous: bool,
}

/// Whether a Pod accepts connections on a TCP port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortRequest {
    pub pod: Key,
    pub port: i64,
}

/// The objects of a kind that the world does not hold.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ListRequest {
    pub source: &'static Source,
    /// Empty for a cluster-scoped kind.
    pub namespace: String,
}

/// Something that the engine asks its caller to fetch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Need {
    Log(LogRequest),
    /// The values of a Secret, in order to mask and check them.
    Secret(Key),
    /// A ConfigMap with its data.
    ConfigMap(Key),
    List(ListRequest),
    Port(PortRequest),
    /// The objects of another namespace, to be added to the world.
    Namespace(String),
    /// The objects of a kind of [`SOURCES`](crate::SOURCES) in all namespaces, to be added to the world.
    Everywhere(&'static str),
    /// The recent changes in a namespace.
    Changes(String),
    /// What its node sees of a Pod that fails, for [`World::inspect`](crate::World::inspect).
    Pod(Key),
    /// The same for a Pod that looks healthy. There is one for each workload, so the caller has to limit them.
    Survey(Key),
}

/// The responses to [`Need`]s. It holds Secrets, so it cannot be printed.
#[derive(Default)]
pub struct Evidence {
    /// The last lines, or why they cannot be read.
    pub logs: HashMap<LogRequest, Result<String, String>>,
    /// A Secret's `data`, which is null if it does not exist. `None` if it cannot be read.
    pub secrets: HashMap<Key, Option<Value>>,
    /// Whole Secrets and ConfigMaps. `None` if one does not exist or cannot be read.
    pub data: HashMap<Key, Option<Value>>,
    /// `None` if the list failed.
    pub lists: HashMap<ListRequest, Option<Vec<Arc<Object>>>>,
    /// Whether the port is open. `None` if the check was inconclusive.
    pub ports: HashMap<PortRequest, Option<bool>>,
    /// By namespace, oldest first.
    pub changes: HashMap<String, Vec<Change>>,
    /// The chains leave the cluster, so they neither need nor quote logs, Secrets or messages from containers.
    pub withholds_output: bool,
}

views::names! {
    /// The source of a quoted message, with its label.
    pub(crate) enum Output { Error = "error", Termination = "termination message", Probe = "probe output" }
}

/// An addition to a cause that needs [`Evidence`].
#[derive(Clone, Debug)]
pub(crate) enum Followup {
    /// Quote the log of a container of the cause's Pod, and follow the Services that it names.
    Log { container: String, previous: bool },
    /// Quote a message that may contain output of the cause's Pod.
    Quote { source: Output, text: String },
    /// Show what the last revision of this workload changed.
    Revision(Key),
    /// Ask the node why this container's program cannot be executed.
    Exec { container: String },
    /// Compare a probe with what the node sees of its container.
    Probe(inside::FailingProbe),
    /// Look for what keeps the Ingress's proxy from this port of the cause's Pod.
    Backend { port: u16, is_timeout: bool },
    /// Add this cause if the evidence gives no better one. One with `clues` is a guess, which holds only if the app's
    /// current errors all have one of them.
    Fallback { cause: Box<Cause>, clues: Vec<String> },
}

impl<'w> Engine<'w> {
    /// Carries out the followups of a tree. Without evidence it stays as it is.
    pub(crate) fn enrich(&self, cause: Cause) -> Cause {
        if self.evidence.is_none() {
            return cause;
        }
        let mut cause = self.enrich_tree(cause, true);
        crate::rules::openings::join(self, &mut cause);
        recent::describe(self, &mut cause);
        cause
    }

    fn withholds_output(&self) -> bool {
        self.evidence.is_some_and(|evidence| evidence.withholds_output)
    }

    pub(crate) fn enrich_tree(&self, mut cause: Cause, follow_services: bool) -> Cause {
        cause.causes = cause.causes.into_iter().map(|inner| self.enrich_tree(inner, follow_services)).collect();
        let pod = self.world.get(&cause.object);
        let (mut report, mut fallback, mut likely) = (checks::Report::default(), None, None);
        let mut errors = Vec::new();
        for followup in std::mem::take(&mut cause.followups) {
            match (followup, pod) {
                (Followup::Revision(workload), _) => changes::describe(self, &workload, &mut cause),
                (Followup::Fallback { cause, clues }, _) => fallback = fallback.or(Some((*cause, clues))),
                (Followup::Quote { source, text }, Some(pod)) => {
                    report.text.push_str(&text);
                    let quoted = self.quote(pod, &[(source.as_str(), &text)], &mut cause.details);
                    cause.output = cause.output.take().or(quoted.filter(|_| source != Output::Probe));
                }
                (Followup::Log { container, previous }, Some(pod)) => {
                    let request = LogRequest { pod: pod.key.clone(), container: container.clone(), previous };
                    let log = self.log(pod, request, &mut cause);
                    likely = likely.or(inside::explain_failure(self, pod, &container, log, &mut cause));
                    errors = logs::current_errors(log);
                    report.text.extend(logs::last_error(log).into_iter().flat_map(|line| [line, "\n"]));
                    (report.container, report.has_error) = (Some(container), log.lines().any(logs::is_failure));
                    if follow_services {
                        let found = dependencies::besides(self, pod, log, &cause.causes);
                        // A Service that it merely refers to does not compete with a cause that is known.
                        let limit = if inside::is_open(&cause) { cause.health } else { Health::Notice };
                        for inner in found {
                            let inner = self.enrich_tree(inner, false);
                            match dependencies::accounts_for(&inner, log) {
                                true => cause.causes.push(inner.at_most(limit)),
                                false => cause.add([inner.at_most(Health::Notice)]),
                            }
                        }
                    }
                }
                (Followup::Exec { container }, Some(pod)) => inside::explain_exec(self, pod, &container, &mut cause),
                (Followup::Probe(probe), Some(pod)) => inside::explain_probe(self, pod, &probe, &mut cause),
                (Followup::Backend { port, is_timeout }, Some(pod)) => {
                    inside::explain_backend(self, pod, port, is_timeout, &mut cause);
                }
                (_, None) => {}
            }
        }
        let guesses = weigh(fallback, likely, &errors);
        if let Some(object) = pod {
            report.has_likely_cause = !guesses.is_empty();
            checks::explain(self, object, &mut cause, &report);
            // A route's errors are about a Pod, but their cause may be in the route.
            for errors in cause.causes.iter_mut().filter(|inner| inner.reason == Reason::RouteErrors) {
                if errors.object != object.key && errors.causes.is_empty() {
                    checks::explain(self, object, errors, &report);
                }
            }
        }
        if !cause.is_explained() {
            cause.add(guesses);
        }
        cause
    }

    /// Adds the telling lines of a log to the cause, and returns the log.
    fn log(&self, pod: &'w Object, request: LogRequest, cause: &mut Cause) -> &'w str {
        match self.evidence.and_then(|evidence| evidence.logs.get(&request)) {
            Some(Ok(log)) => {
                cause.output = self.quote(pod, &telling_lines(log), &mut cause.details).or(cause.output.take());
                return log;
            }
            Some(Err(error)) => cause.details.push(format!("cannot read its log: {error}")),
            None if self.withholds_output() => {}
            None => {
                self.need(Need::Log(request));
                // Asks for the Secrets in the same round.
                self.redactor(pod.namespace(), &[pod.as_pod().spec()]);
            }
        }
        ""
    }

    /// The end of a running container's log, to be matched and never quoted.
    pub(crate) fn current_log(&self, pod: &Object, container: &str) -> Option<&'w str> {
        let request = LogRequest { pod: pod.key.clone(), container: container.to_owned(), previous: false };
        let known = self.evidence.filter(|evidence| !evidence.withholds_output)?.logs.get(&request);
        if known.is_none() {
            self.need(Need::Log(request));
        }
        known?.as_deref().ok()
    }

    /// Adds labelled lines to `details`, with the Pod's Secrets masked, and returns the first without its label. If a
    /// Secret cannot be read, nothing is quoted.
    fn quote(&self, pod: &Object, lines: &[(&str, &str)], details: &mut Vec<String>) -> Option<String> {
        let lines: Vec<_> = lines.iter().filter(|(_, text)| !text.trim().is_empty()).collect();
        if lines.is_empty() || self.withholds_output() {
            return None;
        }
        match self.redactor(pod.namespace(), &[pod.as_pod().spec()]) {
            (redactor, None) => {
                let quote = |text| shorten(redactor.apply(text).trim(), MAX_QUOTE);
                details.extend(lines.iter().map(|(label, text)| format!("{label}: {}", quote(text))));
                lines.first().map(|(_, text)| quote(text))
            }
            (_, Some(secret)) => {
                let why = format!("it could contain values of Secret {secret}, which cannot be read");
                details.push(format!("output not shown: {why}"));
                None
            }
        }
    }

    /// Masks the Secrets that the Pod specs use. Also returns the name of one whose values are unknown.
    pub(crate) fn redactor(&self, namespace: &str, specs: &[PodSpec<'_>]) -> (Redactor, Option<String>) {
        let (mut redactor, mut unknown) = (Redactor::default(), None);
        for spec in specs {
            redactor.add_literals(spec.json());
            for name in secrets_of(spec.json()) {
                let key = Key::new("Secret", namespace, name);
                match self.evidence.and_then(|evidence| evidence.secrets.get(&key)) {
                    Some(Some(data)) => redactor.add_secret(data),
                    Some(None) => unknown = Some(key.name),
                    None if self.withholds_output() => unknown = Some(key.name),
                    None => {
                        unknown = Some(key.name.clone());
                        self.need(Need::Secret(key));
                    }
                }
            }
        }
        (redactor, unknown)
    }

    /// Whether a port is open, if that is known.
    pub(crate) fn is_port_open(&self, pod: &Object, port: i64) -> Option<bool> {
        let request = PortRequest { pod: pod.key.clone(), port };
        let known = self.evidence.and_then(|evidence| evidence.ports.get(&request).copied());
        let earlier = self.world.was_port_open(&request);
        if known.is_none() {
            self.need(Need::Port(request));
        }
        known.flatten().or(earlier)
    }
}

/// Chooses between what a probe's failure and what the log suggest. If they disagree, neither is more than a notice.
fn weigh(of_probe: Option<(Cause, Vec<String>)>, of_log: Option<Cause>, errors: &[&str]) -> Vec<Cause> {
    let Some((guess, clues)) = of_probe else { return Vec::from_iter(of_log) };
    let clues: Vec<&str> = clues.iter().map(String::as_str).collect();
    if clues.is_empty() || errors.iter().all(|line| mentions(line, &clues)) {
        return vec![guess];
    }
    of_log.into_iter().chain([guess]).map(|cause| cause.at_most(Health::Notice)).collect()
}

/// The last line, preceded by the last error if that is another line, as it is above a stack trace.
pub fn telling_lines(log: &str) -> Vec<(&'static str, &str)> {
    let mut lines = log.lines().rev().filter(|line| !without_controls(line).trim().is_empty());
    let Some(last) = lines.next() else { return Vec::new() };
    let error = if is_error(last) { None } else { lines.find(|line| is_error(line)) };
    error.map(|line| ("last error", line)).into_iter().chain([("last output", last)]).collect()
}

pub(crate) fn is_error(line: &str) -> bool {
    !line.starts_with([' ', '\t']) && mentions(line, &ERROR_WORDS)
}
