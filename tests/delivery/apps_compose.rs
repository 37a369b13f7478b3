//! Apps without Kubernetes manifests: the course's Compose file, and a Dockerfile with a `VOLUME`.

use std::fs;

use testkit::git::Server;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Cluster, Image, images, wait_for};

use crate::{COX, apps_compose_cases as cases};

/// The course's file. It has no volume for the database, and declares no port for it.
const COURSE: &str = r#"services:
  mysqlserver:
    image: mysql
    restart: always
    hostname: mysqlserver
    command: --default-authentication-plugin=mysql_native_password
    environment:
      MYSQL_ROOT_PASSWORD: root
      MYSQL_USER: esiabctf
      MYSQL_PASSWORD: licores
      MYSQL_DATABASE: login
    volumes:
      - "./mysql_init:/docker-entrypoint-initdb.d/"
  web-server:
    build: .
    image: webserver
    hostname: webserver
    restart: always
    environment:
      USER: "esiabctf"
      PASSWORD: "licores"
      SERVER: "mysql-server"
    ports:
      - 7777:80
"#;
/// Stands in for MySQL: it initializes an empty data directory, and serves the file `rows`.
const MYSQL: &str = "cd /var/lib/mysql || exit; [ -e rows ] || cat /docker-entrypoint-initdb.d/* >rows; \
                     trap exit TERM; httpd -f -p 3306 & wait";
const WEB: &str = r#"FROM shell:dev
COPY index.html /www/
CMD ["sh", "-c", "trap exit TERM; httpd -f -h /www & wait"]
"#;
/// The migration fails unless the database is ready before it.
const OVERRIDE: &str = r#"services:
  mysqlserver:
    healthcheck: {test: "wget -qO- http://127.0.0.1:3306/rows", interval: 1s, start_interval: 1s}
  migrate:
    image: webserver
    command: sh -c 'wget -qO- http://mysqlserver:3306/rows | grep $$ROW'
    environment: {ROW: ada}
    depends_on: {mysqlserver: {condition: service_healthy}}
  web-server:
    environment: {GREETING: "${GREETING:-none}"}
    depends_on: {migrate: {condition: service_completed_successfully}}
"#;
const VOLUME: &str = r#"FROM shell:dev
RUN ln -s busybox /bin/cp && mkdir -p /data && echo image >/data/starts && chown -R 1000 /data
USER 1000
VOLUME /data
EXPOSE 8080
CMD ["sh", "-c", "echo one >>/data/starts; trap exit TERM; httpd -f -p 8080 -h /data & wait"]
"#;

#[test]
#[ignore = "needs root, 1 node, docker-compose, git, openssl, python3"]
fn compose_projects_and_volumes_keep_their_data() {
    let cluster = Cluster::up(COX, &[]).unwrap();
    cluster.load(&images::shell().unwrap()).unwrap();
    let mysql = Image::named("docker.io/library/mysql:latest").busybox().unwrap();
    cluster.load(&mysql.volume("/var/lib/mysql").entrypoint(&["/bin/sh", "-c", MYSQL])).unwrap();
    cases::load_image(&cluster);
    std::thread::scope(|scope| {
        scope.spawn(|| a_dockerfiles_volume(&cluster));
        scope.spawn(|| {
            cases::ignored_settings_are_read(&cluster);
            cases::two_projects_in_folders_of_one_name_are_two_apps(&cluster);
            cases::what_the_node_cannot_give_stops_the_run(&cluster);
        });
        scope.spawn(|| cases::services_see_the_same_files_and_names(&cluster));
        the_courses_file(&cluster);
    });
}

/// Runs a command in a Deployment's Pod, until its output has the expected lines.
#[track_caller]
fn wait_output(cluster: &Cluster, deployment: &str, script: &str, expected: &[&str]) {
    let found = wait_for(&format!("`{script}` to print {expected:?}"), TIMEOUT, || {
        let output = cluster.kubectl(&["exec", &format!("deployment/{deployment}"), "--", "sh", "-c", script])?;
        anyhow::ensure!(output.lines().eq(expected.iter().copied()), "it printed {output:?}");
        Ok(Some(()))
    });
    found.unwrap();
}

fn the_courses_file(cluster: &Cluster) {
    let git = Server::beside(&cluster.network).unwrap();
    let repository = git.repository("public-shop").unwrap();
    let cox = |words: &[&str]| run(&mut cluster.verb(words));
    let wait_live = |commit: &str| {
        let live = wait_for(&format!("{commit} to be live"), 3 * TIMEOUT, || {
            Ok((cluster.get(&["app", "shop"])?["status"]["lastAppliedRevision"] == commit).then_some(()))
        });
        assert!(live.is_ok(), "{:?}", cox(&["app", "logs", "shop"]));
    };
    let files = [("compose.yml", COURSE), ("Dockerfile", WEB), ("index.html", "one"), ("mysql_init/a.sql", "ada\n")];
    let commit = repository.push("Add the shop", &files).unwrap();
    cox(&["app", "create", "shop", "--repo", &repository.url, "--interval", "1s", "--settle", "0s"]).unwrap();
    wait_live(&commit);
    let rows = "wget -qO- http://mysqlserver:3306/rows";
    wait_output(cluster, "web-server", rows, &["ada"]);
    cluster.kubectl(&["exec", "deployment/mysqlserver", "--", "sh", "-c", "echo grace >>/var/lib/mysql/rows"]).unwrap();

    // The health check replaces the database's Pod.
    wait_live(&repository.push("Migrate", &[("compose.override.yml", OVERRIDE), ("index.html", "two")]).unwrap());
    assert_eq!(cluster.get(&["job", "migrate"]).unwrap()["status"]["succeeded"], 1);
    wait_output(cluster, "web-server", rows, &["ada", "grace"]);
    wait_output(cluster, "mysqlserver", "wget -qO- http://webserver/", &["two"]);
    wait_output(cluster, "mysqlserver", "wget -qO- http://web-server-published:7777/", &["two"]);

    cox(&["app", "set", "shop", "GREETING=$(USER) $$"]).unwrap();
    wait_output(cluster, "web-server", "echo \"$GREETING\"", &["$(USER) $$"]);
}

fn a_dockerfiles_volume(cluster: &Cluster) {
    let directory = cluster.home().join("counter");
    fs::create_dir(&directory).unwrap();
    for version in ["one", "two"] {
        fs::write(directory.join("Dockerfile"), VOLUME.replace("one", version)).unwrap();
        run(cluster.verb(&["deploy", "--settle", "0s"]).current_dir(&directory)).unwrap();
    }
    wait_output(cluster, "counter", "cat /data/starts", &["image", "one", "two"]);
}
