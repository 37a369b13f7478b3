//! Merges the rules of all Ingresses for one host, and decides between those that conflict.
//!
//! Rules are admitted in the order of their claims. One is refused if it would take requests from an earlier rule of
//! another namespace, unless that rule's Ingress shares its paths with this one's namespace. A refused rule
//! that restricts access becomes a guard, which has no effect on the namespaces that it lost to.

mod settings;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use api::NamespacedName;
use util::sort::Sort;

use super::Objects;
use super::annotations::SHARE;
use super::claims::{Claim, Claims};
use super::compile::{Compiled, Entry, HostRules, refusing};
use super::extent;
use super::gateway::Lost;
use super::model::Key;
use super::problem::{Problem, Reason};
use super::secrets::Credential;
use crate::table::{BasicAuth, Canary, Guard, Host, PathMatch, Precedence, Route};

/// One Ingress's rules for the host.
#[derive(Clone, Copy)]
pub(super) struct Member<'a> {
    pub ingress: &'a Compiled,
    pub rules: &'a HostRules,
}

impl Member<'_> {
    fn key(&self) -> &Key {
        &self.ingress.ingress.key
    }

    fn namespace(&self) -> &str {
        &self.key().namespace
    }

    fn claim_on_all_paths(&self) -> Claim {
        Claim::on_all_paths(self.namespace(), &self.rules.name)
    }

    fn claims(&self) -> impl Iterator<Item = Claim> {
        let of_rules = self.rules.entries.iter().filter(|_| self.rules.is_main).map(|entry| entry.claim);
        std::iter::once(self.rules.claim).chain(of_rules).chain(self.rules.is_whole.then(|| self.claim_on_all_paths()))
    }

    /// Decides within a namespace.
    fn age(&self) -> (i64, &Key) {
        (self.ingress.ingress.created, self.key())
    }
}

/// The result of a merge.
#[derive(Default)]
pub(super) struct Merged {
    /// `None` if nothing is served or guarded under the name.
    pub host: Option<Host>,
    pub problems: Vec<(Key, Problem)>,
    /// The claims whose order decided between namespaces.
    pub contested: Vec<Claim>,
}

/// Merges a host. `wildcard` has the members of the wildcard host that covers it.
pub(super) fn merge(
    members: &[Member<'_>],
    wildcard: &[Member<'_>],
    lost: &[Lost],
    claims: &Claims,
    objects: &dyn Objects,
) -> Merged {
    let (claimants, wildcard) = (in_order(members, claims), in_order(wildcard, claims));
    let mut main: Vec<Member<'_>> = claimants.iter().filter(|member| member.rules.is_main).copied().collect();
    let all = || claimants.iter().chain(&wildcard);
    let has_regex = all().any(|member| member.rules.is_main && member.ingress.uses_regex);
    let mut merger =
        Merger { claims, objects, has_regex, host: Host::default(), clients: Vec::new(), problems: Vec::new() };
    let mut contested = Vec::new();
    if claimants.first().is_some_and(|first| all().any(|member| member.namespace() != first.namespace())) {
        contested = all().flat_map(Member::claims).collect();
    }
    let is_refused =
        |member: &mut Member<'_>| merger.has_lost(member, lost) || !merger.wildcard_admits(member, &wildcard);
    let mut refused: Vec<Member<'_>> = main.extract_if(.., is_refused).collect();
    if let Some(holder) = merger.holder(&claimants, &main, &wildcard, lost) {
        refused.extend(main.extract_if(.., |member| !merger.holder_admits(member, &holder)));
    }
    let mut canaries = merger.canaries(members);
    merger.set_clients(&main);
    merger.add_routes(&main, &mut canaries);
    merger.set_passthrough(&main);
    merger.add_app_root(&main);
    merger.set_certificate(&main);
    for (member, entry) in canaries.into_values() {
        let why = "it is a canary, and no other Ingress of this namespace serves the same host and path";
        merger.refuse(&member, entry, why);
    }
    let others = members.iter().filter(|member| !member.rules.is_main).chain(&refused);
    merger.guard_unserved(others, &main);
    merger.report_guarded_routes(main.first());
    let alias = merger.add_alias(&claimants, &main, &wildcard, lost);
    let Merger { host, problems, .. } = merger;
    let host = match main.first().or(alias.as_ref()) {
        Some(owner) => Some(Host { owner: owner.namespace().into(), ..host }),
        None => (!host.guards.is_empty()).then(|| Host { has_only_guards: true, ..host }),
    };
    Merged { host, problems, contested }
}

/// The members that claim the host, the owner's first.
fn in_order<'a>(members: &[Member<'a>], claims: &Claims) -> Vec<Member<'a>> {
    let mut main: Vec<Member<'a>> = members.iter().filter(|member| member.rules.is_claimed()).copied().collect();
    main.sort_by_cached_key(|member| (claims.rank(member.rules.claim), member.ingress.ingress.created));
    main
}

/// Whether the namespace that claimed a host first is `namespace`, or shares the host with it.
fn owner_shares(members: &[Member<'_>], namespace: &str) -> bool {
    let owners = |member: &&Member<'_>| member.namespace() == members[0].namespace();
    members.iter().take_while(owners).any(|member| member.ingress.shares_with(namespace))
}

fn host_label(rules: &HostRules) -> String {
    if rules.name.is_empty() { "the rules without a host".to_owned() } else { format!("host {}", rules.name) }
}

/// Names only the other namespace, because the reader may not be allowed to see its objects.
fn owned_by(namespace: &str) -> String {
    format!("namespace {namespace} claimed it first; hint: its Ingress can allow this with the annotation {SHARE}")
}

/// Canaries by the claim of the route that they add to, which includes the namespace.
type Canaries<'a> = HashMap<Claim, (Member<'a>, &'a Entry)>;

/// Why a rule cannot be served.
struct Obstacle {
    why: String,
    /// Another namespace has the path.
    is_foreign: bool,
}

struct Merger<'a> {
    /// A regular expression may match spellings of a protected path that the path's own route does not.
    has_regex: bool,
    claims: &'a Claims,
    objects: &'a dyn Objects,
    host: Host,
    clients: Vec<settings::Clients>,
    problems: Vec<(Key, Problem)>,
}

impl Merger<'_> {
    fn conflict(&mut self, member: &Member<'_>, message: String) {
        self.problems.push((Arc::clone(member.key()), Reason::Conflict.problem(message)));
    }

    fn refuse(&mut self, member: &Member<'_>, entry: &Entry, why: &str) {
        let what = match (&entry.matcher, &*entry.path) {
            (None, _) => "the default backend".to_owned(),
            (Some(_), "") => "path /".to_owned(),
            (Some(_), path) => format!("path {path}"),
        };
        self.conflict(member, format!("{what} of {} is not served: {why}", host_label(member.rules)));
    }

    /// Whether a Gateway or route of another namespace claimed the host first.
    fn has_lost(&mut self, member: &Member<'_>, lost: &[Lost]) -> bool {
        let lost = lost.iter().find(|lost| lost.namespace == member.namespace());
        lost.inspect(|lost| self.conflict(member, lost.why.clone())).is_some()
    }

    /// An exact host takes all its requests from a wildcard, so it must be the earlier claim. Otherwise this returns
    /// the wildcard's owner.
    fn earlier_wildcard<'w, 'm>(&self, member: &Member<'_>, wildcard: &'w [Member<'m>]) -> Option<&'w Member<'m>> {
        let is_earlier = self.claims.rank(member.rules.claim) < self.claims.rank(wildcard.first()?.rules.claim);
        wildcard.first().filter(|_| !is_earlier && !owner_shares(wildcard, member.namespace()))
    }

    fn wildcard_admits(&mut self, member: &Member<'_>, wildcard: &[Member<'_>]) -> bool {
        let Some(owner) = self.earlier_wildcard(member, wildcard) else { return true };
        let (host, why) = (host_label(member.rules), owned_by(owner.namespace()));
        self.conflict(member, format!("{host} is not served: it is part of {}, and {why}", owner.rules.name));
        false
    }

    /// The first member that asked for the name as a whole, before any other namespace had a part of it.
    fn holder<'m>(
        &self,
        claimants: &[Member<'m>],
        main: &[Member<'_>],
        wildcard: &[Member<'_>],
        lost: &[Lost],
    ) -> Option<Member<'m>> {
        claimants.iter().filter(|member| member.rules.is_whole).copied().find(|member| {
            let (namespace, rank) = (member.namespace(), self.claims.rank(member.claim_on_all_paths()));
            let earlier = &main[..main.partition_point(|other| self.claims.rank(other.rules.claim) < rank)];
            let is_free = match earlier {
                [] => self.earlier_wildcard(member, wildcard).is_none(),
                _ => owner_shares(earlier, namespace),
            };
            is_free
                && earlier.iter().all(|other| other.namespace() == namespace || other.rules.entries.is_empty())
                && lost.iter().all(|lost| lost.namespace != namespace)
        })
    }

    fn holder_admits(&mut self, member: &Member<'_>, holder: &Member<'_>) -> bool {
        let admitted = holder.ingress.shares_with(member.namespace())
            || self.claims.rank(member.rules.claim) < self.claims.rank(holder.claim_on_all_paths());
        if !admitted {
            let (host, why) = (host_label(member.rules), owned_by(holder.namespace()));
            self.conflict(member, format!("{host} is not served: {why}"));
        }
        admitted
    }

    fn canaries<'m>(&mut self, members: &[Member<'m>]) -> Canaries<'m> {
        let mut members: Vec<&Member<'m>> = members.iter().filter(|member| member.ingress.canary.is_some()).collect();
        members.order_by(|a, b| a.age().cmp(&b.age()));
        let mut canaries = Canaries::new();
        for member in members {
            for entry in member.rules.entries.iter().filter(|entry| entry.guard.is_none()) {
                match canaries.get(&entry.claim) {
                    Some((first, _)) => {
                        self.refuse(member, entry, &format!("Ingress {} is already its canary", first.key().name));
                    }
                    None => drop(canaries.insert(entry.claim, (*member, entry))),
                }
            }
        }
        canaries
    }

    fn add_routes(&mut self, members: &[Member<'_>], canaries: &mut Canaries<'_>) {
        let mut entries: Vec<(&Member<'_>, &Entry)> =
            members.iter().flat_map(|member| member.rules.entries.iter().map(move |entry| (member, entry))).collect();
        entries.sort_by_cached_key(|(member, entry)| (self.claims.rank(entry.claim), member.age()));
        for (rank, (member, entry)) in entries.into_iter().enumerate() {
            let obstacle = self.obstacle(member, entry);
            let rank = self.inherited_rank(member, entry).unwrap_or(rank);
            let is_served = obstacle.is_none() && entry.guard.is_none();
            // A served rule can still lose requests: by their spelling, or to another path of the same length.
            let needs_guard = match entry.matcher {
                _ if !is_served => true,
                Some(PathMatch::Exact | PathMatch::Prefix) => self.has_regex,
                _ => entry.matcher.is_some(),
            };
            if needs_guard && member.ingress.is_restricted {
                let is_claimed = !obstacle.as_ref().is_some_and(|obstacle| obstacle.is_foreign);
                self.host.guards.push(Guard { is_claimed, is_served, ..self.guard(member, entry, rank) });
            }
            if let Some(obstacle) = obstacle.filter(|_| entry.guard.is_none()) {
                self.refuse(member, entry, &obstacle.why);
            }
            if !is_served {
                continue;
            }
            let mut route = self.route(member, entry, rank);
            if let Some((canary, canary_entry)) = canaries.remove(&entry.claim) {
                route.canary = self.canary(member, entry, &canary, canary_entry);
            }
            match entry.matcher {
                Some(_) => self.host.paths.insert(Arc::new(route)),
                None => self.host.default = Some(Arc::new(route)),
            }
        }
    }

    /// The rank of the namespace's own path that contains an entry. With a later rank, the entry would hand requests
    /// that the namespace already has to another namespace's regular expression.
    fn inherited_rank(&self, member: &Member<'_>, entry: &Entry) -> Option<usize> {
        let (start, is_whole_segment) = match entry.matcher.as_ref()? {
            PathMatch::Exact | PathMatch::Prefix => (&*entry.path, true),
            PathMatch::Text => (&*entry.path, false),
            PathMatch::Regex(_) => (extent::regex_start(&entry.path), false),
            PathMatch::Start(start) => (&**start, false),
        };
        let outer = self.host.paths.find_below(start)?;
        let is_literal = matches!(outer.matcher, PathMatch::Prefix | PathMatch::Text);
        let is_own = *outer.source.namespace == *member.namespace() && outer.shared_with.is_empty();
        (is_literal && is_own && (is_whole_segment || start.len() > outer.path.len())).then_some(outer.rank)
    }

    fn guard(&self, member: &Member<'_>, entry: &Entry, rank: usize) -> Guard {
        let usual = if entry.matcher.is_some() { Precedence::ByLength } else { Precedence::Lowest };
        let guard = Guard::new(self.route(member, entry, rank), entry.guard.unwrap_or(usual));
        Guard { is_loose: self.has_regex, ..guard }
    }

    /// Guards the restricted rules of members that do not serve the host, except for a canary's that have a main route.
    fn guard_unserved<'m>(&mut self, members: impl Iterator<Item = &'m Member<'m>>, main: &'m [Member<'m>]) {
        let place = |member: &'m Member<'m>, entry: &'m Entry| {
            let is_exact = entry.matcher.as_ref().map(|matcher| matches!(matcher, PathMatch::Exact));
            (member.namespace(), is_exact, entry.path.trim_end_matches('/'))
        };
        let places = |member: &'m Member<'m>| {
            member.rules.entries.iter().filter(|entry| entry.guard.is_none()).map(move |entry| place(member, entry))
        };
        let mut served: Option<HashSet<(&str, Option<bool>, &str)>> = None;
        for member in members.filter(|member| member.ingress.is_restricted) {
            let served = served.get_or_insert_with(|| main.iter().flat_map(places).collect());
            for entry in &member.rules.entries {
                if member.ingress.canary.is_none() || !served.contains(&place(member, entry)) {
                    let guard = self.guard(member, entry, usize::MAX);
                    self.host.guards.push(guard);
                }
            }
        }
    }

    /// Reports, to both Ingresses, each route whose requests a guard of the same path refuses.
    fn report_guarded_routes(&mut self, owner: Option<&Member<'_>>) {
        let (Some(owner), Host { paths, default, guards, .. }) = (owner, &self.host) else { return };
        for Guard { rule, precedence, .. } in guards {
            let (what, route) = match (&rule.matcher, precedence) {
                (PathMatch::Start(_), _) => continue,
                (_, Precedence::Lowest) => ("the default backend", default.as_ref()),
                (PathMatch::Prefix, _) if rule.path.is_empty() => ("path /", paths.same("", &rule.matcher)),
                (PathMatch::Exact | PathMatch::Regex(_), _) => ("path ", paths.same(&rule.path, &rule.matcher)),
                (PathMatch::Prefix | PathMatch::Text, _) => ("path ", paths.find_below(&rule.path)),
            };
            let route = route.filter(|it| it.path == rule.path && it.source.namespace == rule.source.namespace);
            let Some(route) = route.filter(|route| !route.enforces(rule)) else { continue };
            let (host, open, closed) = (host_label(owner.rules), &route.source, &rule.source);
            let message = format!(
                "requests for {what}{} of {host} get 503: Ingress {} would serve them without the access restrictions \
                 of Ingress {}; hint: remove the rule from one of them",
                rule.path, open.name, closed.name
            );
            for source in [open, closed] {
                let key = Arc::new(NamespacedName::new(&source.namespace, &source.name));
                self.problems.push((key, Reason::RequestsRefused.problem(message.clone())));
            }
        }
    }

    /// Why an entry cannot be added to the routes so far.
    fn obstacle(&self, member: &Member<'_>, entry: &Entry) -> Option<Obstacle> {
        let Host { paths, default, guards, .. } = &self.host;
        let same = entry.matcher.as_ref().map_or(default.as_ref(), |matcher| paths.same(&entry.path, matcher));
        if let Some(Route { source, .. }) = same.map(Arc::as_ref) {
            let is_foreign = *source.namespace != *member.namespace();
            let why = if is_foreign {
                format!("namespace {} claimed it first", source.namespace)
            } else {
                format!("Ingress {} already serves it", source.name)
            };
            return Some(Obstacle { why, is_foreign });
        }
        let current = match entry.matcher.as_ref()? {
            PathMatch::Exact => paths.find(&entry.path),
            _ => paths.find_below(entry.literal()),
        };
        // The default backend of the whole cluster is for what no Ingress claims.
        let current = current.or(default.as_ref().filter(|_| !member.rules.name.is_empty()));
        let is_foreign = |route: &Route| !route.yields_to(member.namespace());
        let guarded = || {
            let is_earlier = |guard: &&Guard| current.is_none_or(|route| guard.rule.rank < route.rank);
            let claimed = guards.iter().filter(|guard| guard.is_claimed && guard.precedence != Precedence::Lowest);
            let mut foreign = claimed.filter(is_earlier).filter(|guard| is_foreign(&guard.rule));
            foreign.find(|guard| guard.matches(entry.literal())).map(|guard| &guard.refusal)
        };
        let holder = current.filter(|route| is_foreign(route)).or_else(guarded)?;
        Some(Obstacle { why: owned_by(&holder.source.namespace), is_foreign: true })
    }

    fn route(&self, member: &Member<'_>, entry: &Entry, rank: usize) -> Route {
        let Compiled { source, shared_with, auth: required, .. } = member.ingress;
        let required = required.as_ref().filter(|_| !entry.is_exempt);
        let auth = required.and_then(|auth| match &*self.objects.credential(&auth.secret.copy)? {
            Credential::Passwords(users) => Some(BasicAuth { challenge: auth.challenge.clone(), users: users.clone() }),
            _ => None,
        });
        let options = if required.is_some() && auth.is_none() { refusing() } else { self.options(member, entry) };
        Route {
            source: Arc::clone(source),
            path: entry.path.clone(),
            matcher: entry.matcher.clone().unwrap_or(PathMatch::Prefix),
            backend: Arc::clone(&entry.backend),
            options,
            auth: auth.map(Arc::new),
            canary: None,
            rank,
            shared_with: Arc::clone(shared_with),
            activity: Arc::clone(&entry.activity),
        }
    }

    /// A canary gets the options of the main route, so it must not ask for stricter ones.
    fn canary(&mut self, main: &Member<'_>, main_entry: &Entry, member: &Member<'_>, entry: &Entry) -> Option<Canary> {
        let (own, inherited, auth) = (&entry.options, &main_entry.options, &member.ingress.auth);
        let (extras, main_extras) = (member.ingress.extras(), main.ingress.extras());
        let has_own_extras = (extras.clients.is_some() && extras.clients != main_extras.clients)
            || (extras.auth_headers.is_some() && extras.auth_headers != main_extras.auth_headers);
        if !inherited.enforces(own) || has_own_extras || (auth.is_some() && *auth != main.ingress.auth) {
            let why = format!("a canary cannot restrict access differently from Ingress {}", main.key().name);
            self.refuse(member, entry, &why);
            return None;
        }
        let rules = member.ingress.canary.as_ref()?;
        Some(Canary {
            backend: Arc::clone(&entry.backend),
            header: rules.header.clone(),
            cookie: rules.cookie.clone(),
            weight: rules.weight,
            total: rules.total,
        })
    }

    /// The first usable certificate of the host's owner, or of a namespace that it shares the host with.
    fn set_certificate(&mut self, members: &[Member<'_>]) {
        let mut allowed: HashMap<&str, bool> = HashMap::new();
        let mut chosen = None;
        for member in members.iter().filter(|member| member.rules.has_tls) {
            let refusal = |why: String| format!("the TLS entry for {} is not used: {why}", host_label(member.rules));
            if !*allowed.entry(member.namespace()).or_insert_with(|| owner_shares(members, member.namespace())) {
                self.conflict(member, refusal(owned_by(members[0].namespace())));
                continue;
            }
            self.host.has_tls = true;
            let Some(secret) = &member.rules.certificate else { continue };
            let credential = self.objects.credential(&secret.copy);
            let Some(Credential::Certificate(key)) = credential.as_deref() else { continue };
            match (&self.host.certificate, chosen) {
                (Some(served), Some(first)) if served.cert != key.cert => {
                    self.conflict(member, refusal(format!("Ingress {first} already provides another certificate")));
                }
                (Some(_), _) => {}
                (None, _) => (self.host.certificate, chosen) = (Some(Arc::clone(key)), Some(member.key())),
            }
        }
    }
}
