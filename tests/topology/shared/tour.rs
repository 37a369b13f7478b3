//! The README's tour on three servers, with each command sent to another server than the one before.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use testkit::net::run;
use testkit::topology::{NODES, SERVERS};
use testkit::{Image, tools};

use super::COX;
use super::support::{Lab, eventually_prints};

/// The tour's first block as shell scripts, each of which ends with one request to the cluster.
fn steps() -> Vec<String> {
    let (_, section) = include_str!("../../../README.md").split_once("\n## Tour\n").unwrap();
    let block = section.split("```").nth(1).unwrap().strip_prefix("sh\n").unwrap();
    let (mut steps, mut script) = (Vec::new(), String::new());
    for line in block.lines().filter(|line| !line.starts_with("cox up ")) {
        script += &format!("{line}\n");
        if line.starts_with("cox ") || line.starts_with("curl ") {
            steps.push(std::mem::take(&mut script));
        }
    }
    assert_eq!(script, "", "the tour ends with a request");
    steps
}

/// A server's kubeconfig with the test's namespace. Returns its path.
fn kubeconfig(lab: &Lab, server: usize) -> String {
    let mut config: Value =
        serde_saphyr::from_str(&fs::read_to_string(lab.kubectl(server).kubeconfig).unwrap()).unwrap();
    config["contexts"][0]["context"]["namespace"] = json!(lab.namespace());
    let path = lab.file(&format!("kubeconfig-{server}"));
    fs::write(&path, config.to_string()).unwrap();
    path
}

/// Checks, without waiting, that a finished rollout has five Pods with this page.
fn assert_rolled_out(lab: &Lab, server: usize, page: &str) {
    let list = lab.kubectl(server).get(&["pods", "-n", lab.namespace()]).unwrap();
    let pods = list["items"].as_array().unwrap().iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    let read = |pod: &Value| run(&mut lab.exec(pod["metadata"]["name"].as_str().unwrap(), "cat index.html")).unwrap();
    assert_eq!(pods.map(read).collect::<Vec<_>>(), [page; 5]);
}

#[test]
#[ignore = "needs root, cluster"]
fn the_readmes_tour_works_with_each_command_on_another_server() {
    let lab = Lab::join();
    let (directory, base) = (lab.file("tour"), lab.file("busybox.tar"));
    fs::create_dir(&directory).unwrap();
    Image::named("docker.io/library/busybox:latest").busybox().unwrap().write(Path::new(&base)).unwrap();
    for server in SERVERS {
        run(&mut lab.local(server, &format!("image load {base}"))).unwrap();
    }

    let mut pages = Vec::new();
    for (step, server) in steps().iter().zip(SERVERS.into_iter().cycle()) {
        let mut shell = lab.machine(server).command("sh").unwrap();
        shell.args(["-ec", &format!("cd {directory}\n{step}")]).env("HOME", lab.machines().home());
        shell.env("PATH", tools::search_path(&[Path::new(COX).parent().unwrap()]));
        shell.env("COX_DATA_DIR", lab.machine(server).data()).env("KUBECONFIG", kubeconfig(&lab, server));
        let output = run(&mut shell).unwrap();
        let page = fs::read_to_string(format!("{directory}/index.html")).unwrap();
        if step.contains("cox rollout status") {
            assert_rolled_out(&lab, server % SERVERS.len() + 1, &page);
        } else if step.contains("curl ") {
            // Old Pods get requests for a moment after a rollout, so an earlier page is right too.
            pages.push(page);
            assert!(pages.contains(&output), "{step} printed {output:?}");
        }
    }
    assert_eq!(pages, ["Hello\n", "Hello again\n"]);
    for node in NODES {
        eventually_prints(&mut lab.curl(node, "http://localhost/"), &["Hello again"]);
    }
    // This Ingress takes the requests for every host that no other test has claimed.
    run(&mut lab.cox(lab.follower, "delete ingress/web hpa/web deployment/web")).unwrap();
}
