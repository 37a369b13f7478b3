//! The client as a user without root and without a cluster runs it. tests/topology runs it against a cluster.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ctl_cli::client::SERVER_COMMANDS;
use tempfile::TempDir;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const KUBECONFIG: &str = "apiVersion: v1
kind: Config
clusters: [{name: home, cluster: {server: 'https://127.0.0.1:1'}}]
users: [{name: jane, user: {token: secret}}]
contexts: [{name: home, context: {cluster: home, user: jane}}]
current-context: home
";
const CONFIG_MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: greeting}\n";

/// An empty home directory, which is also the working directory.
struct Workstation(TempDir);

impl Workstation {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    /// The standard output of a command that succeeds, or else its standard error.
    fn cox(&self, line: &str) -> Result<String, String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_cox-client"));
        command.args(line.split(' ')).current_dir(&self.0).env_clear().env("HOME", self.0.path());
        // Without it, commands would fall back to a cluster on this machine.
        let output = command.env("KUBECONFIG", self.0.path().join("config")).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }
}

#[test]
fn the_help_and_the_version_say_that_it_is_the_client() {
    let workstation = Workstation::new();
    let version = workstation.cox("--version").unwrap();
    assert!(version.starts_with(concat!("cox-client ", env!("CARGO_PKG_VERSION"), " ")), "{version}");
    let help = workstation.cox("--help").unwrap();
    let lists = |name: &str| help.contains(&format!("\n  {name} "));
    assert!(["get", "why", "app", "deploy", "dashboard", "cluster"].into_iter().all(lists), "{help}");
    assert!(!SERVER_COMMANDS.iter().copied().any(lists) && help.contains("only the client"), "{help}");
}

#[test]
fn a_server_command_fails_and_says_where_it_runs() {
    let workstation = Workstation::new();
    for name in SERVER_COMMANDS.iter().copied().chain(["cluster probe", "demo", "image pull"]) {
        let error = workstation.cox(name).unwrap_err();
        assert!(error.starts_with(&format!("error: cannot run `cox {name}`: ")) && error.contains("Linux"), "{error}");
    }
}

#[test]
fn the_kubectl_commands_use_a_merged_kubeconfig() {
    let workstation = Workstation::new();
    workstation.write("given", KUBECONFIG);
    workstation.cox("kubeconfig merge given --name shop").unwrap();
    assert_eq!(workstation.cox("config current-context").unwrap(), "shop\n");
}

#[test]
fn a_command_never_reports_on_a_cluster_that_it_has_not_reached() {
    let workstation = Workstation::new();
    let commands = ["status", "image list", "backup list", "token create", "kubeconfig print"];
    for line in commands {
        assert!(workstation.cox(line).unwrap_err().contains("no cluster is selected"), "{line}");
    }
    workstation.write("config", KUBECONFIG);
    for (line, expected) in [
        ("status", "https://127.0.0.1:1"),
        ("--context home status -o json", "https://127.0.0.1:1"),
        ("--context other status", "there is no context \"other\""),
        ("image list", "cannot list the nodes"),
        ("build --push -t a .", "has no --push"),
        ("backup list", "the context home has no cluster file"),
        ("backup --context home list", "the context home has no cluster file"),
        ("member list --context home --data-dir a", "cannot be combined"),
    ] {
        let error = workstation.cox(line).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn a_labs_context_never_leads_to_the_servers_of_a_cluster_file() {
    let workstation = Workstation::new();
    workstation.write("config", &KUBECONFIG.replace("home", "cox-lab-copy"));
    workstation.write("cluster.yaml", "servers: []\n");
    let error = workstation.cox("member remove a").unwrap_err();
    assert!(error.contains("needs root, because the context cox-lab-copy is a lab"), "{error}");
}

#[test]
fn a_directory_is_rendered_without_the_server() {
    let workstation = Workstation::new();
    workstation.write("greeting.yaml", CONFIG_MAP);
    assert_eq!(workstation.cox("deploy --dry-run --name shop").unwrap(), "ConfigMap greeting (dry run)\n");
}

fn files_below(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let files = paths.flat_map(|path| if path.is_dir() { files_below(&path, extension) } else { vec![path] });
    files.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
}

#[test]
fn every_manifest_is_printed_as_an_example() {
    let (workstation, dir) = (Workstation::new(), Path::new(ROOT).join("manifests"));
    let files = files_below(&dir, "yaml");
    assert!(!files.is_empty());
    for file in files {
        let name = file.strip_prefix(&dir).unwrap().with_extension("");
        let printed = workstation.cox(&format!("demo --example {}", name.display()));
        assert_eq!(printed, Ok(fs::read_to_string(&file).unwrap()));
    }
    let error = workstation.cox("demo --example other").unwrap_err();
    assert!(error.contains("'other'") && error.contains("statefulset"), "{error}");
}

#[test]
fn the_manual_needs_only_the_examples_in_the_binary() {
    let (workstation, mut count) = (Workstation::new(), 0);
    for page in files_below(&Path::new(ROOT).join("docs"), "md") {
        let text = fs::read_to_string(&page).unwrap();
        assert!(!text.contains(" /usr/share/doc/coxswain/examples"), "{} needs a package's files", page.display());
        for rest in text.split("cox demo --example ").skip(1).filter(|rest| !rest.starts_with("NAME")) {
            let name = rest.split([' ', '`', '\n']).next().unwrap();
            assert!(workstation.cox(&format!("demo --example {name}")).is_ok(), "{}: {name}", page.display());
            count += 1;
        }
    }
    assert!(count > 0, "no page uses an example");
}
