//! A build passes the admission and the egress NetworkPolicies of its namespace, as a Pod does.

use std::fs;

use serde_json::{Value, json};
use testkit::git;
use testkit::kubectl::{PATIENCE as TIMEOUT, condition};
use testkit::net::run;
use testkit::wait_for;

use crate::isolation::{mock, with_resolver};
use crate::workstation::{self, WORKLOAD, Workstation, assert_has};

const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
/// Prints what a step may do.
const PRIVILEGES: &str = "RUN echo $(grep -E 'CapBnd|NoNewPrivs' /proc/self/status)";
const UNPRIVILEGED: &str = "CapBnd: 0000000000000000 NoNewPrivs: 1";
const MEMORY: &str = "RUN cd /sys/fs/cgroup; echo memory $(cat memory.max memory/memory.limit_in_bytes 2>/dev/null).";
const NO_PODS: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: owners}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods]}]}
  validations: [{expression: 'false', message: no Pods today}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: owners}
spec: {policyName: owners, validationActions: [Deny]}
";

/// A cluster, and another machine that serves `/public.txt` on port 80 and listens on port 443.
struct Lab {
    outside: git::Server,
    station: Workstation,
}

impl Lab {
    fn start() -> Self {
        let station = Workstation::start();
        let outside = git::Server::beside(&station.cluster.network).unwrap();
        fs::write(outside.files().join("public.txt"), "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}}")
            .unwrap();
        Self { outside, station }
    }

    fn apply(&self, api_version: &str, kind: &str, spec: &Value) {
        let metadata = json!({"namespace": "team", "name": "guard"});
        let object = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec});
        self.station.cluster.apply(&object.to_string()).unwrap();
    }

    fn set_quota(&self, hard: &Value) {
        self.apply("v1", "ResourceQuota", &json!({"hard": hard}));
        let is_counted = |quota: &Value| quota["status"]["hard"] == *hard;
        self.station.cluster.wait(&["-n", "team", "quota", "guard"], "to be counted", is_counted).unwrap();
    }

    fn set_egress(&self, rules: &Value) {
        let spec = json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": rules});
        self.apply("networking.k8s.io/v1", "NetworkPolicy", &spec);
    }

    fn allow_port(&self, port: u16) {
        let block = json!({"ipBlock": {"cidr": format!("{}/32", self.outside.ip)}});
        self.set_egress(&json!([{"to": [block], "ports": [{"port": port}]}]));
    }

    fn enforce(&self, level: &str) {
        self.station.kubectl(&format!("label --overwrite namespace team {ENFORCE}={level}"));
    }

    fn url(&self) -> String {
        format!("http://{}/public.txt", self.outside.ip)
    }

    fn downloads(&self) -> usize {
        self.outside.log().matches("/public.txt").count()
    }

    /// A step that prints which of the other machine's ports it reaches. `tag` keeps it out of the cache.
    fn probe(&self, tag: &str) -> String {
        let ip = &self.outside.ip;
        format!("RUN echo {tag} reached $(for p in 80 443; do nc -w 30 {ip} $p -e true && echo $p; done).")
    }

    fn cox(&self, line: &str) {
        run(&mut self.station.cluster.verb(&Vec::from_iter(line.split(' ')))).unwrap();
    }

    fn wait_for_app(&self, status: &str, text: &str) {
        let holds = |app: &Value| {
            condition(app, "Ready") == Some(status) && app["status"]["conditions"].to_string().contains(text)
        };
        self.station.cluster.wait(&["-n", "team", "app", "site"], text, holds).unwrap();
    }
}

#[test]
#[ignore = "needs root, 1 node, git, openssl, python3"]
fn a_build_runs_and_reaches_only_what_its_namespace_may() {
    let lab = Lab::start();
    let station = &lab.station;
    lab.set_quota(&json!({"pods": "0"}));
    lab.enforce("restricted");
    lab.set_egress(&json!([]));
    let download = format!("RUN busybox wget -O- {}", lab.url());
    let output = station.build(&download).ends_with(1);
    assert_has(&output, "build failed: ");
    assert_has(&output, "exceeded quota: guard");
    assert!(!output.contains("RUN"), "{output}");

    // The build gets what the quota has left.
    lab.set_quota(&json!({"pods": "5", "limits.cpu": "300m", "limits.memory": "1500Mi"}));
    let output = station.build(&format!("{PRIVILEGES}\n{MEMORY}\n{download}")).ends_with(1);
    for part in [UNPRIVILEGED, "memory 1073741824.", "NetworkPolicy guard", "delivery.coxswain.io/build"] {
        assert_has(&output, part);
    }
    lab.allow_port(443);
    let add = format!("ADD {} /file", lab.url());
    assert_has(&station.build(&add).ends_with(1), "172.31.98.2:80 is not allowed");
    assert_eq!(lab.downloads(), 0);

    lab.enforce("baseline");
    lab.allow_port(80);
    let output = station.build(&format!("{add}\nRUN busybox chown 7 /file\n{}", lab.probe("mirror"))).ends_with(0);
    assert_has(&output, "mirror reached 80.");

    workstation::a_failed_step_and_a_lost_server_end_the_command(station);
}

#[test]
#[ignore = "long; needs root, 1 node, git, docker-compose, openssl, python3"]
fn every_kind_of_admission_applies_to_a_build() {
    let lab = Lab::start();
    let station = &lab.station;
    assert_has(&station.build(&lab.probe("open")).ends_with(0), "open reached 80 443.");

    // Its minimum refuses the usual requests, and its default is less than it allows.
    let small = json!({"type": "Container", "min": {"memory": "200Mi"}, "default": {"memory": "256Mi"}});
    lab.apply("v1", "LimitRange", &json!({"limits": [small]}));
    assert_has(&station.build(&format!("{MEMORY}; true")).ends_with(0), "memory 2147483648.");

    let bounds = json!({"type": "Container", "min": {"memory": "200Mi"}, "max": {"memory": "300Mi"}});
    lab.apply("v1", "LimitRange", &json!({"limits": [bounds]}));
    assert_has(&station.build(MEMORY).ends_with(0), "memory 314572800.");
    lab.set_quota(&json!({"memory": "0"}));
    assert_has(&station.build(MEMORY).ends_with(1), "exceeded quota: guard");

    let project = [("Dockerfile", "FROM shell:dev\n"), ("compose.yaml", "services: {web: {build: .}}")];
    assert_has(&station.deploy(&project).ends_with(1), "exceeded quota: guard");
    station.write(&[project[0], ("shop.yaml", WORKLOAD)]);

    // On a node, the administrator builds locally, and a user who cannot make the dry run builds on a server.
    let on_node = station.cluster.dir.join("jane");
    fs::write(&on_node, fs::read(&station.kubeconfig).unwrap()).unwrap();
    station.kubectl("-n team delete rolebinding jane");
    station.kubectl("-n team create role few --verb=* --resource=deployments,secrets,configmaps");
    station.kubectl("-n team create rolebinding few --role=few --serviceaccount=team:jane");
    for kubeconfig in [station.cluster.dir.join("kubeconfig"), on_node] {
        let deploy = station.spawn(station.command().args(["-n", "team"]).env("KUBECONFIG", kubeconfig));
        assert_has(&deploy.ends_with(1), "exceeded quota: guard");
    }
    station.kubectl("-n team create rolebinding jane --clusterrole=edit --serviceaccount=team:jane");
    // Without an image to build, no guard of builds applies.
    station.deploy(&[("shop.yaml", WORKLOAD)]).ends_with(0);
    station.kubectl("-n team delete quota,limitrange guard");

    // This version of the standard allows no root, even in a user namespace.
    station.kubectl(&format!("label namespace team {ENFORCE}=restricted {ENFORCE}-version=v1.30"));
    assert_has(&station.build("RUN true").ends_with(1), "violates PodSecurity");
    station.kubectl(&format!("label namespace team {ENFORCE}- {ENFORCE}-version-"));

    station.cluster.apply(NO_PODS).unwrap();
    let pod = ["-n", "team", "run", "a", "--image=a", "--dry-run=server"];
    wait_for("the policy", TIMEOUT, || station.cluster.kubectl_fails(&pod).map(Some)).unwrap();
    assert_has(&station.build("RUN true").ends_with(1), "no Pods today");
}

#[test]
#[ignore = "long; needs root, 1 node, git, kustomize, openssl, python3"]
fn an_app_from_git_passes_the_guards_of_its_namespace() {
    let lab = Lab::start();
    lab.set_quota(&json!({"pods": "0"}));
    lab.set_egress(&json!([]));
    let repository = lab.outside.repository("public-site").unwrap();
    let dockerfile = format!("FROM shell:dev\nRUN busybox wget -O /file {}\n", lab.url());
    repository.push("Build", &[("Dockerfile", &dockerfile), ("shop.yaml", WORKLOAD)]).unwrap();
    lab.cox("app enable");
    let spec = json!({"url": repository.url, "interval": "1h", "settle": "0s"});
    let metadata = json!({"namespace": "team", "name": "site"});
    let app = json!({"apiVersion": "delivery.coxswain.io/v1", "kind": "App", "metadata": metadata, "spec": spec});
    lab.station.cluster.apply(&app.to_string()).unwrap();
    // The source is fetched although no Pod could reach it.
    lab.wait_for_app("False", "exceeded quota: guard");
    lab.set_quota(&json!({"pods": "1"}));
    lab.wait_for_app("False", "NetworkPolicy guard");

    let kustomization = format!("resources: [shop.yaml, '{}']\n", lab.url());
    repository.push("Download", &[("Dockerfile", "FROM shell:dev\n"), ("kustomization.yaml", &kustomization)]).unwrap();
    lab.cox("-n team annotate app site reconcile.fluxcd.io/requestedAt=1");
    lab.wait_for_app("False", "RenderFailed");
    lab.wait_for_app("False", "NetworkPolicy guard");
    assert_eq!(lab.downloads(), 0);
    lab.allow_port(80);
    lab.wait_for_app("True", "Deployed");

    let push = json!({"spec": {"push": {"repository": format!("{}/team", lab.outside.ip)}}});
    lab.station.kubectl(&format!("-n team patch app site --type=merge -p {push}"));
    lab.wait_for_app("False", "172.31.98.2:443 is not allowed");
}

#[test]
#[ignore = "long; needs root, 1 node, git, openssl, python3"]
fn a_policy_opens_an_allowed_service_and_port_ranges_to_a_build() {
    let lab = Lab::start();
    let (station, cluster) = (&lab.station, &lab.station.cluster);
    station.kubectl("run mirror --image=shell:dev --labels=app=mirror -- httpd -f -p 8080");
    station.kubectl("expose pod mirror --port=80 --target-port=8080");
    cluster.wait_ready("mirror").unwrap();
    let address = cluster.get(&["service", "mirror"]).unwrap()["spec"]["clusterIP"].as_str().unwrap().to_owned();
    let connect = || run(cluster.network.command("curl").args(["-s", "--noproxy", "*", &address])).map(Some);
    wait_for("the Service", TIMEOUT, connect).unwrap();
    lab.cox(&format!("app settings --allow {address}"));
    let to = |app: &str, port: u16| {
        let peer = json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": app}}});
        json!([{"to": [peer], "ports": [{"port": port}]}])
    };
    for (rules, code) in [(to("other", 8080), 1), (to("mirror", 80), 1), (to("mirror", 8080), 0)] {
        lab.set_egress(&rules);
        station.build(&format!("RUN nc -w 30 {address} 80 -e true")).ends_with(code);
    }

    let except = json!({"ipBlock": {"cidr": "172.31.98.0/24", "except": ["172.31.98.2/32"]}});
    let range = json!({"ports": [{"port": 400, "endPort": 500}]});
    lab.set_egress(&json!([{"to": [except]}, range]));
    assert_has(&station.build(&lab.probe("range")).ends_with(0), "range reached 443.");
}

#[test]
#[ignore = "long; needs root, 1 node, git, openssl, python3"]
fn a_step_resolves_names_only_if_a_policy_allows_dns() {
    let lab = Lab::start();
    let (station, cluster) = (&lab.station, &lab.station.cluster);
    // A step reaches a resolver on the node's loopback through one in its own namespace.
    let resolvers = [(&cluster.network, "127.0.0.99"), (&lab.outside.network, lab.outside.ip.as_str())];
    let _mocks = resolvers.map(|(network, address)| mock(network, address, &cluster.home().join(address)));
    let dns = json!([{
        "to": [{"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}],
        "ports": [{"port": 53, "protocol": "UDP"}],
    }]);
    for (rules, is_allowed) in [(json!([]), false), (dns, true)] {
        lab.set_egress(&rules);
        for (_, address) in resolvers {
            let step = format!("RUN echo {address}; busybox nslookup -type=a 192-0-2-77.test");
            station.write(&[("Dockerfile", &format!("FROM shell:dev\n{step}\n")), ("shop.yaml", WORKLOAD)]);
            // It builds in its own child process, which sees the replaced resolv.conf.
            let mut command = station.command();
            command.args(["-n", "team"]).env("KUBECONFIG", cluster.dir.join("kubeconfig"));
            let (_, output) = with_resolver(&command, address);
            assert_has(&output, "[2/2] RUN");
            assert_eq!(output.contains("192.0.2.77"), is_allowed, "{address}: {output}");
        }
    }
}
