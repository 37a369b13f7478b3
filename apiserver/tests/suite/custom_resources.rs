//! Custom resources: served as soon as they say so, changed while they are used, gone with all their instances.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use crate::support::custom::{DEFINITIONS, definition, version};
use crate::support::{cluster, over};
use http::Request;
use http_body_util::Full;
use json::{Value, json};

const FOOS: &str = "/apis/example.com/v1/namespaces/default/foos";
const MERGE: &str = "application/merge-patch+json";
const APPLY: &str = "application/apply-patch+yaml";
const JSON_PATCH: &str = "application/json-patch+json";

fn foos() -> Value {
    definition("foos", "Foo", &json!([version("v1", true, &json!({"a": {"type": "string"}, "b": {"type": "string"}}))]))
}

fn foo(name: &str) -> String {
    json!({"apiVersion": "example.com/v1", "kind": "Foo", "metadata": {"name": name}, "spec": {"a": "x"}}).to_string()
}

/// A Foo of another version, or with more than a spec.
fn other(version: &str, mut object: Value) -> String {
    object["apiVersion"] = json!(format!("example.com/{version}"));
    object["kind"] = json!("Foo");
    object.to_string()
}

fn condition<'a>(definition: &'a Value, ty: &str) -> &'a Value {
    let all = definition["status"]["conditions"].as_array().unwrap();
    all.iter().find(|condition| condition["type"] == ty).unwrap_or(&Value::Null)
}

#[tokio::test]
async fn an_established_resource_is_there_for_all_verbs() {
    let c = cluster().await;
    let told = c.define(&foos()).await;
    let types: Vec<_> = told["status"]["conditions"].as_array().unwrap().iter().map(|c| c["type"].clone()).collect();
    assert_eq!(types, ["NamesAccepted", "Established"]);
    assert_eq!(condition(&told, "Established")["reason"], "InitialNamesAccepted");
    assert_eq!(told["status"]["acceptedNames"], told["spec"]["names"]);
    assert_eq!(told["status"]["storedVersions"], json!(["v1"]));

    let made = c.post(FOOS, &foo("one")).await.expect(201);
    assert_eq!((&made["kind"], &made["metadata"]["generation"]), (&json!("Foo"), &json!(1)));
    let patched = c.patch(&format!("{FOOS}/one"), MERGE, r#"{"spec":{"b":"y"}}"#).await.expect(200);
    assert_eq!(patched["spec"], json!({"a": "x", "b": "y"}));
    assert_eq!(patched["metadata"]["generation"], 2);
    let strategic = c.patch(&format!("{FOOS}/one"), "application/strategic-merge-patch+json", "{}").await;
    assert_eq!(strategic.code, 415);
    let list = c.get("/apis/example.com/v1/foos").await.expect(200);
    assert_eq!((&list["kind"], list["items"].as_array().unwrap().len()), (&json!("FooList"), 1));
    assert_eq!(c.get("/apis/example.com/v2/foos").await.code, 404);
    c.delete(&format!("{FOOS}/one")).await.expect(200);
}

#[tokio::test]
async fn discovery_has_it_at_once() {
    let c = cluster().await;
    let mut definition = foos();
    definition["spec"]["versions"][0]["subresources"] =
        json!({"status": {}, "scale": {"specReplicasPath": ".spec.n", "statusReplicasPath": ".status.n"}});
    let before = c.get_as("/apis", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList").await;
    c.define(&definition).await;
    let list = c.get("/apis/example.com/v1").await.expect(200);
    let resources = list["resources"].as_array().unwrap();
    let names: Vec<_> = resources.iter().map(|r| r["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["foos", "foos/status", "foos/scale"]);
    assert_eq!((&resources[2]["group"], &resources[2]["kind"]), (&json!("autoscaling"), &json!("Scale")));
    assert_eq!(c.get("/apis/example.com").await.expect(200)["preferredVersion"]["version"], "v1");
    let after = c.get_as("/apis", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList").await;
    assert_ne!(before.headers["etag"], after.headers["etag"]);
    let groups = after.json();
    let last = groups["items"].as_array().unwrap().iter().find(|g| g["metadata"]["name"] == "example.com").unwrap();
    let kind = json!({"group": "example.com", "version": "v1", "kind": "Foo"});
    assert_eq!(last["versions"][0]["resources"][0]["responseKind"], kind);
}

#[tokio::test]
async fn names_have_one_owner_until_it_goes() {
    let c = cluster().await;
    c.define(&foos()).await;
    let mut rival = definition("bars", "Bar", &foos()["spec"]["versions"]);
    rival["spec"]["names"]["singular"] = json!("foo");
    let told = c.define(&rival).await;
    let refused = condition(&told, "NamesAccepted");
    assert_eq!((&refused["status"], &refused["reason"]), (&json!("False"), &json!("SingularConflict")));
    assert_eq!(refused["message"], "\"foo\" is already in use");
    assert_eq!(condition(&told, "Established")["status"], "False");
    assert_eq!(c.get("/apis/example.com/v1/bars").await.code, 404);

    c.delete(&format!("{DEFINITIONS}/foos.example.com")).await.expect(200);
    let told = c.until("bars.example.com", |d| condition(d, "Established")["status"] == "True").await;
    assert_eq!(told["status"]["acceptedNames"]["singular"], "foo");
    c.get("/apis/example.com/v1/bars").await.expect(200);
}

#[tokio::test]
async fn a_changed_schema_shows_on_what_is_stored() {
    let c = cluster().await;
    let name = c.define(&foos()).await["metadata"]["name"].as_str().unwrap().to_owned();
    let one = json!({"apiVersion": "example.com/v1", "kind": "Foo", "metadata": {"name": "one"}, "spec": {}});
    let made = c.post(FOOS, &one.to_string()).await.expect(201);
    let mut watch = c.watch(&format!("{FOOS}?watch=true")).await;
    assert_eq!(watch.brief().await, "ADDED one");

    let default = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties";
    let add = json!([{"op": "add", "path": format!("{default}/a/default"), "value": "A"}]);
    c.patch(&format!("{DEFINITIONS}/{name}"), JSON_PATCH, &add.to_string()).await.expect(200);
    let read = c.until_is(&format!("{FOOS}/one"), "/spec/a", &json!("A")).await;
    assert_eq!(read["metadata"]["resourceVersion"], made["metadata"]["resourceVersion"], "nothing was written");
    assert_eq!(watch.brief().await, "END", "the client comes back for the new form");
    let version = made["metadata"]["resourceVersion"].as_str().unwrap();
    let mut resumed = c.watch(&format!("{FOOS}?watch=true&resourceVersion={version}")).await;

    c.post(FOOS, &one.to_string().replace("one", "two")).await.expect(201);
    let event = resumed.next().await.unwrap();
    assert_eq!((&event["type"], &event["object"]["spec"]), (&json!("ADDED"), &json!({"a": "A"})));
    let change = json!([{"op": "remove", "path": format!("{default}/a/default")},
        {"op": "add", "path": format!("{default}/b/default"), "value": "B"}]);
    c.patch(&format!("{DEFINITIONS}/{name}"), JSON_PATCH, &change.to_string()).await.expect(200);
    let two = c.until_is(&format!("{FOOS}/two"), "/spec/b", &json!("B")).await;
    assert_eq!(two["spec"], json!({"a": "A", "b": "B"}), "a default that was stored stays");
    assert_eq!(c.get(&format!("{FOOS}/one")).await.expect(200)["spec"], json!({"b": "B"}));
}

#[tokio::test]
async fn versions_come_and_go_and_objects_move_when_they_are_written() {
    let c = cluster().await;
    let text = json!({"type": "string"});
    let both = |stored: &str| {
        let one = version("v1", stored == "v1", &json!({"a": text, "old": text}));
        definition("foos", "Foo", &json!([one, version("v2", stored == "v2", &json!({"a": text, "new": text}))]))
    };
    c.define(&both("v1")).await;
    let old = other("v1", json!({"metadata": {"name": "one"}, "spec": {"a": "x", "old": "o"}}));
    c.post(FOOS, &old).await.expect(201);
    let seconds = FOOS.replace("v1", "v2");
    let read = c.get(&format!("{seconds}/one")).await.expect(200);
    assert_eq!((&read["apiVersion"], &read["spec"]), (&json!("example.com/v2"), &json!({"a": "x"})));

    let mut changed = c.get(&format!("{DEFINITIONS}/foos.example.com")).await.expect(200);
    changed["spec"]["versions"] = both("v2")["spec"]["versions"].clone();
    let changed = c.put(&format!("{DEFINITIONS}/foos.example.com"), &changed.to_string()).await.expect(200);
    assert_eq!(changed["status"]["storedVersions"], json!(["v1", "v2"]));
    c.post(&seconds, &other("v2", json!({"metadata": {"name": "two"}, "spec": {"new": "n"}}))).await.expect(201);
    c.until_is("/apis/example.com/v2", "/resources/0/storageVersionHash", &hash("v2")).await;
    let one = c.get(&format!("{FOOS}/one")).await.expect(200);
    assert_eq!(one["spec"], json!({"a": "x", "old": "o"}), "it still lies in the store as it was");
    let same = c.put(&format!("{FOOS}/one"), &one.to_string()).await.expect(200);
    assert_ne!(same["metadata"]["resourceVersion"], one["metadata"]["resourceVersion"], "no change, but it moves");
    assert_eq!(same["spec"], json!({"a": "x"}));
    let again = c.put(&format!("{FOOS}/one"), &same.to_string()).await.expect(200);
    assert_eq!(again["metadata"]["resourceVersion"], same["metadata"]["resourceVersion"]);

    let mut watch = c.watch(&format!("{FOOS}?watch=true&resourceVersion=0")).await;
    assert_eq!((watch.brief().await, watch.brief().await), ("ADDED one".to_owned(), "ADDED two".to_owned()));
    let unserve = json!([{"op": "replace", "path": "/spec/versions/0/served", "value": false}]).to_string();
    c.patch(&format!("{DEFINITIONS}/foos.example.com"), JSON_PATCH, &unserve).await.expect(200);
    assert_eq!(watch.brief().await, "END");
    assert_eq!(c.get(FOOS).await.code, 404);
    assert_eq!(c.get(&seconds).await.expect(200)["items"].as_array().unwrap().len(), 2);
    let list = c.get("/apis/example.com").await.expect(200);
    assert_eq!(list["versions"], json!([{"groupVersion": "example.com/v2", "version": "v2"}]));
}

fn hash(version: &str) -> Value {
    use base64::Engine as _;
    use sha2::Digest as _;
    let digest = sha2::Sha256::digest(format!("example.com/{version}/Foo"));
    json!(base64::engine::general_purpose::STANDARD.encode(&digest[..8]))
}

#[tokio::test]
async fn a_definition_goes_when_its_instances_are_gone() {
    let c = cluster().await;
    c.define(&foos()).await;
    c.post(FOOS, &foo("free")).await.expect(201);
    let held = foo("held").replace(r#""name""#, r#""finalizers":["example.com/x"],"name""#);
    c.post(FOOS, &held).await.expect(201);
    let mut watch = c.watch(&format!("{FOOS}?watch=true")).await;
    assert_eq!((watch.brief().await, watch.brief().await), ("ADDED free".to_owned(), "ADDED held".to_owned()));

    let going = c.delete(&format!("{DEFINITIONS}/foos.example.com")).await.expect(200);
    assert_eq!(condition(&going, "Terminating")["reason"], "InstanceDeletionPending");
    assert_eq!(going["metadata"]["finalizers"], json!(["customresourcecleanup.apiextensions.k8s.io"]));
    let mut next = vec![watch.brief().await, watch.brief().await];
    next.sort();
    assert_eq!(next, ["DELETED free", "MODIFIED held"]);
    let refused = c.post(FOOS, &foo("late")).await;
    assert_eq!(refused.code, 403);
    let why = "create not allowed while custom resource definition is terminating";
    assert_eq!(refused.message(), format!("foos.example.com \"late\" is forbidden: {why}"));
    let verbs = json!(["delete", "deletecollection", "get", "list", "watch"]);
    assert_eq!(c.get("/apis/example.com/v1").await.expect(200)["resources"][0]["verbs"], verbs);

    c.patch(&format!("{FOOS}/held"), MERGE, r#"{"metadata":{"finalizers":null}}"#).await.expect(200);
    assert_eq!(watch.brief().await, "DELETED held");
    assert_eq!(watch.brief().await, "END");
    assert_eq!(c.get(&format!("{DEFINITIONS}/foos.example.com")).await.code, 404);
    assert_eq!(c.get("/apis/example.com").await.code, 404);
    c.define(&foos()).await;
    assert_eq!(c.get(FOOS).await.expect(200)["items"], json!([]));
}

#[tokio::test]
async fn status_and_scale_are_where_the_definition_says() {
    let c = cluster().await;
    let integer = json!({"type": "integer"});
    let mut versions = json!([version("v1", true, &json!({"n": integer}))]);
    versions[0]["subresources"] = json!({"status": {}, "scale":
        {"specReplicasPath": ".spec.n", "statusReplicasPath": ".status.n", "labelSelectorPath": ".status.selector"}});
    versions[0]["selectableFields"] = json!([{"jsonPath": ".spec.n"}]);
    c.define(&definition("foos", "Foo", &versions)).await;
    let one = other("v1", json!({"metadata": {"name": "one"}, "spec": {"n": 2}, "status": {"n": 7}}));
    let made = c.post(FOOS, &one).await.expect(201);
    assert_eq!(made["status"], Value::Null, "only its subresource sets a status");
    let status = r#"{"spec":{"n":9},"status":{"n":1,"selector":"app=one"}}"#;
    let told = c.patch(&format!("{FOOS}/one/status"), MERGE, status).await.expect(200);
    assert_eq!((&told["spec"]["n"], &told["metadata"]["generation"]), (&json!(2), &json!(1)));
    let scale = c.get(&format!("{FOOS}/one/scale")).await.expect(200);
    assert_eq!(
        (&scale["spec"], &scale["status"]),
        (&json!({"replicas": 2}), &json!({"replicas": 1, "selector": "app=one"}))
    );
    c.patch(&format!("{FOOS}/one/scale"), MERGE, r#"{"spec":{"replicas":5}}"#).await.expect(200);
    let scaled = c.get(&format!("{FOOS}/one")).await.expect(200);
    assert_eq!((&scaled["spec"]["n"], &scaled["metadata"]["generation"]), (&json!(5), &json!(2)));
    let applied = |n: i64| {
        json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "one"}, "spec": {"replicas": n}})
            .to_string()
    };
    let refused = c.patch(&format!("{FOOS}/one/scale?fieldManager=m"), APPLY, &applied(4)).await;
    assert_eq!(refused.code, 409, "{}", refused.message());
    let forced = format!("{FOOS}/one/scale?fieldManager=m&force=true");
    let scale = c.patch(&forced, APPLY, &applied(4)).await.expect(200);
    assert_eq!(scale["spec"]["replicas"], 4);
    let owners = c.get(&format!("{FOOS}/one")).await.expect(200)["metadata"]["managedFields"].clone();
    let of_m = owners.as_array().unwrap().iter().find(|entry| entry["manager"] == "m").unwrap();
    let expected = json!({"manager": "m", "operation": "Apply", "apiVersion": "example.com/v1", "subresource": "scale",
        "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": {"f:n": {}}}});
    assert_eq!(of_m, &expected);
    c.patch(&forced, APPLY, &applied(5)).await.expect(200);

    c.post(FOOS, &one.replace("one", "two")).await.expect(201);
    let found = c.get(&format!("{FOOS}?fieldSelector=spec.n%3D5")).await.expect(200);
    let names: Vec<_> = found["items"].as_array().unwrap().iter().map(|i| i["metadata"]["name"].clone()).collect();
    assert_eq!(names, ["one"]);
    let unknown = c.get(&format!("{FOOS}?fieldSelector=spec.m%3D5")).await;
    assert_eq!((unknown.code.as_u16(), unknown.message().as_str()), (400, "field label not supported: spec.m"));
    c.post(FOOS, &other("v1", json!({"metadata": {"name": "none"}}))).await.expect(201);
    let none = c.get(&format!("{FOOS}/none/scale")).await;
    assert_eq!(none.code, 500);
    let why = "Internal error occurred: the spec replicas field \".spec.n\" does not exist";
    assert_eq!(none.message(), why);
}

#[tokio::test]
async fn a_new_server_and_another_one_serve_the_same() {
    let first = cluster().await;
    first.define(&foos()).await;
    first.post(FOOS, &foo("one")).await.expect(201);
    let second = over(first.store.clone()).await;
    assert_eq!(second.get(&format!("{FOOS}/one")).await.expect(200)["spec"]["a"], "x");
    // What one establishes the other answers at once.
    let bars = definition("bars", "Bar", &foos()["spec"]["versions"]);
    first.define(&bars).await;
    second.get("/apis/example.com/v1/bars").await.expect(200);
    second.delete(&format!("{DEFINITIONS}/foos.example.com")).await.expect(200);
    let gone = async {
        while first.get(&format!("{DEFINITIONS}/foos.example.com")).await.code != 404 {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(crate::support::PATIENCE, gone).await.unwrap();
}

#[tokio::test]
async fn openapi_follows_definition_by_definition() {
    let c = cluster().await;
    let none = c.get("/openapi/v2").await;
    c.define(&foos()).await;
    let v2 = c.get("/openapi/v2").await;
    assert_ne!(none.headers["etag"], v2.headers["etag"]);
    let document = v2.json();
    let foo = &document["definitions"]["com.example.v1.Foo"];
    assert_eq!(foo["properties"]["spec"]["properties"]["a"], json!({"type": "string"}));
    assert_eq!(
        foo["x-kubernetes-group-version-kind"],
        json!([{"group": "example.com", "kind": "Foo", "version": "v1"}])
    );
    assert!(document["definitions"]["com.example.v1.FooList"].is_object());
    assert!(document["paths"][format!("{FOOS}/{{name}}").replace("default", "{namespace}")]["patch"].is_object());
    let request = Request::builder().uri("/openapi/v2").header("if-none-match", &v2.headers["etag"]);
    assert_eq!(c.send(request.body(Full::default()).unwrap()).await.code, 304);
    let request = Request::builder().uri("/openapi/v2").header("accept-encoding", "gzip");
    let packed = c.send(request.body(Full::default()).unwrap()).await;
    assert_eq!(packed.headers["content-encoding"], "gzip");
    let unpacked: Value = json::from_reader(flate2::read::GzDecoder::new(&packed.bytes[..])).unwrap();
    assert_eq!(unpacked, document);

    let index = c.get("/openapi/v3").await.expect(200);
    let url = index["paths"]["apis/example.com/v1"]["serverRelativeURL"].as_str().unwrap();
    let v3 = c.get(url).await;
    assert_eq!(v3.headers["cache-control"], "public, immutable");
    let schemas = &v3.json()["components"]["schemas"];
    assert_eq!(schemas["com.example.v1.Foo"]["properties"]["spec"]["properties"]["b"], json!({"type": "string"}));
    assert!(schemas["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"].is_object());

    c.delete(&format!("{DEFINITIONS}/foos.example.com")).await.expect(200);
    let gone = async {
        while c.get("/openapi/v2").await.headers["etag"] != none.headers["etag"] {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(crate::support::PATIENCE, gone).await.unwrap();
}

/// Its rule compares each name with each: more than is done in passing, and much less than may be.
#[tokio::test]
async fn what_takes_some_time_to_validate_is_scaled_as_others_are() {
    let c = cluster().await;
    let names = json!({"type": "array", "maxItems": 100, "items": {"type": "string", "maxLength": 10},
        "x-kubernetes-validations": [{"rule": "self.all(x, self.all(y, x.size() <= y.size() + 10))"}]});
    let mut version = version("v1", true, &json!({"names": names, "n": {"type": "integer"}}));
    version["subresources"] =
        json!({"status": {}, "scale": {"specReplicasPath": ".spec.n", "statusReplicasPath": ".status.n"}});
    c.define(&definition("foos", "Foo", &json!([version]))).await;
    let names: Vec<String> = (0..100).map(|number| format!("n{number}")).collect();
    let foo = other("v1", json!({"metadata": {"name": "a"}, "spec": {"n": 1, "names": names}}));
    c.post(FOOS, &foo).await.expect(201);
    let scaled = c.patch(&format!("{FOOS}/a/scale"), MERGE, r#"{"spec":{"replicas":3}}"#).await.expect(200);
    assert_eq!(scaled["spec"]["replicas"], 3);
    let status = c.patch(&format!("{FOOS}/a/status"), MERGE, r#"{"status":{"n":3}}"#).await.expect(200);
    assert_eq!(status["status"]["n"], 3);
}
