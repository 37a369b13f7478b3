//! The README's tour, run as it is written.

use testkit::net::run;
use testkit::registry::Registry;
use testkit::{Image, Machines, tools};

use crate::COX;

#[test]
#[ignore = "needs root, 1 node, docker, registry, skopeo"]
fn the_readmes_tour_goes_from_a_dockerfile_to_an_ingress() {
    let (_, section) = include_str!("../../README.md").split_once("\n## Tour\n").unwrap();
    let section = section.split("\n## ").next().unwrap();
    let blocks: Vec<&str> = section.split("```sh\n").skip(1).map(|text| text.split("```").next().unwrap()).collect();
    // tests/laptop runs the lab.
    let [cluster, docker, _lab] = blocks[..] else { panic!("the tour has {} blocks", blocks.len()) };

    let machines = Machines::new(COX, 1).unwrap();
    let (machine, home) = (machines.machine(1), machines.home());
    let registry = Registry::on(machine, home).unwrap();
    let busybox = Image::named("docker.io/library/busybox:latest").busybox().unwrap();
    registry.push_on(machine, &busybox, "library/busybox:latest").unwrap();
    std::fs::create_dir(home.join("tour")).unwrap();

    // A user reads the output between two commands. Here the responses are polled for instead. Old Pods get
    // requests for a moment after a rollout, so ten responses in a row must agree.
    let poll = |text: &str| {
        let ask = "r=$(for _ in $(seq 10); do curl -s $URL || echo failed; done | sort -u)";
        format!("for _ in $(seq 600); do {ask}; [ \"$r\" != '{text}' ] || break; sleep 0.2; done; echo \"$r\"")
    };
    let (first, second) = cluster.split_once("\necho 'Hello again'").unwrap();
    let without_curl = |part: &str| part.split_once("\ncurl ").unwrap().0.to_owned();
    assert!(first.trim_end().ends_with(" http://localhost/") && second.trim_end().ends_with(" http://localhost/"));
    let script = format!(
        "cd ~/tour\nURL=http://localhost/\n{}\n{}\necho 'Hello again'{}\n{}\n{docker}URL=http://localhost:8080/\n{}",
        without_curl(first),
        poll("Hello"),
        without_curl(second),
        poll("Hello again"),
        poll("Hello again"),
    );
    let mut shell = machine.command("sh").unwrap();
    shell.args(["-ec", &script]).env("HOME", home).env("SHELL", "/bin/sh");
    shell.env("PATH", tools::search_path(&[std::path::Path::new(COX).parent().unwrap()]));
    shell.env("COX_DATA_DIR", machine.data()).env("COX_REGISTRY_MIRROR", "docker.io=http://127.0.0.1:5000");
    // If `cox docker-env` failed, the CLI must not find a real Docker.
    shell.env("DOCKER_HOST", "unix:///nonexistent").env("KUBECONFIG", machine.data().join("kubeconfig"));
    let output = run(&mut shell).unwrap();
    let responses: Vec<&str> = output.lines().filter(|line| line.starts_with("Hello")).collect();
    assert_eq!(responses, ["Hello", "Hello again", "Hello again"], "{output}");
}
