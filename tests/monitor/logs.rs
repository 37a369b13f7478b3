//! `cox logs --history` on real clusters.

use std::fs;
use std::process::{Command, Output};

use anyhow::Result;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Cluster, Machines, containerd, images, wait_for};

use crate::COX;

/// A Pod in `shop` that runs a shell script.
fn pod(name: &str, script: &str) -> String {
    let container = serde_json::json!({"name": "main", "image": "shell:dev", "command": ["sh", "-c", script]});
    let pod = serde_json::json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "namespace": "shop", "labels": {"role": name}},
        "spec": {"terminationGracePeriodSeconds": 0, "automountServiceAccountToken": false, "containers": [container]},
    });
    pod.to_string()
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Repeats a command until its standard output satisfies `holds`.
fn wait_for_output(what: &str, mut command: Command, holds: impl Fn(&str) -> bool) -> Result<String> {
    wait_for(what, TIMEOUT, || {
        let text = String::from_utf8_lossy(&command.output()?.stdout).into_owned();
        anyhow::ensure!(holds(&text), "the output was: {text:.500}");
        Ok(Some(text))
    })
}

#[test]
#[ignore = "needs root, 1 node"]
fn logs_outlive_rotation_restarts_and_their_pod_but_not_into_a_new_namespace() -> Result<()> {
    let cluster = Cluster::up(COX, &["--kubelet-arg", "container-log-max-size=100Ki"])?;
    cluster.load(&images::shell()?)?;
    let logs = |line: &str| cluster.verb(&words(&format!("logs -n shop --history {line}")));
    let create_namespace = || {
        cluster.kubectl(&words("create namespace shop"))?;
        cluster.wait(&words("-n shop serviceaccount default"), "the account", |_| true)
    };
    let pod_logs =
        || Ok::<_, std::io::Error>(fs::read_dir(cluster.dir.join("log/pods"))?.flatten().collect::<Vec<_>>());
    create_namespace()?;
    // The kubelet checks the size only of logs that are being written.
    let script = "seq 5000; until [ -e /go ]; do echo waiting; sleep 0.2; done; seq 5001 5010; exec sleep 9999";
    cluster.apply(&pod("counter", script))?;
    cluster.apply(&pod("crasher", "echo started; exit 1"))?;

    wait_for("a rotation", TIMEOUT, || {
        let counter = pod_logs()?.into_iter().find(|dir| dir.file_name().to_string_lossy().contains("counter"));
        let files = counter.map(|dir| fs::read_dir(dir.path().join("main"))).transpose()?;
        Ok(files.and_then(|files| (files.count() > 1).then_some(())))
    })?;
    cluster.kubectl(&words("-n shop exec counter -- touch /go"))?;
    let numbers: String = (1..=5010).map(|number| format!("{number}\n")).collect();
    let is_complete = |text: &str| text.replace("waiting\n", "") == numbers;
    let all = wait_for_output("the rotated and the live lines", logs("counter"), is_complete)?;
    // The kubelet keeps only the last two containers.
    wait_for_output("three starts", logs("-l role=crasher"), |text| text.lines().count() >= 3)?;

    cluster.kubectl(&words("-n shop delete pods --all"))?;
    wait_for("the logs' removal", TIMEOUT, || Ok(pod_logs()?.is_empty().then_some(())))?;
    cluster.kill()?;
    cluster.start()?;
    wait_for_output("the lines after a restart", logs("pod/counter --since 1d"), |text| text == all)?;
    assert!(run(&mut logs("crasher"))?.starts_with("started\nstarted\nstarted\n"));
    assert_eq!(
        run(&mut logs("counter --grep ^50.$ --tail 2 --prefix"))?,
        "[pod/counter/main] 508\n[pod/counter/main] 509\n"
    );
    assert!(run(&mut logs("counter -c main --tail 1 --timestamps"))?.ends_with("Z 5010\n"));
    assert_eq!(run(&mut logs("counter --limit-bytes 3"))?, "1\n2");
    for (line, message) in [
        ("counter --grep (", "invalid grep pattern"),
        ("counter --follow", "--follow cannot be used with --history"),
        ("counter --history=false --grep x", "--grep requires --history"),
        ("configmap/counter", "has no Pods"),
        ("counter --as reader", "cannot get resource \"pods/log\""),
    ] {
        let output = logs(line).output()?;
        assert!(!output.status.success() && stderr(&output).contains(message), "{line}: {output:?}");
    }
    cluster.kubectl(&words("-n shop create role logs --verb get --resource pods/log"))?;
    cluster.kubectl(&words("-n shop create rolebinding logs --role logs --user reader"))?;
    wait_for_output("the reader's right", logs("counter --as reader"), |text| text == all)?;

    cluster.kubectl(&words("delete namespace shop"))?;
    assert_eq!(run(&mut logs("counter"))?, all);
    create_namespace()?;
    let output = logs("counter").output()?;
    assert!(output.stdout.is_empty() && stderr(&output).contains("No log lines found"), "{output:?}");

    for file in fs::read_dir(cluster.dir.join("history/logs"))?.flatten().filter(|file| file.path().is_file()) {
        fs::write(file.path(), "damaged")?;
    }
    let output = logs("counter").output()?;
    assert!(output.status.success() && stderr(&output).contains("is damaged"), "{output:?}");
    assert!(!logs("counter --warnings-as-errors").output()?.status.success());
    wait_for_output("the report", cluster.cox(&["status"]), |text| text.contains(".seg is damaged"))?;

    run(&mut cluster.cox(&["reset", "--yes"]))?;
    assert!(!cluster.dir.join("history").exists());
    Ok(())
}

const WEB: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {labelSelector: {matchLabels: {app: web}}, topologyKey: kubernetes.io/hostname}
      containers:
        - name: web
          image: shell:dev
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          command: [sh, -c, "echo ready; echo timeout on $NODE; exec sleep 9999"]
"#;

#[test]
#[ignore = "long; needs root, 2 nodes, cni, containerd, runc"]
fn a_deleted_deployment_is_merged_across_runtimes_and_a_dead_node_is_named() -> Result<()> {
    let mut machines = Machines::new(COX, 2)?;
    run(&mut machines.cox(1, &["server", "--detach"])?)?;
    let token = run(&mut machines.cox(1, &["token", "create"])?)?;
    run(machines.machine(2).command("mount")?.args(["--make-rshared", "/"]))?;
    let _containerd = containerd::start(machines.machine(2))?;
    let join = ["agent", "--server", "https://172.31.99.1:6443", "--token", token.trim(), "--detach", containerd::FLAG];
    run(&mut machines.cox(2, &join)?)?;
    let image = machines.home().join("shell.tar");
    images::shell()?.write(&image)?;
    run(machines.cox(1, &["image", "load"])?.arg(&image))?;
    containerd::load(machines.machine(2), &image)?;
    let kubectl = machines.kubectl()?;
    kubectl.apply(WEB)?;

    let line = words("logs deploy/web --history --since 24h --grep timeout --timestamps");
    let before = wait_for_output("both nodes' lines", machines.cox(1, &line)?, |text| text.lines().count() == 2)?;
    assert!(before.lines().is_sorted() && before.contains("timeout on m1") && before.contains("timeout on m2"));
    kubectl.kubectl(&words("delete deployment web"))?;
    kubectl.wait(&["pods"], "no Pods", |pods| pods["items"] == serde_json::json!([]))?;
    assert_eq!(run(&mut machines.cox(1, &line)?)?, before);

    machines.cut_power(2);
    let output = machines.cox(1, &line)?.output()?;
    let (text, warnings) = (String::from_utf8_lossy(&output.stdout), stderr(&output));
    assert!(text.lines().count() == 1 && text.contains("timeout on m1"), "{output:?}");
    assert!(warnings.starts_with("Warning: node m2: ") && warnings.contains("logs are missing"), "{output:?}");
    Ok(())
}
