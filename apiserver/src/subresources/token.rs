//! `serviceaccounts/NAME/token`: a bound service-account token.

use api::{Status, object};
use apiserver_auth::token::issue;
use bytes::Bytes;
use http::StatusCode;

use crate::http::Response;
use crate::pipeline::{Call, managed};

/// Answers a TokenRequest.
pub async fn handle(call: &Call<'_>, body: &Bytes) -> Result<Response, Status> {
    let mut request = super::decode_body(call, body)?;
    object::child_mut(&mut request, "spec").entry("expirationSeconds").or_insert(issue::DEFAULT_EXPIRATION.into());
    if !call.is_lean() {
        let gvk = issue::gvk();
        let schema = api::builtin::schema_of_kind(&gvk).unwrap_or_default();
        managed::note_taken(call, &mut request, &gvk, &schema);
    }
    // As upstream, the account and the bound object are those in the store.
    call.server.fresh_for_write().await?;
    let request = crate::admission::both(call, request).await?;
    let tokens = call.server.access.authenticator.tokens();
    let now = jiff::Timestamp::now();
    let issued = issue::issue(tokens, request, call.namespace, call.name, now, &**call.server)?;
    Ok(call.answer_object(StatusCode::CREATED, &issued))
}
