//! The remedies for leaked credentials, each with the old credential tried afterwards. They stop and revoke machines,
//! so they have a cluster of their own.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use testkit::kubectl::condition;
use testkit::net::run;
use testkit::topology::{self, AGENT, NODES, SERVERS};
use testkit::{Machines, wait_for};

use super::COX;

const TIMEOUT: Duration = Duration::from_secs(120);
const REVOKED: &str = "the client certificate was revoked";

struct Lab(Machines);

/// Runs a command, and returns its standard output and error, which must contain `expected`.
#[track_caller]
fn expect(mut command: Command, succeeds: bool, expected: &str) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() == succeeds && text.contains(expected), "{command:?}: no {expected:?} in:\n{text}");
    text
}

#[track_caller]
fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, TIMEOUT, || Ok(holds().then_some(()))).unwrap();
}

impl Lab {
    fn file(&self, name: &str) -> String {
        self.0.home().join(name).display().to_string()
    }

    fn data(&self, number: usize, name: &str) -> String {
        self.0.machine(number).data().join(name).display().to_string()
    }

    fn url(&self, number: usize, port: u16) -> String {
        format!("https://{}:{port}", self.0.machine(number).ip)
    }

    fn cox(&self, number: usize, line: &str) -> Command {
        self.0.cox(number, &line.split(' ').collect::<Vec<_>>()).unwrap()
    }

    fn kubectl(&self, kubeconfig: &str, line: &str) -> Command {
        let mut kubectl = self.0.kubectl().unwrap();
        kubectl.kubeconfig = kubeconfig.into();
        kubectl.kubectl_command(&line.split(' ').collect::<Vec<_>>())
    }

    #[track_caller]
    fn admin(&self, line: &str) -> String {
        run(&mut self.kubectl(&self.data(1, "kubeconfig"), line)).unwrap().trim().to_owned()
    }

    fn create(&self, server: usize, user: &str, name: &str) -> String {
        let file = self.file(name);
        expect(self.cox(server, &format!("kubeconfig create --user {user} --group dev -o {file}")), true, "Created");
        file
    }

    /// Copies a kubeconfig's credentials, and returns the flag for curl.
    fn certificate(&self, kubeconfig: &str) -> String {
        let config: Value = serde_saphyr::from_str(&fs::read_to_string(kubeconfig).unwrap()).unwrap();
        let decode = |field: &str| STANDARD.decode(config["users"][0]["user"][field].as_str().unwrap()).unwrap();
        let file = tempfile::NamedTempFile::new_in(self.0.home()).unwrap().keep().unwrap().1;
        fs::write(&file, ["client-certificate-data", "client-key-data"].map(decode).concat()).unwrap();
        format!("--cert {}", file.display())
    }

    fn curl(&self, line: &str) -> Command {
        let mut command = self.0.machine(1).command("curl").unwrap();
        command.args(["-skN", "--noproxy", "*"]).args(line.split(' '));
        command
    }

    /// The status code of a request, or `000` if the port refuses the handshake.
    fn code(&self, credential: &str, number: usize, port: u16) -> String {
        let line = format!("{credential} -m 30 -o /dev/null -w %{{http_code}} {}/healthz", self.url(number, port));
        String::from_utf8(self.curl(&line).output().unwrap().stdout).unwrap()
    }

    /// Checks the API servers and kubelets of these machines once, without waiting.
    #[track_caller]
    fn assert_accepted(&self, credential: &str, machines: &[usize], accepted: bool) {
        for (&number, port) in machines.iter().flat_map(|number| [(number, 6443), (number, 10250)]) {
            if (number, port) != (AGENT, 6443) {
                let code = self.code(credential, number, port);
                let expected: &[&str] = if accepted { &["200", "403"] } else { &["401"] };
                assert!(expected.contains(&code.as_str()), "m{number}:{port} responded with {code}");
            }
        }
    }

    /// Starts a client, and waits until it has printed `text`. It ends with its machine at the latest.
    fn stream(&self, mut command: Command, text: &str) -> Child {
        let log = tempfile::NamedTempFile::new().unwrap();
        let child = command.stdin(Stdio::piped()).stdout(File::create(&log).unwrap()).spawn().unwrap();
        eventually(&format!("{command:?} to print {text}"), || fs::read_to_string(&log).unwrap().contains(text));
        child
    }

    fn listed(&self, server: usize, user: &str) -> Vec<Value> {
        let list: Value = serde_json::from_str(&run(&mut self.cox(server, "access list -o json")).unwrap()).unwrap();
        list["certificates"].as_array().unwrap().iter().filter(|it| it["user"] == user).cloned().collect()
    }

    fn start_pod(&self, name: &str) {
        let container =
            json!({"name": "main", "image": "shell:dev", "command": ["sh", "-c", "echo started; sleep 9999"]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {"nodeName": "m4", "terminationGracePeriodSeconds": 1, "containers": [container]}});
        let kubectl = self.0.kubectl().unwrap();
        kubectl.apply(&pod.to_string()).unwrap();
        kubectl.wait_ready(name).unwrap();
    }

    fn pod_token(&self, pod: &str) -> String {
        let token = self.admin(&format!("exec {pod} -- cat /var/run/secrets/kubernetes.io/serviceaccount/token"));
        format!("--oauth2-bearer {token}")
    }

    fn join_token(&self) -> String {
        run(&mut self.cox(1, "token create")).unwrap().trim().to_owned()
    }
}

#[track_caller]
fn assert_all_end(streams: impl IntoIterator<Item = Child>) {
    for (index, mut stream) in streams.into_iter().enumerate() {
        eventually(&format!("stream {index} to end"), || stream.try_wait().unwrap().is_some());
    }
}

#[test]
#[ignore = "needs root, 4 nodes, openssl"]
fn leaked_credentials_stop_working_on_every_machine() {
    let lab = Lab(topology::start(COX).unwrap());
    lab.admin("create clusterrolebinding dev --clusterrole=cluster-admin --group=dev --serviceaccount=default:default");
    lab.start_pod("web");
    mistakes_are_refused(&lab);
    let jane = a_person(&lab);
    expect(lab.cox(1, &format!("backup save {}", lab.file("backup"))), true, "");
    expect(lab.cox(1, &format!("snapshot save {}", lab.file("snapshot"))), true, "");
    tokens(&lab);
    an_agent(&lab);
    the_administrator_while_machines_are_off(&lab, &jane);
    a_server(&lab);
    without_servers(&lab, &jane);
}

fn mistakes_are_refused(lab: &Lab) {
    for (arguments, expected) in [
        ("user jnae", "no certificate or role binding has this name"),
        ("node m9", "no Node or certificate has this name"),
        ("certificate 0123456789ab", "no certificate has this ID"),
        ("node m2 --force", "cox member remove"),
        ("user system:cox:admin --force", "the servers use this identity"),
        ("user system:serviceaccount:default:default", "it is a service account"),
        (&format!("certificate {}", lab.data(2, "pki/apiserver-kubelet-client.crt")), "rotate-ca"),
        (&format!("certificate --force {}", lab.data(2, "pki/store-peer.crt")), "rotate-ca"),
        (&format!("certificate {}", lab.data(2, "pki/ca.crt")), "it is a CA's certificate"),
    ] {
        expect(lab.cox(1, &format!("access revoke {arguments}")), false, expected);
    }
    expect(lab.cox(AGENT, "access list"), false, "this machine is an agent");
}

/// Returns a revoked credential.
fn a_person(lab: &Lab) -> String {
    let (laptop, desktop) = (lab.create(2, "jane", "laptop"), lab.create(3, "jane", "desktop"));
    let (stolen, other) = (lab.certificate(&laptop), lab.certificate(&desktop));
    let streams = [
        lab.stream(lab.kubectl(&laptop, "get pods --watch"), "web"),
        lab.stream(lab.kubectl(&laptop, "logs -f web"), "started"),
        lab.stream(lab.kubectl(&laptop, "exec -i web -- cat /etc/hostname -"), "web"),
        lab.stream(lab.kubectl(&laptop, "port-forward web :8080"), "Forwarding"),
        lab.stream(
            lab.curl(&format!("{stolen} {}/containerLogs/default/web/main?follow=true", lab.url(AGENT, 10250))),
            "started",
        ),
    ];
    for listed in lab.listed(1, "jane") {
        assert_eq!(listed["lastUsed"].is_string(), listed["requestedBy"] == "m2", "{listed}");
        assert_eq!(listed["groups"], json!(["dev"]));
    }
    let mut unaffected = lab.stream(lab.kubectl(&desktop, "logs -f web"), "started");
    for (name, kubeconfig) in [("stolen", &laptop), ("honest", &desktop)] {
        let (request, _) =
            apiserver_auth::pki::csr::generate(&apiserver_auth::pki::Profile::client(name, &[])).unwrap();
        let request = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
            "metadata": {"name": name}, "spec": {"request": STANDARD.encode(request), "usages": ["client auth"],
            "signerName": "kubernetes.io/kube-apiserver-client"}});
        fs::write(lab.file("csr.json"), request.to_string()).unwrap();
        expect(lab.kubectl(kubeconfig, &format!("create --validate=false -f {}", lab.file("csr.json"))), true, "");
    }

    let confirmed = "enforced by 3 of 3 API servers and 4 of 4 kubelets";
    expect(lab.cox(1, &format!("access revoke certificate {laptop}")), true, confirmed);
    lab.assert_accepted(&stolen, &NODES, false);
    lab.assert_accepted(&other, &NODES, true);
    expect(lab.kubectl(&laptop, "get pods"), false, REVOKED);
    assert_all_end(streams);
    assert!(unaffected.try_wait().unwrap().is_none());
    let peer = format!("--cert {} --key {}", lab.data(1, "pki/store-peer.crt"), lab.data(1, "pki/store-peer.key"));
    assert_eq!([&peer, &stolen].map(|credential| lab.code(credential, 2, 2380) == "000"), [false, true]);

    lab.admin("certificate approve stolen honest");
    let kubectl = lab.0.kubectl().unwrap();
    let failed = kubectl.wait(&["csr", "stolen"], "a failure", |csr| condition(csr, "Failed").is_some()).unwrap();
    assert!(failed["status"]["certificate"].is_null());
    kubectl.wait(&["csr", "honest"], "a certificate", |csr| csr["status"]["certificate"].is_string()).unwrap();

    expect(lab.cox(2, "access revoke user jane"), true, "of honest is still valid");
    lab.assert_accepted(&other, &NODES, false);
    assert_all_end([unaffected]);
    expect(lab.kubectl(&lab.create(3, "jane", "new"), "get pods"), true, "web");
    let table = expect(lab.cox(3, "access list"), true, "CSR by jane");
    assert_eq!(table.lines().filter(|line| line.contains(" jane ") && line.contains("Revoked")).count(), 2, "{table}");
    other
}

fn tokens(lab: &Lab) {
    lab.admin("create serviceaccount robot");
    let (account, join) = (lab.admin("create token robot"), lab.join_token());
    let parts: Vec<&str> = join.split('.').collect();
    let tokens = [account, parts[..2].join(".")].map(|token| format!("--oauth2-bearer {token}"));
    let all_respond =
        |code: &str| tokens.iter().all(|token| SERVERS.iter().all(|at| lab.code(token, *at, 6443) == code));
    eventually("the tokens to be accepted", || all_respond("200"));
    expect(lab.curl(&format!("{} {}/cox/revocations", tokens[0], lab.url(1, 6443))), true, "Forbidden");
    lab.admin("delete serviceaccount robot");
    expect(lab.cox(2, &format!("token delete {}", parts[0])), true, "");
    eventually("the tokens to be refused", || all_respond("401"));
}

fn an_agent(lab: &Lab) {
    let read = |name: &str| fs::read_to_string(lab.data(AGENT, name)).unwrap();
    let machine_key = || serde_json::from_str::<Value>(&read("identity.json")).unwrap()["machineKey"].clone();
    fs::write(lab.file("m4.pem"), read("pki/kubelet-client.crt") + &read("pki/kubelet-client.key")).unwrap();
    let stolen = [format!("--cert {}", lab.file("m4.pem")), lab.pod_token("web")];
    let (old_key, old_token) = (machine_key(), lab.join_token());
    let watch = |credential: &String| {
        lab.assert_accepted(credential, &SERVERS, true);
        lab.stream(lab.curl(&format!("{credential} {}/api/v1/services?watch=1", lab.url(2, 6443))), "ADDED")
    };
    let watches = stolen.each_ref().map(watch);

    expect(lab.cox(3, "access revoke node m4"), true, "deleted join token");
    stolen.iter().for_each(|credential| lab.assert_accepted(credential, &SERVERS, false));
    assert_all_end(watches);
    expect(lab.cox(AGENT, "status"), true, "has revoked this node's certificate");

    expect(lab.cox(AGENT, "down"), true, "");
    let join = |token: &str| lab.cox(AGENT, &format!("agent --server {} --token {token} --detach", lab.url(1, 6443)));
    lab.admin("delete node m4");
    expect(join(&old_token), false, "revoked after this token was created");
    expect(join(&lab.join_token()), true, "joining again");
    assert_ne!(machine_key(), old_key);
    lab.start_pod("later");
    lab.assert_accepted(&lab.pod_token("later"), &NODES, true);
    stolen.iter().for_each(|credential| lab.assert_accepted(credential, &NODES, false));
}

fn the_administrator_while_machines_are_off(lab: &Lab, revoked: &str) {
    let current = || SERVERS.map(|server| lab.certificate(&lab.data(server, "kubeconfig")));
    let copies = current();
    for number in [AGENT, 3] {
        expect(lab.cox(number, "down"), true, "would ignore these revocations: user jane");
    }
    let offline = lab.create(3, "jane", "offline");
    let output = expect(lab.cox(2, "access replace-admin"), true, "warning: node m4 has not confirmed");
    assert!(output.contains("warning: server m3 has not confirmed"), "{output}");
    lab.assert_accepted(&copies[0], &[1, 2], false);
    lab.admin("get nodes");

    expect(lab.cox(3, "server --detach"), true, "");
    expect(lab.cox(AGENT, "agent --detach"), true, "");
    for (old, new) in copies.iter().zip(current()) {
        lab.assert_accepted(old, &NODES, false);
        lab.assert_accepted(&new, &NODES, true);
    }
    lab.assert_accepted(revoked, &NODES, false);
    expect(lab.kubectl(&offline, "get pods"), true, "later");
    // One of the four was used only on m3, before its restart.
    assert_eq!(lab.listed(1, "jane").iter().filter(|it| it["lastUsed"].is_string()).count(), 4);

    expect(lab.cox(1, &format!("access revoke certificate {}", lab.data(1, "kubeconfig"))), true, "kubernetes-admin");
    lab.admin("get nodes");
}

/// Runs after the administrator's name was revoked, which must not keep a server from joining.
fn a_server(lab: &Lab) {
    let copy = |number: usize, name: &str| {
        let read = |suffix: &str| fs::read(lab.data(number, &format!("pki/{name}.{suffix}"))).unwrap();
        let file = tempfile::NamedTempFile::new_in(lab.0.home()).unwrap().keep().unwrap().1;
        fs::write(&file, ["crt", "key"].map(read).concat()).unwrap();
        format!("--cert {}", file.display())
    };
    let store_refuses = |credential: &str, number: usize| {
        let line = format!("{credential} -i -X POST {}/cox.Peer/Members", lab.url(number, 2380));
        expect(lab.curl(&line), true, "grpc-status").contains("removed")
    };
    expect(lab.cox(1, "access revoke user m2 --force"), true, "enforced by 3 of 3");
    assert!(!store_refuses(&copy(2, "store-peer"), 1));

    for is_new_machine in [false, true] {
        let (admin, peer) = (lab.certificate(&lab.data(3, "kubeconfig")), copy(3, "store-peer"));
        let proxy = copy(3, "front-proxy-client");
        let stolen = [admin.clone(), copy(3, "node-client"), copy(3, "apiserver-kubelet-client")];
        let mut connect = lab.0.machine(1).command("openssl").unwrap();
        connect.args(["s_client", "-connect", &format!("{}:2380", lab.0.machine(2).ip)]).args(peer.split(' '));
        connect.stderr(Stdio::null());
        let logs = format!("{} {}/containerLogs/default/later/main?follow=true", stolen[2], lab.url(AGENT, 10250));
        let mut streams = [
            lab.stream(connect, "Verify return code"),
            lab.stream(lab.curl(&format!("{admin} {}/api/v1/services?watch=1", lab.url(2, 6443))), "ADDED"),
            lab.stream(lab.curl(&logs), "started"),
        ];
        expect(lab.cox(3, "down"), true, "");
        expect(lab.cox(1, "member remove m3"), true, "cox access revoke node m3");
        assert!(!store_refuses(&peer, 2) && streams.iter_mut().all(|it| it.try_wait().unwrap().is_none()));

        let (revoke, start) = (lab.cox(1, "access revoke node m3"), Instant::now());
        let revoking = std::thread::spawn(|| expect(revoke, true, "only `cox certificates rotate-ca` stops a thief"));
        assert_all_end(streams);
        println!("a store, an API server and a kubelet closed their connections in {} ms", start.elapsed().as_millis());
        revoking.join().unwrap();

        if is_new_machine {
            expect(lab.cox(3, "reset --yes"), true, "");
            let token = run(&mut lab.cox(1, "token create --server")).unwrap();
            let join = format!("server --join {} --token {} --detach", lab.url(1, 6443), token.trim());
            expect(lab.cox(3, &join), true, "");
        } else {
            expect(lab.cox(3, "server --detach"), false, "removed from its cluster");
            expect(lab.cox(3, "member rejoin"), true, "");
        }
        expect(lab.kubectl(&lab.data(3, "kubeconfig"), "logs later"), true, "started");
        lab.assert_accepted(&copy(3, "node-client"), &NODES, true);
        stolen.iter().for_each(|credential| lab.assert_accepted(credential, &NODES, false));
        assert!(SERVERS.iter().all(|server| store_refuses(&peer, *server)));
        let line = format!("{proxy} -H X-Remote-User:joe");
        assert_eq!(lab.code(&line, 2, 6443), "401");
    }
}

fn without_servers(lab: &Lab, revoked: &str) {
    for number in NODES.into_iter().rev() {
        expect(lab.cox(number, "down"), true, "");
    }
    expect(lab.cox(AGENT, "access __downgrade"), true, "would ignore these revocations: user jane");
    let agent = lab.stream(lab.cox(AGENT, "agent"), "");
    fs::rename(lab.data(2, "store"), lab.data(2, "store.old")).unwrap();
    for (number, line) in [
        (1, format!("backup restore --yes {}", lab.file("backup"))),
        (2, format!("snapshot restore {}", lab.file("snapshot"))),
    ] {
        let output = expect(
            lab.cox(number, &line),
            true,
            "\n  user kubernetes-admin\n  user m2\n  node m3\n  node m4\n  certificate ",
        );
        assert!(!output.contains("user jane"), "{output}");
    }
    eventually("the kubelet to listen", || lab.code(revoked, AGENT, 10250) != "000");
    lab.assert_accepted(revoked, &[AGENT], false);
    expect(lab.cox(AGENT, "down"), true, "");
    assert_all_end([agent]);
}
