//! Runs every verb against a mock server to prove that no declared flag is ignored.

#![allow(clippy::unwrap_used)]

mod mock_server;

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use self::mock_server::MockServer;
use super::*;
use crate::output;
use crate::verbs::registry::{VERBS, Verb};

/// Verbs, then the arguments of runs that together reach every flag lookup. Other verbs run once, with the name `x`.
const RUNS: &[(&[&str], &[&str])] = &[
    (&["api-resources", "version", "events", "auth whoami", "config view"], &[""]),
    (&["alerts add"], &["slack http://127.0.0.1/x"]),
    (&["alerts list"], &[""]),
    (&["alerts set"], &["--grace=1m"]),
    (&["alerts silence"], &["--all"]),
    (&["apply"], &["-f cm.json", "-f cm.json --prune --all --prune-allowlist=core/v1/ConfigMap"]),
    (&["apply"], &["-f cm.json --server-side"]),
    (&["apply set-last-applied", "create"], &["-f cm.json"]),
    (&["apply view-last-applied", "apply edit-last-applied", "edit", "describe"], &["configmap x", "-f cm.json"]),
    (&["attach", "logs", "exec"], &["x", "deployment/x", "x -- true"]),
    (&["auth can-i"], &["get pods", "--list"]),
    (&["auth reconcile"], &["-f role.json", "-f binding.json"]),
    (&["autoscale"], &["deployment x --max=2"]),
    (&["chaos delay", "chaos drain", "chaos freeze", "chaos kill", "chaos loss", "chaos partition"], &["svc/x"]),
    (&["chaos list"], &[""]),
    (&["config rename-context"], &["x y"]),
    (&["config view"], &["--minify"]),
    (&["config set"], &["users.x.client-key-data abc"]),
    (&["config set-cluster"], &["x --certificate-authority=cm.json"]),
    (&["config set-credentials"], &["x --client-key=cm.json --exec-command=c"]),
    (&["cp"], &["cm.json x:/tmp", "x:/tmp/a a"]),
    (&["create"], &["-f cm.json --edit"]),
    (&["create deployment", "create deploy", "create job"], &["x --image=i"]),
    (&["create cronjob", "create cj"], &["x --image=i --schedule=s"]),
    (&["create ingress"], &["x --rule=h/p=s:1"]),
    (&["create poddisruptionbudget", "create pdb"], &["x --selector=a=b --min-available=1"]),
    (&["create role", "create clusterrole"], &["x --verb=get --resource=pods"]),
    (&["create rolebinding", "create clusterrolebinding"], &["x --clusterrole=r"]),
    (&["create secret"], &["generic x", "tls x --cert=cm.json --key=cm.json"]),
    (&["create secret"], &["docker-registry x --docker-username=u --docker-password=p"]),
    (&["create service", "create svc"], &["nodeport x --tcp=1", "externalname x --external-name=e"]),
    (&["create token"], &["x --bound-object-kind=Pod --bound-object-name=x"]),
    (&["debug"], &["x --image=i -q", "x --image=i --copy-to=y -- sh"]),
    (&["delete"], &["configmap x"]),
    (&["diff"], &["-f cm.json --server-side --prune --prune-allowlist=core/v1/ConfigMap"]),
    (&["drain"], &["x --force", "x --force --surge"]),
    (&["events"], &["--history"]),
    (&["explain"], &["pods"]),
    (&["expose"], &["deployment x --port=1 --overrides={}"]),
    (&["get"], &["pods", "pods -l none"]),
    (&["logs"], &["x --follow", "x --history"]),
    (&["label", "annotate", "set env"], &["deployment x a=b", "deployment x --list"]),
    (&["patch"], &["configmap x -p {}"]),
    (&["port-forward"], &["deployment/x :1 --address=invalid"]),
    (&["replace"], &["-f cm.json", "-f cm.json --force"]),
    (&["rollout status"], &["deployment x --watch=false"]),
    (&["rollout history", "rollout restart", "rollout pause"], &["deployment x"]),
    (&["rollout resume"], &["deployment paused"]),
    (&["rollout undo"], &["deployment x --to-revision=1"]),
    (&["run"], &["x --image=i --overrides={} -- arg", "x --image=i --attach --rm"]),
    (&["scale"], &["deployment x --replicas=1"]),
    (&["set env"], &["deployment x --from=configmap/x"]),
    (&["set image"], &["deployment x c=new"]),
    (&["set resources"], &["deployment x --limits=cpu=1"]),
    (&["set serviceaccount", "set sa"], &["deployment x account"]),
    (&["set selector"], &["service x a=b"]),
    (&["set subject"], &["rolebinding x --user=u"]),
    (&["taint"], &["nodes x a=b:NoSchedule"]),
    (&["top"], &["--since=1h"]),
    (&["top node", "top nodes", "top pod", "top pods"], &[""]),
    (&["uncordon"], &["cordoned"]),
    (&["undo"], &["configmap/x --to=1h"]),
    (&["why"], &["pod/x", "-f cm.json"]),
    (&["wait"], &["pod/x --for=create"]),
];

fn find_verb(name: &str) -> &'static Verb {
    VERBS.iter().find(|verb| verb.name == name).unwrap()
}

fn parse(verb: &Verb, line: &str) -> Args {
    Args::parse(verb.name, verb.flags, line.split_whitespace().map(str::to_owned).collect()).unwrap()
}

fn declared(verb: &Verb) -> impl Iterator<Item = &'static str> {
    verb.flags.iter().flat_map(|table| flags::described(table)).map(|flag| flag.long)
}

fn runs(verb: &Verb) -> Vec<&'static str> {
    let listed = RUNS.iter().filter(|(verbs, _)| verbs.contains(&verb.name));
    let lines: Vec<&str> = listed.flat_map(|(_, lines)| lines.iter().copied()).collect();
    if lines.is_empty() { vec!["x"] } else { lines }
}

/// Reruns the calling test in a child process with its own directory, editor and standard streams, because verbs use
/// all three. Returns the mock server in the child, and `None` in the parent once the child has passed.
fn isolated(test: &str) -> Option<MockServer> {
    const CHILD: &str = "COX_FLAG_TEST_CHILD";
    if std::env::var_os(CHILD).is_some() {
        drop(tls_provider::ring().install_default());
        return Some(MockServer::start());
    }
    let directory = tempfile::tempdir().unwrap();
    let rbac = "rbac.authorization.k8s.io/v1";
    for (file, version, kind, body) in [
        ("cm.json", "v1", "ConfigMap", r#""data": {"a": "old", "b": "new"}"#),
        ("role.json", rbac, "Role", r#""rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]"#),
        ("binding.json", rbac, "RoleBinding", r#""roleRef": {"name": "r"}"#),
    ] {
        let text = format!(r#"{{"apiVersion": "{version}", "kind": "{kind}", "metadata": {{"name": "x"}}, {body}}}"#);
        std::fs::write(directory.path().join(file), text).unwrap();
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", &format!("verbs::flag_rules::tests::{test}")]).current_dir(directory.path());
    child.env(CHILD, "1").env("KUBECONFIG", "kubeconfig").env("KUBE_EDITOR", "sed -i s/old/edited/");
    let output = child.env("KUBECTL_EXTERNAL_DIFF", "true").stdin(Stdio::null()).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let report = stdout.rsplit_once("panicked at").map_or(&*stdout, |(_, report)| report);
    assert!(output.status.success() && stdout.contains("1 passed"), "{report}");
    None
}

/// Runs a verb and returns the flags that it looked up. Streaming verbs fail on the mock server, after their lookups.
async fn run(server: &MockServer, verb: &Verb, line: &str) -> BTreeSet<String> {
    let args = parse(verb, &format!("--server={} {line}", server.url));
    if check(&args).is_err() {
        return BTreeSet::new();
    }
    flags::LOOKUPS.take();
    drop((verb.run)(&args).await);
    flags::LOOKUPS.take()
}

#[tokio::test]
async fn every_declared_flag_is_read_or_has_a_rule() {
    let Some(server) = isolated("every_declared_flag_is_read_or_has_a_rule") else { return };
    let mut ignored = Vec::new();
    for verb in VERBS {
        let mut read = BTreeSet::new();
        let formats: &[&str] = if verb.flags.contains(&output::FLAGS) { &["", "-o json"] } else { &[""] };
        for (line, format) in runs(verb).into_iter().flat_map(|line| formats.iter().map(move |format| (line, format))) {
            read.extend(run(&server, verb, &format!("{format} {line}")).await);
            server.take_writes();
        }
        let globals: Vec<&str> = match offline_globals(verb.name) {
            Some(used) => used.to_vec(),
            // The dispatcher reads these two.
            None => flags::described(GLOBAL)
                .map(|f| f.long)
                .filter(|f| !["help", "warnings-as-errors"].contains(f))
                .collect(),
        };
        for flag in declared(verb).chain(globals).filter(|flag| !read.contains(*flag)) {
            // With a single allowed value there is nothing left to read.
            let has_rule = |action| matches!(action, Unsupported(_) | NoEffect(_) | OnlyValues([_]));
            if !actions(verb.name, flag).any(has_rule) {
                ignored.push(format!("{} --{flag}", verb.name));
            }
        }
    }
    assert!(ignored.is_empty(), "declared but never read:\n{}", ignored.join("\n"));
}

#[tokio::test]
async fn dry_run_and_local_never_write() {
    let Some(server) = isolated("dry_run_and_local_never_write") else { return };
    // A question about one's own rights is a POST that stores nothing.
    let is_review = |write: &String| write.starts_with("POST /apis/authorization.k8s.io/v1/selfsubjectaccessreviews ");
    for verb in VERBS {
        if verb.name != "why" && declared(verb).any(|flag| ["dry-run", "local"].contains(&flag)) {
            let mut writes = Vec::new();
            for line in runs(verb) {
                run(&server, verb, line).await;
                writes.extend(server.take_writes().into_iter().filter(|write| !is_review(write)));
            }
            assert!(!writes.is_empty(), "{} must write without these flags, or the test shows nothing", verb.name);
        }
        for (flag, value) in [("dry-run", "client"), ("dry-run", "server"), ("local", "true")] {
            for line in runs(verb).into_iter().filter(|_| declared(verb).any(|declared| declared == flag)) {
                run(&server, verb, &format!("--{flag}={value} {line}")).await;
                let mut writes = server.take_writes();
                writes.retain(|write| !(value == "server" && (write.contains("dryRun") || is_review(write))));
                assert!(writes.is_empty(), "{} --{flag}={value} {line}: {writes:?}", verb.name);
            }
        }
    }
}

#[tokio::test]
async fn flags_reach_the_request() {
    let Some(server) = isolated("flags_reach_the_request") else { return };
    for (verb, line, expected) in [
        ("apply edit-last-applied", "configmap x --field-manager=me", "fieldManager=me"),
        ("delete", "--raw=/a -f cm.json", "DELETE /a {\"apiVersion\""),
        ("edit", "configmap x --validate=warn", "fieldValidation=Warn"),
        ("replace", "--raw=/a -f cm.json", "PUT /a {\"apiVersion\""),
        ("replace", "-f cm.json --force --cascade=orphan", "\"Orphan\""),
        ("rollout undo", "deployment x --to-revision=1 --field-manager=me", "fieldManager=me"),
        ("run", "x --image=i --attach --rm --field-manager=me", "fieldManager=me"),
        ("run", "x --image=i --attach --rm --cascade=foreground", "\"Foreground\""),
        (
            "set image",
            "deployment x c=new --record --token=secret",
            "\"cox set image deployment x c=new --record=true\"",
        ),
        ("taint", "nodes x a=b:NoSchedule --validate=ignore", "fieldValidation=Ignore"),
    ] {
        run(&server, find_verb(verb), line).await;
        let writes = server.take_writes();
        assert!(writes.iter().any(|write| write.contains(expected)), "{verb} {line}: {writes:?}");
    }
}

#[test]
fn rules_name_declared_flags() {
    for rule in RULES {
        for flag in rule.flags {
            let declares = |verb: &Verb| declared(verb).any(|declared| declared == *flag);
            assert!(VERBS.iter().any(declares), "--{flag}");
            assert!(rule.verbs.iter().all(|name| declares(find_verb(name))), "{:?} --{flag}", rule.verbs);
        }
    }
}

#[test]
fn rules_refuse_or_warn() {
    for (verb, line, expected) in [
        ("rollout undo", "--local", Err("--local is not supported: the revision history is only on the server")),
        ("apply", "--overwrite=false", Err("--overwrite does not support \"false\"; supported values: true")),
        ("apply", "--overwrite", Ok("")),
        ("apply", "--field-selector=a=b", Err("--field-selector requires --prune")),
        ("delete", "--raw=/a --dry-run=client", Err("--raw cannot be used with --dry-run")),
        ("delete", "--raw=/a --cascade=false", Err("--raw cannot be used with --cascade")),
        ("delete", "--raw=/a --dry-run=none --interactive=false", Ok("")),
        ("drain", "--surge --grace-period=0", Err("--surge cannot be used with --grace-period")),
        ("drain", "--surge --disable-eviction", Err("--surge cannot be used with --disable-eviction")),
        ("drain", "--with-volumes", Err("--with-volumes requires --surge")),
        ("drain", "--with-volumes --surge=false", Err("--with-volumes requires --surge")),
        ("drain", "--allow-downtime", Err("--allow-downtime requires --surge")),
        ("drain", "--surge=false --disable-eviction", Ok("")),
        ("get", "--raw=/a -o json", Ok("--output has no effect with --raw")),
        ("logs", "-l a=b --pod-running-timeout=1m", Ok("--pod-running-timeout has no effect with --selector")),
        ("create deployment", "--restart=Always", Ok("")),
        ("create job", "--replicas=2", Err("--replicas does not support \"2\"; supported values: 1")),
        ("api-resources", "--cached", Ok("--cached has no effect: discovery is never cached")),
        ("replace", "--timeout=1s", Ok("--timeout has no effect without --force")),
        ("replace", "--timeout=1s --force", Ok("")),
        ("config view", "--raw -o json --context=c", Ok("")),
        ("config view", "--token=t", Ok("--token has no effect on `cox config view`")),
    ] {
        let checked = check(&parse(find_verb(verb), line));
        let checked = checked.map(|warnings| warnings.join("\n")).map_err(|error| error.to_string());
        assert_eq!(checked.as_deref().map_err(String::as_str), expected, "{verb} {line}");
    }
}
