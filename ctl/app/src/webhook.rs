//! Finds the URL of an App's webhook, and says what a forge needs in order to call it.

use app::Id;
use client::Objects;
use json::Value;
use views::networking::v1::{HTTPIngressPath, Ingress};

const CERTIFICATE: &str = "\
warning: forges refuse this URL, because its certificate is from the cluster's own CA. Do one of these:
  - Expose it with a trusted certificate, and use https://HOST in place of the URL's start:
      cox -n default create ingress cox-hooks --rule='HOST/cox/hooks/*=kubernetes:443,tls=TLS-SECRET' \\
        --annotation nginx.ingress.kubernetes.io/backend-protocol=HTTPS
  - GitHub, GitLab: turn off \"SSL verification\" in the webhook's settings.
  - Gitea, Forgejo: add the cluster's CA to their machine, or set SKIP_TLS_VERIFY = true under [webhook] in app.ini.";
const PRIVATE_ADDRESS: &str = "\
note: github.com cannot call a private address. Gitea and Forgejo need it in ALLOWED_HOST_LIST under [webhook] in
  app.ini, and GitLab under Admin > Settings > Network > Outbound requests.";
const LOOPBACK: &str = "note: replace the URL's host with an address at which the forge reaches a server.";
const NO_TLS: &str = "warning: the Ingress has no TLS, so GitLab would send the secret in plain text.";

pub struct Address {
    pub url: String,
    /// Paragraphs for the user.
    pub advice: Vec<&'static str>,
}

/// Prefers an Ingress that exposes the webhook to the API server's own address, `server`.
pub async fn address(client: &Objects, server: &str, id: &Id) -> Address {
    // Only an Ingress of that namespace can name the Service `kubernetes`. The user may not be allowed to list them.
    let path = client::objects::collection("networking.k8s.io/v1", Some("default"), "ingresses");
    choose(&client.list(&path).await.unwrap_or_default(), server, &app_forge::webhook::path(id))
}

fn choose(ingresses: &[Value], server: &str, path: &str) -> Address {
    let mut plain = None;
    for spec in ingresses.iter().map(|ingress| Ingress::of(ingress).spec()) {
        for rule in spec.rules() {
            let host = rule.host();
            if host.is_empty() || host.starts_with('*') || !rule.http().paths().iter().any(|it| routes(it, path)) {
                continue;
            }
            if spec.tls().iter().any(|tls| tls.hosts().is_empty() || tls.hosts().iter().any(|it| covers(it, host))) {
                return Address { url: format!("https://{host}{path}"), advice: vec![PRIVATE_ADDRESS] };
            }
            plain = plain.or(Some(host));
        }
    }
    if let Some(host) = plain {
        return Address { url: format!("http://{host}{path}"), advice: vec![NO_TLS, PRIVATE_ADDRESS] };
    }
    let is_loopback = ["://127.", "://localhost:", "://[::1]"].iter().any(|start| server.contains(start));
    let advice = is_loopback.then_some(LOOPBACK).into_iter().chain([CERTIFICATE, PRIVATE_ADDRESS]).collect();
    Address { url: format!("{server}{path}"), advice }
}

fn routes(route: HTTPIngressPath<'_>, path: &str) -> bool {
    let rest = path.strip_prefix(route.path().trim_end_matches('/'));
    let is_exact = route.json()["pathType"] == "Exact";
    route.backend().service().name() == "kubernetes"
        && rest.is_some_and(|rest| rest.is_empty() || (!is_exact && rest.starts_with('/')))
}

fn covers(pattern: &str, host: &str) -> bool {
    pattern == host || host.split_once('.').is_some_and(|(_, parent)| pattern.strip_prefix("*.") == Some(parent))
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn an_ingress_that_exposes_the_webhook_is_preferred() {
        let server = "https://10.0.0.1:6443";
        for (path, service, tls, expected) in [
            ("/cox/hooks/", "kubernetes", "h.example", "https://h.example"),
            ("/cox/hooks/a", "kubernetes", "*.example", "https://h.example"),
            ("/cox/hooks/", "kubernetes", "other.example", "http://h.example"),
            ("/cox/hook", "kubernetes", "h.example", server),
            ("/", "web", "h.example", server),
        ] {
            let route = json!({"path": path, "pathType": "Prefix", "backend": {"service": {"name": service}}});
            let spec = json!({"tls": [{"hosts": [tls]}], "rules": [{"host": "h.example", "http": {"paths": [route]}}]});
            let found = choose(&[json!({"spec": spec})], server, "/cox/hooks/a/b");
            assert_eq!(found.url, format!("{expected}/cox/hooks/a/b"));
            assert_eq!(found.advice.contains(&CERTIFICATE), expected == server);
        }
    }
}
