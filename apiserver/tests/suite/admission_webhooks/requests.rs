//! Which requests reach a webhook, and what it sees of them.

use std::sync::Arc;

use apiserver_webhook::testing::Server;
use bytes::Bytes;
use http::Method;
use json::{Value, json};
use tokio::sync::Barrier;

use super::{
    CONFIG_MAPS, MERGE, MUTATING, PODS, VALIDATING, Webhook, allow, cluster, configure, deny, hook, named, pod, reply,
    warnings, with,
};
use crate::support::custom::{definition, version};

/// `OPERATION resource/subresource name`, and the kinds of the object, the old object and the options.
fn summary(request: &Value) -> String {
    let text = |pointer: &str| request.pointer(pointer).and_then(Value::as_str).unwrap_or("-");
    let [operation, resource, subresource, name, object, old, options] = [
        "/operation",
        "/resource/resource",
        "/subResource",
        "/name",
        "/object/kind",
        "/oldObject/kind",
        "/options/kind",
    ]
    .map(text);
    format!("{operation} {resource}/{subresource} {name} {object} {old} {options}")
}

#[tokio::test]
async fn every_write_path_calls_both_kinds_of_webhooks_once() {
    let cluster = cluster().await;
    let widgets = [with(version("v1", true, &json!({})), json!({"subresources": {"status": {}}}))];
    cluster.define(&definition("widgets", "Widget", &json!(widgets))).await;
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": pod("")["spec"]});
    let controller = json!({"metadata": {"name": "r"}, "spec": {"template": template}}).to_string();
    cluster.post("/api/v1/namespaces/default/replicationcontrollers", &controller).await.expect(201);
    let webhook = Webhook::start(|_, _| allow()).await;
    configure(&cluster, MUTATING, &[webhook.hook("mutate", &["*/*"])]).await;
    configure(&cluster, VALIDATING, &[webhook.hook("validate", &["*/*"])]).await;

    let (c, p) = (named("c"), pod("p").to_string());
    let binding = r#"{"metadata":{"name":"p"},"target":{"name":"n"}}"#;
    let applied = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"a"}}"#;
    let widget = r#"{"apiVersion":"example.com/v1","kind":"Widget","metadata":{"name":"w"}}"#;
    let widgets = "/apis/example.com/v1/namespaces/default/widgets";
    let widget_status = format!("{widgets}/w/status");
    let ephemeral = r#"{"spec":{"ephemeralContainers":[{"name":"debug","image":"debug"}]}}"#;
    #[rustfmt::skip]
    let cases = [
        ("POST", "configmaps", &*c, "CREATE configmaps/- c ConfigMap - CreateOptions"),
        ("PUT", "configmaps/c", &c, "UPDATE configmaps/- c ConfigMap ConfigMap UpdateOptions"),
        ("PATCH", "configmaps/c", "{}", "UPDATE configmaps/- c ConfigMap ConfigMap UpdateOptions"),
        ("DELETE", "configmaps/c", "", "DELETE configmaps/- c - ConfigMap DeleteOptions"),
        ("APPLY", "configmaps/a?fieldManager=m", applied, "CREATE configmaps/- a ConfigMap - CreateOptions"),
        ("APPLY", "configmaps/a?fieldManager=m", applied, "UPDATE configmaps/- a ConfigMap ConfigMap UpdateOptions"),
        ("DELETE", "configmaps", "", "DELETE configmaps/- a - ConfigMap DeleteOptions"),
        ("POST", "services", r#"{"metadata":{"name":"s"},"spec":{"ports":[{"port":1}]}}"#,
            "CREATE services/- s Service - CreateOptions"),
        ("POST", "pods", &p, "CREATE pods/- p Pod - CreateOptions"),
        ("PATCH", "pods/p/status", "{}", "UPDATE pods/status p Pod Pod UpdateOptions"),
        ("PATCH", "pods/p/resize", "{}", "UPDATE pods/resize p Pod Pod UpdateOptions"),
        ("PATCH", "pods/p/ephemeralcontainers", ephemeral, "UPDATE pods/ephemeralcontainers p Pod Pod UpdateOptions"),
        ("POST", "pods/p/exec?command=true", "", "CONNECT pods/exec p PodExecOptions - -"),
        ("POST", "pods/p/attach", "", "CONNECT pods/attach p PodAttachOptions - -"),
        ("POST", "pods/p/portforward", "", "CONNECT pods/portforward p PodPortForwardOptions - -"),
        ("GET", "pods/p/proxy/x", "", "CONNECT pods/proxy p PodProxyOptions - -"),
        ("GET", "services/s/proxy/x", "", "CONNECT services/proxy s ServiceProxyOptions - -"),
        ("GET", "/api/v1/nodes/n/proxy/x", "", "CONNECT nodes/proxy n NodeProxyOptions - -"),
        ("POST", "pods/p/binding", binding, "CREATE pods/binding p Binding - CreateOptions"),
        ("POST", "bindings", binding, "CREATE bindings/- p Binding - CreateOptions"),
        ("POST", "pods/p/eviction", &named("p"), "CREATE pods/eviction p Eviction - CreateOptions"),
        ("POST", "serviceaccounts/default/token", "{}",
            "CREATE serviceaccounts/token default TokenRequest - CreateOptions"),
        ("PATCH", "replicationcontrollers/r/scale", r#"{"spec":{"replicas":2}}"#,
            "UPDATE replicationcontrollers/scale r Scale Scale UpdateOptions"),
        ("POST", widgets, widget, "CREATE widgets/- w Widget - CreateOptions"),
        ("PATCH", &widget_status, "{}", "UPDATE widgets/status w Widget Widget UpdateOptions"),
    ];
    for (method, path, body, expected) in cases {
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/api/v1/namespaces/default/{path}") };
        let response = match method {
            "PATCH" => cluster.patch(&path, MERGE, body).await,
            "APPLY" => cluster.patch(&path, "application/apply-patch+yaml", body).await,
            _ => cluster.call(method.parse().unwrap(), &path, body).await,
        };
        let seen: Vec<_> = webhook.take().iter().map(|(at, request)| format!("{at} {}", summary(request))).collect();
        assert_eq!(seen, [format!("/mutate {expected}"), format!("/validate {expected}")], "{path}: {response:?}");
    }
    cluster.get(CONFIG_MAPS).await.expect(200);
    cluster.delete(&format!("{MUTATING}/test")).await.expect(200);
    assert_eq!(webhook.take(), []);
}

#[tokio::test]
async fn a_webhook_sees_the_user_the_options_and_dry_runs() {
    let cluster = cluster().await;
    let webhook = Webhook::start(|_, _| allow()).await;
    let old = json!({"admissionReviewVersions": ["v2", "v1beta1"]});
    configure(&cluster, MUTATING, &[with(webhook.hook("mutate", &["*/*"]), old)]).await;
    configure(&cluster, VALIDATING, &[webhook.hook("validate", &["*/*"])]).await;

    let forged = json!({"metadata": {"generateName": "c-", "uid": "forged"}}).to_string();
    let name = cluster.post(CONFIG_MAPS, &forged).await.expect(201)["metadata"]["name"].clone();
    let [(_, mutating), (_, validating)] = &webhook.take()[..] else { panic!("expected two calls") };
    let metadata = &mutating["object"]["metadata"];
    assert!(mutating["name"].is_null() && metadata["name"].is_null() && metadata["uid"].is_null(), "{mutating}");
    assert_eq!((&validating["name"], &validating["object"]["metadata"]["name"]), (&name, &name));
    assert_eq!((&validating["userInfo"]["username"], &validating["dryRun"]), (&json!("admin"), &json!(false)));

    let options = json!({"apiVersion": "meta.k8s.io/v1", "kind": "DeleteOptions", "dryRun": ["All"],
        "gracePeriodSeconds": 3, "propagationPolicy": "Orphan"});
    let path = format!("{CONFIG_MAPS}/{}", name.as_str().unwrap());
    cluster.call(Method::DELETE, &path, &options.to_string()).await.expect(200);
    let (_, request) = webhook.take().pop().unwrap();
    assert_eq!((&request["options"], &request["dryRun"]), (&options, &json!(true)));

    cluster.post(&format!("{PODS}/p/exec?command=echo&command=true&stdin=1&container=c&dryRun=All"), "").await;
    let (_, request) = webhook.take().pop().unwrap();
    let options = json!({"apiVersion": "v1", "kind": "PodExecOptions", "command": ["echo", "true"], "stdin": true,
        "container": "c"});
    assert_eq!((&request["object"], &request["dryRun"]), (&options, &json!(false)));

    cluster.post("/api/v1/namespaces", &named("team")).await.expect(201);
    assert_eq!(webhook.take().pop().unwrap().1["namespace"], "team");
}

#[tokio::test]
async fn a_webhook_sees_a_pods_effective_grace_period_and_no_pending_deletion() {
    let cluster = cluster().await;
    let mut bound = pod("bound");
    bound["spec"]["nodeName"] = json!("n");
    for pod in [bound, pod("unbound"), pod("listed")] {
        cluster.post(PODS, &pod.to_string()).await.expect(201);
    }
    cluster.post("/api/v1/namespaces", &named("team")).await.expect(201);
    let webhook = Webhook::start(|_, _| allow()).await;
    configure(&cluster, VALIDATING, &[webhook.hook("validate", &["pods", "namespaces"])]).await;
    for (path, expected) in [
        ("default/pods/unbound?gracePeriodSeconds=9", vec![json!(0)]),
        ("default/pods/bound", vec![json!(30)]),
        ("default/pods/bound", vec![]),
        ("default/pods/bound?gracePeriodSeconds=25", vec![json!(25)]),
        ("default/pods", vec![Value::Null]),
        ("team", vec![Value::Null]),
        ("team", vec![]),
    ] {
        cluster.delete(&format!("/api/v1/namespaces/{path}")).await.expect(200);
        let seen: Vec<_> = webhook.take().iter().map(|(_, it)| it["options"]["gracePeriodSeconds"].clone()).collect();
        assert_eq!(seen, expected, "{path}");
    }
}

#[tokio::test]
async fn a_refusal_in_a_collection_cancels_no_earlier_deletion() {
    let cluster = cluster().await;
    for name in ["a", "b", "c", "refused"] {
        cluster.post(PODS, &pod(name).to_string()).await.expect(201);
    }
    // Only the other Pods have to wait for a webhook, so the refusal comes first.
    let slow = Server::start(|request: http::Request<Bytes>| async move {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        reply(&json::from_slice(request.body()).unwrap(), allow())
    })
    .await;
    let only = |expression: &str| json!({"matchConditions": [{"name": "only", "expression": expression}]});
    let waiting = hook("slow", &["pods"], json::from_str(&slow.client_config("/")).unwrap());
    let webhook = Webhook::start(|_, _| deny("no")).await;
    let hooks = [
        with(waiting, only("request.name != 'refused'")),
        with(webhook.hook("deny", &["pods"]), only("request.name == 'refused'")),
    ];
    configure(&cluster, VALIDATING, &hooks).await;
    cluster.delete(PODS).await.expect(400);
    let left = cluster.get(PODS).await.expect(200);
    let names: Vec<_> = left["items"].as_array().unwrap().iter().map(|pod| &pod["metadata"]["name"]).collect();
    assert_eq!(names, [&json!("refused")]);
}

#[tokio::test]
async fn denials_and_warnings_reach_the_client() {
    let cluster = cluster().await;
    cluster.config_map("kept", "{}").await;
    let webhook = Webhook::start(|_, request| {
        let status = match request["name"].as_str().unwrap() {
            "silent" => Value::Null,
            "reason" => json!({"reason": "not today", "code": 200}),
            _ => json!({"message": "no", "reason": "Forbidden", "code": 403}),
        };
        json!({"allowed": false, "status": status, "warnings": ["be careful"]})
    })
    .await;
    let ignore = json!({"failurePolicy": "Ignore"});
    configure(&cluster, VALIDATING, &[with(webhook.hook("deny", &["configmaps", "pods/exec"]), ignore)]).await;
    for (response, code, explanation) in [
        (cluster.post(CONFIG_MAPS, &named("silent")).await, 400, " without explanation"),
        (cluster.post(CONFIG_MAPS, &named("reason")).await, 400, ": not today"),
        (cluster.delete(&format!("{CONFIG_MAPS}/kept")).await, 403, ": no"),
        (cluster.delete(CONFIG_MAPS).await, 403, ": no"),
        (cluster.post(&format!("{PODS}/p/exec?command=ls"), "").await, 403, ": no"),
    ] {
        let message = format!("admission webhook \"deny.example.com\" denied the request{explanation}");
        assert_eq!((response.code.as_u16(), response.message()), (code, message));
        assert_eq!(warnings(&response), ["299 - \"be careful\""]);
    }
    assert_eq!(cluster.get(CONFIG_MAPS).await.expect(200)["items"].as_array().unwrap().len(), 1);
    let metrics = String::from_utf8(cluster.get("/metrics").await.bytes.to_vec()).unwrap();
    let labels = "name=\"deny.example.com\",operation=\"DELETE\"";
    for sample in [
        format!("webhook_request_total{{code=\"403\",{labels},rejected=\"true\",type=\"validating\"}} 2\n"),
        format!("rejection_count{{error_type=\"no_error\",{labels},rejection_code=\"403\",type=\"validating\"}} 2\n"),
        format!("webhook_admission_duration_seconds_count{{{labels},rejected=\"true\",type=\"validating\"}} 2\n"),
        "controller_admission_duration_seconds_count{name=\"ValidatingAdmissionWebhook\"".to_owned(),
    ] {
        assert!(metrics.contains(&sample), "{sample}");
    }
}

#[tokio::test]
async fn selectors_and_conditions_choose_the_requests() {
    let cluster = cluster().await;
    let labelled = json!({"metadata": {"name": "guarded", "labels": {"guard": "on"}}}).to_string();
    cluster.post("/api/v1/namespaces", &labelled).await.expect(201);
    let webhook = Webhook::start(|_, _| allow()).await;
    let hook = |name: &str, fields: Value| with(webhook.hook(name, &["configmaps"]), fields);
    let conditions = |expression: &str| json!([{"name": "c", "expression": expression}]);
    let guard = json!({"matchLabels": {"guard": "on"}});
    let hooks = [
        hook("namespace", json!({"namespaceSelector": guard})),
        hook("object", json!({"objectSelector": guard})),
        hook("condition", json!({"matchConditions": conditions("object.metadata.name == 'guarded'")})),
        hook("broken", json!({"matchConditions": conditions("object.data.a == 'b'"), "failurePolicy": "Ignore"})),
    ];
    configure(&cluster, MUTATING, &hooks).await;
    cluster.post(CONFIG_MAPS, &named("plain")).await.expect(201);
    assert_eq!(webhook.take_paths(), [""; 0]);
    cluster.post("/api/v1/namespaces/guarded/configmaps", &named("plain")).await.expect(201);
    assert_eq!(webhook.take_paths(), ["/namespace"]);
    cluster.post(CONFIG_MAPS, &labelled).await.expect(201);
    assert_eq!(webhook.take_paths(), ["/object", "/condition"]);

    configure(&cluster, VALIDATING, &[with(hooks[3].clone(), json!({"failurePolicy": "Fail"}))]).await;
    let refused = cluster.post(CONFIG_MAPS, &named("other")).await;
    let message = "configmaps \"other\" is forbidden: expression 'object.data.a == 'b'' resulted in error: no such key";
    assert!(refused.code == 403 && refused.message().starts_with(message), "{refused:?}");
}

#[tokio::test]
async fn validating_webhooks_are_called_in_parallel() {
    let cluster = cluster().await;
    let barrier = Arc::new(Barrier::new(3));
    let server = Server::start(move |request: http::Request<Bytes>| {
        let barrier = barrier.clone();
        async move {
            barrier.wait().await;
            reply(&json::from_slice(request.body()).unwrap(), allow())
        }
    })
    .await;
    let config: Value = json::from_str(&server.client_config("/")).unwrap();
    configure(&cluster, VALIDATING, &["a", "b", "c"].map(|name| hook(name, &["configmaps"], config.clone()))).await;
    cluster.post(CONFIG_MAPS, &named("c")).await.expect(201);
}

#[tokio::test]
async fn a_deletion_is_reviewed_again_after_a_concurrent_change() {
    let cluster = Arc::new(cluster().await);
    cluster.config_map("c", "{}").await;
    let writer = cluster.clone();
    let server = Server::start(move |request: http::Request<Bytes>| {
        let (cluster, review) = (writer.clone(), json::from_slice::<Value>(request.body()).unwrap());
        async move {
            if review["request"]["operation"] != "DELETE" {
                return reply(&review, allow());
            }
            if review["request"]["oldObject"]["data"]["k"] == "protected" {
                return reply(&review, deny("protected"));
            }
            cluster.patch(&format!("{CONFIG_MAPS}/c"), MERGE, r#"{"data":{"k":"protected"}}"#).await.expect(200);
            reply(&review, allow())
        }
    })
    .await;
    let config = json::from_str(&server.client_config("/")).unwrap();
    configure(&cluster, VALIDATING, &[hook("guard", &["configmaps"], config)]).await;
    assert!(cluster.delete(&format!("{CONFIG_MAPS}/c")).await.message().ends_with("denied the request: protected"));
}

#[tokio::test]
async fn a_disabled_plugin_calls_no_webhook() {
    let disabled = apiserver::Admission::from_flags(&[], &["MutatingAdmissionWebhook".to_owned()]).unwrap();
    let store = crate::support::memory::Memory::new();
    let cluster = crate::support::over_with(store, |config| config.settings.admission = disabled).await;
    let webhook = Webhook::start(|_, _| allow()).await;
    configure(&cluster, MUTATING, &[webhook.hook("mutate", &["configmaps"])]).await;
    configure(&cluster, VALIDATING, &[webhook.hook("validate", &["configmaps"])]).await;
    cluster.post(CONFIG_MAPS, &named("c")).await.expect(201);
    assert_eq!(webhook.take_paths(), ["/validate"]);
}

#[tokio::test]
async fn the_admission_configuration_gives_credentials_by_host() {
    let server = Server::start(|request: http::Request<Bytes>| async move {
        let credentials = request.headers().get("authorization").map_or("none", |value| value.to_str().unwrap());
        reply(&json::from_slice(request.body()).unwrap(), with(allow(), json!({"warnings": [credentials]})))
    })
    .await;
    let dir = tempfile::tempdir().unwrap();
    let kubeconfig = dir.path().join("kubeconfig");
    let users = json!([{"name": "other.example.com", "user": {"token": "other"}},
        {"name": server.address().to_string(), "user": {"token": "secret"}}]);
    std::fs::write(&kubeconfig, json!({"apiVersion": "v1", "kind": "Config", "users": users}).to_string()).unwrap();
    let read = |file: &str| {
        let plugin = json!({"name": "ValidatingAdmissionWebhook", "configuration": {
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "WebhookAdmissionConfiguration",
            "kubeConfigFile": file}});
        let text = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration",
            "plugins": [plugin]});
        let mut admission = apiserver::Admission::default();
        admission.configure(&text.to_string(), |path| std::fs::read_to_string(path)).map(|()| admission)
    };
    assert!(read("kubeconfig").unwrap_err().to_string().ends_with("must be an absolute file path"));
    let admission = read(kubeconfig.to_str().unwrap()).unwrap();
    let store = crate::support::memory::Memory::new();
    let cluster = crate::support::over_with(store, |config| config.settings.admission = admission).await;
    let hooks = [hook("h", &["configmaps"], json::from_str(&server.client_config("/")).unwrap())];
    configure(&cluster, MUTATING, &hooks).await;
    configure(&cluster, VALIDATING, &hooks).await;
    let response = cluster.post(CONFIG_MAPS, &named("c")).await;
    assert_eq!(warnings(&response), ["299 - \"none\"", "299 - \"Bearer secret\""]);
}

#[tokio::test]
async fn webhooks_see_reviews_only_if_the_feature_gate_is_off() {
    let webhook = Webhook::start(|_, _| allow()).await;
    let rules = json!([{"operations": ["CREATE"], "apiGroups": ["authorization.k8s.io"], "apiVersions": ["v1"],
        "resources": ["selfsubjectaccessreviews"]}]);
    let hooks = [with(webhook.hook("named", &[]), json!({"rules": rules})), webhook.hook("wildcard", &["*"])];
    let configuration = json!({"metadata": {"name": "test"}, "webhooks": hooks.to_vec()}).to_string();
    let warning = "299 - \"webhooks[0].rules[0]: selfsubjectaccessreviews.authorization.k8s.io is excluded from \
                   admission webhooks; this rule will have no effect\"";
    let cases = [(false, vec![warning], vec![]), (true, vec![], vec!["/named", "/wildcard"])];
    for (sees_reviews, warned, called) in cases {
        let store = crate::support::memory::Memory::new();
        let adjust = |config: &mut apiserver::Config| config.settings.admission.webhooks_see_reviews = sees_reviews;
        let cluster = crate::support::over_with(store, adjust).await;
        assert_eq!(warnings(&cluster.post(MUTATING, &configuration).await), warned);
        let review = r#"{"spec":{"resourceAttributes":{"verb":"get","resource":"pods"}}}"#;
        cluster.post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", review).await.expect(201);
        assert_eq!(webhook.take_paths(), called);
    }
}
