//! The annotations that concern a whole host, or that need the content of a Secret.

use std::sync::Arc;

use http::StatusCode;

use super::{Member, Merger, host_label, owned_by, owner_shares};
use crate::plan::annotations::BackendSettings;
use crate::plan::compile::{Entry, refusing};
use crate::plan::gateway::Lost;
use crate::plan::model::Key;
use crate::plan::problem::Reason;
use crate::plan::secrets::Credential;
use crate::proxy::RouteActivity;
use crate::table::{
    Authorities, Backend, BackendTls, BackendTlsSettings, ClientAuth, Filters, Host, HttpsRedirect, Options, PathMatch,
    Route, UrlRedirect, Verify,
};

/// The client certificates that one Ingress of the host asks for.
pub(super) struct Clients {
    ingress: Key,
    is_owner: bool,
    /// `None` if they cannot be verified.
    auth: Option<Arc<ClientAuth>>,
}

impl Merger<'_> {
    /// Reads the CAs of the host's members. Call it before any route is made.
    pub(super) fn set_clients(&mut self, members: &[Member<'_>]) {
        for member in members {
            let Some(settings) = &member.ingress.extras().clients else {
                continue;
            };
            let credential = settings.secret.as_ref().and_then(|secret| self.objects.credential(&secret.copy));
            let auth = match credential.as_deref() {
                // The handshake would ask the owner's clients for a certificate too.
                _ if !owner_shares(members, member.namespace()) => {
                    let (host, why) = (host_label(member.rules), owned_by(members[0].namespace()));
                    self.refuse_requests(member, format!("cannot ask for client certificates on {host}: {why}"));
                    None
                }
                Some(Credential::Authority { authority, .. }) => {
                    self.host.client_authority.get_or_insert_with(|| Arc::clone(authority));
                    Some(Arc::new(ClientAuth { authority: Arc::clone(authority), policy: settings.policy.clone() }))
                }
                _ => None,
            };
            let is_owner = member.namespace() == members[0].namespace();
            self.clients.push(Clients { ingress: Arc::clone(member.key()), is_owner, auth });
        }
        for member in members.iter().filter(|member| member.ingress.extras().clients.is_none()) {
            if self.clients_for(member).is_some_and(|clients| clients.auth.is_none()) {
                let why = "asks for client certificates, which cannot be verified";
                self.refuse_requests(member, format!("another Ingress of {} {why}", host_label(member.rules)));
            }
        }
    }

    fn refuse_requests(&mut self, member: &Member<'_>, why: String) {
        let problem = Reason::RequestsRefused.problem(format!("requests get 503: {why}"));
        self.problems.push((Arc::clone(member.key()), problem));
    }

    /// As in ingress-nginx, client certificates protect the whole host. Only its owner protects other namespaces.
    fn clients_for(&self, member: &Member<'_>) -> Option<&Clients> {
        let find = |test: &dyn Fn(&Clients) -> bool| self.clients.iter().find(|clients| test(clients));
        if member.ingress.extras().clients.is_some() {
            return find(&|clients| clients.ingress == *member.key());
        }
        if member.ingress.has_only_solvers {
            return None;
        }
        find(&|clients| clients.ingress.namespace == member.namespace()).or_else(|| find(&|clients| clients.is_owner))
    }

    /// An entry's options with what they need from Secrets. They refuse all requests if something is missing.
    pub(super) fn options(&self, member: &Member<'_>, entry: &Entry) -> Arc<Options> {
        let (extras, clients) = (member.ingress.extras(), self.clients_for(member));
        let needs_secrets = extras.clients.is_some()
            || clients.is_some()
            || extras.backend_tls.is_some()
            || extras.auth_headers.is_some();
        if entry.is_exempt || !needs_secrets {
            return Arc::clone(&entry.options);
        }
        let complete = || {
            let mut options = Options::clone(&entry.options);
            if extras.clients.is_some() || clients.is_some() {
                options.client_auth = Some(clients?.auth.clone()?);
            }
            if let Some(settings) = &extras.backend_tls {
                options.backend_tls = Some(self.backend_tls(settings, &entry.backend)?);
            }
            if let (Some(map), Some(auth)) = (&extras.auth_headers, &mut options.forward_auth) {
                let Credential::AuthHeaders(headers) = &*self.objects.credential(&map.copy)? else { return None };
                // In front, so that `auth-snippet` has the last word.
                Arc::make_mut(auth).request.headers.splice(..0, headers.iter().cloned());
            }
            Some(Arc::new(options))
        };
        complete().unwrap_or_else(refusing)
    }

    fn backend_tls(&self, settings: &BackendSettings, backend: &Backend) -> Option<Arc<BackendTls>> {
        let (authorities, identity) = match &settings.secret {
            None => (Authorities::System, None),
            Some(secret) => match &*self.objects.credential(&secret.copy)? {
                Credential::Authority { authority, identity } => {
                    (Authorities::Pem(authority.pem.clone()), identity.clone())
                }
                Credential::Certificate(identity) => (Authorities::System, Some(Arc::clone(identity))),
                _ => return None,
            },
        };
        let names = match (&settings.name, backend.name.split_once(':').and_then(|(name, _)| name.split_once('/'))) {
            (Some(name), _) => vec![name.clone()],
            (None, Some((namespace, name))) => {
                [".svc", self.objects.service_suffix()].map(|suffix| format!("{name}.{namespace}{suffix}")).into()
            }
            (None, None) => Vec::new(),
        };
        let server_name = names.first().cloned().filter(|_| settings.sends_name);
        let verify = settings.verifies.then_some(Verify { authorities, names, depth: settings.depth });
        BackendTls::new(BackendTlsSettings { server_name, verify, identity }).ok()
    }

    /// `app-root` redirects `/` even if its Ingress has no rule for that path, unless another namespace has one.
    pub(super) fn add_app_root(&mut self, members: &[Member<'_>]) {
        let root = |member: &Member<'_>| {
            member.rules.entries.iter().find(|entry| !entry.is_exempt)?.options.root_redirect.clone()
        };
        let Some((member, redirect)) = members.iter().find_map(|member| Some((member, root(member)?))) else {
            return;
        };
        let Host { paths, default, .. } = &self.host;
        let route = match paths.find("/").or(default.as_ref()) {
            Some(route) if route.options.root_redirect.is_some() => return,
            Some(route) if *route.source.namespace == *member.namespace() => {
                let options = Options { root_redirect: Some(redirect), ..Options::clone(&route.options) };
                Route { options: Arc::new(options), ..Route::clone(route) }
            }
            None if owner_shares(members, member.namespace()) => {
                redirecting(member, Options { redirect: Some(redirect), ..Options::default() })
            }
            _ => return,
        };
        self.host.paths.insert(Arc::new(Route { path: "/".into(), matcher: PathMatch::Exact, ..route }));
    }

    /// Relays the host's TLS connections to the backend of `/`, unless that would bypass a restriction or a namespace.
    pub(super) fn set_passthrough(&mut self, members: &[Member<'_>]) {
        let Some(member) = members.iter().find(|member| member.ingress.extras().passes_through) else {
            return;
        };
        let root = self.host.paths.find("/").filter(|route| Arc::ptr_eq(&route.source, &member.ingress.source));
        let why = match root {
            _ if member.rules.entries.is_empty() => return,
            _ if members.iter().any(|other| other.ingress.is_restricted) => "an Ingress of the host restricts access",
            _ if members.iter().any(|other| other.namespace() != member.namespace()) => "other namespaces use the host",
            Some(route) if !member.rules.name.is_empty() => {
                self.host.passthrough = Some(Arc::clone(&route.backend));
                return;
            }
            _ => "it needs a host with the path /",
        };
        let message = format!("ssl-passthrough is ignored for {}: {why}", host_label(member.rules));
        self.problems.push((Arc::clone(member.key()), Reason::InvalidAnnotation.problem(message)));
    }

    /// Serves a name without rules as an alias or a `www` redirect, and returns the Ingress that asked for that.
    /// `members` are in the order of their claims.
    pub(super) fn add_alias<'m>(
        &mut self,
        members: &[Member<'m>],
        main: &[Member<'_>],
        wildcard: &[Member<'_>],
        lost: &[Lost],
    ) -> Option<Member<'m>> {
        let aliases = members.iter().filter_map(|member| {
            let alias = member.ingress.extras().aliases.iter().find(|alias| alias.name == member.rules.name)?;
            Some((member, alias))
        });
        let mut user = main.iter().find(|member| !member.rules.entries.is_empty()).map(Member::namespace);
        let mut chosen = None;
        for (member, alias) in aliases {
            if self.has_lost(member, lost) {
                continue;
            }
            let owner = match main.first() {
                Some(owner) => (!owner_shares(main, member.namespace())).then(|| owner.namespace()),
                None => self.earlier_wildcard(member, wildcard).map(Member::namespace),
            };
            if let Some(owner) = owner.or(user).filter(|owner| !member.ingress.shares_with(owner) || user.is_none()) {
                let why = format!("namespace {owner} claimed it first");
                self.conflict(member, format!("{} is not served as an alias: {why}", alias.name));
                continue;
            }
            let is_repeated = chosen.is_some_and(|(first, target): (Member<'_>, &Arc<str>)| {
                first.namespace() == member.namespace() && *target == alias.target
            });
            if user.is_some() {
                let message = format!("{} is not served as an alias: it is in use", alias.name);
                let problem = (Arc::clone(member.key()), Reason::InvalidAnnotation.problem(message));
                self.problems.extend((!is_repeated).then_some(problem));
                continue;
            }
            (user, chosen) = (Some(member.namespace()), Some((*member, &alias.target)));
            self.host.is_alias = true;
            if alias.redirects {
                let (status, host) = (StatusCode::PERMANENT_REDIRECT, Some(alias.target.to_string()));
                let redirect = Some(UrlRedirect { status, scheme: None, host, port: None, path: None });
                let filters = Filters { redirect, ..Filters::default() }.boxed();
                let options = Options { filters, https_redirect: HttpsRedirect::Never, ..Options::default() };
                self.host.default = Some(Arc::new(redirecting(member, options)));
            } else {
                self.host.alias_of = Some(Arc::clone(&alias.target));
            }
            let target = member.ingress.hosts.iter().find(|rules| rules.name == alias.target);
            if let Some(rules) = target.filter(|_| self.host.certificate.is_none()) {
                self.set_certificate(&[Member { rules, ..*member }]);
            }
        }
        chosen.map(|(member, _)| member)
    }
}

/// A route without a backend, whose options redirect every request.
fn redirecting(member: &Member<'_>, options: Options) -> Route {
    Route {
        source: Arc::clone(&member.ingress.source),
        path: "".into(),
        matcher: PathMatch::Prefix,
        backend: Arc::new(Backend::new(String::new())),
        options: Arc::new(options),
        auth: None,
        canary: None,
        rank: usize::MAX,
        shared_with: Arc::default(),
        activity: Arc::new(RouteActivity::new(&member.rules.name)),
    }
}
