//! What a service-account token says (upstream's `pkg/serviceaccount` claims).

use jwt::Token;
use serde::{Deserialize, Deserializer, Serialize};

use super::keys::Keys;

/// An object by name and UID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ref {
    #[serde(default)]
    pub name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
}

/// The claim `kubernetes.io`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kubernetes {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Ref>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<Ref>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Ref>,
    #[serde(default)]
    pub serviceaccount: Ref,
    /// Unix seconds after which the use of the token is noted: it lives longer than was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warnafter: Option<i64>,
}

/// All claims. Times are Unix seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    #[serde(default, deserialize_with = "one_or_many", skip_serializing_if = "Vec::is_empty")]
    pub aud: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exp: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub iat: Option<i64>,
    #[serde(default)]
    pub iss: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub jti: String,
    #[serde(rename = "kubernetes.io", default)]
    pub kubernetes: Kubernetes,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nbf: Option<i64>,
    #[serde(default)]
    pub sub: String,
}

fn one_or_many<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum OneOrMany {
        One(String),
        Many(Vec<String>),
    }
    Ok(match OneOrMany::deserialize(deserializer)? {
        OneOrMany::One(one) => vec![one],
        OneOrMany::Many(many) => many,
    })
}

/// Decodes a token without verifying it. Returns `None` if the text is not a JWT.
pub fn parse(token: &str) -> Option<Token<'_>> {
    Token::parse(token)
}

/// Whether the token was signed by one of the keys.
pub fn verified(token: &Token<'_>, keys: &Keys) -> bool {
    keys.candidates(&token.key_id).any(|key| key.verify(token))
}

/// Signs claims into a token.
pub fn sign<T: Serialize>(claims: &T, keys: &Keys) -> Result<String, SignError> {
    keys.sign(&json::to_vec(claims)?).map_err(|_| SignError::Key)
}

#[derive(Debug, thiserror::Error)]
pub enum SignError {
    #[error("sign token: encode the claims: {0}")]
    Claims(#[from] json::Error),
    #[error("sign token: the signing key failed")]
    Key,
}
