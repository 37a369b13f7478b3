//! What `cox` does before it contacts a cluster: plugins, the name `kubectl`, suggestions and kubeconfig lookup.

#![allow(clippy::disallowed_methods)]

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::COX;

/// A directory that is the whole `PATH`, the home directory and the data directory.
struct Machine(TempDir);

impl Machine {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// A child process writes the script: a file that this process had open could still be busy when it is run.
    fn script(&self, name: &str, body: &str) {
        let write = r#"printf '#!/bin/sh\n%s\n' "$1" > "$0" && chmod +x "$0""#;
        assert!(Command::new("sh").args(["-c", write]).arg(self.path(name)).arg(body).status().unwrap().success());
    }

    /// Returns the exit code, and standard output followed by standard error.
    fn run(&self, program: &Path, line: &str, kubeconfig: &str) -> (i32, String) {
        let mut command = Command::new(program);
        command.args(line.split_whitespace()).env_clear().current_dir(&self.0).env("KUBECONFIG", kubeconfig);
        let output = command.envs(["PATH", "HOME", "COX_DATA_DIR"].map(|name| (name, self.0.path()))).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    fn cox(&self, line: &str) -> (i32, String) {
        self.run(Path::new(COX), line, "")
    }
}

#[track_caller]
fn assert_ends_with((code, text): (i32, String), expected_code: i32, expected: &str) {
    assert!(code == expected_code && text.trim_end().ends_with(expected), "exit code {code}: {text}");
}

#[test]
fn plugins_run_with_the_remaining_arguments() {
    let machine = Machine::new();
    assert_ends_with(machine.cox("plugin list"), 1, "unable to find any kubectl plugins in your PATH");
    for name in ["kubectl-a", "kubectl-a-b_c", "kubectl-both", "cox-both", "kubectl-create-x", "kubectl-version"] {
        machine.script(name, &format!("echo {name} \"$@\"; exit 7"));
    }
    assert_ends_with(machine.cox("a x --help -- y"), 7, "kubectl-a x --help -- y");
    assert_ends_with(machine.cox("a b-c d"), 7, "kubectl-a-b_c d");
    assert_ends_with(machine.cox("both"), 7, "cox-both");
    assert_ends_with(machine.cox("create x y"), 7, "kubectl-create-x y");
    assert_eq!(machine.cox("version --client").0, 0);
    for (command, verb) in [("access", "list"), ("cluster", "apply"), ("volume", "list")] {
        assert_eq!(machine.cox(&format!("{command} {verb} --help")).0, 0);
        machine.script(&format!("kubectl-{command}"), "echo plugin \"$@\"; exit 7");
        assert_ends_with(machine.cox(&format!("{command} {verb}")), 7, &format!("plugin {verb}"));
    }
    assert_eq!(machine.cox("cluster-info --help").0, 0);
    let (code, text) = machine.cox("plugin list --name-only");
    assert!(code == 1 && text.contains("\ncox-both\nkubectl-a\n"), "{text}");
    assert!(text.contains("kubectl-version overwrites existing command") && text.contains("one plugin warning"));
}

#[test]
#[ignore = "needs kubectl"]
fn a_link_named_kubectl_has_kubectls_commands() {
    let machine = Machine::new();
    let kubectl = machine.path("kubectl");
    symlink(COX, &kubectl).unwrap();
    assert!(machine.run(&kubectl, "", "").1.contains("\n  proxy "));
    assert!(machine.run(&kubectl, "help proxy", "").1.contains("--accept-hosts"));
    assert_ends_with(machine.run(&kubectl, "proxy --port=-1", ""), 1, "--port must be 0 to 65535");
    assert!(machine.run(&kubectl, "status", "").1.contains("unknown command"));
    assert!(machine.cox("proxy --help").1.contains("kube-proxy"));
}

#[test]
#[ignore = "needs kubectl"]
fn kustomize_is_never_this_binary() {
    let machine = Machine::new();
    symlink(COX, machine.path("kustomize")).unwrap();
    machine.script("kubectl", &format!("exec {COX} \"$@\""));
    assert_ends_with(machine.cox("kustomize dir"), 1, "install one of them");
    assert_ends_with(machine.cox("label --local -k dir a=b"), 1, "install one of them");
    std::fs::remove_file(machine.path("kustomize")).unwrap();
    machine.script("kustomize", r#"echo "{apiVersion: v1, kind: Pod, metadata: {name: '$*'}}""#);
    assert_ends_with(machine.cox("label --local -k dir a=b -o name"), 0, "pod/build -- dir");
}

#[test]
fn a_mistyped_command_gets_a_suggestion() {
    let machine = Machine::new();
    assert_ends_with(machine.cox("stauts"), 1, "Did you mean this?\n\tstatus");
    assert_ends_with(machine.cox("create deploymnet x"), 1, "Did you mean this?\n\tdeployment");
}

#[test]
fn the_kubeconfig_is_found() {
    let machine = Machine::new();
    // The error names the CA file of the chosen cluster, before anything is sent.
    let config = "{current-context: c, contexts: [{name: c, context: {cluster: c, user: u}}], users: [], \
                  clusters: [{name: c, cluster: {server: 'https://127.0.0.1:1', certificate-authority: chosen.crt}}]}";
    std::fs::write(machine.path("kubeconfig"), config).unwrap();
    std::fs::write(machine.path("first"), "current-context: \"\"\n").unwrap();
    for list in ["", "first:kubeconfig"] {
        let (_, text) = machine.run(Path::new(COX), "get pods", list);
        assert!(text.contains("chosen.crt"), "KUBECONFIG={list}: {text}");
    }
    machine.script("cox-where", "echo $KUBECONFIG");
    assert_ends_with(machine.cox("where"), 0, "/kubeconfig");
}

#[test]
fn the_data_directory_selects_the_kubeconfig() {
    let machine = Machine::new();
    for (file, text) in [
        ("server/kubeconfig", "current-context: of-directory"),
        ("other", "current-context: of-variable"),
        ("agent/pki/kubelet-client.crt", ""),
    ] {
        std::fs::create_dir_all(machine.path(file).parent().unwrap()).unwrap();
        std::fs::write(machine.path(file), text).unwrap();
    }
    let cox = |line: &str| machine.run(Path::new(COX), line, "other");
    for line in ["--data-dir server config current-context", "config current-context --data-dir=server"] {
        assert_eq!(cox(line), (0, "of-directory\n".to_owned()), "{line}");
    }
    for verb in ["get pods", "why", "config view", "config set-context c"] {
        for (flags, expected) in [
            ("--data-dir server --kubeconfig other", "--data-dir cannot be used with --kubeconfig"),
            ("--data-dir agent", "hint: run the command on a server"),
            ("--data-dir missing", "there is no kubeconfig in missing"),
            ("--data-dir=", "must not be empty"),
        ] {
            let (code, text) = cox(&format!("{verb} {flags}"));
            assert!(code == 1 && text.contains(expected), "{verb} {flags}: {text}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn on_an_agent_a_servers_command_says_where_to_run_it() {
    let machine = Machine::new();
    std::fs::create_dir_all(machine.path("agent/pki")).unwrap();
    for file in ["cox.lock", "pki/ca.crt", "pki/kubelet-client.crt"] {
        std::fs::write(machine.path("agent").join(file), "").unwrap();
    }
    for command in [
        "token create",
        "token list",
        "member list",
        "secrets status",
        "kubeconfig create --user ann",
        "backup save file",
        "backup list",
        "snapshot save file",
        "store recover --force-new-cluster",
        "check --network",
        "dashboard",
        "demo",
        "scheduler",
        "controller-manager",
        "apiserver",
    ] {
        let (code, text) = machine.cox(&format!("--data-dir agent {command}"));
        assert!(code == 1 && text.contains("agent") && text.contains("on a server"), "{command}: {text}");
    }
}

#[test]
fn an_example_is_printed_even_if_the_configuration_cannot_be_read() {
    let machine = Machine::new();
    std::fs::write(machine.path("broken"), "[").unwrap();
    let line = format!("-u COX_DATA_DIR COX_CONFIG=broken {COX} demo --example job");
    let printed = machine.run(Path::new("/usr/bin/env"), &line, "");
    assert_eq!(printed, (0, include_str!("../../manifests/job.yaml").to_owned()));

    let (code, text) = machine.cox("demo --example job --timeout 5s");
    assert!(code == 2 && text.contains("cannot be used with"), "{text}");
}

#[test]
fn settings_hide_misplaced_credentials() {
    let machine = Machine::new();
    for (text, code) in [
        ("node-label: a=b\n  token:hunter2\n", None),
        ("etcd-servers: https://me:hunter2@127.0.0.1:2379\n", None),
        ("backup-to: s3://me:hunter2@bucket/a\n", Some(1)),
        ("token:hunter2:\n  a: b\n", Some(1)),
    ] {
        std::fs::write(machine.path("file"), text).unwrap();
        let (found, printed) = machine.cox("settings --config file");
        assert!(code.is_none_or(|code| code == found) && !printed.is_empty(), "{text}: {printed}");
        assert!(!printed.contains("hunter2"), "{text}: {printed}");
    }
}

#[test]
#[ignore = "needs root"]
fn errors_do_not_quote_credentials() {
    let machine = Machine::new();
    let user = |user: &str| {
        let head = "current-context: c\ncontexts: [{name: c, context: {cluster: c, user: u}}]\n\
                    clusters: [{name: c, cluster: {server: 'https://127.0.0.1:1'}}]\n";
        format!("{head}users:\n- name: u\n  user:\n{user}\n")
    };
    let misindented = user("    token: hunter2\n   username: me");
    machine.script("plugin", r#"echo '{"status": {"token": "hunter2"'"#);
    // Each command fails before it connects.
    for (line, text, expected) in [
        ("get pods --kubeconfig file", misindented.as_str(), "line 8"),
        ("config view --kubeconfig file", &misindented, "line 8, column 4"),
        ("check --network --kubeconfig file", &misindented, "line 8"),
        ("scheduler --kubeconfig file --node-ip 192.0.2.1", &misindented, "line 8"),
        ("get pods --kubeconfig file", &user("    token:hunter2"), "line 7"),
        ("config view --kubeconfig file", &user("    token: *hunter2"), "line 7"),
        ("get pods --kubeconfig file", &user("    exec: {command: ./plugin}"), "credential plugin is invalid"),
        ("get pods --kubeconfig file", &user("    client-certificate: LS0thunter2"), "the client-certificate "),
        ("get pods --kubeconfig file", &user("    tokenFile: eyJhunter2"), "cannot read the tokenFile "),
        ("get pods --kubeconfig file", &user("    tokenFile: a\n      token:hunter2"), "cannot read the tokenFile "),
        ("create secret generic s --from-env-file=file --dry-run=client", "A=1\nA=hunter2\n", "already exists"),
        ("create secret generic s --from-env-file=file --dry-run=client", "A=1\nB: hunter2\n", "file: line 2"),
        ("patch secret s --patch-file=file", "stringData:\n  a: hunter2\n b: c", "\"file\": yaml: line 3"),
        ("label --local -f file a=b", "kind: Secret\nstringData: {a: *hunter2}", "line 2"),
        ("label --local -f https://me:hunter2@127.0.0.1:port/ a=b", "", "is not valid"),
    ] {
        std::fs::write(machine.path("file"), text).unwrap();
        let (code, text) = machine.cox(line);
        assert!(code == 1 && text.contains(expected) && !text.contains("hunter2"), "{line}: {text}");
    }
}

#[test]
fn files_are_checked_for_mistakes() {
    let machine = Machine::new();
    let pod = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec:\n  containers:\n  - name: web\n    \
               image: web:1\n    resources: {limits: {memory: 400m}}\n";
    std::fs::create_dir(machine.path("app")).unwrap();
    std::fs::write(machine.path("app/values.yaml"), "replicas: 1\n").unwrap();
    let (code, text) = machine.cox("why -f app");
    assert!(code == 1 && text.starts_with("Nothing was checked."), "{text}");

    std::fs::write(machine.path("app/web.yaml"), pod).unwrap();
    let (code, text) = machine.cox("why -f app");
    assert!(code == 1 && text.starts_with("app/web.yaml:8: Pod web: ") && text.contains("\n  fix: "), "{text}");
    let report: serde_json::Value = serde_json::from_str(&machine.cox("why -f app -o json").1).unwrap();
    assert_eq!(report["mistakes"][0]["line"], 8);

    std::fs::write(machine.path("app/web.yaml"), pod.replace("400m", "400Mi")).unwrap();
    let (code, text) = machine.cox("why -f app");
    assert!(code == 0 && text.contains("no cluster is configured") && text.contains("app/values.yaml"), "{text}");
}
