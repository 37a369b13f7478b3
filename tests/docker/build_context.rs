//! `cox build`, the Docker CLI and Compose leave the same files out of a build.

use std::fs::File;
use std::process::Command;

use testkit::docker::Docker;

use crate::build_support::Node;

const DOCKERFILE: &str = "FROM shell:dev\nCOPY . /copied\nRUN --mount=type=bind,target=/c busybox cp -a /c /bound\n";

struct Project {
    node: Node,
    docker: Docker,
}

impl Project {
    fn new() -> Self {
        let node = Node::new();
        Self { docker: Docker::of(&node.cluster).unwrap(), node }
    }

    /// Replaces the context with `.env`, `app`, a Dockerfile, and what `script` adds.
    fn reset(&self, dockerfile: &str, script: &str) {
        self.node.shell("find . -mindepth 1 -delete; touch .env app");
        self.node.write(dockerfile, DOCKERFILE);
        self.node.shell(script);
        let project =
            format!("services: {{app: {{image: app, build: {{context: context, dockerfile: {dockerfile}}}}}}}");
        self.node.write("../compose.yml", &format!("name: test\n{project}\n"));
    }

    /// The Docker CLI and Compose, each building the image `app`.
    fn docker_clients(&self, dockerfile: &str) -> [Command; 2] {
        let cli = self.docker.command(&["build", "-t", "app", "-f", &format!("context/{dockerfile}"), "context"]);
        [cli, self.docker.command(&["compose", "build"])]
    }

    fn all_clients(&self, dockerfile: &str) -> impl Iterator<Item = Command> {
        let mut cox = self.node.cluster.cox(&["build", "-t", "app", "-f", dockerfile, "."]);
        cox.current_dir(&self.node.context);
        self.docker_clients(dockerfile).into_iter().chain([cox])
    }

    /// Checks which files COPY and a bind mount get. Returns the build's output.
    fn expect(&self, command: &mut Command, files: &str) -> String {
        let log = output(command, true);
        let listing = "for d in copied bound; do cd /$d; echo $(find . -type f | cut -c3- | sort); done";
        let listed = self.docker.run(&["run", "--rm", "--network=none", "app", "sh", "-c", listing]).unwrap();
        assert_eq!(listed, format!("{files}\n{files}\n"), "{command:?}\n{log}");
        self.docker.run(&["rmi", "app"]).unwrap();
        log
    }
}

fn output(command: &mut Command, succeeds: bool) -> String {
    let output = command.output().unwrap();
    let log = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.success(), succeeds, "{command:?}\n{log}");
    log
}

#[test]
#[ignore = "needs root, busybox, docker, docker-compose"]
fn every_client_applies_the_same_ignore_file() {
    let project = Project::new();
    for (dockerfile, script, files) in [
        ("api.Dockerfile", "echo .env > api.Dockerfile.dockerignore", "api.Dockerfile api.Dockerfile.dockerignore app"),
        // Patterns are relative to the context, and can exclude the Dockerfile and the ignore file.
        (
            "ci/Dockerfile",
            r"printf '.env\nci\n' > ci/Dockerfile.dockerignore; touch Dockerfile.dockerignore",
            "Dockerfile.dockerignore app",
        ),
        ("ci/Dockerfile", r"printf '*\n!app\n' > rules; ln -s ../rules ci/Dockerfile.dockerignore", "app"),
        (
            "Dockerfile",
            r"echo Dockerfile > .dockerignore; printf '.*\n*ignore\n' > Dockerfile.dockerignore",
            "Dockerfile app",
        ),
        (
            "Dockerfile",
            r"printf '.*\nDockerfile\n' > .dockerignore; echo app > other.dockerignore",
            "app other.dockerignore",
        ),
        ("Dockerfile", "echo '.*' > .containerignore", "Dockerfile app"),
        ("../outside", "echo '.*' > .dockerignore", "app"),
        ("../outside", "echo '.*' > .containerignore", "app"),
    ] {
        project.reset(dockerfile, script);
        project.all_clients(dockerfile).for_each(|mut client| drop(project.expect(&mut client, files)));
    }
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn archives_and_standard_input_are_filtered_too() {
    let project = Project::new();
    let input = |name: &str| File::open(project.node.cluster.home().join(name)).unwrap();
    for ignore_file in ["api.Dockerfile.dockerignore", ".dockerignore"] {
        project.reset("api.Dockerfile", &format!(r"printf '*\n!app\n' > {ignore_file}; tar czf ../context.tgz ."));
        let mut build = project.docker.command(&["build", "-t", "app", "-f", "api.Dockerfile", "-"]);
        project.expect(build.stdin(input("context.tgz")), "app");
    }
    let mut build = project.docker.command(&["build", "-t", "app", "-f", "-", "context"]);
    project.expect(build.stdin(input("context/api.Dockerfile")), "app");

    // The client follows this link, and the engine cannot.
    project.reset("Dockerfile", r"printf '*\n!app\n' > ../shared; ln -s ../shared .dockerignore");
    project.expect(&mut project.docker.command(&["build", "-t", "app", "context"]), "Dockerfile app");
}

#[test]
#[ignore = "needs root, busybox, docker, docker-compose"]
fn an_unusable_ignore_file_fails_the_build() {
    let project = Project::new();
    for (script, why) in [
        (r"printf '.env\n[\n' > api.dockerignore", "api.dockerignore: line 2"),
        ("mkdir api.dockerignore", "api.dockerignore: it is not a regular file"),
        ("ln -s missing api.dockerignore", "api.dockerignore: it is a symlink to a file that is missing"),
    ] {
        project.reset("api", script);
        for mut client in project.all_clients("api") {
            let log = output(&mut client, false);
            assert!(log.contains(why), "{client:?}\n{log}");
        }
    }
}

#[test]
#[ignore = "needs root, busybox, docker, docker-compose"]
fn an_ignore_file_that_the_client_does_not_send_is_reported() {
    let project = Project::new();
    for (dockerfile, script, succeeds, text) in [
        ("api", "echo .env > api.dockerignore; echo api.dockerignore > .dockerignore", false, "!api.dockerignore"),
        ("api", "echo .env > api.dockerignore; echo '*.dockerignore' > .dockerignore", false, "!api.dockerignore"),
        ("api", "echo 'api*' > .dockerignore", true, "[Warning] if api.dockerignore exists"),
        ("../outside", "true", true, "[Warning] the Dockerfile is not part of the context"),
        (
            "api",
            "touch real.dockerignore; mv api real; ln -s real api; touch api.dockerignore",
            true,
            "[Warning] api.dockerignore is not applied",
        ),
    ] {
        project.reset(dockerfile, script);
        for mut client in project.docker_clients(dockerfile) {
            let log = output(&mut client, succeeds);
            assert!(log.contains(text), "{client:?}\n{log}");
        }
    }
    project
        .reset("api", r"printf '*\n!app\n' > api.dockerignore; printf '*ignore\n!api.dockerignore\n' > .dockerignore");
    project.all_clients("api").for_each(|mut client| drop(project.expect(&mut client, "app")));
}
