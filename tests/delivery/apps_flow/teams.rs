//! A namespace inherits nothing from a deleted one of the same name, and its builds do not hold up other namespaces.

use serde_json::{Value, json};
use testkit::images;

use super::{Site, assert_has};

/// Reports how many builds have used its cache mount.
const COUNTING: &str = "FROM shell:dev
COPY app.yaml /
RUN --mount=type=cache,target=/cache echo >>/cache/uses && echo uses=$(wc -l </cache/uses)
";
const CONFIG_MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: settings}\n";

fn one_server() -> Site {
    let site = Site::new(1);
    site.start(1, &["server"]);
    site.load(1, &images::shell().unwrap());
    site
}

#[track_caller]
fn cox(site: &Site, line: &str) -> String {
    site.cox(&line.split(' ').collect::<Vec<_>>())
}

/// Creates an App with a repository of its own.
fn create(site: &Site, namespace: &str, name: &str, repository: &str, files: &[(&str, &str)]) {
    let repository = site.git.repository(&format!("public-{repository}")).unwrap();
    repository.push("Start", files).unwrap();
    cox(site, &format!("app create {name} -n {namespace} --repo {} --interval=1h --settle=0s", repository.url));
}

/// Waits until an object's status has one of the texts, and returns the status.
#[track_caller]
fn wait(site: &Site, namespace: &str, object: &str, texts: &[&str]) -> String {
    let has_one = |object: &Value| texts.iter().any(|text| object["status"].to_string().contains(text));
    site.kubectl().wait(&["-n", namespace, object], &texts.join(" or "), has_one).unwrap()["status"].to_string()
}

fn pod(name: &str, image: &str) -> String {
    let container = json!({"name": "main", "image": image, "command": ["sleep", "86400"]});
    let spec = json!({"terminationGracePeriodSeconds": 0, "containers": [container]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string()
}

/// Whether a new Pod of the namespace `team` gets the image.
fn runs(site: &Site, name: &str, image: &str) -> bool {
    site.kubectl().feed(&["-n", "team", "create", "-f", "-"], &pod(name, image)).unwrap();
    wait(site, "team", &format!("pod/{name}"), &["Running", "an earlier one of the same name"]).contains("Running")
}

/// Builds an image as earlier releases did for an App, without the namespace's UID, and returns its name.
fn unlabeled_image(site: &Site, app: &str, steps: &str) -> String {
    let context = site.file(app);
    std::fs::create_dir(&context).unwrap();
    let dockerfile = format!("FROM shell:dev\nLABEL delivery.coxswain.io/app=team/{app}\n{steps}");
    std::fs::write(format!("{context}/Dockerfile"), dockerfile).unwrap();
    let id = cox(site, &format!("build -q {context}"));
    let name = format!("apps.coxswain.internal/team/{app}/web:{}", &id.trim_start_matches("sha256:")[..32]);
    cox(site, &format!("image tag {} {name}", id.trim()));
    name
}

#[test]
#[ignore = "needs root, 1 node, git, openssl, python3"]
fn a_recreated_namespace_gets_neither_the_cache_nor_the_images_of_its_predecessor() {
    let site = &one_server();
    let deploy = |repository: &str| {
        cox(site, "create namespace team");
        create(site, "team", "shop", repository, &[("Dockerfile", COUNTING), ("app.yaml", &pod(repository, "shop"))]);
        wait(site, "team", "app/shop", &["Deployed"]);
        cox(site, "app logs shop -n team")
    };
    assert_has(&deploy("first"), &["uses=1"]);
    let shared = |field: &str| {
        cox(site, &format!("get sharedimages -o jsonpath={{.items[?(@.metadata.ownerReferences)].spec.{field}}}"))
    };
    let (tag, id) = (shared("tag"), shared("imageID"));
    let unlabeled = unlabeled_image(site, "old", "");
    assert!(runs(site, "unlabeled", &unlabeled));

    // Its SharedImage stays, as it does while the garbage collector lags.
    let object = cox(site, "get sharedimages -o name");
    let object = object.lines().find(|name| name.contains("team-old")).unwrap();
    cox(site, &format!(r#"patch {object} --type=merge -p {{"metadata":{{"finalizers":["example.com/hold"]}}}}"#));
    cox(site, "delete namespace team");
    let log = deploy("second");
    let dockerfile = format!("FROM {tag}");
    create(
        site,
        "team",
        "derived",
        "derived",
        &[("Dockerfile", &dockerfile), ("app.yaml", &pod("derived", "derived"))],
    );
    let inherited = [
        ("cache mount", !log.contains("uses=1")),
        ("image by tag", runs(site, "tag", &tag)),
        ("image by ID", runs(site, "id", &id)),
        ("unlabeled image", runs(site, "unlabeled", &unlabeled)),
        ("base image", wait(site, "team", "app/derived", &["Deployed", "is not an image that"]).contains("Deployed")),
    ];
    assert!(inherited.iter().all(|(_, is_inherited)| !is_inherited), "{inherited:?}");
}

#[test]
#[ignore = "needs root, 1 node, git, openssl, python3"]
fn a_released_image_of_an_earlier_release_still_starts_pods_until_its_namespace_is_deleted() {
    let site = &one_server();
    cox(site, "create namespace team");
    // The namespace must be older than the images, and its creation time is in whole seconds.
    std::thread::sleep(std::time::Duration::from_secs(1));
    let (unused, running) =
        (unlabeled_image(site, "unused", "COPY Dockerfile /"), unlabeled_image(site, "running", ""));
    assert!(runs(site, "first", &running));
    cox(site, "delete sharedimages --all");
    let start = || [runs(site, "rolled-back", &unused), runs(site, "scaled", &running)];
    assert_eq!(start(), [true; 2]);

    cox(site, "delete namespace team");
    cox(site, "create namespace team");
    assert_eq!(start(), [false; 2]);

    // A static Pod does not depend on what the API server says, and its use of the image admits no other Pod.
    let mut manifest: Value = serde_json::from_str(&pod("static", &running)).unwrap();
    manifest["metadata"]["namespace"] = "team".into();
    let manifests = site.machines.machine(1).data().join("kubelet/manifests");
    std::fs::create_dir_all(&manifests).unwrap();
    std::fs::write(manifests.join("pod.json"), manifest.to_string()).unwrap();
    site.kubectl().wait(&["-n", "team", "pods"], "one to run", |pods| pods.to_string().contains("Running")).unwrap();
    assert!(!runs(site, "beside-static", &running));
}

#[test]
#[ignore = "needs root, 1 node, git, openssl, python3"]
fn slow_builds_hold_up_only_the_builds_of_their_own_namespace() {
    let site = &one_server();
    let start_slow = |namespace: &str, name: &str| {
        create(site, namespace, name, name, &[("Dockerfile", "FROM shell:dev\nRUN sleep 86400")]);
        wait(site, namespace, &format!("app/{name}"), &[r#""step":"build""#]);
    };
    cox(site, "create namespace busy");
    start_slow("busy", "one");
    start_slow("busy", "two");
    start_slow("default", "three");

    create(site, "busy", "shop", "shop", &[("Dockerfile", "FROM shell:dev"), ("app.yaml", &pod("shop", "shop"))]);
    let why = "waiting for a build slot: this namespace uses its share of 2";
    wait(site, "busy", "app/shop", &[why]);
    assert_has(&cox(site, "app status shop -n busy"), &[why]);
    create(site, "default", "settings", "settings", &[("app.yaml", CONFIG_MAP)]);
    wait(site, "default", "app/settings", &["Deployed"]);

    cox(site, "app suspend one -n busy");
    wait(site, "busy", "app/shop", &["Deployed"]);
    cox(site, "delete apps --all -A");

    super::promotion::production_runs_what_staging_has_built(site);
}
