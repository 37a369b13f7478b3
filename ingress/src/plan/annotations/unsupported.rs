//! Classifies the annotations that are not implemented: some change nothing here, and some would restrict access.

use super::values;

/// Values that describe what the proxy does anyway.
const ALREADY_TRUE: [(&str, &str); 9] = [
    ("affinity-canary-behavior", "sticky"),
    ("affinity-mode", "persistent"),
    ("enable-access-log", "true"),
    ("load-balance", "round_robin"),
    ("preserve-trailing-slash", "true"),
    ("proxy-buffering", "off"),
    ("proxy-http-version", "1.1"),
    ("service-upstream", "false"),
    ("session-cookie-change-on-failure", "true"),
];
/// Annotations that tune what this proxy does not have, each with what it does instead.
const WITHOUT_EFFECT: [(&[&str], &str); 6] = [
    (
        &["auth-keepalive", "auth-keepalive-requests", "auth-keepalive-share-vars", "auth-keepalive-timeout"],
        "connections to the authentication server are always pooled",
    ),
    (&["client-body-buffer-size"], "request bodies are never written to disk"),
    (&["http2-push-preload", "session-cookie-hash"], "ingress-nginx has removed it too"),
    (&["proxy-buffer-size"], "response headers can always have 64 KiB"),
    (
        &["proxy-buffering", "proxy-buffers-number", "proxy-busy-buffers-size", "proxy-max-temp-file-size"],
        "responses are streamed",
    ),
    (&["service-upstream"], "requests go directly to the Service's endpoints, whatever its traffic policy"),
];
/// The starts of names that are read only with one of some other annotations.
const DEPENDENT: [(&str, &[&str]); 11] = [
    ("auth-realm", &["auth-type"]),
    ("auth-secret-type", &["auth-type"]),
    ("auth-signin-redirect-param", &["auth-signin"]),
    ("canary-by-header-", &["canary-by-header"]),
    ("canary-weight-total", &["canary-weight"]),
    ("disable-proxy-intercept-errors", &["custom-http-errors"]),
    ("limit-allowlist", LIMITS),
    ("limit-burst-multiplier", LIMITS),
    ("limit-whitelist", LIMITS),
    ("satisfy", &["auth-type", "auth-url"]),
    ("session-cookie-", &["affinity"]),
];
const LIMITS: &[&str] = &["limit-rps", "limit-rpm", "limit-connections"];
/// Features that are off here, so turning them off is no error.
const SWITCHES: [&str; 5] = [
    "enable-global-auth",
    "enable-modsecurity",
    "enable-opentelemetry",
    "enable-owasp-core-rules",
    "enable-rewrite-log",
];
/// Parts of names that indicate an access restriction. They also catch misspellings of the supported ones.
const RESTRICTING: [&str; 12] = [
    "allowlist",
    "auth-",
    "blacklist",
    "blocklist",
    "denylist",
    "modsecurity",
    "owasp",
    "proxy-ssl-verify",
    "rate-limit",
    "snippet",
    "source-range",
    "whitelist",
];
/// The directives of a snippet that only change response headers.
const HEADER_DIRECTIVES: [&str; 5] =
    ["add_header", "expires", "more_clear_headers", "more_set_headers", "proxy_hide_header"];

/// Whether the proxy behaves as the annotation asks without reading it.
pub fn changes_nothing(name: &str, value: &str) -> bool {
    let is_off = SWITCHES.contains(&name) && values::boolean(value) == Ok(false);
    is_off || ALREADY_TRUE.contains(&(name, value))
}

/// Why an annotation has no meaning for this proxy.
pub fn why_without_effect(name: &str) -> Option<&'static str> {
    WITHOUT_EFFECT.iter().find(|(names, _)| names.contains(&name)).map(|(_, why)| *why)
}

/// The annotations of which this one needs at least one. Empty if it works alone.
pub fn needs(name: &str) -> &'static [&'static str] {
    DEPENDENT.iter().find(|(start, _)| name.starts_with(start)).map_or(&[], |(_, needed)| needed)
}

/// Completes "annotation NAME ..." for one that restricts access and was not read.
pub fn why_refused(name: &str) -> &'static str {
    match name {
        "auth-signin" | "auth-response-headers" | "auth-method" | "auth-snippet" | "auth-proxy-set-headers" => {
            "needs auth-url"
        }
        "auth-tls-verify-client" | "auth-tls-match-cn" | "auth-tls-verify-depth" => "needs auth-tls-secret",
        _ => "is not supported",
    }
}

/// Whether ignoring the annotation could admit requests that its author meant to refuse.
pub fn restricts_access(name: &str, value: &str) -> bool {
    match name {
        "configuration-snippet" | "server-snippet" => !only_sets_headers(value),
        _ => RESTRICTING.iter().any(|part| name.contains(part)),
    }
}

/// Comments, blocks and escapes could hide a directive from this check, so they count as other directives.
fn only_sets_headers(snippet: &str) -> bool {
    let (mut quote, mut previous) = (None, ' ');
    let ends_directive = |character: char| {
        match quote {
            Some(open) if open == character => quote = None,
            // nginx takes a quote literally in the middle of a word.
            None if matches!(character, '"' | '\'') && previous.is_whitespace() => quote = Some(character),
            _ => {}
        }
        previous = character;
        character == ';' && quote.is_none()
    };
    let mut names = snippet.split(ends_directive).filter_map(|directive| directive.split_whitespace().next());
    !snippet.contains(['#', '{', '\\']) && names.all(|name| HEADER_DIRECTIVES.contains(&name))
}
