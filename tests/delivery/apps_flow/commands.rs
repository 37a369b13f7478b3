//! `cox app`, and the life of an App that builds nothing.

use serde_json::{Value, json};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::wait_for;

use super::{Site, assert_has, ready};

const CLAIM: &str = "apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
";

const GRANT_LABEL: &str = "delivery.coxswain.io/granted-to";
const PRIORITY: &str = "apiVersion: scheduling.k8s.io/v1\nkind: PriorityClass\nmetadata: {name: shop}\nvalue: 1\n";

fn config(value: &str) -> String {
    format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: shop}}\ndata: {{version: '{value}'}}\n")
}

#[track_caller]
fn wait_version(site: &Site, version: &str) {
    site.kubectl().wait(&["configmap", "shop"], version, |found| found["data"]["version"] == version).unwrap();
}

#[test]
#[ignore = "needs root, 1 node, git, openssl, python3"]
fn an_app_is_created_rolled_back_suspended_and_deleted() {
    let site = Site::new(1);
    site.start(1, &["server"]);
    let (kubectl, url) = (site.kubectl(), site.repository.url.as_str());
    let manifest = site.cox(&["app", "create", "other", "--repo", url, "--dry-run", "-o", "yaml"]);
    std::fs::write(site.file("app.yaml"), &manifest).unwrap();
    site.cox_fails(&["apply", "-f", &site.file("app.yaml")], "cox app enable");
    assert_has(
        &site.cox(&["app", "settings", "--allow", "10.43.0.9", "--memory", "1Gi"]),
        &["10.43.0.9/32", "1.0 GiB"],
    );
    site.cox_fails(&["app", "settings", "--cpu", "many"], "cpu: \"many\" is not a quantity");
    assert_has(&site.cox(&["app", "settings", "--reset"]), &["none", "2.0 GiB"]);

    let first =
        site.repository.push("One \x1b[2J", &[("k8s/config.yaml", &config("1")), ("k8s/claim.yaml", CLAIM)]).unwrap();
    site.create(&[]);
    site.cox_fails(&["app", "create", "shop", "--repo", url], "already exists");
    site.cox_fails(&["app", "rollback", "shop"], "no earlier good version");
    assert!(!site.cox(&["app", "status", "shop", "--wide"]).contains('\x1b'));
    assert_has(&site.cox(&["-n", "default", "app", "list"]), &[&format!("shop  {}  healthy  {url}", &first[..7])]);
    assert_has(&kubectl.kubectl(&["get", "apps"]).unwrap(), &["shop", "True", "is deployed"]);
    let refused = kubectl.apply(&manifest.replace("  url:", "  role: cluster-admin\n  url:")).unwrap_err();
    assert_has(&format!("{refused:#}"), &["spec.role"]);

    // The App's account has the role edit.
    let can = |words: &[&str]| {
        kubectl.kubectl(&[&["auth", "can-i", "--as=system:serviceaccount:default:app-shop"], words].concat())
    };
    wait_for("the roles to aggregate", TIMEOUT, || can(&["patch", "apps"]).map(Some)).unwrap();
    assert!(can(&["patch", "apps", "--subresource=status"]).is_err());

    let second = site.push(&[("k8s/config.yaml", &config("2"))]);
    site.wait_run(&second, "Live");
    site.cox(&["app", "rollback", "shop", "--wait"]);
    kubectl.kubectl(&["delete", "configmap", "shop"]).unwrap();
    wait_version(&site, "1");

    // Polls that find nothing new write nothing, and do not undo the rollback.
    kubectl.kubectl(&["patch", "app/shop", "--type=merge", "--patch", r#"{"spec": {"interval": "1s"}}"#]).unwrap();
    let idle = kubectl.wait(&["app/shop"], "the new interval", |app| app["status"]["observedGeneration"] == 2).unwrap();
    let polls = || site.git.log().matches("info/refs").count();
    let earlier = polls();
    wait_for("more polls", TIMEOUT, || Ok((polls() >= earlier + 5).then_some(()))).unwrap();
    assert_eq!(kubectl.get(&["app/shop"]).unwrap(), idle);
    assert_eq!(ready(&idle["status"])["reason"], "ManualRollback");
    kubectl.kubectl(&["patch", "app/shop", "--type=merge", "--patch", r#"{"spec": {"interval": "1h"}}"#]).unwrap();
    site.cox(&["app", "retry", "shop", "--wait"]);
    wait_version(&site, "2");

    site.cox(&["app", "suspend", "shop"]);
    site.wait_status("the suspension", |status| status["conditions"][1]["reason"] == "Suspended");
    let third = site.push(&[("k8s/config.yaml", &config("3"))]);
    site.cox_fails(&["app", "retry", "shop"], "cox app resume shop");
    assert_eq!(site.wait_status("a status", |_| true)["lastAttemptedRevision"], second);
    site.cox(&["app", "resume", "shop"]);
    site.wait_run(&third, "Live");
    settings_are_changed(&site);
    missing_rights_are_granted(&site);

    site.cox(&["app", "delete", "shop", "--keep"]);
    wait_version(&site, "3");
    let grants = || site.cox(&["get", "clusterroles,clusterrolebindings", "-l", GRANT_LABEL, "-o", "name"]);
    wait_for("the grant to end", TIMEOUT, || Ok(grants().is_empty().then_some(()))).unwrap();
    site.create(&[]);
    site.cox(&["app", "delete", "shop"]);
    let left = || site.cox(&["get", "configmaps,secrets,serviceaccounts,rolebindings,pvc", "-o", "name"]);
    let expected = "configmap/kube-root-ca.crt\nserviceaccount/default\npersistentvolumeclaim/data\n";
    assert!(wait_for("only the claim", TIMEOUT, || Ok((left() == expected).then_some(()))).is_ok(), "{}", left());

    // An account of somebody else is not adopted, and an App does not keep its namespace from going.
    kubectl.kubectl(&["create", "namespace", "team"]).unwrap();
    kubectl.kubectl(&["create", "serviceaccount", "app-shop", "-n", "team"]).unwrap();
    an_editor_runs_an_app(&site);
    let words = ["app", "create", "shop", "-n", "team", "--repo", url, "--token-file", &site.file("token"), "--wait"];
    site.cox_fails(&words, "ServiceAccount app-shop exists and does not belong to this App");
    run(&mut kubectl.kubectl_command(&["delete", "namespace", "team", "--timeout=300s"])).unwrap();
    super::waits::runs_do_not_get_stuck(&site);
}

#[test]
#[ignore = "long; needs root, 1 node, git, openssl, python3"]
fn three_hundred_apps_are_listed_with_their_health() {
    let site = Site::new(1);
    site.start(1, &["server"]);
    site.cox(&["app", "enable"]);
    let mut items = Vec::new();
    for namespace in (0..30).map(|number| format!("team-{number}")) {
        items.push(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}}));
        for name in (0..10).map(|number| format!("app-{number}")) {
            let labels = json!({"delivery.coxswain.io/name": name, "delivery.coxswain.io/namespace": namespace});
            let metadata = json!({"name": name, "namespace": namespace, "labels": labels});
            let pod = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
            let spec = json!({"replicas": 0, "selector": {"matchLabels": labels}, "template": pod});
            items.push(json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec}));
            let spec = json!({"url": site.repository.url, "suspend": true});
            items.push(
                json!({"apiVersion": "delivery.coxswain.io/v1", "kind": "App", "metadata": metadata, "spec": spec}),
            );
        }
    }
    std::fs::write(site.file("all.json"), json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())
        .unwrap();
    site.cox(&["create", "-f", &site.file("all.json")]);
    let start = std::time::Instant::now();
    let list = site.cox(&["app", "list", "-A"]);
    println!("listed in {:.2?}", start.elapsed());
    assert_eq!(list.matches("  stopped  ").count(), 300, "{list}");
}

fn settings_are_changed(site: &Site) {
    let set = |line: &str| site.cox(&[&["app", "set", "shop"][..], &Vec::from_iter(line.split(' '))].concat());
    let spec = || site.kubectl().get(&["app/shop"]).unwrap()["spec"].clone();
    assert_has(&set("--settle 0s"), &["app shop changed"]);
    assert_eq!(site.wait_status("a status", |_| true)["runs"][0]["trigger"], "Spec");
    assert_has(&set("--settle 0s"), &["app shop unchanged"]);
    site.cox_fails(&["app", "set", "shop", "--path", "missing"], r#"--type merge -p '{"spec":{"path":"k8s"}}'"#);
    set("--path k8s");

    // Plain manifests use no variables, so nothing may run meanwhile.
    site.cox(&["app", "suspend", "shop"]);
    let commands = ["A=1", "--secret-env=B=2", "--secret-env=C=3", "--secret-env=D=4"];
    let children = commands.map(|word| site.command(&["app", "set", "shop", word]).spawn().unwrap());
    assert!(children.map(|mut child| child.wait().unwrap().success()).iter().all(|has_passed| *has_passed));
    let name = spec()["secretVariables"]["secretRef"]["name"].as_str().unwrap().to_owned();
    let data = json!({"B": "Mg==", "C": "Mw==", "D": "NA=="});
    assert_eq!(site.kubectl().get(&["secret", &name]).unwrap()["data"], data);
    assert_eq!(spec()["variables"], json!({"A": "1"}));
    set("A- B- C- D-");
    assert!(!site.cox(&["get", "secrets", "-o", "name"]).contains("app-shop-variables"));
    site.cox(&["app", "resume", "shop"]);
}

fn missing_rights_are_granted(site: &Site) {
    let commit = site.push(&[("k8s/priority.yaml", PRIORITY)]);
    site.wait_status("the missing rights", |status| {
        let run = &status["runs"][0];
        run["revision"] == commit && run["outcome"] == "Failed" && run["failure"]["missingRights"].is_array()
    });
    assert_has(&site.cox(&["app", "status", "shop"]), &["priorityclasses.scheduling.k8s.io", "cox app grant shop"]);
    assert_has(&site.cox(&["app", "grant", "shop", "--dry-run"]), &["(cluster)", "priorityclasses"]);
    assert_eq!(site.cox(&["get", "clusterroles", "-l", GRANT_LABEL, "-o", "name"]), "");
    site.cox(&["app", "grant", "shop", "--yes"]);
    site.kubectl().get(&["priorityclass", "shop"]).unwrap();

    // The grant also covers pruning.
    site.wait_run(&site.push(&[("k8s/priority.yaml", "# Removed.\n")]), "Live");
    assert!(site.kubectl().get(&["priorityclass", "shop"]).is_err());
}

/// Follows the guide as a user who has only the role `edit`, in the namespace `team`.
fn an_editor_runs_an_app(site: &Site) {
    let kubectl = |line: &str| site.kubectl().kubectl(&Vec::from_iter(line.split(' ')));
    kubectl("create serviceaccount dev -n team").unwrap();
    kubectl("create rolebinding dev -n team --clusterrole edit --serviceaccount team:dev").unwrap();
    let can_create = || kubectl("auth can-i create apps -n team --as system:serviceaccount:team:dev").map(Some);
    wait_for("the user's rights", TIMEOUT, can_create).unwrap();
    let mut config: Value = serde_json::from_str(&kubectl("config view --raw --minify -o json").unwrap()).unwrap();
    config["users"][0]["user"] = json!({"token": kubectl("create token dev -n team").unwrap().trim()});
    config["contexts"][0]["context"]["namespace"] = "team".into();
    std::fs::write(site.file("dev.kubeconfig"), config.to_string()).unwrap();
    let app = |line: &str| {
        let mut cox = site.machines.machine(1).command(crate::COX).unwrap();
        cox.env("HOME", site.machines.home()).env("KUBECONFIG", site.file("dev.kubeconfig"));
        run(cox.arg("app").args(line.split(' ')))
    };

    let create = format!("create blog --repo {} --token-file {} --settle 0s", site.repository.url, site.file("token"));
    assert_has(&format!("{:#}", app(&format!("{create} --role admin")).unwrap_err()), &["admin"]);
    assert_has(&format!("{:#}", app("settings --allow 192.0.2.10").unwrap_err()), &["forbidden"]);
    assert_has(&app(&format!("{create} --path k8s --wait")).unwrap(), &["==> live"]);
    let live = site.repository.git(&["rev-parse", "HEAD"]).unwrap();
    app(&format!("rollback blog {} --wait", &live[..7])).unwrap();
    assert_has(&app("status blog").unwrap(), &["rolled back until the next commit"]);
    assert_has(&app("list").unwrap(), &["  healthy  "]);
    assert_has(&app("logs blog --run 1").unwrap(), &["ConfigMap shop"]);
    assert_has(&app("delete blog").unwrap(), &["app blog deleted"]);
}
