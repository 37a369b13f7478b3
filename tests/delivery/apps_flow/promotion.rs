//! `cox app promote`: production runs the images that staging has built, and only users of both can bring that about.

use serde_json::{Value, json};
use testkit::git::Repository;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{images, wait_for};

use super::leader::{hold, kill_leader, wait_held};
use super::{SHOP, Site, assert_has};

const DOCKERFILE: &str = r#"FROM shell:dev AS base
COPY index.html /www/
FROM base AS test
RUN grep version /www/index.html
FROM base
EXPOSE 8080
CMD ["sh", "-c", "trap exit TERM; httpd -f -p 8080 -h /www & wait"]
"#;
const PROMOTE: &str = "app promote staging/shop production/shop";

const COMPOSE: &str = r#"services:
  web:
    build: {context: ., args: {THEME: "${THEME:-light}"}}
    environment: {PLACE: "${PLACE}"}
  api:
    build: api
"#;

fn try_cox(site: &Site, line: &str) -> anyhow::Result<String> {
    run(&mut site.command(&Vec::from_iter(line.split(' '))))
}

#[track_caller]
fn cox(site: &Site, line: &str) -> String {
    try_cox(site, line).unwrap()
}

#[track_caller]
fn assert_fails(result: anyhow::Result<String>, expected: &[&str]) {
    assert_has(&format!("{:#}", result.unwrap_err()), expected);
}

/// Creates the App `shop` in a new namespace.
fn create(site: &Site, namespace: &str, repository: &Repository, flags: &str) -> String {
    cox(site, &format!("create namespace {namespace}"));
    cox(site, &format!("app create shop -n {namespace} --repo {} --settle=0s {flags}", repository.url))
}

/// Waits for a ready Pod of the Deployment's current template, and returns its image's ID and what `script` prints.
#[track_caller]
fn observe(site: &Site, namespace: &str, deployment: &str, script: &str) -> [String; 2] {
    let kubectl = site.kubectl();
    let found = wait_for(&format!("a Pod of {deployment}"), TIMEOUT, || {
        let template = kubectl.get(&["-n", namespace, "deployment", deployment])?["spec"]["template"].take();
        let pods = kubectl.get(&["-n", namespace, "pods"])?;
        let is_current = |pod: &&Value| {
            pod["metadata"]["deletionTimestamp"].is_null()
                && pod["spec"]["containers"][0]["image"] == template["spec"]["containers"][0]["image"]
                && pod["status"]["containerStatuses"][0]["ready"] == true
        };
        let Some(pod) = pods["items"].as_array().into_iter().flatten().find(is_current) else { return Ok(None) };
        let name = pod["metadata"]["name"].as_str().unwrap();
        let output = kubectl.kubectl(&["-n", namespace, "exec", name, "--", "sh", "-c", script])?;
        let id = pod["status"]["containerStatuses"][0]["imageID"].as_str().unwrap();
        Ok(Some([id.to_owned(), output.trim().to_owned()]))
    });
    found.unwrap()
}

fn shop(site: &Site, namespace: &str) -> [String; 2] {
    observe(site, namespace, "shop", "echo $(cat /www/index.html) in $PLACE")
}

/// A ServiceAccount that has the role `edit` in some namespaces.
struct User<'a>(&'a Site, &'static str);

impl User<'_> {
    fn new<'a>(site: &'a Site, name: &'static str, namespaces: &[&str]) -> User<'a> {
        cox(site, &format!("create serviceaccount {name} -n default"));
        for namespace in namespaces {
            cox(
                site,
                &format!("create rolebinding {name} -n {namespace} --clusterrole edit --serviceaccount default:{name}"),
            );
            let can_edit = format!("auth can-i patch apps -n {namespace} --as system:serviceaccount:default:{name}");
            wait_for("the user's rights", TIMEOUT, || try_cox(site, &can_edit).map(Some)).unwrap();
        }
        let config = site.kubectl().kubectl(&["config", "view", "--raw", "--minify", "-o", "json"]).unwrap();
        let mut config: Value = serde_json::from_str(&config).unwrap();
        config["users"][0]["user"] = json!({"token": cox(site, &format!("create token {name} -n default")).trim()});
        std::fs::write(site.file(&format!("{name}.kubeconfig")), config.to_string()).unwrap();
        User(site, name)
    }

    fn cox(&self, line: &str) -> anyhow::Result<String> {
        let Self(site, name) = self;
        let mut cox = site.machines.machine(site.server).command(crate::COX)?;
        cox.env("HOME", site.machines.home()).env("KUBECONFIG", site.file(&format!("{name}.kubeconfig")));
        run(cox.args(line.split(' ')))
    }
}

/// Needs a server with the image `shell:dev`.
pub fn production_runs_what_staging_has_built(site: &Site) {
    let repository = site.git.repository("public-promoted").unwrap();
    let first = repository.push("One", &[("Dockerfile", DOCKERFILE), ("index.html", "version 1")]).unwrap();
    let created = create(site, "production", &repository, "--promote-only --env PLACE=production");
    assert_has(&created, &["cox app promote SOURCE production/shop"]);
    create(site, "staging", &repository, "--interval=1h --env PLACE=staging --wait");
    let [image, _] = shop(site, "staging");
    let status = || cox(site, "app status shop -n production");
    assert_has(&status(), &["nothing has been deployed yet", "waits for `cox app promote"]);
    assert_fails(try_cox(site, "app promote production/shop staging/shop"), &["has no live release"]);

    let operator = User::new(site, "operator", &["production"]);
    rights_in_one_namespace_are_not_enough(site, &operator, &first);

    // The branch has moved on.
    repository.push("Two", &[("index.html", "version 2")]).unwrap();
    let log = User::new(site, "releaser", &["staging", "production"]).cox(PROMOTE).unwrap();
    assert!(log.contains("==> live") && !log.contains("==> test") && !log.contains("==> build"), "{log}");
    assert_eq!(shop(site, "production"), [&image, "version 1 in production"]);
    assert_has(&status(), &[&format!("{}  live  ", &first[..7]), "promoted from staging/shop, rolled out"]);
    assert_has(&cox(site, PROMOTE), &["already runs"]);

    // From here on, production depends neither on staging nor on rights there.
    cox(site, "delete pods,deployments --all -n staging --force --grace-period=0");
    cox(site, "delete namespace staging");
    let has_released = || Ok((!cox(site, "get sharedimages -o name").contains("-staging-")).then_some(()));
    wait_for("staging's images to be released", TIMEOUT, has_released).unwrap();
    operator.cox("app set shop -n production PLACE=europe").unwrap();
    assert_eq!(shop(site, "production"), [&image, "version 1 in europe"]);
}

fn rights_in_one_namespace_are_not_enough(site: &Site, operator: &User<'_>, commit: &str) {
    assert_fails(operator.cox(PROMOTE), &["forbidden", "staging"]);
    assert_fails(User::new(site, "tester", &["staging"]).cox(PROMOTE), &["forbidden", "production"]);

    let reference = cox(site, "get deployment shop -n staging -o jsonpath={.spec.template.spec.containers[0].image}");
    let by_hand = |namespace: &str| {
        let images = [json!({"name": "Dockerfile", "reference": reference, "id": ""})];
        let promotion = json!({"namespace": namespace, "name": "shop", "revision": commit, "images": images});
        operator
            .cox(&format!("patch app shop -n production --type=merge -p {}", json!({"spec": {"promotion": promotion}})))
    };
    assert_fails(by_hand("staging"), &["needs the right to create pods there"]);
    by_hand("production").unwrap();
    let is_refused = |app: &Value| app["status"].to_string().contains("which is no image of production/shop");
    site.kubectl().wait(&["-n", "production", "app/shop"], "the refusal", is_refused).unwrap();
    assert!(!cox(site, "get sharedimages -o name").contains("-production-"));
}

#[test]
#[ignore = "long; needs root, 1 node, git, openssl, python3"]
fn a_promotion_is_rolled_back_after_its_source_is_gone() {
    let site = &Site::new(1);
    site.start(1, &["server"]);
    site.load(1, &images::shell().unwrap());
    let repository = site.git.repository("public-promoted").unwrap();
    let first = repository.push("One", &[("Dockerfile", DOCKERFILE), ("index.html", "version 1")]).unwrap();
    create(site, "production", &repository, "--promote-only --env PLACE=production");
    create(site, "staging", &repository, "--interval=1h --wait");
    let [image, _] = shop(site, "staging");
    repository.push("Two", &[("index.html", "version 2")]).unwrap();
    cox(site, "app retry shop -n staging --wait");
    cox(site, &format!("{PROMOTE} --revision {}", &first[..7]));
    // Of promotions that overlap, the last one wins.
    cox(site, &format!("{PROMOTE} --no-wait"));
    cox(site, &format!("{PROMOTE} --revision {} --no-wait", &first[..7]));
    cox(site, PROMOTE);
    assert_eq!(shop(site, "production"), [&shop(site, "staging")[0], "version 2 in production"]);

    // It starts only in staging.
    let picky = DOCKERFILE.replace("trap exit", "test $PLACE = production && exit 3; trap exit");
    repository.push("Three", &[("Dockerfile", &picky)]).unwrap();
    cox(site, "app retry shop -n staging --wait");
    assert_fails(try_cox(site, PROMOTE), &["rolled back", "exits with code 3", "to drop it, run `cox app rollback"]);

    cox(site, "app delete shop -n staging");
    assert_has(&cox(site, "app set shop -n production PLACE=asia"), &["==> live"]);
    cox(site, &format!("app rollback shop {} -n production --wait", &first[..7]));
    let expected = ["rolled back to on request, promoted from staging/shop", "until the next `cox app promote"];
    assert_has(&cox(site, "app status shop -n production"), &expected);
    cox(site, "app set shop -n production PLACE=europe");
    assert_eq!(shop(site, "production"), [&image, "version 1 in europe"]);

    // As after `kubectl replace` with a manifest that has no promotion.
    cox(site, r#"patch app shop -n production --type=merge -p {"spec":{"promotion":null}}"#);
    cox(site, "app set shop -n production PLACE=africa");
    assert_eq!(shop(site, "production"), [&image, "version 1 in africa"]);
}

#[test]
#[ignore = "long; needs root, 1 node, docker-compose, git, openssl, python3"]
fn a_compose_project_is_promoted_past_an_image_policy_and_until_the_next_commit() {
    let site = &Site::new(1);
    site.start(1, &["server"]);
    site.load(1, &images::shell().unwrap());
    let repository = site.git.repository("public-compose").unwrap();
    let files = [
        ("compose.yaml", COMPOSE),
        ("Dockerfile", DOCKERFILE),
        ("index.html", "version 1"),
        ("api/Dockerfile", DOCKERFILE),
        ("api/index.html", "version 1 of the API"),
    ];
    repository.push("One", &files).unwrap();
    create(site, "production", &repository, "--interval=1s --tag v* --env PLACE=production --env THEME=dark --signed");
    repository.git(&["tag", "v1"]).unwrap();
    repository.push("Two", &[("index.html", "version 2")]).unwrap();
    cox(site, "trust add apps.coxswain.internal/production/** --name apps --apps production");
    create(site, "staging", &repository, "--interval=1h --env PLACE=staging --wait");
    let service = |namespace, name| observe(site, namespace, name, "echo $(cat /www/index.html) $PLACE");
    let wait_live = |commit: &str| {
        let is_live = |app: &Value| app["status"]["lastAppliedRevision"] == commit;
        site.kubectl().wait(&["-n", "production", "app/shop"], commit, is_live).unwrap();
    };
    wait_live(&repository.git(&["rev-parse", "v1"]).unwrap());

    assert_fails(try_cox(site, PROMOTE), &["was built with another value for THEME", "still has the promotion"]);
    assert_has(&cox(site, "app set shop -n production THEME-"), &["==> signatures", "==> live"]);
    assert_eq!(service("production", "web"), [&service("staging", "web")[0], "version 2 production"]);
    assert_eq!(service("production", "api"), service("staging", "api"));
    assert_has(&cox(site, "app status shop -n production"), &["from staging/shop lasts until the next commit"]);

    cox(site, "app suspend shop -n production");
    assert_fails(try_cox(site, PROMOTE), &["cox app resume shop -n production"]);
    let third = repository.commit("Three", &[("index.html", "version 3")]).unwrap();
    repository.git(&["tag", "v3"]).unwrap();
    repository.push("Four", &[("index.html", "version 4")]).unwrap();
    cox(site, "app resume shop -n production");
    wait_live(&third);
    assert_has(&cox(site, "app logs shop -n production"), &["==> build"]);
}

#[test]
#[ignore = "long; needs root, 3 nodes, git, openssl, python3"]
fn a_promotion_survives_the_leaders_death() {
    let mut site = Site::with_nodes(3, &images::shell().unwrap());
    let repository = site.git.repository("public-promoted").unwrap();
    repository.push("One", &SHOP[..4]).unwrap();
    create(&site, "staging", &repository, "--path k8s --interval=1h --wait");
    create(&site, "production", &repository, "--path k8s --promote-only");
    let [image, _] = shop(&site, "staging");

    let steps = ["fetch", "apply"];
    steps.iter().for_each(|step| hold(&site, step));
    cox(&site, &format!("{PROMOTE} --no-wait"));
    for step in steps {
        wait_held(&site, step);
        let killed = kill_leader(&mut site);
        site.start(killed, &["server"]);
    }
    cox(&site, PROMOTE);
    assert_eq!(shop(&site, "production")[0], image);
    let log = cox(&site, "app logs shop -n production");
    assert!(log.contains("resumes on m") && !log.contains("==> build"), "{log}");
}

#[test]
#[ignore = "long; needs root, 1 node, git, openssl, python3"]
fn a_lost_promoted_image_is_not_rebuilt() {
    let (mut site, base) = (Site::new(2), images::shell().unwrap());
    site.start(1, &["server"]);
    site.load(1, &base);
    let repository = site.git.repository("public-promoted").unwrap();
    repository.push("One", &SHOP[..4]).unwrap();
    create(&site, "staging", &repository, "--path k8s --interval=1h --wait");
    create(&site, "production", &repository, "--path k8s --promote-only");
    cox(&site, PROMOTE);
    site.cox(&["backup", "save", &site.file("backup"), "--no-images", "--no-encrypt"]);

    site.machines.cut_power(1);
    site.server = 2;
    site.cox(&["backup", "restore", &site.file("backup")]);
    site.load(2, &base);
    site.start(2, &["server"]);
    let wait_rebuild = |namespace: &str, outcome: &str| {
        let found = wait_for(&format!("the rebuild in {namespace}"), 3 * TIMEOUT, || {
            let run = site.kubectl().get(&["-n", namespace, "app/shop"])?["status"]["runs"][0].take();
            Ok((run["trigger"] == "Rebuild" && run["outcome"] == outcome).then_some(run.to_string()))
        });
        found.unwrap()
    };
    assert_has(&wait_rebuild("production", "Failed"), &["a new build would be another image"]);
    wait_rebuild("staging", "Live");
    cox(&site, PROMOTE);
    assert_eq!(shop(&site, "production")[0], shop(&site, "staging")[0]);
}

/// The build for the other architecture is only a SharedImage, because no node has that architecture.
#[test]
#[ignore = "long; needs root, 1 node, git, openssl, python3"]
fn a_promotion_has_the_image_of_every_architecture() {
    let site = &Site::new(1);
    site.start(1, &["server"]);
    site.load(1, &images::shell().unwrap());
    let repository = site.git.repository("public-promoted").unwrap();
    let commit = repository.push("One", &SHOP[..4]).unwrap();
    create(site, "staging", &repository, "--path k8s --interval=1h --wait");
    create(site, "production", &repository, "--path k8s --promote-only");
    let shared = |namespace: &str| {
        let all = site.kubectl().get(&["sharedimages"]).unwrap()["items"].as_array().unwrap().clone();
        Vec::from_iter(all.into_iter().filter(|it| it["metadata"]["ownerReferences"][0]["name"] == namespace))
    };
    let mut object = shared("staging").remove(0);
    let (own, other) = (object["spec"]["imageID"].clone(), json!(format!("sha256:{}", "f".repeat(64))));
    let tag = format!("{}-{}", object["spec"]["tag"].as_str().unwrap(), "f".repeat(32));
    let mut share = |name: &str, architecture: Option<&str>, id: &Value| {
        object["metadata"] = json!({"name": name, "ownerReferences": object["metadata"]["ownerReferences"]});
        (object["spec"]["tag"], object["spec"]["imageID"]) = (tag.as_str().into(), id.clone());
        architecture.into_iter().for_each(|name| object["spec"]["architecture"] = name.into());
        site.kubectl().apply(&object.to_string()).unwrap();
    };
    share("own", None, &own);
    let images = [json!({"name": "shop", "reference": tag, "id": own})];
    let promotion = json!({"namespace": "staging", "name": "shop", "revision": commit, "images": images});
    cox(site, &format!("patch app shop -n production --type=merge -p {}", json!({"spec": {"promotion": promotion}})));
    let is_refused = |app: &Value| app["status"].to_string().contains("no longer has its image shop");
    site.kubectl().wait(&["-n", "production", "app/shop"], "the refusal of half an image", is_refused).unwrap();

    share("other", Some(if cfg!(target_arch = "aarch64") { "amd64" } else { "arm64" }), &other);
    cox(site, "app retry shop -n production --wait");
    let ids = Vec::from_iter(shared("production").iter().map(|it| it["spec"]["imageID"].clone()));
    assert!(ids.len() == 2 && ids.contains(&own) && ids.contains(&other), "{ids:?}");
    assert_eq!(shop(site, "production")[0], shop(site, "staging")[0]);
}
