//! Endpoints about the engine itself: `/_ping`, `/version`, `/info`, `/auth` and `/system/df`.

mod disk_usage;
mod info;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use http::StatusCode;
use kubelet_runtime::cri;
use serde_json::json;

use crate::engine::Engine;
use crate::error::{Error, Result};
use crate::images::auth::AuthConfig;
use crate::query;

pub(crate) fn routes() -> Router<Arc<Engine>> {
    Router::new()
        .route("/_ping", get(ping))
        .route("/version", get(info::version))
        .route("/info", get(info::info))
        .route("/auth", post(login))
        .route("/system/df", get(disk_usage::report))
        .route("/cox/image-policy-violations", get(violations))
}

/// For `cox status`.
async fn violations(State(engine): State<Arc<Engine>>) -> Result<Response> {
    Ok(query::json(StatusCode::OK, &json!(crate::containers::signatures::audit(&engine).await?)))
}

async fn ping() -> Response {
    let headers = [
        ("builder-version", "1"),
        ("swarm", "inactive"),
        ("cache-control", "no-cache, no-store, must-revalidate"),
        ("pragma", "no-cache"),
    ];
    (headers, "OK").into_response()
}

/// Checks credentials with their registry. The client stores them.
async fn login(State(engine): State<Arc<Engine>>, body: Body) -> Result<Response> {
    let config: AuthConfig = query::read_json(body).await?;
    let auth = config.credentials().ok_or_else(|| Error::invalid("a user name and a password are required"))?;
    match engine.images.login(config.registry(), &auth).await {
        Ok(()) => Ok(query::ok(&json!({ "Status": "Login Succeeded", "IdentityToken": "" }))),
        Err(cri::Error::Denied(message)) => Err(Error::new(StatusCode::UNAUTHORIZED, message)),
        Err(error) => Err(Error::failed(error.to_string())),
    }
}
