//! The list of Apps. Their runs and logs are ordinary objects, which the page reads itself.

use std::sync::Arc;

use axum::extract::State;
use client::error::has_code;
use diagnose::{APP, Change, Object, World};
use diagnose_fetch::Verdicts;
use http::Uri;
use json::{Value, json};
use views::meta::v1::ObjectMeta;

use crate::error::{Json, Result};
use crate::now;
use crate::request::{Params, segment};
use crate::routes::Shared;

views::view! {
    /// The fields of an App that the list shows.
    struct App<'a> {
        metadata: ObjectMeta<'a>,
        spec: Spec<'a>,
        status: Status<'a>,
    }

    struct Spec<'a> {
        url: Option<&'a str>,
        chart: Chart<'a>,
    }

    struct Chart<'a> {
        url: &'a str,
    }

    struct Status<'a> {
        last_applied_revision: &'a str = "lastAppliedRevision",
    }
}

/// `GET /api/apps`: the Apps in `namespace`, or in all. There are none without the kind, or without the right to it.
pub async fn list(State(dashboard): Shared, uri: Uri) -> Result<Json> {
    let scope = match Params::of(&uri).optional("namespace") {
        Some(namespace) => format!("/namespaces/{}", segment("namespace", namespace)?),
        None => String::new(),
    };
    let (apps, is_forbidden) =
        match dashboard.objects().list(&format!("/apis/delivery.coxswain.io/v1{scope}/apps")).await {
            Err(error) if has_code(&error, 403) || has_code(&error, 404) => (Vec::new(), has_code(&error, 403)),
            apps => (apps?, false),
        };
    Ok(Json(json!({"apps": rows(dashboard.live.world(), &apps, now()), "isForbidden": is_forbidden})))
}

/// `apps` may be newer than those of `world`.
fn rows(mut world: World, apps: &[Value], now: i64) -> Value {
    let apps: Vec<Arc<Object>> = apps.iter().map(|app| Arc::new(Object::new(APP, app.clone()))).collect();
    apps.iter().for_each(|app| world.apply(Change::Upsert(Arc::clone(app))));
    let verdicts = Verdicts::new(&world, now);
    let row = |app: &Arc<Object>| {
        let (app, cause) = (&**app, verdicts.explain(&app.key)?);
        let view = App::of(app);
        let source = view.spec().url().unwrap_or(view.spec().chart().url());
        Some(json!({
            "namespace": app.key.namespace,
            "name": app.key.name,
            "created": api::time::parse_rfc3339(view.metadata().creation_timestamp()).ok(),
            "health": verdicts.verdict(&app.key),
            "state": verdicts.app_health(&app.key).state.name(),
            "source": util::redact::url(source),
            "live": view.status().last_applied_revision(),
            "problem": if cause.health.is_problem() { cause.root_cause().text.as_str() } else { "" },
        }))
    };
    apps.iter().filter_map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_the_cause_but_no_password() {
        let ready = json!({"type": "Ready", "status": "False", "reason": "PollFailed", "message": "timed out"});
        let app = json!({
            "metadata": {"namespace": "team", "name": "shop"},
            "spec": {"url": "https://me:hunter2@git.test/shop.git"},
            "status": {"conditions": [ready]},
        });
        let rows = rows(World::default(), &[app], 0);
        assert_eq!(
            [rows[0]["health"].as_str().unwrap_or_default(), rows[0]["problem"].as_str().unwrap_or_default()],
            ["broken", "its source cannot be read: timed out"]
        );
        assert!(!rows.to_string().contains("hunter2"), "{rows}");
    }
}
