//! Compose projects that must behave as under Docker. They run on the cluster of `apps_compose`, each in its own
//! namespace.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Cluster, Image, wait_for};

/// Stands in for a database: it serves its `VOLUME`.
const SERVER: &str = "echo $POSTGRES_PASSWORD >/state/password; trap exit TERM; httpd -f -p 5432 -h /state & wait";
const IGNORED_SETTINGS: &str = r#"services:
  db:
    image: store:dev
    ports: ["${BIND:-0.0.0.0}:5432:5432"]
    environment: {POSTGRES_PASSWORD: "${DB_PASSWORD:-changeme}"}
"#;
const PROJECT: &str = r#"name: NAME
services:
  NAME: {image: "store:dev", volumes: ["data:/data"], ports: ["PORT:5432"]}
volumes:
  data:
"#;
const NESTED_DIRECTORIES: &str = r#"services:
  my_app:
    image: store:dev
    environment: {RELEASE: "${RELEASE}"}
    volumes: ["./data/app:/orders", "./uploads:/uploads"]
  backup:
    image: store:dev
    user: nobody
    entrypoint: [sh, -c, "trap exit TERM; sleep 3600 & wait"]
    volumes: ["./data:/all:ro"]
"#;

/// Call it before other threads load images.
pub fn load_image(cluster: &Cluster) {
    let image = Image::named("docker.io/library/store:dev").busybox().unwrap().file("/state/seed", b"image\n", 0o644);
    cluster.load(&image.volume("/state").entrypoint(&["/bin/sh", "-c", SERVER])).unwrap();
}

struct Site<'a> {
    cluster: &'a Cluster,
    namespace: &'static str,
    root: PathBuf,
}

impl<'a> Site<'a> {
    fn new(cluster: &'a Cluster, namespace: &'static str, files: &[(&str, &str)]) -> Self {
        cluster.kubectl(&["create", "namespace", namespace]).unwrap();
        let site = Self { cluster, namespace, root: cluster.home().join(namespace) };
        site.write(files);
        site
    }

    fn write(&self, files: &[(&str, &str)]) {
        for (path, content) in files {
            let path = self.root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }

    fn command(&self, flags: &str) -> Command {
        let mut command = self.cluster.verb(&["deploy", "--settle=0s", "-n", self.namespace]);
        command.args(flags.split_whitespace()).current_dir(&self.root);
        command
    }

    /// Returns all output.
    #[track_caller]
    fn deploy(&self, flags: &str, succeeds: bool) -> String {
        let output = self.command(flags).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        assert_eq!(output.status.success(), succeeds, "cox deploy {flags}\n{text}");
        text
    }

    fn exec(&self, service: &str, script: &str) -> anyhow::Result<String> {
        let deployment = format!("deployment/{service}");
        self.cluster.kubectl(&["exec", "-n", self.namespace, &deployment, "--", "sh", "-c", script])
    }

    /// Runs a script until it prints these words.
    #[track_caller]
    fn expect_output(&self, service: &str, script: &str, expected: &str) {
        let found = wait_for(&format!("`{script}` to print {expected:?}"), TIMEOUT, || {
            let output = self.exec(service, script)?;
            anyhow::ensure!(output.split_whitespace().eq(expected.split(' ')), "it printed {output:?}");
            Ok(Some(()))
        });
        found.unwrap();
    }

    fn names(&self, kind: &str) -> String {
        let template = "jsonpath={.items[*].metadata.name}";
        self.cluster.kubectl(&["get", kind, "-n", self.namespace, "-o", template]).unwrap().trim().to_owned()
    }
}

pub fn ignored_settings_are_read(cluster: &Cluster) {
    let files = [
        ("compose.yaml", IGNORED_SETTINGS),
        (".gitignore", ".env\ncompose.override.yaml\n"),
        (".env", "BIND=127.0.0.1\nDB_PASSWORD=correct-horse\n"),
        ("compose.override.yaml", "services: {db: {command: [--token=battery-staple]}}\n"),
    ];
    let site = Site::new(cluster, "settings", &files);
    let refused = site.command("").env("BIND", "0.0.0.0").output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("your shell sets BIND"), "{refused:?}");
    let as_team = format!("--kubeconfig {}", team_kubeconfig(&site).display());
    // The team's rights end at the namespace, so it gets the loopback port only by the command in the warning.
    let held = site.deploy(&as_team, true);
    let command = held.split('`').find_map(|part| part.strip_prefix("kubectl ")).expect(&held);
    cluster.kubectl(&Vec::from_iter(command.split(' '))).unwrap();
    let output = held + &site.deploy(&as_team, true);
    let workloads = cluster.kubectl(&["get", "deployments", "-n", "settings", "-o", "yaml"]).unwrap();
    for secret in ["correct-horse", "battery-staple"] {
        assert!(!output.contains(secret) && !workloads.contains(secret), "{output}\n{workloads}");
    }
    let get = |host: &str| {
        let url = format!("http://{host}:5432/password");
        run(cluster.network.command("curl").args(["--silent", "--fail", "--max-time", "2", &url]))
    };
    assert_eq!(wait_for("the loopback port", TIMEOUT, || get("127.0.0.1").map(Some)).unwrap().trim(), "correct-horse");
    assert!(get(&cluster.network.ip).is_err());
    assert_eq!(site.names("services"), "db");
}

/// It follows [`ignored_settings_are_read`], whose Pod has 127.0.0.1:5432.
pub fn what_the_node_cannot_give_stops_the_run(cluster: &Cluster) {
    let project = |keys: &str| format!("services: {{web: {{image: 'store:dev', {keys}}}}}");
    let site = Site::new(cluster, "limits", &[]);
    for (keys, causes) in [
        ("sysctls: [net.core.somaxconn=9], ulimits: {nofile: -1}", ["sysctls=net.core.somaxconn", "for `nofile`"]),
        ("ports: ['127.0.0.1:5432:5432']", ["TCP port 5432 is used by", "Pod settings/db-"]),
    ] {
        site.write(&[("compose.yaml", project(keys).as_str())]);
        let output = site.deploy("", false);
        assert!(causes.iter().all(|cause| output.contains(cause)), "{output}");
        assert_eq!(site.names("deployments"), "");
    }

    // Only the node sees its programs, so this release is applied and rolled back.
    let network = cluster.network.open().unwrap();
    let listen = move || {
        nix::sched::setns(network, nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        std::net::TcpListener::bind("127.0.0.1:7004").unwrap()
    };
    let _program = std::thread::spawn(listen).join().unwrap();
    site.write(&[("compose.yaml", project("ports: ['127.0.0.1:7003:5432']").as_str())]);
    site.deploy("", true);
    site.write(&[("compose.yaml", project("ports: ['127.0.0.1:7004:5432']").as_str())]);
    let output = site.deploy("", false);
    assert!(output.contains("a program of the node listens on TCP 127.0.0.1:7004"), "{output}");
    let curl = ["--silent", "--fail", "--max-time", "2", "http://127.0.0.1:7003/seed"];
    wait_for("the earlier release", TIMEOUT, || run(cluster.network.command("curl").args(curl)).map(Some)).unwrap();
}

/// The kubeconfig of a user who can edit only the site's namespace, and who has no access to the node's files.
fn team_kubeconfig(site: &Site<'_>) -> PathBuf {
    let (cluster, namespace) = (site.cluster, site.namespace);
    let kubectl = |line: &str| cluster.kubectl(&Vec::from_iter(line.split(' '))).unwrap();
    kubectl(&format!("create serviceaccount team -n {namespace}"));
    kubectl(&format!("create rolebinding team -n {namespace} --clusterrole=edit --serviceaccount={namespace}:team"));
    let token = kubectl(&format!("create token team -n {namespace}"));
    let file = cluster.home().join("team-kubeconfig");
    fs::copy(cluster.dir.join("kubeconfig"), &file).unwrap();
    let flag = format!("--kubeconfig={}", file.display());
    kubectl(&format!("config set-credentials team --token={} {flag}", token.trim()));
    kubectl(&format!("config set-context --current --user=team {flag}"));
    let may_deploy = || cluster.kubectl(&["auth", "can-i", "create", "deployments", "-n", namespace, &flag]).map(Some);
    wait_for("the binding to apply", TIMEOUT, may_deploy).unwrap();
    file
}

pub fn two_projects_in_folders_of_one_name_are_two_apps(cluster: &Cluster) {
    let project = |name: &str, port: &str| PROJECT.replace("NAME", name).replace("PORT", port);
    let (blog, wiki) = (project("blog", "7001"), project("wiki", "7001"));
    let files = [("blog/docker/compose.yaml", blog.as_str()), ("wiki/docker/compose.yaml", wiki.as_str())];
    let site = Site::new(cluster, "projects", &files);
    // Version 0.3 named every project after its folder.
    site.deploy("blog/docker --name docker", true);
    site.exec("blog", "echo post >/data/blog").unwrap();
    let pod = site.names("pods");
    assert!(site.deploy("blog/docker", true).contains("projects/docker is live"));
    assert_eq!(site.names("pods"), pod);

    let output = site.deploy("wiki/docker", false);
    assert!(output.contains("TCP port 7001 is used by Service projects/blog-published"), "{output}");
    assert_eq!(site.names("deployments"), "blog");
    site.write(&[("wiki/docker/compose.yaml", project("wiki", "7002").as_str())]);
    assert!(site.deploy("wiki/docker", true).contains("projects/wiki is live"));
    assert_eq!(site.names("persistentvolumeclaims"), "docker-blog-state docker-data wiki-data wiki-wiki-state");
    site.expect_output("blog", "ls /data", "blog");
    site.expect_output("wiki", "ls /data; echo end", "end");
}

pub fn services_see_the_same_files_and_names(cluster: &Cluster) {
    let files = [("compose.yaml", NESTED_DIRECTORIES), ("uploads/logo", "one\n")];
    let site = Site::new(cluster, "nested", &files);
    site.deploy("--env RELEASE=1", true);
    site.exec("my-app", "echo order >/orders/orders; echo photo >/uploads/photo; echo row >/state/rows").unwrap();
    site.expect_output("backup", "id -u; cat /all/app/orders", "65534 order");

    site.write(&[("uploads/logo", "two\n")]);
    site.deploy("--env RELEASE=2", true);
    let script = "echo $RELEASE; cat /uploads/logo /uploads/photo /state/seed /state/rows";
    site.expect_output("my-app", script, "2 two photo image row");
    site.expect_output("backup", "wget -qO- http://my_app:5432/rows", "row");
    site.expect_output("backup", "nslookup -type=a my_app. 127.0.0.11 | grep -c '^Name:'", "1");

    let url = "http://my-app.nested:5432/rows";
    let other = Site::new(cluster, "outsider", &[("compose.yaml", "services: {client: {image: 'store:dev'}}")]);
    other.deploy("", true);
    other.expect_output("client", "nslookup -type=a my-app.nested.svc.cluster.local. | grep -c '^Name:'", "1");
    assert!(other.exec("client", &format!("busybox timeout 2 wget -qO- {url}")).is_err());
    site.expect_output("backup", &format!("busybox timeout 2 wget -qO- {url}"), "row");
}
