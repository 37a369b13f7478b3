//! The routes `changes`, `object` and `events`: authorizes the user, asks all servers, and merges their parts.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use extension::{Access, Caller, Error, Query, Request, Response, Stored, Visible};
use futures::future::{BoxFuture, join_all};
use json::Value;
use monitor_api::Warning;
use monitor_api::changes::{self as wire, EventsResponse, ObjectResponse};

use crate::content::{applicable, content, local_volume};
use crate::read::{Grant, Occurrence, Part, Read, Version, Wanted};
use crate::record::{self, Age, EVENTS, Scope};
use crate::store::keep_newest;
use crate::timeline::{order, state_at};
use crate::{SECOND, now};

const MAX_CHANGES: usize = 2000;
const MAX_EVENTS: usize = 5000;
/// For listing the servers, and for the first request to each. It is what a dead server costs.
const SHORT_TIMEOUT: Duration = Duration::from_secs(8);
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// A server of the cluster.
#[derive(Clone, Debug)]
pub struct Server {
    pub name: String,
    /// `None` for the one that handles the request.
    pub url: Option<String>,
}

/// How a route reaches history and the present state. Errors are messages for the user.
pub trait Cluster: Send + Sync {
    /// The name of the server that handles the request.
    fn name(&self) -> &str;

    /// The other servers, also those that are down.
    fn others(&self) -> BoxFuture<'_, Result<Vec<Server>, String>>;

    /// Calls [`crate::Recorder::read`] on a server.
    fn read<'a>(&'a self, server: &'a Server, read: &'a Read) -> BoxFuture<'a, Result<Part, String>>;

    /// The object that `access` names. It does not authorize.
    fn stored<'a>(&'a self, access: Access<'a>) -> BoxFuture<'a, Result<Stored, String>>;
}

/// Whether [`serve`] handles this route.
pub fn serves(route: &str) -> bool {
    [wire::ROUTE, wire::OBJECT_ROUTE, wire::EVENTS_ROUTE].contains(&route)
}

/// Handles a request with the caller's own rights.
///
/// # Errors
/// The query is invalid, the caller may read nothing of what it names, or the store is unavailable.
pub async fn serve(
    cluster: &dyn Cluster,
    caller: &(dyn Caller + 'static),
    request: &Request,
) -> Result<Response, Error> {
    if request.is_post {
        return Err(Error { code: 405, message: format!("{} supports only GET", request.route) });
    }
    let query = &request.query;
    let target = Access {
        verb: "list",
        group: query.text("group"),
        resource: query.text("resource"),
        namespace: query.text("namespace"),
        name: query.text("name"),
        subresource: "",
    };
    // A dot or a slash would make the authorized scope differ from the one that is read.
    if target.resource.contains(['.', '/']) || target.group.contains('/') || target.namespace.contains('/') {
        return Err(Error::bad_request("invalid group, resource or namespace".to_owned()));
    }
    let mut reader = Reader { cluster, caller, servers: Vec::new(), warnings: Vec::new() };
    match request.route.as_str() {
        wire::OBJECT_ROUTE => Response::json(&reader.object(target, query).await?),
        wire::EVENTS_ROUTE => Response::json(&reader.events(target, query).await?),
        _ => Response::json(&reader.changes(target, query).await?),
    }
}

/// One request.
struct Reader<'a> {
    cluster: &'a dyn Cluster,
    caller: &'a (dyn Caller + 'static),
    /// The servers that have not failed.
    servers: Vec<Server>,
    warnings: Vec<Warning>,
}

impl Reader<'_> {
    async fn changes(&mut self, target: Access<'_>, query: &Query) -> Result<wire::Response, Error> {
        let requested = query.parsed::<usize>("limit")?.filter(|limit| (1..=MAX_CHANGES).contains(limit));
        let group = if target.resource.is_empty() { "" } else { target.group };
        let mut read = Read {
            filter: Scope::new(target.namespace, group, target.resource),
            name: target.name.to_owned(),
            derived: query.parsed("derived")?.unwrap_or(false),
            limit: requested.unwrap_or(MAX_CHANGES),
            ..time_range(query)?
        };
        if !target.resource.is_empty() {
            self.visible(target).await?;
            check_is_recorded(target)?;
        }
        let scopes = self.scopes(&read).await;
        read.grants = self.grants(&scopes, target.name).await?;
        if read.grants.is_empty() && target.resource.is_empty() {
            // Also without any scope, or a user without rights would learn whether anything has changed.
            let pods = Access { verb: "list", resource: "pods", namespace: target.namespace, ..Access::default() };
            self.caller.visible(pods).await?;
        }
        read.wanted = Wanted::Changes;
        let (mut changes, mut is_cut): (Vec<wire::Change>, bool) = (Vec::new(), false);
        for (server, part) in self.ask(&read, READ_TIMEOUT).await {
            self.warn_of_gaps(&server, &part, (read.from, read.to));
            is_cut |= part.is_cut;
            changes.extend(part.changes);
        }
        is_cut |= keep_newest(&mut changes, read.limit);
        if is_cut && requested.is_none() {
            self.warn_of_limit(changes.len(), "changes");
        }
        Ok(wire::Response { changes, warnings: std::mem::take(&mut self.warnings) })
    }

    async fn object(&mut self, target: Access<'_>, query: &Query) -> Result<ObjectResponse, Error> {
        let at = query.parsed::<i64>("at")?.filter(|_| !target.resource.is_empty() && !target.name.is_empty());
        let at = at.ok_or_else(|| Error::bad_request("resource, name and at are required".to_owned()))?;
        let visible = self.visible(target).await?;
        check_is_recorded(target)?;
        // Before the history, which then has any change that this lacks.
        let present = self.present(target).await?;
        let grants = vec![Grant { scope: Scope::new(target.namespace, target.group, target.resource), visible }];
        let (wanted, name) = (Wanted::Neighbors, target.name.to_owned());
        self.find_servers().await;
        let read = Read { wanted, grants, name, to: at, derived: true, ..Read::default() };
        let mut parts = self.ask(&read, SHORT_TIMEOUT).await;
        let Some(begins) = parts.iter().map(|(_, part)| part.begins).min() else {
            let reasons: Vec<String> = self.warnings.iter().map(Warning::to_string).collect();
            return Err(Error::unavailable(reasons.join("; ")));
        };
        let mut response = ObjectResponse::default();
        if at < begins {
            response.history_begins = Some(begins);
        } else {
            let previous = parts.iter_mut().filter_map(|(_, part)| part.previous.take()).max_by(order);
            let next = parts.iter_mut().filter_map(|(_, part)| part.next.take()).min_by(order);
            let creation = next.as_ref().filter(|next| next.content.is_none()).map(|next| next.time);
            let mut next = next.unwrap_or(present);
            let volume = next.volume.take();
            let state = state_at(at, previous, next);
            response.volume = volume.filter(|_| state.content.is_some());
            for (server, part) in &parts {
                self.warn_of_gaps(server, part, state.relies_on);
            }
            let mirror = format!("history lacks what controllers write to {}", target.resource);
            let mirror = record::is_mirror(target.group, target.resource).then_some(mirror);
            for message in state.doubt.into_iter().chain(mirror) {
                self.warn(self.cluster.name(), message);
            }
            response.created = state.created.or(creation).filter(|_| state.content.is_none());
            (response.object, response.deleted) = (state.content.map(applicable), state.deleted);
        }
        Ok(ObjectResponse { warnings: std::mem::take(&mut self.warnings), ..response })
    }

    async fn events(&mut self, target: Access<'_>, query: &Query) -> Result<EventsResponse, Error> {
        let mut read = Read {
            filter: Scope::new(target.namespace, "", EVENTS),
            name: target.name.to_owned(),
            kind: query.text("kind").to_owned(),
            event_type: query.text("type").to_owned(),
            derived: true,
            limit: MAX_EVENTS,
            ..time_range(query)?
        };
        let access = Access { verb: "list", resource: EVENTS, namespace: target.namespace, ..Access::default() };
        self.caller.visible(access).await?;
        for scope in self.scopes(&read).await {
            let visible = self.caller.visible(Access { namespace: &scope.namespace, ..access }).await?;
            read.grants.push(Grant { scope, visible });
        }
        read.wanted = Wanted::Events;
        let (mut all, mut is_cut): (Vec<Occurrence>, bool) = (Vec::new(), false);
        for (server, part) in self.ask(&read, READ_TIMEOUT).await {
            self.warn_of_gaps(&server, &part, (read.from, read.to));
            is_cut |= part.is_cut;
            all.extend(part.events);
        }
        all.sort_unstable_by_key(|it| std::cmp::Reverse((it.time / SECOND, it.revision)));
        let mut seen: HashSet<String> = HashSet::new();
        all.retain(|it| seen.insert(views::Object::of(&it.event).metadata().uid().to_owned()));
        if is_cut || all.len() > MAX_EVENTS {
            all.truncate(MAX_EVENTS);
            self.warn_of_limit(all.len(), EVENTS);
        }
        let events = all.into_iter().rev().map(|it| it.event).collect();
        Ok(EventsResponse { events, warnings: std::mem::take(&mut self.warnings) })
    }

    /// The object as it is now.
    async fn present(&self, target: Access<'_>) -> Result<Version, Error> {
        let version = Version { time: now(), ..Version::default() };
        match self.cluster.stored(target).await.map_err(Error::unavailable)? {
            Stored::Absent => Ok(version),
            Stored::Encrypted => Err(Error::bad_request(format!(
                "history keeps no content of {}, only the time and author of a change",
                target.resource
            ))),
            Stored::Object(bytes) => {
                let object: Value =
                    json::from_slice(&bytes).map_err(|error| Error::internal(format!("decode the object: {error}")))?;
                let (age, volume) = (Age::of(&object), local_volume(&object));
                Ok(Version { age, volume, content: Some(content(object)), ..version })
            }
        }
    }

    /// How much the user may see of the changes that `access` names, with the right to list them or to get the one.
    /// That right in all namespaces includes earlier namespaces of the same name.
    async fn visible(&self, access: Access<'_>) -> Result<Visible, Error> {
        if self.may_read_everywhere(access).await? {
            return Ok(Visible::All);
        }
        self.visible_in_namespace(access).await
    }

    async fn may_read_everywhere(&self, access: Access<'_>) -> Result<bool, Error> {
        Ok(unless_forbidden(self.visible_in_namespace(Access { namespace: "", ..access }).await)?.is_some())
    }

    async fn visible_in_namespace(&self, access: Access<'_>) -> Result<Visible, Error> {
        match self.caller.visible(Access { verb: "list", name: "", ..access }).await {
            Err(error) if error.code == 403 && !access.name.is_empty() => {
                self.caller.visible(Access { verb: "get", ..access }).await
            }
            listed => listed,
        }
    }

    /// The scopes in which the user may see the changes to `name`, or to all objects if that is empty.
    async fn grants(&self, scopes: &BTreeSet<Scope>, name: &str) -> Result<Vec<Grant>, Error> {
        let mut everywhere: BTreeMap<&str, bool> = BTreeMap::new();
        let mut grants = Vec::new();
        for scope in scopes {
            let (resource, group) = scope.resource.split_once('.').unwrap_or((&scope.resource, ""));
            let access = Access { group, resource, namespace: &scope.namespace, name, ..Access::default() };
            let is_everywhere = match everywhere.get(scope.resource.as_str()) {
                Some(known) => *known,
                None => self.may_read_everywhere(access).await?,
            };
            everywhere.insert(&scope.resource, is_everywhere);
            let visible = if is_everywhere { Ok(Visible::All) } else { self.visible_in_namespace(access).await };
            grants.extend(unless_forbidden(visible)?.map(|visible| Grant { scope: scope.clone(), visible }));
        }
        Ok(grants)
    }

    async fn find_servers(&mut self) {
        self.servers = vec![Server { name: self.cluster.name().to_owned(), url: None }];
        let listed = tokio::time::timeout(SHORT_TIMEOUT, self.cluster.others()).await;
        match listed.unwrap_or_else(|_| Err("timeout".to_owned())) {
            Ok(others) => self.servers.extend(others),
            Err(why) => self.warn(self.cluster.name(), format!("the history of other servers is missing: {why}")),
        }
        // An external etcd forgets a server that is down, but its Node remains.
        for node in self.caller.nodes() {
            let is_unlisted = !node.is_ready && !self.servers.iter().any(|server| server.name == node.name);
            let object = is_unlisted.then(|| self.caller.object("", "nodes", "", &node.name)).flatten();
            if object.is_some_and(|object| {
                views::Object::of(&object.into()).metadata().labels().contains_key(views::CONTROL_PLANE_LABEL)
            }) {
                self.warn(&node.name, "the writes that this server handled may be missing: it is not ready".to_owned());
            }
        }
    }

    /// The scopes that have history on any server. They are authorized before any record is read, so that limits
    /// count only what the user may see.
    async fn scopes(&mut self, read: &Read) -> BTreeSet<Scope> {
        self.find_servers().await;
        self.ask(read, SHORT_TIMEOUT).await.into_iter().flat_map(|(_, part)| part.scopes).collect()
    }

    /// The part of each server, by its name. A server that fails gets a warning, and is not asked again.
    async fn ask(&mut self, read: &Read, timeout: Duration) -> Vec<(String, Part)> {
        let (cluster, servers) = (self.cluster, std::mem::take(&mut self.servers));
        let read = &Read { user: self.caller.user().to_owned(), ..read.clone() };
        let asked = servers.iter().map(|server| tokio::time::timeout(timeout, cluster.read(server, read)));
        let results = join_all(asked).await;
        let mut parts = Vec::new();
        for (server, result) in servers.into_iter().zip(results) {
            match result.unwrap_or_else(|_| Err(format!("no response within {} s", timeout.as_secs()))) {
                Ok(mut part) => {
                    for message in std::mem::take(&mut part.warnings) {
                        self.warn(&server.name, message);
                    }
                    parts.push((server.name.clone(), part));
                    self.servers.push(server);
                }
                Err(why) => self.warn(&server.name, format!("the writes that this server handled are missing: {why}")),
            }
        }
        parts
    }

    fn warn(&mut self, server: &str, message: String) {
        let warning = Warning { node: server.to_owned(), message };
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    fn warn_of_gaps(&mut self, server: &str, part: &Part, (from, to): (i64, i64)) {
        for gap in part.gaps.iter().filter(|gap| gap.overlaps(from, to)) {
            self.warn(server, gap.message());
        }
    }

    fn warn_of_limit(&mut self, count: usize, what: &str) {
        let message = format!("only the newest {count} {what} are shown; name a namespace or an object for older ones");
        self.warn(self.cluster.name(), message);
    }
}

/// A read of the query's `from` and `to`, which are whole seconds and inclusive.
fn time_range(query: &Query) -> Result<Read, Error> {
    let from = query.parsed::<i64>("from")?.unwrap_or(0).saturating_mul(SECOND);
    let to = query.parsed::<i64>("to")?.map_or(i64::MAX, |to| to.saturating_mul(SECOND).saturating_add(SECOND - 1));
    Ok(Read { from, to, ..Read::default() })
}

fn check_is_recorded(Access { group, resource, namespace, name, .. }: Access<'_>) -> Result<(), Error> {
    if record::is_excluded(group, resource, namespace, name) {
        let what = if name.is_empty() { resource.to_owned() } else { format!("{resource}/{name}") };
        return Err(Error::bad_request(format!("history keeps no changes to {what}")));
    }
    Ok(())
}

/// A denial is `None`. Any other error, such as that of a webhook, fails the request.
fn unless_forbidden(result: Result<Visible, Error>) -> Result<Option<Visible>, Error> {
    match result {
        Err(error) if error.code == 403 => Ok(None),
        result => result.map(Some),
    }
}
