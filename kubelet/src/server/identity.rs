//! Who asks: a user by a client certificate or a bearer token.

use client::Api;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use kube::api::PostParams;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

/// A user as authorization sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct User {
    pub name: String,
    pub uid: String,
    pub groups: Vec<String>,
    /// The node to which its service account token was issued.
    pub token_node: Option<String>,
}

/// The user that a verified client certificate names: its common name, and its organizations as groups.
pub(super) fn of_certificate(certificate: &CertificateDer<'_>) -> Option<User> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let subject = parsed.subject();
    let name = subject.iter_common_name().last()?.as_str().ok()?.to_owned();
    let mut groups: Vec<String> =
        subject.iter_organization().filter_map(|o| o.as_str().ok()).map(str::to_owned).collect();
    groups.push("system:authenticated".to_owned());
    Some(User { name, uid: String::new(), groups, token_node: None })
}

/// The user that a token names, by the API's TokenReview; `None` when it names nobody.
///
/// # Errors
/// The API could not be asked.
pub(super) async fn of_token(client: &kube::Client, token: &str) -> Result<Option<User>, String> {
    let api: Api<TokenReview> = Api::all(client.clone());
    let review =
        TokenReview { spec: TokenReviewSpec { token: token.to_owned(), audiences: None }, ..TokenReview::default() };
    let answer = api.create(&PostParams::default(), &review).await.map_err(|e| e.to_string())?;
    let status = answer.status.unwrap_or_default();
    let user = status.user.filter(|_| status.authenticated == Some(true));
    Ok(user.map(|user| User {
        name: user.username.unwrap_or_default(),
        uid: user.uid.unwrap_or_default(),
        groups: user.groups.unwrap_or_default(),
        token_node: user.extra.and_then(|mut extra| extra.remove(revocation::TOKEN_NODE_NAME)?.pop()),
    }))
}
