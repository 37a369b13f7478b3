//! `cox drain --surge --with-volumes`.

use std::io::{BufRead as _, BufReader, Lines, PipeReader};
use std::process::{Child, Command};

use serde_json::{Value, json};
use testkit::net::run;

use super::{Three, claim_spec, idle, shell};

const DRAIN: &str = "drain m2 --surge --with-volumes --ignore-daemonsets --force";
/// The Pods are ready once the test has run this in them.
const BECOME_READY: &str = "touch /dev/shm/ready";

/// A drain whose output the test follows.
struct Running {
    child: Child,
    lines: Lines<BufReader<PipeReader>>,
    printed: String,
}

impl Running {
    fn start(cluster: &Three) -> Self {
        let (reader, writer) = std::io::pipe().unwrap();
        let mut command = cluster.command(&format!("{DRAIN} --timeout=5m"));
        let child = command.stdout(writer.try_clone().unwrap()).stderr(writer).spawn().unwrap();
        Self { child, lines: BufReader::new(reader).lines(), printed: String::new() }
    }

    #[track_caller]
    fn read_until(&mut self, part: &str) {
        while !self.printed.contains(part) {
            let line = self.lines.next();
            assert!(line.is_some(), "the drain ended without printing {part:?}:\n{}", self.printed);
            self.printed += &(line.unwrap().unwrap() + "\n");
        }
    }

    /// Returns the exit code.
    fn interrupt(mut self) -> Option<i32> {
        // The command is the child of nsenter.
        let kill = format!("kill -INT $(cat /proc/{0}/task/{0}/children)", self.child.id());
        run(Command::new("sh").args(["-c", &kill])).unwrap();
        self.read_until("interrupted");
        self.child.wait().unwrap().code()
    }
}

pub(super) fn pod_spec(claims: &[&str], mounts: &[&str]) -> Value {
    let volume = |name: &&str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
    let mount = |name: &&str| json!({"name": name, "mountPath": format!("/{name}")});
    let container = json!({"name": "c", "image": "idle:dev", "imagePullPolicy": "IfNotPresent",
        "volumeMounts": Vec::from_iter(claims.iter().chain(mounts).map(mount))});
    json!({"containers": [container], "volumes": Vec::from_iter(claims.iter().map(volume)),
        "terminationGracePeriodSeconds": 1})
}

fn object(version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// A StatefulSet, a Deployment at zero, a CronJob with two claims, a Pod without a controller and an unused claim.
fn apps() -> Value {
    let template = |app: &str, spec: Value| json!({"metadata": {"labels": {"app": app}}, "spec": spec});
    let mut db = pod_spec(&[], &["data"]);
    db["containers"][0]["readinessProbe"] = json!({"exec": {"command": ["ls", "/dev/shm/ready"]}, "periodSeconds": 1});
    let db = json!({"replicas": 2, "podManagementPolicy": "Parallel", "selector": {"matchLabels": {"app": "db"}},
        "template": template("db", db),
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim_spec()}]});
    let mut zero = pod_spec(&["zero"], &[]);
    zero["nodeSelector"] = json!({"disk": "fast"});
    let zero = json!({"replicas": 0, "selector": {"matchLabels": {"app": "zero"}}, "template": template("zero", zero)});
    let mut job = pod_spec(&["input", "output"], &[]);
    (job["nodeSelector"], job["restartPolicy"]) = (json!({"kubernetes.io/hostname": "m3"}), json!("Never"));
    let cron_job = json!({"schedule": "0 0 29 2 *", "jobTemplate": {"spec": {"template": template("job", job)}}});
    let claims = ["zero", "input", "output", "bare", "unused"].map(|name| {
        let mut claim = object("v1", "PersistentVolumeClaim", name, claim_spec());
        claim["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": "m2"});
        claim
    });
    let workloads = [
        object("apps/v1", "StatefulSet", "db", db),
        object("apps/v1", "Deployment", "zero", zero),
        object("batch/v1", "CronJob", "report", cron_job),
        object("v1", "Pod", "bare", pod_spec(&["bare"], &[])),
    ];
    claims.into_iter().chain(workloads).collect()
}

impl Three {
    pub(super) fn uid(&self, kind: &str, name: &str) -> Value {
        self.kubectl.get(&[kind, name]).unwrap()["metadata"]["uid"].take()
    }

    pub(super) fn volume_of(&self, claim: &str) -> String {
        self.kubectl.get(&["pvc", claim]).unwrap()["spec"]["volumeName"].as_str().unwrap().to_owned()
    }

    /// The nodes that have the claim's directory.
    fn holders(&self, claim: &str) -> Vec<usize> {
        let volume = self.volume_of(claim);
        (1..=3).filter(|node| self.storage(*node).join(&volume).exists()).collect()
    }

    fn make_ready(&self, pod: &str) {
        self.wait_output(pod, BECOME_READY, "");
        self.kubectl.wait_ready(pod).unwrap();
    }
}

#[test]
#[ignore = "needs root, 3 nodes"]
fn a_drain_moves_every_claim_and_an_apply_enlarges_claims() {
    let cluster = Three::start(&idle(), &[]);
    a_drain_moves_every_claim_within_the_budgets(&cluster);
    super::enlarge::an_apply_enlarges_a_claim_template(&cluster);
}

fn a_drain_moves_every_claim_within_the_budgets(cluster: &Three) {
    let kubectl = &cluster.kubectl;
    kubectl.kubectl(&["cordon", "m1", "m3"]).unwrap();
    kubectl.apply(&json!({"apiVersion": "v1", "kind": "List", "items": apps()}).to_string()).unwrap();
    for pod in ["db-0", "db-1"] {
        cluster.wait_output(pod, "hostname > /data/name", "");
        cluster.make_ready(pod);
    }
    kubectl.wait_ready("bare").unwrap();
    let is_bound = |claim: &Value| claim["status"]["phase"] == "Bound";
    kubectl.wait(&["pvc"], "volumes", |all| all["items"].as_array().unwrap().iter().all(is_bound)).unwrap();
    let unused = cluster.storage(2).join(cluster.volume_of("unused"));
    shell(&unused, "echo kept > file");
    kubectl.kubectl(&["uncordon", "m1", "m3"]).unwrap();
    cluster.wait_untainted();
    let state = || (["db-0", "db-1", "bare"].map(|pod| cluster.uid("pod", pod)), shell(&cluster.storage(2), "ls"));
    let before = state();

    cluster.cox("drain m2 --with-volumes", false, &["--with-volumes requires --surge"]);
    cluster.cox("drain m2 --force --dry-run=client", true, &["is stored on m2", "`--surge --with-volumes`"]);
    cluster.cox("drain m2 --surge --with-volumes", false, &["declare no controller", "default/bare"]);
    cluster.cox(DRAIN, false, &["cannot move claim default/zero: no other node fits", "node affinity/selector"]);
    kubectl.kubectl(&["label", "node", "m1", "disk=fast"]).unwrap();
    let plan = ["moving claim default/zero (", "to m1 (", "moving claims default/input, default/output (", "to m3 ("];
    for kind in ["client", "server"] {
        let printed = cluster.cox(&format!("{DRAIN} --dry-run={kind}"), true, &plan);
        assert!(!printed.contains("default/db will") && !printed.contains("is stored on"), "{printed}");
    }
    assert_eq!(state(), before);

    // The second member waits for the first, which is not ready on its new node.
    let mut drain = Running::start(cluster);
    drain.read_until("waiting for pod default/db-0 to be ready");
    assert_eq!(drain.interrupt(), Some(130));
    assert_eq!(cluster.uid("pod", "db-1"), before.0[1]);
    cluster.make_ready("db-0");

    kubectl.kubectl(&["create", "pdb", "db", "--selector=app=db", "--min-available=2"]).unwrap();
    cluster.cox(&format!("{DRAIN} --timeout=2s"), false, &["timed out"]);
    let mut drain = Running::start(cluster);
    drain.read_until("a disruption budget protects Pod db-1");
    assert_eq!(cluster.uid("pod", "db-1"), before.0[1]);
    let first = cluster.uid("pod", "db-0");
    kubectl.kubectl(&["patch", "pdb", "db", "-p", r#"{"spec": {"minAvailable": 1}}"#]).unwrap();
    drain.read_until("node/m2 drained");
    assert!(drain.child.wait().unwrap().success(), "{}", drain.printed);

    assert_eq!(cluster.uid("pod", "db-0"), first);
    ["db-0", "db-1"].iter().for_each(|pod| cluster.wait_output(pod, "cat /data/name", &format!("{pod}\n")));
    assert_eq!(["zero", "input", "output"].map(|claim| cluster.holders(claim)), [[1], [3], [3]]);
    let unused = cluster.storage(cluster.holders("unused")[0]).join(cluster.volume_of("unused"));
    assert_eq!(shell(&unused, "cat file"), "kept\n");
    assert_eq!(shell(&cluster.storage(2), "ls"), "");
    kubectl.kubectl_fails(&["get", "pod", "bare"]).unwrap();
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn a_drain_undoes_an_interrupted_move_and_counts_pods_that_share_a_claim() {
    let cluster = Three::start(&idle(), &[]);
    let (kubectl, labels) = (&cluster.kubectl, json!({"app": "app"}));
    let mut pod = pod_spec(&["data"], &[]);
    // It keeps the move in its hold for long enough.
    pod["containers"][0]["lifecycle"] = json!({"preStop": {"sleep": {"seconds": 5}}});
    pod["terminationGracePeriodSeconds"] = json!(10);
    let spec = json!({"replicas": 2, "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod}});
    let budget = json!({"maxUnavailable": 1, "selector": {"matchLabels": labels}});
    let items = json!([
        object("v1", "PersistentVolumeClaim", "data", claim_spec()),
        object("apps/v1", "Deployment", "app", spec),
        object("policy/v1", "PodDisruptionBudget", "app", budget),
    ]);
    let volume = cluster.apply_on_m2(&items, "data");
    cluster.wait_output("deploy/app", "echo kept > /data/file", "");
    kubectl.wait(&["pdb", "app"], "two healthy Pods", |it| it["status"]["currentHealthy"] == 2).unwrap();

    let mut drain = Running::start(&cluster);
    drain.read_until("Deployment default/app will be down");
    drain.read_until("2 Pods must stop together, and disruption budget app allows 1");
    kubectl.kubectl(&["delete", "pdb", "app"]).unwrap();
    drain.read_until("node/m2 drained");
    assert!(drain.child.wait().unwrap().success(), "{}", drain.printed);
    kubectl.kubectl(&["uncordon", "m2"]).unwrap();
    cluster.wait_untainted();
    cluster.cox("volume move data m2", true, &["runs on m2"]);

    let mut drain = Running::start(&cluster);
    drain.read_until("stopping Pod");
    assert_eq!(drain.interrupt(), Some(130));
    let stored = kubectl.get(&["pv", &volume]).unwrap();
    assert!(stored["metadata"]["annotations"]["coxswain/transfer"].is_null(), "{stored}");
    assert_eq!(cluster.holders("data"), [2]);

    // Its Pods are pending now, as after a plain drain.
    cluster.cox(DRAIN, true, &["moved claim data", "node/m2 drained"]);
    cluster.wait_output("deploy/app", "cat /data/file", "kept\n");
}
