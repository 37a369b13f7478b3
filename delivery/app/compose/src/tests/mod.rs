//! Tables of normalized projects, and what their objects or findings must contain.

#![allow(clippy::unwrap_used)]

mod docker;
mod migration;

use std::collections::BTreeMap;

use app::Surroundings;
use serde_json::{Value, json};

use crate::{Content, Converted, File, Findings, Image, NodeLimits, Options, Project, Repository, builds, convert};

const FILES: [(&str, &str); 6] = [
    ("init/1 schema.sql", "create"),
    ("init/more/2.sql", "insert"),
    ("nginx.conf", "events {}"),
    ("password.txt", "from-file"),
    ("uploads/.gitkeep", ""),
    ("web/src/main.js", ""),
];

const IGNORED: [(&str, &str); 1] = [("local/key.pem", "key")];

struct Files;

fn find_in(files: &[(&'static str, &str)], path: &str) -> Content {
    let below: Vec<&str> = files.iter().filter_map(|file| crate::context::below(path, file.0)).collect();
    match below[..] {
        [] => Content::Missing,
        ["."] => Content::File,
        _ => Content::Directory(below.into_iter().map(str::to_owned).collect()),
    }
}

impl Repository for Files {
    fn root(&self) -> &'static str {
        "/run/files"
    }

    fn find(&self, path: &str) -> Result<Content, String> {
        Ok(find_in(&FILES, path))
    }

    fn find_ignored(&self, path: &str) -> Result<Content, String> {
        if path == "pgdata" { Err("permission denied".into()) } else { Ok(find_in(&IGNORED, path)) }
    }

    fn read(&self, path: &str) -> Result<File, String> {
        let file = FILES.iter().chain(&IGNORED).find(|file| file.0 == path.trim_start_matches("./")).unwrap();
        Ok(File { bytes: file.1.into(), is_executable: false })
    }

    fn has_files_outside(&self, path: &str) -> bool {
        path == "/srv/full"
    }

    fn time_zone_file(&self, _: &str) -> Option<Vec<u8>> {
        Some(b"TZif".to_vec())
    }
}

fn yaml(text: &str) -> String {
    api::yaml::parse(format!("{{{text}}}").as_bytes()).unwrap().value.to_string()
}

/// The App `shop`. Its secret variable TOKEN is `hunter2`.
struct Setup {
    /// The entries of a map in YAML's flow style.
    spec: String,
    claims: Vec<String>,
    surroundings: Surroundings,
    nodes: Vec<NodeLimits>,
    pulled: BTreeMap<String, Image>,
    public_text: Option<String>,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            spec: String::new(),
            claims: vec!["shop-dir-init-more".to_owned(), "shop-old-var-lib-postgresql-data".to_owned()],
            surroundings: Surroundings::default(),
            nodes: Vec::new(),
            pulled: BTreeMap::new(),
            public_text: None,
        }
    }
}

impl Setup {
    fn with_image(mut self, reference: &str, image: Image) -> Self {
        self.pulled.insert(reference.to_owned(), Image { reference: reference.to_owned(), ..image });
        self
    }

    /// `project` is the entries of a map in YAML's flow style.
    fn convert(&self, project: &str) -> Converted {
        self.convert_json(&yaml(project))
    }

    fn convert_json(&self, project: &str) -> Converted {
        let project = Project::parse(project.as_bytes()).unwrap();
        let spec: app::Spec = serde_json::from_str(&yaml(&self.spec)).unwrap();
        let secret_variables = BTreeMap::from([("TOKEN".to_owned(), b"hunter2".to_vec())]);
        let file_variables = BTreeMap::new();
        let options = Options {
            name: "shop",
            project: None,
            spec: &spec,
            secret_variables: &secret_variables,
            file_variables: &file_variables,
            public_text: self.public_text.as_deref(),
            certificates: true,
            claims: &self.claims,
            surroundings: &self.surroundings,
            nodes: &self.nodes,
            pulled: &self.pulled,
            are_images_built: true,
            repository: &Files,
        };
        let mut findings = Findings::default();
        let builds = builds(&project, &options, &mut findings);
        let image = |build: &crate::Build| Image {
            reference: format!("built-{}", build.name),
            can_copy: true,
            ..Image::default()
        };
        let mut converted = convert(&project, &options, &builds, &builds.iter().map(image).collect::<Vec<_>>());
        converted.findings.refusals.extend(findings.refusals);
        converted
    }
}

fn converted(project: &str, spec: &str) -> Converted {
    Setup { spec: spec.to_owned(), ..Setup::default() }.convert(project)
}

/// A project whose service `web` has these keys.
fn with_web(keys: &str, spec: &str) -> Converted {
    let rest = "volumes: {v: {}, old: {external: true, name: old_data}, nfs: {driver_opts: {type: nfs}}}, \
                secrets: {s: {file: /run/files/password.txt}, t: {environment: TOKEN}, gone: {file: /run/files/gone}}";
    converted(&format!("services: {{web: {{image: web, {keys}}}}}, {rest}"), spec)
}

/// The value at `KIND/NAME/POINTER`, in which `POD` and `C` stand for the Pod's spec and its container.
fn at(converted: &Converted, path: &str) -> Value {
    let path = format!("{path}/").replace("/C/", "/POD/containers/0/").replace("/POD/", "/spec/template/spec/");
    let [kind, name, pointer] = path.splitn(3, '/').collect::<Vec<_>>()[..] else { unreachable!() };
    let object = converted.objects.iter().find(|it| it["kind"] == kind && it["metadata"]["name"] == name);
    let pointer = format!("/{pointer}").replace("WAVE", "metadata/annotations/delivery.coxswain.io~1wave");
    object.and_then(|object| object.pointer(pointer.trim_end_matches('/'))).cloned().unwrap_or_default()
}

fn bind(source: &str, target: &str) -> String {
    format!("volumes: [{{type: bind, source: '{source}', target: '{target}'}}]")
}

fn read_only(source: &str, target: &str) -> String {
    bind(source, target).replace("type: bind", "type: bind, read_only: true")
}

fn claims(converted: &Converted) -> Vec<String> {
    let claims = converted.objects.iter().filter(|object| object["kind"] == "PersistentVolumeClaim");
    claims.map(|claim| claim["metadata"]["name"].as_str().unwrap().to_owned()).collect()
}

/// A service's mounts of claims, as `PATH CLAIM` or `PATH CLAIM SUBPATH`.
fn mounts(converted: &Converted, service: &str) -> Vec<String> {
    let pod = at(converted, &format!("Deployment/{service}/POD"));
    let describe = |mount: &Value| {
        let volume = pod["volumes"].as_array()?.iter().find(|volume| volume["name"] == mount["name"])?;
        let (claim, sub_path) = (volume["persistentVolumeClaim"]["claimName"].as_str()?, mount["subPath"].as_str());
        Some(format!("{} {claim} {}", mount["mountPath"].as_str()?, sub_path.unwrap_or_default()).trim().to_owned())
    };
    pod["containers"][0]["volumeMounts"].as_array().unwrap().iter().filter_map(describe).collect()
}

#[test]
fn keys_become_fields() {
    let volume = |source: &str| format!("volumes: [{{type: volume, source: '{source}', target: /data}}]");
    let built = |rest: &str| format!("build: {{context: /run/files/web}}, {rest}");
    let (web, claim) = ("Deployment/web", "Deployment/web/POD/volumes/0/persistentVolumeClaim/claimName");
    let of = |pointer: &str| format!("{web}/{pointer}");
    let cases: Vec<(String, String, Value)> = vec![
        ("command: ['$$(A) $$$$ $$B']".into(), of("C/args"), json!(["$$(A) $$$ $B"])),
        ("entrypoint: [], command: [a]".into(), of("C/command"), json!(["a"])),
        ("environment: {A: '$$(B)', C: null}".into(), "Secret/shop-web-env/data".into(), json!({"A": "JChCKQ=="})),
        (
            "user: '1000:root'".into(),
            of("C/securityContext"),
            json!({"runAsUser": 1000, "runAsGroup": 0, "seccompProfile": {"type": "RuntimeDefault"}}),
        ),
        ("dns: [192.0.2.1]".into(), of("POD/dnsConfig/nameservers"), json!(["192.0.2.1"])),
        (
            "mem_limit: '1024'".into(),
            of("C/resources"),
            json!({"limits": {"memory": "1024"}, "requests": {"memory": "0"}}),
        ),
        (
            "healthcheck: {test: [CMD-SHELL, a]}".into(),
            of("C/readinessProbe/exec/command"),
            json!(["/bin/sh", "-c", "a"]),
        ),
        ("healthcheck: {test: [CMD, a], interval: 1m30s}".into(), of("C/readinessProbe/periodSeconds"), json!(90)),
        ("healthcheck: {test: [CMD, a], disable: true}".into(), of("C/startupProbe"), Value::Null),
        ("tmpfs: ['/run:size=1m']".into(), of("POD/volumes/0/emptyDir/sizeLimit"), json!("1Mi")),
        ("tty: false".into(), of("POD/enableServiceLinks"), json!(false)),
        ("deploy: {replicas: 0, placement: {}}".into(), of("spec/replicas"), json!(0)),
        ("restart: 'no'".into(), "Job/web/spec/backoffLimit".into(), json!(0)),
        ("restart: 'no', expose: ['80']".into(), of("kind"), json!("Deployment")),
        ("container_name: Front".into(), "Service/front/spec/clusterIP".into(), json!("None")),
        (
            "ports: [{target: 80, published: '7777'}]".into(),
            "Service/web-published/spec/ports/0/port".into(),
            json!(7777),
        ),
        (
            "ports: [{target: 80, published: '81', host_ip: 127.0.0.1}]".into(),
            of("C/ports"),
            json!([{"containerPort": 80, "protocol": "TCP", "hostIP": "127.0.0.1", "hostPort": 81}]),
        ),
        ("ports: [{target: 80}]".into(), "Service/web-node-port/spec/type".into(), json!("NodePort")),
        (volume("v"), claim.into(), json!("shop-v")),
        (volume("v"), of("spec/strategy/type"), json!("Recreate")),
        (volume(""), claim.into(), json!("shop-web-data")),
        (volume("old"), claim.into(), json!("old-data")),
        (built(&volume("v")), of("POD/initContainers/0/image"), json!("built-web")),
        (bind("/run/files/db/data", "/a"), claim.into(), json!("shop-bind-mounts")),
        (bind("/run/files/db/data", "/a"), of("C/volumeMounts/0/subPath"), json!("project/db/data")),
        (bind("/run/files/nginx.conf", "/n.conf"), of("C/volumeMounts/0/subPath"), json!("project/nginx.conf")),
        (bind("/srv/media", "/a"), of("C/volumeMounts/0/subPath"), json!("host/srv/media")),
        (read_only("/run/files/nginx.conf", "/n.conf"), of("C/volumeMounts/0/subPath"), json!("nginx.conf")),
        (read_only("/run/files/init", "/i"), of("POD/volumes/0/configMap/items/1/path"), json!("files/more/2.sql")),
        (read_only("/run/files/init", "/i"), of("spec/strategy"), Value::Null),
        (read_only("/etc/localtime", "/etc/localtime"), of("C/volumeMounts/0/subPath"), json!("localtime")),
        ("secrets: [{source: t}]".into(), "Secret/shop-web-secrets/data/t".into(), json!("aHVudGVyMg==")),
        ("secrets: [{source: s, mode: '0400'}]".into(), of("POD/volumes/0/secret/items/0/mode"), json!(0o444)),
        ("secrets: [{source: t, mode: '0400'}]".into(), of("POD/volumes/0/secret/items/0/mode"), json!(0o400)),
    ];
    for (keys, path, expected) in cases {
        let converted = with_web(&keys, "");
        assert_eq!(converted.findings.refusals, [""; 0], "{keys}");
        assert_eq!(at(&converted, &path), expected, "{keys}: {path}");
    }
}

#[test]
fn all_that_has_no_equivalent_is_refused_at_once() {
    let keys = "devices: [a], pid: host, group_add: [staff], network_mode: 'service:a', secrets: [{source: gone}], \
                build: {context: 'https://h/a.git', ssh: [default]}, networks: {n: {ipv4_address: 10.0.0.2}}, \
                volumes: [{type: volume, source: nfs, target: /a}, {type: bind, source: /var/run/docker.sock, \
                target: /b}, {type: bind, source: /run/files/missing.yml, target: /c.yml}]";
    let refusals = with_web(keys, "replicas: {api: 1}, hosts: [{name: a.example, service: api}]").findings.refusals;
    let expected = "`devices`|`pid`|`group_add`|network_mode|variable gone|build.context|build.ssh|ipv4_address|driver_opts|\
                    docker.sock|missing.yml|replicas: there is no service api|a.example: there is no service api";
    for part in expected.split('|') {
        assert!(refusals.iter().any(|refusal| refusal.contains(part)), "{part}: {refusals:#?}");
    }
    assert_eq!(refusals.len(), expected.split('|').count(), "{refusals:#?}");
}

#[test]
fn secret_variables_stay_in_secrets() {
    let converted = with_web("command: [--password=hunter2], healthcheck: {test: [CMD, ping, hunter2]}", "");
    assert!(!json!(converted.objects).to_string().contains("hunter2"));
    assert_eq!(at(&converted, "Deployment/web/C/args"), json!(["$(COMPOSE_ARGUMENT_0)"]));
}

#[test]
fn dependencies_become_waves_and_restart_their_users() {
    let with_database = |image: &str| {
        let project = "services: {db: {image: 'IMAGE'}, \
            migrate: {image: own, depends_on: {db: {condition: service_healthy}}}, \
            web: {image: own, build: {context: /run/files}, \
                  depends_on: {db: {}, off: {}, migrate: {condition: service_completed_successfully}}}}";
        converted(&project.replace("IMAGE", image), "replicas: {web: 2}")
    };
    let first = with_database("postgres:16-alpine");
    for (path, expected) in [
        ("Deployment/db/WAVE", Value::Null),
        ("Deployment/db/C/volumeMounts/0/mountPath", json!("/var/lib/postgresql/data")),
        ("Service/migrate", Value::Null),
        ("Job/migrate/WAVE", json!("1")),
        ("Job/migrate/C/image", json!("built-web")),
        ("Deployment/web/WAVE", json!("2")),
        ("Deployment/web/spec/replicas", json!(2)),
    ] {
        assert_eq!(at(&first, path), expected, "{path}");
    }
    assert_ne!(at(&first, "Deployment/web"), at(&with_database("postgres:16.1"), "Deployment/web"));
}

#[test]
fn hosts_lead_to_a_services_port() {
    let one = with_web("ports: [{target: 3000, published: '80'}]", "host: a.example, hosts: [{name: '*.example'}]");
    let backend = at(&one, "Ingress/shop/spec/rules/0/http/paths/0/backend/service");
    assert_eq!(backend, json!({"name": "web-http", "port": {"number": 3000}}));
    assert_eq!(
        at(&one, "Ingress/shop/spec/tls"),
        json!([{"hosts": ["a.example"], "secretName": "shop-tls-a-example"}])
    );
    assert!(at(&one, "Service/web-published").is_null());
    let two = with_web("ports: [{target: 1}, {target: 2}]", "host: a.example");
    assert!(
        two.findings.refusals[0].ends_with("--host web:1=a.example or --host web:2=a.example"),
        "{:?}",
        two.findings
    );
    let outer = with_web("ports: [{target: 80, published: '8080'}]", "hosts: [{name: a.example, port: 8080}]");
    assert!(outer.findings.refusals[0].ends_with("--host web:80=a.example"), "{:?}", outer.findings);
}

#[test]
fn a_commit_does_not_move_data_to_an_empty_claim() {
    let outcome = |project: &str| {
        let converted = converted(project, "");
        [claims(&converted), converted.findings.refusals].concat().join(" ")
    };
    let web = |mount: &str| format!("services: {{web: {{image: i, volumes: [{{target: /data, {mount}}}]}}}}");
    assert_eq!(outcome(&web("type: bind, source: /run/files/init/more")), "shop-dir-init-more");
    for volume in ["new: {name: data}", "new: {name: shop_data}"] {
        assert_eq!(outcome(&format!("{}, volumes: {{{volume}}}", web("type: volume, source: new"))), "shop-data");
    }
    assert_eq!(outcome("services: {old: {image: 'postgres:16'}}"), "shop-old-var-lib-postgresql-data");
    assert!(outcome("services: {old: {image: postgres}}").contains("add `volumes: [/var/lib/postgresql/data]`"));
}
