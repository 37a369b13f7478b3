//! A web app, a worker and a migration on a real PostgreSQL, in the ways that such manifests are usually written.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};

use serde_json::{Value, json};
use testkit::kubectl::PATIENCE;
use testkit::net::run;
use testkit::{debian, wait_for};

use super::{Lab, PASSWORD, assert_has};

/// As in the official image, the first start runs a temporary server that listens only on a Unix socket.
const ENTRYPOINT: &str = r#"#!/bin/sh
set -e
: "${POSTGRES_PASSWORD:?the superuser has no password}"
if [ ! -e "$PGDATA/PG_VERSION" ]; then
  printf %s "$POSTGRES_PASSWORD" >/tmp/password
  initdb --username=postgres --pwfile=/tmp/password --auth-local=trust --auth-host=password --no-sync --no-locale
  echo 'host all all all password' >>"$PGDATA/pg_hba.conf"
  postgres -c listen_addresses= -c unix_socket_directories=/tmp &
  sleep 8; kill -INT $!; wait
fi
exec /bin/start
"#;
/// Runs a statement. Without a variable, only the image knows the database's name.
const MANAGE: &str = r#"#!/bin/sh
export PGHOST=${PGHOST:-store} PGUSER=postgres PGPASSWORD=$POSTGRES_PASSWORD
exec psql -Atc "$1" $DATABASE_URL
"#;
const CREATE: &str = "manage 'create table orders as select 1 as id'";
const SERVE: &str = "manage 'table orders' && exec httpd -f -p 8000";

/// An App in a namespace of its own.
#[derive(Clone, Copy)]
struct Shop {
    namespace: &'static str,
    /// The kind of the database's workload.
    kind: &'static str,
    /// The entry of the Secret that names the database.
    variable: &'static str,
    has_probe: bool,
    has_password: bool,
    migration: &'static str,
    web: &'static str,
    /// The script of an ordinary Job.
    import: Option<&'static str>,
    release: &'static str,
}

impl Shop {
    fn database(&self) -> Vec<Value> {
        let storage = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "100Mi"}}});
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
            "spec": storage});
        let mut container = json!({"name": "postgres", "image": "postgres:dev",
            "env": [{"name": "PGDATA", "value": "/data/pg"}], "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
        if self.has_password {
            container["envFrom"] = json!([{"secretRef": {"name": "password"}}]);
        }
        if self.has_probe {
            container["readinessProbe"] =
                json!({"exec": {"command": ["pg_isready", "-h", "/tmp"]}, "periodSeconds": 1});
        }
        let (mut workload, mut service) = (workload(self.kind, "store", &container), service("store", 5432));
        let spec = &mut workload["spec"];
        spec["template"]["spec"]["securityContext"] = json!({"runAsUser": 999, "fsGroup": 999});
        if self.kind == "StatefulSet" {
            spec["serviceName"] = "store".into();
            spec["volumeClaimTemplates"] = json!([claim]);
            service["spec"]["clusterIP"] = "None".into();
            return vec![workload, service];
        }
        spec["template"]["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
        vec![workload, service, claim]
    }

    fn objects(&self) -> Vec<Value> {
        let mut settings = json!({"ALLOWED_HOSTS": "web", "RELEASE": self.release});
        match self.variable {
            "DATABASE_URL" => settings["DATABASE_URL"] = "postgres://postgres@store:5432/postgres".into(),
            "PGHOST" => settings["PGHOST"] = "store".into(),
            _ => {}
        }
        let secret = |name: &str, data: Value| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data});
        let container = |script: &str| {
            json!({"name": "app", "image": "shop:dev", "command": ["sh", "-c", script],
                "envFrom": [{"secretRef": {"name": "settings"}}, {"secretRef": {"name": "password"}}]})
        };
        // A migration that starts too early gets no second attempt.
        let job = |name: &str, script: &str| {
            let pod = json!({"restartPolicy": "Never", "containers": [container(script)]});
            json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name},
                "spec": {"backoffLimit": 0, "template": {"spec": pod}}})
        };
        let mut hook = job("migrate", self.migration);
        hook["metadata"]["annotations"] = json!({"argocd.argoproj.io/hook": "PreSync"});
        let import = self.import.map(|script| job("import", script));
        let mut web = workload("Deployment", "web", &container(self.web));
        web["spec"]["replicas"] = 2.into();
        let worker = workload("Deployment", "worker", &container("manage 'table orders' && exec sleep 3600"));
        let secrets = [secret("settings", settings), secret("password", json!({"POSTGRES_PASSWORD": PASSWORD}))];
        [hook, web, worker, service("web", 8000)]
            .into_iter()
            .chain(import)
            .chain(secrets)
            .chain(self.database())
            .collect()
    }

    fn log(&self, lab: &Lab) -> PathBuf {
        lab.cluster.home().join(format!("{}.log", self.namespace))
    }

    fn spawn(&self, lab: &Lab) -> Child {
        let dir = lab.cluster.home().join(self.namespace).join("shop");
        fs::create_dir_all(dir.join("k8s")).unwrap();
        let documents: Vec<String> = self.objects().iter().map(|object| format!("---\n{object}\n")).collect();
        fs::write(dir.join("k8s/shop.yaml"), documents.concat()).unwrap();
        let mut command = lab.command(&format!("--settle 0s -n {}", self.namespace));
        command.current_dir(dir).stderr(File::create(self.log(lab)).unwrap()).spawn().unwrap()
    }

    /// Returns the log, and whether the command ended with `code`.
    fn finish(&self, lab: &Lab, mut child: Child, code: i32) -> (String, bool) {
        let status = child.wait().unwrap();
        let log = fs::read_to_string(self.log(lab)).unwrap();
        println!("$ cox deploy -n {}\n{log}", self.namespace);
        (log, status.code() == Some(code))
    }

    #[track_caller]
    fn deploy(&self, lab: &Lab, code: i32) -> String {
        let (log, is_expected) = self.finish(lab, self.spawn(lab), code);
        assert!(is_expected, "{}", self.namespace);
        log
    }

    fn kubectl(&self, lab: &Lab, arguments: &[&str]) -> String {
        lab.cluster.kubectl(&[&["-n", self.namespace], arguments].concat()).unwrap().trim().to_owned()
    }

    fn query(&self, lab: &Lab, query: &str) -> String {
        let database = format!("{}/store", self.kind.to_lowercase());
        self.kubectl(lab, &["exec", &database, "--", "psql", "-h", "/tmp", "-U", "postgres", "-Atc", query])
    }
}

fn workload(kind: &str, name: &str, container: &Value) -> Value {
    let pod = json!({"terminationGracePeriodSeconds": 1, "containers": [container]});
    json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}}, "spec": pod}}})
}

fn service(name: &str, port: u16) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"selector": {"app": name}, "ports": [{"port": port}]}})
}

#[test]
#[ignore = "long; needs root, 1 node, git, postgres"]
fn a_migration_runs_once_between_postgresql_and_the_app() {
    let lab = &Lab::start();
    let image = debian::postgres().unwrap();
    let shop = image.clone().tag("docker.io/library/shop:dev").file("/bin/manage", MANAGE.as_bytes(), 0o755);
    let server = image.file("/bin/entrypoint", ENTRYPOINT.as_bytes(), 0o755).command(&["/bin/entrypoint"]);
    lab.cluster.load(&shop).unwrap();
    lab.cluster.load(&server).unwrap();
    let url = Shop {
        namespace: "url",
        kind: "StatefulSet",
        variable: "DATABASE_URL",
        has_probe: true,
        has_password: true,
        migration: CREATE,
        web: SERVE,
        import: None,
        release: "first-release",
    };
    let host = Shop { namespace: "host", kind: "Deployment", variable: "PGHOST", has_probe: false, ..url };
    let fixed = Shop { namespace: "fixed", variable: "", has_probe: false, ..url };
    let shops = [url, host, fixed, Shop { namespace: "unnamed", kind: "Deployment", variable: "", ..url }];
    for shop in shops {
        lab.cluster.kubectl(&["create", "namespace", shop.namespace]).unwrap();
    }

    // The crashing Pod of this attempt must not block the StatefulSet in the next.
    assert_has(&Shop { has_password: false, ..fixed }.deploy(lab, 1), "superuser has no password");
    let children = shops.map(|shop| (shop, shop.spawn(lab)));
    assert_eq!(children.map(|(shop, child)| shop.finish(lab, child, 0).1), [true; 4]);
    for shop in shops {
        let restarts = "jsonpath={.items[*].status.containerStatuses[0].restartCount}";
        assert_eq!(shop.kubectl(lab, &["get", "pods", "-l", "app in (web,worker)", "-o", restarts]), "0 0 0");
        assert_eq!(shop.query(lab, "table orders"), "1");
    }

    // A migration fails after it has read the release's new settings.
    let pods = || host.kubectl(lab, &["get", "pods", "-l", "app", "-o", "name"]);
    let before = pods();
    let migration = "[ $RELEASE = second-release ] && manage 'table missing'";
    assert_has(&Shop { migration, release: "second-release", ..host }.deploy(lab, 1), "\"missing\" does not exist");
    assert_eq!(pods(), before);
    assert!(!host.kubectl(lab, &["get", "secrets", "-o", "name"]).contains("cox-hook"));

    // Ctrl-C while a Job runs. The one new replica becomes ready during the wait for it, and no other may follow.
    let canceled = Shop {
        migration: "manage 'insert into orders values (2)'",
        web: "until manage 'table go'; do sleep 0.2; done; exec httpd -f -p 8000",
        import: Some("until manage 'table go'; do sleep 0.2; done; sleep 12"),
        release: "third-release",
        ..host
    };
    let child = canceled.spawn(lab);
    let is_running = |pods: &Value| pods["items"][0]["status"]["phase"] == "Running";
    lab.cluster.wait(&["-n", "host", "pods", "-l", "job-name=import"], "the Job", is_running).unwrap();
    run(Command::new("kill").args(["-INT", &child.id().to_string()])).unwrap();
    let is_waiting = || Ok(fs::read_to_string(host.log(lab))?.contains("waiting for Job import").then_some(()));
    wait_for("the run to wait for the Job", PATIENCE, is_waiting).unwrap();
    host.query(lab, "create table go ()");
    let (log, is_expected) = canceled.finish(lab, child, 130);
    assert!(is_expected && log.contains("runs one new replica first") && !log.contains("passed with one new replica"));
    let web = host.kubectl(lab, &["get", "deployment/web", "-o", "json"]);
    assert!(!web.contains("table go") && !web.contains("coxswain.io/canary"), "{web}");
    assert!(!host.kubectl(lab, &["get", "secrets", "-o", "name"]).contains("cox-hook"));
    assert_eq!(host.query(lab, "select id from orders order by id"), "1\n2");
}
