//! The annotations of ingress-nginx.

use std::time::Duration;

use http::HeaderMap;

use crate::plan::secrets::Usage;
use crate::plan::testing::{Cluster, With as _, certificate, ingress};
use crate::plan::{BackendKind, Reason};
use crate::table::{HttpsRedirect, Options, Protocol};

fn annotated(annotations: &[(&str, &str)]) -> Cluster {
    Cluster::with([ingress("i", &["h Prefix / web"]).annotated(annotations), ingress("other", &["h Prefix /o other"])])
}

fn options(annotations: &[(&str, &str)]) -> Options {
    Options::clone(&annotated(annotations).route("h/").unwrap().options)
}

#[test]
fn supported_annotations_become_options() {
    let all = options(&[
        ("ssl-redirect", "false"),
        ("proxy-body-size", "8M"),
        ("proxy-read-timeout", "600"),
        ("proxy-connect-timeout", "2s"),
        ("backend-protocol", "grpcs"),
        ("whitelist-source-range", "10.0.0.0/8, 192.0.2.7,"),
        ("denylist-source-range", "10.1.0.0/16"),
        ("limit-rps", "3"),
        ("affinity", "cookie"),
        ("session-cookie-name", "route"),
        ("session-cookie-expires", "60"),
        ("app-root", "/start"),
    ]);
    assert_eq!((all.refuse, all.https_redirect, all.protocol), (false, HttpsRedirect::Never, Protocol::Grpcs));
    assert_eq!(all.max_body_bytes, Some(8 << 20));
    assert_eq!([all.timeouts.connect, all.timeouts.read, all.timeouts.send], [2, 600, 60].map(Duration::from_secs));
    let admitted = ["10.0.0.1", "::ffff:192.0.2.7", "10.1.0.1", "192.0.2.8"].map(|ip| all.admits(ip.parse().unwrap()));
    assert_eq!(admitted, [true, true, false, false]);
    assert_eq!(all.rate_limit.as_ref().map(|limit| (limit.per_second, limit.burst_multiplier)), Some((Some(3), 5)));
    let affinity = all.affinity.as_ref().unwrap();
    assert_eq!((affinity.cookie.as_str(), affinity.max_age), ("route", Some(Duration::from_secs(60))));
    assert!(all.redirect_for("/").unwrap().location == "/start" && all.redirect_for("/start").is_none());
    let forced = options(&[("ssl-redirect", "false"), ("force-ssl-redirect", "true")]);
    assert_eq!(forced.https_redirect, HttpsRedirect::Always);
}

#[test]
fn what_might_restrict_access_and_cannot_be_enforced_refuses_requests() {
    for annotations in [
        &[("auth-url", "http://$http_x_server/auth")][..],
        &[("auth-url", "http://user@auth.example")],
        &[("auth-url", "https://$host/auth"), ("auth-snippet", "return 200;")],
        &[("auth-url", "https://$host/auth"), ("auth-response-headers", "Content-Length")],
        &[("auth-url", "https://$host/auth"), ("auth-snippet", "proxy_set_header X_Real_IP 10.0.0.1;")],
        &[("auth-url", "https://$host/auth"), ("auth-proxy-set-headers", "z/headers")],
        &[("auth-signin", "https://auth.example")],
        &[("auth-tls-verify-client", "on")],
        &[("proxy-ssl-verify", "maybe")],
        &[("auth-type", "digest"), ("auth-secret", "users")],
        &[("auth-type", "basic")],
        &[("auth-secret", "users")],
        &[("auth-type", "basic"), ("auth-secret", "kube-system/users")],
        &[("whitelist-source-range", "10.0.0.0/33")],
        &[("allowlist-source-range", ",")],
        &[("denylist-source-range", "evil.example")],
        &[("allowlist-source-ranges", "10.0.0.0/8")],
        &[("limit-rps", "ten")],
        &[("global-rate-limit", "10")],
        &[("enable-modsecurity", "true")],
        &[("rewrite-target", "/public$uri")],
        &[("server-snippet", "location /admin { deny all; }")],
        &[("configuration-snippet", "add_header A b; deny all;")],
        &[("configuration-snippet", "add_header A b\"; deny all; add_header C d\";")],
        &[("ingress.kubernetes.io/whitelist-source-range", "10.0.0.0/8")],
        &[("traefik.ingress.kubernetes.io/router.middlewares", "a-auth@kubernetescrd")],
    ] {
        let cluster = annotated(annotations);
        assert!(cluster.route("h/").unwrap().options.refuse, "{annotations:?}");
        cluster.expect_problem("i", Reason::RequestsRefused, "all requests get 503");
        cluster.expect(&[("h/o", "a/other")]);
    }
}

#[test]
fn other_annotations_warn_unless_they_change_nothing() {
    let (unsupported, invalid) = (Some(Reason::UnsupportedAnnotation), Some(Reason::InvalidAnnotation));
    for (name, value, reason) in [
        ("custom-http-errors", "404", unsupported),
        ("no-such-thing", "x", unsupported),
        ("configuration-snippet", "more_set_headers \"Policy: a; b\";\nadd_header C d;", unsupported),
        ("proxy-read-timeout", "soon", invalid),
        ("backend-protocol", "FCGI", invalid),
        ("affinity", "ip", invalid),
        ("canary-weight", "10", invalid),
        ("cors-allow-origin", "https://a.test", invalid),
        ("proxy-redirect-from", "http://a.test", invalid),
        ("proxy-ssl-name", "a.test", invalid),
        ("x-forwarded-prefix", "/a", invalid),
        ("enable-cors", "false", None),
        ("enable-modsecurity", "false", None),
        ("proxy-buffering", "on", unsupported),
        ("proxy-buffering", "off", None),
        ("proxy-buffer-size", "16k", unsupported),
        ("proxy-buffer-size", "2m", invalid),
        ("proxy-request-buffering", "off", None),
        ("auth-keepalive", "10", unsupported),
        ("ingress.kubernetes.io/ssl-redirect", "false", unsupported),
        ("traefik.ingress.kubernetes.io/router.priority", "9", unsupported),
        ("session-cookie-name", "a", invalid),
        ("limit-burst-multiplier", "2", invalid),
        ("canary-by-header-value", "a", invalid),
        ("auth-realm", "a", invalid),
        ("proxy-ssl-verify", "false", None),
        ("service-upstream", "true", unsupported),
        ("proxy-body-size", "0", None),
        ("auth-url", "", None),
        ("cert-manager.io/cluster-issuer", "x", None),
    ] {
        let cluster = annotated(&[(name, value)]);
        assert_eq!(*cluster.route("h/").unwrap().options, Options::default(), "{name}");
        for kind in [Reason::UnsupportedAnnotation, Reason::InvalidAnnotation] {
            assert_eq!(cluster.problems("i", kind).len(), usize::from(reason == Some(kind)), "{name}: {value}");
        }
    }
}

#[test]
fn buffers_are_set_where_they_change_what_a_backend_sees_or_may_send() {
    let buffers = [("proxy-request-buffering", "on"), ("proxy-buffer-size", "128k")];
    let expected = Options { buffers_requests: true, response_head_bytes: Some(128 << 10), ..Options::default() };
    assert_eq!(*annotated(&buffers).route("h/").unwrap().options, expected);
    assert!(!annotated(&[buffers[0], ("backend-protocol", "GRPC")]).route("h/").unwrap().options.buffers_requests);
}

#[test]
fn an_authentication_server_has_the_address_limits_of_a_backend() {
    for (url, kind) in [
        ("http://127.0.0.1:8080/", BackendKind::Loopback),
        ("http://0.0.0.0/", BackendKind::Loopback),
        ("http://169.254.0.9/", BackendKind::LinkLocal),
        ("http://local.a.svc/", BackendKind::Loopback),
        ("http://192.0.2.1:10250/", BackendKind::ExternalName),
        ("http://private.z.svc/", BackendKind::ExternalName),
    ] {
        let mut cluster = annotated(&[("auth-url", url)]);
        cluster.endpoints("local", &["127.0.0.1:80".parse().unwrap()]);
        cluster.endpoints("z/private", &["10.244.0.2:80".parse().unwrap()]);
        let server = cluster.route("h/").unwrap().options.forward_auth.as_ref().unwrap().server.clone();
        assert!(server.endpoints.load().is_empty(), "{url}");
        cluster.expect_problem("i", Reason::RequestsRefused, &format!("--ingress-allow-backends {kind}"));
        cluster.allow(&[kind]);
        assert_eq!(server.endpoints.load().len(), 1, "{url}");
    }
    for url in ["http://localhost:8080", "http://127.1/", "http://auth.example"] {
        annotated(&[("auth-url", url)]).expect_problem("i", Reason::RequestsRefused, "external-name");
    }
}

#[test]
fn another_namespaces_service_is_a_server_only_as_far_as_it_is_public() {
    let open = || ingress("z/login", &["z.test Prefix /auth login:http"]);
    let guarded = ingress("z/admin", &["z.test Prefix /auth/admin login"]).annotated(&[("limit-rps", "1")]);
    for (path, published, expected) in [
        ("/auth/check?a=$uri", open(), true),
        ("/other", open(), false),
        ("/auth/admin", open(), false),
        ("/auth/admin;a", open(), false),
        ("/auth/../other", open(), false),
        ("/auth/$arg_path", open(), false),
        ("/auth", ingress("z/login", &["z.test Prefix /auth login:81"]), false),
        ("/auth", open().annotated(&[("allowlist-source-range", "10.0.0.0/8")]), false),
        ("/auth", open().annotated(&[("auth-url", "http://login/auth")]), false),
        ("/auth", open().annotated(&[("rewrite-target", "/public")]), false),
    ] {
        let mut cluster = annotated(&[("auth-url", &format!("http://login.z.svc{path}"))]);
        let server = cluster.route("h/").unwrap().options.forward_auth.as_ref().unwrap().server.clone();
        cluster.apply(guarded.clone());
        cluster.apply(published);
        cluster.endpoints("z/login", &["10.244.0.2:80".parse().unwrap()]);
        assert_eq!(!server.endpoints.load().is_empty(), expected, "{path}");
        assert_eq!(cluster.problems("i", Reason::RequestsRefused).is_empty(), expected, "{path}");
        let update = cluster.delete("z/login");
        assert!(server.endpoints.load().is_empty() && (!expected || update.ingresses.iter().any(|it| it.name == "i")));
        cluster.expect_problem("i", Reason::RequestsRefused, "no Ingress of namespace z serves");
    }
}

#[test]
fn a_service_stops_being_public_when_the_hosts_owner_asks_for_client_certificates() {
    let owner = || ingress("y/owner", &["z.test Prefix /y web"]);
    let guarded = || owner().annotated(&[("auth-tls-secret", "ca")]);
    let mut cluster = annotated(&[("auth-url", "http://login.z.svc/auth")]);
    let server = cluster.route("h/").unwrap().options.forward_auth.as_ref().unwrap().server.clone();
    cluster.apply(guarded());
    let pem = certificate("ca").remove("tls.crt").unwrap();
    cluster.secret("y/ca", Usage::ClientCa, &[("ca.crt".to_owned(), pem)].into());
    cluster.apply(ingress("z/login", &["z.test Prefix /auth login"]));
    cluster.endpoints("z/login", &["10.244.0.2:80".parse().unwrap()]);
    for (owner, is_public) in [(guarded(), false), (owner(), true), (guarded(), false)] {
        cluster.apply(owner);
        assert_eq!(!server.endpoints.load().is_empty(), is_public);
    }
}

#[test]
fn only_a_hosts_owner_can_ask_all_its_clients_for_certificates() {
    let clients = [("auth-tls-secret", "kube-system/ca")];
    let cluster = annotated(&clients);
    cluster.expect(&[("h/", "refused"), ("h/o", "refused")]);
    cluster.expect_problem("other", Reason::RequestsRefused, "asks for client certificates");
    let guest = ingress("z/guest", &["h Prefix /z guest"]).annotated(&[("auth-tls-secret", "ca")]);
    let mut cluster = Cluster::with([ingress("i", &["h Prefix /a web"]), guest]);
    let pem = certificate("ca").remove("tls.crt").unwrap();
    cluster.secret("z/ca", Usage::ClientCa, &[("ca.crt".to_owned(), pem)].into());
    cluster.expect(&[("h/a", "a/web"), ("h/z", "refused")]);
    assert!(cluster.table.load().served_host(Some("h")).unwrap().client_authority.is_none());
}

#[test]
fn an_alias_has_all_routes_of_its_host_and_takes_no_name_from_others() {
    let mut cluster = annotated(&[]);
    cluster.apply(ingress("z/wide", &["*.z.example Prefix / wide"]));
    let aliases = ("server-alias", "x.example, *.y.example, b.z.example");
    cluster.apply(ingress("i", &["h Prefix / web"]).annotated(&[aliases]));
    cluster.expect(&[("x.example/", "a/web"), ("b.y.example/o", "a/other"), ("b.z.example/", "z/wide")]);
    cluster.expect_problem("i", Reason::Conflict, "b.z.example is not served as an alias");
    cluster.apply(ingress("own", &["x.example Prefix /z own"]));
    cluster.expect(&[("x.example/", "404"), ("x.example/z", "a/own")]);
    cluster.apply(ingress("z/late", &["h Prefix /late late"]).annotated(&[("server-alias", "late.example")]));
    cluster.expect(&[("late.example/", "404")]);
}

#[test]
fn the_forwarded_prefix_needs_a_rewrite() {
    let prefix = ("x-forwarded-prefix", "/app");
    assert!(options(&[prefix]).forwarded_prefix.is_none());
    assert!(options(&[prefix, ("rewrite-target", "/x")]).forwarded_prefix.is_some());
}

#[test]
fn a_canary_is_chosen_by_header_then_cookie_then_weight() {
    let canary = |extra: &[(&str, &str)]| {
        let rules =
            [("canary", "true"), ("canary-by-header", "x-c"), ("canary-by-cookie", "c"), ("canary-weight", "30")];
        let canary = ingress("canary", &["h Prefix / new"]).annotated(&rules).annotated(extra);
        Cluster::with([canary, ingress("main", &["h Prefix / old"])])
    };
    let select = |cluster: &Cluster, headers: &[(&str, &str)], random: u32| {
        let headers: HeaderMap =
            headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        cluster.route("h/").unwrap().select_backend(&headers, || random).name == "a/new:80"
    };
    assert!(!select(&canary(&[]), &[("x-c", "always")], 0), "a canary without endpoints");
    let (by_value, by_pattern) = ([("canary-by-header-value", "yes")], [("canary-by-header-pattern", "^v[0-9]$")]);
    for (extra, headers, random, expected) in [
        (&[][..], &[][..], 29, true),
        (&[], &[], 30, false),
        (&[("canary-weight-total", "1000")], &[], 129, false),
        (&[], &[("x-c", "always"), ("cookie", "c=never")], 99, true),
        (&[], &[("x-c", "never")], 0, false),
        (&[], &[("x-c", "other"), ("cookie", "cc=never; c=always")], 99, true),
        (&by_value, &[("x-c", "yes")], 99, true),
        (&by_value, &[("x-c", "always")], 99, false),
        (&by_pattern, &[("x-c", "v2")], 99, true),
        (&[("allowlist-source-range", "10.0.0.0/8")], &[("x-c", "always")], 0, false),
    ] {
        let mut cluster = canary(extra);
        cluster.endpoints("new", &["10.244.0.2:80".parse().unwrap()]);
        assert_eq!(select(&cluster, headers, random), expected, "{extra:?} {headers:?} {random}");
    }
    let mut alone = canary(&[]);
    alone.delete("main");
    alone.expect(&[("h/", "404")]);
    alone.expect_problem("canary", Reason::Conflict, "no other Ingress of this namespace");
}
