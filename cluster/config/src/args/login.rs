//! The flags for authentication, authorization and the API server's TLS. The names are kube-apiserver's.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use util::duration::parse_flag;

#[derive(Args, Clone, Debug)]
pub struct LoginArgs {
    /// URL of an OpenID Connect issuer whose ID tokens authenticate users
    #[arg(long, value_name = "URL")]
    pub oidc_issuer_url: Option<String>,
    /// Client ID that the ID tokens must be issued for
    #[arg(long, value_name = "ID")]
    pub oidc_client_id: Option<String>,
    /// CA certificates for verifying the issuer [default: the host's]
    #[arg(long, value_name = "FILE")]
    pub oidc_ca_file: Option<PathBuf>,
    /// Claim that holds the user name [default: sub]
    #[arg(long, value_name = "CLAIM")]
    pub oidc_username_claim: Option<String>,
    /// Prefix for user names, or `-` for none [default: none for the claim `email`, else the issuer's URL and `#`]
    #[arg(long, value_name = "PREFIX")]
    pub oidc_username_prefix: Option<String>,
    /// Claim that holds the user's groups
    #[arg(long, value_name = "CLAIM")]
    pub oidc_groups_claim: Option<String>,
    /// Prefix for group names, which keeps the issuer from asserting groups such as system:masters
    #[arg(long, value_name = "PREFIX")]
    pub oidc_groups_prefix: Option<String>,
    /// Accepted signature algorithms, comma-separated [default: RS256]
    #[arg(long, value_name = "ALGORITHMS", value_delimiter = ',')]
    pub oidc_signing_algs: Vec<String>,
    /// Claim that every ID token must have, with its value (repeatable)
    #[arg(long, value_name = "CLAIM=VALUE", value_parser = parse_claim)]
    pub oidc_required_claim: Vec<(String, String)>,
    /// AuthenticationConfiguration file, which replaces the --oidc-* flags. It is reloaded when it changes
    #[arg(long, value_name = "FILE")]
    pub authentication_config: Option<PathBuf>,
    /// Whether requests without credentials proceed as system:anonymous instead of getting 401 [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    #[arg(value_parser = super::boolean::Boolean)]
    pub anonymous_auth: Option<bool>,
    /// Kubeconfig of a webhook that verifies bearer tokens
    #[arg(long, value_name = "FILE")]
    pub authentication_token_webhook_config_file: Option<PathBuf>,
    /// How long the token webhook's responses are cached [default: 2m]
    #[arg(long, value_name = "DURATION", value_parser = parse_flag)]
    pub authentication_token_webhook_cache_ttl: Option<Duration>,
    /// Version of the TokenReviews that the webhook gets: v1 or v1beta1 [default: v1beta1]
    #[arg(long, value_name = "VERSION")]
    pub authentication_token_webhook_version: Option<String>,
    /// Authorizers in order, comma-separated: Node, RBAC and optionally Webhook [default: Node,RBAC]
    #[arg(long, value_name = "MODES", value_delimiter = ',')]
    pub authorization_mode: Vec<String>,
    /// Kubeconfig of the authorization webhook
    #[arg(long, value_name = "FILE")]
    pub authorization_webhook_config_file: Option<PathBuf>,
    /// Version of the SubjectAccessReviews that the webhook gets: v1 or v1beta1 [default: v1beta1]
    #[arg(long, value_name = "VERSION")]
    pub authorization_webhook_version: Option<String>,
    /// How long a response of the authorization webhook that allows a request is cached [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = parse_flag)]
    pub authorization_webhook_cache_authorized_ttl: Option<Duration>,
    /// How long the authorization webhook's other responses are cached [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_flag)]
    pub authorization_webhook_cache_unauthorized_ttl: Option<Duration>,
    /// AuthorizationConfiguration file, which replaces the other --authorization-* flags. It is reloaded when it
    /// changes
    #[arg(long, value_name = "FILE")]
    pub authorization_config: Option<PathBuf>,
    /// Whether a Pod's default token stays valid for a year instead of an hour, for programs that never read it again
    /// [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    #[arg(value_parser = super::boolean::Boolean)]
    pub service_account_extend_token_expiration: Option<bool>,
    /// Oldest TLS version that the API server accepts: VersionTLS12 or VersionTLS13 [default: VersionTLS12]
    #[arg(long, value_name = "VERSION")]
    pub tls_min_version: Option<String>,
    /// The API server's cipher suites for TLS 1.2, comma-separated [default: ECDHE with AES-GCM or ChaCha20-Poly1305]
    #[arg(long, value_name = "SUITES", value_delimiter = ',')]
    pub tls_cipher_suites: Vec<String>,
}

fn parse_claim(text: &str) -> Result<(String, String), String> {
    let (claim, value) = text.split_once('=').ok_or("expected CLAIM=VALUE")?;
    Ok((claim.trim().to_owned(), value.trim().to_owned()))
}
