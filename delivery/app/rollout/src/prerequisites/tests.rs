//! Tables of releases, and of what comes before their hook.
#![allow(clippy::unwrap_used)]

use json::json;

use super::*;
use crate::hooks::Phase;
use crate::plan::Plan;

const BUILT: &str = "apps.coxswain.internal/team/shop/shop:1";
const SETTINGS: &str = "envFrom: [{configMapRef: {name: settings}}]";

fn plan(documents: &[String]) -> Plan {
    let objects = client::manifest::parse_objects(documents.join("\n---\n").as_bytes(), "test").unwrap();
    Plan::new(&app::Id { namespace: "team".into(), name: "shop".into() }, &objects, "").unwrap()
}

/// `kind` is like `v1 Secret`. `metadata` starts with the name.
fn object(kind: &str, metadata: &str, rest: &str) -> String {
    let (version, kind) = kind.split_once(' ').unwrap();
    format!("{{apiVersion: {version}, kind: {kind}, metadata: {{name: {metadata}}}, {rest}}}")
}

/// `container` starts with the image.
fn pod(container: &str, rest: &str) -> String {
    format!("spec: {{containers: [{{name: c, image: {container}}}], {rest}}}")
}

fn hook(container: &str, rest: &str) -> String {
    let spec = format!("spec: {{template: {{metadata: {{labels: {{app: hook}}}}, {}}}}}", pod(container, rest));
    object("batch/v1 Job", "migrate, annotations: {argocd.argoproj.io/hook: PreSync}", &spec)
}

fn helm_hook(container: &str) -> String {
    hook(container, "").replace("argocd.argoproj.io/hook: PreSync", "helm.sh/hook: pre-install")
}

fn workload(kind: &str, name: &str, container: &str, rest: &str) -> String {
    let spec = format!("spec: {{template: {{metadata: {{labels: {{app: {name}}}}}, {}}}}}", pod(container, rest));
    object(&format!("apps/v1 {kind}"), name, &spec)
}

/// A workload with its Service.
fn served(kind: &str, name: &str, container: &str, rest: &str) -> String {
    let service = object("v1 Service", name, &format!("spec: {{selector: {{app: {name}}}}}"));
    format!("{}\n---\n{service}", workload(kind, name, container, rest))
}

fn deployment(name: &str, container: &str) -> String {
    served("Deployment", name, container, "")
}

fn settings(value: &str) -> String {
    object("v1 ConfigMap", "settings", &format!("data: {{A: '{value}'}}"))
}

fn annotated(document: String, value: bool) -> String {
    document.replacen("metadata: {", &format!("metadata: {{annotations: {{{ANNOTATION}: '{value}'}}, "), 1)
}

fn titles(objects: &[&Object]) -> String {
    let mut titles: Vec<&str> = objects.iter().map(|object| object.title.as_str()).collect();
    titles.sort_unstable();
    titles.join(", ")
}

/// The names of the workloads that start before the hook.
fn started(documents: &[String], running: &[String]) -> String {
    let (new, old) = (plan(documents), (!running.is_empty()).then(|| plan(running)));
    let running: Vec<&Object> = old.iter().flat_map(|old| &old.objects).collect();
    let first = backends(&Vec::from_iter(&new.objects), &new.hooks_of(Phase::PreInstall), &running);
    first.iter().filter(|it| it.key.rank() == 2).map(|it| it.key.name.as_str()).collect::<Vec<_>>().join(" ")
}

#[test]
fn the_database_starts_before_the_hook_and_the_app_does_not() {
    let (app, busybox) = (format!("{BUILT}, {SETTINGS}"), format!("busybox, {SETTINGS}"));
    let flyway = format!("flyway, {SETTINGS}");
    let postgres = || served("StatefulSet", "data", "'postgres:17'", "");
    let claim = "volumes: [{name: v, persistentVolumeClaim: {claimName: files}}]";
    let ingress = object("networking.k8s.io/v1 Ingress", "i", "spec: {defaultBackend: {service: {name: web}}}");
    let secret = object("v1 Secret", "s", "stringData: {URL: 'postgres://u:p@store.team.svc:5432/web', B: web}");
    let from_secret = "busybox, env: [{name: U, valueFrom: {secretKeyRef: {name: s, key: URL}}}]";
    let sidecar = format!("{BUILT}}}, {{name: cache, image: redis");
    let cases: Vec<(&str, Vec<String>, &str)> = vec![
        ("no database", vec![hook(&busybox, ""), settings("live"), deployment("web", &busybox)], ""),
        (
            "Django, a worker and PostgreSQL, with shared settings",
            vec![
                hook(&app, ""),
                settings("postgres://web:p@data/web http://web"),
                served("Deployment", "web", &app, claim),
                workload("Deployment", "worker", &app, ""),
                postgres(),
            ],
            "data",
        ),
        ("named only in the image", vec![hook(BUILT, ""), deployment("web", BUILT), postgres()], "data"),
        ("known by its name", vec![hook("a", ""), deployment("web", "a"), deployment("shop-db", "a")], "shop-db"),
        ("known by its state", vec![hook("a", ""), served("StatefulSet", "store", "b", "")], "store"),
        ("an app with state", vec![hook("flyway", ""), served("StatefulSet", "web", BUILT, "")], ""),
        ("in a variable", vec![hook("a, env: [{name: H, value: store}]", ""), deployment("store", "a")], "store"),
        ("in the command", vec![hook("a, args: ['nc store-0.store 80']", ""), deployment("store", "a")], "store"),
        ("in a Secret", vec![hook(from_secret, ""), secret, deployment("store", "a"), deployment("web", "a")], "store"),
        ("another host", vec![hook("a, args: [store.example.com, /store]", ""), deployment("store", "a")], ""),
        ("an external database", vec![hook(&flyway, ""), settings("http://web"), deployment("web", &busybox)], ""),
        ("the app behind an Ingress", vec![hook("flyway, args: [web]", ""), deployment("web", "a"), ingress], ""),
        (
            "the app's name as an argument",
            vec![hook(&format!("{BUILT}, args: [web]"), ""), deployment("web", BUILT)],
            "",
        ),
        (
            "a client of the database",
            vec![hook("flyway, args: [web]", ""), deployment("web", "a, args: [data]"), postgres()],
            "data",
        ),
        (
            "a pooler",
            vec![hook("a, args: [pool]", ""), deployment("pool", "edoburu/pgbouncer, args: [data]"), postgres()],
            "pool data",
        ),
        ("a cache beside the app", vec![hook(BUILT, ""), deployment("web", &sidecar)], ""),
        ("a client in the server's image", vec![hook("'postgres:17', command: [psql]", ""), postgres()], "data"),
        (
            "an app that is named like a database",
            vec![hook(BUILT, ""), deployment("movie-db", &format!("{BUILT}, args: [data]")), postgres()],
            "data",
        ),
        ("the hook restores its files", vec![hook("a", claim), served("Deployment", "data", "mysql", claim)], ""),
        ("a chart's helper", vec![helm_hook("certgen"), deployment("web", "a"), postgres()], ""),
        ("a chart's migration", vec![helm_hook("a"), deployment("web", "a"), postgres()], "data"),
        ("a chart names it", vec![helm_hook("flyway, args: ['jdbc:postgresql://data/x']"), postgres()], "data"),
        (
            "annotations",
            vec![hook(BUILT, ""), annotated(deployment("api", BUILT), true), annotated(postgres(), false)],
            "api",
        ),
    ];
    for (name, documents, expected) in cases {
        assert_eq!(started(&documents, &[]), expected, "{name}");
    }
}

#[test]
fn a_renamed_database_does_not_start_beside_the_running_one() {
    let claim = "volumes: [{name: v, persistentVolumeClaim: {claimName: files}}]";
    let new = [hook("a", ""), served("StatefulSet", "db", "postgres", claim)];
    for (running, expected) in [
        (deployment("web", "a"), "db"),
        (new[1].clone(), "db"),
        (deployment("db", "postgres"), ""),
        (served("StatefulSet", "old", "postgres", claim), ""),
    ] {
        assert_eq!(started(&new, std::slice::from_ref(&running)), expected, "{running}");
    }
}

#[test]
fn a_hook_needs_what_its_pod_names_and_what_that_needs() {
    let rbac = |kind: &str, name: &str, rest: &str| object(&format!("{RBAC}/v1 {kind}"), name, rest);
    let objects = [
        settings(""),
        object("v1 Secret", "token", ""),
        object("v1 Secret", "pull", ""),
        object("v1 ServiceAccount", "robot", "imagePullSecrets: [{name: pull}]"),
        rbac("RoleBinding", "b", "roleRef: {kind: Role, name: r}, subjects: [{kind: ServiceAccount, name: robot}]"),
        rbac("Role", "r", ""),
        rbac("Role", "other", ""),
        object("v1 PersistentVolumeClaim", "files", "spec: {storageClassName: slow}"),
        object("storage.k8s.io/v1 StorageClass", "slow", ""),
        object("scheduling.k8s.io/v1 PriorityClass", "high", ""),
        object("a.io/v1 ExternalSecret", "import", "spec: {target: {name: vaulted}, secretStoreRef: {name: store}}"),
        object("a.io/v1 SecretStore", "store", ""),
        deployment("web", &format!("a, {SETTINGS}")),
    ];
    let mount = "a, volumeMounts: [{name: v}]";
    for (container, rest, expected, external) in [
        ("a", "", "", ""),
        (&*format!("a, {SETTINGS}"), "", "ConfigMap settings", ""),
        ("a, env: [{valueFrom: {secretKeyRef: {name: token, key: k}}}]", "", "Secret token", ""),
        ("a", "initContainers: [{envFrom: [{secretRef: {name: token}}]}]", "Secret token", ""),
        (mount, "volumes: [{name: v, projected: {sources: [{secret: {name: token}}]}}]", "Secret token", ""),
        ("a", "imagePullSecrets: [{name: pull}, {name: none}]", "Secret pull", ""),
        ("a", "serviceAccountName: robot", "Role r, RoleBinding b, Secret pull, ServiceAccount robot", ""),
        (
            mount,
            "volumes: [{name: v, persistentVolumeClaim: {claimName: files}}]",
            "PersistentVolumeClaim files, StorageClass slow",
            "",
        ),
        ("a", "priorityClassName: high", "PriorityClass high", ""),
        ("a, envFrom: [{secretRef: {name: vaulted}}]", "", "ExternalSecret import, SecretStore store", ""),
        ("a, envFrom: [{configMapRef: {name: typo}}]", "serviceAccountName: who", "", "who typo"),
        ("a, envFrom: [{configMapRef: {name: typo, optional: true}}]", "", "", ""),
        (mount, "volumes: [{name: v, secret: {secretName: a}}, {name: unused, secret: {secretName: b}}]", "", "a"),
    ] {
        let plan = plan(&[&objects[..], &[hook(container, rest)]].concat());
        let (all, hook) = (Vec::from_iter(&plan.objects), &plan.hooks[0]);
        assert_eq!(titles(&needs(&all, hook)), expected, "{container} {rest}");
        let names: Vec<String> = external_needs(&all, hook).into_iter().map(|key| key.name).collect();
        assert_eq!(names.join(" "), external, "{container} {rest}");
    }
}

#[test]
fn a_new_policy_comes_first_only_if_it_can_help_and_restricts_nothing_that_runs() {
    let policy = |name: &str, labels: &str| {
        let spec = format!("spec: {{podSelector: {{matchLabels: {{{labels}}}}}}}");
        object("networking.k8s.io/v1 NetworkPolicy", name, &spec)
    };
    let new = plan(&[hook("a", ""), policy("all", ""), policy("hook", "app: hook"), policy("web", "app: web")]);
    for (running, expected) in [
        (vec![deployment("web", "a")], ""),
        (vec![deployment("web", "a"), policy("deny", "")], "NetworkPolicy hook"),
        (vec![deployment("hook", "a"), policy("deny", "")], ""),
    ] {
        let old = plan(&running);
        let found = policies(&Vec::from_iter(&new.objects), &[&new.hooks[0]], &Vec::from_iter(&old.objects));
        assert_eq!(titles(&found), expected, "{running:?}");
    }
}

#[test]
fn a_copy_has_the_new_entries_and_an_addition_changes_no_old_one() {
    let new = plan(&[object("v1 ConfigMap", "settings", "data: {same: a, changed: b, added: b, filled: ''}")]);
    let new = &new.objects[0];
    let old = json!({"data": {"same": "a", "changed": "a", "removed": "a", "filled": ""}});
    let live = json!({"data": {"same": "a", "changed": "a", "removed": "a", "filled": "x", "foreign": "x"}});
    let copied = copy(new, &old, &live, false).unwrap();
    assert_eq!(copied.body["data"], json!({"same": "a", "changed": "b", "added": "b", "filled": "x", "foreign": "x"}));
    assert!(is_copy(&copied.key) && !is_copy(&new.key));
    assert!(copy(new, &new.body, &copied.body, false).is_none());
    let mut extended = live.clone();
    extended["data"]["added"] = "b".into();
    assert_eq!(copy(new, &old, &live, true).unwrap().body["data"], extended["data"]);

    assert_eq!(additions(new, &old, &live), Some(json!({"data": {"added": "b"}})));
    assert_eq!(additions(new, &old, &extended), None);
    extended["data"]["added"] = "of a failed run".into();
    assert_eq!(additions(new, &old, &extended), Some(json!({"data": {"added": "b"}})));
}

#[test]
fn copies_of_the_longest_names_fit_and_differ() {
    let [first, second] = ["a", "b"].map(|end| {
        let new = plan(&[object("v1 ConfigMap", &format!("{}{end}", "n".repeat(252)), "data: {mode: new}")]);
        copy(&new.objects[0], &json!(null), &json!({"data": {"mode": "old"}}), false).unwrap().key
    });
    assert!(is_copy(&first) && first.name.len() == 253 && first != second);
}
