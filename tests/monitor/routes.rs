//! Who may call each route that Coxswain adds to the API server and the kubelet, and how users share them.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read as _;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use extension::routes;
use serde_json::{Value, json};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Cluster, images, wait_for};

use crate::COX;

/// Who may read and who may write in the namespace `shop`. [`identities`] defines the names.
const READERS: &str = "viewer editor admin account root";
const WRITERS: &str = "editor admin root";
const PROXY_READERS: &str = "proxy-reader proxy-writer root";
const PROXY_WRITERS: &str = "proxy-writer root";

/// A request, and the identities that pass its guards. Everyone else must get 401 or 403.
type Row = (&'static str, &'static [&'static str]);

/// `NODE` is the node's name, and `ID` differs for each request. A permitted request must succeed.
const SERVER: &[Row] = &[
    ("POST /cox/admin", &[]),
    ("POST /cox/hooks/shop/web", &[]),
    // Without an upgrade, these are only authorized.
    ("POST /cox/images/build", &["root"]),
    ("POST /cox/images/load", &["root"]),
    ("POST /cox/images/list", &["node root"]),
    ("POST /cox/images/deploy?namespace=shop&name=web", &[WRITERS]),
    ("POST /cox/images/release?namespace=shop&name=web", &[WRITERS]),
    ("GET /cox/monitor/changes?namespace=shop&resource=pods", &[READERS]),
    ("GET /cox/monitor/changes?namespace=shop&resource=secrets", &[WRITERS]),
    ("GET /cox/monitor/changes?resource=pods", &["root"]),
    ("GET /cox/monitor/object?namespace=shop&resource=pods&name=web&at=1", &[READERS]),
    ("GET /cox/monitor/events?namespace=shop", &[READERS]),
    ("GET /cox/monitor/logs?namespace=shop&tail=1", &[READERS]),
    ("GET /cox/monitor/usage?namespace=shop&kind=Pod", &[READERS]),
    ("GET /cox/monitor/usage?kind=Node&name=NODE", &["bootstrap node root"]),
    ("GET /cox/monitor/evidence/pod?namespace=shop&name=web", &[READERS]),
    ("GET /cox/monitor/evidence/ingresses?namespace=shop", &[READERS, "node"]),
    ("GET /cox/monitor/evidence/ingresses?namespace=shop&canaries=true", &[READERS, "node"]),
    ("GET /cox/monitor/evidence/nodes?namespace=shop", &[READERS, "node"]),
    ("GET /cox/monitor/evidence/servers", &["node root"]),
    ("GET /cox/monitor/chaos/cluster?namespace=shop", &[WRITERS, "node"]),
    // The authorizer lets a node delete any Pod. Only admission limits it to its own.
    ("POST /cox/monitor/chaos/start?id=ID&namespace=shop&pod=web&fault=freeze&durationMs=1000", &[WRITERS]),
    ("POST /cox/monitor/chaos/stop?id=ID&namespace=shop&pod=web", &[WRITERS]),
    ("POST /cox/monitor/chaos/start?id=ID&node=NODE&fault=drain&durationMs=1000", &["root"]),
    ("POST /cox/monitor/chaos/stop?id=ID&node=NODE", &["root"]),
    ("GET /cox/monitor/volumes/standbys?namespace=shop", &[READERS]),
    ("GET /cox/monitor/volumes/standbys", &["root"]),
    ("GET /cox/monitor/volumes/unused?namespace=shop", &[READERS]),
    ("GET /cox/monitor/volumes/unused", &["root"]),
    ("POST /cox/monitor/volumes/restore?namespace=shop&claim=data&volume=pvc-none", &[WRITERS]),
    ("POST /cox/monitor/volumes/erase?namespace=shop", &[WRITERS]),
    ("POST /cox/monitor/volumes/erase", &["root"]),
    ("GET /cox/revocations", &["node root"]),
];

/// These requests are incomplete, so they change nothing. Each is sent to the kubelet, and through `nodes/proxy`.
const NODE: &[Row] = &[
    ("PUT /demand/busy", &[PROXY_WRITERS]),
    ("PUT /demand/extend", &[PROXY_WRITERS]),
    ("PUT /demand/pause", &[PROXY_WRITERS]),
    ("PUT /demand/resume", &[PROXY_WRITERS]),
    ("PUT /demand/watch", &[PROXY_WRITERS]),
    ("GET /localVolumes/none?size=x", &[PROXY_READERS]),
    ("PUT /localVolumes/none?size=x", &[PROXY_WRITERS]),
    ("DELETE /localVolumes/none?size=x", &[PROXY_WRITERS]),
    ("POST /monitor/chaos/start", &["root"]),
    ("POST /monitor/chaos/stop", &["root"]),
    ("GET /monitor/evidence/ingresses", &[PROXY_READERS]),
    ("GET /monitor/evidence/nodes", &[PROXY_READERS]),
    ("GET /monitor/evidence/pod", &[PROXY_READERS]),
    ("GET /monitor/logs", &[PROXY_READERS]),
    ("GET /monitor/usage", &[PROXY_READERS]),
    ("POST /networkCheck/shop/none", &[PROXY_WRITERS]),
    ("PUT /reachability", &[PROXY_WRITERS]),
    ("GET /revocations", &[PROXY_READERS]),
    ("POST /sharedImageCopies/none", &[PROXY_WRITERS]),
    ("GET /sharedImages/none/none", &[PROXY_READERS, "node"]),
    ("POST /stream/backup-command", &[PROXY_WRITERS]),
    ("POST /stream/build-app", &[PROXY_WRITERS]),
    ("POST /stream/images", &[PROXY_WRITERS]),
    ("POST /stream/keep-backups", &[PROXY_WRITERS]),
    ("POST /stream/save-images", &[PROXY_WRITERS]),
    ("POST /transfer/discard", &[PROXY_WRITERS]),
    // A node then needs a ticket.
    ("POST /transfer/fetch", &[PROXY_WRITERS, "node"]),
    ("POST /transfer/inspect", &[PROXY_WRITERS]),
    ("POST /transfer/keep", &[PROXY_WRITERS]),
    ("POST /transfer/mark", &[PROXY_WRITERS]),
    ("POST /transfer/offer", &[PROXY_WRITERS]),
    ("POST /transfer/promote", &[PROXY_WRITERS]),
    ("POST /transfer/pull", &[PROXY_WRITERS]),
    ("POST /transfer/read", &[PROXY_WRITERS]),
    ("POST /transfer/write", &[PROXY_WRITERS]),
];

const OBJECTS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: shop}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - {name: main, image: "shell:dev", command: [sh, -c, "seq 150000; exec sleep 9999"]}
---
{apiVersion: v1, kind: Node, metadata: {name: other}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: impersonator}
rules:
- {verbs: ["impersonate:user-info"], apiGroups: [authentication.k8s.io], resources: [users]}
- {verbs: ["impersonate-on:user-info:get", "impersonate-on:user-info:post"], nonResourceURLs: ["*"]}
"#;

const POLICY: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: protect}
spec:
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [DELETE, CONNECT], resources: [pods, nodes/chaos]}
  validations: [{expression: "false", message: it is protected}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: protect}
spec: {policyName: protect, validationActions: [Deny]}
"#;

const BROKEN_WEBHOOK: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: broken}
webhooks:
- name: broken.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig: {service: {namespace: shop, name: missing}}
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods]}]
"#;

struct Identity {
    name: &'static str,
    /// The options with which curl authenticates.
    options: String,
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn path_of(request: &str) -> &str {
    request.split([' ', '?']).nth(1).unwrap()
}

/// Issues a certificate, and returns curl's option for it.
fn certificate(cluster: &Cluster, user: &str, group: &str) -> Result<String> {
    let kubeconfig = run(&mut cluster.cox(&["kubeconfig", "create", "--user", user, "--group", group]))?;
    let kubeconfig: Value = serde_saphyr::from_str(&kubeconfig)?;
    let pem = |field: &str| STANDARD.decode(kubeconfig["users"][0]["user"][field].as_str().unwrap());
    let file = cluster.home().join(user.replace(':', "-"));
    fs::write(&file, [pem("client-certificate-data")?, pem("client-key-data")?].concat())?;
    Ok(format!("--cert {}", file.display()))
}

fn identities(cluster: &Cluster) -> Result<Vec<Identity>> {
    let create = |line: &str| run(&mut cluster.verb(&words(&format!("create {line}"))));
    create("clusterrole proxy-reader --verb=get --resource=nodes/proxy")?;
    create("clusterrole proxy-writer --verb=* --resource=nodes/proxy")?;
    create("rolebinding account -n shop --clusterrole=view --serviceaccount=shop:default")?;
    let mut all = Vec::new();
    for (name, binding, role) in [
        ("viewer", "rolebinding -n shop", "view"),
        ("editor", "rolebinding -n shop", "edit"),
        ("admin", "rolebinding -n shop", "admin"),
        ("other-viewer", "rolebinding -n default", "view"),
        ("other-editor", "rolebinding -n default", "edit"),
        ("other-admin", "rolebinding -n default", "admin"),
        ("proxy-reader", "clusterrolebinding", "proxy-reader"),
        ("proxy-writer", "clusterrolebinding", "proxy-writer"),
    ] {
        create(&format!("{binding} {name} --clusterrole={role} --user={name}"))?;
        all.push(Identity { name, options: certificate(cluster, name, "people")? });
    }
    create("clusterrolebinding impersonator --clusterrole=impersonator --user=impersonator")?;
    let bearer = |token: String| format!("--oauth2-bearer {token}");
    let token = json!({"apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
        "metadata": {"name": "bootstrap-token-abcdef", "namespace": "kube-system"},
        "stringData": {"token-id": "abcdef", "token-secret": "0123456789abcdef",
            "usage-bootstrap-authentication": "true",
            "auth-extra-groups": "system:bootstrappers:kubeadm:default-node-token"}});
    cluster.apply(&token.to_string())?;
    let others = [
        ("anonymous", String::new()),
        ("nobody", certificate(cluster, "nobody", "people")?),
        // It may act as another user only on paths that are not resources.
        ("impersonator", certificate(cluster, "impersonator", "people")? + " -H Impersonate-User:admin"),
        ("account", bearer(create("token default -n shop")?)),
        ("other-account", bearer(create("token default -n default")?)),
        ("bootstrap", bearer("abcdef.0123456789abcdef".to_owned())),
        ("node", certificate(cluster, "system:node:other", "system:nodes")?),
        ("root", certificate(cluster, "root", "cox:cluster-admins")?),
    ];
    all.extend(others.map(|(name, options)| Identity { name, options }));
    Ok(all)
}

struct Lab {
    cluster: Cluster,
    node: String,
    identities: Vec<Identity>,
}

impl Lab {
    fn start() -> Result<Self> {
        let cluster = Cluster::up(COX, &[])?;
        cluster.load(&images::shell()?)?;
        cluster.kubectl(&words("create namespace shop"))?;
        cluster.wait(&words("-n shop serviceaccount default"), "the account", |_| true)?;
        cluster.apply(OBJECTS)?;
        let identities = identities(&cluster)?;
        wait_for("the Pod's last line", TIMEOUT, || {
            Ok((cluster.kubectl(&words("logs -n shop web --tail=1"))?.trim() == "150000").then_some(()))
        })?;
        let node = cluster.kubectl(&words("get pod -n shop web -o jsonpath={.spec.nodeName}"))?;
        Ok(Self { cluster, node, identities })
    }

    fn curl(&self, identity: &str) -> Command {
        let mut command = self.cluster.network.command("curl");
        command.args(self.options(identity));
        command
    }

    fn options(&self, identity: &str) -> Vec<&str> {
        let identity = self.identities.iter().find(|it| it.name == identity).unwrap();
        [words("-sSk --noproxy * --max-time 120"), words(&identity.options)].concat()
    }

    /// Sends the requests to a port, which a path may follow, and returns their status codes.
    fn statuses(&self, identity: &str, port: &str, requests: &[&str]) -> Result<Vec<u16>> {
        let number = self.identities.iter().position(|it| it.name == identity).unwrap();
        let mut curl = self.curl(identity);
        for (index, request) in requests.iter().enumerate() {
            if index > 0 {
                curl.arg("--next").args(self.options(identity));
            }
            let (method, path) = request.split_once(' ').unwrap();
            let url = format!("https://{}:{port}{path}", self.cluster.network.ip);
            let url = url.replace("ID", &format!("{number:04x}{index:04x}")).replace("NODE", &self.node);
            // Its body never ends.
            if path == "/demand/watch" {
                curl.args(["--head", "--http1.1", "-H", "Connection: close"]);
            }
            curl.args(["-o", "/dev/null", "-w", "%{http_code} ", "-X", method, &url]);
        }
        let codes: Vec<u16> = words(&run(&mut curl)?).into_iter().map(str::parse).collect::<Result<_, _>>()?;
        ensure!(codes.len() == requests.len(), "curl printed {codes:?}");
        Ok(codes)
    }

    fn check_every_route_with_every_identity(&self) -> Result<()> {
        const PROXY: &str = "6443/api/v1/nodes/NODE/proxy";
        let mut wrong = Vec::new();
        for Identity { name, .. } in &self.identities {
            for (port, rows) in [("6443", SERVER), ("10250", NODE), (PROXY, NODE)] {
                let requests: Vec<&str> = rows.iter().map(|(request, _)| *request).collect();
                for ((request, allowed), code) in rows.iter().zip(self.statuses(name, port, &requests)?) {
                    let is_only_direct = *name == "node" || request.contains("/chaos/");
                    let is_allowed = words(&allowed.join(" ")).contains(name) && !(port == PROXY && is_only_direct);
                    let expected: &[u16] = match (is_allowed, port) {
                        (true, "6443") => &[200],
                        (true, _) => &[200, 400, 404],
                        _ if request.contains("/hooks/") || (*name, port) == ("anonymous", "10250") => &[401],
                        _ => &[403],
                    };
                    if !expected.contains(&code) {
                        wrong.push(format!("{name}: {request} on {port}: {code}, expected {expected:?}"));
                    }
                }
            }
        }
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
        Ok(())
    }

    fn check_policies_and_webhooks(&self) -> Result<()> {
        let faults = [
            "POST /cox/monitor/chaos/start?id=ID&namespace=shop&pod=web&fault=freeze&durationMs=1000",
            "POST /cox/monitor/chaos/stop?id=ID&namespace=shop&pod=web",
            "POST /cox/monitor/chaos/stop?id=ID&node=NODE",
        ];
        // A fault can be stopped while a webhook is down, since it may be the cause.
        for (guard, refusal, expected) in
            [(BROKEN_WEBHOOK, "failed calling webhook", [500, 200, 200]), (POLICY, "it is protected", [422; 3])]
        {
            self.cluster.apply(guard)?;
            wait_for(refusal, TIMEOUT, || {
                let output = self.cluster.kubectl_fails(&words("delete pod web -n shop --dry-run=server"))?;
                Ok(output.contains(refusal).then_some(()))
            })?;
            let codes = self.statuses("root", "6443", &faults)?;
            ensure!(codes == expected, "{refusal}: {codes:?}, expected {expected:?}");
        }
        Ok(())
    }

    fn check_unread_searches(&self) -> Result<()> {
        let url = format!("https://{}:6443/cox/monitor/logs?namespace=shop", self.cluster.network.ip);
        let start = |_| self.curl("viewer").args(["--http1.1", &url]).stdout(Stdio::piped()).spawn();
        let mut unread = (0..16).map(start).collect::<Result<Vec<_>, _>>()?;
        // Each has now either begun, or been refused.
        for reader in &mut unread {
            reader.stdout.as_mut().context("no pipe")?.read_exact(&mut [0])?;
        }
        let output = run(self.curl("editor").arg(format!("{url}&tail=1")));
        for mut reader in unread {
            reader.kill()?;
            reader.wait()?;
        }
        let output = output?;
        ensure!(output.contains("\"150000\""), "another user's search returned: {output}");
        Ok(())
    }
}

#[test]
fn the_tables_have_every_route() {
    let tested = SERVER.iter().map(|(request, _)| routes::of_server(path_of(request)).unwrap().path);
    assert_eq!(BTreeSet::from_iter(tested), routes::SERVER.iter().map(|route| route.path).collect());
    let tested = NODE.iter().map(|(request, _)| routes::of_node(path_of(request)).unwrap());
    assert_eq!(BTreeSet::from_iter(tested), routes::NODE.iter().copied().collect());
}

#[test]
#[ignore = "needs root, 1 node"]
fn every_route_has_the_guards_of_its_verb_and_a_viewer_cannot_take_all_searches() -> Result<()> {
    let lab = Lab::start()?;
    let results =
        [lab.check_every_route_with_every_identity(), lab.check_policies_and_webhooks(), lab.check_unread_searches()];
    let failures: Vec<String> = results.into_iter().filter_map(Result::err).map(|it| format!("{it:#}")).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
