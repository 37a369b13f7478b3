//! Reviews: questions about identity and rights, answered and not stored.

use api::Status;
use apiserver_auth::review;
use bytes::Bytes;
use http::StatusCode;

use crate::http::Response;
use crate::pipeline::{Call, decode, managed};

/// Answers a review.
pub async fn handle(call: &Call<'_>, body: &Bytes) -> Result<Response, Status> {
    let mut asked = decode::object(call, body)?;
    decode::settle_namespace(call, &mut asked)?;
    // What is asked about oneself is answered anew.
    let is_about_self = matches!(call.row.gvr.resource.as_str(), "selfsubjectreviews" | "selfsubjectrulesreviews");
    if !is_about_self && !call.is_lean() {
        managed::note(call, &mut asked, None);
    }
    let asked = crate::admission::review(call, asked).await?;
    let (access, objects) = (&call.server.access, &**call.server);
    let now = jiff::Timestamp::now();
    let login = &access.login;
    let answered = match call.row.gvr.resource.as_str() {
        "tokenreviews" => {
            let mut warnings = Vec::new();
            let reviewed = crate::legacy_tokens::track(call.server, &mut warnings, |legacy| {
                review::token_review(asked.clone(), &access.authenticator, now, objects, legacy)
            });
            let reviewed = reviewed.await??;
            call.warn(warnings);
            login.complete_token_review(reviewed).await
        }
        "selfsubjectreviews" => review::self_subject_review(asked, call.user, now),
        "subjectaccessreviews" => {
            login.decide(|chain| review::subject_access_review(asked.clone(), chain, objects)).await?
        }
        "localsubjectaccessreviews" => {
            let namespace = call.namespace;
            login.decide(|chain| review::local_subject_access_review(asked.clone(), namespace, chain, objects)).await?
        }
        "selfsubjectaccessreviews" => {
            login.decide(|chain| review::self_subject_access_review(asked.clone(), call.user, chain, objects)).await?
        }
        "selfsubjectrulesreviews" => {
            login.complete_rules_review(review::self_subject_rules_review(asked, call.user, &access.rbac)?)
        }
        _ => return Err(Status::method_not_allowed(&call.row.gvr.group, &call.row.gvr.resource, call.verb)),
    };
    Ok(call.answer_object(StatusCode::CREATED, &answered))
}
