//! The real Compose, with a project shaped like the course's: a database, and a web server that is built locally.

use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::{Service, wait_for};

use crate::containers::Engine;

const PROJECT: &str = r#"
name: course
services:
  mysqlserver:
    image: resolving
    restart: always
    hostname: mysqlserver
    command: sh -c 'cp /docker-entrypoint-initdb.d/users /data/ && exec httpd -f -p 3306 -h /data'
    init: true
    environment:
      MYSQL_DATABASE: login
    volumes:
      - "./mysql_init:/docker-entrypoint-initdb.d/"
      - "data:/data"
    healthcheck:
      test: ["CMD", "wget", "-qO-", "127.0.0.1:3306/users"]
      interval: 200ms
      retries: 1000
  migrate:
    image: resolving
    command: sh -c 'wget -qO /site/index.html mysqlserver:3306/users && echo migrated'
    volumes: ["site:/site"]
    depends_on:
      mysqlserver: { condition: service_healthy }
  web-server:
    build: .
    image: webserver
    hostname: webserver
    restart: always
    init: true
    environment:
      SERVER: mysqlserver
    ports:
      - 7777:80
    volumes: ["site:/site"]
    depends_on:
      migrate: { condition: service_completed_successfully }
volumes:
  data:
  site:
"#;

const DOCKERFILE: &str = r#"
FROM resolving
HEALTHCHECK --interval=200ms --retries=1000 CMD wget -qO- 127.0.0.1
CMD ["httpd", "-f", "-p", "80", "-h", "/site"]
"#;

#[test]
#[ignore = "needs root, busybox, docker, docker-compose"]
fn a_project_starts_in_order_serves_its_port_and_is_removed() {
    let engine = Engine::start();
    let image = testkit::Image::named("docker.io/library/resolving:latest").busybox().unwrap().resolver().unwrap();
    engine.host.load(&image).unwrap();
    let home = engine.host.home();
    std::fs::create_dir_all(home.join("project/mysql_init")).unwrap();
    for (name, content) in [("compose.yml", PROJECT), ("Dockerfile", DOCKERFILE), ("mysql_init/users", "esiabctf\n")] {
        std::fs::write(home.join("project").join(name), content).unwrap();
    }
    let compose = |words: &str| engine.run(&format!("compose -f project/compose.yml {words}"));

    compose("up -d --build");
    engine.wait_until("ps -f name=web-server", "(healthy)");
    let services = compose("ps -a --format {{.Service}}:{{.State}}:{{.ExitCode}}");
    assert_eq!(services, "migrate:exited:0\nmysqlserver:running:0\nweb-server:running:0");
    assert!(compose("logs migrate").contains("migrate-1  | migrated"));
    assert_eq!(engine.run("run --rm --network host resolving wget -qO- 127.0.0.1:7777"), "esiabctf");
    let exec = "compose -f project/compose.yml exec web-server";
    assert_eq!(engine.script(exec, "hostname; wget -qO- $SERVER:3306/users"), "webserver\nesiabctf");

    // Compose compares the labels and the image to decide what to recreate.
    let before = compose("ps -q");
    compose("up -d");
    assert_eq!(compose("ps -q"), before);

    compose("down -v");
    assert_eq!(
        [engine.run("ps -aq"), engine.run("volume ls -q"), engine.run("network ls -qf name=course")],
        ["", "", ""]
    );
}

const WATCHED: &str = r#"
services:
  app:
    build:
      context: app
      dockerfile_inline: FROM box
    develop:
      watch:
        - { path: app/src, target: /src, action: sync }
"#;

#[test]
#[ignore = "needs root, busybox, docker, docker-compose"]
fn watch_syncs_files_and_an_ignored_inline_dockerfile_is_reported() {
    let engine = Engine::start();
    let home = engine.host.home();
    std::fs::create_dir_all(home.join("app/src")).unwrap();
    let dockerfile = "FROM box\nCOPY src /src\n";
    for (name, content) in [("compose.yaml", WATCHED), ("app/Dockerfile", dockerfile), ("app/src/old", "")] {
        std::fs::write(home.join(name), content).unwrap();
    }
    std::fs::write(home.join("plain.yaml"), WATCHED.replace("dockerfile_inline: FROM box", "")).unwrap();
    let built = engine.run("compose -p watched -f plain.yaml up -d --build");
    assert!(built.contains("Successfully built") && !built.contains("dockerfile_inline"), "{built}");

    // The plugin runs without the CLI, so that it is the process that ends with the test.
    let mut command = engine.docker.program("docker-compose");
    command.args(["-p", "watched", "-f", "plain.yaml", "watch", "--no-up"]);
    let _watch = Service::start(&mut command, &home.join("watch.log")).unwrap();
    let wait = |what: &str, is_done: &dyn Fn() -> bool| {
        let look = || {
            anyhow::ensure!(is_done(), "{}", std::fs::read_to_string(home.join("watch.log"))?);
            Ok(Some(()))
        };
        wait_for(what, TIMEOUT, look).unwrap();
    };
    wait("the watch", &|| std::fs::read_to_string(home.join("watch.log")).unwrap().contains("Watch enabled"));
    // Compose deletes files with an exec that it starts twice.
    std::fs::remove_file(home.join("app/src/old")).unwrap();
    std::fs::write(home.join("app/src/new"), "").unwrap();
    wait("the changes", &|| engine.run("exec watched-app-1 ls /src") == "new");
    let log = std::fs::read_to_string(home.join("watch.log")).unwrap();
    assert!(!log.contains("exec command"), "{log}");

    let built = engine.run("compose -p watched build");
    assert!(built.contains("[Warning] compose.yaml has dockerfile_inline"), "{built}");
}
