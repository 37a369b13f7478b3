//! `/localVolumes/NAME`: passes requests about `local-path` volumes to the node's [`LocalStorage`].
//!
//! [`LocalStorage`]: crate::local_storage::LocalStorage

use std::sync::Arc;

use http::StatusCode;

use super::route::{Answer, json, text};
use crate::agent::Agent;
use crate::{Inspector, local_storage};

pub(super) async fn serve(agent: &Arc<Agent>, request: &http::Request<()>, name: &str) -> Answer {
    let Some(storage) = agent.config.local_storage.clone() else {
        return text(StatusCode::NOT_FOUND, "404 page not found\n");
    };
    let query = extension::Query::parse(request.uri().query().unwrap_or(""));
    let request = local_storage::Request { method: request.method().clone(), name: name.to_owned(), query };
    match storage.serve(Inspector { agent: Arc::clone(agent) }, request).await {
        Ok(response) => json(&response),
        Err(error) => text(StatusCode::from_u16(error.code).unwrap_or(StatusCode::BAD_REQUEST), error.message),
    }
}
