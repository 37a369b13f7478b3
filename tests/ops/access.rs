//! `cox kubeconfig` with the real kubectl, and `cox certificates`.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::Path;

use testkit::{Kubectl, Machines};

use crate::support::{COX, assert_contains, command, cox, eventually, output, refused, report, url};

/// The user and group ID of the person who runs sudo.
const PERSON: u32 = 4321;

/// Has the names that the cluster's kubeconfig has, and a field that only kubectl's plugins know.
const EXISTING: &str = "apiVersion: v1
kind: Config
current-context: work
clusters: [{name: cox, cluster: {server: 'https://work.example', extensions: [{name: mine, extension: {a: b}}]}}]
users: [{name: kubernetes-admin, user: {token: work-token}}]
contexts: [{name: work, context: {cluster: cox, user: kubernetes-admin}}]
";

fn kubectl_with(machines: &Machines, kubeconfig: &Path) -> Kubectl {
    Kubectl { kubeconfig: kubeconfig.to_owned(), ..machines.kubectl().unwrap() }
}

fn kubectl(kubectl: &Kubectl, line: &str) -> String {
    kubectl.kubectl(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

#[track_caller]
fn assert_private(path: &Path, owner: u32) {
    let metadata = path.metadata().unwrap();
    assert_eq!((metadata.mode() & 0o777, metadata.uid()), (0o600, owner), "{}", path.display());
}

/// Runs `cox` with the variables that sudo sets.
fn sudo(machines: &Machines, home: &Path, line: &str) -> String {
    let mut cox = command(machines, 1, line);
    cox.env_remove("KUBECONFIG").env("SUDO_COMMAND", format!("/usr/bin/cox {line}")).env("SUDO_HOME", home);
    output(cox.env("SUDO_UID", PERSON.to_string()).env("SUDO_GID", PERSON.to_string()), true)
}

#[test]
#[ignore = "needs root, 2 nodes"]
fn people_get_access_and_certificates_are_listed() {
    let machines = Machines::new(COX, 2).unwrap();
    refused(&machines, 1, "certificates", "there is no cluster in");
    cox(&machines, 1, "up --detach");
    assert_eq!(report(&machines, 1, "member list")["members"][0]["role"], "leader");
    refused(&machines, 1, "member remove m1", "it is the only server");

    let home = machines.home().join("person");
    fs::create_dir(&home).unwrap();
    chown(&home, Some(PERSON), Some(PERSON)).unwrap();
    fs::set_permissions(machines.home(), fs::Permissions::from_mode(0o755)).unwrap();
    a_user_has_what_rbac_grants(&machines, &home);
    merging_keeps_other_entries(&machines, &home);
    certificates_are_listed(&machines);
}

fn a_user_has_what_rbac_grants(machines: &Machines, home: &Path) {
    let file = home.join("jane.yaml");
    // This address is not in the server's certificate.
    let create = format!(
        "kubeconfig create --user jane --group dev --group qa --ttl 30d --server https://127.0.0.2:6443 -o {}",
        file.display()
    );
    let advice = sudo(machines, home, &create);
    assert_private(&file, PERSON);
    refused(machines, 1, &create, "pass --force");
    let (admin, jane) = (machines.kubectl().unwrap(), kubectl_with(machines, &file));
    let identity = kubectl(&jane, "auth whoami -o jsonpath={.status.userInfo.username}{.status.userInfo.groups}");
    assert_eq!(identity, r#"jane["dev","qa","system:authenticated"]"#);

    let suggested: Vec<&str> = advice.lines().filter_map(|line| line.strip_prefix("  kubectl ")).collect();
    assert_contains(&jane.kubectl_fails(&["get", "pods"]).unwrap(), "Forbidden");
    kubectl(&admin, suggested[0]);
    eventually("the binding to apply", || jane.kubectl(&["get", "pods"]).is_ok());
    kubectl(&admin, suggested[1]);
    assert_contains(&jane.kubectl_fails(&["get", "pods"]).unwrap(), "Forbidden");

    let masters = cox(machines, 1, &format!("{create} --force --group system:masters"));
    assert_contains(&masters, "warning: system:masters bypasses RBAC");
    refused(
        machines,
        1,
        "kubeconfig create --user system:cox:admin --group system:masters",
        "the servers use that name",
    );
}

fn merging_keeps_other_entries(machines: &Machines, home: &Path) {
    let config = home.join(".kube/config");
    assert_contains(&sudo(machines, home, "kubeconfig merge"), "The current context is kubernetes-admin@cox");
    assert_private(&config, PERSON);
    assert_eq!(home.join(".kube").metadata().unwrap().uid(), PERSON);
    assert!(!machines.home().join(".kube/config").exists(), "root's kubeconfig is not touched");
    assert_contains(&kubectl(&kubectl_with(machines, &config), "get nodes"), "m1");

    let (real, link) = (home.join("real"), home.join("link"));
    fs::write(&real, EXISTING).unwrap();
    chown(&real, Some(PERSON), Some(PERSON)).unwrap();
    symlink("real", &link).unwrap();
    let merge = |line: &str, succeeds| output(command(machines, 1, line).env("KUBECONFIG", &link), succeeds);
    let person = kubectl_with(machines, &link);
    let before = kubectl(&person, "config view --raw --minify");
    assert_contains(&merge("kubeconfig merge --name lab", true), "kubectl config use-context lab");
    assert_contains(&merge("kubeconfig merge", true), "is up to date");
    assert_eq!(kubectl(&person, "config view --raw --minify"), before);
    assert_contains(&kubectl(&person, "--context lab get nodes"), "m1");
    let mut from_file = machines.machine(1).command(COX).unwrap();
    from_file.args(["kubeconfig", "merge", "--use-context"]).arg(home.join("jane.yaml")).env("KUBECONFIG", &link);
    output(&mut from_file, true);
    assert_eq!(kubectl(&person, "auth whoami -o jsonpath={.status.userInfo.username}"), "jane");
    assert!(link.is_symlink());
    assert_private(&real, PERSON);

    fs::write(&real, "users: [").unwrap();
    merge("kubeconfig merge", false);
    assert_eq!(fs::read_to_string(&real).unwrap(), "users: [");
}

fn certificates_are_listed(machines: &Machines) {
    let token = cox(machines, 1, "token create");
    cox(machines, 2, &format!("agent --detach --server {} --token {token}", url(machines, 1)));
    refused(machines, 2, "member list", "this machine is an agent");
    refused(machines, 2, "kubeconfig create --user jane", "this machine is an agent");

    // kubectl's verb is a different command.
    let admin = machines.kubectl().unwrap();
    let request = kubectl(&admin, "get csr -o jsonpath={.items[0].metadata.name}");
    let mut approve = machines.machine(1).command(COX).unwrap();
    approve.args(["certificate", "approve", &request]).env("KUBECONFIG", &admin.kubeconfig);
    assert_contains(&output(&mut approve, true), "approved");

    cox(machines, 2, "down");
    for (number, file, subject) in
        [(1, "kubeconfig", "kubernetes-admin"), (2, "pki/kubelet-client.crt", "system:node:m2")]
    {
        let list = report(machines, number, "certificates");
        let all = list["certificates"].as_array().unwrap();
        assert!(all.iter().all(|certificate| certificate["status"] == "Valid"), "{list:#}");
        let found = all.iter().find(|certificate| certificate["file"] == file).unwrap();
        assert_eq!(found["subject"], subject);
        assert_contains(&cox(machines, number, "certificates"), &found["notAfter"].as_str().unwrap()[..10]);
    }
}
