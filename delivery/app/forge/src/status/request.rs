//! The request that sets a commit's status, in each forge's API. No IO.

use app::{Spec, Step};
use http::HeaderValue;
use outbound::Url;
use serde_json::json;

use super::{Report, State};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Forge {
    GitHub,
    GitLab,
    Gitea,
}

/// A `POST` of JSON.
pub(super) struct Request {
    pub url: Url,
    /// The header with the token.
    pub credential: (&'static str, HeaderValue),
    pub body: String,
}

/// Checks `spec.commitStatus`.
///
/// # Errors
/// The forge is unknown, or the repository's address cannot be derived.
pub fn validate(spec: &Spec) -> Result<(), String> {
    if spec.commit_status.is_none() { Ok(()) } else { endpoint(spec).map(drop) }
}

pub(super) fn build(report: &Report) -> Result<Request, String> {
    let (forge, statuses) = endpoint(&report.spec)?;
    if report.commit.is_empty() || !report.commit.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err("the revision is not a Git commit".to_owned());
    }
    let token = report.secret.get("token").map(|token| token.trim_ascii()).filter(|token| !token.is_empty());
    let token = token.ok_or("the Secret in spec.commitStatus.secretRef is missing, or has no entry \"token\"")?;
    let (header, scheme) = match forge {
        Forge::GitHub => ("authorization", "Bearer "),
        Forge::GitLab => ("private-token", ""),
        Forge::Gitea => ("authorization", "token "),
    };
    let mut value = HeaderValue::from_bytes(&[scheme.as_bytes(), token].concat())
        .map_err(|_| "the token contains a control character")?;
    value.set_sensitive(true);
    let (state, description) = match (report.state, forge) {
        (State::Pending, _) => ("pending", "Deploying".to_owned()),
        (State::Success, _) => ("success", "Deployed".to_owned()),
        (State::Failure(step), Forge::GitLab) => ("failed", failed(step)),
        (State::Failure(step), _) => ("failure", failed(step)),
        (State::Canceled, Forge::GitLab) => ("canceled", "Canceled".to_owned()),
        (State::Canceled, _) => ("error", "Canceled".to_owned()),
    };
    let name_field = if forge == Forge::GitLab { "name" } else { "context" };
    let body = json!({"state": state, "description": description, name_field: format!("coxswain/{}", report.id)});
    let url = Url::parse(&format!("{statuses}/{}", report.commit)).map_err(|error| format!("invalid URL: {error}"))?;
    Ok(Request { url, credential: (header, value), body: body.to_string() })
}

fn failed(step: Step) -> String {
    format!("Failed step: {}", json!(step).as_str().unwrap_or_default())
}

/// The forge, and the URL of the repository's statuses.
fn endpoint(spec: &Spec) -> Result<(Forge, String), String> {
    let (Some(settings), Some(url)) = (&spec.commit_status, &spec.url) else {
        return Err("spec.commitStatus needs a Git repository in spec.url".to_owned());
    };
    let forge = match settings.forge.as_str() {
        "github" => Forge::GitHub,
        "gitlab" => Forge::GitLab,
        "gitea" | "forgejo" => Forge::Gitea,
        other => return Err(format!("spec.commitStatus.type is {other:?}: expected github, gitlab or gitea")),
    };
    let invalid = || "set spec.commitStatus.address to the repository's address, as https://HOST/OWNER/NAME".to_owned();
    let address = web_address(settings.address.as_deref().unwrap_or(url)).ok_or_else(invalid)?;
    // It has no user name or password.
    let origin = address.origin().ascii_serialization();
    let path = address.path().trim_matches('/');
    let path = path.strip_suffix(".git").unwrap_or(path);
    let segments: Vec<&str> = path.split('/').collect();
    let [prefix @ .., owner, name] = segments.as_slice() else { return Err(invalid()) };
    let root = [&[origin.as_str()][..], prefix].concat().join("/");
    let api = match (forge, address.host_str().unwrap_or_default()) {
        (Forge::GitLab, _) => {
            return Ok((forge, format!("{origin}/api/v4/projects/{}/statuses", segments.join("%2F"))));
        }
        (Forge::GitHub, "github.com" | "www.github.com" | "ssh.github.com") => "https://api.github.com".to_owned(),
        (Forge::GitHub, host) if host.ends_with(".ghe.com") => format!("https://api.{host}"),
        (Forge::GitHub, _) => format!("{root}/api/v3"),
        (Forge::Gitea, _) => format!("{root}/api/v1"),
    };
    Ok((forge, format!("{api}/repos/{owner}/{name}/statuses")))
}

/// A repository that is fetched with SSH is taken to have HTTPS on the default port.
fn web_address(url: &str) -> Option<Url> {
    let url = match url.contains("://") {
        true => Url::parse(url),
        false => Url::parse(&format!("ssh://{}", url.replacen(':', "/", 1))),
    };
    let url = url.ok()?;
    match url.scheme() {
        "http" | "https" => Some(url),
        "ssh" => Url::parse(&format!("https://{}{}", url.host_str()?, url.path())).ok(),
        _ => None,
    }
}
