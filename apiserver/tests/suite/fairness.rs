//! Priority and fairness over real connections. A webhook holds requests in their seats, so no test needs a clock.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::sync::Arc;
use std::time::Duration;

use apiserver_webhook::testing::{Server, json as respond};
use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::Full;
use json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::support::PATIENCE;
use crate::support::https::Https;
use crate::support::listening::{Listening, listening_with};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const FLOW_CONTROL: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";

async fn get(client: &Https, path: &str) -> (u16, HeaderMap, String) {
    let (code, headers, body) = client.send(Request::get(path).body(Full::default()).unwrap()).await;
    (code.as_u16(), headers, String::from_utf8_lossy(&body).into_owned())
}

async fn post(client: &Https, path: &str, object: Value) -> (u16, HeaderMap, Value) {
    let request = Request::post(path).header("content-type", "application/json");
    let (code, headers, body) = client.send(request.body(Full::from(object.to_string())).unwrap()).await;
    (code.as_u16(), headers, json::from_slice(&body).unwrap())
}

async fn create(client: &Https, path: &str, object: Value) -> Value {
    let (code, _, created) = post(client, path, object).await;
    assert_eq!(code, 201, "{created}");
    created
}

async fn eventually(what: &str, check: impl AsyncFn() -> bool) {
    let wait = async {
        while !check().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(PATIENCE, wait).await.expect(what);
}

/// A server where the group `tenants` has a level with one seat, and a webhook holds its labelled ConfigMaps.
struct Tenants {
    api: Listening,
    admin: Https,
    /// The UIDs of the schema and the level.
    uids: [Value; 2],
    release: watch::Sender<bool>,
    hook: Server,
}

impl Tenants {
    async fn start(limit_response: Value) -> Self {
        let api = listening_with(|config| config.settings.limits.patience = PATIENCE).await;
        let admin = api.admin();
        let binding = json!({"metadata": {"name": "tenants"}, "subjects": [{"kind": "Group", "name": "tenants"}],
            "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"}});
        create(&admin, "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).await;
        let limited =
            json!({"nominalConcurrencyShares": 0, "borrowingLimitPercent": 0, "limitResponse": limit_response});
        let level = json!({"metadata": {"name": "t"}, "spec": {"type": "Limited", "limited": limited}});
        let level = create(&admin, &format!("{FLOW_CONTROL}/prioritylevelconfigurations"), level).await;
        let rule = json!({"subjects": [{"kind": "Group", "group": {"name": "tenants"}}],
            "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]}],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}]});
        let schema = json!({"metadata": {"name": "t"}, "spec": {"priorityLevelConfiguration": {"name": "t"},
            "distinguisherMethod": {"type": "ByUser"}, "rules": [rule]}});
        let schema = create(&admin, &format!("{FLOW_CONTROL}/flowschemas"), schema).await;

        let (release, released) = watch::channel(false);
        let operator = Arc::new(api.client("flooder", &["tenants"]));
        let hook = Server::start(move |request: Request<Bytes>| {
            let (mut released, operator) = (released.clone(), operator.clone());
            async move {
                let mut review: Value = json::from_slice(request.body()).unwrap();
                released.wait_for(|is_released| *is_released).await.unwrap();
                let calls_back = review["request"]["object"]["metadata"]["labels"]["hold"] == "nested";
                let is_allowed = !calls_back || get(&operator, MAPS).await.0 == 200;
                let response = json!({"uid": review["request"]["uid"], "allowed": is_allowed});
                review.as_object_mut().unwrap().insert("response", response);
                respond(200, review.to_string())
            }
        })
        .await;
        let webhook = json!({"name": "hold.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "timeoutSeconds": 30, "clientConfig": json::from_str::<Value>(&hook.client_config("/")).unwrap(),
            "objectSelector": {"matchExpressions": [{"key": "hold", "operator": "Exists"}]},
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["*"]}]});
        let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
        create(&admin, path, json!({"metadata": {"name": "hold"}, "webhooks": [webhook]})).await;
        let uids = [schema, level].map(|object| object["metadata"]["uid"].clone());
        Self { api, admin, uids, release, hook }
    }

    fn client(&self, user: &str) -> Https {
        self.api.client(user, &["tenants"])
    }

    /// Starts creates that the webhook holds, each on a connection of its own.
    fn flood(&self, count: usize, hold: &str) -> JoinSet<(u16, HeaderMap, Value)> {
        let map = json!({"metadata": {"generateName": "m", "labels": {"hold": hold}}});
        let request = |_| {
            let (client, map) = (self.client("flooder"), map.clone());
            async move { post(&client, MAPS, map).await }
        };
        (0..count).map(request).collect()
    }

    /// Waits until a metric of the tenants' schema has a value.
    async fn expect_metric(&self, name: &str, more_labels: &str, value: u32) {
        let line = format!("_{name}{{flow_schema=\"t\",priority_level=\"t\"{more_labels}}} {value}\n");
        eventually(&line, async || get(&self.admin, "/metrics").await.2.contains(&line)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_waits_in_its_own_queues_while_others_are_served() {
    let queuing = json!({"queues": 8, "handSize": 2, "queueLengthLimit": 2});
    let tenants = Tenants::start(json!({"type": "Queue", "queuing": queuing})).await;
    // One runs, four wait, and two find the queues full.
    let mut flood = tenants.flood(7, "nested");
    for _ in 0..2 {
        let (code, headers, status) = flood.join_next().await.unwrap().unwrap();
        assert_eq!((code, headers["retry-after"].to_str().unwrap()), (429, "1"), "{status}");
        let uids = ["flowschema", "prioritylevel"].map(|kind| &headers[format!("x-kubernetes-pf-{kind}-uid")]);
        assert_eq!(uids.map(|uid| Value::from(uid.to_str().unwrap())), tenants.uids);
    }
    tenants.expect_metric("current_inqueue_requests", "", 4).await;
    tenants.expect_metric("rejected_requests_total", ",reason=\"queue-full\"", 2).await;
    let dump = async |name: &str| get(&tenants.admin, &format!("/debug/api_priority_and_fairness/{name}")).await.2;
    let levels = dump("dump_priority_levels").await.replace(' ', "");
    assert!(levels.contains("\nt,2,false,false,4,1,1,2,0,0\n"), "{levels}");
    assert_eq!(dump("dump_requests?includeRequestDetails=1").await.matches(MAPS).count(), 4);
    assert_eq!(dump("dump_queues").await.lines().filter(|line| line.starts_with("t,")).count(), 8);

    // Another user of the same level, and a node.
    create(&tenants.client("other"), MAPS, json!({"metadata": {"name": "other"}})).await;
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    create(&tenants.admin, "/api/v1/nodes", json!({"metadata": {"name": "n"}})).await;
    create(&tenants.api.client("system:node:n", &["system:nodes"]), leases, json!({"metadata": {"name": "n"}})).await;
    assert!(flood.try_join_next().is_none());

    // The webhook now calls the API as the user whose request has the only seat.
    tenants.release.send_replace(true);
    assert_eq!(flood.join_all().await.iter().map(|response| response.0).collect::<Vec<_>>(), [201; 5]);
    tenants.expect_metric("current_executing_seats", "", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_level_rejects_and_streams_hold_no_seats() {
    let tenants = Tenants::start(json!({"type": "Reject"})).await;
    let other = tenants.client("other");
    let mut watch = other.connect().await;
    watch.write_all(format!("GET {MAPS}?watch=1 HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes()).await.unwrap();
    let mut head = [0; 12];
    watch.read_exact(&mut head).await.unwrap();
    assert_eq!(&head, b"HTTP/1.1 200");
    let mut upload = other.connect().await;
    upload
        .write_all(format!("POST {MAPS} HTTP/1.1\r\nhost: x\r\ncontent-length: 9\r\n\r\n{{").as_bytes())
        .await
        .unwrap();

    let held = tenants.flood(1, "plain");
    eventually("the webhook is called", async || tenants.hook.requests() == 1).await;
    assert_eq!((get(&other, MAPS).await.0, get(&other, "/version").await.0), (429, 429));
    assert_eq!(get(&tenants.admin, MAPS).await.0, 200);
    let impersonating = Request::get("/version").header("impersonate-user", "a").header("impersonate-group", "tenants");
    assert_eq!(tenants.admin.send(impersonating.body(Full::default()).unwrap()).await.0, 429);
    tenants.expect_metric("rejected_requests_total", ",reason=\"concurrency-limit\"", 3).await;

    let deletion = Request::delete(format!("{FLOW_CONTROL}/prioritylevelconfigurations/t"));
    assert_eq!(tenants.admin.send(deletion.body(Full::default()).unwrap()).await.0, 200);
    assert_eq!(get(&other, MAPS).await.0, 200, "the schema dangles");
    tenants.release.send_replace(true);
    assert_eq!(held.join_all().await[0].0, 201);
}
