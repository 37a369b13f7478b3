//! A login that a server refuses, compared with the container's passwords and with the server's. No value is shown.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use util::sort::Sort;

use super::{Failure, parts, rotation, subjects};
use crate::cause::{Cause, Reason};
use crate::inside::has_host;
use crate::settings::Setting;
use crate::text::mentions;
use crate::world::Object;

const REFUSALS: [&str; 16] = [
    "authentication failed",
    "authentication required",
    "authenticationfailed",
    "auth failed",
    "login failed",
    "access denied for user",
    "access_refused",
    "wrongpass",
    "noauth",
    "no password supplied",
    "invalid password",
    "invalid credentials",
    "bad credentials",
    "invalid api key",
    "invalid token",
    "unauthorized",
];
const NO_PASSWORD: [&str; 4] = ["noauth", "authentication required", "no password supplied", "using password: no"];
const MAX_SERVERS: usize = 3;

/// A kind of server: how its refusals read, and the parts of the names of variables for it.
struct Server {
    errors: &'static [&'static str],
    names: &'static [&'static str],
}

const DATABASE: Server = Server {
    errors: &["postgres", "sql", "maria", "mongo", "database", "password authentication", "denied for user", "pq:"],
    names: &["postgres", "pg", "sql", "maria", "mongo", "db", "database", "datasource"],
};
const SERVERS: [Server; 5] = [
    DATABASE,
    Server { errors: &["redis", "valkey", "wrongpass", "noauth"], names: &["redis", "valkey", "cache"] },
    Server { errors: &["amqp", "rabbit", "access_refused"], names: &["amqp", "rabbit", "broker"] },
    Server { errors: &["smtp"], names: &["smtp", "mail"] },
    Server { errors: &["oauth", "oidc", "openid", "invalid_client"], names: &["oauth", "oidc", "client_secret"] },
];

/// Whether a refusal is about a variable. `None` if nothing tells.
fn concerns(failure: &Failure<'_, '_>, setting: &Setting) -> Option<bool> {
    let words: Vec<String> = failure.lines_with(&REFUSALS).into_iter().flat_map(parts).collect();
    let is_named = subjects(&setting.name).iter().any(|subject| words.contains(subject))
        || parts(&setting.name).iter().all(|part| words.contains(part));
    let is_for = |server: &Server| mentions(&setting.name, server.names);
    let logged: Vec<&Server> = SERVERS.iter().filter(|server| failure.mentions(server.errors)).collect();
    if is_named || logged.iter().any(|server| is_for(server)) {
        return Some(true);
    }
    (!logged.is_empty() && SERVERS.iter().any(is_for)).then_some(false)
}

/// The credentials that a refusal may be about, the likeliest first.
fn candidates<'f>(failure: &'f Failure<'_, '_>) -> Vec<&'f Setting> {
    let all = failure.settings.all.iter().filter(|it| is_credential(it) || password(it).is_some());
    let mut found: Vec<&Setting> = all.filter(|it| concerns(failure, it) != Some(false)).collect();
    found.order_by_key(|it| (concerns(failure, it).is_none(), !is_password(it)));
    found
}

fn is_password(setting: &Setting) -> bool {
    mentions(&setting.name, &["pass", "pwd"]) && !setting.name.ends_with("_FILE")
}

fn is_credential(setting: &Setting) -> bool {
    is_password(setting) || mentions(&setting.name, &["token", "secret", "key", "auth"])
}

/// The password of a variable: its value, or the password in its URL.
fn password(setting: &Setting) -> Option<&str> {
    let in_url = |value| str::split_once(value, "://")?.1.rsplit_once('@')?.0.split_once(':').map(|(_, it)| it);
    let value = setting.text()?;
    if is_password(setting) { Some(value) } else { in_url(value).filter(|password| !password.contains(['%', '$'])) }
}

/// What a value has that its author probably did not mean.
pub(super) fn flaw(value: &str) -> Option<&'static str> {
    let is_quoted =
        ['"', '\''].iter().any(|mark| value.len() > 1 && value.starts_with(*mark) && value.ends_with(*mark));
    if value.trim_end().contains('\n') {
        None
    } else if value.ends_with(['\n', '\r']) {
        Some("ends in a newline")
    } else if value.trim() != value {
        Some("starts or ends with a space")
    } else if is_quoted {
        Some("has its quotes as part of it")
    } else {
        (value.starts_with("${") && value.ends_with('}')).then_some("is a ${…} reference, which nothing expands")
    }
}

/// One Pod of each Service that the container's variables, command or error name.
fn servers<'w>(failure: &Failure<'_, 'w>) -> Vec<(&'w Object, &'w Object)> {
    let engine = failure.engine;
    let hosts = failure.settings.all.iter().filter(|it| !is_credential(it) && !mentions(&it.name, &["user", "name"]));
    let mut texts: Vec<&str> = hosts.filter_map(|it| it.text().or(it.public_text())).collect();
    texts.extend(&failure.lines);
    texts.extend(failure.container.command().into_iter().chain(failure.container.args()));
    let is_named = |service: &&Object| {
        let long = format!("{}.{}", service.name(), service.namespace());
        texts.iter().any(|text| has_host(text, service.name()) || text.contains(&long))
    };
    let services = engine.world.list("Service", Some(failure.pod.namespace())).filter(is_named);
    let servers = services.filter_map(|service| {
        let pods = engine.pods_of(&service.key);
        pods.iter().all(|pod| pod.key != failure.pod.key).then_some((service, *pods.first()?))
    });
    servers.take(MAX_SERVERS).collect()
}

/// Whether the log has a refusal of the container's own login. A server's log has those of its clients.
fn is_refused(failure: &Failure<'_, '_>) -> bool {
    // A pooler or a replica is a client too. A user or a database may be named like any other Service.
    let has_upstream = || servers(failure).iter().any(|(service, _)| rotation::has_server_port(service));
    failure.mentions(&REFUSALS) && (!rotation::is_server(failure) || has_upstream())
}

pub(super) fn proven(failure: &Failure<'_, '_>) -> Option<Cause> {
    if !is_refused(failure) {
        return None;
    }
    let mut credentials = candidates(failure).into_iter();
    if let Some((setting, flaw)) = credentials.find_map(|it| Some((it, flaw(it.text()?)?))) {
        let text = format!("its login is refused, and the value of {} {flaw}", setting.title());
        let fix = "store the bare value, with stringData or `printf %s VALUE | base64`, and restart the Pods";
        return Some(failure.cause(Reason::WrongCredentials, text, fix));
    }
    // With several servers, the log may be about one whose password is right, unless all differ.
    let mismatches: Option<Vec<Cause>> =
        servers(failure).into_iter().filter_map(|(service, pod)| compare(failure, service, pod)).collect();
    mismatches?.into_iter().next()
}

/// `None` if the server has no known password, and `Some(None)` if the container has one of them.
fn compare<'w>(failure: &Failure<'_, 'w>, service: &Object, server: &'w Object) -> Option<Option<Cause>> {
    let containers = server.as_pod().spec().containers().iter();
    let settings: Vec<Setting> = containers.flat_map(|it| failure.engine.settings(server, it).all).collect();
    let theirs: Vec<&Setting> = settings.iter().filter(|it| is_password(it)).collect();
    let values: Vec<&str> = theirs.iter().map(|it| it.text()).collect::<Option<_>>()?;
    let expected = theirs.iter().min_by_key(|it| it.name.contains("ROOT"));
    let expected = expected.filter(|it| concerns(failure, it) != Some(false))?;
    let own: Vec<&Setting> = failure.settings.all.iter().filter(|it| password(it).is_some()).collect();
    let is_unknown = |it: &Setting| it.text().is_none() && (it.is_secret() || is_password(it));
    if !failure.settings.is_complete || failure.settings.all.iter().any(is_unknown) {
        return Some(None);
    }
    if let Some(shared) = own.iter().find(|it| password(it).is_some_and(|value| values.contains(&value))) {
        let theirs = theirs.iter().find(|it| it.text() == password(shared))?;
        let server = rotation::Server { service, pod: server, password: theirs };
        let cause = other_user(failure, service, &settings).or_else(|| rotation::outdated_client(failure, shared));
        return Some(cause.or_else(|| rotation::outdated_server(failure, &server)));
    }
    let server = format!("{} behind Service {}", expected.title(), service.name());
    let fix = "give the app and the server one key of one Secret, and restart the app's Pods";
    let Some(setting) = own.first() else {
        let text = format!("its login is refused, and no variable gives it the password in {server}");
        return Some(failure.mentions(&NO_PASSWORD).then(|| failure.cause(Reason::WrongCredentials, text, fix)));
    };
    let is_encoded = values.iter().any(|value| password(setting) == Some(STANDARD.encode(value).as_str()));
    let detail = match expected.text().and_then(flaw) {
        _ if is_encoded => "the app's value is the server's, encoded in base64 once too often".to_owned(),
        Some(flaw) => format!("the server's value {flaw}"),
        None => String::new(),
    };
    let text = format!("its login is refused, and the password in {} differs from {server}", setting.title());
    Some(Some(failure.cause(Reason::WrongCredentials, text, fix).detail(detail)))
}

/// The password is the server's, but the user that the log names is not.
fn other_user(failure: &Failure<'_, '_>, service: &Object, theirs: &[Setting]) -> Option<Cause> {
    let is_user = |it: &&Setting| it.name.ends_with("USER") || it.name.ends_with("USERNAME");
    let is_logged = |it: &&Setting| it.text().is_some_and(|user| failure.lines.iter().any(|line| has_host(line, user)));
    let own = failure.settings.all.iter().filter(is_user).find(is_logged)?;
    let expected = theirs.iter().find(is_user)?;
    let (own_title, server) = (own.title(), format!("{} behind Service {}", expected.title(), service.name()));
    let text = format!("its login is refused, and the user in {own_title} differs from {server}");
    (theirs.iter().filter(is_user).all(|it| it.text().is_some() && it.text() != own.text()))
        .then(|| failure.cause(Reason::WrongCredentials, text, "log in as the server's user, or create the app's"))
}

pub(super) fn likely(failure: &Failure<'_, '_>) -> Option<Cause> {
    let setting = candidates(failure).into_iter().next().filter(|_| is_refused(failure))?;
    let decoded = setting.text().and_then(|value| STANDARD.decode(value).ok());
    let is_encoded =
        decoded.is_some_and(|bytes| bytes.len() > 4 && bytes.trim_ascii().iter().all(u8::is_ascii_graphic));
    if is_encoded {
        let text = format!("its login is refused, and the value of {} is still encoded in base64", setting.title());
        let fix = "encode the value only once: stringData and --from-literal take plain text";
        return Some(failure.cause(Reason::WrongCredentials, text, fix));
    }
    let changed = rotation::outdated_client(failure, setting).or_else(|| rotation::changed_alone(failure, setting));
    if changed.is_some() && concerns(failure, setting)? {
        return changed;
    }
    let text = format!("a server refuses its login, for which it has {}", setting.title());
    let cause = failure.cause(Reason::WrongCredentials, text, "correct the user and password, and restart the Pods");
    let note = "a database takes its password from a variable only when it first fills its volume";
    concerns(failure, setting)?.then(|| cause.detail(if failure.mentions(DATABASE.errors) { note } else { "" }))
}
