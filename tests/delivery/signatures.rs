//! Signed images: cosign's signatures and ours, and the nodes that let only those run.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use testkit::docker::Docker;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::registry::Registry;
use testkit::{Cluster, Image, Kubectl, Machines, Network, Service, containerd, tools, wait_for};

use crate::COX;

/// Debian's registry, which lacks the referrers API.
const PLAIN: &str = "127.0.0.1:5000";
/// The same behind `signatures_registry.py`.
const PROXIED: &str = "127.0.0.1:5001";
const SIGN_2: &str = "cosign2 sign --yes --tlog-upload=false";
const SIGN_3: &str = "cosign sign --yes --tlog-upload=false --use-signing-config=false";
const ATTEST: &str = "cosign attest --yes --tlog-upload=false --use-signing-config=false --predicate predicate.json";
const REFUSED: &str = "SignatureValidationFailed";

/// A registry and the keys `good` and `bad`, in a network without a route out, where cosign cannot reach Sigstore.
struct Lab<'a> {
    network: &'a Network,
    home: &'a Path,
    registry: Registry,
    _proxy: Service,
}

impl<'a> Lab<'a> {
    fn new(network: &'a Network, home: &'a Path) -> Result<Self> {
        let registry = Registry::start(network, home)?;
        let mut python = network.command("python3");
        let proxy =
            Service::start(python.args(["-c", include_str!("signatures_registry.py")]), &home.join("proxy.log"))?;
        let lab = Self { network, home, registry, _proxy: proxy };
        wait_for("the proxy", TIMEOUT, || lab.run(&format!("curl --silent --fail http://{PROXIED}/v2/")).map(Some))?;
        fs::write(home.join("predicate.json"), "{}")?;
        lab.run("cosign generate-key-pair --output-key-prefix good")?;
        lab.run("cosign2 generate-key-pair --output-key-prefix bad")?;
        Ok(lab)
    }

    /// `cox` gets the data directory `data`, unless the line names one.
    fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ');
        let program = words.next().unwrap();
        let mut command =
            self.network.command(if program == "cox" { PathBuf::from(COX) } else { tools::program(program) });
        command.args(words).current_dir(self.home).env("COSIGN_PASSWORD", "password");
        command.env("HOME", self.home).env("DOCKER_CONFIG", self.home.join("no-logins"));
        if program == "cox" && !line.contains("--data-dir") {
            command.args(["--data-dir", "data"]);
        }
        command
    }

    fn run(&self, line: &str) -> Result<String> {
        run(&mut self.command(line))
    }

    #[track_caller]
    fn fails(&self, line: &str, expected: &str) {
        let output = self.command(line).output().unwrap();
        assert!(!output.status.success(), "{line}");
        assert_has(&String::from_utf8_lossy(&[output.stdout, output.stderr].concat()), expected);
    }

    /// Pushes an image as `NAME:1`, and returns the start of the tags of its signatures.
    fn push(&self, image: &Image, name: &str) -> Result<String> {
        self.registry.push(self.network, image, &format!("{name}:1"), self.home)?;
        let manifest = self.run(&format!("skopeo inspect --raw --tls-verify=false docker://{PLAIN}/{name}:1"))?;
        Ok(kubelet_runtime::images::digest_of(manifest.as_bytes()).replace(':', "-"))
    }
}

/// An image whose ID no other name has.
fn tiny(name: &str) -> Image {
    Image::named(&format!("{PLAIN}/{name}:1")).file("name", name.as_bytes(), 0o644)
}

fn runnable(name: &str) -> Result<Image> {
    Ok(tiny(name).busybox()?.command(&["sh", "-c", "trap exit TERM; sleep 1000 & wait"]))
}

#[track_caller]
fn assert_has(text: &str, expected: &str) {
    assert!(text.contains(expected), "{expected:?} is missing from:\n{text}");
}

fn pod(name: &str, image: &str) -> Value {
    let spec = json!({"containers": [{"name": "c", "image": image}], "terminationGracePeriodSeconds": 1});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
}

fn apply(kubectl: &Kubectl, objects: &[Value]) -> Result<String> {
    kubectl.apply(&json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string())
}

fn wait_refused(kubectl: &Kubectl, name: &str, reason: &str) -> Result<()> {
    let is_refused = |pod: &Value| {
        let waiting = &pod["status"]["containerStatuses"][0]["state"]["waiting"];
        waiting["reason"] == REFUSED && waiting["message"].as_str().is_some_and(|it| it.contains(reason))
    };
    kubectl.wait(&["pod", name], reason, is_refused).map(drop)
}

fn wait_output(mut command: impl FnMut() -> Result<Command>, expected: &str) -> Result<()> {
    wait_for(expected, TIMEOUT, || {
        let output = run(&mut command()?)?;
        ensure!(output.contains(expected), "{output}");
        Ok(Some(()))
    })
}

#[test]
#[ignore = "needs root, busybox, cosign, python3, registry, skopeo"]
fn cosign_and_cox_accept_each_others_signatures() -> Result<()> {
    let (network, home) = (Network::lonely()?, tempfile::tempdir()?);
    let lab = Lab::new(&network, home.path())?;
    for (host, prefix) in [(PLAIN, "plain"), (PROXIED, "api")] {
        let [two, three, referrer, ours, attested] =
            ["two", "three", "referrer", "ours", "attested"].map(|name| format!("{prefix}/{name}"));
        let tag = lab.push(&tiny(&ours), &ours)?;
        for name in [&two, &three, &referrer, &attested] {
            lab.push(&tiny(name), name)?;
        }
        lab.run(&format!("{SIGN_2} --key good.key {host}/{two}:1"))?;
        lab.run(&format!("{ATTEST} --key good.key {host}/{three}:1"))?;
        lab.run(&format!("{SIGN_3} --key good.key {host}/{three}:1"))?;
        let sign = format!("{SIGN_2} --registry-referrers-mode oci-1-1 --key good.key {host}/{referrer}:1");
        run(lab.command(&sign).env("COSIGN_EXPERIMENTAL", "1"))?;
        for name in [&two, &three, &referrer] {
            assert_has(&lab.run(&format!("cox image verify --key good.pub {host}/{name}:1"))?, "is signed by key");
            lab.fails(&format!("cox image verify --key bad.pub {host}/{name}:1"), "not with a trusted key");
        }
        lab.run(&format!("{ATTEST} --key good.key {host}/{attested}:1"))?;
        lab.fails(&format!("cox image verify --key good.pub {host}/{attested}:1"), "only an attestation");

        for key in ["good", "bad", "good"] {
            lab.run(&format!("cox image sign --key {key}.key {host}/{ours}:1"))?;
        }
        let verify =
            |cosign, key| lab.run(&format!("{cosign} verify --insecure-ignore-tlog --key {key} {host}/{ours}:1"));
        for (cosign, claim) in [("cosign2", "cosign container image signature"), ("cosign", "cosign/sign/v1")] {
            assert_eq!(verify(cosign, "good.pub")?.matches(claim).count(), 1, "{cosign}");
            assert_has(&verify(cosign, "bad.pub")?, claim);
        }
        let tags = lab.run(&format!("curl --silent http://{PLAIN}/v2/{ours}/tags/list"))?;
        assert_eq!(tags.contains(&format!("{tag}\"")), host == PLAIN, "only a registry without the API needs the tag");
    }
    lab.fails(&format!("cox image sign --key good.key {PLAIN}/missing:1"), "push it first");
    lab.fails(&format!("cox image sign --key good.pub {PLAIN}/plain/two:1"), "expected cosign's private key");
    lab.fails(&format!("cox image verify --key good.key {PLAIN}/plain/two:1"), "expected a PUBLIC KEY");
    for glob in ["https://registry.example/**", "registry.example/"] {
        lab.fails(&format!("cox trust add --dry-run --key good.pub {glob}"), "can match no image");
    }
    let mut wrong = lab.command(&format!("cox image sign --key good.key {PLAIN}/plain/two:1"));
    assert_has(&format!("{:#}", run(wrong.env("COSIGN_PASSWORD", "other")).unwrap_err()), "the password is wrong");
    Ok(())
}

/// `--signed` checks a release before it is applied, and a policy can trust what an App built.
fn check_apps(lab: &Lab<'_>, data: &str) -> Result<()> {
    let deploy = format!("cox deploy shop --signed --settle=0s {data}");
    fs::create_dir(lab.home.join("shop"))?;
    fs::write(lab.home.join("shop/pod.yaml"), pod("shop", &format!("{PLAIN}/wrong:1")).to_string())?;
    lab.fails(&deploy, "fails image policy test: it is signed, but not with a trusted key");
    fs::write(lab.home.join("shop/pod.yaml"), pod("shop", "shop").to_string())?;
    fs::write(lab.home.join("shop/Dockerfile"), format!("FROM {PLAIN}/signed:1\n"))?;
    lab.fails(&deploy, "no image policy covers image apps.coxswain.internal/default/shop/");
    let trust = format!("cox trust add apps.coxswain.internal/** --name apps --replace {data} --apps");
    lab.run(&format!("{trust} other"))?;
    lab.fails(&deploy, "no App of namespace other built it");
    lab.run(&format!("{trust} default"))?;
    lab.run(&deploy)?;
    lab.run(&format!("cox trust remove apps {data}")).map(drop)
}

/// Docker Hub counts each GET of a manifest as a pull.
fn check_repeated_starts(lab: &Lab<'_>, docker: &Docker) -> Result<()> {
    lab.push(&tiny("unsigned"), "unsigned")?;
    let start = || -> Result<usize> {
        assert_has(&docker.fail(&["run", &format!("{PROXIED}/unsigned:1"), "true"])?, "it has no signature");
        Ok(fs::read_to_string(lab.home.join("proxy.log"))?.matches("GET /v2/unsigned/manifests/").count())
    };
    let first = start()?;
    assert!(first > 0);
    assert_eq!(start()?, first);
    Ok(())
}

/// The unit tests of `signatures::refresh` cover TUF.
fn check_refresh(lab: &Lab<'_>, cluster: &Cluster, data: &str) -> Result<()> {
    let pem = fs::read_to_string(cluster.dir.join("pki/ca.crt"))?;
    let certificate: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    for name in ["old", "new"] {
        let authority = json!({
            "uri": format!("https://{name}.example"),
            "subject": {"organization": "test", "commonName": "test"},
            "certChain": {"certificates": [{"rawBytes": certificate}]},
            "validFor": {"start": "2020-01-01T00:00:00Z"},
        });
        let media_type = "application/vnd.dev.sigstore.trustedroot+json;version=0.1";
        let root = json!({"mediaType": media_type, "certificateAuthorities": [authority]});
        fs::write(lab.home.join(name), root.to_string())?;
    }
    lab.run(&format!("cox trust add other.example/** --name ci --identity a --issuer b --trusted-root old {data}"))?;
    lab.fails(&format!("cox trust refresh {data}"), "no keyless image policy has a TUF repository");
    lab.fails(&format!("cox trust refresh ci --trusted-root predicate.json {data}"), "would make it invalid");
    assert_has(&lab.run(&format!("cox trust refresh ci --trusted-root new {data}"))?, "trusted root updated");
    assert_has(&cluster.get(&["clusterimagepolicy", "ci"])?["spec"].to_string(), "https://new.example");
    lab.run(&format!("cox trust remove ci {data}")).map(drop)
}

#[test]
#[ignore = "needs root, 1 node, cosign, docker, git, python3, registry, skopeo"]
fn a_node_runs_only_signed_images() -> Result<()> {
    let cluster = Cluster::up(COX, &[])?;
    let lab = Lab::new(&cluster.network, cluster.home())?;
    let data = format!("--data-dir {}", cluster.dir.display());
    let image = |name: &str| format!("{PLAIN}/{name}:1");
    let signature = lab.push(&runnable("signed")?, "signed")?;
    lab.run(&format!("{SIGN_2} --key good.key {}", image("signed")))?;
    lab.push(&runnable("signed")?, "moved")?;
    lab.push(&tiny("wrong"), "wrong")?;
    lab.push(&runnable("early")?, "early")?;
    lab.push(&runnable("private")?, "private")?;
    for (key, name) in [("good", "moved"), ("bad", "wrong"), ("good", "private")] {
        lab.run(&format!("{SIGN_3} --key {key}.key {}", image(name)))?;
    }
    lab.push(&tiny("moved"), "moved")?;
    let copy = lab.push(&tiny("copied"), "copied")?;
    let (from, to) =
        (format!("docker://{PLAIN}/signed:{signature}.sig"), format!("docker://{PLAIN}/copied:{copy}.sig"));
    lab.run(&format!("skopeo copy --insecure-policy --src-tls-verify=false --dest-tls-verify=false {from} {to}"))?;

    // A new policy stops nothing, and lists what it would refuse.
    let docker = Docker::of(&cluster)?;
    apply(&cluster, &[pod("early", &image("early"))])?;
    let early = cluster.wait_ready("early")?;
    docker.run(&["run", "--detach", "--name", "early", "--stop-timeout=1", &image("early")])?;
    assert!(!cluster.dir.join("kubelet/image-policies.json").exists());
    let add = format!("cox trust add --name test --key good.pub {PLAIN}/* {PROXIED}/* {data}");
    assert_has(&lab.run(&add)?, "image policy test created");
    assert_has(&lab.run(&add)?, "unchanged");
    assert_has(&lab.run(&format!("cox trust list {data}"))?, "enforce");
    let status = || Ok(cluster.cox(&["status"]));
    wait_output(status, "container c of Pod default/early runs, but image policy test would refuse")?;
    wait_output(status, "Docker container early runs, but image policy test would refuse")?;
    assert_has(&lab.run(&format!("cox image verify {} {data}", image("signed")))?, "policy test: sha256:");
    let mut policy = cluster.get(&["clusterimagepolicy", "test"])?;
    policy["spec"]["authorities"][0]["attestations"] = json!([{"name": "sbom"}]);
    assert_has(&format!("{:#}", cluster.apply(&policy.to_string()).unwrap_err()), "is not supported");

    let mut volume = pod("volume", &image("signed"));
    volume["spec"]["volumes"] = json!([{"name": "v", "image": {"reference": image("wrong")}}]);
    volume["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    let mut private = pod("private", &format!("{PROXIED}/private:1"));
    private["spec"]["imagePullSecrets"] = json!([{"name": "login"}]);
    let login = format!("create secret docker-registry login --docker-server={PROXIED} --docker-username=me");
    cluster.kubectl(&login.split(' ').chain(["--docker-password=secret"]).collect::<Vec<_>>())?;
    let early_id = docker.inspect("early")?["Image"].as_str().unwrap().to_owned();
    let manifests = cluster.dir.join("kubelet/manifests");
    fs::create_dir_all(&manifests)?;
    fs::write(manifests.join("static.json"), pod("static", &image("early")).to_string())?;
    let mut pods = ["signed", "wrong", "moved", "copied"].map(|name| pod(name, &image(name))).to_vec();
    pods.extend([pod("cached", &image("early")), volume, private]);
    apply(&cluster, &pods)?;
    cluster.wait_ready("signed")?;
    cluster.wait_ready("private")?;
    let mirror = format!("static-{}", early["spec"]["nodeName"].as_str().unwrap());
    for (name, reason) in [
        ("wrong", "it is signed, but not with a trusted key"),
        ("volume", "/wrong:1: it is signed, but not with a trusted key"),
        ("moved", "it has no signature"),
        ("copied", "its signature is for another image"),
        ("cached", "it has no signature"),
        (&mirror, "it has no signature"),
    ] {
        wait_refused(&cluster, name, reason)?;
    }
    wait_output(|| Ok(cluster.kubectl_command(&["events", "--for=pod/wrong"])), "not with a trusted key")?;
    let why = String::from_utf8(cluster.verb(&["why", "pod/wrong"]).output()?.stdout)?;
    for expected in ["image policy test refuses it", "not with a trusted key", "cox image sign"] {
        assert_has(&why, expected);
    }
    assert_eq!(cluster.get(&["pod", "early"])?["status"]["containerStatuses"], early["status"]["containerStatuses"]);

    // An image does not become signed by taking the name of one that is.
    lab.push(&tiny("loaded"), "loaded")?;
    lab.run(&format!("{SIGN_2} --key good.key {}", image("loaded")))?;
    cluster.load(&runnable("loaded")?)?;
    let loaded_id = docker.inspect(&image("loaded"))?["Id"].as_str().unwrap().to_owned();
    apply(&cluster, &[pod("loaded", &image("loaded")), pod("by-id", &loaded_id)])?;
    for name in ["loaded", "by-id"] {
        wait_refused(&cluster, name, "the node's copy is not the image that the registry has")?;
    }

    docker.run(&["run", "--rm", &image("signed"), "true"])?;
    for name in [image("early"), early_id, image("loaded")] {
        assert_has(&docker.fail(&["run", &name, "true"])?, "image policy test refuses");
    }
    assert_has(&docker.fail(&["restart", "early"])?, "image policy test refuses");

    // The next list restores the file, without which Docker would run anything.
    let file = cluster.dir.join("kubelet/image-policies.json");
    fs::remove_file(&file)?;
    cluster.kubectl(&["annotate", "clusterimagepolicy", "test", "touched=yes"])?;
    wait_for("the node to restore its policies", TIMEOUT, || Ok(file.exists().then_some(())))?;

    check_apps(&lab, &data)?;
    check_repeated_starts(&lab, &docker)?;
    check_refresh(&lab, &cluster, &data)?;

    // A restart needs no registry.
    let remove = lab.command(&format!("cox trust remove test {data}"));
    let warn = lab.command(&format!("{add} --warn --replace"));
    drop(lab);
    cluster.kill()?;
    docker.run(&["run", "--rm", &image("signed"), "true"])?;
    assert_has(&docker.fail(&["run", "--pull=never", &image("early"), "true"])?, "its signatures cannot be read");
    cluster.start()?;
    apply(&cluster, &[pod("again", &image("signed"))])?;
    cluster.wait_ready("again")?;

    run(&mut { warn })?;
    cluster.wait_ready("cached")?;
    wait_output(|| Ok(cluster.kubectl_command(&["events", "--for=pod/cached"])), "ImagePolicyWarning")?;
    run(&mut { remove })?;
    wait_for("the node to forget the policy", TIMEOUT, || {
        Ok((!cluster.dir.join("kubelet/image-policies.json").exists()).then_some(()))
    })
}

#[test]
#[ignore = "needs root, 3 nodes, containerd, cosign, registry, runc"]
fn nodes_that_join_later_enforce_policies_on_any_runtime() -> Result<()> {
    let machines = Machines::new(COX, 3)?;
    let (server, agent, other) = (machines.machine(1), machines.machine(2), machines.machine(3));
    let _registries: Vec<Registry> =
        machines.all().iter().map(|machine| Registry::on(machine, machines.home())).collect::<Result<_>>()?;
    let in_home = |mut command: Command| run(command.current_dir(machines.home()).env("COSIGN_PASSWORD", "password"));
    let cox = |line: &str| in_home(machines.cox(1, &line.split(' ').collect::<Vec<_>>())?);
    let path = |name: &str| machines.home().join(name).display().to_string();
    let mut generate = server.command(tools::program("cosign"))?;
    generate.args(["generate-key-pair", "--output-key-prefix", &path("cosign")]).env("HOME", machines.home());
    in_home(generate)?;
    cox("server --detach")?;
    cox(&format!("trust add --key {} {PLAIN}/**", path("cosign.pub")))?;
    runnable("base")?.write(&machines.home().join("base.tar"))?;
    cox(&format!("image load {}", path("base.tar")))?;
    fs::create_dir(path("context"))?;
    fs::write(path("context/Dockerfile"), format!("FROM {PLAIN}/base:1\n"))?;
    let build = format!("build {} --push --tag {PLAIN}", path("context"));
    let (signed, unsigned) = (format!("{PLAIN}/signed:1"), format!("{PLAIN}/unsigned:1"));
    assert_has(&cox(&format!("{build}/signed:1 --label=a=1 --sign {}", path("cosign.key")))?, "signed 127.0.0.1:5000/");
    cox(&format!("{build}/unsigned:1 --label=a=2"))?;

    let manifests = agent.data().join("kubelet/manifests");
    let (token, url) = (cox("token create")?, format!("https://{}:6443", server.ip));
    let join = ["agent", "--server", &url, "--token", token.trim(), "--detach"];
    run(other.command("mount")?.args(["--make-rshared", "/"]))?;
    let _containerd = containerd::start(other)?;
    run(&mut machines.cox(2, &join)?)?;
    run(machines.cox(3, &join)?.arg(containerd::FLAG))?;
    let kubectl = machines.kubectl()?;
    let on = |node: &str, name: &str, image: &str| {
        let mut pod = pod(&format!("{name}-{node}"), image);
        (pod["spec"]["nodeName"], pod["spec"]["hostNetwork"]) = (node.into(), true.into());
        pod
    };
    for node in [&agent.name, &other.name] {
        apply(&kubectl, &[on(node, "signed", &signed), on(node, "unsigned", &unsigned)])?;
    }
    for node in [&agent.name, &other.name] {
        kubectl.wait_ready(&format!("signed-{node}"))?;
        wait_refused(&kubectl, &format!("unsigned-{node}"), "it has no signature")?;
    }

    // Without the API server, and with an empty registry, a restarted node decides from its disk.
    fs::rename(path("registry"), path("former-registry"))?;
    cox("down")?;
    run(&mut machines.cox(2, &["down"])?)?;
    fs::create_dir_all(&manifests)?;
    let marks = machines.home().join("marks");
    fs::create_dir(&marks)?;
    for (name, image) in [("signed", &signed), ("unsigned", &unsigned)] {
        let mut pod = pod(&format!("static-{name}"), image);
        pod["spec"]["hostNetwork"] = true.into();
        pod["spec"]["volumes"] = json!([{"name": "marks", "hostPath": {"path": marks}}]);
        pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "marks", "mountPath": "/marks"}]);
        pod["spec"]["containers"][0]["command"] = json!(["sh", "-c", format!(": >/marks/{name}; sleep 1000")]);
        fs::write(manifests.join(format!("{name}.json")), pod.to_string())?;
    }
    let _agent = Service::start(&mut machines.cox(2, &join[..5])?, &machines.home().join("agent.log"))?;
    wait_for("the signed static Pod", TIMEOUT, || Ok(marks.join("signed").exists().then_some(())))?;
    cox("server --detach")?;
    wait_refused(&kubectl, &format!("static-unsigned-{}", agent.name), "it has no signature")?;
    assert!(!marks.join("unsigned").exists());
    Ok(())
}
