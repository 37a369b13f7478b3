//! Runs the engine, fetches the evidence that it asks for, and runs it again.

use std::collections::BTreeSet;
use std::time::Duration;

use client::error::has_code;
use client::objects::{self, Body, Method, Objects};
use diagnose::{Cause, Engine, Evidence, Key, LogRequest, Need, PortRequest, Style, World};
use futures::FutureExt as _;
use json::Value;
use kube::Client;
use util::percent::encode;
use util::sort::Sort;
use views::core::v1::Secret;

use crate::list::{self, add_kind, add_namespace};
use crate::verdict::Verdicts;
use crate::{observe, pace};

/// A node's report can reveal a problem, whose log names a Service, whose Pods have logs too.
const MAX_ROUNDS: usize = 4;
/// The healthy Pods that one call has their nodes look at, one for each workload.
const MAX_SURVEYED: usize = 200;
/// Seconds for which the nodes' reports about themselves are reused.
const REPORT_AGE: i64 = 1;
/// The requests of one round.
const MAX_NEEDS: usize = 200;
const LOG_LINES: usize = 30;
const LOG_BYTES: usize = 64 << 10;
const TIMEOUT: Duration = Duration::from_secs(10);
/// A closed port refuses at once. One that keeps the request waiting proves nothing.
const PORT_TIMEOUT: Duration = Duration::from_secs(2);

/// What to explain.
#[derive(Clone, Debug)]
pub enum Question {
    /// These objects, healthy or not.
    Objects(Vec<Key>),
    /// The same with the health that [`Verdicts`] gives them, which includes what other chains blame them for.
    Verdicts(Vec<Key>),
    /// Everything that is unhealthy, in one namespace or in all.
    Problems(Option<String>),
    /// The problems of a namespace, followed by its notices, which are the chains that are no problem.
    Namespace(String),
    /// The problems of all namespaces, followed by the notices about claims with a second writer.
    Cluster,
    /// The unhealthy objects of some kinds, in one namespace or in all.
    Kinds(Vec<String>, Option<String>),
    /// Everything that is unhealthy in all namespaces, without reading or quoting containers' output and Secrets.
    Status,
    /// The same for readers outside the cluster. It also removes the output that Apps quote from the world.
    Alerts,
}

/// The chains for a question, with log lines, recent changes and what the nodes see. `now` is in seconds since the
/// epoch. It adds the nodes' reports to `world`, and may add objects of other namespaces.
///
/// For named objects it also checks a Service's `targetPort` that the Pods do not declare, with one `GET /`
/// to one Pod through the API server, unless the Pod's node reports its sockets.
pub async fn explain(client: &Client, world: &mut World, question: &Question, style: &Style, now: i64) -> Vec<Cause> {
    let scope = match world.listed("Pod").as_slice() {
        [Some(namespace)] => Some((*namespace).to_owned()),
        _ => None,
    };
    if world.observed_at().is_none_or(|time| (now - time).abs() > REPORT_AGE) {
        world.observe(observe::observe(client, scope.as_deref(), now).await);
    }
    let withholds_output = matches!(question, Question::Status | Question::Alerts);
    let mut evidence = Evidence { withholds_output, ..Evidence::default() };
    let (mut asked, mut surveys) = (BTreeSet::new(), Surveys::default());
    for round in 0..=MAX_ROUNDS {
        // In each round, because the previous one may have listed more objects.
        if matches!(question, Question::Alerts) {
            world.remove_app_output();
        }
        let (chains, needs) = evaluate(world, &evidence, question, style, now);
        let (surveyed, mut needs): (Vec<Need>, Vec<Need>) =
            needs.into_iter().partition(|need| matches!(need, Need::Survey(_)));
        let unanswered = surveyed.iter().filter(|need| is_unanswered(world, need)).count();
        let surveyed = surveys.choose(world, surveyed, &needs, now);
        let may_connect = matches!(question, Question::Objects(_) | Question::Verdicts(_)) && surveyed.is_empty();
        needs.retain(|need| may_connect || !matches!(need, Need::Port(_)));
        let mut needs: Vec<Need> =
            needs.into_iter().filter(|need| asked.insert(need.clone())).take(MAX_NEEDS).collect();
        needs.extend(surveyed);
        if needs.is_empty() || round == MAX_ROUNDS {
            if surveys.is_cut_short {
                world.note(format!(
                    "only {MAX_SURVEYED} healthy workloads were examined on their nodes: narrow it with -n"
                ));
            }
            if unanswered > 0 {
                let pods = if unanswered == 1 { "Pod" } else { "Pods" };
                world.note(format!("causes may be missing: no node's report on {unanswered} running {pods}"));
            }
            return chains;
        }
        let mut changed = Vec::new();
        needs.retain(|need| {
            let Need::Changes(namespace) = need else { return true };
            changed.push(namespace.clone());
            false
        });
        let fetches = pace::all(needs.into_iter().map(|need| fetch(client, need).boxed()).collect());
        let (results, changes) = futures::join!(fetches, observe::changes(client, changed, now));
        evidence.changes.extend(changes);
        for found in results {
            match found {
                Found::Log(request, log) => drop(evidence.logs.insert(request, log)),
                Found::Secret(key, secret) => {
                    let data = secret.as_ref().map(|secret| Secret::of(secret).data().json().clone());
                    evidence.secrets.insert(key.clone(), data);
                    evidence.data.insert(key, secret.filter(|secret| secret.is_object()));
                }
                Found::ConfigMap(key, object) => drop(evidence.data.insert(key, object)),
                Found::List(request, objects) => drop(evidence.lists.insert(request, objects)),
                Found::Port(request, is_open) => {
                    if let Some(is_open) = is_open {
                        world.record_port(request.clone(), now, is_open);
                    }
                    evidence.ports.insert(request, is_open);
                }
                Found::Namespace(name) => add_namespace(client, world, &name).await,
                Found::Everywhere(kind) => add_kind(client, world, kind).await,
                Found::Nothing => {}
                Found::Pod(key, report) => world.inspect(&key, now, report),
            }
        }
    }
    Vec::new()
}

/// Whether the Pod's node was asked about it in vain.
fn is_unanswered(world: &World, need: &Need) -> bool {
    let Need::Survey(pod) = need else { return false };
    world.inspected(pod).is_some() && world.get(pod).is_some_and(|pod| world.lacks_report(pod))
}

/// Limits the requests about healthy Pods.
#[derive(Default)]
struct Surveys {
    taken: usize,
    is_cut_short: bool,
}

impl Surveys {
    /// Those whose reports are missing or oldest, so that a caller that keeps the world gets to all of them in turn.
    fn choose(&mut self, world: &World, needs: Vec<Need>, others: &[Need], now: i64) -> Vec<Need> {
        let due = needs.into_iter().filter_map(|need| match &need {
            Need::Survey(pod) if others.binary_search(&Need::Pod(pod.clone())).is_err() => {
                world.is_survey_due(pod, now).then_some((world.inspected(pod), need))
            }
            _ => None,
        });
        let mut due: Vec<_> = due.collect();
        due.order_by_key(|(time, _)| *time);
        self.is_cut_short |= due.len() > MAX_SURVEYED - self.taken;
        due.truncate(MAX_SURVEYED - self.taken);
        self.taken += due.len();
        due.into_iter().map(|(_, need)| need).collect()
    }
}

fn evaluate(
    world: &World,
    evidence: &Evidence,
    question: &Question,
    style: &Style,
    now: i64,
) -> (Vec<Cause>, Vec<Need>) {
    let engine = Engine::new(world, now).with_style(style.clone()).with_evidence(evidence);
    let verdicts = Verdicts::new(world, now).with_style(style);
    let verdict = |key: &Key| engine.explain(key).map(|chain| verdicts.add_blame(chain));
    let with_second_writers = |namespace: Option<&str>, mut chains: Vec<Cause>| {
        chains.extend(engine.second_writers(namespace, &chains));
        chains
    };
    let chains = match question {
        Question::Verdicts(keys) => keys.iter().filter_map(verdict).collect(),
        Question::Objects(keys) => keys.iter().filter_map(|key| engine.explain(key)).collect(),
        Question::Problems(namespace) => engine.problems(namespace.as_deref()),
        Question::Namespace(namespace) => {
            let problems = engine.problems(Some(namespace));
            let notices = engine.notices(namespace, &problems);
            with_second_writers(Some(namespace), [problems, notices].concat())
        }
        Question::Cluster => with_second_writers(None, engine.problems(None)),
        Question::Status | Question::Alerts => engine.problems(None),
        Question::Kinds(kinds, namespace) => {
            let mut chains = Vec::new();
            for kind in kinds {
                chains.extend(engine.problems_of_kind(kind, namespace.as_deref()));
                let keys = world.list(kind, namespace.as_deref()).map(|object| &object.key);
                let blamed = keys.filter(|key| !engine.health(key).is_problem() && verdicts.health(key).is_problem());
                chains.extend(blamed.filter_map(verdict));
            }
            chains
        }
    };
    (chains, engine.needs())
}

enum Found {
    Log(LogRequest, Result<String, String>),
    Secret(Key, Option<Value>),
    ConfigMap(Key, Option<Value>),
    List(diagnose::ListRequest, Option<Vec<std::sync::Arc<diagnose::Object>>>),
    Port(PortRequest, Option<bool>),
    Pod(Key, Option<monitor_api::evidence::Pod>),
    /// These two are fetched afterwards, because they change the world.
    Namespace(String),
    Everywhere(&'static str),
    Nothing,
}

async fn fetch(client: &Client, need: Need) -> Found {
    let objects = Objects::new(client.clone()).with_timeout(TIMEOUT);
    match need {
        Need::Log(request) => {
            let log = log(&objects, &request).await;
            Found::Log(request, log)
        }
        Need::Secret(key) => {
            let data = secret(&objects, &key).await;
            Found::Secret(key, data)
        }
        Need::ConfigMap(key) => {
            let object = objects.get_opt(&path("configmaps", &key)).await.ok().flatten();
            Found::ConfigMap(key, object)
        }
        Need::List(request) => {
            let listed = list::on_demand(&objects, &request).await;
            Found::List(request, listed)
        }
        Need::Port(request) => {
            let is_open = is_port_open(client, &request).await;
            Found::Port(request, is_open)
        }
        Need::Pod(key) | Need::Survey(key) => {
            let report = observe::pod(client, &key).await;
            Found::Pod(key, report)
        }
        Need::Namespace(name) => Found::Namespace(name),
        Need::Everywhere(kind) => Found::Everywhere(kind),
        // All namespaces share one request.
        Need::Changes(_) => Found::Nothing,
    }
}

fn path(plural: &str, key: &Key) -> String {
    objects::path("v1", Some(&key.namespace), plural, &key.name)
}

async fn log(objects: &Objects, request: &LogRequest) -> Result<String, String> {
    let query = format!("container={}&previous={}", encode(&request.container), request.previous);
    let uri = format!("{}/log?{query}&tailLines={LOG_LINES}&limitBytes={LOG_BYTES}", path("pods", &request.pod));
    let bytes = objects.bytes(Method::GET, &uri, Body::Empty).await.map_err(|error| match has_code(&error, 403) {
        true => "forbidden".to_owned(),
        false => error.to_string(),
    })?;
    // A line that the limit cut off could end in the first half of a Secret's value, which would not be masked.
    let end = match bytes.len() >= LOG_BYTES {
        true => bytes.iter().rposition(|byte| *byte == b'\n').unwrap_or(0),
        false => bytes.len(),
    };
    let text = String::from_utf8_lossy(&bytes[..end]).into_owned();
    // Upstream's kubelet reports this with status 200.
    if text.starts_with("unable to retrieve container logs for") { Err("it was removed".to_owned()) } else { Ok(text) }
}

/// Null if the Secret does not exist, and `None` if it cannot be read.
async fn secret(objects: &Objects, key: &Key) -> Option<Value> {
    Some(objects.get_opt(&path("secrets", key)).await.ok()?.unwrap_or_default())
}

/// Whether the Pod accepts connections on the port. `None` if that cannot be found out.
pub async fn is_port_open(client: &Client, request: &PortRequest) -> Option<bool> {
    let uri = format!("{}:{}/proxy/", path("pods", &request.pod), request.port);
    // A HEAD request would not get the proxy's error message. The app's response is dropped unread.
    let get = http::Request::get(uri).body(Vec::new()).map_err(kube::core::request::Error::BuildRequest);
    let response = tokio::time::timeout(PORT_TIMEOUT, client::request::body(client.clone(), get)).await.ok()?;
    let Err(error) = response else { return Some(true) };
    let message = error.to_string().to_lowercase();
    match client::error::status(&error)?.code {
        _ if message.contains("error trying to reach service") => match message.contains("dial tcp") {
            true => message.contains("connection refused").then_some(false),
            // It connected, and the app speaks another protocol.
            false => Some(true),
        },
        // These can come from the API server as well as from the app.
        401 | 403 | 429 | 503 => None,
        400 | 404 | 500 if message.contains(&request.pod.name) => None,
        _ => Some(true),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use diagnose::{Change, Object};

    use super::*;

    #[test]
    fn healthy_pods_are_surveyed_in_bounded_turns() {
        let (mut world, mut needs, mut surveyed) = (World::default(), Vec::new(), BTreeSet::new());
        for number in 0..5000 {
            let pod = Object::new("Pod", json::json!({"metadata": {"namespace": "n", "name": number.to_string()}}));
            needs.push(Need::Survey(pod.key.clone()));
            world.apply(Change::Upsert(Arc::new(pod)));
        }
        for time in (0..).step_by(15).take(5000 / MAX_SURVEYED) {
            let mut surveys = Surveys::default();
            let chosen = surveys.choose(&world, needs.clone(), &[], time);
            assert_eq!((chosen.len(), surveys.is_cut_short), (MAX_SURVEYED, true));
            assert_eq!(surveys.choose(&world, needs.clone(), &[], time), []);
            for need in chosen {
                let Need::Survey(pod) = need else { continue };
                world.inspect(&pod, time, Some(monitor_api::evidence::Pod::default()));
                surveyed.insert(pod);
            }
        }
        assert_eq!(surveyed.len(), 5000);
    }
}
