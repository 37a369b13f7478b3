//! A login that is refused although the specs agree on the password, because one side still has an earlier one.
//!
//! A container keeps the variables that it started with, and a database keeps its first password in its data.

use views::core::v1::Container;

use super::Failure;
use crate::cause::{Cause, Reason};
use crate::engine::Engine;
use crate::inside::last_start;
use crate::rules::{service, storage};
use crate::settings::Setting;
use crate::text::{mentions, shell_word};
use crate::world::Object;

/// Parts of the names of the variables from which the common images of databases set a password only once.
const FIRST_RUN_VARIABLES: [&str; 6] = ["postgres", "mysql", "mariadb", "mongo", "mssql", "rabbitmq_default"];
const SERVER_IMAGES: [&str; 9] =
    ["postgres", "postgresql", "postgis", "mysql", "mariadb", "mongo", "mongodb", "redis", "valkey"];
const SERVER_PORTS: [i64; 6] = [1433, 3306, 5432, 5672, 6379, 27017];
/// It asks for the password, which so stays out of the shell's history.
const SET_POSTGRES_PASSWORD: &str = r#"sh -c 'psql -U "${POSTGRES_USER:-postgres}" -d postgres -c "\password"'"#;

/// Whether the container is a database or a broker, whose log reports the failed logins of its clients.
pub(super) fn is_server(failure: &Failure<'_, '_>) -> bool {
    let (pod, container) = (failure.pod, failure.container);
    let image = container.image().rsplit('/').next().and_then(|name| name.split([':', '@']).next());
    let mut ports: Vec<i64> = container.ports().iter().filter_map(|port| port.container_port()).collect();
    let services = failure.engine.services_of(pod.namespace(), pod.metadata().labels());
    let is_served = !services.is_empty();
    if pod.as_pod().spec().containers().len() == 1 {
        let own = services.into_iter().flat_map(|it| it.as_service().spec().ports());
        ports.extend(own.filter_map(|port| service::target(port, pod)));
    }
    // A Job or an init container may use a server's image for its client program.
    let is_main = pod.as_pod().spec().containers().iter().any(|it| it.name() == container.name());
    let has_image = is_served && is_main && image.is_some_and(|name| SERVER_IMAGES.contains(&name));
    has_image || ports.iter().any(|port| SERVER_PORTS.contains(port))
}

/// Whether a Service has the usual port of a database or a broker.
pub(super) fn has_server_port(service: &Object) -> bool {
    service.as_service().spec().ports().iter().filter_map(|it| it.port()).any(|port| SERVER_PORTS.contains(&port))
}

/// The last update of the Secret or ConfigMap behind a variable, as far as the recent history shows.
struct Update {
    time: i64,
    /// Such as `Secret db changed 4 min ago`.
    text: String,
}

fn last_update(engine: &Engine<'_>, setting: &Setting) -> Option<Update> {
    let (source, _) = setting.source.as_ref()?;
    let mut changes = engine.recent_changes(&source.namespace)?.iter().rev();
    let change = changes.find(|it| it.kind == source.kind && it.name == source.name && it.action == "updated")?;
    let text = format!("{} {} changed {} ago", source.kind, source.name, engine.since(change.time));
    Some(Update { time: change.time, text })
}

/// The update that came after the Pod's running containers had started.
fn missed_update(engine: &Engine<'_>, pod: &Object, setting: &Setting) -> Option<Update> {
    last_update(engine, setting).filter(|update| last_start(pod).is_some_and(|start| update.time > start))
}

/// A client that runs with the value from before an update.
pub(super) fn outdated_client(failure: &Failure<'_, '_>, setting: &Setting) -> Option<Cause> {
    let mut statuses = failure.pod.as_pod().status().container_statuses().iter();
    statuses.find(|it| it.name() == failure.container.name() && it.state().running().is_set())?;
    let update = missed_update(failure.engine, failure.pod, setting)?;
    let text = format!("its login is refused, and it still has the earlier value of {}", setting.title());
    Some(failure.cause(Reason::WrongCredentials, text, failure.engine.restart(failure.pod)).detail(update.text))
}

/// A Pod behind a Service, with the variable that has its password.
pub(super) struct Server<'a, 'w> {
    pub service: &'a Object,
    pub pod: &'w Object,
    pub password: &'a Setting,
}

/// A server that may have another password than its variable, which the client shares.
pub(super) fn outdated_server<'w>(failure: &Failure<'_, 'w>, server: &Server<'_, 'w>) -> Option<Cause> {
    let (engine, name, title) = (failure.engine, server.service.name(), server.password.title());
    let missed = missed_update(engine, server.pod, server.password);
    if !mentions(&server.password.name, &FIRST_RUN_VARIABLES) {
        let text = format!("its login is refused, and the server behind Service {name} has the old value of {title}");
        return Some(failure.cause(Reason::WrongCredentials, text, engine.restart(server.pod)).detail(missed?.text));
    }
    // A restart would apply the variable only by losing the data.
    if missed.is_none() && storage::claims(server.pod).next().is_none() {
        return None;
    }
    let update = last_update(engine, server.password);
    let verb = if update.is_some() { "keeps" } else { "may keep" };
    let text = format!("its login is refused, and the database behind Service {name} {verb} an earlier password");
    let cause = failure
        .cause(Reason::WrongCredentials, text, set_password(engine, server))
        .detail(update.map(|update| update.text).unwrap_or_default())
        .detail(format!("it reads {title} only when it creates its data, so a restart does not help"));
    Some(cause.suggest("put the earlier password back, and restart the clients"))
}

fn set_password(engine: &Engine<'_>, server: &Server<'_, '_>) -> String {
    let has_it = |it: &Container<'_>| {
        engine.settings(server.pod, *it).all.iter().any(|setting| setting.name == "POSTGRES_PASSWORD")
    };
    let Some(container) = server.pod.as_pod().spec().containers().iter().find(has_it) else {
        return "log in to the database with the earlier password, and set the new one, as with ALTER USER".to_owned();
    };
    let words = format!("exec -it {} -c {}", shell_word(server.pod.name()), shell_word(container.name()));
    let exec = engine.command(server.pod.namespace(), words);
    format!("set the new password in the database: {exec} -- {SET_POSTGRES_PASSWORD}")
}

/// A client that has the new value of a changed variable, for a server of which nothing is known.
pub(super) fn changed_alone(failure: &Failure<'_, '_>, setting: &Setting) -> Option<Cause> {
    let update = last_update(failure.engine, setting)?;
    let text = format!("a server refuses its login, for which it has the new value of {}", setting.title());
    let fix = "set that value on the server too; or put the earlier one back, and restart the Pods";
    Some(failure.cause(Reason::WrongCredentials, text, fix).detail(update.text))
}
