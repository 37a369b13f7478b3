//! One App: its objects and releases, the differences between releases, and the requests of `cox app`.

mod changes;
mod tree;

use app::{Id, Spec, Status};
use app_releases::requests;
use app_releases::{Comparison, History, Stored};
use axum::extract::State;
use http::{StatusCode, Uri};
use json::{Value, json};
use views::meta::v1::ObjectMeta;

use crate::error::{Error, Json, Result};
use crate::request::{Params, segment};
use crate::routes::Shared;
use crate::{Dashboard, now};

views::view! {
    struct Parts<'a> {
        metadata: ObjectMeta<'a>,
        spec: &'a Value,
        status: &'a Value,
    }
}

/// The App that a request's `namespace` and `name` identify.
struct App {
    id: Id,
    path: String,
    uid: String,
    spec: Spec,
    status: Status,
}

impl App {
    async fn read(dashboard: &Dashboard, params: &Params) -> Result<Self> {
        let id = Id { namespace: params.get("namespace").to_owned(), name: params.get("name").to_owned() };
        let (namespace, name) = (segment("namespace", &id.namespace)?, segment("name", &id.name)?);
        let path = format!("/apis/{}/{}/namespaces/{namespace}/{}/{name}", app::GROUP, app::VERSION, app::PLURAL);
        let object = dashboard.objects().get(&path).await?;
        let parts = Parts::of(&object);
        // The controller reports an invalid spec, and there is no status before it has seen the App.
        let spec = json::from_str(&parts.spec().to_string()).unwrap_or_default();
        let status = json::from_str(&parts.status().to_string()).unwrap_or_default();
        Ok(Self { id, path, uid: parts.metadata().uid().to_owned(), spec, status })
    }

    async fn history(&self, dashboard: &Dashboard) -> Result<History> {
        Ok(History::load(&dashboard.objects(), &self.id).await?)
    }

    fn changes_of<'h>(&self, history: &'h History, run: u64) -> Option<Comparison<'h>> {
        history.changes_of(&self.id, &self.uid, &self.status, run)
    }
}

/// `GET /api/app`. Releases are in Secrets. Without the right to those, the tree has only the objects with the App's
/// labels, and `releasesError` has the refusal.
pub async fn overview(State(dashboard): Shared, uri: Uri) -> Result<Json> {
    let app = App::read(&dashboard, &Params::of(&uri)).await?;
    let (history, error) = match app.history(&dashboard).await {
        Ok(history) => (history, None),
        Err(error) => (History::default(), Some(error.message)),
    };
    let release = |(index, stored): (usize, &Stored)| {
        json!({
            "id": stored.secret,
            "revision": stored.revision.id,
            "subject": stored.subject,
            "canRollBack": history.applied() != Some(stored) && requests::rollback(&history, index, "").is_some(),
        })
    };
    let numbers = app.status.runs.iter().map(|run| run.number);
    let compared: Vec<u64> = numbers.filter(|number| app.changes_of(&history, *number).is_some()).collect();
    Ok(Json(json!({
        "objects": tree::build(&dashboard.live.world(), &app.id, &history.inventory, now()),
        "releases": history.good.iter().enumerate().map(release).collect::<Value>(),
        "comparedRuns": compared,
        "releasesError": error,
    })))
}

/// `GET /api/app-changes`: what the run `run` changed, or what a rollback to `release` would change.
pub async fn compare(State(dashboard): Shared, uri: Uri) -> Result<Json> {
    let params = Params::of(&uri);
    let app = App::read(&dashboard, &params).await?;
    let (history, client) = (app.history(&dashboard).await?, dashboard.objects());
    let comparison = match params.optional("release") {
        Some(id) => find(&history, id).map(|(_, after)| Comparison { before: history.applied(), after })?,
        None => app.changes_of(&history, params.count("run")?.into()).ok_or_else(not_stored)?,
    };
    let after = History::objects(&client, &app.id, comparison.after).await?;
    let before = match comparison.before {
        Some(before) => History::objects(&client, &app.id, before).await?,
        None => Vec::new(),
    };
    let changes = task::spawn_blocking(move || changes::between(&before, &after)).await;
    changes.map(Json).map_err(|error| Error::new(StatusCode::INTERNAL_SERVER_ERROR, format!("compare: {error}")))
}

/// `POST /api/app?verb=VERB`. `uid` is that of the App that the user saw.
pub async fn request(State(dashboard): Shared, uri: Uri) -> Result<Json> {
    let params = Params::of(&uri);
    let app = App::read(&dashboard, &params).await?;
    if app.uid != params.get("uid") {
        return Err(Error::replaced(&app.id.name));
    }
    let (now, conflict) = (jiff::Timestamp::now().to_string(), |text: &str| Error::new(StatusCode::CONFLICT, text));
    let patch = match params.get("verb") {
        "retry" => requests::retry(&app.spec, &now).ok_or_else(|| conflict("the App is suspended: resume it first"))?,
        "rollback" => {
            let history = app.history(&dashboard).await?;
            let patch = requests::rollback(&history, find(&history, params.get("release"))?.0, &now);
            patch
                .ok_or_else(|| conflict("a newer release has the same revision: change the App's spec back instead"))?
        }
        verb @ ("suspend" | "resume") => requests::set_suspended(verb == "suspend"),
        verb => return Err(Error::bad_request(format!("unknown action {verb:?}"))),
    };
    dashboard.objects().merge_patch(&format!("{}?fieldManager=cox-dashboard", app.path), &patch).await?;
    Ok(Json(json!({})))
}

/// A good release with its position. Its ID is the name of its Secret, which stays the same when others are added.
fn find<'h>(history: &'h History, id: &str) -> Result<(usize, &'h Stored)> {
    history.good.iter().enumerate().find(|(_, stored)| stored.secret == id).ok_or_else(not_stored)
}

fn not_stored() -> Error {
    Error::new(StatusCode::NOT_FOUND, "the release is no longer stored")
}
