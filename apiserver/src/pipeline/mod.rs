//! One pipeline for every verb: authenticate, authorize, decode, default, admit, validate, commit, encode.
//!
//! The verbs of the main resource and of subresources that are the same object live here; the others in
//! `crate::subresources`. Dry run differs at commit only.

pub mod along;
pub mod apply;
pub mod attempts;
pub mod beside;
pub mod charge;
pub mod collection;
pub mod commit;
pub mod create;
pub mod decode;
pub mod delete;
mod deletion_plan;
pub mod entry;
pub mod get;
mod heartbeats;
pub mod list;
pub mod managed;
pub mod messages;
mod observe;
pub mod options;
pub mod pace;
mod past;
pub mod patch;
mod pod_addresses;
pub mod prepare;
pub mod refusals;
pub mod registration;
pub mod render;
pub mod request_info;
mod rows;
pub mod table;
pub mod templates;
mod timestamps;
pub mod trace;
pub mod turns;
mod unreadable;
pub mod update;
pub mod watch;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use api::{Object, Status};
use apiserver_auth::authorize::check;
use apiserver_auth::{Attributes, UserInfo};
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;

use crate::cache::{Cached, View};
use crate::http::body::{Collected, ReqBody};
use crate::http::negotiate::{Accept, Format};
use crate::http::params::Params;
use crate::http::pieces::Pieces;
use crate::http::{Response, negotiate, response};
use crate::metrics::Series;
use crate::rows::Row;
use crate::server::Shared;

/// Bytes of a custom resource's schema, deflated, that are not read in a moment.
const LONG_SCHEMA: usize = 4 << 10;

/// More causes than this in a refusal are many texts.
const MANY_CAUSES: usize = 32;

/// One authorized request for a resource on its way through the pipeline.
pub struct Call<'a> {
    pub server: &'a Arc<Shared>,
    pub row: &'a Arc<Row>,
    /// API verb.
    pub verb: &'static str,
    /// Empty for cluster-scoped resources and across namespaces.
    pub namespace: &'a str,
    /// Empty for collections.
    pub name: &'a str,
    /// Empty for the main resource.
    pub subresource: &'a str,
    pub user: &'a Arc<UserInfo>,
    pub params: Params<'a>,
    pub accept: Accept,
    pub headers: &'a HeaderMap,
    /// Whether large answers may be compressed.
    pub gzip: bool,
    /// Texts for the answer's `Warning` headers.
    pub warnings: Mutex<Vec<String>>,
    /// Whether the object had labels before defaulting. Set only for kinds with `Hooks::extends_default_labels`.
    pub has_own_labels: AtomicBool,
    /// Results of the conversion webhook that `managedFields` needs.
    pub conversions: crate::conversion::ownership::Conversions,
    /// What was done so far, for the log if it takes long.
    pub steps: trace::Steps,
    /// Whether it may compute for long.
    pub pace: pace::Pace,
    /// Where the request is counted.
    pub series: Arc<Series>,
}

impl<'c> Call<'c> {
    /// The same caller's request for one object of the row.
    pub fn of_object(&'c self, verb: &'static str, namespace: &'c str, name: &'c str) -> Self {
        Self {
            verb,
            namespace,
            name,
            subresource: "",
            params: self.params.clone(),
            gzip: false,
            warnings: Mutex::default(),
            has_own_labels: AtomicBool::default(),
            conversions: Default::default(),
            steps: trace::Steps::default(),
            pace: pace::Pace::default(),
            series: self.series.clone(),
            ..*self
        }
    }
}

impl Call<'_> {
    /// The request's whole body.
    pub async fn collect(&self, body: ReqBody) -> Result<Collected, Status> {
        let share = || self.server.bodies.of(task::shares::owner_of(&self.user.name));
        let body = body.collect(share, self.server.settings.limits.patience).await?;
        crate::audit::received_body(self.headers, &body.bytes);
        Ok(body)
    }

    /// Runs what answers the request, at the pace of its body and of the object that it changes. A refusal that is long
    /// to write is written there too.
    pub async fn paced<F: Future<Output = Result<Response, Status>>>(
        &self,
        body: &[u8],
        answer: impl Fn() -> F,
    ) -> Result<Response, Status> {
        let said = self.warnings.lock().len();
        let answer = || {
            // A second time, it warns of the same again.
            self.warnings.lock().truncate(said);
            async {
                answer().await.or_else(|status| {
                    let causes = status.details.as_ref().map_or(0, |details| details.causes.len());
                    if causes > MANY_CAUSES { Ok(response::status(&status, self.accept)) } else { Err(status) }
                })
            }
        };
        let changed = match self.verb {
            "update" | "patch" | "delete" => self.row.cache.get(&self.row.key(self.namespace, self.name)),
            _ => None,
        };
        let mut weight = pace::weight(body) + changed.map_or(0, |changed| pace::weight(&changed.wire.to_bytes()));
        weight += pace::growth(negotiate::content_type(self.headers), body);
        if self.row.resource.schema.properties.stated().is_some_and(|schema| schema.is_unread(LONG_SCHEMA)) {
            weight = usize::MAX;
        }
        self.pace.run(&self.server.beside, &self.user.name, weight, answer).await
    }

    /// What the request's namespace and selectors let it see.
    pub fn view(&self) -> Result<View, Status> {
        let params = &self.params;
        let mut view = View::new(self.row, self.namespace, &params.label_selector, &params.field_selector)?;
        if !self.name.is_empty() {
            view.only(self.name);
        }
        Ok(view)
    }

    /// Whether objects are answered without managedFields, which a reader that does not look at them can ask for: they
    /// are half of many objects.
    pub fn is_lean(&self) -> bool {
        self.headers.get(&crate::http::OMIT).is_some_and(|value| value == "managedFields")
    }

    /// Whether the user may create what the request names, whatever its own verb is.
    pub async fn may_create(&self) -> Result<(), Status> {
        let gvr = &self.row.gvr;
        let attributes = Attributes {
            version: &gvr.version,
            subresource: self.subresource,
            namespace: self.namespace,
            name: self.name,
            ..Attributes::resource(self.user, "create", &gvr.group, &gvr.resource)
        };
        self.server.access.login.decide(|chain| check(chain, &attributes, &**self.server)).await.map(drop)
    }

    pub fn warn(&self, texts: impl IntoIterator<Item = String>) {
        self.warnings.lock().extend(texts);
    }

    /// The error for an object that is not in the cache: NotFound, unless it is stored but unreadable.
    pub fn not_found(&self) -> Status {
        if let Some(object) = unreadable::find(self, self.name) {
            return unreadable::error(self, &object);
        }
        Status::not_found(&self.row.gvr.group, &self.row.gvr.resource, self.name)
    }

    /// Who is noted in managedFields.
    pub fn field_manager(&self) -> String {
        let agent = self.headers.get(http::header::USER_AGENT).and_then(|v| v.to_str().ok()).unwrap_or("");
        api::apply::manager_name(&self.params.field_manager, agent)
    }

    /// One object as the answer, in the form that the client asked for.
    pub fn answer(&self, code: StatusCode, object: &Cached) -> Response {
        render::Renderer::new(self).one(self, code, object)
    }

    /// Whether JSON goes to the client as it is written.
    pub fn takes_pieces(&self) -> bool {
        self.accept.format == Format::Json && !self.accept.pretty && !self.gzip
    }

    /// JSON made of pieces as the answer, in the form that the client asked for.
    pub async fn answer_pieces(&self, pieces: Pieces) -> Response {
        if self.accept.format == Format::Json && !self.accept.pretty {
            return response::pieces(Format::Json.content_type(), self.gzip, pieces).await;
        }
        let size = pieces.size();
        let written = async { response::json(StatusCode::OK, self.accept, pieces.concat()) };
        // Whoever is beside already has its user's turn, and would wait for itself.
        if pace::is_long(size) && !self.pace.is_slow() {
            self.server.beside.run(&self.user.name, written).await
        } else {
            written.await
        }
    }

    /// An object that is of no row's kind (Scale, TokenRequest, reviews) as the answer.
    pub fn answer_object(&self, code: StatusCode, object: &Object) -> Response {
        let bytes = json::to_vec(object).unwrap_or_else(|_| unreachable!("JSON values serialize"));
        response::json(code, self.accept, bytes.into())
    }
}
