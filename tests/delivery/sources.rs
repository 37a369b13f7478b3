//! Where Apps come from, and how they are rendered: with the real git, ssh, helm, kustomize and sops.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use testkit::cluster::{Cluster, PATIENCE as TIMEOUT};
use testkit::git::{Repository, Server, TOKEN};
use testkit::net::run;
use testkit::{Service, images, tools, wait_for};

use crate::COX;

const REGISTRY: &str = "172.31.98.2:5000";
const PASSWORD: &str = "hunter2-hunter2";

struct Setup {
    cluster: Cluster,
    git: Server,
    _registry: Service,
}

impl Setup {
    fn new() -> Self {
        let cluster = Cluster::up(COX, &[&format!("--registry-mirror={REGISTRY}=http://{REGISTRY}")]).unwrap();
        let git = Server::beside(&cluster.network).unwrap();
        let config = cluster.home().join("registry.yml");
        fs::write(&config, format!("version: 0.1\nstorage: {{inmemory: {{}}}}\nhttp: {{addr: '{REGISTRY}'}}\n"))
            .unwrap();
        let mut serve = git.network.command("docker-registry");
        let registry = Service::start(serve.arg("serve").arg(config), &cluster.home().join("registry.log")).unwrap();
        git.wait_for_port(5000).unwrap();
        run(&mut cluster.verb(&["app", "enable"])).unwrap();
        let setup = Self { cluster, git, _registry: registry };
        let authority = fs::read_to_string(setup.git.certificate()).unwrap();
        setup.secret("token", json!({"username": "me", "password": format!("{TOKEN}\n"), "ca.crt": authority}));
        setup
    }

    fn secret(&self, name: &str, data: Value) {
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data});
        self.cluster.apply(&secret.to_string()).unwrap();
    }

    /// Has a Service of another namespace claim these ports of the Git server's address, which must affect no App.
    fn claim_git_address(&self, ports: &[u16]) {
        let ports: Vec<Value> = ports.iter().map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "claim", "namespace": "other"},
            "spec": {"externalIPs": [self.git.ip], "ports": ports}});
        self.cluster.kubectl(&["create", "namespace", "other"]).unwrap();
        self.cluster.apply(&service.to_string()).unwrap();
    }

    /// Creates or changes an App. It polls only when [`Setup::poll`] asks.
    fn app(&self, name: &str, mut spec: Value) {
        (spec["settle"], spec["interval"]) = ("1s".into(), "1h".into());
        let app =
            json!({"apiVersion": "delivery.coxswain.io/v1", "kind": "App", "metadata": {"name": name}, "spec": spec});
        self.cluster.apply(&app.to_string()).unwrap();
    }

    fn poll(&self, name: &str, reason: &str) {
        let annotation = format!("reconcile.fluxcd.io/requestedAt={reason}");
        self.cluster.kubectl(&["annotate", "--overwrite", "app", name, &annotation]).unwrap();
    }

    fn push(&self, name: &str, repository: &Repository, files: &[(&str, &str)]) -> String {
        let commit = repository.push("A change\n\nIts reason.", files).unwrap();
        self.poll(name, &commit);
        commit
    }

    fn wait(&self, name: &str, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let found = wait_for(&format!("{name}: {what}"), TIMEOUT, || {
            let status = self.cluster.get(&["app", name])?["status"].take();
            anyhow::ensure!(holds(&status), "{status}");
            Ok(Some(status))
        });
        found.map_err(|error| format!("{error:#}\n{}", self.log(name))).unwrap()
    }

    fn live(&self, name: &str, revision: &str) -> Value {
        self.wait(name, &format!("{revision} to be live"), |status| status["lastAppliedRevision"] == revision)
    }

    /// Waits until the condition `Ready` names a cause.
    fn fails(&self, name: &str, cause: &str) -> Value {
        self.wait(name, cause, |status| {
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            conditions.any(|it| it["status"] == "False" && it["message"].as_str().unwrap().contains(cause))
        })
    }

    fn log(&self, name: &str) -> String {
        run(&mut self.cluster.verb(&["app", "logs", name])).unwrap_or_else(|error| format!("{error:#}"))
    }

    fn data(&self, name: &str) -> Value {
        self.cluster.get(&["configmap", name]).unwrap()["data"].take()
    }

    /// Checks that `text` is in no status, event, run log, ConfigMap or file of the Apps, nor in the server's log.
    fn assert_hidden(&self, text: &str) {
        let visible = self.cluster.kubectl(&["get", "apps,events,configmaps", "-o", "json"]).unwrap();
        assert!(!visible.contains(text) && !self.cluster.log().contains(text));
        let files = Command::new("grep").args(["-rlF", text]).arg(self.cluster.dir.join("apps")).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&files.stdout), "");
    }
}

fn config_map(name: &str, value: &str) -> String {
    format!("apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {name}\ndata:\n  value: \"{value}\"\n")
}

/// Bytes that do not compress.
fn noise(length: usize) -> Vec<u8> {
    let step = |state: &u64| Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    std::iter::successors(Some(1), step).map(|state| (state >> 56) as u8).take(length).collect()
}

#[test]
#[ignore = "needs root, 1 node, git, openssl, python3, registry, ssh, sshd"]
fn repositories_are_fetched_and_built_or_refused_with_one_cause() {
    let mut setup = Setup::new();
    setup.git.start_ssh().unwrap();
    setup.claim_git_address(&[22, 80, 443]);
    setup.cluster.load(&images::shell().unwrap()).unwrap();
    run(&mut setup.cluster.verb(&["app", "settings", "--repository-size", "1Mi"])).unwrap();
    let (git, token) = (&setup.git, json!({"name": "token"}));

    // Only a Dockerfile, over HTTPS. Its last stage is for tests, and must not become the image.
    let shop = git.repository("shop").unwrap();
    let dockerfile = "FROM shell:dev AS app\nCOPY index.html /www/\nEXPOSE 8080\n\
                      CMD [\"httpd\", \"-f\", \"-p\", \"8080\", \"-h\", \"/www\"]\n\
                      FROM app AS test\nRUN cat /www/index.html && grep -q hello /www/index.html && rm -r /www\n";
    let first = shop.push("First", &[("Dockerfile", dockerfile), ("index.html", "hello")]).unwrap();
    let (url, push) = (shop.url.replace("http:", "https:"), json!({"repository": format!("{REGISTRY}/team")}));
    setup.app("shop", json!({"url": url, "secretRef": token, "host": "shop.test", "push": push}));

    // A tag with a submodule, over SSH.
    let (library, tagged) = (git.repository("library").unwrap(), git.repository("tagged").unwrap());
    let pinned = library.push("Pinned", &[("b.yaml", &config_map("from-submodule", "pinned"))]).unwrap();
    library.push("Later", &[("b.yaml", &config_map("from-submodule", "later"))]).unwrap();
    fs::create_dir(tagged.dir.join("lib")).unwrap();
    tagged.git(&["update-index", "--add", "--cacheinfo", &format!("160000,{pinned},lib")]).unwrap();
    tagged.write(".gitmodules", "[submodule \"lib\"]\npath = lib\nurl = ../library.git\n").unwrap();
    let [_, newest, _] = ["v1.9.0", "v1.10.0", "v2.0.0"].map(|tag| {
        let commit = tagged.push(tag, &[("a.yaml", &config_map("from-tag", tag))]).unwrap();
        tagged.git(&["tag", "--annotate", "--message", tag, tag]).unwrap();
        commit
    });
    tagged.push("Untagged", &[]).unwrap();
    let (identity, hosts) = (fs::read_to_string(git.identity()).unwrap(), git.known_hosts().unwrap());
    let other_key = fs::read_to_string(git.identity().with_extension("pub")).unwrap();
    setup.secret("ssh", json!({"identity": identity.trim(), "known_hosts": hosts}));
    setup.secret("other-host", json!({"identity": identity, "known_hosts": format!("{} {other_key}", git.ip)}));
    setup.secret("wrong", json!({"password": PASSWORD}));
    setup.secret("bearer", json!({"bearerToken": TOKEN}));
    setup.app("tagged", json!({"url": tagged.ssh_url, "secretRef": {"name": "ssh"}, "ref": {"semver": ">=1.2 <2"}}));

    // Skaffold's list, with an image that no manifest uses.
    let listed = git.repository("public-listed").unwrap();
    let skaffold = "apiVersion: skaffold/v4beta11\nkind: Config\nbuild:\n  artifacts:\n\
                    \x20 - {image: example.com/job, context: job, docker: {buildArgs: {WORD: given}}}\n\
                    \x20 - {image: tool, context: job, docker: {target: base}}\n";
    let job = "FROM shell:dev AS base\nFROM base\nARG WORD\nLABEL word=$WORD\nCOPY $WORD /\n";
    let cron = "{apiVersion: batch/v1, kind: CronJob, metadata: {name: job}, spec: {schedule: '@yearly', \
                jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, \
                image: 'example.com/job:1'}]}}}}, suspend: true}}";
    let files = [("skaffold.yaml", skaffold), ("job/Dockerfile", job), ("job/given", ""), ("cron.yaml", cron)];
    let with_list = listed.push("First", &files).unwrap();
    setup.app("listed", json!({"url": listed.url}));

    let [download, checkout] = [("download", noise(3 << 20)), ("checkout", vec![0; 3 << 20])].map(|(name, content)| {
        let repository = git.repository(&format!("public-{name}")).unwrap();
        repository.write("large", content).unwrap();
        repository.push("Large", &[]).unwrap();
        repository.url
    });
    let branch = json!({"url": shop.url, "secretRef": {"name": "bearer"}, "ref": {"branch": "dev"}});
    let refused = [
        ("host-key", json!({"url": tagged.ssh_url, "secretRef": {"name": "other-host"}}), "is not in `known_hosts`"),
        ("token", json!({"url": shop.url, "secretRef": {"name": "wrong"}}), "refused the credentials in the Secret"),
        ("anonymous", json!({"url": shop.url}), "needs credentials"),
        ("certificate", json!({"url": url}), "for a private CA"),
        ("branch", branch, "has no branch dev; it has main"),
        ("down", json!({"url": format!("http://{}:81/shop.git", git.ip)}), "cannot reach the Git server"),
        ("node", json!({"url": format!("http://{}/a.git", setup.cluster.network.ip)}), "cox app settings --allow"),
        ("download", json!({"url": download}), "the download is larger than the limit of 1.0 MiB"),
        ("checkout", json!({"url": checkout}), "the checkout of 3.0 MiB is larger than the limit"),
    ];
    refused.iter().for_each(|(name, spec, _)| setup.app(name, spec.clone()));
    for (name, _, cause) in &refused {
        setup.fails(name, cause);
    }

    setup.live("tagged", &newest);
    assert_eq!([&setup.data("from-tag")["value"], &setup.data("from-submodule")["value"]], ["v1.10.0", "pinned"]);

    setup.live("listed", &with_list);
    let cron = setup.cluster.get(&["cronjob", "job"]).unwrap()["spec"].to_string();
    assert!(cron.contains("apps.coxswain.internal/default/listed/job:"), "{cron}");

    setup.live("shop", &first);
    let page = || {
        let mut curl = setup.cluster.network.command("curl");
        curl.args(["--silent", "--fail", "--noproxy", "*", "--header", "Host: shop.test", &setup.cluster.network.ip]);
        wait_for("the Ingress", TIMEOUT, || run(&mut curl).map(Some)).unwrap()
    };
    assert_eq!(page(), "hello");
    let image = || {
        let deployment = setup.cluster.get(&["deployment", "shop"]).unwrap();
        deployment["spec"]["template"]["spec"]["containers"][0]["image"].as_str().unwrap().to_owned()
    };
    let built = image();
    let mut curl = git.network.command("curl");
    let tags = run(curl.args(["--silent", "--noproxy", "*", &format!("{REGISTRY}/v2/team/shop/tags/list")])).unwrap();
    assert!(tags.contains(built.rsplit(':').next().unwrap()), "{tags}");

    // A promotion within the namespace, to an App with another address of the repository and a registry of its own.
    let push = json!({"repository": format!("{REGISTRY}/releases")});
    setup.app("released", json!({"url": shop.url, "secretRef": token, "promoteOnly": true, "push": push}));
    run(&mut setup.cluster.verb(&["app", "promote", "shop", "released"])).unwrap();
    let (mut curl, tags) = (git.network.command("curl"), format!("{REGISTRY}/v2/releases/released/tags/list"));
    let tags = run(curl.args(["--silent", "--noproxy", "*", &tags])).unwrap();
    assert!(tags.contains(built.rsplit(':').next().unwrap()), "{tags}");

    setup.push("shop", &shop, &[("index.html", "broken")]);
    let failure = setup.fails("shop", "Dockerfile:6")["runs"][0]["failure"].take();
    assert_eq!([&failure["step"], &failure["fault"]], ["test", "Revision"]);
    assert!(failure["message"].as_str().unwrap().ends_with(": broken"), "{failure}");

    // The same content has the same name, also after a force push.
    let forced = shop.force_push("Add a README\n\nIt was missing.", &[("README.md", "Shop")]).unwrap();
    setup.poll("shop", &forced);
    assert_eq!(setup.live("shop", &forced)["runs"][0]["subject"], "Add a README");
    assert_eq!((image(), page()), (built, "hello".to_owned()));
    setup.assert_hidden(TOKEN);
    setup.assert_hidden(PASSWORD);
}

/// Encrypts a file of a repository in place.
fn encrypt(repository: &Repository, recipient: &str, path: &str, content: &str) {
    repository.write(path, content).unwrap();
    let mut sops = Command::new(tools::program("sops"));
    run(sops.args(["--encrypt", "--in-place", "--age", recipient, path]).current_dir(&repository.dir)).unwrap();
}

/// Adds a version of the chart `base` to the Helm repository and to the registry.
fn publish_chart(setup: &Setup, version: &str) {
    let (home, charts) = (setup.cluster.home(), setup.git.files().join("charts"));
    fs::create_dir_all(home.join("base/templates")).unwrap();
    fs::write(home.join("base/Chart.yaml"), format!("apiVersion: v2\nname: base\nversion: {version}\n")).unwrap();
    let template = config_map("{{ .Release.Name }}-base", "{{ .Chart.Version }} {{ .Values.greeting }}");
    fs::write(home.join("base/templates/a.yaml"), template).unwrap();
    fs::write(home.join("base/values.yaml"), "greeting: ''\n").unwrap();
    let helm = |words: &[&str], path: &Path| {
        let mut helm = setup.git.network.command(tools::program("helm"));
        run(helm.env("HOME", home).current_dir(home).args(words).arg(path)).unwrap()
    };
    helm(&["package", "base", "--destination"], &charts);
    helm(&["repo", "index"], &charts);
    let archive = charts.join(format!("base-{version}.tgz"));
    helm(&["push", "--plain-http", &archive.to_string_lossy()], Path::new(&format!("oci://{REGISTRY}/charts")));
}

#[test]
#[ignore = "needs root, 1 node, age, git, helm, kustomize, openssl, python3, registry, sops"]
fn kustomizations_and_charts_are_rendered_with_secrets_only_in_secrets() {
    let setup = Setup::new();
    setup.claim_git_address(&[80, 443, 5000]);
    let (git, token) = (&setup.git, json!({"name": "token"}));
    let key = run(&mut Command::new("age-keygen")).unwrap();
    let recipient = key.lines().find_map(|line| line.strip_prefix("# public key: ")).unwrap();
    setup.secret("age", json!({"key.agekey": key}));
    setup.secret("other-age", json!({"key.agekey": run(&mut Command::new("age-keygen")).unwrap()}));
    let decryption = json!({"provider": "sops", "secretRef": {"name": "age"}});
    let password = |name: &str| {
        let template = "--template={{.data.password | base64decode}}";
        setup.cluster.kubectl(&["get", "secret", name, template]).unwrap()
    };
    let secret = |name: &str, value: &str| {
        format!("apiVersion: v1\nkind: Secret\nmetadata:\n  name: {name}\nstringData:\n  password: {value}\n")
    };

    publish_chart(&setup, "1.0.0");
    publish_chart(&setup, "2.0.0");
    let charts = format!("https://{}/charts", git.ip);
    let from_repository = json!({"url": charts, "name": "base", "version": "1.x"});
    setup.app("repo", json!({"chart": from_repository, "secretRef": token, "values": {"greeting": "hello"}}));
    setup.app("oci", json!({"chart": {"url": format!("oci://{REGISTRY}/charts"), "name": "base", "insecure": true}}));
    setup.app("pinned", json!({"chart": {"url": charts, "name": "base", "version": "1.0.0"}, "secretRef": token}));
    setup.app("locked", json!({"chart": {"url": charts.replace("https", "http"), "name": "base"}}));

    let remote = git.repository("public-remote").unwrap();
    let inflated = format!(
        "resources: ['{}//shared?ref=main']\n\
         helmCharts: [{{name: base, version: 2.0.0, releaseName: inflated, repo: 'http://{}/public'}}]\n",
        remote.url, git.ip
    );
    std::os::unix::fs::symlink("charts", git.files().join("public")).unwrap();
    let shared = [("shared/kustomization.yaml", "resources: [a.yaml]"), ("shared/a.yaml", &config_map("remote", "1"))];
    let with_remotes = remote.push("First", &[shared[0], shared[1], ("app/kustomization.yaml", &inflated)]).unwrap();
    setup.app("remotes", json!({"url": remote.url, "path": "app"}));

    // The only URLs are in fields that do not include other kustomizations.
    fs::write(git.files().join("public.txt"), "downloaded").unwrap();
    let generator = |host: &str| {
        let options = "generatorOptions: {disableNameSuffixHash: true}";
        format!("{options}\nconfigMapGenerator: [{{name: generated, files: ['value=http://{host}/public.txt']}}]")
    };
    let generating = git.repository("public-generating").unwrap();
    let (outside, node) = (generator(&git.ip), generator(&setup.cluster.network.ip));
    let kustomizations = [("outside/kustomization.yaml", outside.as_str()), ("node/kustomization.yaml", &node)];
    let with_url = generating.push("First", &kustomizations).unwrap();
    for path in ["outside", "node"] {
        setup.app(path, json!({"url": generating.url, "path": path}));
    }

    let files = git.repository("files").unwrap();
    encrypt(&files, recipient, "plain/secret.yaml", &format!("# A comment\n{}", secret("plain", PASSWORD)));
    encrypt(&files, recipient, "prod/db.env", &format!("password={PASSWORD}\nuser=prod\n"));
    encrypt(&files, recipient, "prod/secret.yaml", &secret("listed", PASSWORD));
    encrypt(&files, recipient, "chart/secrets.yaml", &format!("password: {PASSWORD}\nuser: chart\n"));
    let overlay = "namePrefix: prod-\nresources: [../base, secret.yaml]\n\
                   generatorOptions: {disableNameSuffixHash: true}\nsecretGenerator: [{name: db, envs: [db.env]}]\n";
    let dependency = format!("dependencies: [{{name: base, version: 1.x, repository: '{charts}'}}]");
    let facts = "{{ .Release.Namespace }} {{ .Release.IsUpgrade }} {{ .Capabilities.KubeVersion.Minor }} \
                 {{ .Capabilities.APIVersions.Has `delivery.coxswain.io/v1/App` }} {{ .Values.stage }}";
    let first = files.push(
        "First",
        &[
            ("base/kustomization.yaml", "resources: [settings.yaml]\n"),
            ("base/settings.yaml", &config_map("settings", "base")),
            ("prod/kustomization.yaml", overlay),
            ("chart/Chart.yaml", &format!("apiVersion: v2\nname: web\nversion: 0.1.0\n{dependency}\n")),
            ("chart/values.yaml", "stage: default\nbase: {greeting: parent}\n"),
            ("chart/templates/facts.yaml", &config_map("chart-facts", facts)),
            ("chart/templates/sum.yaml", &config_map("chart-sum", "{{ .Values.password | sha256sum }}")),
            ("chart/templates/secret.yaml", &secret("chart", "{{ .Values.password }}")),
            ("chart/templates/random.yaml", &secret("random", "x{{ randAlphaNum 20 }}")),
            ("stage,1.yaml", "stage: test\n"),
        ],
    );
    let (first, url) = (first.unwrap(), files.url.replace("http:", "https:"));
    let spec = |path: &str| json!({"url": url, "secretRef": token, "path": path, "decryption": decryption});
    setup.app("plain", spec("plain"));
    setup.app("prod", spec("prod"));
    let mut chart = spec("chart");
    chart["valuesFiles"] = json!(["chart/secrets.yaml", "stage,1.yaml"]);
    setup.app("chart", chart);
    let mut wrong_key = spec("plain");
    wrong_key["decryption"]["secretRef"]["name"] = "other-age".into();
    setup.app("wrong-key", wrong_key);

    setup.live("repo", "1.0.0");
    setup.live("oci", "2.0.0");
    assert_eq!([&setup.data("repo-base")["value"], &setup.data("oci-base")["value"]], ["1.0.0 hello", "2.0.0 "]);
    setup.live("pinned", "1.0.0");
    let (newest, values) = (json!({"url": charts, "name": "base"}), json!({"greeting": "own"}));
    setup.app("promoted", json!({"chart": newest, "secretRef": token, "values": values, "promoteOnly": true}));
    run(&mut setup.cluster.verb(&["app", "promote", "repo", "promoted"])).unwrap();
    assert_eq!(setup.data("promoted-base")["value"], "1.0.0 own");
    setup.live("remotes", &with_remotes);
    assert_eq!([&setup.data("remote")["value"], &setup.data("inflated-base")["value"]], ["1", "2.0.0 "]);
    setup.live("outside", &with_url);
    assert_eq!(setup.data("generated")["value"], "downloaded");
    setup.fails("node", "cox app settings --allow");
    setup.fails("locked", "401");
    setup.fails("wrong-key", "no age key in the Secret other-age is a recipient");
    for name in ["plain", "prod", "chart"] {
        setup.live(name, &first);
    }
    assert_eq!(["plain", "prod-db", "prod-listed", "chart"].map(password), [PASSWORD; 4]);
    assert_eq!([&setup.data("prod-settings")["value"], &setup.data("chart-base")["value"]], ["base", "1.0.0 parent"]);
    assert_eq!(setup.data("chart-facts")["value"], format!("default false {} true test", api::version::MINOR));
    let has_warning = || Ok(Some(setup.log("chart")).filter(|log| log.contains("generates password of Secret random")));
    let log = wait_for("the warning about a generated password", TIMEOUT, has_warning).unwrap();
    assert!(!log.contains("of Secret chart"), "{log}");
    setup.cluster.kubectl(&["delete", "app", "wrong-key"]).unwrap();

    // One commit has each App put a decrypted value outside of a Secret.
    encrypt(&files, recipient, "plain/settings.yaml", &config_map("leak", PASSWORD));
    let leak = config_map("leak", "db://{{ .Values.password }}@host");
    let generator = format!("{overlay}configMapGenerator: [{{name: leak, envs: [db.env]}}]\n");
    let commit =
        setup.push("chart", &files, &[("chart/templates/leak.yaml", &leak), ("prod/kustomization.yaml", &generator)]);
    ["plain", "prod"].iter().for_each(|name| setup.poll(name, &commit));
    setup.fails("plain", "plain/settings.yaml: a ConfigMap has encrypted values");
    setup.fails("prod", "a decrypted value of prod/db.env would be in ConfigMap prod-leak");
    setup.fails("chart", "a decrypted value of chart/secrets.yaml would be in ConfigMap leak");
    setup.push("chart", &files, &[("chart/templates/leak.yaml", "{{ fail (print `bad: ` .Values.password) }}")]);
    setup.fails("chart", "templates/leak.yaml:1:3): bad: masked00");

    let fixed = setup.push("chart", &files, &[("chart/templates/leak.yaml", "")]);
    setup.live("chart", &fixed);
    assert_eq!(setup.data("chart-facts")["value"], format!("default true {} true test", api::version::MINOR));
    setup.assert_hidden(PASSWORD);
    setup.assert_hidden(TOKEN);
}
