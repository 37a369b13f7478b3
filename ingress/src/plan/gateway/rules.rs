//! Compiles the rules of one route into actions, without regard to its hosts or to other routes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, Method};
use json::Value;
use regex::bytes::Regex;
use views::gateway::{Filter, GrpcMethodMatch, Match, MatchType, RouteSpec, Rule, ValueMatch};
use views::{Field, List};

use super::filters;
use super::object::{Kind, Object};
use super::references::{References, Resolved};
use super::status::Fault;
use crate::plan::annotations::values;
use crate::plan::compile::MAX_REGEXES;
use crate::proxy::RouteActivity;
use crate::table::gateway::{Action, Target, Text};
use crate::table::mirror::Mirror;
use crate::table::{Backend, HttpsRedirect, Options, PathMatch, Route, Source, normalize};

const NO_BACKEND: &str = "this rule of the route has no backend";
const INVALID_BACKEND: &str = "a backend of this route is invalid; see its status";
const INVALID_POLICY: &str = "the BackendTLSPolicy of this route's backend is invalid; see its status";
const INVALID_FILTER: &str = "a filter of this route cannot be applied; see its status";
/// A stream can be silent for long, and a GRPCRoute has no field for timeouts.
const GRPC_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The fields of a rule that are read.
const RULE_FIELDS: [&str; 5] = ["name", "matches", "filters", "backendRefs", "timeouts"];
/// What a missing list of rules or matches stands for.
static EVERYTHING: Value = Value::Null;

/// The order of the matches on one host. The greatest goes first.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Precedence {
    /// 0 for a prefix, 1 for a regular expression, and 2 for an exact path.
    kind: u8,
    length: usize,
    has_method: bool,
    headers: usize,
    parameters: usize,
}

/// What a route keeps from one plan to the next.
pub(super) struct Memory {
    source: Arc<Source>,
    /// By the index of the rule, the path, and the backend's name.
    activities: HashMap<(usize, Box<str>, String), Arc<RouteActivity>>,
    regexes: HashMap<String, Result<Regex, String>>,
}

impl Memory {
    pub fn new(object: &Object) -> Self {
        let source = Source {
            namespace: object.namespace().into(),
            name: format!("{}/{}", object.id.kind.name(), object.id.key.name).into(),
            uid: object.uid.as_str().into(),
            created: object.created,
            revision: object.resource_version.parse().unwrap_or(0),
            ..Source::default()
        };
        Self { source: Arc::new(source), activities: HashMap::new(), regexes: HashMap::new() }
    }
}

#[derive(Default)]
pub(super) struct Compiled {
    /// In the order of the spec.
    pub actions: Vec<(Precedence, Arc<Action>)>,
    /// What is not served as it is written.
    pub invalid: Vec<String>,
    pub has_valid_rule: bool,
    pub unresolved: Option<Fault>,
}

/// A `backendRef` with its filters, before it is combined with each match.
struct Destination {
    weight: u32,
    backend: Arc<Backend>,
    options: Arc<Options>,
    failure: Option<&'static str>,
}

struct Compiler<'a> {
    object: &'a Object,
    previous: Memory,
    memory: Memory,
    compiled: Compiled,
}

/// Compiles a route that is attached to `gateways`.
pub(super) fn compile(
    object: &Object,
    gateways: &[&Object],
    previous: Memory,
    references: &mut References<'_>,
) -> (Compiled, Memory) {
    let memory = Memory { source: Arc::clone(&previous.source), activities: HashMap::new(), regexes: HashMap::new() };
    let mut compiler = Compiler { object, previous, memory, compiled: Compiled::default() };
    for (index, rule) in or_everything(RouteSpec::of(&object.spec).rules()).enumerate() {
        compiler.rule(index, rule, gateways, references);
    }
    (compiler.compiled, compiler.memory)
}

fn or_everything<'a, T: Field<'a>>(list: List<'a, T>) -> impl Iterator<Item = T> {
    let everything = list.is_empty().then(|| T::read(&EVERYTHING));
    list.iter().chain(everything)
}

impl Compiler<'_> {
    fn rule(&mut self, index: usize, rule: Rule<'_>, gateways: &[&Object], references: &mut References<'_>) {
        let fields = rule.json().as_object().into_iter().flat_map(json::Map::keys);
        let unknown = fields.filter(|field| !RULE_FIELDS.contains(&field.as_str()));
        let mut notes: Vec<String> = unknown.map(|field| format!("{field} is not supported, and is ignored")).collect();
        let mut options = Options { https_redirect: HttpsRedirect::Never, ..Options::default() };
        if self.object.id.kind == Kind::GrpcRoute {
            (options.timeouts.read, options.timeouts.send) = (GRPC_IDLE_TIMEOUT, GRPC_IDLE_TIMEOUT);
        }
        let applied = filters::timeouts(rule.timeouts(), &mut options)
            .and_then(|()| filters::apply(rule.filters(), &mut options));
        let of_rule = self.mirrors(rule.filters(), gateways, references);
        let mut destinations: Vec<Destination> = Vec::new();
        for reference in rule.backend_refs() {
            let resolved = references.backend(self.object, reference, gateways);
            let mut options = options.clone();
            let filtered = filters::apply(reference.filters(), &mut options);
            let of_backend = self.mirrors(reference.filters(), gateways, references);
            for mirror in of_rule.iter().chain(&of_backend) {
                let options_of_copy =
                    Options { upstream_host: options.upstream_host.clone(), ..(*mirror.options).clone() };
                let mirror = Mirror { options: Arc::new(options_of_copy), ..mirror.clone() };
                options.filters.get_or_insert_default().mirrors.push(mirror);
            }
            notes.extend(filtered.as_ref().err().map(|why| format!("{why}; the requests for that backend get 500")));
            let (backend, failure) = match resolved {
                Ok(resolved) => {
                    (options.protocol, options.backend_tls) = (resolved.protocol, resolved.tls);
                    let failure = resolved.is_blocked.then_some(INVALID_POLICY);
                    (resolved.backend, filtered.err().map(|_| INVALID_FILTER).or(failure))
                }
                Err(fault) => {
                    self.compiled.unresolved.get_or_insert(fault);
                    let name = format!("{}:{}", self.object.referent(reference), Value::from(reference.port()));
                    (Arc::new(Backend::new(name)), Some(INVALID_BACKEND))
                }
            };
            let weight = reference
                .weight()
                .filter(|weight| *weight >= 0)
                .map_or(1, |weight| weight.try_into().unwrap_or(u32::MAX));
            destinations.push(Destination { weight, backend, options: Arc::new(options), failure });
        }
        let redirects = options.filters.as_ref().is_some_and(|filters| filters.redirect.is_some());
        destinations.retain(|destination| destination.weight > 0 && applied.is_ok() && !redirects);
        let failure = match &applied {
            Ok(()) => (destinations.is_empty() && !redirects).then_some(NO_BACKEND),
            Err(_) => Some(INVALID_FILTER),
        };
        notes.extend(applied.as_ref().err().map(|why| format!("{why}; its requests get 500")));
        let own =
            Destination { weight: 0, backend: Arc::new(Backend::new(String::new())), options: options.into(), failure };
        for spec in or_everything(rule.matches()) {
            match self.action(index, spec, &own, &destinations) {
                Ok(action) => {
                    self.compiled.actions.push(action);
                    self.compiled.has_valid_rule |= applied.is_ok();
                }
                Err(why) => notes.push(format!("a match is not served: {why}")),
            }
        }
        // The API prescribes how this message starts.
        self.compiled.invalid.extend(notes.iter().map(|note| format!("Dropped Rule part: rules[{index}]: {note}")));
    }

    /// The mirrors among some filters. One whose backend is not usable is left out.
    fn mirrors<'a>(
        &mut self,
        filters: List<'a, Filter<'a>>,
        gateways: &[&Object],
        references: &mut References<'_>,
    ) -> Vec<Mirror> {
        let mut mirrors = Vec::new();
        for spec in filters::mirrors(filters) {
            match references.backend(self.object, spec.backend_ref(), gateways) {
                Ok(resolved) if resolved.is_blocked => {}
                Ok(Resolved { backend, protocol, tls, .. }) => {
                    let options = Arc::new(Options { protocol, backend_tls: tls, ..Options::default() });
                    mirrors.push(Mirror { backend, options, share: filters::mirrored_share(spec) });
                }
                Err(fault) => self.compiled.unresolved = self.compiled.unresolved.take().or(Some(fault)),
            }
        }
        mirrors
    }

    fn action(
        &mut self,
        rule: usize,
        spec: Match<'_>,
        own: &Destination,
        destinations: &[Destination],
    ) -> Result<(Precedence, Arc<Action>), String> {
        let is_grpc = self.object.id.kind == Kind::GrpcRoute;
        let (path, matcher) = if is_grpc { self.grpc_path(spec.grpc_method())? } else { self.http_path(spec.path())? };
        let method = spec.http_method().map(|name| name.parse().map_err(|_| format!("{name} is not a method")));
        let method: Option<Method> = method.transpose()?;
        let (mut headers, mut query) = (Vec::<(HeaderName, Text)>::new(), Vec::new());
        for header in spec.headers() {
            let name: HeaderName = header.name().parse().map_err(|_| "a header name is invalid")?;
            if headers.iter().all(|(other, _)| *other != name) {
                headers.push((name, self.value_match(header)?));
            }
        }
        for parameter in spec.query_params() {
            query.push((parameter.name().to_owned(), self.value_match(parameter)?));
        }
        let (kind, length) = match matcher {
            PathMatch::Exact => (2, path.len()),
            // A gRPC method of any service comes after every match that names a service.
            PathMatch::Regex(_) if is_grpc && spec.grpc_method().service().is_none() => (0, 1),
            PathMatch::Regex(_) => (1, path.len()),
            _ => (0, path.len()),
        };
        let precedence =
            Precedence { kind, length, has_method: method.is_some(), headers: headers.len(), parameters: query.len() };
        let route = self.route(rule, &path, &matcher, own);
        let target = |it: &Destination| Target {
            weight: it.weight,
            route: self.route(rule, &path, &matcher, it),
            failure: it.failure,
        };
        let targets = destinations.iter().map(target).collect();
        Ok((precedence, Arc::new(Action { method, headers, query, route, targets, failure: own.failure })))
    }

    fn route(&mut self, rule: usize, path: &str, matcher: &PathMatch, destination: &Destination) -> Arc<Route> {
        let key = (rule, path.into(), destination.backend.name.clone());
        let host = RouteSpec::of(&self.object.spec).hostnames().first().unwrap_or_default();
        let known = self.previous.activities.remove(&key).filter(|activity| *activity.host == *host);
        let new = || known.unwrap_or_else(|| Arc::new(RouteActivity::new(host)));
        Arc::new(Route {
            source: Arc::clone(&self.memory.source),
            path: path.into(),
            matcher: matcher.clone(),
            backend: Arc::clone(&destination.backend),
            options: Arc::clone(&destination.options),
            auth: None,
            canary: None,
            rank: 0,
            shared_with: Arc::default(),
            activity: Arc::clone(self.memory.activities.entry(key).or_insert_with(new)),
        })
    }

    fn http_path(&mut self, spec: ValueMatch<'_>) -> Result<(String, PathMatch), String> {
        let written = spec.value().unwrap_or("/");
        let literal = || normalize(written).ok_or_else(|| format!("{written} is not a valid URL path"));
        match spec.type_().map_or(Some(MatchType::PathPrefix), MatchType::parse) {
            Some(MatchType::Exact) => Ok((literal()?.into_owned(), PathMatch::Exact)),
            Some(MatchType::PathPrefix) => Ok((literal()?.trim_end_matches('/').to_owned(), PathMatch::Prefix)),
            Some(MatchType::RegularExpression) => Ok((written.to_owned(), PathMatch::Regex(self.regex(written)?))),
            None => Err(format!("the path type {} is not supported", spec.type_().unwrap_or_default())),
        }
    }

    fn grpc_path(&mut self, spec: GrpcMethodMatch<'_>) -> Result<(String, PathMatch), String> {
        let pattern = match (spec.service(), spec.method()) {
            (None, None) => return Ok((String::new(), PathMatch::Prefix)),
            (service, method) if spec.type_() == Some(MatchType::RegularExpression) => {
                let part =
                    |part: Option<&str>| part.unwrap_or(".+").trim_start_matches('^').trim_end_matches('$').to_owned();
                format!("/(?:{})/(?:{})", part(service), part(method))
            }
            (Some(service), Some(method)) => {
                return Ok((format!("/{service}/{method}"), PathMatch::Exact));
            }
            (Some(service), None) => return Ok((format!("/{service}"), PathMatch::Prefix)),
            (None, Some(method)) => format!("/[^/]+/{}", regex::escape(method)),
        };
        let matcher = PathMatch::Regex(self.regex(&pattern)?);
        Ok((pattern, matcher))
    }

    fn value_match(&mut self, spec: ValueMatch<'_>) -> Result<Text, String> {
        match spec.type_().map_or(Some(MatchType::Exact), MatchType::parse) {
            Some(MatchType::Exact) => Ok(Text::Exact(spec.value().unwrap_or_default().to_owned())),
            Some(MatchType::RegularExpression) => self.regex(spec.value().unwrap_or_default()).map(Text::Pattern),
            _ => Err(format!("the match type {} is not supported", spec.type_().unwrap_or_default())),
        }
    }

    /// A regular expression that matches whole values.
    fn regex(&mut self, pattern: &str) -> Result<Regex, String> {
        if self.memory.regexes.len() >= MAX_REGEXES {
            return Err(format!("a route can have only {MAX_REGEXES} regular expressions"));
        }
        let known = self.previous.regexes.remove(pattern);
        let new = || known.unwrap_or_else(|| values::regex(&format!("(?s)^(?:{pattern})$")));
        let compiled = self.memory.regexes.entry(pattern.to_owned()).or_insert_with(new).clone();
        compiled.map_err(|why| format!("{pattern} is not a supported regular expression ({why})"))
    }
}
